//! Writes command lines that a shell reads back unchanged.

fn is_plain(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/._-:,@+".contains(byte)
}

/// Quotes a word. Bytes that are not printable ASCII need `$'…'`, as in bash, zsh and POSIX 2024.
pub fn quote(word: &[u8]) -> String {
    let text = String::from_utf8_lossy(word);
    if !word.is_empty() && word.iter().all(is_plain) {
        return text.into_owned();
    }
    if word.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    // Unlike a hexadecimal escape, an octal one never takes a following digit.
    let escape = |byte: &u8| {
        if is_plain(byte) {
            char::from(*byte).to_string()
        } else {
            format!("\\{byte:03o}")
        }
    };
    format!("$'{}'", word.iter().map(escape).collect::<String>())
}

/// A flag with its value, and a blank before it.
pub fn flag(name: &str, value: &[u8]) -> String {
    format!(" --{name}={}", quote(value))
}

/// Breaks a command into indented lines that end with a backslash, so that pasting only the first runs nothing. A
/// quoted value is never broken, and can exceed `columns`.
pub fn wrap(command: &str, indent: usize, columns: usize) -> String {
    let mut lines = Vec::new();
    let mut line = " ".repeat(indent);
    for (position, word) in words(command).into_iter().enumerate() {
        if position > 0 {
            line.push(' ');
            if line.len() + word.len() + 2 > columns {
                lines.push(std::mem::replace(&mut line, " ".repeat(indent + 2)));
            }
        }
        line += word;
        // The rest of a word cannot be indented.
        while line.len() + 2 > columns && line.is_ascii() && !word.contains('\'') {
            let rest = line.split_off(columns - 2);
            lines.push(std::mem::replace(&mut line, rest));
        }
    }
    lines.push(line);
    lines.join("\\\n") + "\n"
}

/// Splits at the blanks outside quotes. [`quote`] leaves no blank or quote within `$'…'`.
fn words(command: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = |letter: char| {
        is_quoted ^= letter == '\'' && !is_escaped;
        is_escaped = letter == '\\' && !is_quoted;
        letter == ' ' && !is_quoted
    };
    command.split(is_separator).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn shell_reads_wrapped_and_quoted_words_unchanged() {
        let long = "/directory".repeat(9);
        let values = ["a", "", "it's a \\' b", &long, "$(x) \"y\"", "größe\n7 '", "b"];
        let flags = String::from_iter(values.map(|value| flag("f", value.as_bytes())));
        let script = wrap(&format!("printf '%s|'{flags}"), 4, 40);
        assert!(script.lines().all(|line| line.len() <= 40 || line.contains("$'")));
        let output = Command::new("bash").args(["-c", &script]).output().unwrap();
        let expected = String::from_iter(values.map(|value| format!("--f={value}|")));
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{script}");
    }
}
