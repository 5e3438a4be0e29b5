//! Message framing for TCP (RFC 1035 §4.2.2) and QUIC (RFC 9250 §4.2): a two-byte length, then the
//! message.
//!
//! Invariant: the length is checked against the limit before any allocation.

use std::io;

use bytes::Bytes;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::message::MAX_QUERY_SIZE;

/// Failure to read a message from a stream.
#[derive(Debug, Error)]
pub enum FrameError {
    /// The length exceeds the limit.
    #[error("query of {0} bytes exceeds the limit of {MAX_QUERY_SIZE}")]
    TooLarge(usize),
    /// The message is shorter than a DNS header.
    #[error("query of {0} bytes is shorter than a DNS header")]
    TooShort(usize),
    /// The stream failed or ended in the middle of a message.
    #[error("stream I/O failed")]
    Io(#[source] io::Error),
}

/// Reads one message. Returns `None` if the stream ended at a message boundary.
pub(crate) async fn read(reader: &mut (impl AsyncRead + Unpin)) -> Result<Option<Bytes>, FrameError> {
    const HEADER: usize = 12;
    let mut length = [0; 2];
    match reader.read(&mut length).await.map_err(FrameError::Io)? {
        0 => return Ok(None),
        read => reader.read_exact(&mut length[read..]).await.map_err(FrameError::Io)?,
    };
    let length = usize::from(u16::from_be_bytes(length));
    if length > MAX_QUERY_SIZE {
        return Err(FrameError::TooLarge(length));
    }
    if length < HEADER {
        return Err(FrameError::TooShort(length));
    }
    let mut message = vec![0; length];
    reader.read_exact(&mut message).await.map_err(FrameError::Io)?;
    Ok(Some(message.into()))
}

/// Writes the length and the message in one call, so that they leave in one packet.
pub(crate) async fn write(writer: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut framed = Vec::with_capacity(2 + message.len());
    framed.extend(length.to_be_bytes());
    framed.extend(message);
    writer.write_all(&framed).await?;
    writer.flush().await
}
