//! Encryption with age. The backup process has only public keys, so it cannot read what it wrote.

use super::hexadecimal;
use crate::{Error, Result, secret};
use aws_lc_rs::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The public keys that a backup is encrypted to. Without any, it is not encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Arc<BTreeMap<String, Recipient>>);

type Recipient = Box<dyn age::Recipient + Send + Sync>;

/// The private keys that decrypt a backup.
#[derive(Clone, Default)]
pub struct Identities(Arc<Vec<Box<dyn age::Identity + Send + Sync>>>);

impl Recipients {
    /// Parses keys, and files with one key on each line.
    pub fn load(keys: &[String], files: &[PathBuf]) -> Result<Recipients> {
        let mut keys = keys.to_vec();
        for file in files {
            keys.extend(key_lines(file)?);
        }
        let parsed = keys.iter().map(|key| parse_recipient(key.trim()));
        let recipients = Recipients(Arc::new(parsed.collect::<Result<_>>()?));
        match recipients.encryptor() {
            Err(error) if !recipients.is_empty() => Err(Error::Config(format!("invalid recipients: {error}"))),
            _ => Ok(recipients),
        }
    }

    fn encryptor(&self) -> Result<age::Encryptor, age::EncryptError> {
        age::Encryptor::with_recipients(self.0.values().map(|key| key.as_ref() as &dyn age::Recipient))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts a hash that is keyed with the encryption public keys. Those are not stored with the backup, so someone
    /// who can read the backup cannot test guesses of a value against a stored digest.
    pub(crate) fn keyed_hash(&self) -> Context {
        let mut hash = Context::new(&SHA256);
        for recipient in self.0.keys() {
            hash.update(recipient.as_bytes());
        }
        hash
    }

    pub(crate) fn fingerprint(&self) -> Option<String> {
        (!self.is_empty()).then(|| hexadecimal(&self.keyed_hash().finish().as_ref()[..8]))
    }

    pub(super) fn encrypt(&self, plain: Vec<u8>) -> Vec<u8> {
        if self.is_empty() {
            return plain;
        }
        let encryptor = self.encryptor().expect("`load` has checked the recipients");
        let encrypted = encryptor.wrap_output(Vec::new()).and_then(|mut writer| {
            writer.write_all(&plain)?;
            writer.finish()
        });
        encrypted.expect("a Vec grows")
    }
}

impl Identities {
    /// Reads private key files as `age-keygen` writes them.
    pub fn load(files: &[PathBuf]) -> Result<Identities> {
        let mut identities = Vec::new();
        for file in files {
            let invalid = |cause: String| Error::file(file, format!("{cause}; expected a file from age-keygen"));
            let lines = key_lines(file)?.join("\n");
            let parsed =
                age::IdentityFile::from_buffer(lines.as_bytes()).map_err(|error| invalid(error.to_string()))?;
            identities.extend(parsed.into_identities().map_err(|error| invalid(error.to_string()))?);
        }
        Ok(Identities(Arc::new(identities)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn decrypt(&self, object: &str, encrypted: &[u8]) -> Result<Vec<u8>> {
        let refused = |cause: &str| Error::Decryption {
            object: object.to_string(),
            cause: cause.to_string(),
        };
        if self.is_empty() {
            return Err(refused("the backup is encrypted; pass its private key with --identity"));
        }
        let identities = self.0.iter().map(|identity| identity.as_ref() as &dyn age::Identity);
        let reader = age::Decryptor::new_buffered(encrypted).and_then(|decryptor| decryptor.decrypt(identities));
        let mut reader = reader.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => refused("it is not encrypted to any key of --identity"),
            error => Error::corrupt(object, error),
        })?;
        let mut plain = Vec::with_capacity(encrypted.len());
        let read = reader.read_to_end(&mut plain);
        read.map(|_| plain).map_err(|error| Error::corrupt(object, error))
    }
}

/// Returns the key's canonical text, and the key.
#[allow(deprecated, reason = "X25519 keys are the default of age-keygen")]
fn parse_recipient(key: &str) -> Result<(String, Recipient)> {
    if let Ok(recipient) = key.parse::<age::x25519::Recipient>() {
        return Ok((recipient.to_string(), Box::new(recipient)));
    }
    if let Ok(recipient) = key.parse::<age::pq::Recipient>() {
        return Ok((recipient.to_string(), Box::new(recipient)));
    }
    // Only what looks like a public key is quoted: anything else may be a line of a private key or a password.
    let expected = "expected a public key from age-keygen, age1...";
    Err(Error::Config(if secret::has_private_key(key) {
        "a recipient is a private key; pass its public key, which `age-keygen -y` prints".to_string()
    } else if key.starts_with("age1") && key.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        format!("invalid recipient {key:?}: {expected}")
    } else {
        format!("invalid recipient, which is not shown because it may be a secret: {expected}")
    }))
}

/// The lines of a key file, without comments. A file without keys is an error, because it must not disable encryption.
fn key_lines(file: &Path) -> Result<Vec<String>> {
    let bytes = std::fs::read(file).map_err(|error| match secret::may_be_key(&file.to_string_lossy()) {
        true => Error::Config(format!(
            "failed to read a key file: {error}; its name is not shown because it looks like a key; pass the path of \
             a file that has the key"
        )),
        false => Error::file(file, error),
    })?;
    let mut keys = ringd_config::input::key_lines(&bytes);
    keys.retain(|line| !line.starts_with('#'));
    match keys.is_empty() {
        true => Err(Error::file(file, "the file has no keys")),
        false => Ok(keys),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn post_quantum_key_encrypts_and_decrypts() {
        let identity = age::pq::Identity::generate();
        let recipients = Recipients::load(&[identity.to_public().to_string()], &[]).unwrap();
        let encrypted = recipients.encrypt(b"secret".to_vec());
        let identities = Identities(Arc::new(vec![Box::new(identity)]));
        assert_eq!(identities.decrypt("a", &encrypted).unwrap(), b"secret");
    }
}
