//! Tests that the commands and flags in the texts of a diagnosis exist.

use ringctl_online::program::Program;
use std::fs;
use std::path::Path;

/// ringd's flags that are actions, and so are not among its settings.
const SERVER_ACTIONS: [&str; 1] = ["check-config"];

/// The string literals in the sources under `directory`, with their continued lines joined.
fn texts(directory: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(texts(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path)
                .unwrap()
                .replace("\\\"", "")
                .replace("'\"'", "");
            let lines = source.lines().map(str::trim).filter(|line| !line.starts_with("//"));
            let code = String::from_iter(lines.map(|line| line.trim_end_matches('\\')));
            found.extend(code.split('"').skip(1).step_by(2).map(String::from));
        }
    }
    found
}

fn flags(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_ascii_lowercase() && letter != '-');
    words
        .filter_map(|word| word.strip_prefix("--"))
        .filter(|name| !name.is_empty())
}

fn has_flag(command: &clap::Command, name: &str) -> bool {
    command.get_arguments().any(|flag| flag.get_long() == Some(name))
}

/// What a text names that does not exist. A flag outside a command is the server's, the doctor's, or that of a command
/// in the same text.
fn unknown_names(root: &clap::Command, text: &str) -> Vec<String> {
    let mut unknown = Vec::new();
    let mut commands = vec![root, root.find_subcommand("doctor").unwrap()];
    let mut prose = String::new();
    for part in text.split('`') {
        let Some(line) = part.strip_prefix("ringctl ").filter(|_| text.contains('`')) else {
            prose += &format!(" {part}");
            continue;
        };
        let mut words = line.split(' ');
        let mut command = root;
        while let Some(subcommand) = words.next().and_then(|word| command.find_subcommand(word)) {
            command = subcommand;
        }
        if command.has_subcommands() || flags(line).any(|flag| !has_flag(command, flag) && !has_flag(root, flag)) {
            unknown.push(part.to_string());
        }
        commands.push(command);
    }
    let exists = |flag: &&str| {
        let is_of_server = ringd_config::flags::find(flag).is_some() || SERVER_ACTIONS.contains(flag);
        is_of_server || commands.iter().any(|command| has_flag(command, flag))
    };
    unknown.extend(flags(&prose).filter(|flag| !exists(flag)).map(String::from));
    let skipped = text
        .split("--skip=")
        .skip(1)
        .filter_map(|rest| rest.split(['.', ' ']).next());
    unknown.extend(
        skipped
            .filter(|check| !ringctl_doctor::check_names().contains(check))
            .map(String::from),
    );
    unknown
}

#[test]
fn advice_names_only_commands_flags_and_checks_that_exist() {
    let root = crate::dispatch::command_tree(Program::Ringctl);
    let texts = texts(&Path::new(env!("CARGO_MANIFEST_DIR")).join("doctor"));
    assert!(texts.iter().any(|text| text.contains("`ringctl alarm disarm NOSPACE`")));
    let unknown = Vec::from_iter(texts.iter().flat_map(|text| unknown_names(&root, text)));
    assert!(unknown.is_empty(), "{unknown:?}");
    let planted = "Run `ringctl alarm clear` or `ringctl defrag --all` with --wal or --skip=hash.";
    assert_eq!(
        unknown_names(&root, planted),
        ["ringctl alarm clear", "ringctl defrag --all", "wal", "hash"]
    );
}
