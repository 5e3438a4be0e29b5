//! The key file, `cluster.key`, in its clear and its sealed (autolock) form.
//!
//! The clear form is a sequence of 36-byte records, newest first: a key and its CRC-32. The sealed
//! form holds those records encrypted to an `age` X25519 recipient, and the recipient's identity
//! encrypted with the passphrase. The daemon can therefore save new keys without the passphrase.
//!
//! Invariant: only [`DataDir::save_clear_keys`] replaces a sealed file with a clear one.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use data_encoding::BASE64;
use parking_lot::MutexGuard;
use quorate_age::{DecryptError, DecryptWith, EncryptTo, Identity, Recipient};
use quorate_mesh::ClusterKey;
use quorate_proto::rpc::cluster::Passphrase;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use zeroize::Zeroizing;

use super::{DataDir, DataDirError, read, strip_checksum, upgrade_backup, write};

/// The name of the file.
pub(super) const KEY_FILE: &str = "cluster.key";

/// Size of a record in bytes: a key and its checksum.
const RECORD_BYTES: usize = 36;

/// Maximum number of keys in the file.
const MAX_KEYS: usize = 8;

/// Maximum size of the file in bytes.
const MAX_FILE_BYTES: u64 = 16 << 10;

/// The first line of a sealed file. JSON and a CRC-32 of everything before it follow.
const SEALED_HEADER: &[u8] = b"quorate-sealed-keys/1\n";

/// The base-2 logarithm of scrypt's cost. 16 needs 64 MiB of memory.
const WORK_FACTOR: u8 = 16;

/// An error from sealing or unsealing keys.
#[derive(Debug, Error)]
pub enum SealError {
    /// The passphrase does not decrypt the file.
    #[error("the passphrase is incorrect")]
    WrongPassphrase,
    /// Only a peer can supply the keys.
    #[error("the keys were sealed without a passphrase")]
    NoPassphrase,
    /// The file passed its checksum, but its contents are invalid.
    #[error("the sealed keys are malformed: {0}")]
    Malformed(String),
    /// Encryption failed.
    #[error("failed to encrypt the keys")]
    Encrypt(#[source] io::Error),
}

fn malformed(error: impl fmt::Display) -> SealError {
    SealError::Malformed(error.to_string())
}

/// The key pair that seals a node's keys. It contains no secret in clear text.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Seal {
    /// The public key.
    recipient: String,
    /// The private key, encrypted with the passphrase, in Base64. Discarded if there is none.
    identity: Option<String>,
}

impl Seal {
    /// Generates a key pair. Runs scrypt if there is a passphrase, so it blocks for up to seconds.
    ///
    /// # Errors
    /// Fails if the private key cannot be encrypted.
    pub fn generate(passphrase: Option<&Passphrase>) -> Result<Self, SealError> {
        let identity = Identity::generate().map_err(|error| SealError::Encrypt(error.into()))?;
        let encrypted = passphrase.map(|Passphrase(text)| {
            encrypt(identity.to_secret_text().as_bytes(), EncryptTo::Passphrase { text, work_factor: WORK_FACTOR })
        });
        Ok(Self { recipient: identity.recipient().to_string(), identity: encrypted.transpose()? })
    }

    /// Returns the public key, and the private key as an age file if there is a passphrase.
    pub(super) fn key_pair(&self) -> Result<(Recipient, Option<Vec<u8>>), SealError> {
        let private_key = self.identity.as_ref().map(|text| BASE64.decode(text.as_bytes())).transpose();
        Ok((self.recipient.parse().map_err(malformed)?, private_key.map_err(malformed)?))
    }

    fn encrypt(&self, keys: &[ClusterKey]) -> Result<SealedKeys, SealError> {
        let recipient: Recipient = self.recipient.parse().map_err(malformed)?;
        let keys = encrypt(&encode_records(keys), EncryptTo::Recipients(&[recipient]))?;
        Ok(SealedKeys { seal: self.clone(), keys })
    }
}

