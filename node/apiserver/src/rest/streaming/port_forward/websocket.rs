//! Ports over WebSocket: the libraries for Python and Rust. Each port that the request names has one connection, and two channels.

use std::collections::BTreeSet;

use bytes::BytesMut;
use quorate_proto::{
    error::Refusal,
    rpc::{
        Answer,
        streaming::{Input, Purpose},
    },
};

use super::told;
use crate::rest::streaming::{
    Heard, Protocol,
    channels::{Channels, Spoken},
    wrong,
};

/// Ports whose client speaks on channels.
pub(crate) struct OverWebSocket {
    channels: Channels,
    /// Those that are yet to be connected, the first one last, each with its channel. The next channel is for what goes wrong.
    waiting: Vec<(u8, u16)>,
    /// The channels of those that are.
    open: BTreeSet<u8>,
}

impl OverWebSocket {
    /// `None` if there are more ports than channels for them, or none at all.
    pub(crate) fn new(ports: &[u16]) -> Option<Self> {
        let channel = |(index, port): (usize, &u16)| Some((u8::try_from(2 * index).ok()?, *port));
        let waiting: Vec<_> = ports.iter().enumerate().rev().map(channel).collect::<Option<_>>()?;
        (!waiting.is_empty()).then(|| Self { channels: Channels::default(), waiting, open: BTreeSet::new() })
    }

    /// Ends a connection, and everything with the last one: there is no other way to say it.
    fn close(&mut self, channel: u8, to: &mut BytesMut) {
        self.open.remove(&channel);
        if self.is_over() {
            self.channels.close(to);
        }
    }
}

impl Protocol for OverWebSocket {
    fn hear(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Heard>, Refusal> {
        if let Some((channel, port)) = self.waiting.pop() {
            for channel in [channel, channel + 1] {
                Channels::say(channel, &port.to_le_bytes(), to);
            }
            self.open.insert(channel);
            return Ok(Some(Heard::Connect(channel.into(), Purpose::Port(port))));
        }
        match self.channels.next(from, to)? {
            Some(Spoken::On(channel, _)) if channel % 2 == 1 => {
                Err(wrong(format!("the client spoke on channel {channel}, which is not for it to speak on")))
            }
            Some(Spoken::On(channel, bytes)) => Ok(Some(Heard::Said(channel.into(), Input::Data(bytes)))),
            Some(Spoken::Bye) => Ok(Some(Heard::Bye)),
            None => Ok(None),
        }
    }

    fn tell(&mut self, connection: u32, answer: Answer, to: &mut BytesMut) {
        let Some(channel) = u8::try_from(connection).ok().filter(|channel| self.open.contains(channel)) else { return };
        match answer {
            Answer::Data(bytes) => Channels::say(channel, &bytes, to),
            Answer::Refused(refusal) => {
                Channels::say(channel + 1, told(refusal).as_bytes(), to);
                self.close(channel, to);
            }
            _ => self.close(channel, to),
        }
    }

    fn end(&mut self, refusal: Refusal, to: &mut BytesMut) {
        self.waiting.clear();
        for channel in self.open.clone() {
            self.tell(channel.into(), Answer::Refused(refusal.clone()), to);
        }
    }

    fn ping(&self, to: &mut BytesMut) {
        Channels::ping(to);
    }

    fn is_over(&self) -> bool {
        self.waiting.is_empty() && self.open.is_empty()
    }
}
