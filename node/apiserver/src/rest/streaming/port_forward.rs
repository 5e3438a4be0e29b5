//! Ports of a pod, as clients of Kubernetes connect with them: beside each connection, a second one says why it failed.
//!
//! Invariant: a connection fails alone. But `kubectl` gives up all if it is told why one did, so that is said only of what was never reached.

mod spdy;
mod websocket;

use quorate_proto::error::Refusal;
use serde_json::Value;

pub(crate) use self::{spdy::OverSpdy, websocket::OverWebSocket};
use crate::rest::status::Failure;

/// Why a connection failed, in one line.
fn told(refusal: Refusal) -> String {
    Failure::from(refusal).status().get("message").and_then(Value::as_str).unwrap_or_default().to_owned()
}
