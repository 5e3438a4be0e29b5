//! SPDY/3.1 frames, as a server reads and writes them: `kubectl` speaks it where it knows nothing newer, and always to forward ports.
//!
//! Windows are not kept, as nobody keeps them who speaks this with Kubernetes: `kubectl` never says that it took something, so whoever waited for
//! that would wait forever after 64 KiB. Who is too quick is held back by TCP instead: nothing is read before what was read last is taken.
//!
//! Invariant: of what is read, nothing is kept but a frame that opens a stream, within its limit.

mod headers;

use std::{collections::BTreeMap, mem};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quorate_proto::{error::Refusal, rpc::streaming::MAX_DATA};

use self::headers::Headers;
use super::wrong;

/// The most bytes of a frame without data.
const MAX_CONTROL: usize = 16 << 10;

/// How many bytes say what a frame is.
const HEAD: usize = 8;
/// In the first four: it has no data, but a version and a kind.
const CONTROL: u32 = 1 << 31;
const VERSION: u32 = 3 << 16;
/// In the last four: nothing follows on its stream.
const FINAL: u32 = 1 << 24;
/// In the last four: how much follows.
const LENGTH: u32 = FINAL - 1;

/// In the first four of a frame without data: which one it is.
const KIND: u32 = 0xffff;
const OPEN: u32 = 1;
const REPLY: u32 = 2;
const RESET: u32 = 3;
const PING: u32 = 6;
const AWAY: u32 = 7;
const HEADERS: u32 = 8;

/// Why a stream is reset.
#[derive(Debug, Clone, Copy)]
pub(super) enum Why {
    /// There are too many.
    Refused = 3,
    /// What it was for has broken off.
    Broken = 6,
}

/// What a client sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame {
    /// It opens a stream, and waits for the reply.
    Open(u32, BTreeMap<String, String>),
    /// Some bytes, at most [`MAX_DATA`].
    Data(u32, Bytes),
    /// It has said all it had to say on a stream.
    End(u32),
    /// It wants nothing more of a stream.
    Reset(u32),
    /// It goes.
    Away,
}

/// A connection with a client.
#[derive(Default)]
pub(super) struct Spdy {
    headers: Headers,
    /// What is still to come of a frame with data: its stream, how much, and whether that is the last.
    rest: Option<(u32, usize, bool)>,
    /// The stream that the client opened last.
    last: u32,
    replied: bool,
}

