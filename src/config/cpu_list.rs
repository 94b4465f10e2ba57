//! Parses `--cpus`, which has the syntax of `taskset -c` and of cpusets: numbers and inclusive ranges, separated by
//! commas.

use super::ConfigError;
use rustix::thread::CpuSet;

/// Parses `--cpus` into CPU numbers, in the order given.
pub fn parse(text: &str) -> Result<Vec<usize>, ConfigError> {
    let mut cpus = Vec::new();
    for item in super::input::list(text).iter().map(String::as_str) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let range = match [first, last].map(|number| number.trim().parse::<usize>()) {
            [Ok(first), Ok(last)] if first <= last && last < CpuSet::MAX_CPU => first..=last,
            _ => {
                return Err(ConfigError::new(format!(
                    "--cpus: {item:?} is not a CPU number below {} or an ascending range such as 2-5",
                    CpuSet::MAX_CPU
                )));
            }
        };
        for cpu in range {
            if cpus.contains(&cpu) {
                return Err(ConfigError::new(format!("--cpus: CPU {cpu} is listed twice")));
            }
            cpus.push(cpu);
        }
    }
    Ok(cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_ranges_keep_their_order() {
        assert_eq!(parse("8, 2-4,0\r\n").unwrap(), [8, 2, 3, 4, 0]);
        assert_eq!(parse("").unwrap(), [0; 0]);
    }

    #[test]
    fn errors_name_the_invalid_item() {
        for (text, named) in [
            ("1,x", "\"x\""),
            ("5-2", "\"5-2\""),
            ("0-99999", "0-99999"),
            ("0-2,1", "CPU 1"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
    }
}
