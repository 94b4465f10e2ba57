//! Finds out whether TLS keeps this client from an endpoint, and which flags would get it in.
//!
//! The client library retries such a failure until its deadline, so a healthy member would look down. The requests here
//! carry no credentials other than the certificate that the user has passed.

use super::http::{Origin, Socket};
use super::tls_flags::TlsFlags;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringd_keys::printable;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::{fmt, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

/// Where the node's files are mounted, such as `/host` in the pod of `kubectl debug node`.
const ROOT_VARIABLE: &str = "RINGCTL_HOST_ROOT";
const HTTP1_REQUEST: &[u8] = b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
/// The preface, and an empty SETTINGS frame.
const HTTP2_REQUEST: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The response to [`HTTP1_REQUEST`] fits, so the connection closes without a reset.
const RESPONSE_BYTES: usize = 4096;

/// Each installer's name and directory, and in that etcd's CA and the client certificates, without their extensions.
const INSTALLERS: [(&str, &str, &str, &[&str]); 3] = [
    (
        "kubeadm",
        "etc/kubernetes/pki",
        "etcd/ca.crt",
        &["apiserver-etcd-client", "etcd/healthcheck-client"],
    ),
    (
        "k3s",
        "var/lib/rancher/k3s/server",
        "tls/etcd/server-ca.crt",
        &["tls/etcd/client"],
    ),
    (
        "RKE2",
        "var/lib/rancher/rke2/server",
        "tls/etcd/server-ca.crt",
        &["tls/etcd/client"],
    ),
];

#[derive(Debug, PartialEq)]
enum Problem {
    ServerUsesTls,
    ServerIsPlain,
    UnknownAuthority,
    /// With rustls's description.
    InvalidServerCertificate(String),
    MissingClientCertificate,
    RefusedClientCertificate(AlertDescription),
}

enum Reach {
    /// The endpoint accepts connections, and TLS is no obstacle.
    Open,
    Unreachable,
    Blocked(Problem),
}

/// The TLS problem of one endpoint and its remedy, if it shows one before the deadline.
pub async fn explain(url: &str, tls: &TlsFlags, deadline: Instant) -> Option<String> {
    match timeout_at(deadline, reach(&Origin::of(url, tls), tls)).await {
        Ok(Reach::Blocked(problem)) => Some(advise(&problem, url, tls, deadline).await),
        _ => None,
    }
}

/// Like [`explain`], for a cluster. One endpoint that is open is enough to use it.
pub(super) async fn explain_all(endpoints: &[String], tls: &TlsFlags, deadline: Instant) -> Option<String> {
    let attempt = async |url| (url, reach(&Origin::of(url, tls), tls).await);
    let mut attempts = FuturesUnordered::from_iter(endpoints.iter().map(String::as_str).map(attempt));
    let mut blocked = None;
    // An endpoint that is silent may only be slow, and then be open.
    while let Some((url, reach)) = timeout_at(deadline, attempts.next()).await.ok()? {
        match reach {
            Reach::Open => return None,
            Reach::Unreachable => {}
            Reach::Blocked(problem) => blocked = blocked.or(Some((url, problem))),
        }
    }
    let (url, problem) = blocked?;
    let advice = advise(&problem, url, tls, deadline).await;
    Some(format!("{}: {advice}", printable(url.as_bytes())))
}

async fn reach(origin: &Origin, tls: &TlsFlags) -> Reach {
    let has_identity = !tls.cert.is_empty();
    let socket = match origin.connect(tls).await {
        Ok(socket) => socket,
        Err(error) => {
            return match classify(&error, has_identity) {
                Some(problem) => Reach::Blocked(problem),
                None if origin.uses_tls && is_plain(origin, tls).await => Reach::Blocked(Problem::ServerIsPlain),
                None => Reach::Unreachable,
            };
        }
    };
    // With TLS 1.3, a server refuses the client's certificate only after the handshake.
    let problem = match respond(socket, HTTP1_REQUEST).await {
        Ok(response) if origin.uses_tls || is_served(&response) => None,
        Err(error) if origin.uses_tls => classify(&error, has_identity),
        _ => (!is_plain(origin, tls).await && speaks_tls(origin).await).then_some(Problem::ServerUsesTls),
    };
    problem.map_or(Reach::Open, Reach::Blocked)
}

/// The first bytes of the response.
async fn respond(mut socket: Box<dyn Socket>, request: &[u8]) -> io::Result<Vec<u8>> {
    // A failed write must not hide the alert that the server sent before it closed the connection.
    let _ = socket.write_all(request).await;
    let _ = socket.flush().await;
    let mut response = Vec::with_capacity(RESPONSE_BYTES);
    socket.read_buf(&mut response).await?;
    Ok(response)
}

/// Go's TLS servers respond to plain HTTP with the status 400.
fn is_served(response: &[u8]) -> bool {
    response.starts_with(b"HTTP/1.") && response.get(9..12) != Some(b"400")
}

/// Whether the port takes gRPC without TLS. It may take TLS as well.
async fn is_plain(origin: &Origin, tls: &TlsFlags) -> bool {
    let Ok(socket) = origin.with_tls(false).connect(tls).await else {
        return false;
    };
    let is_settings = |frame: Vec<u8>| frame.first() == Some(&0) && frame.get(3) == Some(&4);
    respond(socket, HTTP2_REQUEST).await.is_ok_and(is_settings)
}

/// Nothing is sent after the handshake, so the server need not be trusted.
async fn speaks_tls(origin: &Origin) -> bool {
    let anonymous = TlsFlags {
        skips_verification: true,
        ..TlsFlags::default()
    };
    match origin.with_tls(true).connect(&anonymous).await {
        Ok(_) => true,
        Err(error) => matches!(tls_error(&error), Some(rustls::Error::AlertReceived(_))),
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn classify(error: &io::Error, has_identity: bool) -> Option<Problem> {
    use AlertDescription::{
        AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked, CertificateUnknown,
        DecryptError, HandshakeFailure, UnknownCA, UnsupportedCertificate,
    };
    use rustls::Error::{AlertReceived, InvalidCertificate};
    Some(match tls_error(error)? {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            Problem::UnknownAuthority
        }
        InvalidCertificate(cause) => Problem::InvalidServerCertificate(printable(cause.to_string().as_bytes())),
        // TLS 1.2 has no alert for a missing certificate.
        AlertReceived(CertificateRequired | BadCertificate | HandshakeFailure) if !has_identity => {
            Problem::MissingClientCertificate
        }
        AlertReceived(
            alert @ (AccessDenied
            | BadCertificate
            | CertificateExpired
            | CertificateRequired
            | CertificateRevoked
            | CertificateUnknown
            | DecryptError
            | UnknownCA
            | UnsupportedCertificate),
        ) => Problem::RefusedClientCertificate(*alert),
        _ => return None,
    })
}

impl Problem {
    fn describe(&self, url: &str, prefix: &str) -> String {
        let identity = format!("--{prefix}cert and --{prefix}key");
        match self {
            Problem::ServerUsesTls => {
                let is_explicit = url.to_ascii_lowercase().starts_with("http://");
                let scheme = if is_explicit { "write https:// and " } else { "" };
                format!("the server uses TLS; {scheme}pass --{prefix}cacert, and {identity} if it requires them")
            }
            Problem::ServerIsPlain => "the server does not use TLS on this port; write http://".to_string(),
            Problem::UnknownAuthority => {
                format!("the server's TLS certificate is from an unknown CA; pass that CA as --{prefix}cacert")
            }
            Problem::InvalidServerCertificate(cause) => format!("the server's TLS certificate is invalid: {cause}"),
            Problem::MissingClientCertificate => {
                format!("the server requires a TLS client certificate; pass {identity}")
            }
            Problem::RefusedClientCertificate(alert) => {
                format!("the server refuses the TLS client certificate ({alert:?}); check {identity}")
            }
        }
    }
}

/// The problem in words, and the flags of the installers whose CA the server may have.
async fn advise(problem: &Problem, url: &str, tls: &TlsFlags, deadline: Instant) -> String {
    let mut advice = problem.describe(url, tls.flag_prefix);
    if *problem == Problem::ServerIsPlain {
        return advice;
    }
    let root = std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty());
    let origin = Origin::of(url, tls).with_tls(true);
    for found in find_certificates(Path::new(&root.unwrap_or("/".into())), tls.flag_prefix) {
        let only_ca = TlsFlags {
            cacert: found.cacert.display().to_string(),
            ..TlsFlags::default()
        };
        let is_in_use = Path::new(&tls.cacert) == found.cacert && Path::new(&tls.cert) == found.cert;
        let refusal = match timeout_at(deadline, origin.connect(&only_ca)).await {
            Ok(Err(error)) => classify(&error, false),
            _ => None,
        };
        if !is_in_use && refusal != Some(Problem::UnknownAuthority) {
            advice += &format!(". {found}");
        }
    }
    advice
}

/// The certificates that an installer has left on this machine.
struct Installed {
    installer: &'static str,
    flag_prefix: &'static str,
    cacert: PathBuf,
    cert: PathBuf,
    key: PathBuf,
    is_readable: bool,
}

/// The files are opened, but never read.
fn find_certificates(root: &Path, flag_prefix: &'static str) -> Vec<Installed> {
    let find = |(installer, directory, authority, clients): (&'static str, &str, &str, &[&str])| {
        let directory = root.join(directory);
        // Only root may look into some of these directories, which then stand for their files.
        let may_exist = |path: &Path| directory.is_dir() && path.try_exists().unwrap_or(true);
        let mut candidates = clients.iter().map(|client| {
            let [cert, key] = ["crt", "key"].map(|extension| directory.join(client).with_extension(extension));
            [directory.join(authority), cert, key]
        });
        let files = candidates.find(|files| files.iter().all(|file| may_exist(file)))?;
        let is_readable = files.iter().all(|file| File::open(file).is_ok());
        let [cacert, cert, key] = files;
        Some(Installed {
            installer,
            flag_prefix,
            cacert,
            cert,
            key,
            is_readable,
        })
    };
    INSTALLERS.into_iter().filter_map(find).collect()
}

impl fmt::Display for Installed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "For {}'s certificates on this machine, ", self.installer)?;
        if !self.is_readable {
            write!(formatter, "run as root and ")?;
        }
        // ringctl refuses a flag that a variable sets too.
        for variable in ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"] {
            if self.flag_prefix.is_empty() && std::env::var_os(variable).is_some() {
                write!(formatter, "unset {variable} and ")?;
            }
        }
        write!(formatter, "pass:")?;
        for (flag, path) in [("cacert", &self.cacert), ("cert", &self.cert), ("key", &self.key)] {
            write!(formatter, " --{}{flag}={}", self.flag_prefix, path.display())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_sets_of_certificates_are_found() {
        let root = tempfile::tempdir().unwrap();
        let create = |files: &str| {
            for file in files.split(' ').map(|file| root.path().join(file)) {
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(file, "").unwrap();
            }
            let found = find_certificates(root.path(), "dest-");
            Vec::from_iter(
                found
                    .iter()
                    .map(|found| found.to_string().replace(root.path().to_str().unwrap(), "")),
            )
        };
        // A worker has only the CA of Kubernetes.
        assert!(create("etc/kubernetes/pki/ca.crt").is_empty());
        assert!(create("etc/kubernetes/pki/etcd/ca.crt etc/kubernetes/pki/etcd/healthcheck-client.crt").is_empty());
        let expected = "For kubeadm's certificates on this machine, pass: \
                        --dest-cacert=/etc/kubernetes/pki/etcd/ca.crt \
                        --dest-cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
                        --dest-key=/etc/kubernetes/pki/etcd/healthcheck-client.key";
        assert_eq!(create("etc/kubernetes/pki/etcd/healthcheck-client.key"), [expected]);
    }

    #[test]
    fn only_errors_about_certificates_are_problems() {
        use AlertDescription::{HandshakeFailure, InternalError, UnknownCA};
        for (alert, has_identity, expected) in [
            (HandshakeFailure, false, Some(Problem::MissingClientCertificate)),
            (HandshakeFailure, true, None),
            (UnknownCA, true, Some(Problem::RefusedClientCertificate(UnknownCA))),
            (InternalError, false, None),
        ] {
            let error = io::Error::other(rustls::Error::AlertReceived(alert));
            assert_eq!(classify(&error, has_identity), expected, "{alert:?}");
        }
        assert_eq!(classify(&io::ErrorKind::ConnectionReset.into(), false), None);
    }
}
