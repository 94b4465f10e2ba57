//! TLS settings, separately for client and peer connections.

use super::directories::DirectoryConfig;
use super::flags::FlagSupportLevel;
use super::input;
use super::raw::RawConfig;
use super::values::{self, Url};
use super::{ConfigError, boolean, unsigned};
use std::path::PathBuf;

/// Which connections a set of TLS settings applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsConnectionKind {
    /// Client and metrics connections.
    Clients,
    /// Connections between members.
    Peers,
}

/// A file and the flag that names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePathWithFlag {
    /// The flag name, without dashes.
    pub flag: &'static str,
    /// The file's path.
    pub path: PathBuf,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPair {
    /// The certificate file.
    pub certificate: FilePathWithFlag,
    /// The private key file.
    pub key: FilePathWithFlag,
}

/// Which of the certificates signed by a trusted CA are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedNames {
    /// Every certificate that a trusted CA signed.
    #[default]
    All,
    /// Certificates with one of these common names.
    CommonNames(Vec<String>),
    /// Certificates that are valid for one of these host names.
    Hosts(Vec<String>),
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    V1_2,
    /// TLS 1.3.
    V1_3,
}

/// The allowed TLS versions and cipher suites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsProtocolSettings {
    /// `--tls-min-version`.
    pub min_version: TlsVersion,
    /// `--tls-max-version`.
    pub max_version: TlsVersion,
    /// The names of the TLS 1.2 cipher suites. Empty means all supported ones.
    pub ciphers: Vec<&'static str>,
}

/// A self-signed certificate that the member generates if it has none yet (`--auto-tls`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSignedCertificate {
    /// The directory in which the certificate is stored.
    pub directory: PathBuf,
    /// The certificate's subject alternative names.
    pub hosts: Vec<String>,
    /// The certificate's validity period, in years.
    pub years: u32,
}

/// The TLS settings for client or for peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The server certificate. Also used for outgoing connections if there is no `client_key_pair`.
    pub key_pair: Option<KeyPair>,
    /// The client certificate for outgoing connections.
    pub client_key_pair: Option<KeyPair>,
    /// The trusted CAs. `None` means the system's root certificates.
    pub trusted_ca: Option<FilePathWithFlag>,
    /// Whether server certificates are accepted without verification.
    pub insecure_skip_verify: bool,
    /// Whether incoming connections must present a certificate (mTLS).
    pub client_cert_auth: bool,
    /// The certificate revocation list.
    pub crl: Option<FilePathWithFlag>,
    /// Restrictions on the names in client certificates.
    pub allowed: AllowedNames,
    /// Whether a client certificate must be valid for the address that the connection comes from.
    pub checks_address: bool,
    /// A self-signed certificate to use instead of `key_pair`.
    pub generated: Option<SelfSignedCertificate>,
    /// The allowed TLS versions and cipher suites.
    pub protocol: TlsProtocolSettings,
    /// The name that server certificates must be valid for, if not the dialed host.
    pub server_name: Option<String>,
    /// Whether the member starts even if the TLS files cannot be loaded, because none of its own URLs needs them.
    pub is_optional: bool,
}

/// The names of the TLS flags for either client or peer connections.
struct TlsFlagNames {
    certificate: &'static str,
    key: &'static str,
    client_certificate: &'static str,
    client_key: &'static str,
    trusted_ca: &'static str,
    client_cert_auth: &'static str,
    crl: &'static str,
    allowed_names: Option<&'static str>,
    allowed_hosts: &'static str,
    generated: &'static str,
    listen_urls: &'static [&'static str],
}

const CLIENT_FLAGS: TlsFlagNames = TlsFlagNames {
    certificate: "cert-file",
    key: "key-file",
    client_certificate: "client-cert-file",
    client_key: "client-key-file",
    trusted_ca: "trusted-ca-file",
    client_cert_auth: "client-cert-auth",
    crl: "client-crl-file",
    allowed_names: None,
    allowed_hosts: "client-cert-allowed-hostname",
    generated: "auto-tls",
    listen_urls: &["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"],
};

