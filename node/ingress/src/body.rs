//! Streamed request and response bodies. Both pass trailers through, as gRPC requires.

use std::{
    error::Error,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};

type PolledFrame = Poll<Option<Result<Frame<Bytes>, Box<dyn Error + Send + Sync>>>>;

/// The progress of a request body.
pub(crate) struct Upload {
    received: AtomicU64,
    limit: u64,
}

impl Upload {
    /// Returns the number of bytes that the client has sent.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    /// Returns whether the body has exceeded its limit.
    pub(crate) fn is_too_large(&self) -> bool {
        self.received() > self.limit
    }
}

/// A request body with a size limit. The default is empty.
#[derive(Default)]
pub(crate) struct RequestBody(Option<(Incoming, Arc<Upload>)>);

impl RequestBody {
    pub(crate) fn new(body: Incoming, limit: u64) -> Self {
        Self((!body.is_end_stream()).then(|| (body, Arc::new(Upload { received: AtomicU64::new(0), limit }))))
    }

    /// Returns the progress of the body, or `None` if it is empty.
    pub(crate) fn upload(&self) -> Option<Arc<Upload>> {
        self.0.as_ref().map(|(_, upload)| Arc::clone(upload))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        let Some((body, upload)) = &mut self.0 else { return Poll::Ready(None) };
        let Some(frame) = ready!(Pin::new(body).poll_frame(context)?) else { return Poll::Ready(None) };
        upload.received.fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Relaxed);
        Poll::Ready(Some(if upload.is_too_large() { Err("the request body is too large".into()) } else { Ok(frame) }))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

/// A response body that keeps a guard alive until the body is sent or abandoned.
pub(crate) struct ResponseBody<Guard> {
    /// The backend's body, or the proxy's own.
    pub content: Either<Incoming, Full<Bytes>>,
    pub _guard: Guard,
}

impl<Guard: Unpin> Body for ResponseBody<Guard> {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        Pin::new(&mut self.content).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
