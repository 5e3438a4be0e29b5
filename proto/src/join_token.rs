//! The join token format: `QRT1.<kind>.<pin>.<id>.<secret>.<check>[@host:port,…]`.
//!
//! The parts are base32 (RFC 4648, no padding). The pin is the SHA-256 of the cluster CA's public
//! key (SPKI) and lets the joining node authenticate the cluster. The joining node proves that it
//! knows the secret without sending it. The check is a CRC-32 that detects typos. Addresses are
//! only hints. The prefix lets secret scanners find leaked tokens.
//!
//! Invariant: only [`Token::reveal`] exposes the secret. `Debug` output and errors never do.

use std::{fmt, str::FromStr};

use data_encoding::BASE32_NOPAD;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use zeroize::Zeroize;

/// The prefix of every token.
pub const PREFIX: &str = "QRT1";

/// Maximum length of a token in bytes.
pub const MAX_LENGTH: usize = 4096;

/// Maximum number of addresses in a token.
pub const MAX_ADDRESSES: usize = 16;

/// The purpose of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TokenKind {
    /// Joining as a node.
    Node,
    /// Logging in as a user.
    User,
}

impl TokenKind {
    const fn letter(self) -> char {
        match self {
            Self::Node => 'n',
            Self::User => 'u',
        }
    }
}

/// The public 40-bit ID by which the cluster looks up a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub [u8; 5]);

impl fmt::Display for TokenId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&encode(&self.0))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl FromStr for TokenId {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        Ok(Self(decode("id", text)?))
    }
}

/// A token's secret of 128 random bits. Zeroised on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 16]);

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("…")
    }
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The token's purpose.
    pub kind: TokenKind,
    /// SHA-256 of the cluster CA's public key (SPKI).
    pub pin: [u8; 32],
    /// The token's public ID.
    pub id: TokenId,
    /// The secret that the client proves knowledge of.
    pub secret: Secret,
    /// Possible addresses of cluster members, as `host:port`.
    pub addresses: Vec<String>,
}

/// The reason a token is invalid. No variant contains any part of the secret.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The prefix is missing.
    #[error("join token must start with `{PREFIX}.`")]
    Prefix,
    /// The token is too long.
    #[error("join token has {0} characters, exceeding the limit of {MAX_LENGTH}")]
    TooLong(usize),
    /// The token has the wrong number of parts.
    #[error("join token has {0} `.`-separated parts, expected 6: was it copied completely?")]
    Parts(usize),
    /// The token kind is unknown.
    #[error("join token kind must be `n` (node) or `u` (user)")]
    Kind,
    /// A part has the wrong length or characters.
    #[error("join token has a malformed {0}: was it copied completely?")]
    Part(&'static str),
    /// The checksum does not match.
    #[error("join token checksum mismatch: check the token for typos")]
    Check,
    /// All bits of the secret are zero.
    #[error("the join token has an empty secret")]
    EmptySecret,
    /// An address is not `host:port`.
    #[error("invalid address `{0}` in join token: expected an address like `10.0.0.1:7443`")]
    Address(String),
    /// More addresses than allowed.
    #[error("join token has {0} addresses, exceeding the limit of {MAX_ADDRESSES}")]
    Addresses(usize),
}

impl Token {
    /// Formats the complete token, including the secret. The result must never be logged.
    #[must_use]
    pub fn reveal(&self) -> String {
        let mut text = format!(
            "{PREFIX}.{}.{}.{}.{}.{}",
            self.kind.letter(),
            encode(&self.pin),
            self.id,
            encode(&self.secret.0),
            encode(&self.checksum())
        );
        if !self.addresses.is_empty() {
            text.push('@');
            text.push_str(&self.addresses.join(","));
        }
        text
    }

