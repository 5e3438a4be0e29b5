//! The wire codec: frames and envelopes.
//!
//! Only this file calls bincode, but its bytes are stored, so a replacement needs a migration. A frame
//! is `u32 length (big endian) | version byte | bincode`, where the length covers the version byte
//! and the body. An envelope, used for stored values, omits the length. Types may only be extended
//! by appending enum variants. Golden encodings are in `tests/golden`.
//!
//! Invariant: a length is checked against its limit before any allocation, and trailing bytes are
//! an error.

pub(crate) mod bounded_vec;
pub mod protobuf;

use std::cell::Cell;

use bincode::error::DecodeError;
use bytes::{BufMut, Bytes};
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

/// The current version of all frames and envelopes.
pub const VERSION: u8 = 1;

/// Size of a frame's length prefix in bytes.
pub const HEADER: usize = 4;

/// Maximum capacity of the per-thread encoding buffer that is retained for reuse, in bytes.
const MAX_SCRATCH_CAPACITY: usize = 64 << 10;

/// Frame size limits in bytes, by content.
pub mod cap {
    /// Hello, join, heartbeats, votes, stream headers.
    pub const CONTROL: usize = 64 << 10;
    /// Requests and responses: one object or transaction plus overhead. Lists span several frames.
    pub const API: usize = (3 << 19) + (64 << 10);
    /// Raft messages and stored rows. It fits at least one log entry of the maximum size.
    pub const APPEND: usize = 4 << 20;
}

/// An error while encoding or decoding a frame or envelope.
#[derive(Debug, Error)]
pub enum WireError {
    /// The length exceeds the limit.
    #[error("frame is {length} bytes, exceeding the limit of {cap}")]
    TooLarge {
        /// The declared or actual length.
        length: usize,
        /// The limit for this type.
        cap: usize,
    },
    /// The frame is empty.
    #[error("empty frame: missing version byte")]
    Empty,
    /// Written by another version.
    #[error("unsupported wire version {0} (this node supports {VERSION}): upgrade the older side")]
    Version(u8),
    /// The body does not match its type.
    #[error("malformed: {0}")]
    Malformed(String),
    /// More bytes than the value needs.
    #[error("{0} unexpected trailing bytes")]
    Trailing(usize),
}

/// Writes an envelope: version byte and body.
///
/// # Errors
/// If the value is beyond the cap.
pub fn encode<T: Serialize>(value: &T, cap: usize) -> Result<Bytes, WireError> {
    scratch(|bytes| put(value, cap, bytes))
}

/// Encodes an envelope after an `N`-byte prefix that is computed from it, such as a checksum.
///
/// # Errors
/// Same as [`encode`].
pub fn encode_with_prefix<const N: usize, T: Serialize>(
    value: &T,
    cap: usize,
    before: impl FnOnce(&[u8]) -> [u8; N],
) -> Result<Bytes, WireError> {
    scratch(|bytes| {
        bytes.put_bytes(0, N);
        put(value, cap, bytes)?;
        let before = before(&bytes[N..]);
        bytes[..N].copy_from_slice(&before);
        Ok(())
    })
}

/// Writes a frame: length, version byte and body.
///
/// # Errors
/// If the value is beyond the cap.
pub fn frame<T: Serialize>(value: &T, cap: usize) -> Result<Bytes, WireError> {
    scratch(|bytes| {
        bytes.put_u32(0);
        put(value, cap, bytes)?;
        let length = bytes.len() - HEADER;
        let header = u32::try_from(length).map_err(|_| WireError::TooLarge { length, cap })?;
        bytes[..HEADER].copy_from_slice(&header.to_be_bytes());
        Ok(())
    })
}

fn put<T: Serialize>(value: &T, cap: usize, bytes: &mut Vec<u8>) -> Result<(), WireError> {
    let start = bytes.len();
    bytes.put_u8(VERSION);
    bincode::serde::encode_into_std_write(value, bytes, bincode::config::standard())
        .map_err(|error| WireError::Malformed(error.to_string()))?;
    let length = bytes.len() - start;
    if length > cap { Err(WireError::TooLarge { length, cap }) } else { Ok(()) }
}

