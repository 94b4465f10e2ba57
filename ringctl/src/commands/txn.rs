//! `txn`: reads a transaction from standard input.

use super::{kv, words};
use ringctl_online::cli::parse_line;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::program::Program;
use ringctl_online::{go, terminal};
use ringd_client::proto::compare::{CompareResult, CompareTarget, TargetUnion};
use ringd_client::proto::request_op::Request;
use ringd_client::proto::{Compare, RequestOp, TxnRequest};
use ringd_config::input::text_or_bytes;
use std::io::{IsTerminal, stdin};

/// The sections of a transaction.
const PROMPTS: [&str; 3] = [
    "compares:",
    "success requests (get, put, del):",
    "failure requests (get, put, del):",
];
const LAYOUT: &str = "one empty line each separates the comparisons, the success requests and the failure requests";

#[derive(clap::Args)]
pub(crate) struct Txn {
    /// Prompt for the comparisons, the success requests and the failure requests
    #[arg(short, long)]
    interactive: bool,
}

/// A request in the success or failure section of `txn`'s input.
#[derive(clap::Parser)]
enum TxnOperation {
    Get(kv::Get),
    Put(kv::Put),
    Del(kv::Del),
}

impl Txn {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let [] = invocation.operands.exactly("txn command does not accept argument")?;
        let (client, printer) = invocation.connect_without_default_timeout().await?;
        let request = if invocation.program == Program::Etcdctl || stdin().is_terminal() {
            self.read_typed(invocation.program).await?
        } else {
            self.read_file().await?
        };
        printer.print(&client.call(request).await?)
    }

    /// Ends at the third empty line. Input that ends earlier is an error, so that Ctrl-D commits nothing.
    async fn read_typed(&self, program: Program) -> Result<TxnRequest> {
        let mut request = TxnRequest::default();
        for (section, prompt) in PROMPTS.iter().enumerate() {
            self.prompt(prompt)?;
            loop {
                let line = terminal::read_line().await.map_err(Failure::invalid_input)?;
                match line.trim_ascii() {
                    [] => break,
                    line => add_line(&mut request, section, line, program).await?,
                }
            }
        }
        Ok(request)
    }

    /// Reads all input before anything is sent, so that no part of it is left out.
    async fn read_file(&self) -> Result<TxnRequest> {
        PROMPTS.iter().try_for_each(|prompt| self.prompt(prompt))?;
        let input = tokio::task::spawn_blocking(terminal::read_to_end).await;
        let input = input.map_err(|error| Failure::invalid_input(error.to_string()))?;
        let input = input.map_err(|error| Failure::invalid_input(go::os_error(&error)))?;
        let mut request = TxnRequest::default();
        let mut empty_lines = 0;
        let text = text_or_bytes(input).map_err(|error| Failure::invalid_input(error.to_string()))?;
        for (number, line) in (1..).zip(text.split_inclusive(|byte| *byte == b'\n')) {
            let added = match line.trim_ascii() {
                [] => {
                    empty_lines += 1;
                    continue;
                }
                _ if !line.ends_with(b"\n") => Err(Failure::invalid_input(
                    "it does not end with a line break, so the input may be truncated",
                )),
                _ if empty_lines >= PROMPTS.len() => Err(Failure::invalid_input(format!(
                    "it follows the third empty line; {LAYOUT}"
                ))),
                line => add_line(&mut request, empty_lines, line, Program::Ringctl).await,
            };
            added.map_err(|failure| Failure::new(failure.code, format!("line {number}: {}", failure.message)))?;
        }
        check_layout(&request, empty_lines)?;
        Ok(request)
    }

    fn prompt(&self, text: &str) -> Result {
        if self.interactive {
            terminal::write_line(text)
        } else {
            Ok(())
        }
    }
}

/// A doubled empty line turns success requests into failure requests. So a transaction without success requests must
/// have exactly the layout that etcdctl needs, and a comparison that can fail.
fn check_layout(request: &TxnRequest, empty_lines: usize) -> Result {
    let problem = match (&request.compare[..], &request.success[..], &request.failure[..]) {
        (_, [], []) if empty_lines < PROMPTS.len() => "the input ends before any request",
        ([], _, [_, ..]) => "there are failure requests, which never run without a comparison",
        (_, [], [_, ..]) if empty_lines != PROMPTS.len() => {
            "two empty lines make the requests failure requests; if that is meant, end with exactly one empty line"
        }
        _ => return Ok(()),
    };
    Err(Failure::invalid_input(format!("{problem}; {LAYOUT}")))
}

/// `section` is a position in [`PROMPTS`].
async fn add_line(request: &mut TxnRequest, section: usize, line: &[u8], program: Program) -> Result {
    match section {
        0 => {
            let comparison = parse_comparison(line, program).map_err(Failure::invalid_input)?;
            request.compare.push(comparison);
        }
        1 => request.success.push(parse_operation(line, program).await?),
        _ => request.failure.push(parse_operation(line, program).await?),
    }
    Ok(())
}