const PEER_FLAGS: TlsFlagNames = TlsFlagNames {
    certificate: "peer-cert-file",
    key: "peer-key-file",
    client_certificate: "peer-client-cert-file",
    client_key: "peer-client-key-file",
    trusted_ca: "peer-trusted-ca-file",
    client_cert_auth: "peer-client-cert-auth",
    crl: "peer-crl-file",
    allowed_names: Some("peer-cert-allowed-cn"),
    allowed_hosts: "peer-cert-allowed-hostname",
    generated: "peer-auto-tls",
    listen_urls: &["listen-peer-urls"],
};

/// The TLS 1.2 cipher suites that ringd supports, by their Go names.
const CIPHERS: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// The other cipher suites that etcd recognizes. The TLS 1.3 suites are always enabled.
const OTHER_CIPHERS: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

impl TlsSettings {
    /// Settings without certificates that trust the system's CAs.
    pub fn plain(protocol: TlsProtocolSettings) -> TlsSettings {
        TlsSettings {
            key_pair: None,
            client_key_pair: None,
            trusted_ca: None,
            insecure_skip_verify: false,
            client_cert_auth: false,
            crl: None,
            allowed: AllowedNames::All,
            checks_address: false,
            generated: None,
            protocol,
            server_name: None,
            is_optional: false,
        }
    }

    /// The settings for clients or peers. Client settings apply only if a URL uses TLS. Peer ones always do, because
    /// another member may switch to https at any time.
    pub(super) fn from_raw(raw: &RawConfig, side: TlsConnectionKind) -> Result<TlsSettings, ConfigError> {
        let plain = TlsSettings::plain(TlsProtocolSettings::from_raw(raw)?);
        check_enforcement(raw, side)?;
        match side {
            TlsConnectionKind::Clients if !applies(raw, CLIENT_FLAGS.certificate) => Ok(plain),
            TlsConnectionKind::Peers if !applies(raw, PEER_FLAGS.certificate) => Ok(TlsSettings {
                is_optional: true,
                ..TlsSettings::from_flags(raw, side, plain.clone()).unwrap_or(plain)
            }),
            _ => TlsSettings::from_flags(raw, side, plain),
        }
    }

    fn from_flags(raw: &RawConfig, side: TlsConnectionKind, settings: TlsSettings) -> Result<TlsSettings, ConfigError> {
        let flags = match side {
            TlsConnectionKind::Clients => CLIENT_FLAGS,
            TlsConnectionKind::Peers => PEER_FLAGS,
        };
        let listen_urls: Vec<Url> = flags.listen_urls.iter().flat_map(|name| urls(raw, name)).collect();
        let key_pair = pair(raw, flags.certificate, flags.key)?;
        let settings = TlsSettings {
            checks_address: side == TlsConnectionKind::Peers && !boolean(raw, "peer-skip-client-san-verification")?,
            server_name: server_name(raw, &flags),
            ..settings
        };
        if key_pair.is_none() && boolean(raw, flags.generated)? {
            return Ok(TlsSettings {
                insecure_skip_verify: true,
                generated: Some(generated(raw, side, &listen_urls)?),
                ..settings
            });
        }
        if let Some(url) = listen_urls.iter().find(|url| url.uses_tls() && key_pair.is_none()) {
            if side == TlsConnectionKind::Clients && urls(raw, "listen-metrics-urls").into_iter().any(|own| own == *url)
            {
                return Err(ConfigError::new(format!(
                    "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {}",
                    url.text
                )));
            }
            return Err(ConfigError::new(format!(
                "TLS key/cert (--{}, --{}) must be provided for url {} with HTTPS scheme",
                flags.certificate, flags.key, url.text
            )));
        }
        Ok(TlsSettings {
            key_pair,
            client_key_pair: pair(raw, flags.client_certificate, flags.client_key)?,
            trusted_ca: named(raw, flags.trusted_ca),
            client_cert_auth: boolean(raw, flags.client_cert_auth)?,
            crl: named(raw, flags.crl),
            allowed: allowed(raw, &flags)?,
            ..settings
        })
    }

