//! Answers as HTTP has them: whole, or as they come.
//!
//! Invariant: an answer that breaks off in the middle ends its connection, so that nobody takes it for a whole one.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Response, StatusCode,
    body::Frame,
    header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE, WARNING},
};
use serde_json::Value;

use crate::rest::status::Failure;

/// An answer to a request.
pub(crate) type Reply = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// The content type of all that is about objects.
pub(crate) const JSON: &str = "application/json";

/// The most warnings that are told: some clients read no more than 100 headers.
const MAX_WARNINGS: usize = 32;

/// An answer that is there.
pub(crate) fn whole(code: StatusCode, content_type: &'static str, bytes: impl Into<Bytes>) -> Reply {
    let bytes: Bytes = bytes.into();
    reply(code, content_type, Full::new(bytes).map_err(|never| match never {}).boxed_unsync())
}

/// An answer in JSON.
pub(crate) fn json(code: StatusCode, value: &Value) -> Reply {
    whole(code, JSON, value.to_string())
}

/// An answer that comes by and by.
pub(crate) fn streamed(
    content_type: &'static str,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Reply {
    reply(StatusCode::OK, content_type, StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync())
}

/// Says what was not done.
pub(crate) fn refused(failure: &Failure) -> Reply {
    json(failure.code().0, &failure.status())
}

/// Agrees that another protocol than HTTP is spoken on this connection from now on.
pub(crate) fn switched(protocol: &str, headers: &[(&str, &str)]) -> Result<Reply, Failure> {
    let head = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
    let head = head.header(CONNECTION, "Upgrade").header(UPGRADE, protocol);
    let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
    let body = Full::<Bytes>::default().map_err(|never| match never {}).boxed_unsync();
    head.body(body).map_err(|error| Failure::bad(format!("its headers cannot be answered: {error}")))
}

/// Adds what `kubectl` prints as warnings.
pub(crate) fn warned(mut reply: Reply, warnings: &[String]) -> Reply {
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let text = warning.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, " ");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            reply.headers_mut().append(WARNING, value);
        }
    }
    reply
}

fn reply(code: StatusCode, content_type: &'static str, body: UnsyncBoxBody<Bytes, io::Error>) -> Reply {
    let mut reply = Response::new(body);
    *reply.status_mut() = code;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply
}
