//! The provider's signing keys (RFC 7517, RFC 7518, RFC 8037), and signature verification.
//!
//! Invariant: a key verifies only the algorithms of its own type, and only the one that it names
//! if it names one.

use data_encoding::BASE64URL_NOPAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    ProviderError,
    jwt::{Algorithm, Jwt},
};

/// Maximum number of the provider's signing keys.
/// Manual: limits/single-sign-on
///
/// A token without a key ID is tried against each of them.
const MAX_KEYS: usize = 32;

/// Maximum size of one key as it is stored, in bytes. An RSA key of 8192 bits needs about 1500.
const MAX_KEY_SIZE: usize = 2048;

/// Minimum size of an RSA key.
/// Manual: limits/single-sign-on; value: {MIN_MODULUS_SIZE * 8} bits
///
/// This is the smallest modulus that ring accepts, in bytes.
const MIN_MODULUS_SIZE: usize = 256;

/// The first byte of an uncompressed curve point (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

/// One public key of the provider, reduced to the fields that verification needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SigningKey {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kid: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    alg: Option<String>,
    #[serde(flatten)]
    public: PublicKey,
}

/// The numbers of a key, in Base64.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kty")]
enum PublicKey {
    #[serde(rename = "RSA")]
    Rsa { n: String, e: String },
    #[serde(rename = "EC")]
    EllipticCurve { crv: String, x: String, y: String },
    #[serde(rename = "OKP")]
    OctetKeyPair { crv: String, x: String },
}

/// Returns the usable signing keys of a key set, in an order that does not depend on the provider's.
/// As RFC 7517 requires, keys of other types and for other uses are skipped.
pub(crate) fn parse_key_set(document: &[u8]) -> Result<Vec<SigningKey>, ProviderError> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }
    let set: KeySet = serde_json::from_slice(document).map_err(|error| ProviderError::invalid("key set", &error))?;
    let for_signatures = set.keys.iter().filter(|entry| entry.get("use").is_none_or(|usage| usage == "sig"));
    let mut keys: Vec<SigningKey> =
        for_signatures.filter_map(|entry| SigningKey::deserialize(entry).ok()).filter(SigningKey::is_usable).collect();
    keys.sort();
    keys.dedup();
    if keys.len() > MAX_KEYS {
        let because = format!("it has {} signing keys, the limit is {MAX_KEYS}", keys.len());
        return Err(ProviderError::invalid("key set", &because));
    }
    Ok(keys)
}

impl SigningKey {
    /// Returns a value that identifies the key. A provider may reuse a key ID for another key.
    pub(crate) fn material(&self) -> &str {
        match &self.public {
            PublicKey::Rsa { n, .. } => n,
            PublicKey::EllipticCurve { x, .. } | PublicKey::OctetKeyPair { x, .. } => x,
        }
    }

    fn is_usable(&self) -> bool {
        let has_supported_algorithm = self.alg.as_deref().is_none_or(|name| Algorithm::from_name(name).is_some());
        let has_supported_type = match &self.public {
            PublicKey::Rsa { n, .. } => integer(n).is_some_and(|modulus| modulus.len() >= MIN_MODULUS_SIZE),
            PublicKey::EllipticCurve { crv, .. } => crv == "P-256" || crv == "P-384",
            PublicKey::OctetKeyPair { crv, .. } => crv == "Ed25519",
        };
        let is_small = serde_json::to_vec(self).is_ok_and(|stored| stored.len() <= MAX_KEY_SIZE);
        has_supported_algorithm && has_supported_type && is_small
    }

    /// Returns whether this key has signed `token` with `algorithm`.
    pub(crate) fn has_signed(&self, token: &Jwt<'_>, algorithm: Algorithm) -> bool {
        let has_other_id = self.kid.as_deref().zip(token.key_id()).is_some_and(|(own, wanted)| own != wanted);
        let has_other_algorithm = self.alg.as_deref().is_some_and(|name| Algorithm::from_name(name) != Some(algorithm));
        !has_other_id && !has_other_algorithm && self.verify(algorithm, token.message, &token.signature).is_some()
    }