    /// The TLS settings for connections to a discovery service.
    pub(super) fn for_discovery(raw: &RawConfig) -> Result<TlsSettings, ConfigError> {
        Ok(TlsSettings {
            key_pair: pair(raw, "discovery-cert", "discovery-key")?,
            trusted_ca: named(raw, "discovery-cacert"),
            insecure_skip_verify: boolean(raw, "discovery-insecure-skip-tls-verify")?,
            ..TlsSettings::plain(TlsProtocolSettings::from_raw(raw)?)
        })
    }
}

/// Refuses flags that promise to keep clients or peers out, but would let anybody in. One listener with TLS is enough,
/// because an operator may list others without it on purpose.
fn check_enforcement(raw: &RawConfig, side: TlsConnectionKind) -> Result<(), ConfigError> {
    let flags = match side {
        TlsConnectionKind::Clients => CLIENT_FLAGS,
        TlsConnectionKind::Peers => PEER_FLAGS,
    };
    let is_set = |name: &&str| raw.changed().any(|flag| flag.name == *name);
    let has_tls = |name: &&str| urls(raw, name).iter().any(Url::uses_tls);
    let names = flags
        .allowed_names
        .into_iter()
        .chain([flags.allowed_hosts])
        .find(is_set);
    let demand = [flags.client_cert_auth, flags.trusted_ca].into_iter().find(is_set);
    let restriction = names.or(Some(flags.crl).filter(is_set));
    let Some(flag) = demand.or(restriction) else {
        return Ok(());
    };
    let problem = if !flags.listen_urls.iter().any(has_tls) {
        // The other peer flags also verify the members that this one dials, as while a cluster moves to TLS.
        let is_mixed = applies(raw, flag) && !has_tls(&"initial-advertise-peer-urls");
        if side == TlsConnectionKind::Peers && (flag != flags.client_cert_auth || is_mixed) {
            return Ok(());
        }
        format!(
            "no URL of --{} uses https; change one, or remove the flag",
            flags.listen_urls[0]
        )
    } else if is_set(&flags.generated) && !is_set(&flags.certificate) {
        format!(
            "--{} asks for no certificate; use --{} and --{} instead",
            flags.generated, flags.certificate, flags.key
        )
    } else if demand.is_none() {
        format!("no certificate is asked for; add --{}", flags.trusted_ca)
    } else if !is_set(&flags.trusted_ca) && names.is_none() {
        format!("every public CA is trusted; add --{}", flags.trusted_ca)
    } else {
        return Ok(());
    };
    Err(ConfigError::new(format!(
        "--{flag} would keep nobody out, because {problem}"
    )))
}

/// Warnings about TLS flags that have no effect, alone or in combination.
pub(super) fn warnings(raw: &RawConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let tls_only = raw.changed().filter(|flag| flag.handling == FlagSupportLevel::TlsOnly);
    let unused = tls_only.filter(|flag| !applies(raw, flag.name));
    let unused: Vec<String> = unused.map(|flag| format!("--{}", flag.name)).collect();
    let (of_peers, unused): (Vec<String>, Vec<String>) =
        unused.into_iter().partition(|flag| flag.starts_with("--peer-"));
    if !of_peers.is_empty() {
        let plain = TlsProtocolSettings::from_raw(raw).map(TlsSettings::plain);
        let settings = plain.and_then(|plain| TlsSettings::from_flags(raw, TlsConnectionKind::Peers, plain));
        let effect = match settings {
            Ok(_) => "used only to dial members with https URLs".to_string(),
            Err(problem) => format!("ignored ({problem})"),
        };
        warnings.push(format!("no peer listener uses TLS; {effect}: {}", of_peers.join(", ")));
    }
    if !unused.is_empty() {
        warnings.push(format!(
            "ignoring TLS flags, as etcd does, because no matching URL uses https: {}",
            unused.join(", ")
        ));
    }
    for flags in [CLIENT_FLAGS, PEER_FLAGS] {
        let is_set = |name: &str| !raw.path(name).as_os_str().is_empty() && raw.get(name) != "false";
        if is_set(flags.generated) && is_set(flags.certificate) {
            warnings.push(format!("ignoring --{} since certs given", flags.generated));
        }
    }
    let unknown = input::list(raw.get("cipher-suites"));
    let unknown: Vec<String> = unknown
        .into_iter()
        .filter(|name| !CIPHERS.contains(&canonical_cipher_name(name).as_str()))
        .collect();
    if !unknown.is_empty() {
        warnings.push(format!(
            "--cipher-suites: ignoring suites that are unsupported or always enabled: {}",
            unknown.join(", ")
        ));
    }
    warnings
}

