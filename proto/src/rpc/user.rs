//! User management requests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{codec::bounded_vec, ids::RequestId};

/// A request to add, list or revoke users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserRequest {
    /// Registers a user and issues the user's certificate. Response: `Certified`.
    Add(NewUser),
    /// Lists the users. Response: `Table`.
    List,
    /// Revokes all certificates of a user, and deletes the binding that `Add` created. Response:
    /// `Done`.
    Revoke {
        /// The idempotency key.
        request: RequestId,
        /// The user name.
        name: String,
    },
}

/// A user to register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewUser {
    /// The idempotency key.
    pub request: RequestId,
    /// The user name.
    pub name: String,
    /// The user's groups.
    #[serde(deserialize_with = "bounded_vec::at_most::<100, _, _>")]
    pub groups: Vec<String>,
    /// The ClusterRole to bind to the user.
    pub role: Option<String>,
    /// The namespace of the binding. `None` grants the role in the whole cluster.
    pub namespace: Option<String>,
    /// A certificate signing request (PKCS #10, DER). Only its public key is used.
    pub signing_request: Bytes,
}
