//! X25519 key pairs, and their text in Bech32.

use std::{fmt, str::FromStr};

use bech32::{Bech32, Hrp, primitives::decode::CheckedHrpstring};
use curve25519_dalek::MontgomeryPoint;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::primitives::{NoRandomness, random};

/// The size of a public key, a private key and a shared secret, in bytes.
pub(crate) const KEY_SIZE: usize = 32;

/// The Bech32 prefixes of a public and of a private key.
const RECIPIENT_PREFIX: Hrp = Hrp::parse_unchecked("age");
const IDENTITY_PREFIX: Hrp = Hrp::parse_unchecked("age-secret-key-");

/// The length of a private key's text.
const IDENTITY_LENGTH: usize = 74;

/// A text that is not a usable recipient. The message never repeats it, because it may be secret.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("expected an X25519 age recipient (`age1` and 58 characters), as `quorate backup keygen` prints")]
pub struct InvalidRecipient;

/// A text that is not an identity. The message never repeats it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("not an X25519 age identity (`AGE-SECRET-KEY-1` and 58 characters)")]
pub struct InvalidIdentity;

/// A public key. It is never a point of low order, to which nothing can be encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recipient(pub(crate) [u8; KEY_SIZE]);

/// A private key.
pub struct Identity(Zeroizing<[u8; KEY_SIZE]>);

impl Identity {
    /// Generates a key.
    ///
    /// # Errors
    /// Fails if the system has no random numbers.
    pub fn generate() -> Result<Self, NoRandomness> {
        random().map(Self)
    }

    /// Returns the public key.
    #[must_use]
    pub fn recipient(&self) -> Recipient {
        Recipient(MontgomeryPoint::mul_base_clamped(*self.0).0)
    }

    /// Returns the key as a line of an identity file, without the line break.
    #[must_use]
    pub fn to_secret_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(IDENTITY_LENGTH));
        let encoded = bech32::encode_upper_to_fmt::<Bech32, String>(&mut text, IDENTITY_PREFIX, &*self.0);
        debug_assert!(encoded.is_ok(), "a key is far shorter than the limit of Bech32");
        text
    }

    /// Returns the secret that is shared with a public key. A point of low order has none.
    pub(crate) fn agree(&self, public: [u8; KEY_SIZE]) -> Option<Zeroizing<[u8; KEY_SIZE]>> {
        let shared = Zeroizing::new(MontgomeryPoint(public).mul_clamped(*self.0).0);
        // Without an early exit, so that the time says nothing about the secret.
        let set_bits = shared.iter().fold(0, |bits, byte| bits | byte);
        (set_bits != 0).then_some(shared)
    }
}

impl FromStr for Identity {
    type Err = InvalidIdentity;

    fn from_str(text: &str) -> Result<Self, InvalidIdentity> {
        decode(text, IDENTITY_PREFIX).map(Self).ok_or(InvalidIdentity)
    }
}

impl FromStr for Recipient {
    type Err = InvalidRecipient;

    fn from_str(text: &str) -> Result<Self, InvalidRecipient> {
        let text = text.trim_start_matches('\u{feff}').trim().to_ascii_lowercase();
        let point = *decode(&text, RECIPIENT_PREFIX).ok_or(InvalidRecipient)?;
        // Every private key is a multiple of the cofactor, so any of them reveals a point of low order.
        let probe = Identity(Zeroizing::new([1; KEY_SIZE]));
        probe.agree(point).map(|_| Self(point)).ok_or(InvalidRecipient)
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        bech32::encode_lower_to_fmt::<Bech32, _>(formatter, RECIPIENT_PREFIX, &self.0).map_err(|_| fmt::Error)
    }
}

/// Returns the key in a Bech32 text, if it has this prefix in either case and a valid checksum.
fn decode(text: &str, prefix: Hrp) -> Option<Zeroizing<[u8; KEY_SIZE]>> {
    let checked = CheckedHrpstring::new::<Bech32>(text).ok().filter(|checked| checked.hrp() == prefix)?;
    let bytes = Zeroizing::new(checked.byte_iter().collect::<Vec<u8>>());
    bytes.as_slice().try_into().ok().map(Zeroizing::new)
}
