//! Protobuf wire format decoder.
//!
//! Splits a message into numbered fields (protobuf.dev/programming-guides/encoding). The decoder
//! does not copy and never reads past the end of a message.

/// The undecoded value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WireValue<'a> {
    /// An integer, or a boolean encoded as 0 or 1.
    Number(i64),
    /// A string, bytes or a nested message.
    Bytes(&'a [u8]),
    /// A four- or eight-byte number. No known field uses this wire type.
    Fixed,
}

impl<'a> WireValue<'a> {
    /// Returns the integer value, or 0 if the field is absent.
    pub(super) const fn number(self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(number),
            Self::Bytes([]) => Some(0),
            Self::Bytes(_) | Self::Fixed => None,
        }
    }

    pub(super) const fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Number(_) | Self::Fixed => None,
        }
    }

    pub(super) fn text(self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Returns whether the value is the default, which is equivalent to an absent field.
    pub(super) const fn is_zero(self) -> bool {
        matches!(self, Self::Number(0) | Self::Bytes([]))
    }
}

/// Consumes the next field of a message and returns its number and value. Returns `None` if the
/// field is truncated or malformed.
pub(super) fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u64, WireValue<'a>)> {
    let tag = varint(message)?;
    let value = match tag & 7 {
        0 => WireValue::Number(varint(message)?.cast_signed()),
        1 => message.split_off(..8).map(|_| WireValue::Fixed)?,
        2 => {
            let length = usize::try_from(varint(message)?).ok()?;
            WireValue::Bytes(message.split_off(..length)?)
        }
        5 => message.split_off(..4).map(|_| WireValue::Fixed)?,
        _ => return None,
    };
    Some((tag >> 3, value))
}

/// Returns the values of fields 1, 2 and 3 of a message.
pub(super) fn first_three_fields(mut message: &[u8]) -> Option<[WireValue<'_>; 3]> {
    let [mut first, mut second, mut third] = [WireValue::Bytes(&[]); 3];
    while !message.is_empty() {
        match take_field(&mut message)? {
            (1, value) => first = value,
            (2, value) => second = value,
            (3, value) => third = value,
            _ => {}
        }
    }
    Some([first, second, third])
}

/// Decodes a varint: seven bits per byte, least significant group first.
fn varint(message: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *message.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
