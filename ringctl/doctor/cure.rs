//! The commands in a finding's cure. They are printed apart from its text, each with the flags of the examined cluster,
//! because the bare command would change whichever cluster the shell's variables name.

use ringctl_online::target::Target;

/// The commands that need only one cluster. The others need a file, a backup or a second cluster, and so do nothing if
/// they are pasted as they stand.
const CLUSTER_COMMANDS: &str = "alarm auth compaction defrag del doctor endpoint lease member move-leader promote \
                                quota reclaim revert role status top usage user";

/// The arguments of a code span, if it is such a command.
fn arguments(span: &str) -> Option<&str> {
    let arguments = span.strip_prefix("ringctl ")?;
    let name = arguments.split(' ').next()?;
    let is_listed = CLUSTER_COMMANDS.split(' ').any(|command| command == name);
    (is_listed && !arguments.contains("--data-dir")).then_some(arguments)
}

pub(super) fn commands(cure: &str, target: &Target) -> Vec<String> {
    let spans = cure.split('`').skip(1).step_by(2);
    spans.filter_map(arguments).map(|line| target.command(line)).collect()
}

/// Leaves only the names of the commands in the text, which no shell runs.
pub(super) fn text(cure: &str) -> String {
    Vec::from_iter(cure.split('`').map(|part| arguments(part).unwrap_or(part))).join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_keeps_no_command_that_reaches_a_cluster() {
        let cure = "Run `ringctl defrag --cluster`, `ringctl recover` or `ringctl defrag --data-dir D`.";
        let expected = "Run `defrag --cluster`, `ringctl recover` or `ringctl defrag --data-dir D`.";
        assert_eq!(text(cure), expected);
    }
}