async fn parse_operation(line: &[u8], program: Program) -> Result<RequestOp> {
    let text = String::from_utf8_lossy(line);
    let words = words::split(line, program)?;
    if words.len() < 2 {
        return Err(Failure::invalid_input(format!("invalid txn compare request: {text}")));
    }
    let parsed = parse_line(&words).map_err(|_| Failure::invalid_input(format!("invalid txn request: {text}")));
    let (operation, operands) = parsed?;
    kv::check_nothing_dropped(&operands.values, program)?;
    let request = match operation {
        TxnOperation::Get(get) => Request::RequestRange(get.request(&operands.values)?),
        TxnOperation::Put(put) => Request::RequestPut(put.request(&operands.values, || None)?),
        TxnOperation::Del(del) => Request::RequestDeleteRange(del.request(&operands.values, program).await?),
    };
    Ok(RequestOp { request: Some(request) })
}

/// Parses `TARGET("KEY") OPERATOR "VALUE"`.
fn parse_comparison(line: &[u8], program: Program) -> Result<Compare, String> {
    let text = String::from_utf8_lossy(line);
    let malformed = |detail: String| format!("malformed comparison: {text}{detail}");
    let open = line.iter().position(|byte| *byte == b'(');
    let open = open.ok_or_else(|| malformed(String::new()))?;
    let target = String::from_utf8_lossy(&line[..open]);
    let mut parts = ComparisonParts::default();
    let rest = parts.scan(&line[open + 1..]);
    let ComparisonParts { key, operator, value } = parts;
    let Some(rest) = rest else {
        let (key, value) = (go::quote(key), go::quote(value));
        return Err(malformed(format!("; got {target}({key}) {operator} {value}")));
    };
    if !rest.is_empty() && program != Program::Etcdctl {
        let cause = " (text follows the value; write one comparison on each line, and all must hold)";
        return Err(malformed(cause.to_string()));
    }
    let number = |radix| {
        go::parse_int(&String::from_utf8_lossy(&value), radix)
            .map_err(|_| format!("invalid txn compare request: {text}"))
    };
    let (target, operand) = match &*target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        _ => return Err(malformed(format!(" (unknown target {target})"))),
    };
    let result = match operator.as_str() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed(format!(" (unknown operator {operator}; use =, !=, > or <)"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(operand),
        ..Compare::default()
    })
}

/// The parts of a comparison that have been scanned so far. The error for a malformed one shows them.
#[derive(Default)]
struct ComparisonParts {
    key: Vec<u8>,
    operator: String,
    value: Vec<u8>,
}

impl ComparisonParts {
    /// Parses the rest of a `txn` comparison after its opening parenthesis: `"KEY") OPERATOR "VALUE"`. Returns the
    /// text after it.
    fn scan<'a>(&mut self, text: &'a [u8]) -> Option<&'a [u8]> {
        let (key, rest) = scan_string(text)?;
        self.key = key;
        let rest = rest.strip_prefix(b")")?;
        rest.first().filter(|byte| byte.is_ascii_whitespace())?;
        let (operator, rest) = words::split_word(rest.trim_ascii_start());
        self.operator = String::from_utf8_lossy(operator).into_owned();
        let (value, rest) = scan_string(rest)?;
        self.value = value;
        Some(rest)
    }
}

/// Scans a string in double quotes or backquotes, and returns it with the remaining text.
fn scan_string(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let text = text.trim_ascii_start();
    if let Some(raw) = text.strip_prefix(b"`") {
        let end = raw.iter().position(|byte| *byte == b'`')?;
        return Some((raw[..end].to_vec(), &raw[end + 1..]));
    }
    let (body, rest) = go::split_quoted(text)?;
    Some((go::unescape(body)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_is_parsed_or_its_fault_is_named() {
        for (line, expected) in [
            (r#"mod("k") > "10""#, Ok(TargetUnion::ModRevision(10))),
            ("lease(`k`) = `10`", Ok(TargetUnion::Lease(16))),
            (r#"val("k)") != "\n""#, Ok(TargetUnion::Value("\n".into()))),
            ("ver(`k`) = `x`", Err("invalid txn compare request")),
            ("size(`k`) = `1`", Err("unknown target size")),
            ("mod(`k`) >= `1`", Err("unknown operator >=")),
            ("mod(`k`) = 1", Err(r#"got mod("k") = """#)),
        ] {
            match parse_comparison(line.as_bytes(), Program::Ringctl) {
                Ok(compare) => assert_eq!(Ok(compare.target_union.unwrap()), expected),
                Err(error) => assert!(error.contains(expected.expect_err(&error)), "{error}"),
            }
        }
    }
}