    /// Computes the checksum. It excludes the addresses, because a wrong address is obvious when
    /// connecting.
    fn checksum(&self) -> [u8; 4] {
        let mut digest = crc32fast::Hasher::new();
        digest.update(PREFIX.as_bytes());
        digest.update(&[self.kind as u8]);
        digest.update(&self.pin);
        digest.update(&self.id.0);
        digest.update(&self.secret.0);
        digest.finalize().to_be_bytes()
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        if text.len() > MAX_LENGTH {
            return Err(TokenError::TooLong(text.len()));
        }
        let (body, addresses) = match text.split_once('@') {
            Some((body, addresses)) => (body, addresses.split(',').collect()),
            None => (text, Vec::new()),
        };
        let parts: Vec<&str> = body.split('.').collect();
        if !parts.first().is_some_and(|prefix| prefix.eq_ignore_ascii_case(PREFIX)) {
            return Err(TokenError::Prefix);
        }
        let &[_, kind, pin, id, secret, check] = parts.as_slice() else {
            return Err(TokenError::Parts(parts.len()));
        };
        let kind = match kind {
            "n" | "N" => TokenKind::Node,
            "u" | "U" => TokenKind::User,
            _ => return Err(TokenError::Kind),
        };
        if addresses.len() > MAX_ADDRESSES {
            return Err(TokenError::Addresses(addresses.len()));
        }
        let token = Self {
            kind,
            pin: decode("pin", pin)?,
            id: id.parse()?,
            secret: Secret(decode("secret", secret)?),
            addresses: addresses.into_iter().map(address).collect::<Result<_, _>>()?,
        };
        if token.checksum() != decode::<4>("check", check)? {
            return Err(TokenError::Check);
        }
        if token.secret.0 == [0; 16] {
            return Err(TokenError::EmptySecret);
        }
        Ok(token)
    }
}

fn address(text: &str) -> Result<String, TokenError> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => Ok(text.to_owned()),
        _ => Err(TokenError::Address(text.chars().take(64).collect())),
    }
}

fn encode(bytes: &[u8]) -> String {
    BASE32_NOPAD.encode(bytes).to_ascii_lowercase()
}

fn decode<const N: usize>(part: &'static str, text: &str) -> Result<[u8; N], TokenError> {
    BASE32_NOPAD
        .decode(text.to_ascii_uppercase().as_bytes())
        .ok()
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or(TokenError::Part(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token {
            kind: TokenKind::Node,
            pin: std::array::from_fn(|index| index as u8),
            id: TokenId([1, 2, 3, 4, 5]),
            secret: Secret(*b"sixteen secrets!"),
            addresses: vec!["10.0.0.1:7443".into(), "[fd00::1]:7443".into(), "n1.example.org:7443".into()],
        }
    }

    #[test]
    fn token_round_trips_through_text() {
        let text = token().reveal();
        assert!(text.starts_with("QRT1.n."), "{text}");
        assert_eq!(text.parse(), Ok(token()));
        assert_eq!(
            format!("  {}\n", text.split('@').next().unwrap().to_uppercase()).parse::<Token>().unwrap().id,
            token().id
        );
    }

    #[test]
    fn any_single_typo_is_detected() {
        let text = Token { addresses: Vec::new(), ..token() }.reveal();
        for at in PREFIX.len() + 3..text.len() {
            let mut typed = text.clone().into_bytes();
            typed[at] = match typed[at] {
                b'.' => continue,
                b'a' => b'b',
                _ => b'a',
            };
            let typed = String::from_utf8(typed).unwrap();
            assert!(matches!(typed.parse::<Token>(), Err(TokenError::Check | TokenError::Part(_))), "{typed}");
        }
    }

    #[test]
    fn each_malformation_has_its_own_error() {
        let text = token().reveal();
        let parts: Vec<&str> = text.split('.').collect();
        let empty = Token { secret: Secret([0; 16]), addresses: Vec::new(), ..token() }.reveal();
        for (typed, error) in [
            ("", TokenError::Prefix),
            ("K10abc::server:def", TokenError::Prefix),
            ("QRT1.n.abc", TokenError::Parts(3)),
            (&text.replacen(".n.", ".x.", 1), TokenError::Kind),
            (&text.replacen(parts[2], "abc", 1), TokenError::Part("pin")),
            (&text.replacen(parts[3], "1!", 1), TokenError::Part("id")),
            (&text.replacen(parts[4], "", 1), TokenError::Part("secret")),
            (&text.replacen(".n.", ".u.", 1), TokenError::Check),
            (&text.replacen("10.0.0.1:7443", "10.0.0.1", 1), TokenError::Address("10.0.0.1".into())),
            (&format!("{text}{}", ",h:1".repeat(MAX_ADDRESSES)), TokenError::Addresses(MAX_ADDRESSES + 3)),
            (&"Q".repeat(MAX_LENGTH + 1), TokenError::TooLong(MAX_LENGTH + 1)),
            (&empty, TokenError::EmptySecret),
        ] {
            assert_eq!(typed.parse::<Token>(), Err(error), "{typed}");
        }
    }

    #[test]
    fn debug_output_hides_secret() {
        let shown = format!("{:?}", token());
        assert!(!shown.contains("115") && !shown.contains(&encode(b"sixteen secrets!")), "{shown}");
    }
}
