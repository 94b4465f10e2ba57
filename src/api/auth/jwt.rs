//! JWT authentication (`--auth-token=jwt`). ringd and etcd accept each other's tokens, and any others signed with the
//! same key.
//!
//! The algorithm comes from the configuration, never from the token. The `jsonwebtoken` crate is not used because it
//! lacks ES512 and validates times differently from etcd; apart from the cryptography, this file is all that is needed.

use crate::limits::auth::JWT_CACHE_ENTRIES;
use aws_lc_rs::error::{KeyRejected, Unspecified};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self as algorithms, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ringd_config::auth::TokenKind;
use ringd_reactor::serve;
use ringd_tls::{LoadedTlsFile, ReloadableFileValue, TlsError};
use rustls::pki_types::PrivateKeyDer;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How often the JWT key files are checked for changes.
const JWT_KEY_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// This member has no private key, so it cannot issue tokens. The text is etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("auth: token signing attempted with verify-only key")]
pub(crate) struct VerifyOnlyKey;

/// The claims of a JWT.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Claims {
    /// The user that the token was issued to.
    pub username: String,
    /// The auth revision at which the token was issued.
    pub revision: f64,
    /// The token's expiry time, in Unix seconds.
    exp: Option<f64>,
    /// The time from which the token is valid, in Unix seconds.
    nbf: Option<f64>,
}

impl Claims {
    fn is_valid_at(&self, now_s: f64) -> bool {
        self.exp.is_none_or(|end| now_s < end) && self.nbf.is_none_or(|start| start <= now_s)
    }
}

/// The claims of a new JWT, in etcd's order.
#[derive(Serialize)]
struct IssuedJwtClaims<'a> {
    exp: u64,
    revision: u64,
    username: &'a str,
}

#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
}