/// Whether a TLS-only flag applies, because an https URL needs it.
pub(super) fn applies(raw: &RawConfig, name: &str) -> bool {
    let of_peers = ["listen-peer-urls", "initial-advertise-peer-urls"];
    let uses_tls = |names: &[&str]| names.iter().flat_map(|name| urls(raw, name)).any(|url| url.uses_tls());
    let bootstrap_flags = ["initial-cluster", "discovery-srv"].map(|name| raw.get(name));
    let pairs = values::member_pairs(bootstrap_flags[0]);
    let mut named = pairs.iter().filter_map(|pair| pair.split_once('='));
    let peers = uses_tls(&of_peers) || named.any(|(_, url)| values::uses_tls(url)) || !bootstrap_flags[1].is_empty();
    let clients = uses_tls(CLIENT_FLAGS.listen_urls);
    let is_shared = [
        "cipher-suites",
        "tls-min-version",
        "tls-max-version",
        "self-signed-cert-validity",
    ]
    .contains(&name);
    match name.starts_with("peer-") {
        _ if is_shared => peers || clients || raw.changed().any(|flag| flag.name.starts_with("peer-")),
        true => peers,
        false => clients,
    }
}

/// A flag's valid URLs. Invalid ones are reported elsewhere.
fn urls(raw: &RawConfig, name: &str) -> Vec<Url> {
    let listed = input::list(raw.get(name));
    listed.iter().filter_map(|text| values::url(text).ok()).collect()
}

fn named(raw: &RawConfig, flag: &'static str) -> Option<FilePathWithFlag> {
    let path = raw.path(flag).to_path_buf();
    (!path.as_os_str().is_empty()).then_some(FilePathWithFlag { flag, path })
}

fn pair(raw: &RawConfig, certificate: &'static str, key: &'static str) -> Result<Option<KeyPair>, ConfigError> {
    match (named(raw, certificate), named(raw, key)) {
        (Some(certificate), Some(key)) => Ok(Some(KeyPair { certificate, key })),
        (None, None) => Ok(None),
        (Some(_), None) => Err(ConfigError::new(format!("--{certificate} needs --{key}"))),
        (None, Some(_)) => Err(ConfigError::new(format!("--{key} needs --{certificate}"))),
    }
}

fn allowed(raw: &RawConfig, flags: &TlsFlagNames) -> Result<AllowedNames, ConfigError> {
    let names = flags.allowed_names.map(|flag| input::comma_list(raw.get(flag)));
    let names = names.unwrap_or_default();
    let hosts = input::comma_list(raw.get(flags.allowed_hosts));
    match (names.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(AllowedNames::All),
        (false, true) => Ok(AllowedNames::CommonNames(names)),
        (true, false) => Ok(AllowedNames::Hosts(hosts)),
        (false, false) => Err(ConfigError::new(format!(
            "--{} and --{} are mutually exclusive",
            flags.allowed_names.unwrap_or_default(),
            flags.allowed_hosts
        ))),
    }
}