/// Returns an age file in Base64.
fn encrypt(plaintext: &[u8], to: EncryptTo<'_>) -> Result<String, SealError> {
    Ok(BASE64.encode(&quorate_age::encrypt(plaintext, to).map_err(SealError::Encrypt)?))
}

/// The contents of a sealed key file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SealedKeys {
    seal: Seal,
    /// The encrypted records in Base64.
    keys: String,
}

impl SealedKeys {
    /// Returns whether a passphrase can unseal the keys.
    pub const fn has_passphrase(&self) -> bool {
        self.seal.identity.is_some()
    }

    /// Decrypts the keys. Runs scrypt, so it blocks for up to seconds.
    ///
    /// # Errors
    /// Fails if the passphrase is incorrect or the keys have none.
    pub fn unseal(self, passphrase: &Passphrase) -> Result<UnsealedKeys, SealError> {
        let decode = |text: &str| BASE64.decode(text.as_bytes()).map_err(malformed);
        let encrypted = decode(self.seal.identity.as_deref().ok_or(SealError::NoPassphrase)?)?;
        let with_passphrase = DecryptWith::Passphrase { text: &passphrase.0, max_work_factor: WORK_FACTOR };
        let identity = quorate_age::decrypt(&encrypted, with_passphrase).map_err(|error| match error {
            DecryptError::WrongKey => SealError::WrongPassphrase,
            error => malformed(error),
        })?;
        let identity: Identity = str::from_utf8(&identity).map_err(malformed)?.parse().map_err(malformed)?;
        let records =
            quorate_age::decrypt(&decode(&self.keys)?, DecryptWith::Identities(&[identity])).map_err(malformed)?;
        Ok(UnsealedKeys { seal: self.seal, keys: decode_records(&records).map_err(SealError::Malformed)? })
    }

    fn encode(&self) -> Result<Vec<u8>, SealError> {
        let mut bytes = [SEALED_HEADER, &serde_json::to_vec(self).map_err(malformed)?].concat();
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let json = strip_checksum(bytes).and_then(|bytes| bytes.strip_prefix(SEALED_HEADER));
        serde_json::from_slice(json.ok_or("checksum mismatch")?).map_err(|error| error.to_string())
    }
}

/// The keys of a sealed file, held in memory.
#[derive(Debug)]
pub struct UnsealedKeys {
    seal: Seal,
    keys: Vec<ClusterKey>,
}

/// Returns whether a data directory has a sealed key file. A daemon may be running.
pub fn is_sealed(data: &Path) -> bool {
    matches!(read_sealed(&data.join(KEY_FILE)), Ok(Some(_)))
}

/// Returns the seal of a data directory's key file, if it has one. A daemon may be running.
pub(super) fn read_seal(data: &Path) -> Result<Option<Seal>, DataDirError> {
    Ok(read_sealed(&data.join(KEY_FILE))?.map(|sealed| sealed.seal))
}

fn read_sealed(path: &Path) -> Result<Option<SealedKeys>, DataDirError> {
    let bytes = Zeroizing::new(read(path, MAX_FILE_BYTES)?.unwrap_or_default());
    let sealed = bytes.starts_with(SEALED_HEADER).then(|| SealedKeys::decode(&bytes));
    sealed.transpose().map_err(|because| DataDirError::Corrupt { path: path.to_owned(), because })
}

impl DataDir {
    /// Returns the cluster keys, newest first. There are between one and eight.
    ///
    /// # Errors
    /// Fails if the file is missing or corrupt, or is sealed and has not been unlocked.
    pub fn cluster_keys(&self) -> Result<Vec<ClusterKey>, DataDirError> {
        if let Some(unsealed) = &*self.unsealed_keys() {
            return Ok(unsealed.keys.clone());
        }
        let path = self.key_file();
        if read_sealed(&path)?.is_some() {
            return Err(DataDirError::Sealed(path));
        }
        let bytes = Zeroizing::new(read(&path, MAX_FILE_BYTES)?.ok_or_else(|| DataDirError::Missing(path.clone()))?);
        decode_records(&bytes).map_err(|because| DataDirError::Corrupt { path, because })
    }