/// A private key or HMAC secret.
enum SigningKey {
    Secret(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn algorithms::RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    /// This member only verifies tokens.
    None,
}

/// The JWT signing and verification keys of one algorithm.
pub struct JwtKeys {
    /// The value of the JWT's `alg` header.
    algorithm: &'static str,
    pair: SigningKey,
    public: Option<UnparsedPublicKey<Vec<u8>>>,
}

/// The verification and signing algorithms of a signature scheme.
enum SignatureScheme {
    Secret(hmac::Algorithm),
    Rsa(&'static dyn VerificationAlgorithm, &'static dyn algorithms::RsaEncoding),
    Ecdsa(
        &'static dyn VerificationAlgorithm,
        &'static algorithms::EcdsaSigningAlgorithm,
    ),
    Ed25519,
}

/// The `alg` name and the scheme for a `sign-method`.
fn algorithm(method: &str) -> Option<(&'static str, SignatureScheme)> {
    use aws_lc_rs::signature::*;
    Some(match method {
        "HS256" => ("HS256", SignatureScheme::Secret(hmac::HMAC_SHA256)),
        "HS384" => ("HS384", SignatureScheme::Secret(hmac::HMAC_SHA384)),
        "HS512" => ("HS512", SignatureScheme::Secret(hmac::HMAC_SHA512)),
        "RS256" => (
            "RS256",
            SignatureScheme::Rsa(&RSA_PKCS1_2048_8192_SHA256, &RSA_PKCS1_SHA256),
        ),
        "RS384" => (
            "RS384",
            SignatureScheme::Rsa(&RSA_PKCS1_2048_8192_SHA384, &RSA_PKCS1_SHA384),
        ),
        "RS512" => (
            "RS512",
            SignatureScheme::Rsa(&RSA_PKCS1_2048_8192_SHA512, &RSA_PKCS1_SHA512),
        ),
        "PS256" => (
            "PS256",
            SignatureScheme::Rsa(&RSA_PSS_2048_8192_SHA256, &RSA_PSS_SHA256),
        ),
        "PS384" => (
            "PS384",
            SignatureScheme::Rsa(&RSA_PSS_2048_8192_SHA384, &RSA_PSS_SHA384),
        ),
        "PS512" => (
            "PS512",
            SignatureScheme::Rsa(&RSA_PSS_2048_8192_SHA512, &RSA_PSS_SHA512),
        ),
        "ES256" => (
            "ES256",
            SignatureScheme::Ecdsa(&ECDSA_P256_SHA256_FIXED, &ECDSA_P256_SHA256_FIXED_SIGNING),
        ),
        "ES384" => (
            "ES384",
            SignatureScheme::Ecdsa(&ECDSA_P384_SHA384_FIXED, &ECDSA_P384_SHA384_FIXED_SIGNING),
        ),
        "ES512" => (
            "ES512",
            SignatureScheme::Ecdsa(&ECDSA_P521_SHA512_FIXED, &ECDSA_P521_SHA512_FIXED_SIGNING),
        ),
        "EDDSA" => ("EdDSA", SignatureScheme::Ed25519),
        _ => return None,
    })
}

impl JwtKeys {
    /// Loads a private key, a public key, or both.
    fn new(method: &str, private: Option<&LoadedTlsFile>, public: Option<&LoadedTlsFile>) -> Result<JwtKeys, TlsError> {
        // Configuration parsing has already validated the `sign-method`.
        let (algorithm, kind) = algorithm(method).expect("the sign method was validated");
        let mut keys = JwtKeys {
            algorithm,
            pair: SigningKey::None,
            public: None,
        };
        if let Some(file) = private {
            keys.pair = match &kind {
                SignatureScheme::Secret(_) if file.bytes().is_empty() => {
                    return Err(file.error("the HMAC secret is empty"));
                }
                SignatureScheme::Secret(algorithm) => SigningKey::Secret(hmac::Key::new(*algorithm, file.bytes())),
                _ => pair(&kind, &file.key()?)
                    .map_err(|problem| file.error(format!("not a valid private key for {algorithm}: {problem}")))?,
            };
        }
        let verifier: &'static dyn VerificationAlgorithm = match kind {
            SignatureScheme::Secret(_) => return Ok(keys),
            SignatureScheme::Rsa(verifier, _) | SignatureScheme::Ecdsa(verifier, _) => verifier,
            SignatureScheme::Ed25519 => &algorithms::ED25519,
        };
        let given = public.map(LoadedTlsFile::public_key).transpose()?;
        let own = match &keys.pair {
            SigningKey::Rsa(pair, _) => Some(pair.public_key().as_ref().to_vec()),
            SigningKey::Ecdsa(pair) => Some(pair.public_key().as_ref().to_vec()),
            SigningKey::Ed25519(pair) => Some(pair.public_key().as_ref().to_vec()),
            SigningKey::Secret(_) | SigningKey::None => None,
        };
        keys.public = given.or(own).map(|key| UnparsedPublicKey::new(verifier, key));
        if let (Some(file), Some(signature)) = (public, keys.sign(b"").ok())
            && !matches!(keys.pair, SigningKey::None)
            && !keys.verify(b"", &signature)
        {
            return Err(file.error("the public key does not match priv-key"));
        }
        Ok(keys)
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let random = SystemRandom::new();
        Ok(match &self.pair {
            SigningKey::Secret(key) => hmac::sign(key, message).as_ref().to_vec(),
            SigningKey::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, message, &mut signature)?;
                signature
            }
            SigningKey::Ecdsa(pair) => pair.sign(&random, message)?.as_ref().to_vec(),
            SigningKey::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
            SigningKey::None => return Err(Unspecified),
        })
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match (&self.pair, &self.public) {
            (SigningKey::Secret(key), _) => hmac::verify(key, message, signature).is_ok(),
            (_, Some(public)) => public.verify(message, signature).is_ok(),
            (_, None) => false,
        }
    }

    /// Verifies a token's signature and returns its claims.
    fn read(&self, token: &[u8]) -> Option<Claims> {
        let text = std::str::from_utf8(token).ok()?;
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: JwtHeader = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
        if header.alg != self.algorithm || !self.verify(signed.as_bytes(), &BASE64.decode(signature).ok()?) {
            return None;
        }
        serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()
    }
}

fn pair(kind: &SignatureScheme, key: &PrivateKeyDer<'_>) -> Result<SigningKey, KeyRejected> {
    let der = key.secret_der();
    match kind {
        SignatureScheme::Rsa(_, encoding) => {
            let pair = match key {
                PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(der),
                _ => RsaKeyPair::from_pkcs8(der),
            };
            pair.map(|pair| SigningKey::Rsa(pair, *encoding))
        }
        SignatureScheme::Ecdsa(_, algorithm) => {
            EcdsaKeyPair::from_private_key_der(algorithm, der).map(SigningKey::Ecdsa)
        }
        SignatureScheme::Ed25519 | SignatureScheme::Secret(_) => {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(SigningKey::Ed25519)
        }
    }
}