/// With SRV discovery, peers must present a certificate for the domain, unless a peer CA is configured.
fn server_name(raw: &RawConfig, flags: &TlsFlagNames) -> Option<String> {
    let domain = raw.get("discovery-srv");
    let is_for_domain = flags.allowed_names.is_some() && raw.path(flags.trusted_ca).as_os_str().is_empty();
    (is_for_domain && !domain.is_empty()).then(|| domain.to_string())
}

fn generated(
    raw: &RawConfig,
    side: TlsConnectionKind,
    listen_urls: &[Url],
) -> Result<SelfSignedCertificate, ConfigError> {
    let data_directory = DirectoryConfig::from_raw(raw).data;
    let kind = match side {
        TlsConnectionKind::Clients => "client",
        TlsConnectionKind::Peers => "peer",
    };
    let hosts = listen_urls.iter().filter_map(|url| match &url.address {
        values::NetAddress::Tcp { host, .. } => Some(host.clone()),
        values::NetAddress::Unix(_) => None,
    });
    Ok(SelfSignedCertificate {
        directory: data_directory.join("fixtures").join(kind),
        hosts: hosts.collect(),
        years: u32::try_from(unsigned(raw, "self-signed-cert-validity")?)
            .unwrap_or(u32::MAX)
            .clamp(1, 1000),
    })
}

/// Normalizes a cipher suite name. etcd accepts short forms of the two ChaCha20 suites.
fn canonical_cipher_name(name: &str) -> String {
    let name = name.to_ascii_uppercase();
    match name.ends_with("_CHACHA20_POLY1305") {
        true => name + "_SHA256",
        false => name,
    }
}

impl TlsProtocolSettings {
    fn from_raw(raw: &RawConfig) -> Result<TlsProtocolSettings, ConfigError> {
        let version = |flag: &str| match raw.get(flag).to_ascii_uppercase().as_str() {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(TlsVersion::V1_2)),
            "TLS1.3" => Ok(Some(TlsVersion::V1_3)),
            other => Err(ConfigError::new(format!(
                "--{flag}: unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)"
            ))),
        };
        let min_version = version("tls-min-version")?.unwrap_or(TlsVersion::V1_2);
        let max_version = version("tls-max-version")?.unwrap_or(TlsVersion::V1_3);
        if min_version > max_version {
            return Err(ConfigError::new(format!(
                "min version ({}) is greater than max version ({})",
                raw.get("tls-min-version"),
                raw.get("tls-max-version")
            )));
        }
        let ciphers = ciphers(raw.get("cipher-suites"))?;
        if min_version == TlsVersion::V1_3 && !raw.get("cipher-suites").is_empty() {
            let problem = "cipher suites cannot be configured when only TLS1.3 is enabled";
            return Err(ConfigError::new(problem.to_string()));
        }
        Ok(TlsProtocolSettings {
            min_version,
            max_version,
            ciphers,
        })
    }
}