/// Encodes into a reused thread-local buffer and returns an exact-size copy, which avoids repeated
/// reallocation.
fn scratch(write: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>) -> Result<Bytes, WireError> {
    thread_local! {
        static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    // A nested call finds an empty buffer, which is slower but correct.
    let mut bytes = SCRATCH.take();
    bytes.clear();
    let written = write(&mut bytes).map(|()| Bytes::copy_from_slice(&bytes));
    if bytes.capacity() <= MAX_SCRATCH_CAPACITY {
        SCRATCH.set(bytes);
    }
    written
}

/// Parses a frame's length prefix before its body is read.
///
/// # Errors
/// Fails if the length is zero or exceeds `cap`.
pub const fn length(header: [u8; HEADER], cap: usize) -> Result<usize, WireError> {
    let length = u32::from_be_bytes(header) as usize;
    if length > cap {
        Err(WireError::TooLarge { length, cap })
    } else if length == 0 {
        Err(WireError::Empty)
    } else {
        Ok(length)
    }
}

/// Decodes an envelope, or a frame without its length prefix.
///
/// # Errors
/// Fails if the input exceeds `cap`, has another version, is malformed or has trailing bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], cap: usize) -> Result<T, WireError> {
    if bytes.len() > cap {
        return Err(WireError::TooLarge { length: bytes.len(), cap });
    }
    let (version, body) = bytes.split_first().ok_or(WireError::Empty)?;
    if *version != VERSION {
        return Err(WireError::Version(*version));
    }
    // Borrowed decoding avoids an intermediate `String` for text, nearly all of which is keys.
    let read = bincode::serde::borrow_decode_from_slice(body, bounded());
    let (value, read) = read.map_err(|error| WireError::Malformed(describe_error(error)))?;
    if read == body.len() { Ok(value) } else { Err(WireError::Trailing(body.len() - read)) }
}

/// Formats a decoding error for users. bincode's own `Display` prints the `Debug` form.
fn describe_error(error: DecodeError) -> String {
    match error {
        DecodeError::OtherString(message) => message,
        DecodeError::LimitExceeded => format!("an embedded length exceeds the limit of {}", cap::APPEND),
        error => error.to_string(),
    }
}

/// Returns a bincode configuration that limits allocations to the largest possible body.
const fn bounded() -> bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<{ cap::APPEND }>,
> {
    bincode::config::standard().with_limit::<{ cap::APPEND }>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::RequestId,
        kv::{
            key::Key,
            txn::{Command, Document, Revision, Txn},
        },
    };

    fn command() -> Command {
        let key = Key::new("", "pods", Some("default"), "web").unwrap();
        Command::Apply {
            request: RequestId(7),
            txn: Txn::new().update(key, Revision(300), Document(Bytes::from_static(b"{}"))),
        }
    }

    #[test]
    fn frame_round_trips() {
        let frame = frame(&command(), cap::API).unwrap();
        let header = frame[..HEADER].try_into().unwrap();
        assert_eq!(length(header, cap::API).unwrap(), frame.len() - HEADER);
        assert_eq!(decode::<Command>(&frame[HEADER..], cap::API).unwrap(), command());
    }

    #[test]
    fn prefix_is_computed_from_envelope_and_not_capped() {
        let envelope = encode(&command(), cap::API).unwrap();
        let length = |envelope: &[u8]| [envelope.len() as u8, 7];
        let behind = encode_with_prefix(&command(), envelope.len(), length).unwrap();
        assert_eq!(behind, [&[envelope.len() as u8, 7][..], &envelope[..]].concat());
        assert!(matches!(encode_with_prefix(&command(), envelope.len() - 1, length), Err(WireError::TooLarge { .. })));
    }

    #[test]
    fn oversized_length_is_rejected_before_body() {
        let error = length(u32::MAX.to_be_bytes(), cap::CONTROL).unwrap_err();
        assert_eq!(error.to_string(), "frame is 4294967295 bytes, exceeding the limit of 65536");
        assert!(matches!(length([0; 4], cap::CONTROL), Err(WireError::Empty)));
    }

    #[test]
    fn embedded_length_does_not_cause_allocation() {
        let mut bytes = vec![VERSION, 253];
        bytes.extend(u64::MAX.to_le_bytes());
        assert!(matches!(decode::<Vec<u8>>(&bytes, cap::CONTROL), Err(WireError::Malformed(_))));
        let error = decode::<String>(&bytes, cap::CONTROL).unwrap_err();
        assert_eq!(error.to_string(), "malformed: an embedded length exceeds the limit of 4194304");
    }

    #[test]
    fn invalid_value_reports_its_types_error() {
        let error = decode::<Key>(&encode(&"web", cap::CONTROL).unwrap(), cap::CONTROL).unwrap_err();
        assert_eq!(error.to_string(), "malformed: invalid key `web`: expected `/group/resource/namespace/name`");
    }

    #[test]
    fn unknown_version_and_trailing_bytes_are_rejected() {
        let envelope = encode(&command(), cap::API).unwrap();
        let mut other = envelope.to_vec();
        other[0] = 9;
        assert!(matches!(decode::<Command>(&other, cap::API), Err(WireError::Version(9))));
        let mut longer = envelope.to_vec();
        longer.push(0);
        assert!(matches!(decode::<Command>(&longer, cap::API), Err(WireError::Trailing(1))));
        assert!(matches!(decode::<Command>(&[], cap::API), Err(WireError::Empty)));
    }

    #[test]
    fn oversized_value_is_not_encoded() {
        assert!(matches!(frame(&vec![0_u8; cap::CONTROL], cap::CONTROL), Err(WireError::TooLarge { .. })));
    }
}
