//! `--auth-token` and what else there is of users.

use super::raw::RawConfig;
use super::security::NamedFile;
use super::{ConfigError, unsigned, values};
use crate::limits::access::{JWT_TTL, SIMPLE_TOKEN_TTL};
use std::path::PathBuf;
use std::time::Duration;

/// bcrypt's range.
const COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const COST_DEFAULT: u32 = 10;

/// How users log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthConfig {
    /// `--auth-token`.
    pub tokens: TokenKind,
    /// `--auth-token-ttl`: how long a simple token lives from its last use.
    pub token_life: Duration,
    /// `--bcrypt-cost`.
    pub bcrypt_cost: u32,
    /// `--client-cert-auth`: the common name of a client's certificate is its user.
    pub users_by_certificate: bool,
}

/// What users get for their passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Text that the members know.
    Simple,
    /// Text that is signed.
    Jwt(JwtConfig),
}

/// `--auth-token=jwt,…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    /// `sign-method`, in capitals.
    pub method: String,
    /// `priv-key`, without which tokens are checked and none are made.
    pub private_key: Option<NamedFile>,
    /// `pub-key`.
    pub public_key: Option<NamedFile>,
    /// `ttl`.
    pub life: Duration,
}

/// The algorithms of signed tokens that etcd knows.
const METHODS: [&str; 13] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "HS256", "HS384", "HS512", "EDDSA",
];

impl AuthConfig {
    pub(super) fn from_raw(raw: &mut RawConfig) -> Result<AuthConfig, ConfigError> {
        let cost = unsigned(raw, "bcrypt-cost")?;
        if !COSTS.contains(&cost) {
            let warning = format!("--bcrypt-cost: {cost} is not between 4 and 31, and taken as {COST_DEFAULT}");
            raw.warnings.push(warning);
        }
        let life_s = unsigned(raw, "auth-token-ttl")?;
        Ok(AuthConfig {
            tokens: TokenKind::from_text(raw.get("auth-token"))?,
            token_life: match life_s {
                0 => SIMPLE_TOKEN_TTL,
                life_s => Duration::from_secs(life_s),
            },
            bcrypt_cost: match COSTS.contains(&cost) {
                true => cost as u32,
                false => COST_DEFAULT,
            },
            users_by_certificate: super::boolean(raw, "client-cert-auth")?,
        })
    }
}

impl TokenKind {
    fn from_text(text: &str) -> Result<TokenKind, ConfigError> {
        let wrong = |problem: String| ConfigError::new(format!("--auth-token: {problem}"));
        let mut parts = text.split(',').map(str::trim);
        match parts.next().unwrap_or_default().to_ascii_lowercase().as_str() {
            "simple" => return Ok(TokenKind::Simple),
            "jwt" => {}
            _ => {
                let text = format!("{text:?} is neither simple nor jwt,sign-method=…,priv-key=…,pub-key=…,ttl=…");
                return Err(wrong(text));
            }
        }
        let mut signed = JwtConfig {
            method: String::new(),
            private_key: None,
            public_key: None,
            life: JWT_TTL,
        };
        let mut seen = Vec::new();
        for part in parts {
            let (name, value) = part
                .split_once('=')
                .ok_or_else(|| wrong(format!("{part:?} is not of the form name=value")))?;
            if seen.contains(&name) {
                return Err(wrong(format!("{name} is given twice")));
            }
            seen.push(name);
            let file = || {
                let path = PathBuf::from(value);
                (!value.is_empty()).then_some(NamedFile {
                    flag: "auth-token",
                    path,
                })
            };
            match name {
                "sign-method" => signed.method = value.to_ascii_uppercase(),
                "priv-key" => signed.private_key = file(),
                "pub-key" => signed.public_key = file(),
                "ttl" if value.is_empty() => {}
                "ttl" => signed.life = values::duration(value).map_err(wrong)?,
                _ => return Err(wrong(format!("{name:?} is no setting of signed tokens"))),
            }
        }
        if !METHODS.contains(&signed.method.as_str()) {
            let known = METHODS.join(", ");
            return Err(wrong(format!(
                "sign-method is {:?}, and not one of {known}",
                signed.method
            )));
        }
        let by_secret = signed.method.starts_with("HS");
        match (&signed.private_key, &signed.public_key) {
            (None, None) => Err(wrong("it needs priv-key, or pub-key to check tokens only".into())),
            (None, Some(_)) if by_secret => Err(wrong(format!("{} needs its secret as priv-key", signed.method))),
            _ => Ok(TokenKind::Jwt(signed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(text: &str) -> Result<TokenKind, String> {
        TokenKind::from_text(text).map_err(|error| error.to_string())
    }

    #[test]
    fn tokens_are_simple_or_signed() {
        assert_eq!(kind("simple"), Ok(TokenKind::Simple));
        assert_eq!(kind("Simple"), Ok(TokenKind::Simple));
        let file = |path: &str| {
            let path = path.into();
            Some(NamedFile {
                flag: "auth-token",
                path,
            })
        };
        let signed = JwtConfig {
            method: "RS256".into(),
            private_key: file("/k"),
            public_key: file("/p"),
            life: Duration::from_secs(600),
        };
        let text = "jwt, pub-key=/p, priv-key=/k, sign-method=rs256, ttl=10m";
        assert_eq!(kind(text), Ok(TokenKind::Jwt(signed)));
        for (text, said) in [
            ("jwt", "sign-method"),
            ("jwt,sign-method=none,priv-key=/k", "\"NONE\""),
            ("jwt,sign-method=RS256", "priv-key"),
            ("jwt,sign-method=HS256,pub-key=/p", "secret"),
            ("jwt,sign-method=RS256,priv-key", "name=value"),
            ("jwt,sign-method=RS256,sign-method=RS256", "twice"),
            ("jwt,sign-method=RS256,priv-key=/k,ttl=soon", "soon"),
            ("jwt,sign-method=RS256,priv-key=/k,key=x", "\"key\""),
            ("oauth", "oauth"),
        ] {
            let error = kind(text).unwrap_err();
            assert!(
                error.starts_with("--auth-token: ") && error.contains(said),
                "{text}: {error}"
            );
        }
    }
}
