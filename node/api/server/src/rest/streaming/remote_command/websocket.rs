//! Remote commands over WebSocket, as used by newer `kubectl` versions and the Python and Rust
//! client libraries.

use bytes::BytesMut;
use quorate_proto::{
    error::ApiError,
    rpc::{
        Response,
        streaming::{Input, StreamKind},
    },
};
use serde_json::Value;

use super::{CONNECTION_ID, InputDecoder, STDERR, STDIN, STDOUT, encode_output};
use crate::rest::{
    query::Query,
    streaming::{
        ClientMessage, StreamProtocol,
        channels::{ChannelCodec, ChannelMessage},
        websocket::{MessageEncoding, WebSocket},
    },
};

/// The channel on which a client half-closes another channel, since `v5`.
const CLOSE_CHANNEL: u8 = 255;

/// A WebSocket remote command session.
pub(crate) struct WebSocketRemoteCommand {
    channels: ChannelCodec,
    /// The requested operation, until it is started.
    purpose: Option<StreamKind>,
    decoder: InputDecoder,
    /// The output channel that the client did not request.
    discarded: Option<u8>,
    /// Whether the session ends with a `Status`. Before `v4`, only a failure is reported, as text.
    sends_status: bool,
    finished: bool,
}

impl WebSocketRemoteCommand {
    pub(crate) fn new(purpose: StreamKind, query: &Query, encoding: MessageEncoding, sends_status: bool) -> Self {
        let discarded = match (query.flag("stdout"), query.flag("stderr")) {
            // A terminal has only one output.
            _ if query.flag("tty") => None,
            (true, false) => Some(STDERR),
            (false, true) => Some(STDOUT),
            // A client that names neither gets both.
            (true, true) | (false, false) => None,
        };
        Self {
            channels: ChannelCodec::new(encoding),
            purpose: Some(purpose),
            decoder: InputDecoder::default(),
            discarded,
            sends_status,
            finished: false,
        }
    }
}

impl StreamProtocol for WebSocketRemoteCommand {
    fn decode(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<ClientMessage>, ApiError> {
        if let Some(purpose) = self.purpose.take() {
            return Ok(Some(ClientMessage::Connect(CONNECTION_ID, purpose)));
        }
        while let Some(message) = self.channels.next_message(from, to)? {
            let input = match message {
                ChannelMessage::Data(CLOSE_CHANNEL, ended) => (*ended == [STDIN]).then_some(Input::End),
                ChannelMessage::Data(channel, bytes) => self.decoder.decode(channel, bytes)?,
                ChannelMessage::Close => return Ok(Some(ClientMessage::Disconnect)),
            };
            if let Some(input) = input {
                return Ok(Some(ClientMessage::Input(CONNECTION_ID, input)));
            }
        }
        Ok(None)
    }

    fn encode(&mut self, _: u32, response: Response, to: &mut BytesMut) {
        let (channel, bytes, ends) = encode_output(response);
        if self.discarded == Some(channel) {
            return;
        }
        if self.sends_status || !ends {
            self.channels.send(channel, &bytes, to);
        } else if let Some(failure) = serde_json::from_slice::<Value>(&bytes).unwrap_or_default()["message"].as_str() {
            self.channels.send(channel, failure.as_bytes(), to);
        }
        if ends {
            self.channels.close(to);
            self.finished = true;
        }
    }

    fn abort(&mut self, error: ApiError, to: &mut BytesMut) {
        self.encode(CONNECTION_ID, Response::Error(error), to);
    }

    fn ping(&self, to: &mut BytesMut) {
        WebSocket::ping(to);
    }

    fn record_len(&self, output: &[u8]) -> usize {
        WebSocket::first_frame_len(output)
    }

    fn is_finished(&self) -> bool {
        self.finished
    }
}
