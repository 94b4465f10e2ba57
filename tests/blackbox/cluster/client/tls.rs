//! TLS, mutual TLS, Unix sockets and configuration errors.

use super::*;
use ringd_client::{Error, TlsOptions};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::wait;

/// Waits until the error of a call names `cause`, which takes as long as the first dial.
async fn assert_refused(builder: ClientBuilder, cause: &str) {
    let client = builder.timeout(Duration::from_millis(100)).connect_lazy().unwrap();
    let names_cause = async || match client.put("refused", "").await {
        Err(Error::Unavailable(status)) => {
            eprintln!("{}", status.message());
            status.message().contains(cause)
        }
        other => panic!("{other:?}"),
    };
    wait::until_async(cause, names_cause).await;
}

#[test]
fn mutual_tls_verifies_both_sides() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let user = authority.certify("user");
    // PEM text as an editor on Windows saves it.
    let windows = |pem: String| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let identity = TlsOptions::new().identity_pem(windows(user.certificate.pem()), windows(user.key.serialize_pem()));
    let trusting = identity.clone().ca_pem(windows(authority.pem()));
    for program in PROGRAMS {
        let server = start(program, &as_args(&files.for_clients()));
        let with = |options: TlsOptions| builder([server.address()]).tls(options);
        block_on(async {
            let unverified = identity.clone().server_name("other").insecure_skip_verify(true);
            for options in [trusting.clone(), trusting.clone().server_name("localhost"), unverified] {
                with(options).connect().await.unwrap().put("key", "").await.unwrap();
            }
            assert_refused(with(trusting.clone().server_name("other")), "not valid for name").await;
            assert_refused(
                with(identity.clone().ca_pem(CertificateAuthority::new("other").pem())),
                "UnknownIssuer",
            )
            .await;
            assert_refused(with(TlsOptions::new().ca_pem(authority.pem())), "received fatal alert").await;
        });
    }
}

#[test]
fn a_self_signed_ca_certificate_is_accepted_only_if_trusted_valid_and_for_the_name() {
    let self_signed = |expiry_year| {
        let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_string(), "sock".to_string()]).unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        parameters.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        (parameters.self_signed(&key).unwrap().pem(), key.serialize_pem())
    };
    let directory = support::TestDirectory::create().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let serve = |(certificate, key): &(String, String)| {
        std::fs::write(path("crt"), certificate).unwrap();
        std::fs::write(path("key"), key).unwrap();
        start(
            Program::Ringd,
            &[
                &format!("--cert-file={}", path("crt")),
                &format!("--key-file={}", path("key")),
            ],
        )
    };
    let trusting = |pem: &str| TlsOptions::new().ca_pem(pem);
    let (valid, expired) = (self_signed(4000), self_signed(2000));
    block_on(async {
        let mut server = serve(&valid);
        let with = |server: &Server, options| builder([format!("https://{}", server.address())]).tls(options);
        assert_refused(
            with(&server, trusting(&valid.0).server_name("other")),
            "not valid for name",
        )
        .await;
        assert_refused(
            with(&server, trusting(&self_signed(4000).0)),
            "invalid peer certificate",
        )
        .await;
        with(&server, trusting(&valid.0))
            .connect()
            .await
            .unwrap()
            .put("key", "")
            .await
            .unwrap();

        let socket = format!("unixs://{}", path("sock"));
        server.kill();
        server.set_overrides(&[format!("--listen-client-urls={socket}")]);
        server.restart();
        let client = builder([socket]).tls(trusting(&valid.0)).connect().await.unwrap();
        assert_eq!(client.get("key").await.unwrap().count, 1);
        assert_refused(with(&serve(&expired), trusting(&expired.0)), "expired").await;
    });
}

#[test]
fn invalid_options_are_reported_before_any_connection() {
    let identity = CertificateAuthority::new("ca").certify("user");
    let other_key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let base = || builder(["unix:///nonexistent/socket"]);
    let with_key = |key: &str| {
        base().tls(
            TlsOptions::new()
                .insecure_skip_verify(true)
                .identity_pem(identity.certificate.pem(), key),
        )
    };
    block_on(async {
        for (builder, expected) in [
            (builder(Vec::<String>::new()), "at least one endpoint"),
            (base().token("a\nb"), "control characters"),
            (base().sync_endpoints_every(Duration::ZERO), "greater than zero"),
            (
                base().tls(TlsOptions::new().ca_pem("text")),
                "CA certificate: no certificate in PEM",
            ),
            (with_key("text"), "unencrypted private key"),
            (with_key(&other_key), "client certificate and key"),
        ] {
            let error = builder.connect_lazy().unwrap_err();
            assert!(
                matches!(&error, Error::Config(message) if message.contains(expected)),
                "{error}"
            );
        }
        assert!(!format!("{:?}", base().user("name", "hunter2")).contains("hunter2"));
    });
}

#[test]
fn files_are_reloaded_for_each_connection_unless_they_are_invalid() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let (expired, renewed) = (authority.certify_expired(), authority.certify("user"));
    let other = CertificateAuthority::new("other").pem();
    files.write("both.crt", other.trim_end().to_string() + &authority.pem());
    let options = TlsOptions::new().ca_file(files.path("both.crt"));
    let options = options.identity_files(files.path("user.crt"), files.path("user.key"));
    for program in PROGRAMS {
        files.write("user.crt", expired.certificate.pem());
        files.write("user.key", expired.key.serialize_pem());
        let server = start(program, &as_args(&files.for_clients()));
        block_on(async {
            let configured = || builder([server.address()]).tls(options.clone());
            let client = configured().connect_lazy().unwrap();
            assert_refused(configured(), "the client certificate").await;
            files.write("user.crt", renewed.certificate.pem());
            files.write("user.key", renewed.key.serialize_pem());
            client.put("key", "").await.unwrap();

            // The next renewal has replaced only the certificate so far.
            files.write("user.crt", authority.certify("user").certificate.pem());
            let reconnected = client.with_endpoint(&server.address()).unwrap();
            reconnected.put("key", "").await.unwrap();
        });
    }
}
