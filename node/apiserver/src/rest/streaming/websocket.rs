//! WebSocket frames (RFC 6455), as a server reads and writes them.
//!
//! Crates for this keep a message in memory until it is whole, and clients make messages of whole files. Here it is passed on as it comes.
//!
//! Invariant: of what is read, nothing is kept but a frame's head and a ping.

use std::mem;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use data_encoding::BASE64;
use quorate_proto::{error::Refusal, rpc::streaming::MAX_DATA};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::wrong;

/// What is hashed with a client's key: who answers with that has understood the question.
const ACCEPT: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// In a frame's first byte: nothing of its message follows.
const FINAL: u8 = 0x80;
/// In its first byte: bits that only extensions set.
const EXTENDED: u8 = 0x70;
/// In its second byte: its bytes are masked.
const MASKED: u8 = 0x80;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// How a connection ends in order. What went wrong, if anything, was said before: some clients read nothing after another number.
const NORMAL: u16 = 1000;

/// The most bytes of a frame that belongs to no message.
const MAX_CONTROL: usize = 125;

/// What a client sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Sent {
    /// Bytes of a message, at most [`MAX_DATA`].
    Piece {
        /// They are its first ones.
        begins: bool,
        bytes: Bytes,
    },
    /// It goes.
    Bye,
}

/// A connection with a client.
#[derive(Debug, Default)]
pub(super) struct WebSocket {
    /// What is still to come of a frame: how much, and how it is masked.
    rest: Option<(u64, [u8; 4])>,
    /// Nothing has come yet of the message that is being read.
    begins: bool,
    /// The message goes on in the next frame.
    goes_on: bool,
    closed: bool,
}

impl WebSocket {
    /// What comes next; `None` if that is not there yet. Whoever pings is answered.
    pub(super) fn next(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Sent>, Refusal> {
        loop {
            if let Some((left, mask)) = &mut self.rest {
                let size = from.len().min(MAX_DATA).min(usize::try_from(*left).unwrap_or(MAX_DATA));
                if size > 0 {
                    let mut bytes = from.split_to(size);
                    unmask(&mut bytes, mask);
                    *left -= size as u64;
                    return Ok(Some(Sent::Piece { begins: mem::take(&mut self.begins), bytes: bytes.freeze() }));
                }
                if *left > 0 {
                    return Ok(None);
                }
                self.rest = None;
            }
            let &[first, second, ..] = &from[..] else { return Ok(None) };
            let (kind, short) = (first & !(FINAL | EXTENDED), second & !MASKED);
            if first & EXTENDED != 0 || second & MASKED == 0 {
                return Err(wrong("the client sent a frame that is not masked, or is of an extension"));
            }
            let head = match short {
                126 => 8,
                127 => 14,
                _ => 6,
            };
            let whole = if kind >= CLOSE { head + usize::from(short) } else { head };
            if kind >= CLOSE && (usize::from(short) > MAX_CONTROL || first & FINAL == 0) {
                return Err(wrong(format!("the client sent a ping of more than {MAX_CONTROL} bytes")));
            }
            if from.len() < whole {
                return Ok(None);
            }
            from.advance(2);
            let length = match short {
                126 => from.get_u16().into(),
                127 => from.get_u64(),
                short => short.into(),
            };
            let mut mask = [0; 4];
            from.copy_to_slice(&mut mask);
            match kind {
                CONTINUATION | TEXT | BINARY if (kind == CONTINUATION) == self.goes_on => {
                    self.begins |= kind != CONTINUATION;
                    self.goes_on = first & FINAL == 0;
                    self.rest = Some((length, mask));
                }
                CLOSE => {
                    self.close(to);
                    return Ok(Some(Sent::Bye));
                }
                PING => {
                    let mut bytes = from.split_to(whole - head);
                    unmask(&mut bytes, &mut mask);
                    if !self.closed {
                        write(PONG, &[&bytes], to);
                    }
                }
                PONG => from.advance(whole - head),
                _ => return Err(wrong(format!("the client sent a frame of kind {kind} where none may be"))),
            }
        }
    }

    /// Asks whether the client is still there.
    pub(super) fn ping(to: &mut BytesMut) {
        write(PING, &[], to);
    }

    /// Sends a message.
    pub(super) fn message(parts: &[&[u8]], to: &mut BytesMut) {
        write(BINARY, parts, to);
    }

    /// Says that nothing follows.
    pub(super) fn close(&mut self, to: &mut BytesMut) {
        if !mem::replace(&mut self.closed, true) {
            write(CLOSE, &[&NORMAL.to_be_bytes()], to);
        }
    }
}

/// What a client is answered that sent this key.
pub(super) fn accepted(key: &str) -> String {
    BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{ACCEPT}").as_bytes()).as_ref())
}

/// Takes the mask off some bytes, and leaves the one for those that follow.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    for chunk in bytes.chunks_mut(mask.len()) {
        for (byte, mask) in chunk.iter_mut().zip(&*mask) {
            *byte ^= mask;
        }
    }
    let begun = bytes.len() % mask.len();
    mask.rotate_left(begun);
}

