//! Peer certificates that open connections outlive.

use super::harness::{DOCTOR, ETCD, RINGD, Ringctl, STRICT};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use support::certificates::{CertificateAndKey, CertificateAuthority, LOOPBACK_SANS, TlsFiles, as_args};
use support::cluster::Cluster;
use support::server::Program;

/// A CA, and for each member its own files.
pub struct PeerPki {
    pub authority: CertificateAuthority,
    pub members: Vec<(CertificateAndKey, TlsFiles)>,
}

impl PeerPki {
    pub fn new(count: usize) -> PeerPki {
        let authority = CertificateAuthority::new("authority");
        let identities = (0..count).map(|_| authority.certify("member"));
        let members = identities.map(|identity| (TlsFiles::of(&authority, &identity), identity));
        let members = members.map(|(files, identity)| (identity, files)).collect();
        PeerPki { authority, members }
    }

    pub fn unstarted(&self, programs: &[Program], flags: &[&str]) -> Cluster {
        let prepare = |(program, (_, files)): (&Program, &(_, TlsFiles))| {
            Cluster::unstarted(&[*program], &[flags, &as_args(&files.for_peers())].concat()).members
        };
        let members = programs.iter().zip(&self.members).flat_map(prepare).collect();
        Cluster { members }
    }

    pub fn cacert(&self) -> String {
        format!("--cacert={}", self.members[0].1.path("trusted.crt").display())
    }

    pub fn renew(&self, member: usize) {
        let (identity, files) = &self.members[member];
        let usages = [ServerAuth, ClientAuth];
        files.write(
            "server.crt",
            self.authority.renew_for(identity, &LOOPBACK_SANS, &usages),
        );
        self.members[0].1.write("trusted.crt", self.authority.pem());
    }

    /// Renewals that peers reject, each with what the doctor says of it.
    pub fn mistakes(&self, member: usize) -> [(String, &'static str); 5] {
        let (identity, _) = &self.members[member];
        let issue = |sans: &[&str], usages: &[_]| self.authority.renew_for(identity, sans, usages);
        let from = |name| CertificateAuthority::new(name).renew_for(identity, &LOOPBACK_SANS, &[]);
        [
            (issue(&LOOPBACK_SANS, &[ServerAuth]), "usage clientAuth"),
            (issue(&LOOPBACK_SANS, &[ClientAuth]), "usage serverAuth"),
            (issue(&["127.0.0.9"], &[]), "has no SAN for https://127.0.0.1"),
            (from("other"), "is from the CA \"CN=other\", which"),
            (from("authority"), "is from another CA than its peers'"),
        ]
    }
}

#[test]
fn renewal_that_peers_would_reject_is_found_until_it_is_corrected() {
    for program in [RINGD, ETCD] {
        let pki = PeerPki::new(3);
        pki.renew(1);
        let mut cluster = pki.unstarted(&[program; 3], &[]);
        cluster.bootstrap();
        cluster.wait();
        let without_ca = Ringctl::at_all(&cluster);
        let ringctl = without_ca.with(&pki.cacert());
        ringctl.finds_nothing();
        for (certificate, expected) in pki.mistakes(1) {
            pki.members[1].1.write("server.crt", certificate);
            ringctl.finds(&["The peers would reject a certificate", "two: \"CN=renewed\"", expected]);
            // ringd's members try it, so the doctor needs no CA.
            if program == RINGD {
                without_ca.finds(&["failed to open a new connection"]);
            }
        }
        pki.renew(1);
        ringctl.finds_nothing();
        if program == RINGD {
            without_ca.finds_nothing();
            pki.members[1].1.write("server.key", "");
            ringctl.finds(&["could not start again", "two: --peer-key-file"]);
        } else {
            without_ca.prints(STRICT, 2, &["peer certificate is not in --cacert"]);
            without_ca.prints(DOCTOR, 0, &["peer-certificates"]);
        }
    }
}

#[test]
fn separate_certificates_for_serving_and_dialing_are_no_finding() {
    let authority = CertificateAuthority::new("authority");
    let identity = authority.certify("member");
    let files = TlsFiles::of(&authority, &identity);
    files.write(
        "server.crt",
        authority.renew_for(&identity, &LOOPBACK_SANS, &[ServerAuth]),
    );
    files.write(
        "client.crt",
        authority.renew_for(&identity, &LOOPBACK_SANS, &[ClientAuth]),
    );
    let mut flags = files.for_peers();
    for (flag, name) in [("cert", "client.crt"), ("key", "server.key")] {
        flags.push(format!("--peer-client-{flag}-file={}", files.path(name).display()));
    }
    let cluster = super::harness::start(&[RINGD; 3], &as_args(&flags));
    Ringctl::at(&cluster.members[0]).finds_nothing();
    let cluster = super::harness::start(&[ETCD, RINGD, RINGD], &as_args(&flags));
    let expected = ["Incomplete", "one: its --peer-client-cert-file is not visible"];
    Ringctl::at(&cluster.members[0]).prints(STRICT, 2, &expected);
}
