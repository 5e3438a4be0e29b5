//! Minimal protobuf codec for etcd's API: length-delimited and varint fields (pure).
//!
//! Invariant: decoding stops at a truncated field or an unknown wire type, and never reads past the
//! end.

use bytes::{BufMut, Bytes, BytesMut};

/// Appends a length-delimited field.
pub fn put_bytes(message: &mut BytesMut, number: u8, value: &[u8]) {
    message.put_u8(number << 3 | 2);
    put_varint(message, value.len() as u64);
    message.put_slice(value);
}

/// Appends a varint field.
pub fn put_number(message: &mut BytesMut, number: u8, value: u64) {
    message.put_u8(number << 3);
    put_varint(message, value);
}

fn put_varint(message: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        message.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    message.put_u8(value as u8);
}

/// Wraps a message in an uncompressed gRPC frame.
#[must_use]
pub fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(message.len() + 5);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.put_slice(message);
    frame.freeze()
}

/// The value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    /// A varint.
    Number(u64),
    /// A length-delimited value.
    Bytes(&'a [u8]),
}

/// Returns the first field with the given number.
#[must_use]
pub fn field(mut message: &[u8], number: u64) -> Option<Value<'_>> {
    loop {
        let (at, value) = decode_field(&mut message)?;
        if at == number {
            return Some(value);
        }
    }
}

/// Decodes the next field's number and value.
fn decode_field<'a>(message: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    let tag = varint(message)?;
    let value = match tag & 7 {
        0 => Value::Number(varint(message)?),
        2 => {
            let length = usize::try_from(varint(message)?).ok()?;
            let (value, rest) = message.split_at_checked(length)?;
            *message = rest;
            Value::Bytes(value)
        }
        _ => return None,
    };
    Some((tag >> 3, value))
}

/// Returns all length-delimited fields with the given number, in order. Stops at the first
/// malformed field.
#[must_use]
pub fn repeated_bytes(mut message: &[u8], number: u64) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while let Some((at, value)) = decode_field(&mut message) {
        if let (true, Value::Bytes(bytes)) = (at == number, value) {
            found.push(bytes);
        }
    }
    found
}

/// Returns a length-delimited field.
#[must_use]
pub fn bytes(message: &[u8], number: u64) -> Option<&[u8]> {
    match field(message, number)? {
        Value::Bytes(bytes) => Some(bytes),
        Value::Number(_) => None,
    }
}

/// Returns a varint field, or protobuf's default of 0 if it is absent.
#[must_use]
pub fn number(message: &[u8], number: u64) -> u64 {
    match field(message, number) {
        Some(Value::Number(value)) => value,
        _ => 0,
    }
}

fn varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = message.split_first()?;
        *message = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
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
