//! Processes over SPDY: `kubectl` before 1.30.
//!
//! Invariant: nothing is begun before the client has opened all streams that it wants, or it would miss what is said on them.

use std::collections::BTreeMap;

use bytes::BytesMut;
use quorate_proto::{
    error::Refusal,
    rpc::{
        Answer,
        streaming::{Input, Purpose},
    },
};

use super::{ERROR, Hearing, ONLY, RESIZE, STDERR, STDIN, STDOUT, told};
use crate::rest::{
    status::cut,
    streaming::{
        Heard, Protocol,
        spdy::{self, Frame, Spdy},
        wrong,
    },
};

/// Which channel a stream is for, by its header `streamtype`.
const CHANNELS: [(&str, u8); 5] =
    [("stdin", STDIN), ("stdout", STDOUT), ("stderr", STDERR), ("error", ERROR), ("resize", RESIZE)];

/// A process whose client speaks on streams.
pub(crate) struct OverSpdy {
    spdy: Spdy,
    /// What is wanted, until it is begun.
    purpose: Option<Purpose>,
    /// The channels without which it is not begun.
    needed: Vec<u8>,
    /// The streams that are open, by channel.
    open: BTreeMap<u8, u32>,
    hearing: Hearing,
    over: bool,
}

impl OverSpdy {
    /// `wanted` says of a `streamtype` whether the client wants it.
    pub(crate) fn new(purpose: Purpose, wanted: impl Fn(&str) -> bool) -> Self {
        let needed = CHANNELS.iter().filter(|(name, channel)| match *channel {
            ERROR => true,
            // Older versions have none.
            RESIZE => false,
            _ => wanted(name),
        });
        Self {
            spdy: Spdy::default(),
            purpose: Some(purpose),
            needed: needed.map(|(_, channel)| *channel).collect(),
            open: BTreeMap::new(),
            hearing: Hearing::default(),
            over: false,
        }
    }

    fn opened(&mut self, stream: u32, headers: &BTreeMap<String, String>) -> Result<Option<Heard>, Refusal> {
        let name = headers.get("streamtype").map_or("", String::as_str);
        let meant = CHANNELS.iter().find(|(known, channel)| *known == name && !self.open.contains_key(channel));
        let Some((_, channel)) = meant else {
            return Err(wrong(format!("the client opened a stream `{}` too many", cut(name))));
        };
        self.open.insert(*channel, stream);
        let complete = self.needed.iter().all(|channel| self.open.contains_key(channel));
        Ok(self.purpose.take_if(|_| complete).map(|purpose| Heard::Connect(ONLY, purpose)))
    }

    /// The channel that a stream is for.
    fn channel(&self, stream: u32) -> Result<u8, Refusal> {
        let found = self.open.iter().find(|(_, open)| **open == stream).map(|(channel, _)| *channel);
        found
            .filter(|_| self.purpose.is_none())
            .ok_or_else(|| wrong("the client spoke before it had opened all streams that it asked for"))
    }
}

impl Protocol for OverSpdy {
    fn hear(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Heard>, Refusal> {
        while let Some(frame) = self.spdy.next(from, to)? {
            let input = match frame {
                Frame::Open(stream, headers) => {
                    let heard = self.opened(stream, &headers)?;
                    self.spdy.reply(stream, to);
                    if heard.is_some() {
                        return Ok(heard);
                    }
                    None
                }
                Frame::Data(stream, bytes) => {
                    let channel = self.channel(stream)?;
                    self.hearing.hear(channel, bytes)?
                }
                Frame::End(stream) => (self.channel(stream)? == STDIN).then_some(Input::End),
                Frame::Reset(_) | Frame::Away => return Ok(Some(Heard::Bye)),
            };
            if let Some(input) = input {
                return Ok(Some(Heard::Said(ONLY, input)));
            }
        }
        Ok(None)
    }

    fn tell(&mut self, _: u32, answer: Answer, to: &mut BytesMut) {
        let (channel, bytes, ends) = told(answer);
        if let Some(stream) = self.open.get(&channel) {
            spdy::say(*stream, &bytes, to);
        }
        if ends {
            for stream in self.open.values() {
                spdy::end(*stream, to);
            }
            self.over = true;
        }
    }

    fn end(&mut self, refusal: Refusal, to: &mut BytesMut) {
        self.tell(ONLY, Answer::Refused(refusal), to);
        spdy::away(to);
    }

    fn ping(&self, to: &mut BytesMut) {
        spdy::ping(to);
    }

    fn is_over(&self) -> bool {
        self.over
    }
}
