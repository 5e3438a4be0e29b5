//! The signature of a version's `SHA256SUMS`, as `ssh-keygen -Y sign` writes it with an Ed25519 key.
//!
//! The format is that of OpenSSH's `PROTOCOL.sshsig`. Nearly every machine has `ssh-keygen`, so `install.sh` can verify
//! a download before it installs anything. A node does not depend on it.

use std::fmt;

use data_encoding::BASE64;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::upgrade::{PackageInfo, SignedChecksums},
};
use ring::{
    digest::{SHA256, SHA512, digest},
    signature::{ED25519, ED25519_PUBLIC_KEY_LEN, UnparsedPublicKey},
};
use thiserror::Error;

use super::listed_files;

/// The file with the key that has signed the packages beside it.
pub const KEY_FILE: &str = "release-key.pub";

/// The file that holds the signature of the checksums beside it.
pub const SIGNATURE_FILE: &str = "SHA256SUMS.sig";

/// What the signer meant the signature for. One that the same key made for a commit is not valid here.
const NAMESPACE: &[u8] = b"quorate-release";

const KEY_TYPE: &str = "ssh-ed25519";
const MAGIC: &[u8] = b"SSHSIG";
const VERSION: [u8; 4] = 1_u32.to_be_bytes();

/// The public key of someone who signs the packages of Quorate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseKey([u8; ED25519_PUBLIC_KEY_LEN]);

/// A text is not the line of an Ed25519 public key.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("it is not a public key that starts with `{KEY_TYPE}`")]
pub struct InvalidKey;

/// The reason why a signature proves nothing.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum SignatureError {
    /// The file has another format, or the key another type.
    #[error("{SIGNATURE_FILE} is not a signature of `ssh-keygen -Y sign` with an Ed25519 key")]
    Malformed,
    /// It was made for another purpose, or the checksums have changed since.
    #[error("{SIGNATURE_FILE} does not match SHA256SUMS")]
    Mismatch,
}

impl ReleaseKey {
    /// Parses the line of a `.pub` file, whose comment is ignored.
    pub fn parse(line: &str) -> Result<Self, InvalidKey> {
        let mut words = line.split_whitespace();
        let (Some(KEY_TYPE), Some(encoded)) = (words.next(), words.next()) else { return Err(InvalidKey) };
        let blob = BASE64.decode(encoded.as_bytes()).map_err(|_| InvalidKey)?;
        Self::from_blob(&blob).ok_or(InvalidKey)
    }

    fn from_blob(blob: &[u8]) -> Option<Self> {
        ed25519_payload(blob)?.try_into().ok().map(Self)
    }
}

impl fmt::Display for ReleaseKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{KEY_TYPE} {}", BASE64.encode(&encode_strings(&[KEY_TYPE.as_bytes(), &self.0])))
    }
}

/// Checks that one of `trusted_keys` has signed the checksums, or any key if there are none. Returns that key.
/// `what` is the summary line of the error.
pub fn check_signer(signed: &SignedChecksums, trusted_keys: &[String], what: &str) -> Result<ReleaseKey, ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Forbidden, what, because);
    let signer = signer(signed.checksums.as_bytes(), &signed.signature)
        .map_err(|error| refuse(error.to_string()).hint("download the release again"))?;
    if !trusted_keys.is_empty() && !trusted_keys.contains(&signer.to_string()) {
        return Err(refuse(format!("the release is signed by {signer}, which the cluster does not trust"))
            .hint("`quorate upgrade trust` lists the trusted keys, and replaces them"));
    }
    Ok(signer)
}

/// Checks that the checksums have the digest of a package. `what` is the summary line of the error.
pub fn check_listed(signed: &SignedChecksums, package: &PackageInfo, what: &str) -> Result<(), ApiError> {
    if listed_files(&signed.checksums).any(|file| file.sha256 == package.sha256) {
        return Ok(());
    }
    let because = format!("the package for {} is not in the signed SHA256SUMS", package.architecture);
    Err(ApiError::new(Reason::Forbidden, what, because).hint("give only the packages of that release"))
}

/// Verifies a signature of `checksums`, and returns the key that made it. The caller decides whether to
/// trust that key.
pub fn signer(checksums: &[u8], signature_file: &str) -> Result<ReleaseKey, SignatureError> {
    let blob = remove_armor(signature_file).ok_or(SignatureError::Malformed)?;
    let fields = blob.strip_prefix(MAGIC).and_then(|rest| rest.strip_prefix(&VERSION)).and_then(decode_strings);
    let [key, _namespace, reserved, hash_name, signature] = fields.ok_or(SignatureError::Malformed)?;
    let key = ReleaseKey::from_blob(key).ok_or(SignatureError::Malformed)?;
    let signature = ed25519_payload(signature).ok_or(SignatureError::Malformed)?;
    let hash = match hash_name {
        b"sha256" => digest(&SHA256, checksums),
        b"sha512" => digest(&SHA512, checksums),
        _ => return Err(SignatureError::Malformed),
    };
    let signed = [MAGIC, &encode_strings(&[NAMESPACE, reserved, hash_name, hash.as_ref()])].concat();
    UnparsedPublicKey::new(&ED25519, key.0).verify(&signed, signature).map_err(|_| SignatureError::Mismatch)?;
    Ok(key)
}

fn remove_armor(text: &str) -> Option<Vec<u8>> {
    let (_, rest) = text.split_once("-----BEGIN SSH SIGNATURE-----")?;
    let (wrapped, _) = rest.split_once("-----END SSH SIGNATURE-----")?;
    BASE64.decode(wrapped.split_whitespace().collect::<String>().as_bytes()).ok()
}

/// Returns the bytes of a key or a signature, provided that its type is Ed25519.
fn ed25519_payload(blob: &[u8]) -> Option<&[u8]> {
    let [key_type, payload] = decode_strings(blob)?;
    (key_type == KEY_TYPE.as_bytes()).then_some(payload)
}

/// Splits `bytes` into exactly `COUNT` strings of RFC 4251, each of which follows its length.
fn decode_strings<const COUNT: usize>(mut bytes: &[u8]) -> Option<[&[u8]; COUNT]> {
    let mut strings = [&[][..]; COUNT];
    for string in &mut strings {
        let (length, rest) = bytes.split_first_chunk()?;
        (*string, bytes) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    }
    bytes.is_empty().then_some(strings)
}

fn encode_strings(strings: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for string in strings {
        // Each is a constant or a digest, or was decoded from such a length.
        bytes.extend((string.len() as u32).to_be_bytes());
        bytes.extend_from_slice(string);
    }
    bytes
}

#[cfg(test)]
mod tests;
