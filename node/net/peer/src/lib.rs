//! Peer transport interface: framed streams between nodes, opened by node ID.
//!
//! The daemon implements it over the QUIC mesh, and the simulator implements it in memory. The
//! first frame of every stream is a [`StreamHeader`] that states its purpose. The accepting node
//! authorizes the stream.
//!
//! Invariant: callers identify peers by node ID, never by address.

pub mod api_call;
mod transport;

pub use transport::{
    ConnectionClass, LinkError, PeerAddresses, PeerTransport, Reader, StreamHeader, StreamPriority, Upstream, Writer,
    call, call_bytes, describe_error, open, open_request, receive, receive_body, receive_bytes, receive_length, send,
    send_bytes, send_frame, skip_body,
};
