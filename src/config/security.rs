//! TLS as the flags describe it, apart for the connections of clients and of peers.

use super::flags::Handling;
use super::raw::RawConfig;
use super::values::{self, Url};
use super::{ConfigError, boolean, directories, unsigned};
use std::path::PathBuf;

/// Whose connections are secured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Clients', and those for metrics.
    Clients,
    /// Those of members with each other.
    Peers,
}

/// A file and the flag that names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    /// Without dashes.
    pub flag: &'static str,
    /// Where it is.
    pub path: PathBuf,
}

/// A certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPair {
    /// What is shown.
    pub certificate: NamedFile,
    /// What proves it.
    pub key: NamedFile,
}

/// Whose certificates are taken, of those that an authority has signed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// Everybody's.
    #[default]
    All,
    /// Those with one of these common names.
    CommonNames(Vec<String>),
    /// Those of one of these hosts.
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

/// What is spoken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// `--tls-min-version`.
    pub min_version: TlsVersion,
    /// `--tls-max-version`.
    pub max_version: TlsVersion,
    /// The ciphers for TLS 1.2, by their names; all that there are if empty.
    pub ciphers: Vec<&'static str>,
}

/// A certificate that the member makes for itself if there is none yet (`--auto-tls`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generated {
    /// Where it is kept.
    pub directory: PathBuf,
    /// What it names.
    pub hosts: Vec<String>,
    /// How long it counts.
    pub years: u32,
}

/// What secures the connections of one side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// What is shown to who connects, and to whom this member connects if there is nothing else for that.
    pub key_pair: Option<KeyPair>,
    /// What is shown to whom this member connects.
    pub client_key_pair: Option<KeyPair>,
    /// Who signs the certificates that are trusted; those that the system trusts if there is none.
    pub trusted_ca: Option<NamedFile>,
    /// Whether servers' certificates are trusted whoever has signed them.
    pub insecure_skip_verify: bool,
    /// Whether who connects has to show a certificate.
    pub client_cert_auth: bool,
    /// Which certificates were revoked.
    pub crl: Option<NamedFile>,
    /// Whose count.
    pub allowed: Allowed,
    /// Whether a certificate must be of the address that it comes from.
    pub checks_address: bool,
    /// What takes the place of `key_pair`.
    pub generated: Option<Generated>,
    /// What is spoken.
    pub protocol: Protocol,
    /// Whom servers' certificates have to name, if not the host that is connected to.
    pub server_name: Option<String>,
    /// Whether the member starts even if the files can't be used, because none of its own URLs needs them.
    pub is_optional: bool,
}

/// The flags of a side.
struct Flags {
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
    listened: &'static [&'static str],
}

const OF_CLIENTS: Flags = Flags {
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
    listened: &["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"],
};

const OF_PEERS: Flags = Flags {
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
    listened: &["listen-peer-urls"],
};

