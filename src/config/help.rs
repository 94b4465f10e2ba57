//! `ringd --help`, the reference of the flags: `help.txt`, to which each flag's default and variable are added.

use super::flags;

/// The column of the variables.
const VARIABLES_FROM: usize = 60;

/// The help text.
pub fn help() -> String {
    let mut help = String::new();
    for line in include_str!("help.txt").lines() {
        help.push_str(line);
        if let Some(flag) = line.strip_prefix("  --").and_then(flags::find) {
            let written = line.len();
            let default = format!(" {}", flag.default);
            let width = VARIABLES_FROM - written;
            help.push_str(&format!("{default:width$} {}", variable(flag.name)));
        }
        help.push('\n');
    }
    help
}

/// The environment variable of a flag.
fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::{FLAGS, Handling};
    use crate::config::parse::{Request, read};

    #[test]
    fn every_flag_stands_where_it_belongs() {
        let help = help();
        let (others, without_effect) = help.split_once("\nWithout effect ").unwrap();
        let (_, tls) = others.split_once("\nTLS ").unwrap();
        let (tls, _) = tls.split_once("\nUsers ").unwrap();
        for flag in FLAGS {
            let start = format!("  --{} {}", flag.name, flag.default);
            let line = help.lines().find(|line| line.starts_with(&start)).unwrap_or_else(|| {
                panic!("no line {start:?}");
            });
            assert!(line.ends_with(&format!(" {}", variable(flag.name))), "{line}");
            let places = (tls.contains(line), without_effect.contains(line));
            let expected = (flag.handling == Handling::OfTls, flag.handling == Handling::Tuning);
            assert_eq!(places, expected, "{line}");
        }
        let flags = help.lines().filter(|line| line.starts_with("  --"));
        assert_eq!(flags.count(), FLAGS.len(), "each stands there once");
    }

    #[test]
    fn a_variable_sets_its_flag() {
        let Ok(Request::Start(raw)) = read([""; 0], [(variable("max-txn-ops").into(), "7".into())]) else {
            panic!("refused");
        };
        assert_eq!(raw.get("max-txn-ops"), "7");
    }
}
