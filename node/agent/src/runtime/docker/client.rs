//! Docker Engine API client: connections, version negotiation, events and uploads.

mod api_version;
mod connection;
mod events;
pub(crate) mod upload_stream;