    fn verify(&self, algorithm: Algorithm, message: &[u8], signed: &[u8]) -> Option<()> {
        let verified = match (&self.public, algorithm) {
            (PublicKey::Rsa { n, e }, _) => {
                let key = RsaPublicKeyComponents { n: integer(n)?, e: integer(e)? };
                key.verify(rsa_parameters(algorithm)?, message, signed)
            }
            (PublicKey::EllipticCurve { crv, x, y }, Algorithm::Es256) if crv == "P-256" => {
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point(x, y, 32)?).verify(message, signed)
            }
            (PublicKey::EllipticCurve { crv, x, y }, Algorithm::Es384) if crv == "P-384" => {
                UnparsedPublicKey::new(&signature::ECDSA_P384_SHA384_FIXED, point(x, y, 48)?).verify(message, signed)
            }
            (PublicKey::OctetKeyPair { crv, x }, Algorithm::Ed25519) if crv == "Ed25519" => {
                UnparsedPublicKey::new(&signature::ED25519, decode(x)?).verify(message, signed)
            }
            _ => return None,
        };
        verified.ok()
    }
}

fn rsa_parameters(algorithm: Algorithm) -> Option<&'static signature::RsaParameters> {
    match algorithm {
        Algorithm::Rs256 => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::Rs384 => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::Rs512 => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::Ps256 => Some(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::Ps384 => Some(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::Ps512 => Some(&signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::Es256 | Algorithm::Es384 | Algorithm::Ed25519 => None,
    }
}

/// Decodes a field of a key. Some providers add padding.
fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()
}

/// Decodes a big-endian number. Some providers add a zero byte for the sign, which ring rejects.
fn integer(text: &str) -> Option<Vec<u8>> {
    Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Encodes a curve point whose coordinates have `size` bytes each.
fn point(x: &str, y: &str, size: usize) -> Option<Vec<u8>> {
    let mut point = vec![UNCOMPRESSED_POINT];
    for coordinate in [x, y] {
        let digits = integer(coordinate)?;
        point.extend(std::iter::repeat_n(0, size.checked_sub(digits.len())?));
        point.extend(digits);
    }
    Some(point)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oidc::testing::TestSigner;

    fn parse(keys: &[Value]) -> Result<Vec<SigningKey>, ProviderError> {
        parse_key_set(json!({"keys": keys}).to_string().as_bytes())
    }

    #[test]
    fn key_set_keeps_only_usable_signing_keys_in_a_fixed_order() {
        let [first, second] = ["EdDSA", "ES256"].map(|algorithm| TestSigner::generate(algorithm).jwk);
        let mut for_encryption = TestSigner::generate("ES256").jwk;
        for_encryption["use"] = json!("enc");
        let unusable = [
            for_encryption,
            json!({"kty": "oct", "k": "c2VjcmV0"}),
            json!({"kty": "RSA", "n": BASE64URL_NOPAD.encode(&[0xff; 128]), "e": "AQAB"}),
            json!({"kty": "RSA", "n": BASE64URL_NOPAD.encode(&[0xff; 256]), "e": "AQAB", "alg": "RSA-OAEP"}),
            json!({"kty": "EC", "crv": "P-521", "x": "AA", "y": "AA"}),
            json!({"kty": "OKP", "crv": "Ed25519", "x": "AA", "kid": "k".repeat(MAX_KEY_SIZE)}),
            json!(7),
        ];
        let keys = parse(&[&unusable[..], &[first.clone(), second.clone(), first.clone()]].concat()).unwrap();
        assert_eq!(keys.len(), 2);
        assert_eq!(keys, parse(&[second, first]).unwrap());
        assert_eq!(Vec::<SigningKey>::deserialize(json!(keys)).unwrap(), keys, "keys survive the store");
    }

    #[test]
    fn invalid_or_excessive_key_set_is_an_error() {
        let many: Vec<_> = (0..=MAX_KEYS)
            .map(|id| json!({"kty": "OKP", "crv": "Ed25519", "x": "AA", "kid": id.to_string()}))
            .collect();
        assert!(parse(&many).unwrap_err().to_string().ends_with("it has 33 signing keys, the limit is 32"));
        for document in ["<html>", "{}"] {
            assert!(matches!(parse_key_set(document.as_bytes()), Err(ProviderError::Invalid { .. })), "{document}");
        }
    }

    #[test]
    fn coordinates_are_padded_and_sign_bytes_removed() {
        assert_eq!(point("AQ", "AAACAw==", 2), Some(vec![4, 0, 1, 2, 3]));
        assert_eq!(point("AQID", "AQ", 2), None);
    }
}
