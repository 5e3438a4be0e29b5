//! The client for a context.

use std::path::Path;

use quorate_args::Global;
use quorate_client::{
    client::Client,
    config::Context,
    transport::{self, Credential},
};
use quorate_proto::error::ApiError;

use crate::login::Login;

/// Creates a client with the login or the certificate of a context.
pub(crate) fn context_client(
    global: &Global,
    contexts: &Path,
    name: &str,
    context: &Context,
    endpoints: &[String],
) -> Result<Client, ApiError> {
    match Login::of(contexts, name, context, endpoints)? {
        Some(login) => transport::client_with(Some(Credential::Login(login)), endpoints, global.request_timeout),
        None => transport::client(Some(context), endpoints, global.request_timeout),
    }
}
