//! Warns of passwords that are probably not what the operator meant. No warning shows any part of one.

use ringctl_output::stderr_line;

/// A line of standard input that has a password.
pub fn decode(line: Vec<u8>) -> Result<String, &'static str> {
    // UTF-16 without a byte order mark can pass for UTF-8 with NULs, which nobody could type to log in.
    let text = String::from_utf8(line).ok().filter(|text| !text.contains('\0'));
    text.ok_or("the password is not valid UTF-8 text")
}

/// Warns of blanks around a password that is used with them. `source` names its flag or file.
pub fn warn_of_blanks(password: &str, source: &str) {
    if password.trim() != password {
        stderr_line!(
            "Warning: the password in {source} begins or ends with a blank or a line break, which counts as part of it"
        );
    }
}

/// The first word of a line, which is what etcdctl's `--interactive=false` takes for the password.
pub fn first_word(line: &str) -> &str {
    let mut words = line.split_whitespace();
    let Some(first) = words.next() else { return "" };
    if words.next().is_some() {
        stderr_line!(
            "Warning: the password is only the first word of standard input, because --interactive=false stops at a \
             blank; without that flag, the whole line is read, twice"
        );
    } else {
        trimmed(line);
    }
    first
}

/// A line without its surrounding blanks, which is what a prompt takes for the password.
pub fn trimmed(line: &str) -> &str {
    if line.trim() != line.trim_end_matches(['\r', '\n']) {
        stderr_line!("Warning: the blanks at the start or end of the password are dropped");
    }
    line.trim()
}