/// The ciphers of TLS 1.2 that ringd speaks, by Go's names.
const CIPHERS: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Those that etcd knows besides. Those of TLS 1.3 are always spoken.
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
    /// Nothing to show, and trust in whom the system trusts.
    pub fn plain(protocol: Protocol) -> TlsSettings {
        TlsSettings {
            key_pair: None,
            client_key_pair: None,
            trusted_ca: None,
            insecure_skip_verify: false,
            client_cert_auth: false,
            crl: None,
            allowed: Allowed::All,
            checks_address: false,
            generated: None,
            protocol,
            server_name: None,
            is_optional: false,
        }
    }

    /// The settings of one side. Those for clients count only with a URL that asks for TLS. Those for peers always
    /// count: another member may move to https at any time.
    pub(super) fn from_raw(raw: &RawConfig, side: Side) -> Result<TlsSettings, ConfigError> {
        let plain = TlsSettings::plain(Protocol::from_raw(raw)?);
        match side {
            Side::Clients if !counts(raw, OF_CLIENTS.certificate) => Ok(plain),
            Side::Peers if !counts(raw, OF_PEERS.certificate) => Ok(TlsSettings {
                is_optional: true,
                ..TlsSettings::from_flags(raw, side, plain.clone()).unwrap_or(plain)
            }),
            _ => TlsSettings::from_flags(raw, side, plain),
        }
    }

    fn from_flags(raw: &RawConfig, side: Side, settings: TlsSettings) -> Result<TlsSettings, ConfigError> {
        let flags = match side {
            Side::Clients => OF_CLIENTS,
            Side::Peers => OF_PEERS,
        };
        let listened: Vec<Url> = flags.listened.iter().flat_map(|name| urls(raw, name)).collect();
        let key_pair = pair(raw, flags.certificate, flags.key)?;
        let settings = TlsSettings {
            checks_address: side == Side::Peers && !boolean(raw, "peer-skip-client-san-verification")?,
            server_name: server_name(raw, &flags),
            ..settings
        };
        if key_pair.is_none() && boolean(raw, flags.generated)? {
            // As in etcd, what the member makes for itself takes the place of all else.
            return Ok(TlsSettings {
                insecure_skip_verify: true,
                generated: Some(generated(raw, side, &listened)?),
                ..settings
            });
        }
        if let Some(url) = listened.iter().find(|url| url.uses_tls() && key_pair.is_none()) {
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

    /// What the flags say for the way to a discovery service.
    pub(super) fn for_discovery(raw: &RawConfig) -> Result<TlsSettings, ConfigError> {
        Ok(TlsSettings {
            key_pair: pair(raw, "discovery-cert", "discovery-key")?,
            trusted_ca: named(raw, "discovery-cacert"),
            insecure_skip_verify: boolean(raw, "discovery-insecure-skip-tls-verify")?,
            ..TlsSettings::plain(Protocol::from_raw(raw)?)
        })
    }
}

/// What to say of flags that have no effect, or none beside others.
pub(super) fn warnings(raw: &RawConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let of_tls = raw.changed().filter(|flag| flag.handling == Handling::OfTls);
    let idle = of_tls.filter(|flag| !counts(raw, flag.name));
    let idle: Vec<String> = idle.map(|flag| format!("--{}", flag.name)).collect();
    let (of_peers, idle): (Vec<String>, Vec<String>) = idle.into_iter().partition(|flag| flag.starts_with("--peer-"));
    if !of_peers.is_empty() {
        let plain = Protocol::from_raw(raw).map(TlsSettings::plain);
        let settings = plain.and_then(|plain| TlsSettings::from_flags(raw, Side::Peers, plain));
        let effect = match settings {
            Ok(_) => "used only to dial members with https URLs".to_string(),
            Err(problem) => format!("ignored ({problem})"),
        };
        warnings.push(format!("no peer listener uses TLS; {effect}: {}", of_peers.join(", ")));
    }
    if !idle.is_empty() {
        warnings.push(format!(
            "without effect, as in etcd where no URL for it is https: {}",
            idle.join(", ")
        ));
    }
    for flags in [OF_CLIENTS, OF_PEERS] {
        let is_set = |name: &str| !raw.path(name).as_os_str().is_empty() && raw.get(name) != "false";
        if !is_set(flags.generated) {
            continue;
        }
        if is_set(flags.certificate) {
            warnings.push(format!("ignoring --{} since certs given", flags.generated));
        } else if is_set(flags.client_cert_auth) || is_set(flags.trusted_ca) {
            warnings.push(format!(
                "--{} lets everybody connect, without a certificate: as in etcd --{} and --{} have no effect beside it",
                flags.generated, flags.client_cert_auth, flags.trusted_ca
            ));
        }
    }
    let unknown = values::list(raw.get("cipher-suites"));
    let unknown: Vec<String> = unknown
        .into_iter()
        .filter(|name| !CIPHERS.contains(&full(name).as_str()))
        .collect();
    if !unknown.is_empty() {
        warnings.push(format!(
            "--cipher-suites: without effect, since ringd does not speak them or always does: {}",
            unknown.join(", ")
        ));
    }
    warnings
}

/// Whether a flag that concerns TLS alone counts: there is an https URL that it is for.
pub(super) fn counts(raw: &RawConfig, name: &str) -> bool {
    let of_peers = ["listen-peer-urls", "initial-advertise-peer-urls"];
    let uses_tls = |names: &[&str]| names.iter().flat_map(|name| urls(raw, name)).any(|url| url.uses_tls());
    let founders = ["initial-cluster", "discovery-srv"].map(|name| raw.get(name));
    let mut named = founders[0].split(',').filter_map(|pair| pair.split_once('='));
    let peers = uses_tls(&of_peers) || named.any(|(_, url)| values::uses_tls(url)) || !founders[1].is_empty();
    let clients = uses_tls(OF_CLIENTS.listened);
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

/// A flag's URLs. Those that are none are told elsewhere.
fn urls(raw: &RawConfig, name: &str) -> Vec<Url> {
    let listed = values::list(raw.get(name));
    listed.iter().filter_map(|text| values::url(text).ok()).collect()
}

fn named(raw: &RawConfig, flag: &'static str) -> Option<NamedFile> {
    let path = raw.path(flag).to_path_buf();
    (!path.as_os_str().is_empty()).then_some(NamedFile { flag, path })
}

fn pair(raw: &RawConfig, certificate: &'static str, key: &'static str) -> Result<Option<KeyPair>, ConfigError> {
    match (named(raw, certificate), named(raw, key)) {
        (Some(certificate), Some(key)) => Ok(Some(KeyPair { certificate, key })),
        (None, None) => Ok(None),
        (Some(_), None) => Err(ConfigError::new(format!("--{certificate} needs --{key}"))),
        (None, Some(_)) => Err(ConfigError::new(format!("--{key} needs --{certificate}"))),
    }
}

fn allowed(raw: &RawConfig, flags: &Flags) -> Result<Allowed, ConfigError> {
    let names = flags.allowed_names.map(|flag| values::list(raw.get(flag)));
    let (names, hosts) = (names.unwrap_or_default(), values::list(raw.get(flags.allowed_hosts)));
    match (names.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(Allowed::All),
        (false, true) => Ok(Allowed::CommonNames(names)),
        (true, false) => Ok(Allowed::Hosts(hosts)),
        (false, false) => Err(ConfigError::new(format!(
            "--{} and --{} are mutually exclusive",
            flags.allowed_names.unwrap_or_default(),
            flags.allowed_hosts
        ))),
    }
}

/// Members that were found by the DNS show certificates of the domain, unless there is an authority of their own.
fn server_name(raw: &RawConfig, flags: &Flags) -> Option<String> {
    let domain = raw.get("discovery-srv");
    let is_for_domain = flags.allowed_names.is_some() && raw.path(flags.trusted_ca).as_os_str().is_empty();
    (is_for_domain && !domain.is_empty()).then(|| domain.to_string())
}

fn generated(raw: &RawConfig, side: Side, listened: &[Url]) -> Result<Generated, ConfigError> {
    let (data_directory, _) = directories(raw, raw.get("name"));
    let kind = match side {
        Side::Clients => "client",
        Side::Peers => "peer",
    };
    let hosts = listened.iter().filter_map(|url| match &url.place {
        values::NetAddress::Tcp { host, .. } => Some(host.clone()),
        values::NetAddress::Unix(_) => None,
    });
    Ok(Generated {
        directory: data_directory.join("fixtures").join(kind),
        hosts: hosts.collect(),
        years: u32::try_from(unsigned(raw, "self-signed-cert-validity")?)
            .unwrap_or(u32::MAX)
            .clamp(1, 1000),
    })
}

/// Two names have a short form in etcd.
fn full(name: &str) -> String {
    let name = name.to_ascii_uppercase();
    match name.ends_with("_CHACHA20_POLY1305") {
        true => name + "_SHA256",
        false => name,
    }
}

impl Protocol {
    fn from_raw(raw: &RawConfig) -> Result<Protocol, ConfigError> {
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
        Ok(Protocol {
            min_version,
            max_version,
            ciphers,
        })
    }
}

fn ciphers(text: &str) -> Result<Vec<&'static str>, ConfigError> {
    let mut spoken = Vec::new();
    let (mut is_limited, names) = (false, values::list(text));
    for name in &names {
        let name = full(name);
        if let Some(known) = CIPHERS.iter().find(|known| **known == name) {
            spoken.push(*known);
        } else if !OTHER_CIPHERS.contains(&name.as_str()) {
            let problem = format!(
                "--cipher-suites: unexpected TLS cipher suite {name:?}; there are {}",
                CIPHERS.join(", ")
            );
            return Err(ConfigError::new(problem));
        }
        is_limited |= !name.starts_with("TLS_AES_") && !name.starts_with("TLS_CHACHA20_");
    }
    if is_limited && spoken.is_empty() {
        return Err(ConfigError::new(format!(
            "--cipher-suites: ringd speaks none of these; name some of {}",
            CIPHERS.join(", ")
        )));
    }
    Ok(spoken)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, parse};

    fn config(arguments: &[&str]) -> Result<Config, String> {
        match parse::read(arguments, []) {
            Ok(parse::Request::Start(raw)) => Config::from_raw(raw).map_err(|error| error.to_string()),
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
        let tls = &settings.client_tls;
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
    fn a_member_can_make_its_own() {
        let settings = secured(&["--auto-tls", "--data-dir=/d", "--trusted-ca-file=a"]).unwrap();
        let generated = settings.client_tls.generated.unwrap();
        assert_eq!((generated.directory, generated.years), ("/d/fixtures/client".into(), 1));
        assert_eq!(generated.hosts, ["127.0.0.1"]);
        assert_eq!(settings.client_tls.trusted_ca, None);
        assert!(
            settings.warnings[0].contains("lets everybody connect"),
            "{:?}",
            settings.warnings
        );
        let settings = secured(&["--auto-tls", "--cert-file=c", "--key-file=k"]).unwrap();
        assert_eq!(settings.client_tls.generated, None);
        assert_eq!(settings.warnings, ["ignoring --auto-tls since certs given"]);
        let idle = config(&["--cert-file=c", "--client-cert-auth", "--tls-min-version=TLS1.3"]).unwrap();
        let expected = "without effect, as in etcd where no URL for it is https: --cert-file, --client-cert-auth, \
                        --tls-min-version";
        assert_eq!(idle.warnings, [expected]);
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
    fn versions_and_ciphers_are_etcds() {
        let with = |more: &[&str]| secured(&[&["--cert-file=c", "--key-file=k"], more].concat());
        let protocol = with(&["--tls-min-version=tls1.3"]).unwrap().client_tls.protocol;
        assert_eq!(protocol.min_version, TlsVersion::V1_3);
        let karmada = "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,\
                       TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        let settings = with(&[karmada]).unwrap();
        assert_eq!(settings.client_tls.protocol.ciphers.len(), 2);
        assert!(
            settings.warnings[0].ends_with("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA"),
            "{:?}",
            settings.warnings
        );
        for (flags, expected) in [
            (&["--cipher-suites=TLS_X"][..], "unexpected TLS cipher suite"),
            (
                &["--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"],
                "speaks none of these",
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
