//! Kubernetes' channels in a WebSocket: the first byte of a message says on which one the others are.

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_proto::error::Refusal;

use super::websocket::{Sent, WebSocket};

/// What a client says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Spoken {
    /// Bytes on a channel, some of a message.
    On(u8, Bytes),
    /// It goes.
    Bye,
}

/// The channels of a connection with a client.
#[derive(Debug, Default)]
pub(super) struct Channels {
    websocket: WebSocket,
    /// That of the message that is being read.
    channel: Option<u8>,
}

impl Channels {
    /// What comes next; `None` if that is not there yet.
    pub(super) fn next(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Spoken>, Refusal> {
        loop {
            let (begins, mut bytes) = match self.websocket.next(from, to)? {
                Some(Sent::Piece { begins, bytes }) => (begins, bytes),
                Some(Sent::Bye) => return Ok(Some(Spoken::Bye)),
                None => return Ok(None),
            };
            if begins {
                self.channel = Some(bytes.get_u8());
            }
            if let Some(channel) = self.channel.filter(|_| !bytes.is_empty()) {
                return Ok(Some(Spoken::On(channel, bytes)));
            }
        }
    }

    /// Says something on a channel.
    pub(super) fn say(channel: u8, bytes: &[u8], to: &mut BytesMut) {
        WebSocket::message(&[&[channel], bytes], to);
    }

    /// Asks whether the client is still there.
    pub(super) fn ping(to: &mut BytesMut) {
        WebSocket::ping(to);
    }

    /// Says that nothing follows.
    pub(super) fn close(&mut self, to: &mut BytesMut) {
        self.websocket.close(to);
    }
}