    /// Saves the first eight of `keys`, which are ordered newest first. A sealed file stays sealed
    /// with the same passphrase, and is unlocked afterwards.
    ///
    /// # Errors
    /// Fails if `keys` is empty or the file cannot be written.
    pub fn save_cluster_keys(&self, keys: &[ClusterKey]) -> Result<(), DataDirError> {
        let mut unsealed = self.unsealed_keys();
        let seal = match &*unsealed {
            Some(unsealed) => Some(unsealed.seal.clone()),
            None => self.sealed_keys()?.map(|sealed| sealed.seal),
        };
        *unsealed = self.write_keys(keys, seal)?;
        Ok(())
    }

    /// Replaces the cluster keys with one key.
    ///
    /// # Errors
    /// See [`Self::save_cluster_keys`].
    pub fn save_cluster_key(&self, key: &ClusterKey) -> Result<(), DataDirError> {
        self.save_cluster_keys(std::slice::from_ref(key))
    }

    /// Saves the keys under a new seal. They are unlocked afterwards.
    ///
    /// # Errors
    /// See [`Self::save_cluster_keys`].
    pub fn save_sealed_keys(&self, keys: &[ClusterKey], seal: Seal) -> Result<(), DataDirError> {
        // This comes first, so that no interruption leaves a sealed key file beside a readable backup.
        let resealed = upgrade_backup::reseal(&self.path, &seal);
        resealed.map_err(|source| DataDirError::File { path: self.backups(), doing: "write", source })?;
        let mut unsealed = self.unsealed_keys();
        *unsealed = self.write_keys(keys, Some(seal))?;
        Ok(())
    }

    /// Saves the keys in clear text, even if the file was sealed.
    ///
    /// # Errors
    /// See [`Self::save_cluster_keys`].
    pub fn save_clear_keys(&self, keys: &[ClusterKey]) -> Result<(), DataDirError> {
        let mut unsealed = self.unsealed_keys();
        *unsealed = self.write_keys(keys, None)?;
        Ok(())
    }

    /// Loads the key file if it is sealed.
    ///
    /// # Errors
    /// Fails if the file is unreadable, or is sealed and corrupt.
    pub fn sealed_keys(&self) -> Result<Option<SealedKeys>, DataDirError> {
        read_sealed(&self.key_file())
    }

    /// Makes [`Self::cluster_keys`] return these keys.
    pub fn unlock(&self, keys: UnsealedKeys) {
        *self.unsealed_keys() = Some(keys);
    }

    pub(super) fn unsealed_keys(&self) -> MutexGuard<'_, Option<UnsealedKeys>> {
        self.unsealed.lock()
    }

    fn key_file(&self) -> PathBuf {
        self.path.join(KEY_FILE)
    }

    /// Writes the file, and returns the keys to hold in memory if it is sealed.
    fn write_keys(&self, keys: &[ClusterKey], seal: Option<Seal>) -> Result<Option<UnsealedKeys>, DataDirError> {
        let (path, keys) = (self.key_file(), &keys[..keys.len().min(MAX_KEYS)]);
        let failed = |source| DataDirError::File { path: path.clone(), doing: "write", source };
        if keys.is_empty() {
            return Err(failed(std::io::Error::other("the list of keys is empty")));
        }
        let Some(seal) = seal else { return write(&path, &encode_records(keys)).map(|()| None) };
        let bytes = seal.encrypt(keys).and_then(|sealed| sealed.encode());
        write(&path, &bytes.map_err(|error| failed(std::io::Error::other(error)))?)?;
        Ok(Some(UnsealedKeys { seal, keys: keys.to_vec() }))
    }
}

