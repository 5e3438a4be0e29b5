//! The parser of signed JSON Web Tokens in the compact form (RFC 7515, RFC 7519).
//!
//! Header fields that point to a key (`jwk`, `jku`, `x5c`, `x5u`) are ignored, so a token can only
//! select among the provider's keys.
//!
//! The `jsonwebtoken` crate has no backend for ring, which is the only crypto provider here.

use data_encoding::BASE64URL_NOPAD;
use serde_json::{Map, Value};

use super::{TokenError, printable};

/// Maximum size of an ID token. It allows for several hundred groups.
/// Manual: limits/single-sign-on; unit: bytes
pub const MAX_TOKEN_SIZE: usize = 32 << 10;

/// A supported signature algorithm. None of them is symmetric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Ed25519,
}

impl Algorithm {
    /// Parses the value of `alg`.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rs256,
            "RS384" => Self::Rs384,
            "RS512" => Self::Rs512,
            "PS256" => Self::Ps256,
            "PS384" => Self::Ps384,
            "PS512" => Self::Ps512,
            "ES256" => Self::Es256,
            "ES384" => Self::Es384,
            "EdDSA" | "Ed25519" => Self::Ed25519,
            _ => return None,
        })
    }
}

/// A token whose signature has not been verified.
pub(crate) struct Jwt<'a> {
    header: Map<String, Value>,
    pub(crate) claims: Map<String, Value>,
    /// The encoded header and claims, which the signature covers.
    pub(crate) message: &'a [u8],
    pub(crate) signature: Vec<u8>,
}

impl<'a> Jwt<'a> {
    /// Splits and decodes a token.
    pub(crate) fn parse(token: &'a str) -> Result<Self, TokenError> {
        if token.len() > MAX_TOKEN_SIZE {
            return Err(TokenError::TooLarge { size: token.len(), limit: MAX_TOKEN_SIZE });
        }
        let (message, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        // A further dot, as in an encrypted token, makes the claims invalid Base64.
        let (header, claims) = message.split_once('.').ok_or(TokenError::Malformed)?;
        Ok(Self {
            header: decode_object(header)?,
            claims: decode_object(claims)?,
            message: message.as_bytes(),
            signature: decode(signature)?,
        })
    }

    /// Returns the signature algorithm, if the header asks for nothing that is unsupported.
    pub(crate) fn algorithm(&self) -> Result<Algorithm, TokenError> {
        if self.header.contains_key("crit") {
            return Err(TokenError::CriticalExtension);
        }
        let name = self.header.get("alg").and_then(Value::as_str).unwrap_or_default();
        Algorithm::from_name(name).ok_or_else(|| TokenError::Algorithm(printable(name)))
    }

    /// Returns the media type that the header declares.
    pub(crate) fn media_type(&self) -> Option<&str> {
        self.header.get("typ")?.as_str()
    }

    /// Returns the ID of the key that the token claims to be signed with.
    pub(crate) fn key_id(&self) -> Option<&str> {
        self.header.get("kid")?.as_str()
    }

    /// Returns a claim that is a time, in whole Unix seconds. The format allows fractions.
    pub(crate) fn time(&self, claim: &str) -> Result<Option<i64>, TokenError> {
        let Some(value) = self.claims.get(claim) else { return Ok(None) };
        match value.as_f64() {
            Some(seconds) => Ok(Some(seconds as i64)),
            None => Err(TokenError::Claim { name: claim.to_owned(), expected: "a number" }),
        }
    }
}

fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    BASE64URL_NOPAD.decode(part.as_bytes()).map_err(|_| TokenError::Malformed)
}

fn decode_object(part: &str) -> Result<Map<String, Value>, TokenError> {
    serde_json::from_slice(&decode(part)?).map_err(|_| TokenError::Malformed)
}