/// Issues and verifies JWTs. Each serve core has its own provider.
pub(crate) struct JwtProvider {
    ttl: Duration,
    keys: RefCell<Arc<JwtKeys>>,
    /// Cache of verified tokens: checking a signature costs more than serving a request.
    verified: RefCell<HashMap<Box<[u8]>, Rc<Claims>>>,
}

/// The JWT key files and the keys last loaded from them.
pub type KeyFiles = ReloadableFileValue<JwtKeys>;

/// Loads the configured key files. `None` unless tokens are JWTs.
pub fn open(tokens: &TokenKind) -> Result<Option<KeyFiles>, TlsError> {
    let TokenKind::Jwt(settings) = tokens else {
        return Ok(None);
    };
    let named = [&settings.private_key, &settings.public_key];
    let has_private = settings.private_key.is_some();
    let method = settings.method.clone();
    let files = named.into_iter().flatten().map(LoadedTlsFile::new).collect();
    let loaded = ReloadableFileValue::load(files, move |files| {
        let (private, public) = if has_private {
            (files.first(), files.get(1))
        } else {
            (None, files.first())
        };
        JwtKeys::new(&method, private, public)
    });
    loaded.map(Some)
}

/// Reloads the keys when their files change, until the provider is dropped.
pub(crate) async fn reload_periodically(tokens: Weak<JwtProvider>, mut files: KeyFiles) {
    loop {
        serve::sleep(JWT_KEY_RELOAD_INTERVAL).await;
        let is_new;
        (files, is_new) = serve::run_blocking(move || {
            let is_new = files.refresh();
            (files, is_new)
        })
        .await;
        let Some(tokens) = tokens.upgrade() else { return };
        if is_new {
            tokens.reload(&files);
        }
    }
}

fn now_s() -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

impl JwtProvider {
    /// Creates a provider with the keys in `files`. `ttl` is the TTL of new tokens.
    pub(crate) fn new(files: &KeyFiles, ttl: Duration) -> JwtProvider {
        JwtProvider {
            ttl,
            keys: RefCell::new(files.value().clone()),
            verified: RefCell::default(),
        }
    }

    /// Switches to the reloaded JWT keys.
    fn reload(&self, files: &KeyFiles) {
        self.keys.replace(files.value().clone());
        self.verified.borrow_mut().clear();
    }

    /// Returns the claims of a token that is correctly signed and currently valid.
    pub(crate) fn read(&self, token: &[u8]) -> Option<Rc<Claims>> {
        let verified = self.verified.borrow().get(token).cloned();
        let claims = match verified {
            Some(claims) => claims,
            None => {
                let claims = Rc::new(self.keys.borrow().read(token)?);
                let mut verified = self.verified.borrow_mut();
                if verified.len() >= JWT_CACHE_ENTRIES {
                    verified.clear();
                }
                verified.insert(token.into(), claims.clone());
                claims
            }
        };
        claims.is_valid_at(now_s()).then_some(claims)
    }

