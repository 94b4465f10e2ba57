//! `-w yaml` in each command, and values that cannot be decoded. `tests/k8s/schema` compares every type with Go's JSON.

use super::*;
use crate::support::cli::CliProgram;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};

fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut encoded);
    encode_varint(content.as_ref().len() as u64, &mut encoded);
    [&encoded, content.as_ref()].concat()
}

/// A protobuf object of API version `v1` that is called `name`, with further encoded fields.
fn object(kind: &str, fields: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, "v1"), field(2, kind)].concat();
    let raw = [&field(1, field(1, "name")), fields].concat();
    [b"k8s\0".to_vec(), field(1, type_meta), field(2, raw)].concat()
}

const CONFIG_MAP: &str = "apiVersion: v1\ndata:\n  debug: \"no\"\nkind: ConfigMap\nmetadata:\n  name: name\n";

fn config_map() -> Vec<u8> {
    object("ConfigMap", &field(2, [field(1, "debug"), field(2, "no")].concat()))
}

#[test]
fn every_command_prints_the_object() {
    let server = Server::subject(&[]);
    put(&server, "/c", config_map());
    delete(&server, "/c");
    let document = |details: &str| format!("---\n# /c: {details}\n{CONFIG_MAP}");
    assert_eq!(printed(&server, "get /c --rev=2 -w yaml"), document("revision 2"));
    let history = document("create at revision 2") + "---\n# /c: delete at revision 3\n";
    assert_eq!(printed(&server, "history /c -w yaml"), history);

    let plan = printed(&server, "revert --key /c --to-revision=2 --dry-run -w yaml");
    assert!(plan.starts_with(&(document("create") + "---\n# Reverting")), "{plan}");

    let events = document("put at revision 2") + "---\n# /c: delete at revision 3\n";
    let mut watch = ringctl(&["watch", "/c", "--rev=2", "-w", "yaml", "--endpoints", &server.address()]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let watched: String = lines
        .take(events.lines().count())
        .map(|line| line.unwrap() + "\n")
        .collect();
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(watched, events);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("snapshot").display().to_string();
    printed(&server, &format!("snapshot save {file}"));
    assert_eq!(
        printed(&server, &format!("dump-db {file} --bucket key -w yaml")),
        events
    );
    assert_eq!(run(&server, &format!("snapshot status {file} -w yaml")).code, Some(4));
}

#[test]
fn etcdctl_and_commands_that_write_refuse_yaml() {
    let server = Server::subject(&[]);
    put(&server, "/a", "1");
    let mut etcdctl = CliProgram::Ringctl.command();
    etcdctl.args(["get", "/a", "-w", "yaml", "--endpoints", &server.address()]);
    for result in [output(&mut etcdctl), run(&server, "del /a -w yaml")] {
        assert_eq!(
            (result.code, &result.error[..]),
            (Some(4), "Error: unsupported output format\n")
        );
    }
    assert_eq!(contents(&server), ["/a=1"]);
}

#[test]
fn values_that_cannot_be_decoded_are_named() {
    let server = Server::subject(&[]);
    let empty_containers = field(2, field(2, "").repeat(300_000));
    let cases: [(Vec<u8>, &str); 10] = [
        (
            b"k8s:enc:kms:v2:vault:\xff\n".to_vec(),
            "# encrypted with kms v2, key vault (23 bytes)\n",
        ),
        (
            object("Future\nkind: Pod", b""),
            "# unknown type v1 Future\\x0akind: Pod (",
        ),
        (
            object("ConfigMap", &field(99, "new")),
            "# omitted: unknown core/v1.ConfigMap field 99\napiVersion",
        ),
        (
            object("ConfigMap", b"\x12\xff\xff\xff\xff\x0f"),
            "# cannot be decoded: invalid protobuf",
        ),
        (object("Pod", &empty_containers), "# cannot be decoded: more than"),
        (
            [&b"\xd9\xd9\xf7"[..], &[0x81; 100_000]].concat(),
            "# cannot be decoded: nested more than",
        ),
        (
            b"\xd9\xd9\xf7\x9b\x7f\xff\xff\xff\xff\xff\xff\xff".to_vec(),
            "# cannot be decoded: invalid CBOR",
        ),
        (b"{\"a\":".repeat(100_000), "value: '{\"a\":{"),
        (
            b"{\"b\": 1.10, \"a\": 2}".to_vec(),
            "value: '{\"b\": 1.10, \"a\": 2}'\n",
        ),
        (b"\xff\x00".to_vec(), "value: !!binary /wA=\n"),
    ];
    for (value, expected) in cases {
        let header = format!("---\n# /a: revision {}\n", put(&server, "/a", value));
        let result = assert_succeeds(run(&server, "get /a -w yaml"));
        assert!(
            result.out.starts_with(&(header + expected)),
            "{expected}: {:.300}",
            result.out
        );
        assert_eq!(
            result.error.contains("cannot be shown in full: 1"),
            expected.starts_with('#')
        );
    }
}

#[test]
fn truncated_and_altered_objects_never_crash_the_decoder() {
    let server = Server::subject(&[]);
    let valid = config_map();
    for position in 0..valid.len() {
        let mut altered = valid.clone();
        altered[position] ^= 0x8b;
        put(&server, "/a", altered);
        put(&server, "/a", &valid[..position]);
    }
    let documents = printed(&server, "history /a -w yaml");
    assert_eq!(documents.lines().filter(|line| *line == "---").count(), 2 * valid.len());
}

#[test]
fn history_and_revert_warn_of_values_that_kubectl_would_skip() {
    let server = Server::subject(&[]);
    put(&server, "/a", "k8s:enc:aescbc:v1:key:ciphertext");
    delete(&server, "/a");
    for line in [
        "history /a",
        "revert --key /a --to-revision=2 --dry-run --allow-undecodable",
    ] {
        let result = assert_succeeds(run(&server, &format!("{line} -w yaml")));
        assert_contains(&result.error, &["cannot be shown in full: 1"]);
    }
}

#[test]
fn custom_resource_definition_is_printed_in_the_served_version() {
    let server = Server::subject(&[]);
    let print = |version: &str, spec: Value| {
        let version = format!("apiextensions.k8s.io/{version}");
        let object = json!({"apiVersion": version, "kind": "CustomResourceDefinition", "spec": spec});
        put(&server, "/a", object.to_string());
        let text = printed(&server, "get /a -w yaml");
        text[text.find("apiVersion").unwrap()..].to_string()
    };
    let stored = json!({
        "version": "a",
        "versions": [{"name": "a", "additionalPrinterColumns": [{"JSONPath": ".x"}]}, {"name": "b"}],
        "validation": {"openAPIV3Schema": {}},
        "conversion": {"strategy": "Webhook", "webhookClientConfig": {}, "conversionReviewVersions": ["v1"]},
    });
    let schema = json!({"openAPIV3Schema": {}});
    let served = json!({
        "versions": [
            {"name": "a", "additionalPrinterColumns": [{"jsonPath": ".x"}], "schema": schema},
            {"name": "b", "schema": schema},
        ],
        "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {}, "conversionReviewVersions": ["v1"]}},
    });
    assert_eq!(print("v1beta1", stored), print("v1", served));
    for malformed in [
        json!(1),
        json!({"versions": [1, []], "validation": 1, "conversion": []}),
    ] {
        print("v1beta1", malformed);
    }
}
