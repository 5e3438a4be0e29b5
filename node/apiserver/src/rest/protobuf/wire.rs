//! Protobuf as it is sent: fields, each with its number and what it holds (protobuf.dev/programming-guides/encoding).
//!
//! Invariant: nothing is read beyond the end of a message, and nothing is copied.

/// What a field holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent<'a> {
    /// A whole number, or 0 and 1 for false and true.
    Number(i64),
    /// A text, bytes, or a message.
    Bytes(&'a [u8]),
    /// A number of four or eight bytes: no field that is known is one.
    Fixed,
}

impl<'a> Sent<'a> {
    /// The number; 0 if nothing was sent.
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

    /// Whether it says no more than if it had not been sent.
    pub(super) const fn is_zero(self) -> bool {
        matches!(self, Self::Number(0) | Self::Bytes([]))
    }
}

/// Takes the next field off a message: its number, and what it holds. `None` if it is not whole.
pub(super) fn take<'a>(message: &mut &'a [u8]) -> Option<(u64, Sent<'a>)> {
    let tag = varint(message)?;
    let sent = match tag & 7 {
        0 => Sent::Number(varint(message)?.cast_signed()),
        1 => message.split_off(..8).map(|_| Sent::Fixed)?,
        2 => {
            let length = usize::try_from(varint(message)?).ok()?;
            Sent::Bytes(message.split_off(..length)?)
        }
        5 => message.split_off(..4).map(|_| Sent::Fixed)?,
        _ => return None,
    };
    Some((tag >> 3, sent))
}

/// What the fields 1, 2 and 3 of a message hold.
pub(super) fn parts(mut message: &[u8]) -> Option<[Sent<'_>; 3]> {
    let [mut first, mut second, mut third] = [Sent::Bytes(&[]); 3];
    while !message.is_empty() {
        match take(&mut message)? {
            (1, sent) => first = sent,
            (2, sent) => second = sent,
            (3, sent) => third = sent,
            _ => {}
        }
    }
    Some([first, second, third])
}

/// A number of seven bits a byte, the lowest first.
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
