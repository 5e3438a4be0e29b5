//! Kubernetes channel multiplexing over WebSocket. The first byte of each message is the channel
//! number. In the base64 subprotocols it is a digit, and the rest of the message is encoded.

use bytes::{Buf as _, Bytes, BytesMut};
use data_encoding::BASE64;
use quorate_proto::error::ApiError;

use super::{
    protocol_error,
    websocket::{MessageEncoding, WebSocket, WebSocketEvent},
};

/// The character that stands for channel 0 in a text message.
const FIRST_TEXT_CHANNEL: u8 = b'0';

/// Number of base64 characters that are decoded together.
const BASE64_GROUP: usize = 4;

/// A decoded message from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ChannelMessage {
    /// Part of a message on a channel.
    Data(u8, Bytes),
    /// The client closed the connection.
    Close,
}

/// The channels of one client connection.
#[derive(Debug)]
pub(super) struct ChannelCodec {
    websocket: WebSocket,
    /// Channel of the message being read.
    channel: Option<u8>,
    encoding: MessageEncoding,
    /// The incomplete base64 group at the end of the last chunk.
    undecoded: Vec<u8>,
}

impl ChannelCodec {
    pub(super) fn new(encoding: MessageEncoding) -> Self {
        Self { websocket: WebSocket::default(), channel: None, encoding, undecoded: Vec::new() }
    }

    /// Returns the highest channel number that a message can have.
    pub(super) const fn last_channel(&self) -> u8 {
        match self.encoding {
            MessageEncoding::Binary => u8::MAX,
            // The number must be one byte of UTF-8.
            MessageEncoding::Base64 => 0x7f - FIRST_TEXT_CHANNEL,
        }
    }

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
                if !self.undecoded.is_empty() {
                    return Err(protocol_error("received a base64 message whose length is not a multiple of 4"));
                }
                self.channel = Some(match self.encoding {
                    MessageEncoding::Binary => bytes.get_u8(),
                    MessageEncoding::Base64 => bytes.get_u8().wrapping_sub(FIRST_TEXT_CHANNEL),
                });
            }
            if self.encoding == MessageEncoding::Base64 {
                bytes = self.decode_base64(&bytes)?;
            }
            if let Some(channel) = self.channel.filter(|_| !bytes.is_empty()) {
                return Ok(Some(ChannelMessage::Data(channel, bytes)));
            }
        }
    }

    /// Decodes the complete groups of a chunk, and keeps the rest for the next one.
    fn decode_base64(&mut self, chunk: &[u8]) -> Result<Bytes, ApiError> {
        // Some encoders wrap lines, and the kubelet accepts that.
        self.undecoded.extend(chunk.iter().copied().filter(|byte| !matches!(*byte, b'\r' | b'\n')));
        let complete = self.undecoded.len() - self.undecoded.len() % BASE64_GROUP;
        let decoded = BASE64
            .decode(&self.undecoded[..complete])
            .map_err(|error| protocol_error(format!("received a message that is not valid base64: {error}")))?;
        self.undecoded.drain(..complete);
        Ok(decoded.into())
    }

    /// Sends bytes on a channel, which must not exceed [`Self::last_channel`].
    pub(super) fn send(&self, channel: u8, bytes: &[u8], to: &mut BytesMut) {
        match self.encoding {
            MessageEncoding::Binary => WebSocket::message(&[&[channel], bytes], to),
            MessageEncoding::Base64 => {
                let mut text = String::from(char::from(FIRST_TEXT_CHANNEL + channel));
                BASE64.encode_append(bytes, &mut text);
                WebSocket::text(text.as_bytes(), to);
            }
        }
    }

    /// Closes the WebSocket.
    pub(super) fn close(&mut self, to: &mut BytesMut) {
        self.websocket.close(to);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes text messages that arrive in chunks of `size`. Returns the bytes of channel 0.
    fn decode(messages: &[&str], size: usize) -> Result<Vec<u8>, ApiError> {
        let mut frames = Vec::new();
        for message in messages {
            frames.extend_from_slice(&[0x81, 0x80 | u8::try_from(message.len()).unwrap(), 0, 0, 0, 0]);
            frames.extend_from_slice(message.as_bytes());
        }
        let mut codec = ChannelCodec::new(MessageEncoding::Base64);
        let (mut from, mut to, mut decoded) = (BytesMut::new(), BytesMut::new(), Vec::new());
        for chunk in frames.chunks(size) {
            from.extend_from_slice(chunk);
            while let Some(ChannelMessage::Data(0, bytes)) = codec.next_message(&mut from, &mut to)? {
                decoded.extend_from_slice(&bytes);
            }
        }
        Ok(decoded)
    }

    proptest! {
        #[test]
        fn base64_decodes_with_any_chunk_size(bytes in prop::collection::vec(any::<u8>(), 0..80), size in 1_usize..20) {
            let message = format!("0{}\n", BASE64.encode(&bytes));
            prop_assert_eq!(decode(&[message.as_str(); 2], size).unwrap(), bytes.repeat(2));
        }
    }

    #[test]
    fn invalid_base64_is_rejected() {
        assert!(decode(&["0a*b="], 99).unwrap_err().because.contains("not valid base64"));
        assert!(decode(&["0aGk", "0aGk="], 99).unwrap_err().because.contains("multiple of 4"));
    }
}
