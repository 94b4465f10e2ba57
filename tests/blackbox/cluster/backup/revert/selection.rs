//! Which keys `revert` changes: several prefixes, patterns, exact keys, and leased keys.

use super::*;

#[test]
fn leased_keys_are_left_alone_unless_asked_for() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        grant(&server, 1, 1000);
        grant(&server, 2, 1000);
        put(&server, "/locks/plain", "old");
        put(&server, "/locks/taken", "old");
        let goal = put_leased(&server, "/locks/1", "released", 1);
        delete(&server, "/locks/");
        put_leased(&server, "/locks/2", "holder", 2);
        put_leased(&server, "/locks/taken", "new", 2);

        let line = format!("revert --prefix /locks/ --to-revision {goal} --yes");
        let report = printed(&server, &format!("{line} --detach-expired"));
        assert_eq!(
            contents(&server),
            ["/locks/2=holder", "/locks/plain=old", "/locks/taken=new"]
        );
        assert_contains(&report, &["skip   \"/locks/1\"", "lease: 3; --include-leased"]);

        printed(&server, &format!("{line} --include-leased"));
        assert_eq!(
            contents(&server),
            ["/locks/1=released", "/locks/plain=old", "/locks/taken=old"]
        );
    }
}

#[test]
fn every_prefix_pattern_and_key_is_reverted_and_nothing_else() {
    let selected = [
        "/a/1",
        "/b/1",
        "/n/shop",
        "/r/pods/shop/1",
        "/r/pods/shop/2",
        "/r/sets/shop/1",
        "/star*",
    ];
    let others = [
        "/c/1",
        "/n/shop2",
        "/r/group/widgets/shop/1",
        "/r/pods/shop2/1",
        "/stars",
    ];
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        let keys = || selected.iter().chain(&others);
        let goal = keys().map(|key| put(&server, key, "old")).max().unwrap();
        keys().for_each(|key| _ = put(&server, key, "new"));
        put(&server, "/r/jobs/shop/later", "new");
        let flags = r"--prefix /a/ --prefix /b/ --prefix /b/1 --prefix /r/*/shop/ --exact-key /n/shop --prefix /star\*";
        printed(&server, &format!("revert {flags} --to-revision {goal} --yes"));
        let reverted = selected.iter().map(|key| format!("{key}=old"));
        let mut expected: Vec<String> = reverted.chain(others.map(|key| format!("{key}=new"))).collect();
        expected.sort_by_key(|pair| pair.replace('=', "\0"));
        assert_eq!(contents(&server), expected);
    }
}

#[test]
fn key_or_pattern_that_matches_nothing_is_an_error() {
    let server = Server::subject(&[]);
    put(&server, "/a/b/c", "1");
    for flag in ["--exact-key /a/b", "--prefix /*/c"] {
        let line = format!("revert --prefix /a/ {flag} --to-revision 1 --yes");
        assert_fails(run(&server, &line), &["no key matches"]);
    }
    assert_eq!(contents(&server), ["/a/b/c=1"]);
    assert_contains(
        &printed(&server, "revert --prefix /x --to-revision 1"),
        &["No key matches \"/x\""],
    );
}

#[test]
fn key_flag_names_only_the_private_key_of_a_certificate() {
    let directory = support::TestDirectory::create().unwrap();
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).unwrap();
    let [cert, key] = ["cert", "key"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&cert, issued.cert.pem()).unwrap();
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    let server = Server::subject(&[]);
    put(&server, "/a", "1");
    put(&server, "/ab", "1");
    // The endpoint's scheme selects plaintext, but the certificate and its key are still loaded.
    let line = format!(
        "revert --to-revision 1 --dry-run --endpoints http://{} --cert {cert}",
        server.address()
    );
    let attempt = |flags: &str, environment: &[(&str, &str)]| {
        let mut command = ringctl(&Vec::from_iter(line.split(' ').chain(flags.split(' '))));
        output(command.arg("--command-timeout=60s").envs(environment.to_vec()))
    };
    for (flags, environment) in [
        (format!("--exact-key /a --key {key}"), None),
        ("--exact-key /a".to_string(), Some(("ETCDCTL_KEY", key.as_str()))),
    ] {
        let plan = assert_succeeds(attempt(&flags, environment.as_slice())).out;
        assert!(plan.starts_with("delete \"/a\"\nReverting"), "{flags}: {plan}");
    }
    assert_contains(
        &assert_succeeds(attempt(&format!("--prefix /a --key {key}"), &[])).out,
        &["2 to delete"],
    );
    assert_fails(attempt("--prefix /a --key /missing.key", &[]), &["open /missing.key"]);
    assert_fails(attempt(&format!("--key {key} --key /a"), &[]), &["more than once"]);
    let line = "revert --to-revision 1 --yes --key /a";
    assert_fails(run(&server, line), &["--exact-key"]);
    assert_fails(
        run(&server, &format!("{line} --prefix /ab")),
        &["KeyFile and CertFile must both be present"],
    );
    assert_eq!(contents(&server), ["/a=1", "/ab=1"]);
}

#[test]
fn list_or_prefix_without_its_slash_is_refused_unless_it_has_keys() {
    let server = Server::subject(&[]);
    put(&server, "/a/1", "old");
    let goal = put(&server, "/c,d/1", "old");
    delete(&server, "/");
    put(&server, "/b/1", "new");
    let attempt = |prefix: &str| run(&server, &format!("revert --prefix {prefix} --to-revision {goal} --yes"));
    for list in ["/a/,/b/", "/a/;/b/", "/a/,"] {
        assert_fails(attempt(list), &["its own --prefix"]);
    }
    for prefix in ["a/", "b/"] {
        assert_fails(attempt(prefix), &["add the leading /"]);
    }
    assert_succeeds(attempt("unused/"));
    assert_succeeds(attempt("/c,d/"));
    assert_eq!(contents(&server), ["/b/1=new", "/c,d/1=old"]);
}
