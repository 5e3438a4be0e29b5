//! Processes over WebSocket: newer `kubectl`, and the libraries for Python and Rust.

use bytes::BytesMut;
use quorate_proto::{
    error::Refusal,
    rpc::{
        Answer,
        streaming::{Input, Purpose},
    },
};

use super::{Hearing, ONLY, STDIN, told};
use crate::rest::streaming::{
    Heard, Protocol,
    channels::{Channels, Spoken},
};

/// Where a client says which channel it has nothing more to say on: since `v5`.
const END: u8 = 255;

/// A process whose client speaks on channels.
pub(crate) struct OverWebSocket {
    channels: Channels,
    /// What is wanted, until it is begun.
    purpose: Option<Purpose>,
    hearing: Hearing,
    over: bool,
}

impl OverWebSocket {
    pub(crate) fn new(purpose: Purpose) -> Self {
        Self { channels: Channels::default(), purpose: Some(purpose), hearing: Hearing::default(), over: false }
    }
}

impl Protocol for OverWebSocket {
    fn hear(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Heard>, Refusal> {
        if let Some(purpose) = self.purpose.take() {
            return Ok(Some(Heard::Connect(ONLY, purpose)));
        }
        while let Some(spoken) = self.channels.next(from, to)? {
            let input = match spoken {
                Spoken::On(END, ended) => (*ended == [STDIN]).then_some(Input::End),
                Spoken::On(channel, bytes) => self.hearing.hear(channel, bytes)?,
                Spoken::Bye => return Ok(Some(Heard::Bye)),
            };
            if let Some(input) = input {
                return Ok(Some(Heard::Said(ONLY, input)));
            }
        }
        Ok(None)
    }

    fn tell(&mut self, _: u32, answer: Answer, to: &mut BytesMut) {
        let (channel, bytes, ends) = told(answer);
        Channels::say(channel, &bytes, to);
        if ends {
            self.channels.close(to);
            self.over = true;
        }
    }

    fn end(&mut self, refusal: Refusal, to: &mut BytesMut) {
        self.tell(ONLY, Answer::Refused(refusal), to);
    }

    fn ping(&self, to: &mut BytesMut) {
        Channels::ping(to);
    }

    fn is_over(&self) -> bool {
        self.over
    }
}
