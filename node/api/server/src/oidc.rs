//! OpenID Connect: verification of ID tokens, and a client of the identity provider.
//!
//! Members verify tokens with the keys in their snapshot, so no request waits for the provider
//! unless its token has an unknown key. The CLI and the dashboard share the client, which speaks
//! discovery, the device flow and the authorization code flow. See
//! `docs/decisions/0023-openid-connect.md`.
//!
//! Invariant: text that the provider or a token supplies leaves this module only through
//! `printable`, except for verified user and group names.

pub(crate) mod claims;
pub(crate) mod code_flow;
mod device_flow;
mod error;
pub(crate) mod jwt;
pub(crate) mod keys;
mod provider;
pub(crate) mod rate_limit;
mod redirect_listener;
pub(crate) mod stored;
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use self::error::{TokenError, printable};
pub use self::{
    code_flow::CodeAuthorization,
    device_flow::{DeviceAuthorization, DeviceGrant, PollOutcome, Tokens},
    error::ProviderError,
    jwt::MAX_TOKEN_SIZE,
    provider::{Dialer, Metadata, Provider},
    redirect_listener::RedirectListener,
};