fn write(kind: u8, parts: &[&[u8]], to: &mut BytesMut) {
    let length = parts.iter().map(|part| part.len()).sum::<usize>();
    to.put_u8(FINAL | kind);
    match (u8::try_from(length), u16::try_from(length)) {
        (Ok(short @ ..126), _) => to.put_u8(short),
        (_, Ok(medium)) => {
            to.put_u8(126);
            to.put_u16(medium);
        }
        _ => {
            to.put_u8(127);
            to.put_u64(length as u64);
        }
    }
    for part in parts {
        to.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A frame as clients send them.
    fn frame(first: u8, bytes: &[u8]) -> Vec<u8> {
        let (mask, mut masked) = ([7, 0, 255, 3], bytes.to_vec());
        let mut rest = mask;
        unmask(&mut masked, &mut rest);
        let short = u8::try_from(bytes.len()).unwrap();
        let length = if short < 126 { vec![MASKED | short] } else { vec![MASKED | 126, 0, short] };
        [&[first][..], &length, &mask, &masked].concat()
    }

    /// What is understood of bytes that come in parts of a size, each message whole, and what is answered.
    fn heard(bytes: &[u8], size: usize) -> Result<(Vec<Vec<u8>>, Vec<u8>), Refusal> {
        let (mut websocket, mut from, mut to) = (WebSocket::default(), BytesMut::new(), BytesMut::new());
        let mut messages = Vec::new();
        for part in bytes.chunks(size) {
            from.extend_from_slice(part);
            while let Some(sent) = websocket.next(&mut from, &mut to)? {
                match sent {
                    Sent::Piece { begins: true, bytes } => messages.push(bytes.to_vec()),
                    Sent::Piece { begins: false, bytes } => messages.last_mut().unwrap().extend_from_slice(&bytes),
                    Sent::Bye => messages.push(b"bye".to_vec()),
                }
            }
        }
        Ok((messages, to.to_vec()))
    }

    #[test]
    fn messages_are_the_same_however_they_come() {
        let long = [b'x'; 200];
        let bytes = [
            frame(FINAL | BINARY, b"hello"),
            frame(TEXT, b""),
            frame(FINAL | PING, b"there?"),
            frame(FINAL | CONTINUATION, &long),
            frame(FINAL | PONG, b"yes"),
            frame(FINAL | CLOSE, &NORMAL.to_be_bytes()),
        ]
        .concat();
        for size in [1, 2, 3, 7, bytes.len()] {
            let (messages, answered) = heard(&bytes, size).unwrap();
            assert_eq!(messages, [b"hello".to_vec(), long.to_vec(), b"bye".to_vec()], "in parts of {size}");
            assert_eq!(answered, [&[FINAL | PONG, 6][..], b"there?", &[FINAL | CLOSE, 2, 3, 232]].concat());
        }
    }

    #[test]
    fn a_frame_that_makes_no_sense_is_refused_before_the_rest_of_it_comes() {
        let unmasked = [FINAL | BINARY, 1];
        let compressed = [FINAL | EXTENDED | BINARY, MASKED | 1];
        let long_ping = [FINAL | PING, MASKED | 126];
        for bytes in [unmasked, compressed, long_ping] {
            assert!(heard(&bytes, 2).is_err(), "{bytes:?}");
        }
        assert!(heard(&frame(FINAL | CONTINUATION, b"of nothing"), 99).is_err());
    }

    #[test]
    fn lengths_are_written_as_short_as_they_can_be() {
        for (length, head) in [
            (125, vec![FINAL | BINARY, 125]),
            (126, vec![FINAL | BINARY, 126, 0, 126]),
            (0x1_0000, vec![FINAL | BINARY, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
        ] {
            let mut to = BytesMut::new();
            WebSocket::message(&[&[1], &vec![0; length - 1]], &mut to);
            assert_eq!((&to[..head.len()], to.len()), (&head[..], head.len() + length));
        }
    }

    #[test]
    fn a_key_is_answered_as_the_standard_shows() {
        assert_eq!(accepted("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
