//! ringd accepts certificates, keys and CRLs in the encodings that occur in practice. An unusable file fails startup
//! with a message that names the flag, the file and the cause.

use std::process::Command;

use pem::Pem;
use rcgen::{CertificateRevocationList, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PKCS_RSA_SHA256};

use support::{
    certificates::{CertificateAndKey, CertificateAuthority, LOOPBACK_SANS, TlsFiles, as_args, unwrap_pkcs8},
    exited::ProcessOutput,
    http::status_with_tls,
    server::{Program, Server, tool},
};

fn text(label: &str, der: Vec<u8>) -> String {
    pem::encode(&Pem::new(label, der))
}

fn ec_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key")
}

/// An EC key as `openssl ecparam -genkey` writes it, with the curve both before the key and inside it.
fn sec1(key: &KeyPair) -> String {
    const CURVE: [u8; 10] = [6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
    // PKCS#8 names the curve outside the wrapped key, which is a sequence of version, 32-byte key and public key.
    let wrapped = unwrap_pkcs8(key);
    let (private, public) = wrapped[2..].split_at(3 + 34);
    let named = [&[0xa0, CURVE.len() as u8], &CURVE[..]].concat();
    let length = (private.len() + named.len() + public.len()) as u8;
    let whole = [&[0x30, length], private, &named, public].concat();
    text("EC PARAMETERS", CURVE.to_vec()) + &text("EC PRIVATE KEY", whole)
}

fn with_crlf(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\n', "\r\n")
}

/// Encodes text in UTF-16, as Windows' editors and PowerShell's `>` write it.
fn utf16(text: &str) -> Vec<u8> {
    let units = with_crlf(text);
    let units = std::iter::once(0xfeff).chain(units.encode_utf16());
    units.flat_map(u16::to_le_bytes).collect()
}

/// Prepends a description like the one that `openssl x509 -text` puts before a certificate.
fn described(text: &str) -> String {
    format!("Certificate:\n    Data:\n        Version: 3 (0x2)\n        Serial Number: 1 (0x1)\n{text}")
}

/// A server's files in one combination of encodings.
struct EncodedTlsFiles {
    what: &'static str,
    certificate: Vec<u8>,
    key: Vec<u8>,
    trusted: Vec<u8>,
    revoked: Vec<u8>,
}

/// A server's TLS files in four combinations of encodings.
fn forms(authority: &CertificateAuthority, revoked: &CertificateRevocationList) -> [EncodedTlsFiles; 4] {
    let intermediate = authority.authority("intermediate");
    let keys = [
        KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key"),
        ec_key(),
        ec_key(),
        ec_key(),
    ];
    let [rsa, curve, other, last] = keys.map(|key| intermediate.certify_key("server", &LOOPBACK_SANS, key));
    // The intermediate CA is in the server's certificate file, before or after the leaf.
    let chain = |identity: &CertificateAndKey| identity.certificate.pem() + &intermediate.pem();
    let list = revoked.pem().expect("a CRL in PEM");
    [
        EncodedTlsFiles {
            what: "CRLF line endings, an RSA key as PKCS#1, a CRL as DER",
            certificate: with_crlf(&chain(&rsa)).into(),
            key: with_crlf(&text("RSA PRIVATE KEY", unwrap_pkcs8(&rsa.key))).into(),
            trusted: with_crlf(&authority.pem()).into(),
            revoked: revoked.der().to_vec(),
        },
        EncodedTlsFiles {
            what: "a byte order mark, a key as SEC1, a CRL as PEM",
            certificate: format!("\u{feff}{}", chain(&curve)).into(),
            key: format!("\u{feff}{}", sec1(&curve.key)).into(),
            trusted: format!("\u{feff}{}", authority.pem()).into(),
            revoked: format!("\u{feff}{list}").into(),
        },
        EncodedTlsFiles {
            what: "UTF-16",
            certificate: utf16(&chain(&other)),
            key: utf16(&other.key.serialize_pem()),
            trusted: utf16(&authority.pem()),
            revoked: utf16(&list),
        },
        EncodedTlsFiles {
            what: "text before each block, the intermediate CA first, an unrelated trusted CA",
            certificate: (described(&intermediate.pem()) + &described(&last.certificate.pem())).into(),
            key: described(&last.key.serialize_pem()).into(),
            trusted: (described(&CertificateAuthority::new("stranger").pem()) + &described(&authority.pem())).into(),
            revoked: described(&list).into(),
        },
    ]
}

#[test]
fn every_file_encoding_is_accepted() {
    let authority = CertificateAuthority::new("authority");
    let (valid, revoked) = (authority.certify("valid"), authority.certify("revoked"));
    for form in forms(&authority, &authority.revoke([&revoked])) {
        let files = TlsFiles::of(&authority, &valid);
        files.write("server.crt", &form.certificate);
        files.write("server.key", &form.key);
        files.write("ca.crt", &form.trusted);
        files.write("revoked.crl", &form.revoked);
        let list = format!("--client-crl-file={}", files.path("revoked.crl").display());
        let server = Server::start(Program::Ringd, &as_args(&[files.for_clients(), vec![list]].concat()));
        let get = |client| status_with_tls(&server.address(), &authority.client(Some(client)), "/version");
        let response = get(&valid).unwrap_or_else(|error| panic!("{}: {error}", form.what));
        assert_eq!(response, "HTTP/1.1 200 OK", "{}", form.what);
        assert_ne!(get(&revoked).ok(), Some(response), "{}: the CRL is ignored", form.what);
    }
}

#[test]
fn key_and_ca_are_read_by_content_whatever_their_pem_label() {
    let authority = CertificateAuthority::new("authority");
    let client = authority.client(Some(&authority.certify("client")));
    let keys = [&PKCS_RSA_SHA256, &PKCS_ECDSA_P256_SHA256, &PKCS_ED25519];
    let [rsa, ec, ed25519] =
        keys.map(|kind| authority.certify_key("server", &LOOPBACK_SANS, KeyPair::generate_for(kind).expect("a key")));
    let sec1 = pem::parse_many(sec1(&ec.key)).expect("PEM").remove(1).into_contents();
    for (identity, label, der) in [
        (&rsa, "RSA PRIVATE KEY", rsa.key.serialize_der()),
        (&rsa, "PRIVATE KEY", unwrap_pkcs8(&rsa.key)),
        (&rsa, "EC PRIVATE KEY", unwrap_pkcs8(&rsa.key)),
        (&ec, "ECDSA PRIVATE KEY", ec.key.serialize_der()),
        (&ec, "RSA PRIVATE KEY", sec1),
        (&ed25519, "ED25519 PRIVATE KEY", ed25519.key.serialize_der()),
    ] {
        let files = TlsFiles::of(&authority, identity);
        let key = text(label, der).replacen("-----\r\n", "-----\r\nComment: NOT ENCRYPTED\r\n\r\n", 1);
        files.write("server.key", key);
        files.write("ca.crt", authority.pem().replace("CERTIFICATE", "TRUSTED CERTIFICATE"));
        let server = Server::subject(&as_args(&files.for_clients()));
        let status = status_with_tls(&server.address(), &client, "/version");
        assert_eq!(status.expect(label), "HTTP/1.1 200 OK");
    }
}

/// One file has the key and then the certificate, which has no SAN. Clients that verify the server reject it, as with
/// etcd.
#[test]
fn combined_key_and_certificate_without_sans_serves() {
    let authority = CertificateAuthority::new("authority");
    let nameless = authority.certify_key("server", &[], ec_key());
    let files = TlsFiles::of(&authority, &nameless);
    let both = nameless.key.serialize_pem() + &nameless.certificate.pem();
    files.write("server.crt", &both);
    files.write("server.key", &both);
    let server = Server::subject(&as_args(&files.for_clients()));
    let get = |extra: &[&str]| {
        let mut etcdctl = Command::new(tool("reference/etcdctl"));
        etcdctl
            .env_clear()
            .arg(format!("--endpoints=https://{}", server.address()))
            .arg(format!("--cacert={}", files.path("ca.crt").display()))
            .arg(format!("--cert={}", files.path("server.crt").display()))
            .arg(format!("--key={}", files.path("server.key").display()))
            .args(["get", "key", "--command-timeout=2s"])
            .args(extra);
        etcdctl.output().expect("etcdctl runs").status.success()
    };
    assert!(get(&["--insecure-skip-tls-verify"]));
    assert!(!get(&[]), "the client accepted a server certificate without a SAN");
}

#[test]
fn unusable_file_is_named_at_startup() {
    let authority = CertificateAuthority::new("authority");
    let (own, other) = (authority.certify("server"), authority.certify("other"));
    let files = TlsFiles::of(&authority, &own);
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let legacy = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n\
                  -----END RSA PRIVATE KEY-----\n";
    files.write("other.key", other.key.serialize_pem());
    files.write("public.key", other.key.public_key_pem());
    files.write("encrypted.key", encrypted);
    files.write("legacy.key", legacy);
    files.write("empty", "");
    files.write("unmarked", &utf16(&authority.pem())[2..]);
    files.write(
        "garbage",
        "-----BEGIN CERTIFICATE-----\nno base64!\n-----END CERTIFICATE-----\n",
    );
    for (flag, file, cause) in [
        ("cert-file", "other.key", "only PRIVATE KEY"),
        ("cert-file", "empty", "is empty"),
        ("cert-file", "unmarked", "save the file as UTF-8"),
        ("cert-file", "garbage", "invalid PEM"),
        ("cert-file", ".", "not a regular file"),
        ("key-file", "missing", "No such file"),
        ("key-file", "empty", "is empty"),
        ("key-file", "server.crt", "only CERTIFICATE"),
        ("key-file", "public.key", "only PUBLIC KEY"),
        ("key-file", "encrypted.key", "encrypted"),
        ("key-file", "legacy.key", "encrypted"),
        ("trusted-ca-file", "garbage", "invalid PEM"),
        ("trusted-ca-file", "server.key", "only PRIVATE KEY"),
        ("client-crl-file", "ca.crt", "only CERTIFICATE"),
    ] {
        let path = files.path(file);
        refused(&files, flag, file).expect(1, &[&format!("--{flag}: {}: ", path.display()), cause]);
    }
    let keys = [files.path("server.crt"), files.path("other.key")].map(|path| path.display().to_string());
    refused(&files, "key-file", "other.key").expect(
        1,
        &[
            "--cert-file: ",
            &keys[0],
            "no certificate matches the private key",
            &keys[1],
        ],
    );
}

/// Runs ringd with this file for one flag and valid files for the others.
fn refused(files: &TlsFiles, flag: &str, file: &str) -> ProcessOutput {
    let flag = format!("--{flag}=");
    let mut flags = files.for_clients();
    flags.retain(|usual| !usual.starts_with(&flag));
    flags.push(format!("{flag}{}", files.path(file).display()));
    ProcessOutput::of(Server::prepare(Program::Ringd, &as_args(&flags)).command(Program::Ringd))
}
