//! Parses the command line and the environment of an online command, and runs the commands that need no cluster.

use super::Command;
use super::extension::RingdOnlyCommand;
use super::{own_flags, pitfalls};
use clap::{CommandFactory, Subcommand, ValueEnum};
use clap_complete::Shell;
use ringctl_online::cli::syntax::{self, CommandPath};
use ringctl_online::cli::variables::Variables;
use ringctl_online::cli::{GlobalFlags, convert, environment, help, to_arguments};
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::program::Program;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringd_client::Bytes;
use std::cell::OnceCell;
use std::ffi::{OsStr, OsString};

const YAML_COMMANDS: [&str; 4] = ["get", "history", "revert", "watch"];
/// The commands whose operands are keys or values, in which every byte counts.
const KEY_COMMANDS: [&str; 11] = [
    "del", "elect", "get", "history", "lock", "ls", "put", "quota", "reclaim", "usage", "watch",
];

/// Command-line client for ringd and etcd
#[derive(clap::Parser)]
#[command(disable_help_subcommand = true)]
struct CommandLine {
    #[command(flatten)]
    globals: GlobalFlags,
    #[command(subcommand)]
    command: Command,
}

/// The online commands and their flags.
pub(crate) fn command_tree() -> clap::Command {
    let command = |name: &'static str, about: &'static str| clap::Command::new(name).about(about);
    let shell = clap::Arg::new("shell").value_parser(clap::value_parser!(Shell));
    CommandLine::command().subcommands([
        command("version", "Prints the version"),
        command("completion", "Prints a shell completion script")
            .override_usage("[bash|zsh|fish|powershell]")
            .arg(shell),
        command("options", "Lists the global flags"),
        command("help", "Describes a command").override_usage("[command]"),
    ])
}

/// The online commands that etcdctl has.
pub(crate) fn etcdctl_command_tree() -> clap::Command {
    let all = command_tree();
    let hide_all = |command: clap::Command| command.mut_arg("all", |flag| flag.hide(true));
    let commands = (all.get_subcommands()).filter(|command| !RingdOnlyCommand::has_subcommand(command.get_name()));
    clap::Command::new("etcdctl")
        .about(all.get_about().cloned().unwrap_or_default())
        .disable_help_subcommand(true)
        .args(all.get_arguments())
        .mut_arg("expect_cluster", |flag| flag.hide(true))
        .subcommands(commands)
        .mut_subcommand("get", |get| {
            get.mut_args(|flag| {
                let is_own = flag
                    .get_long()
                    .is_some_and(|name| own_flags::SOURCE_FLAGS.contains(&name));
                flag.hide(is_own)
            })
        })
        .mut_subcommand("del", hide_all)
        .mut_subcommand("role", |role| {
            role.mut_subcommand("grant-permission", hide_all)
                .mut_subcommand("revoke-permission", hide_all)
        })
}

/// ringctl's own commands have no abbreviations, so that etcdctl's keep working.
fn may_abbreviate(name: &str) -> bool {
    !RingdOnlyCommand::has_subcommand(name) && ringctl_offline::may_abbreviate(name)
}

/// The subcommand that `word` names or abbreviates.
pub(crate) fn find_subcommand<'a>(command: &'a clap::Command, word: &OsStr) -> Option<&'a clap::Command> {
    // The exceptions apply only to the top level, where `help` is: `snapshot status` has abbreviations, `status` none.
    let is_root = command.find_subcommand("help").is_some();
    syntax::find_subcommand(command, word, |name| !is_root || may_abbreviate(name))
}

/// Whether a command line is for `diff`, even if it is invalid.
pub(super) fn names_diff(program: Program, root: &clap::Command, mut arguments: Vec<OsString>) -> bool {
    let path = CommandPath::resolve(root, &mut arguments, may_abbreviate);
    // An unknown flag before the command takes the command's name for its value.
    let hides_diff = |pair: &[OsString]| pair[0].as_encoded_bytes().starts_with(b"-") && pair[1] == "diff";
    let is_hidden = program == Program::Ringctl && path.is_root() && arguments.windows(2).any(hides_diff);
    is_hidden || path.names()[1..] == ["diff"]
}

