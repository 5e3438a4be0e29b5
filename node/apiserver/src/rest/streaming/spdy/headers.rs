//! The headers of SPDY streams: all of a connection are packed as one text (zlib), which begins with a dictionary that both sides know.
//!
//! Invariant: whatever a client sends, no more is unpacked than the limit.

use std::{collections::BTreeMap, mem};

use miniz_oxide::{
    DataFormat, MZError, MZFlush, MZStatus,
    inflate::stream::{InflateState, inflate},
};
use quorate_proto::error::Refusal;

use crate::rest::streaming::wrong;

/// The most bytes of the headers of a stream, and more than the dictionary has.
const MAX_HEADERS: usize = 4 << 10;

/// What the dictionary begins with: texts with their lengths.
const WORDS: &str = "options|head|post|put|delete|trace|accept|accept-charset|accept-encoding|accept-language|\
    accept-ranges|age|allow|authorization|cache-control|connection|content-base|content-encoding|content-language|\
    content-length|content-location|content-md5|content-range|content-type|date|etag|expect|expires|from|host|\
    if-match|if-modified-since|if-none-match|if-range|if-unmodified-since|last-modified|location|max-forwards|pragma|\
    proxy-authenticate|proxy-authorization|range|referer|retry-after|server|te|trailer|transfer-encoding|upgrade|\
    user-agent|vary|via|warning|www-authenticate|method|get|status|200 OK|version|HTTP/1.1|url|public|set-cookie|\
    keep-alive|origin";

/// What it ends with.
const TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505203 \
    Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden404 \
    Not Found500 Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Aug Sept \
    Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,\
    application/xml,application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,\
    sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

/// What names the dictionary (Adler-32).
const DICTIONARY: [u8; 4] = [0xe3, 0xc6, 0xa7, 0xc2];
/// In the second byte of the packed text: the name of a dictionary follows.
const NAMED: u8 = 0x20;

/// Unpacks the headers of a connection, in the order in which they come.
pub(super) struct Headers {
    state: Box<InflateState>,
    begun: bool,
}

impl Default for Headers {
    fn default() -> Self {
        let mut headers = Self { state: InflateState::new_boxed(DataFormat::Raw), begun: false };
        let text = dictionary();
        let size = text.len() as u16;
        // A dictionary is what was unpacked before. This one comes as a block that is not packed.
        let block = [&[0_u8][..], &size.to_le_bytes(), &(!size).to_le_bytes(), &text].concat();
        let unpacked = headers.unpack(&block);
        debug_assert_eq!(unpacked, Some(text));
        headers
    }
}

impl Headers {
    /// Reads the headers of one stream.
    pub(super) fn read(&mut self, mut block: &[u8]) -> Result<BTreeMap<String, String>, Refusal> {
        if !mem::replace(&mut self.begun, true) {
            block = match block {
                [0x78, flags, name @ ..] if flags & NAMED != 0 => name.strip_prefix(&DICTIONARY),
                [0x78, _, rest @ ..] => Some(rest),
                _ => None,
            }
            .ok_or_else(|| wrong("the client packed its headers by a dictionary that SPDY/3.1 does not have"))?;
        }
        let text = self.unpack(block);
        text.as_deref().and_then(headers).ok_or_else(|| {
            wrong(format!("the client sent headers that cannot be read, or have more than {MAX_HEADERS} bytes"))
        })
    }

    /// `None` if it cannot be, or is too much.
    fn unpack(&mut self, mut block: &[u8]) -> Option<Vec<u8>> {
        let (mut text, mut size) = (vec![0; MAX_HEADERS], 0);
        loop {
            let done = inflate(&mut self.state, block, text.get_mut(size..)?, MZFlush::None);
            block = block.get(done.bytes_consumed..)?;
            size += done.bytes_written;
            match done.status {
                // That there is nothing to do is no error here.
                Ok(MZStatus::Ok) | Err(MZError::Buf) if (done.bytes_consumed, done.bytes_written) != (0, 0) => {}
                Ok(MZStatus::Ok) | Err(MZError::Buf) => break,
                _ => return None,
            }
        }
        text.truncate(size);
        (block.is_empty() && size < MAX_HEADERS).then_some(text)
    }
}

fn dictionary() -> Vec<u8> {
    let mut text = Vec::new();
    for word in WORDS.split('|') {
        put(word, &mut text);
    }
    text.extend_from_slice(TEXT.as_bytes());
    text
}

/// Adds a text with its length.
fn put(word: &str, text: &mut Vec<u8>) {
    text.extend_from_slice(&(word.len() as u32).to_be_bytes());
    text.extend_from_slice(word.as_bytes());
}

fn headers(text: &[u8]) -> Option<BTreeMap<String, String>> {
    let (count, mut rest) = text.split_first_chunk::<4>()?;
    let mut headers = BTreeMap::new();
    for _ in 0..u32::from_be_bytes(*count) {
        headers.insert(take(&mut rest)?, take(&mut rest)?);
    }
    rest.is_empty().then_some(headers)
}

/// Takes a text off that begins with its length.
fn take(rest: &mut &[u8]) -> Option<String> {
    let (length, text) = rest.split_first_chunk::<4>()?;
    let (text, behind) = text.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *rest = behind;
    String::from_utf8(text.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dictionary_is_that_of_the_draft() {
        let text = dictionary();
        let sum = text.iter().fold((1_u32, 0_u32), |(a, b), byte| {
            let a = (a + u32::from(*byte)) % 65521;
            (a, (a + b) % 65521)
        });
        assert_eq!((text.len(), ((sum.1 << 16) | sum.0).to_be_bytes()), (1423, DICTIONARY));
    }

    #[test]
    fn what_unfolds_beyond_the_limit_is_refused() {
        // Less than a kilobyte, packed by zlib from a million times the same.
        let mut packed = b"\xed\xc1\x01\x01\x00\x00\x00\x82\x20\xff\xaf\x6e\x48\x40\x01".to_vec();
        packed.push(0);
        let some = Headers::default().unpack(&packed).unwrap();
        assert!(some.iter().all(|byte| *byte == 0) && !some.is_empty());
        packed.extend([0; 900]);
        assert_eq!(Headers::default().unpack(&packed), None);
    }

    #[test]
    fn headers_that_break_off_are_none() {
        let mut text = 1_u32.to_be_bytes().to_vec();
        put("port", &mut text);
        assert_eq!(headers(&text), None);
        put("80", &mut text);
        assert_eq!(headers(&text), Some([("port".to_owned(), "80".to_owned())].into()));
        text.push(0);
        assert_eq!(headers(&text), None);
    }
}