    /// Returns a closure that issues a token. Signing is slow, so it should run on a worker thread.
    pub(crate) fn signer(
        &self,
        username: String,
        revision: u64,
    ) -> impl FnOnce() -> Result<String, VerifyOnlyKey> + Send + use<> {
        let keys = self.keys.borrow().clone();
        let ttl = self.ttl;
        move || {
            let claims = IssuedJwtClaims {
                exp: now_s() as u64 + ttl.as_secs(),
                revision,
                username: &username,
            };
            let header = format!(r#"{{"alg":"{}","typ":"JWT"}}"#, keys.algorithm);
            let claims = serde_json::to_vec(&claims).expect("claims serialize to JSON");
            let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
            let signature = keys.sign(signed.as_bytes()).map_err(|_| VerifyOnlyKey)?;
            Ok(format!("{signed}.{}", BASE64.encode(signature)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_config::auth::JwtConfig;
    use ringd_config::security::FilePathWithFlag;
    use std::path::Path;

    /// Writes the key pair or HMAC secret for the JWT signing algorithm `method` to files.
    fn write(directory: &Path, method: &str) -> [Option<FilePathWithFlag>; 2] {
        use rcgen::*;
        let file = |name: &str, text: String| {
            let path = directory.join(format!("{method}-{name}"));
            std::fs::write(&path, text).unwrap();
            Some(FilePathWithFlag {
                flag: "auth-token",
                path,
            })
        };
        if method.starts_with("HS") {
            return [file("secret", "a secret\n".into()), None];
        }
        let algorithm = match method {
            "ES256" => &PKCS_ECDSA_P256_SHA256,
            "ES384" => &PKCS_ECDSA_P384_SHA384,
            "ES512" => &PKCS_ECDSA_P521_SHA512,
            "EDDSA" => &PKCS_ED25519,
            _ => &PKCS_RSA_SHA256,
        };
        let pair = KeyPair::generate_for(algorithm).unwrap();
        // With a byte order mark and CRLF, as Windows editors save files.
        let public = format!("\u{feff}{}", pair.public_key_pem().replace('\n', "\r\n"));
        [file("key", pair.serialize_pem()), file("public", public)]
    }

    fn tokens(method: &str, [private_key, public_key]: [Option<FilePathWithFlag>; 2]) -> JwtProvider {
        let ttl = Duration::from_secs(60);
        let settings = JwtConfig {
            method: method.into(),
            private_key,
            public_key,
            ttl,
        };
        JwtProvider::new(&open(&TokenKind::Jwt(settings)).unwrap().unwrap(), ttl)
    }

    #[test]
    fn token_verifies_only_with_its_key_and_algorithm() {
        let directory = tempfile::tempdir().unwrap();
        let methods = [
            "HS256", "HS512", "RS256", "RS512", "PS256", "PS384", "ES256", "ES384", "ES512", "EDDSA",
        ];
        let mut others = Vec::new();
        for method in methods {
            let [private, public] = write(directory.path(), method);
            let signs = tokens(method, [private.clone(), None]);
            let token = signs.signer("Zoë".into(), 7)().unwrap();
            let claims = signs.read(token.as_bytes()).unwrap();
            assert_eq!((&*claims.username, claims.revision), ("Zoë", 7.0), "{method}");
            if public.is_some() {
                let verifier = tokens(method, [None, public.clone()]);
                assert_eq!(verifier.read(token.as_bytes()), Some(claims), "{method}");
                assert_eq!(verifier.signer("x".into(), 1)(), Err(VerifyOnlyKey));
            }
            // Tokens of other algorithms, and modified or truncated ones, are rejected.
            others
                .iter()
                .for_each(|other: &String| assert_eq!(signs.read(other.as_bytes()), None));
            let changed = token.replace('.', "A.");
            assert_eq!(signs.read(changed.as_bytes()), None);
            for end in 0..token.len() {
                assert_eq!(signs.read(&token.as_bytes()[..end]), None);
            }
            others.push(token);
        }
    }

    #[test]
    fn exp_and_nbf_are_enforced() {
        let claims = |exp, nbf| Claims {
            username: String::new(),
            revision: 1.0,
            exp,
            nbf,
        };
        assert!(claims(None, None).is_valid_at(5.0) && claims(Some(5.1), Some(5.0)).is_valid_at(5.0));
        assert!(!claims(Some(5.0), None).is_valid_at(5.0) && !claims(None, Some(5.1)).is_valid_at(5.0));
    }

    #[test]
    fn mismatched_keys_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let [private, _] = write(directory.path(), "ES256");
        let other = tempfile::tempdir().unwrap();
        let [_, public] = write(other.path(), "ES256");
        let load_error = |method: &str, private_key, public_key| {
            let settings = JwtConfig {
                method: method.into(),
                private_key,
                public_key,
                ttl: Duration::ZERO,
            };
            open(&TokenKind::Jwt(settings)).err().unwrap().to_string()
        };
        assert!(load_error("ES256", private.clone(), public).contains("does not match priv-key"));
        assert!(load_error("RS256", private, None).contains("not a valid private key for RS256"));
    }
}
