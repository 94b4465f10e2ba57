//! A secret that is passed in the wrong place is never printed.

use super::encryption::OTHER_IDENTITY;
use super::harness::*;
use std::fs;

/// The part of `OTHER_IDENTITY` after its prefix.
const SECRET: &str = "9N2E8TV2S6R56G66ERA0KJNJ7HJF39UGV5RAXSNPQ5AHCKC2D8DQ5W08SV";

#[test]
fn secrets_in_arguments_and_key_files_are_not_echoed() {
    let scratch = support::TestDirectory::create().unwrap();
    let assert_hidden = |arguments: &[&str]| {
        let mut command = ringctl(arguments);
        command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")]);
        command.arg("--endpoints=unix:///nonexistent/socket");
        let refusal = output(command.current_dir(scratch.path()));
        let printed = format!("{}{}", refusal.out, refusal.error).to_uppercase();
        assert!(!printed.contains(&SECRET[..20]), "{arguments:?}: {refusal:?}");
        assert_fails(refusal, &[]);
    };
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----");
    let file_contents = format!("# created: today\n{OTHER_IDENTITY}\n");
    for key in [
        OTHER_IDENTITY,
        &OTHER_IDENTITY.to_lowercase(),
        &file_contents,
        &pem,
        SECRET,
    ] {
        assert_hidden(&["backup", "verify", "target", &format!("--identity={key}")]);
        assert_hidden(&["backup", "run", "target", &format!("--recipient={key}")]);
        assert_hidden(&["backup", "run", "target", &format!("--recipients-file={key}")]);
        fs::write(scratch.path().join("keys"), key).unwrap();
        assert_hidden(&["backup", "run", "target", "--recipients-file=keys"]);
    }
    assert_hidden(&["backup", "list", OTHER_IDENTITY]);
    assert_hidden(&["backup", "restore", "target", "--output=x", "--to-time", OTHER_IDENTITY]);
    assert_hidden(&["backup", "run", "target", "--listen-metrics", OTHER_IDENTITY]);
    assert_hidden(&["get", "key", "--cert=keys", &format!("--key={pem}")]);
    // A kubeconfig has the PEM file in base64.
    assert_hidden(&["get", "key", "--cert=keys", &format!("--key=LS0tLS1CRUdJTiBF{SECRET}")]);
    assert_hidden(&["backup", "list", &format!("other://id:{SECRET}@bucket")]);
    assert_hidden(&["backup", "list", &format!("s3://bucket?secret={SECRET}")]);
    for url in [
        "az://container/p",
        "az:/container",
        "gs://bucket",
        "https://localhost/c",
    ] {
        assert_hidden(&["backup", "list", &format!("{url}?sp=r&sig={SECRET}")]);
        assert_hidden(&["history", "key", &format!("--from={url}?sp=r&sig={SECRET}")]);
    }
    assert_hidden(&["diff", &format!("az:/container?sp=r&sig={SECRET}"), "target"]);
    assert_hidden(&["backup", "list", &format!("AccountName=a;AccountKey={SECRET}")]);
    assert_hidden(&[
        "backup",
        "list",
        "s3://bucket",
        &format!("--s3-endpoint=ftp://id:{SECRET}@localhost"),
    ]);
}