fn ciphers(text: &str) -> Result<Vec<&'static str>, ConfigError> {
    let mut supported = Vec::new();
    let mut is_limited = false;
    let names = input::list(text);
    for name in &names {
        let name = canonical_cipher_name(name);
        if let Some(known) = CIPHERS.iter().find(|known| **known == name) {
            supported.push(*known);
        } else if !OTHER_CIPHERS.contains(&name.as_str()) {
            let problem = format!(
                "--cipher-suites: unexpected TLS cipher suite {name:?}; supported suites are {}",
                CIPHERS.join(", ")
            );
            return Err(ConfigError::new(problem));
        }
        is_limited |= !name.starts_with("TLS_AES_") && !name.starts_with("TLS_CHACHA20_");
    }
    if is_limited && supported.is_empty() {
        return Err(ConfigError::new(format!(
            "--cipher-suites: ringd supports none of these; use one of {}",
            CIPHERS.join(", ")
        )));
    }
    Ok(supported)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, parse};

    fn config(arguments: &[&str]) -> Result<Config, String> {
        match parse::read(arguments, []) {
            Ok(parse::CommandLineAction::Start(raw)) => Config::from_raw(raw).map_err(|error| error.to_string()),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    const SECURED: &[&str] = &[
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://a:1",
    ];

    fn secured(more: &[&str]) -> Result<Config, String> {
        config(&[SECURED, more].concat())
    }

    #[test]
    fn an_https_url_needs_a_certificate() {
        let error = secured(&[]).unwrap_err();
        assert!(
            error.starts_with("TLS key/cert (--cert-file, --key-file) must be provided for url https:"),
            "{error}"
        );
        let error = secured(&["--cert-file=c"]).unwrap_err();
        assert_eq!(error, "--cert-file needs --key-file");
        let settings = secured(&["--cert-file=c", "--key-file=k", "--trusted-ca-file=a"]).unwrap();
        let tls = &settings.tls.clients;
        assert_eq!(
            tls.key_pair.as_ref().map(|key_pair| key_pair.key.path.clone()),
            Some("k".into())
        );
        assert_eq!(tls.trusted_ca.as_ref().map(|file| file.flag), Some("trusted-ca-file"));
        assert_eq!(settings.warnings, [""; 0]);
        for name in ["listen-peer-urls", "listen-metrics-urls", "listen-client-http-urls"] {
            let error = config(&[&format!("--{name}=https://127.0.0.1:1")]).unwrap_err();
            assert!(error.contains("must be provided"), "{error}");
        }
    }

    #[test]
    fn auto_tls_generates_a_certificate_unless_one_is_given() {
        let settings = secured(&["--auto-tls", "--data-dir=/d"]).unwrap();
        let generated = settings.tls.clients.generated.unwrap();
        assert_eq!((generated.directory, generated.years), ("/d/fixtures/client".into(), 1));
        assert_eq!(generated.hosts, ["127.0.0.1"]);
        assert_eq!(settings.tls.clients.trusted_ca, None);
        let error = secured(&["--auto-tls", "--trusted-ca-file=a"]).unwrap_err();
        assert!(error.contains("would keep nobody out"), "{error}");
        let settings = secured(&["--auto-tls", "--cert-file=c", "--key-file=k"]).unwrap();
        assert_eq!(settings.tls.clients.generated, None);
        assert_eq!(settings.warnings, ["ignoring --auto-tls since certs given"]);
        let unused = config(&["--cert-file=c", "--tls-min-version=TLS1.3"]).unwrap();
        let expected = "ignoring TLS flags, as etcd does, because no matching URL uses https: --cert-file, \
                        --tls-min-version";
        assert_eq!(unused.warnings, [expected]);
        let secured = config(&[
            "--listen-client-urls=https://127.0.0.1:1",
            "--advertise-client-urls=https://a:1",
            "--auto-tls",
            "--peer-cert-file=x",
        ])
        .unwrap();
        assert!(
            secured.warnings[0].ends_with(": --peer-cert-file"),
            "{:?}",
            secured.warnings
        );
    }

    #[test]
    fn versions_and_ciphers_are_validated_like_etcd() {
        let with = |more: &[&str]| secured(&[&["--cert-file=c", "--key-file=k"], more].concat());
        let protocol = with(&["--tls-min-version=tls1.3"]).unwrap().tls.clients.protocol;
        assert_eq!(protocol.min_version, TlsVersion::V1_3);
        let karmada = "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,\
                       TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        let settings = with(&[karmada]).unwrap();
        assert_eq!(settings.tls.clients.protocol.ciphers.len(), 2);
        assert!(
            settings.warnings[0].ends_with("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA"),
            "{:?}",
            settings.warnings
        );
        for (flags, expected) in [
            (&["--cipher-suites=TLS_X"][..], "unexpected TLS cipher suite"),
            (
                &["--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"],
                "supports none of these",
            ),
            (&["--tls-min-version=TLS1.1"], "unexpected TLS version"),
            (
                &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
                "is greater than max version",
            ),
        ] {
            let error = with(flags).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
