//! ringctl's own commands say what TLS lacks, and the flags that they print work.

use super::*;
use std::fs;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::server::Program;
use support::wait;

/// Each installer's name, CA and client certificate.
const INSTALLERS: [[&str; 3]; 3] = [
    [
        "kubeadm",
        "etc/kubernetes/pki/etcd/ca.crt",
        "etc/kubernetes/pki/apiserver-etcd-client",
    ],
    [
        "k3s",
        "var/lib/rancher/k3s/server/tls/etcd/server-ca.crt",
        "var/lib/rancher/k3s/server/tls/etcd/client",
    ],
    [
        "RKE2",
        "var/lib/rancher/rke2/server/tls/etcd/server-ca.crt",
        "var/lib/rancher/rke2/server/tls/etcd/client",
    ],
];

#[test]
fn printed_flags_are_those_of_the_servers_installer_and_work() {
    let root = support::TestDirectory::create().unwrap();
    let authorities = INSTALLERS.map(|[name, ca, client]| {
        let authority = CertificateAuthority::new(name);
        let (identity, [ca, client]) = (authority.certify("client"), [ca, client].map(|at| root.path().join(at)));
        fs::create_dir_all(ca.parent().unwrap()).unwrap();
        fs::write(ca, authority.pem()).unwrap();
        fs::write(client.with_extension("crt"), identity.certificate.pem()).unwrap();
        fs::write(client.with_extension("key"), identity.key.serialize_pem()).unwrap();
        authority
    });
    let programs = [Program::Reference, Program::Etcd351, Program::Ringd];
    for ((authority, [name, ..]), program) in authorities.iter().zip(INSTALLERS).zip(programs) {
        let files = TlsFiles::of(authority, &authority.certify("server"));
        let server = Server::start(program, &as_args(&files.for_clients()));
        for line in ["status", "ls"] {
            let run = |line: &str| output(server.ringctl(line).env("RINGCTL_HOST_ROOT", root.path()));
            let error = run(line).error;
            let expected = format!("For {name}'s certificates on this machine, pass: ");
            let (cause, flags) = error.split_once(&expected).expect(&error);
            assert!(
                cause.contains("the server uses TLS") && !cause.contains("For "),
                "{error}"
            );
            assert_succeeds(run(&format!("{line} {}", flags.trim())));
        }
    }
}

#[test]
fn each_problem_with_tls_is_named() {
    let [authority, foreign] = ["authority", "foreign"].map(CertificateAuthority::new);
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let others = TlsFiles::of(&foreign, &foreign.certify("client"));
    let identity = format!("--cert={0}/server.crt --key={0}/server.key", others.path("").display());
    let [ca, wrong_ca] = [&files, &others].map(|files| format!("--cacert={}", files.path("ca.crt").display()));
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let secure = Server::start(program, &as_args(&files.for_clients()));
        let plain = Server::start(program, &[]);
        for (server, scheme, flags, expected) in [
            (&secure, "http", String::new(), "the server uses TLS; write https://"),
            (&secure, "https", wrong_ca.clone(), "from an unknown CA"),
            (&secure, "https", ca.clone(), "requires a TLS client certificate"),
            (&secure, "https", format!("{ca} {identity}"), "refuses the TLS client"),
            (&plain, "https", ca.clone(), "does not use TLS on this port"),
        ] {
            for command in ["status", "quota list"] {
                let line = format!("{command} --endpoints={scheme}://{} {flags}", server.address());
                wait::until(&line, || {
                    let result = offline(&line);
                    (result.code != Some(0) && result.error.contains(expected))
                        .then_some(())
                        .ok_or(result)
                });
            }
        }
        let line = format!("switchover --to={}", secure.address());
        wait::until(&line, || online(&plain, &line).error.contains("pass --dest-cacert"));
    }
}

#[test]
fn one_open_endpoint_is_enough() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let secure = Server::start(Program::Ringd, &as_args(&files.for_clients()));
    let plain = Server::start(Program::Ringd, &[]);
    assert_succeeds(online(&plain, &format!("quota list --endpoints={}", secure.address())));
}
