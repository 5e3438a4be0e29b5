//! Kubernetes channel multiplexing over WebSocket. The first byte of each message is the channel
//! number.

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_proto::error::ApiError;

use super::websocket::{WebSocket, WebSocketEvent};

/// A decoded message from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ChannelMessage {
    /// Part of a message on a channel.
    Data(u8, Bytes),
    /// The client closed the connection.
    Close,
}

/// The channels of one client connection.
#[derive(Debug, Default)]
pub(super) struct ChannelCodec {
    websocket: WebSocket,
    /// Channel of the message being read.
    channel: Option<u8>,
}

impl ChannelCodec {
    /// Decodes the next message, or returns `None` if more bytes are needed.
    pub(super) fn next_message(
        &mut self,
        from: &mut BytesMut,
        to: &mut BytesMut,
    ) -> Result<Option<ChannelMessage>, ApiError> {
        loop {
            let (begins, mut bytes) = match self.websocket.next_event(from, to)? {
                Some(WebSocketEvent::Chunk { begins, bytes }) => (begins, bytes),
                Some(WebSocketEvent::Close) => return Ok(Some(ChannelMessage::Close)),
                None => return Ok(None),
            };
            if begins {
                self.channel = Some(bytes.get_u8());
            }
            if let Some(channel) = self.channel.filter(|_| !bytes.is_empty()) {
                return Ok(Some(ChannelMessage::Data(channel, bytes)));
            }
        }
    }

    /// Sends bytes on a channel.
    pub(super) fn send(channel: u8, bytes: &[u8], to: &mut BytesMut) {
        WebSocket::message(&[&[channel], bytes], to);
    }

    /// Sends a keepalive ping.
    pub(super) fn ping(to: &mut BytesMut) {
        WebSocket::ping(to);
    }

    /// Closes the WebSocket.
    pub(super) fn close(&mut self, to: &mut BytesMut) {
        self.websocket.close(to);
    }
}
