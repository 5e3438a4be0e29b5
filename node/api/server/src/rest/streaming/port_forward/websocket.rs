//! Port forwarding over WebSocket, as used by the Python and Rust client libraries.
//!
//! Each port in the request gets one connection and two channels.

use std::collections::BTreeSet;

use bytes::BytesMut;
use quorate_proto::{
    error::ApiError,
    rpc::{
        Response,
        streaming::{Input, StreamKind},
    },
};

use super::error_message;
use crate::rest::streaming::{
    ClientMessage, StreamProtocol,
    channels::{ChannelCodec, ChannelMessage},
    protocol_error,
    websocket::{MessageEncoding, WebSocket},
};

/// A WebSocket port forwarding session.
pub(crate) struct WebSocketPortForward {
    channels: ChannelCodec,
    /// Ports still to connect, in reverse order, each with its data channel. The following channel
    /// carries errors.
    waiting: Vec<(u8, u16)>,
    /// Data channels of the open connections.
    open: BTreeSet<u8>,
}

impl WebSocketPortForward {
    /// Returns `None` if there are no ports, or more than the channel numbers allow.
    pub(crate) fn new(ports: &[u16], encoding: MessageEncoding) -> Option<Self> {
        let channels = ChannelCodec::new(encoding);
        let channel = |(index, port): (usize, &u16)| {
            let data_channel = u8::try_from(2 * index).ok().filter(|number| *number < channels.last_channel())?;
            Some((data_channel, *port))
        };
        let waiting: Vec<_> = ports.iter().enumerate().rev().map(channel).collect::<Option<_>>()?;
        (!waiting.is_empty()).then(|| Self { channels, waiting, open: BTreeSet::new() })
    }

    /// Closes a connection. The protocol has no per-channel close, so the WebSocket closes with the
    /// last one.
    fn close(&mut self, channel: u8, to: &mut BytesMut) {
        self.open.remove(&channel);
        if self.is_finished() {
            self.channels.close(to);
        }
    }
}

impl StreamProtocol for WebSocketPortForward {
    fn decode(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<ClientMessage>, ApiError> {
        if let Some((channel, port)) = self.waiting.pop() {
            for channel in [channel, channel + 1] {
                self.channels.send(channel, &port.to_le_bytes(), to);
            }
            self.open.insert(channel);
            return Ok(Some(ClientMessage::Connect(channel.into(), StreamKind::Port(port))));
        }
        match self.channels.next_message(from, to)? {
            Some(ChannelMessage::Data(channel, _)) if channel % 2 == 1 => {
                Err(protocol_error(format!("the client wrote to channel {channel}, which is not writable")))
            }
            Some(ChannelMessage::Data(channel, bytes)) => {
                Ok(Some(ClientMessage::Input(channel.into(), Input::Data(bytes))))
            }
            Some(ChannelMessage::Close) => Ok(Some(ClientMessage::Disconnect)),
            None => Ok(None),
        }
    }

    fn encode(&mut self, connection: u32, response: Response, to: &mut BytesMut) {
        let Some(channel) = u8::try_from(connection).ok().filter(|channel| self.open.contains(channel)) else { return };
        match response {
            Response::Data(bytes) => self.channels.send(channel, &bytes, to),
            Response::Error(error) => {
                self.channels.send(channel + 1, error_message(error).as_bytes(), to);
                self.close(channel, to);
            }
            _ => self.close(channel, to),
        }
    }

    fn abort(&mut self, error: ApiError, to: &mut BytesMut) {
        self.waiting.clear();
        for channel in self.open.clone() {
            self.encode(channel.into(), Response::Error(error.clone()), to);
        }
    }

    fn ping(&self, to: &mut BytesMut) {
        WebSocket::ping(to);
    }

    fn record_len(&self, output: &[u8]) -> usize {
        WebSocket::first_frame_len(output)
    }

    fn is_finished(&self) -> bool {
        self.waiting.is_empty() && self.open.is_empty()
    }
}
