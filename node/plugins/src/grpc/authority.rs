//! Replacement of the `:authority` of incoming requests.
//!
//! Many gRPC clients send the path of the Unix socket as the authority, plain or percent-encoded.
//! That is no valid host, so `h2` resets the stream, and it has no setting to accept it. The
//! authority means nothing on a Unix socket, so this filter replaces it before `h2` reads it.
//!
//! The filter needs no HPACK state. The client sends a literal value first, and later refers to it
//! by its index, which then names the replacement. Indexes count from the newest entry, so they stay
//! valid although the shorter value makes the server's table evict later than the client's.

use std::{io, ops::Range};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio_util::codec::Decoder;

/// The length of the preface with which a client opens an HTTP/2 connection.
const PREFACE_BYTES: usize = 24;

/// A frame starts with a 24-bit length, a type, flags and a stream ID.
const FRAME_HEAD_BYTES: usize = 9;
const LENGTH_BYTES: usize = 3;

/// HTTP/2's default limit, which the server does not raise.
const MAX_PAYLOAD_BYTES: usize = 1 << 14;

const HEADERS_TYPE: u8 = 1;
const PADDED_FLAG: u8 = 0x08;
const PRIORITY_FLAG: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;

/// The shortest valid authority, as an HPACK string.
const REPLACEMENT: &[u8] = b"\x01x";

/// Splits a client's bytes into the preface and frames, and rewrites the `HEADERS` frames.
#[derive(Debug, Default)]
pub(super) struct AuthorityFilter {
    has_read_preface: bool,
}

impl Decoder for AuthorityFilter {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        if !self.has_read_preface {
            self.has_read_preface = input.len() >= PREFACE_BYTES;
            return Ok(self.has_read_preface.then(|| input.split_to(PREFACE_BYTES).freeze()));
        }
        let Some(mut head) = input.get(..FRAME_HEAD_BYTES) else { return Ok(None) };
        let length = head.get_uint(LENGTH_BYTES) as usize;
        if length > MAX_PAYLOAD_BYTES {
            let message = format!("a frame of {length} bytes exceeds the limit of {MAX_PAYLOAD_BYTES} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        if input.len() < FRAME_HEAD_BYTES + length {
            return Ok(None);
        }
        let frame = input.split_to(FRAME_HEAD_BYTES + length).freeze();
        let Some(value) = find_authority(&frame) else { return Ok(Some(frame)) };
        let mut rewritten = BytesMut::new();
        rewritten.put_uint((length - value.len() + REPLACEMENT.len()) as u64, LENGTH_BYTES);
        rewritten.put_slice(&frame[LENGTH_BYTES..value.start]);
        rewritten.put_slice(REPLACEMENT);
        rewritten.put_slice(&frame[value.end..]);
        Ok(Some(rewritten.freeze()))
    }
}

/// Returns the position of a literal authority in a frame, including its length. Returns `None` for
/// a malformed frame too, which `h2` then rejects.
fn find_authority(frame: &[u8]) -> Option<Range<usize>> {
    let &[_, _, _, HEADERS_TYPE, flags, ..] = frame else { return None };
    let mut fields = Fields { bytes: frame, position: FRAME_HEAD_BYTES };
    if flags & PADDED_FLAG != 0 {
        let padding = usize::from(fields.byte()?);
        fields.bytes = frame.get(..frame.len().checked_sub(padding)?)?;
    }
    if flags & PRIORITY_FLAG != 0 {
        fields.position += PRIORITY_BYTES;
    }
    loop {
        // The first bits select the representation (RFC 7541, section 6).
        let (index_bits, is_literal) = match *fields.bytes.get(fields.position)? {
            0x80.. => (7, false),      // An indexed field.
            0x40..=0x7f => (6, true),  // A literal that enters the table.
            0x20..=0x3f => (5, false), // A new size for the table.
            0x00..=0x1f => (4, true),  // Any other literal.
        };
        let index = fields.integer(index_bits)?;
        if !is_literal {
            continue;
        }
        let is_authority = if index == 0 { fields.string()? == b":authority" } else { index == AUTHORITY_INDEX };
        let start = fields.position;
        fields.string()?;
        if is_authority {
            return Some(start..fields.position);
        }
    }
}

/// A cursor in an HPACK header block.
struct Fields<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Fields<'a> {
    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.position)?;
        self.position += 1;
        Some(byte)
    }

    /// Reads an integer that starts in the low `prefix_bits` of a byte (RFC 7541, section 5.1).
    fn integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let prefix_limit = (1_usize << prefix_bits) - 1;
        let mut value = usize::from(self.byte()?) & prefix_limit;
        if value < prefix_limit {
            return Some(value);
        }
        // Three more bytes exceed every length and index that a frame can have.
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    /// Reads a string, without undoing its Huffman code.
    fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.integer(7)?;
        let string = self.bytes.get(self.position..self.position + length)?;
        self.position += length;
        Some(string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::fuzz::http2_frame;

    fn filter(frame: &[u8]) -> io::Result<Option<Bytes>> {
        AuthorityFilter { has_read_preface: true }.decode(&mut BytesMut::from(frame))
    }

    #[test]
    fn only_the_value_of_a_literal_authority_changes() {
        let long = [&b"\x41\x7f\x49"[..], &[b'/'; 200]].concat();
        let cases: [(u8, &[u8], &[u8]); 9] = [
            (0, b"\x83\x44\x02/m\x41\x04/a/b\x86", b"\x83\x44\x02/m\x41\x01x\x86"),
            (0, b"\x3f\xe1\x1f\x01\x82\x60\x7f", b"\x3f\xe1\x1f\x01\x01x"),
            (0, b"\x40\x0a:authority\x05a%2Fb", b"\x40\x0a:authority\x01x"),
            (0, b"\x11\x00", b"\x11\x01x"),
            (0, &long, b"\x41\x01x"),
            (PADDED_FLAG | PRIORITY_FLAG, b"\x02AAAAA\x41\x02/a\0\0", b"\x02AAAAA\x41\x01x\0\0"),
            // A value that looks like the field, a reference to the table, and a truncated value.
            (0, b"\x44\x04\x41\x02/a", b"\x44\x04\x41\x02/a"),
            (0, b"\x83\xbe", b"\x83\xbe"),
            (0, b"\x41\x09/a", b"\x41\x09/a"),
        ];
        for (flags, block, expected) in cases {
            let filtered = filter(&http2_frame(HEADERS_TYPE, flags, 1, block)).unwrap().unwrap();
            assert_eq!(filtered, http2_frame(HEADERS_TYPE, flags, 1, expected));
            let data = http2_frame(0, flags, 1, block);
            assert_eq!(filter(&data).unwrap().unwrap(), data);
        }
    }

    #[test]
    fn oversized_frame_is_rejected_by_its_head() {
        assert_eq!(filter(b"\x00\x40\x00\0\0\0\0\0\x01").unwrap(), None);
        assert_eq!(filter(b"\x00\x40\x01\0\0\0\0\0\x01").unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
