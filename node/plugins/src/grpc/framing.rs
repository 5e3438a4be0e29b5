//! Messages in the body of a call. Each has a prefix: a compression flag and a 32-bit length.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::RecvStream;

use super::status::{Code, Status, transport_failure};

/// Maximum size of a message that is received. It is the default of other implementations.
pub(super) const MAX_MESSAGE_BYTES: usize = 4 << 20;

const PREFIX_BYTES: usize = 5;

/// Decodes a protobuf message.
///
/// # Errors
/// Fails with [`Code::Internal`] if the message is malformed.
pub fn decode<M: prost::Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::new(Code::Internal, error.to_string()))
}

/// Encodes a protobuf message.
#[must_use]
pub fn encode<M: prost::Message>(message: &M) -> Bytes {
    message.encode_to_vec().into()
}

/// Prepends the prefix to a message. The receiver applies its own size limit.
pub(super) fn frame(message: &[u8]) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len())
        .map_err(|_| Status::new(Code::ResourceExhausted, "the message exceeds gRPC's limit of 4 GiB"))?;
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    framed.put_u8(0);
    framed.put_u32(length);
    framed.put_slice(message);
    Ok(framed.freeze())
}

/// Removes the first message from `buffer`. Returns `None` if it is incomplete.
pub(super) fn take_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, Status> {
    let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
    if prefix.get_u8() != 0 {
        return Err(Status::new(Code::Unimplemented, "compressed messages are not supported"));
    }
    let length = prefix.get_u32() as usize;
    if length > MAX_MESSAGE_BYTES {
        let message = format!("a message of {length} bytes exceeds the limit of {MAX_MESSAGE_BYTES} bytes");
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

/// Reads the messages of a request or a response.
pub(super) struct MessageReader {
    pub(super) body: RecvStream,
    buffer: BytesMut,
}

impl MessageReader {
    pub(super) fn new(body: RecvStream) -> Self {
        Self { body, buffer: BytesMut::new() }
    }

    /// Returns the next message, or `None` at the end of the body.
    pub(super) async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = take_message(&mut self.buffer)? {
                return Ok(Some(message));
            }
            let data = match self.body.data().await {
                Some(data) => data.map_err(|error| transport_failure(&error))?,
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Unavailable, "the stream ended inside a message")),
            };
            self.body.flow_control().release_capacity(data.len()).map_err(|error| transport_failure(&error))?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn prefix_alone_decides_whether_a_message_is_accepted() {
        let take = |prefix: [u8; 5]| take_message(&mut BytesMut::from(&prefix[..])).map_err(|status| status.code);
        assert_eq!(take([0, 0, 0, 0, 0]), Ok(Some(Bytes::new())));
        assert_eq!(take([0, 0, 0x40, 0, 0]), Ok(None));
        assert_eq!(take([0, 0, 0x40, 0, 1]), Err(Code::ResourceExhausted));
        assert_eq!(take([1, 0, 0, 0, 0]), Err(Code::Unimplemented));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn messages_survive_any_split(messages in vec(vec(any::<u8>(), 0..300), 0..6), chunk_size in 1..400_usize) {
            let body: Vec<u8> = messages.iter().flat_map(|message| frame(message).unwrap()).collect();
            let mut buffer = BytesMut::new();
            let mut received = Vec::new();
            for chunk in body.chunks(chunk_size) {
                buffer.extend_from_slice(chunk);
                while let Some(message) = take_message(&mut buffer).unwrap() {
                    received.push(message.to_vec());
                }
            }
            prop_assert_eq!(received, messages);
            prop_assert!(buffer.is_empty());
        }
    }
}
