//! DNS over QUIC (RFC 9250). The daemon owns the connection and passes in one stream at a time.
//!
//! Each stream carries one query and its response, so a connection may send any number of queries.
//!
//! Invariant: message IDs are 0 in both directions (RFC 9250 §4.2.1). A stream that violates the
//! protocol gets no response, and its error requires closing the connection.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::future::BoxFuture;
use thiserror::Error;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::timeout,
};

pub use crate::framing::FrameError;
use crate::{framing, message::Transport, responder::Responder};

/// Connection close code for a protocol violation by the peer (RFC 9250 §8.4).
pub const DOQ_PROTOCOL_ERROR: u32 = 2;
/// Timeout for receiving a complete query, and for writing the response.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// Failure to serve a stream.
#[derive(Debug, Error)]
pub enum DoqError {
    /// The stream does not contain a correctly framed message.
    #[error("failed to read the DNS query from the stream")]
    Frame(#[from] FrameError),
    /// The stream ended before the start of a query.
    #[error("the stream ended before a query")]
    Ended,
    /// More data follows the query.
    #[error("more than one query on a stream")]
    Trailing,
    /// The message ID is not 0.
    #[error("the query has ID {0}, expected 0")]
    Id(u16),
    /// The message is a response.
    #[error("expected a query, received a response")]
    NotAQuery,
    /// Reading the query or writing the response timed out.
    #[error("timed out after {} seconds", STREAM_TIMEOUT.as_secs())]
    Timeout,
    /// Writing the response failed.
    #[error("failed to send the DNS response")]
    Send(#[source] io::Error),
}

impl DoqError {
    /// Returns the code with which to close the connection, or `None` if only this stream failed.
    #[must_use]
    pub const fn close_code(&self) -> Option<u32> {
        match self {
            Self::Frame(FrameError::Io(_)) | Self::Timeout | Self::Send(_) => None,
            Self::Frame(_) | Self::Ended | Self::Trailing | Self::Id(_) | Self::NotAQuery => Some(DOQ_PROTOCOL_ERROR),
        }
    }
}

/// Serves the query on one stream.
///
/// # Errors
/// Fails if the query is missing or incorrectly framed. [`DoqError::close_code`] indicates whether
/// to close the connection.
pub fn serve<'a>(
    responder: &'a Responder,
    mut send: Box<dyn AsyncWrite + Send + Unpin + 'a>,
    mut receive: Box<dyn AsyncRead + Send + Unpin + 'a>,
    source: SocketAddr,
) -> BoxFuture<'a, Result<(), DoqError>> {
    Box::pin(async move {
        let query = timeout(STREAM_TIMEOUT, read_query(&mut receive)).await.map_err(|_| DoqError::Timeout)??;
        let response = responder.handle_message(&query, Transport::Quic, source).await.ok_or(DoqError::NotAQuery)?;
        let send = async {
            framing::write(&mut send, &response).await?;
            send.shutdown().await
        };
        timeout(STREAM_TIMEOUT, send).await.map_err(|_| DoqError::Timeout)?.map_err(DoqError::Send)
    })
}

/// Reads one query and the end of the stream, which the client must send together (RFC 9250 §4.2).
async fn read_query(receive: &mut (impl AsyncRead + Unpin)) -> Result<bytes::Bytes, DoqError> {
    let query = framing::read(receive).await?.ok_or(DoqError::Ended)?;
    let more = receive.read(&mut [0]).await.map_err(FrameError::Io)?;
    if more > 0 {
        return Err(DoqError::Trailing);
    }
    match u16::from_be_bytes([query[0], query[1]]) {
        0 => Ok(query),
        id => Err(DoqError::Id(id)),
    }
}

#[cfg(test)]
mod tests;