impl Spdy {
    /// What comes next; `None` if that is not there yet. Whoever pings is answered.
    pub(super) fn next(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Frame>, Refusal> {
        loop {
            if let Some((stream, left, ends)) = self.rest.take() {
                let size = left.min(from.len()).min(MAX_DATA);
                if left > 0 {
                    self.rest = Some((stream, left - size, ends));
                    return Ok((size > 0).then(|| Frame::Data(stream, from.split_to(size).freeze())));
                }
                if ends {
                    return Ok(Some(Frame::End(stream)));
                }
            }
            let Some((&first, rest)) = from.split_first_chunk::<4>() else { return Ok(None) };
            let Some(&second) = rest.first_chunk::<4>() else { return Ok(None) };
            let (first, second) = (u32::from_be_bytes(first), u32::from_be_bytes(second));
            let (ends, length) = (second & FINAL != 0, (second & LENGTH) as usize);
            if first & CONTROL == 0 {
                if first == 0 || first > self.last {
                    return Err(wrong(format!("the client sent data on stream {first}, which it had not opened")));
                }
                from.advance(HEAD);
                self.rest = Some((first, length, ends));
                continue;
            }
            if first & !KIND != CONTROL | VERSION || length > MAX_CONTROL {
                let because =
                    format!("the client sent a frame that is not SPDY/3.1, or has more than {MAX_CONTROL} bytes");
                return Err(wrong(because));
            }
            if from.len() < HEAD + length {
                return Ok(None);
            }
            from.advance(HEAD);
            let frame = from.split_to(length);
            let Some((&id, rest)) = frame.split_first_chunk::<4>() else {
                return Err(wrong("the client sent a frame without content"));
            };
            let id = u32::from_be_bytes(id);
            match first & KIND {
                OPEN => {
                    // Streams that belong to others and priorities mean nothing here.
                    let headers = self.headers.read(rest.get(6..).unwrap_or_default())?;
                    if id.is_multiple_of(2) || id <= self.last {
                        return Err(wrong(format!("the client opened stream {id} after stream {}", self.last)));
                    }
                    self.last = id;
                    self.rest = Some((id, 0, ends));
                    return Ok(Some(Frame::Open(id, headers)));
                }
                // What they say is not needed, but what comes after them is packed with it.
                HEADERS => drop(self.headers.read(rest)?),
                REPLY => return Err(wrong("the client replied to a stream that nobody opened")),
                RESET => return Ok(Some(Frame::Reset(id))),
                PING if id % 2 == 1 => control(PING, &[&id.to_be_bytes()], to),
                AWAY => return Ok(Some(Frame::Away)),
                _ => {}
            }
        }
    }

    /// Accepts a stream.
    pub(super) fn reply(&mut self, stream: u32, to: &mut BytesMut) {
        // That there are no headers, not packed, and what makes the client read it at once.
        const NONE: [u8; 14] = [0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
        let beginning: &[u8] = if mem::replace(&mut self.replied, true) { &[] } else { &[0x78, 1] };
        control(REPLY, &[&stream.to_be_bytes(), beginning, &NONE], to);
    }
}

/// Says something on a stream.
pub(super) fn say(stream: u32, bytes: &[u8], to: &mut BytesMut) {
    data(stream, 0, bytes, to);
}

/// Says that nothing follows on a stream.
pub(super) fn end(stream: u32, to: &mut BytesMut) {
    data(stream, FINAL, &[], to);
}

/// Ends a stream both ways.
pub(super) fn reset(stream: u32, why: Why, to: &mut BytesMut) {
    control(RESET, &[&stream.to_be_bytes(), &(why as u32).to_be_bytes()], to);
}

/// Asks whether the client is still there.
pub(super) fn ping(to: &mut BytesMut) {
    control(PING, &[&2_u32.to_be_bytes()], to);
}

/// Says that all ends.
pub(super) fn away(to: &mut BytesMut) {
    control(AWAY, &[&[0; 8]], to);
}

fn data(stream: u32, flags: u32, bytes: &[u8], to: &mut BytesMut) {
    to.put_u32(stream);
    to.put_u32(flags | bytes.len() as u32);
    to.extend_from_slice(bytes);
}

fn control(kind: u32, parts: &[&[u8]], to: &mut BytesMut) {
    to.put_u32(CONTROL | VERSION | kind);
    to.put_u32(parts.iter().map(|part| part.len()).sum::<usize>() as u32);
    for part in parts {
        to.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `kubectl port-forward` sends for its first connection, packed by zlib: a stream for errors, and one for data.
    const ERROR: &[u8] =
        b"\x78\xf9\xe3\xc6\xa7\xc2\x02\x25\x3a\x48\xf9\x5b\x04\x4a\xab\x4c\x16\x06\x40\x92\xb3\x08\x12\x5b\
        \x99\xa0\x54\xcc\x68\x00\x4e\x87\x25\x45\xa9\x89\xb9\xd0\xa2\x86\x35\x15\x14\x11\x00\x00\x00\x00\xff\xff";
    const DATA: &[u8] = b"\x22\x4b\x2b\xa8\x94\x4a\x04\x00\x00\x00\xff\xff";

    /// A frame that opens a stream, as clients send it.
    fn open(stream: u32, flags: u32, headers: &[u8]) -> BytesMut {
        let mut to = BytesMut::new();
        control(OPEN, &[&stream.to_be_bytes(), &[0; 6], headers], &mut to);
        let length = (to.len() - HEAD) as u32;
        to[4..8].copy_from_slice(&(flags | length).to_be_bytes());
        to
    }

    /// What is understood of bytes that come in parts of a size, data of a stream put together, and what is answered.
    fn heard(bytes: &[u8], size: usize) -> Result<(Vec<Frame>, BytesMut), Refusal> {
        let (mut spdy, mut from, mut to) = (Spdy::default(), BytesMut::new(), BytesMut::new());
        let mut frames = Vec::new();
        for part in bytes.chunks(size) {
            from.extend_from_slice(part);
            while let Some(frame) = spdy.next(&mut from, &mut to)? {
                if let (Frame::Data(stream, bytes), Some(Frame::Data(last, before))) = (&frame, frames.last_mut())
                    && *stream == *last
                {
                    *before = [&before[..], bytes].concat().into();
                    continue;
                }
                frames.push(frame);
            }
        }
        Ok((frames, to))
    }

    fn headers(kind: &str) -> BTreeMap<String, String> {
        let headers = [("port", "80"), ("requestid", "0"), ("streamtype", kind)];
        headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn what_kubectl_sends_is_understood_however_it_comes() {
        let mut bytes = open(1, FINAL, ERROR);
        bytes.extend_from_slice(&open(3, 0, DATA));
        control(PING, &[&1_u32.to_be_bytes()], &mut bytes);
        say(3, b"GET / HTTP/1.1", &mut bytes);
        end(3, &mut bytes);
        away(&mut bytes);
        for size in [1, 3, 8, bytes.len()] {
            let (frames, answered) = heard(&bytes, size).unwrap();
            let expected = [
                Frame::Open(1, headers("error")),
                Frame::End(1),
                Frame::Open(3, headers("data")),
                Frame::Data(3, Bytes::from_static(b"GET / HTTP/1.1")),
                Frame::End(3),
                Frame::Away,
            ];
            assert_eq!(frames, expected, "in parts of {size}");
            assert_eq!(&answered[..], b"\x80\x03\x00\x06\x00\x00\x00\x04\x00\x00\x00\x01");
        }
    }

    #[test]
    fn a_frame_that_makes_no_sense_is_refused_before_the_rest_of_it_comes() {
        let unopened = [0, 0, 0, 1, 0, 0, 0, 9];
        let other_version = [0x80, 2, 0, 1, 0, 0, 0, 9];
        let long = [0x80, 3, 0, 1, 0, 1, 0, 0];
        for bytes in [unopened, other_version, long] {
            assert!(heard(&bytes, 8).is_err(), "{bytes:?}");
        }
        assert!(heard(&open(1, 0, b"\x78\x01 no zlib"), 99).is_err());
        let mut twice = open(3, 0, ERROR);
        twice.extend_from_slice(&open(1, 0, DATA));
        assert!(heard(&twice, 99).is_err(), "a stream that was there already");
    }
}