fn encode_records(keys: &[ClusterKey]) -> Zeroizing<Vec<u8>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(keys.len() * RECORD_BYTES));
    for key in keys {
        bytes.extend(key.as_bytes());
        bytes.extend(crc32fast::hash(key.as_bytes()).to_be_bytes());
    }
    bytes
}

fn decode_records(bytes: &[u8]) -> Result<Vec<ClusterKey>, String> {
    let (records, remainder) = bytes.as_chunks::<RECORD_BYTES>();
    if !remainder.is_empty() || !(1..=MAX_KEYS).contains(&records.len()) {
        return Err(format!("expected 1 to {MAX_KEYS} records of {RECORD_BYTES} bytes, found {} bytes", bytes.len()));
    }
    let keys = records.iter().map(|record| Some(ClusterKey::from_bytes(strip_checksum(record)?.try_into().ok()?)));
    keys.collect::<Option<_>>().ok_or_else(|| "checksum mismatch".to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn keys(bytes: impl IntoIterator<Item = u8>) -> Vec<ClusterKey> {
        bytes.into_iter().map(|byte| ClusterKey::from_bytes([byte; 32])).collect()
    }

    fn passphrase(text: &str) -> Passphrase {
        Passphrase(text.to_owned())
    }

    #[test]
    fn clear_file_keeps_the_eight_newest_keys_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        data_dir.save_cluster_keys(&keys(1..=10)).unwrap();
        data_dir.save_cluster_keys(&[]).unwrap_err();
        assert_eq!(data_dir.cluster_keys().unwrap(), keys(1..=8));
        assert_eq!(fs::read(data_dir.key_file()).unwrap().len(), 8 * RECORD_BYTES);
    }

    #[test]
    fn sealed_file_is_rewritten_without_the_passphrase() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDir::open(directory.path()).unwrap();
        open().save_sealed_keys(&keys([7]), Seal::generate(Some(&passphrase("right"))).unwrap()).unwrap();
        open().save_cluster_keys(&keys([8, 7])).unwrap();

        let data_dir = open();
        let bytes = fs::read(data_dir.key_file()).unwrap();
        assert!(!bytes.windows(32).any(|window| window == [7; 32] || window == [8; 32]));
        assert!(matches!(data_dir.cluster_keys(), Err(DataDirError::Sealed(_))));
        let sealed = data_dir.sealed_keys().unwrap().unwrap();
        assert!(matches!(sealed.clone().unseal(&passphrase("wrong")), Err(SealError::WrongPassphrase)));
        data_dir.unlock(sealed.unseal(&passphrase("right")).unwrap());
        assert_eq!(data_dir.cluster_keys().unwrap(), keys([8, 7]));
    }

    #[test]
    fn unlocked_keys_stay_sealed_if_the_file_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        data_dir.save_sealed_keys(&keys([7]), Seal::generate(None).unwrap()).unwrap();
        fs::remove_file(data_dir.key_file()).unwrap();
        data_dir.save_cluster_keys(&keys([8])).unwrap();
        assert!(is_sealed(directory.path()));
        data_dir.remove_secrets().unwrap();
        assert!(matches!(data_dir.cluster_keys(), Err(DataDirError::Missing(_))));
    }

    #[test]
    fn damaged_sealed_file_is_reported_as_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDir::open(directory.path()).unwrap();
        open().save_sealed_keys(&keys([7]), Seal::generate(None).unwrap()).unwrap();
        let data_dir = open();
        let intact = fs::read(data_dir.key_file()).unwrap();
        for index in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[index] ^= 1;
            for damaged in [&flipped[..], &intact[..index]] {
                fs::write(data_dir.key_file(), damaged).unwrap();
                assert!(matches!(data_dir.cluster_keys(), Err(DataDirError::Corrupt { .. })), "byte {index}");
            }
        }
    }
}