/// Parses a command line. Returns `None` if it needed no cluster, as for help, and is complete.
pub(super) fn parse(
    program: Program,
    root: &clap::Command,
    mut arguments: Vec<OsString>,
) -> Result<Option<(Command, Invocation)>> {
    let path = CommandPath::resolve(root, &mut arguments, may_abbreviate);
    if let Some(position) = path.first_operand(&arguments).filter(|_| path.is_root()) {
        return Err(Failure::error(help::unknown_command(
            root,
            &arguments[position].to_string_lossy(),
        )));
    }
    let with_usage = |message: String| Failure::error(format!("{message}\n{}", help::usage(&path)));
    let mut scanned = path.scan(arguments).map_err(with_usage)?;
    if program == Program::Ringctl && !scanned.wants_help {
        if !has_key_operands(&path.names()[1..]) {
            scanned.operands.drop_carriage_returns();
        }
        pitfalls::check(&path, &scanned)?;
    }
    let operands = &scanned.operands;
    let output = match path.names()[1..] {
        _ if scanned.wants_help || path.command.has_subcommands() => describe(&path).into_bytes(),
        ["version"] => program.version().into_bytes(),
        ["options"] => help::options(root).into_bytes(),
        ["completion"] => program.completion(shell(program, &operands.texts()?).map_err(with_usage)?, root.clone()),
        ["help"] => help_topic(program, root, &operands.values)?.into_bytes(),
        _ => {
            let variables = Variables::for_line(&scanned);
            own_flags::check(&path, &scanned, &variables)?;
            let environment = environment::apply(&path, &mut scanned, variables);
            if program == Program::Ringctl {
                pitfalls::drop_default_endpoint(&path, &mut scanned)?;
            }
            if own_flags::is_offline(&path.names()[1..].join(" "), &scanned) {
                scanned.remove("expect-cluster");
            }
            let mut line: CommandLine = convert(path.matches(&scanned)).map_err(Failure::error)?;
            line.globals.is_own_command = own_flags::is_own(&path, &scanned);
            line.globals.is_etcdctl = program == Program::Etcdctl;
            let has_timeout = !scanned.values("command-timeout").is_empty();
            let invocation = Invocation {
                program,
                accepts_yaml: program == Program::Ringctl && YAML_COMMANDS.contains(&path.names()[1]),
                explicit_timeout: has_timeout.then_some(line.globals.command_timeout),
                globals: line.globals,
                operands: scanned.operands,
                environment,
                connector: OnceCell::new(),
            };
            return Ok(Some((line.command, invocation)));
        }
    };
    terminal::write(output).map(|()| None)
}

fn has_key_operands(names: &[&str]) -> bool {
    match names {
        ["role", name] => name.ends_with("-permission"),
        names => names.first().is_some_and(|name| KEY_COMMANDS.contains(name)),
    }
}

/// A command's help, and which of the global flags for the output it lacks.
fn describe(path: &CommandPath) -> String {
    let formats = own_flags::formats(&path.names()[1..].join(" "));
    let note = formats.map(|formats| format!("This command has no --hex. Output formats: {formats}\n"));
    help::help(path) + &note.unwrap_or_default()
}

fn shell(program: Program, operands: &[String]) -> Result<Shell, String> {
    let [name] = operands else {
        return Err(format!("accepts 1 arg(s), received {}", operands.len()));
    };
    let invalid = |_| {
        format!(
            "invalid argument {} for \"{} completion\"",
            go::quote(name),
            program.name()
        )
    };
    Shell::from_str(name, false).map_err(invalid)
}

