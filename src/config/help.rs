//! `ringd --help`: the text of `help.txt`, with each flag's default and environment variable added.

use super::flags;

/// The column at which environment variable names start in the help text.
const VARIABLE_COLUMN: usize = 60;

/// The help text.
pub fn help() -> String {
    let mut help = String::new();
    for line in include_str!("help.txt").lines() {
        help.push_str(line);
        if let Some(flag) = line.strip_prefix("  --").and_then(flags::find) {
            let written = line.len();
            let default = format!(" {}", flag.default);
            let width = VARIABLE_COLUMN - written;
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
    use crate::flags::{FLAGS, FlagSupportLevel};
    use crate::parse::{CommandLineAction, read};

    #[test]
    fn every_flag_is_listed_in_the_right_section() {
        let help = help();
        let (others, ignored) = help.split_once("\nIgnored ").unwrap();
        let (_, tls) = others.split_once("\nTLS ").unwrap();
        let (tls, _) = tls.split_once("\nAuthentication ").unwrap();
        for flag in FLAGS {
            let start = format!("  --{} {}", flag.name, flag.default);
            let line = help.lines().find(|line| line.starts_with(&start)).unwrap_or_else(|| {
                panic!("no line {start:?}");
            });
            assert!(line.ends_with(&format!(" {}", variable(flag.name))), "{line}");
            let sections = (tls.contains(line), ignored.contains(line));
            let expected = (
                flag.handling == FlagSupportLevel::TlsOnly,
                flag.handling == FlagSupportLevel::Ignored,
            );
            assert_eq!(sections, expected, "{line}");
        }
        let flags = help.lines().filter(|line| line.starts_with("  --"));
        assert_eq!(flags.count(), FLAGS.len(), "each flag is listed once");
    }

    #[test]
    fn a_variable_sets_its_flag() {
        let Ok(CommandLineAction::Start(raw)) = read([""; 0], [(variable("max-txn-ops").into(), "7".into())]) else {
            panic!("refused");
        };
        assert_eq!(raw.get("max-txn-ops"), "7");
    }
}
