//! A protocol whose bytes go in WebSocket messages: SPDY, since `kubectl` 1.31, to come through what knows WebSocket only.

use bytes::BytesMut;
use quorate_proto::{error::Refusal, rpc::Answer};

use super::{
    Heard, Protocol,
    websocket::{Sent, WebSocket},
};

/// A protocol within messages, whose borders mean nothing.
#[derive(Default)]
pub(super) struct Wrapped<P> {
    websocket: WebSocket,
    protocol: P,
    /// What came in messages, and is not understood yet.
    from: BytesMut,
}

impl<P: Protocol> Wrapped<P> {
    /// Has the protocol do something, and sends what it writes.
    fn wrap<T>(&mut self, to: &mut BytesMut, with: impl FnOnce(&mut P, &mut BytesMut, &mut BytesMut) -> T) -> T {
        let mut written = BytesMut::new();
        let done = with(&mut self.protocol, &mut self.from, &mut written);
        if !written.is_empty() {
            WebSocket::message(&[&written], to);
        }
        done
    }
}

impl<P: Protocol> Protocol for Wrapped<P> {
    fn hear(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Heard>, Refusal> {
        loop {
            let heard = self.wrap(to, |protocol, from, to| protocol.hear(from, to))?;
            if heard.is_some() {
                return Ok(heard);
            }
            match self.websocket.next(from, to)? {
                Some(Sent::Piece { bytes, .. }) => self.from.extend_from_slice(&bytes),
                Some(Sent::Bye) => return Ok(Some(Heard::Bye)),
                None => return Ok(None),
            }
        }
    }

    fn tell(&mut self, connection: u32, answer: Answer, to: &mut BytesMut) {
        self.wrap(to, |protocol, _, to| protocol.tell(connection, answer, to));
    }

    fn end(&mut self, refusal: Refusal, to: &mut BytesMut) {
        self.wrap(to, |protocol, _, to| protocol.end(refusal, to));
        self.websocket.close(to);
    }

    fn ping(&self, to: &mut BytesMut) {
        WebSocket::ping(to);
    }

    fn is_over(&self) -> bool {
        self.protocol.is_over()
    }
}
