//! Messages of clients that have an ID token instead of a certificate, or want to obtain one.
//!
//! Such a client uses a protocol of its own. Each of its streams starts with a [`BearerHeader`].

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{codec::bounded_vec, error::ApiError};

/// A credential that is valid for whoever presents it. Hidden from `Debug` output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BearerToken(pub String);

impl fmt::Debug for BearerToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("…")
    }
}

/// The first frame of a stream of a client without a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BearerHeader {
    /// Authenticates the [`super::Request`] that follows. The stream continues as any client's does.
    Request(BearerToken),
    /// Asks how to log in. Response: [`LoginResponse::Settings`] or [`LoginResponse::SettingsWithSecret`].
    DescribeLogin,
    /// Asks whom an ID token identifies. Response: [`LoginResponse::User`].
    WhoAmI(BearerToken),
}

/// The response to a [`BearerHeader`] that no request follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginResponse {
    /// The request failed.
    Error(ApiError),
    /// The way to log in.
    Settings(LoginSettings),
    /// The user of an ID token.
    User {
        /// The name that bindings refer to.
        name: String,
        /// The user's groups.
        #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
        groups: Vec<String>,
    },
    /// Replaces [`Self::Settings`] if the provider demands a client secret.
    SettingsWithSecret {
        /// The way to log in.
        settings: LoginSettings,
        /// The secret of a native app, which is not confidential (RFC 8252, section 8.5).
        client_secret: BearerToken,
    },
}

/// What a client needs to obtain an ID token for a cluster. Nothing in it is secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginSettings {
    /// The cluster's CA certificates in PEM, the issuing one first.
    pub cluster_ca: String,
    /// The URL of the OpenID Connect provider.
    pub issuer: String,
    /// The cluster's client ID at the provider.
    pub client_id: String,
    /// The certificates, in PEM, that vouch for the provider. Empty for the host's trusted roots.
    pub provider_ca: String,
    /// The scopes to request in addition to `openid`.
    #[serde(deserialize_with = "bounded_vec::at_most::<1_000, _, _>")]
    pub extra_scopes: Vec<String>,
}
