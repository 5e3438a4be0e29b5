//! The download of one blob, as a reader that resumes where a connection failed.
//!
//! It does not verify the content. Its consumer checks the size and the digest.

use std::io::{self, Read};

use bytes::{Buf as _, Bytes};
use hyper::{StatusCode, header::CONTENT_LENGTH};
use quorate_image::manifest::Descriptor;

use crate::{
    client::Answer,
    error::{PullError, RequestError},
    registry::Session,
    retry,
};

/// A response whose body is being read.
struct Body {
    answer: Answer,
    /// The offset in the blob of the body's next byte.
    position: u64,
}

pub(crate) struct Download<'a> {
    session: &'a Session,
    blob: &'a Descriptor,
    on_bytes: &'a dyn Fn(u64),
    body: Option<Body>,
    /// The bytes that have been received but not yet read.
    chunk: Bytes,
    /// Number of bytes received, each counted once.
    received: u64,
    retries: u32,
    /// Whether to ask for only the rest. Some storage services reject a range.
    uses_ranges: bool,
    failure: Option<RequestError>,
}

impl<'a> Download<'a> {
    /// Prepares a download, which starts at `offset` with the first read. `on_bytes` gets the length of each chunk.
    pub(crate) fn new(session: &'a Session, blob: &'a Descriptor, offset: u64, on_bytes: &'a dyn Fn(u64)) -> Self {
        Self {
            session,
            blob,
            on_bytes,
            body: None,
            chunk: Bytes::new(),
            received: offset,
            retries: 0,
            uses_ranges: true,
            failure: None,
        }
    }

    /// Returns the error with which a read failed, if any did.
    pub(crate) fn finish(self) -> Result<(), PullError> {
        self.failure.map_or(Ok(()), |source| Err(PullError::Blob { digest: self.blob.digest.to_string(), source }))
    }

    /// Returns the next bytes of the blob, and retries if that can help.
    fn next_chunk(&mut self) -> Result<Bytes, RequestError> {
        loop {
            match self.receive() {
                Ok(chunk) if chunk.is_empty() => {}
                Ok(chunk) => {
                    self.received += chunk.len() as u64;
                    self.retries = 0;
                    (self.on_bytes)(chunk.len() as u64);
                    return Ok(chunk);
                }
                Err(error) => {
                    let delay = retry::delay(self.retries, self.session.timeouts.retry, &error);
                    let Some(delay) = delay.filter(|_| self.prepare_retry(&error)) else { return Err(error) };
                    self.retries += 1;
                    self.session.sleep(delay)?;
                }
            }
        }
    }

    /// Returns whether another request can succeed, and changes what it should do differently.
    fn prepare_retry(&mut self, error: &RequestError) -> bool {
        match error {
            // A token can expire while earlier layers are downloaded, and not every server then challenges.
            _ if error.is_refusal() => self.session.forget_credentials(),
            RequestError::Unexpected(_) if self.uses_ranges && self.received > 0 => self.uses_ranges = false,
            RequestError::Connect { .. }
            | RequestError::Interrupted(_)
            | RequestError::Server(_)
            | RequestError::TokenServer(_)
            | RequestError::RateLimited(_) => {}
            _ => return false,
        }
        true
    }

    /// Returns the new part of the next chunk. It is empty while a server repeats what it has sent.
    fn receive(&mut self) -> Result<Bytes, RequestError> {
        let mut body = match self.body.take() {
            Some(body) => body,
            None => self.open()?,
        };
        let ended = || RequestError::Interrupted(format!("the blob ended before its size of {} bytes", self.blob.size));
        let mut chunk = self.session.wait(body.answer.next_chunk())??.ok_or_else(ended)?;
        let repeated = (self.received - body.position).min(chunk.len() as u64);
        body.position += chunk.len() as u64;
        chunk.advance(repeated as usize);
        self.body = Some(body);
        Ok(chunk)
    }

    fn open(&mut self) -> Result<Body, RequestError> {
        let offset = if self.uses_ranges { self.received } else { 0 };
        let answer = self.session.blob(self.blob.digest, offset)?;
        let position = if answer.status == StatusCode::PARTIAL_CONTENT { offset } else { 0 };
        let expected = self.blob.size - position;
        let declared = answer.header(CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
        // The length is not quoted, because the response may be that of a private service.
        if declared.is_some_and(|length| length != expected) {
            return Err(RequestError::Unexpected(format!("not the {expected} bytes that the manifest implies")));
        }
        Ok(Body { answer, position })
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && self.received < self.blob.size {
            match self.next_chunk() {
                Ok(chunk) => self.chunk = chunk,
                Err(error) => {
                    self.failure = Some(error);
                    return Err(io::Error::other("the download failed"));
                }
            }
        }
        let count = self.chunk.len().min(buffer.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