fn help_topic(program: Program, root: &clap::Command, words: &[Bytes]) -> Result<String> {
    let path = CommandPath::resolve(root, &mut to_arguments(words), may_abbreviate);
    if !path.is_root() || words.is_empty() {
        return Ok(describe(&path));
    }
    let words = words.iter().map(|word| format!("`{}`", String::from_utf8_lossy(word)));
    let topic = go::list(&words.collect::<Vec<_>>());
    let text = format!("Unknown help topic {topic}\n{}", help::usage(&path));
    if program == Program::Etcdctl {
        return Ok(text);
    }
    stderr_line!("{}", text.strip_suffix('\n').unwrap_or(&text));
    Err(Failure::silent(exit::ERROR))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command line, its exit code, and a part of its error.
    const REFUSED: &str = "\
        revert --prefix=/a --to-revision=2 --timeline=1 | 128 | --timeline needs --from
        revert --prefix=/a --to-revision=2 --identity=FILE | 128 | --identity needs --from
        revert --prefix=/a --to-revision=2 --s3-platform-credentials | 128 | needs a backup at an s3
        revert --prefix=/a --to-revision=1 --to-revision=2 | 128 | --to-revision is given more than once
        revert --prefix=/a --to-revision=2 -w json | 4 | does not support --write-out=json
        revert --prefix=/a --to-revision=2 -w yaml | 4 | needs --dry-run
        revert --prefix=/a --to-revision=2 --hex | 4 | --hex
        diff A B --hex | 4 | --hex
        diff A B -w table | 4 | does not support
        trial --data-dir=D -w table | 4 | does not support
        diff A B --a-user=x --a-user=y | 128 | more than once
        diff A B --etcd-prefix=/r | 128 | needs --namespace
        diff A B --s3-platform-credentials | 128 | needs a backup at an s3
        revert -n a -n b | 128 | --namespace is given more than once
        backup run URL --s3-platform-credentials | 128 | needs a backup at an s3
        backup run URL --platform-credentials | 128 | needs a backup at an s3:// or az:// or gs:// URL
        backup list az://c/p --s3-endpoint=http://127.0.0.1:1 | 128 | needs a backup at an s3:// URL
        backup restore URL --output=FILE -w table | 4 | does not support
        backup restore URL --output=FILE.1 --output=FILE.2 | 128 | more than once
        usage --to-revision=2 | 128 | needs --from
        get key --from=A --from=B | 128 | more than once
        usage --depth=1 --depth=2 | 128 | more than once
        ui --from=A --metrics-urls=B | 128 | --metrics-urls applies only to a cluster
        top --once --limit=1 -w json | 4 | --limit
        top --flow-schema=m | 128 | needs --apiserver-user
        top --apiserver-user=u | 128 | needs --flow-schema
        top --flow-schema=m --apiserver-user=u --sort=bytes | 4 | --sort does not apply
        top --flow-schema=m --apiserver-user=u -w json | 4 | --write-out=json does not apply
        member replace 1 new --peer-urls=http://127.0.0.1:1 --peer-urls=http://127.0.0.1:2 | 128 | more than once";

    /// Like [`REFUSED`], for the mistakes that etcdctl accepts. `''` is an empty word.
    const PITFALLS: &str = "\
        check perf --prefix= | 128 | --prefix is empty
        check datascale --prefix= | 128 | --prefix is empty
        make-mirror D --prefix= | 128 | --prefix is empty
        make-mirror D --prefix=/a --dest-prefix= | 128 | --dest-prefix is empty
        revert --prefix=/a --prefix= --to-revision=2 | 128 | --prefix is empty
        revert --prefix= --to-revision=2 --dry-run | 128 | --prefix is empty
        revert -n a --etcd-prefix= | 128 | --etcd-prefix is empty
        diff A B -n a --etcd-prefix= | 128 | --etcd-prefix is empty
        lock '' true | 128 | name for lock is empty
        elect '' --listen | 128 | name for elect is empty
        member add '' --peer-urls=U | 128 | is empty
        member replace 1 '' --peer-urls=U | 128 | is empty
        defrag URL | 128 | would ignore \"URL\"
        endpoint health URL | 128 | would ignore
        check perf /prefix/ | 128 | would ignore
        role grant-permission r read a b c | 128 | would ignore \"c\"
        role revoke-permission r a b c | 128 | would ignore \"c\"
        auth enabel | 1 | unknown command \"enabel\" for \"ringctl auth\"
        backup verfy URL | 1 | unknown command
        '' | 1 | unknown command";

    fn parsed(program: Program, line: &str) -> Result<Invocation> {
        let arguments = line
            .split_whitespace()
            .map(|word| word.replace("''", "").into())
            .collect();
        Ok(parse(program, &command_tree().name(program.name()), arguments)?
            .expect(line)
            .1)
    }

    #[test]
    fn empty_or_ignored_input_is_refused() {
        for case in REFUSED.lines().chain(PITFALLS.lines()) {
            let [line, code, text] = Vec::from_iter(case.split(" | ")).try_into().unwrap();
            let failure = parsed(Program::Ringctl, line).err().expect(line);
            assert_eq!(failure.code.to_string(), code, "{line}");
            assert!(failure.message.contains(text), "{line}: {failure:?}");
        }
    }

    #[test]
    fn days_and_exponents_are_accepted_but_not_by_etcdctl() {
        let invocation = parsed(Program::Ringctl, "usage --limit 1e+02 --dial-timeout=7d").unwrap();
        assert_eq!(invocation.globals.dial_timeout.as_secs(), 7 * 86_400);
        let failure = parsed(Program::Etcdctl, "version --dial-timeout=7d").err().unwrap();
        assert!(
            failure.code == 1 && failure.message.contains("unknown unit"),
            "{failure:?}"
        );
    }

    #[test]
    fn help_lists_no_online_command_as_offline() {
        // `recover` is parsed as an offline command, but works through a running member.
        let root = command_tree().subcommands(["export", "recover"].map(clap::Command::new));
        let help = help_topic(Program::Ringctl, &root, &[]).unwrap();
        let (_, section) = help.split_once("\nOffline commands").unwrap();
        let names = section.lines().skip(1).map_while(|line| line.split_whitespace().next());
        assert_eq!(Vec::from_iter(names), ["export"]);
    }
}
