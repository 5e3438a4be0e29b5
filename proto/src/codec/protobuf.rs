//! The protobuf wire format (<https://protobuf.dev/programming-guides/encoding>), without schemas.
//!
//! Used for the few protobuf messages that Quorate exchanges with other programs: Kubernetes
//! requests and responses, OpenAPI v2 and gRPC health checks.
//!
//! Invariant: the decoder does not copy and never reads past the end of a message.

use bytes::BufMut;

// Wire types, which are the low three bits of a field's tag.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// The undecoded value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WireValue<'a> {
    /// An integer, or a boolean encoded as 0 or 1.
    Number(i64),
    /// A string, bytes or a nested message.
    Bytes(&'a [u8]),
    /// The bits of a four- or eight-byte number, such as a `double`.
    Fixed(u64),
}

impl<'a> WireValue<'a> {
    /// Returns the integer value. Empty bytes stand for an absent field and count as 0.
    #[must_use]
    pub const fn number(self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(number),
            Self::Bytes([]) => Some(0),
            Self::Bytes(_) | Self::Fixed(_) => None,
        }
    }

    /// Returns the contents of a length-delimited field.
    #[must_use]
    pub const fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Number(_) | Self::Fixed(_) => None,
        }
    }

    /// Returns the contents of a length-delimited field if they are valid UTF-8.
    #[must_use]
    pub fn text(self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Returns whether the value is the default, which is equivalent to an absent field.
    #[must_use]
    pub const fn is_zero(self) -> bool {
        matches!(self, Self::Number(0) | Self::Bytes([]))
    }
}

/// Appends a length-delimited field to a message.
pub fn put_bytes(message: &mut impl BufMut, number: u64, value: &[u8]) {
    put_varint(message, number << 3 | LENGTH_DELIMITED);
    put_varint(message, value.len() as u64);
    message.put_slice(value);
}

/// Appends a varint field to a message.
pub fn put_number(message: &mut impl BufMut, number: u64, value: u64) {
    put_varint(message, number << 3 | VARINT);
    put_varint(message, value);
}

/// Appends a `double` field to a message.
pub fn put_double(message: &mut impl BufMut, number: u64, value: f64) {
    put_varint(message, number << 3 | FIXED_64);
    message.put_f64_le(value);
}

/// Consumes the next field of a message and returns its number and value. Returns `None` if the
/// field is truncated or malformed.
pub fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u64, WireValue<'a>)> {
    let tag = take_varint(message)?;
    let value = match tag & 7 {
        VARINT => WireValue::Number(take_varint(message)?.cast_signed()),
        FIXED_64 => WireValue::Fixed(u64::from_le_bytes(message.split_off(..8)?.try_into().ok()?)),
        LENGTH_DELIMITED => {
            let length = usize::try_from(take_varint(message)?).ok()?;
            WireValue::Bytes(message.split_off(..length)?)
        }
        FIXED_32 => WireValue::Fixed(u32::from_le_bytes(message.split_off(..4)?.try_into().ok()?).into()),
        _ => return None,
    };
    Some((tag >> 3, value))
}

/// Appends a varint: seven bits per byte, least significant group first.
fn put_varint(message: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        message.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    message.put_u8(value as u8);
}

fn take_varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *message.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_round_trip() {
        let mut message = Vec::new();
        put_number(&mut message, 1, 150);
        put_bytes(&mut message, 16, b"ab");
        assert_eq!(message, b"\x08\x96\x01\x82\x01\x02ab");
        put_number(&mut message, 2, u64::MAX);
        let mut rest = message.as_slice();
        let fields: Vec<_> = std::iter::from_fn(|| take_field(&mut rest)).collect();
        assert_eq!(fields, [(1, WireValue::Number(150)), (16, WireValue::Bytes(b"ab")), (2, WireValue::Number(-1))]);
    }

    #[test]
    fn malformed_fields_are_rejected() {
        for mut message in [&b"\x08\x96"[..], b"\x0a\x03ab", b"\x09\0\0\0\0", b"\x0b", &[0x80; 11]] {
            assert_eq!(take_field(&mut message), None);
        }
    }
}
