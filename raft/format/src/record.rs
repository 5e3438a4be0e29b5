//! The encoding of a stored value: a `quorate_proto::codec` envelope, which starts with a version byte.

use std::io;

use bytes::Bytes;
use quorate_proto::{
    codec::{self, WireError, cap},
    kv::key::Key,
};
use serde::{Serialize, de::DeserializeOwned};

/// Encodes a row as an envelope.
pub fn encode<T: Serialize>(value: &T) -> io::Result<Bytes> {
    codec::encode(value, cap::APPEND).map_err(io::Error::other)
}

/// Decodes a row. An unknown version yields `Unsupported`. Any other failure is reported as
/// corruption.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    codec::decode(bytes, cap::APPEND).map_err(|error| match error {
        WireError::Version(_) => io::Error::new(io::ErrorKind::Unsupported, error),
        _ => corruption_error(error.to_string()),
    })
}

/// Parses a stored key.
pub fn stored_key(key: &[u8]) -> io::Result<Key> {
    let text = std::str::from_utf8(key).map_err(|error| corruption_error(error.to_string()))?;
    Key::parse(text).map_err(|error| corruption_error(error.to_string()))
}

/// Returns the error for corrupt stored data.
pub fn corruption_error(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
