//! gRPC framing and field lookup for the protobuf messages of etcd's API.
//!
//! Invariant: a lookup stops at the first malformed field.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_proto::codec::protobuf::{WireValue, take_field};
pub use quorate_proto::codec::protobuf::{put_bytes, put_number};

/// Wraps a message in an uncompressed gRPC frame.
#[must_use]
pub fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(message.len() + 5);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.put_slice(message);
    frame.freeze()
}

/// Iterates over the values of all fields with the given number, in order.
fn values(mut message: &[u8], number: u64) -> impl Iterator<Item = WireValue<'_>> {
    std::iter::from_fn(move || take_field(&mut message)).filter(move |(at, _)| *at == number).map(|(_, value)| value)
}

/// Returns all length-delimited fields with the given number, in order.
#[must_use]
pub fn repeated_bytes(message: &[u8], number: u64) -> Vec<&[u8]> {
    values(message, number).filter_map(WireValue::bytes).collect()
}

/// Returns a length-delimited field.
#[must_use]
pub fn bytes(message: &[u8], number: u64) -> Option<&[u8]> {
    values(message, number).next()?.bytes()
}

/// Returns a varint field, or protobuf's default of 0 if it is absent.
#[must_use]
pub fn number(message: &[u8], number: u64) -> u64 {
    values(message, number).next().and_then(WireValue::number).map_or(0, i64::cast_unsigned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_round_trip_and_truncation_is_rejected() {
        let mut message = BytesMut::new();
        put_number(&mut message, 2, 300);
        put_bytes(&mut message, 1, &[7; 200]);
        assert_eq!((number(&message, 2), bytes(&message, 1)), (300, Some([7; 200].as_slice())));
        assert_eq!((number(&message, 3), bytes(&message, 3)), (0, None));
        assert_eq!(repeated_bytes(&message, 1), [[7; 200].as_slice()]);
        assert_eq!(bytes(&message[..100], 1), None);
        assert_eq!(frame(b"ab").as_ref(), [0, 0, 0, 0, 2, b'a', b'b']);
    }
}
