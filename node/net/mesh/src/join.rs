//! The join protocol: a machine proves that it knows a token's secret and receives a certificate
//! for its own key.
//!
//! The private key never leaves the machine, which trusts only the CA that the token pins. The
//! proof is an HMAC over the TLS session's exported keying material (RFC 8446 §7.5) and the
//! request, so it cannot be replayed or relayed.
//!
//! Invariant: the secret is never sent, and no token, proof or verifier is ever logged.

use std::{fmt, net::SocketAddr};

use async_trait::async_trait;
use bytes::Bytes;
use quorate_proto::{
    codec::{self, WireError, cap},
    error::ApiError,
    ids::{NodeId, RequestId},
    join_token::{Secret, TokenId},
    rpc::cluster::NodeRole,
};
use ring::{
    digest::{SHA256, digest},
    hmac::{self, HMAC_SHA256},
};
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

use crate::pki::{identity::Identity, seal::ClusterKey};

mod client;
pub mod errors;
mod pending;
pub(crate) mod rejoin;
mod renewal;
pub(crate) mod server;

pub use client::{Joiner, join};
pub use pending::{clear_pending, is_pending};
pub use rejoin::{DiskCopy, RejoinAttempt, RejoinParams, replace};
pub use renewal::{RenewalAttempt, renew};

/// The TLS exporter label that binds a proof to its session.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-quorate-join/1";
const VERIFIER_SALT: &[u8] = b"quorate join v1";
const VERIFIER_INFO: &[u8] = b"verifier";

/// The key that verifies proofs of a token's secret. It is derived from the secret and stored in
/// its place. It must be sealed, because it is sufficient to join.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier([u8; 32]);

impl Verifier {
    /// Derives the verifier with HKDF-SHA-256 (RFC 5869). A single output block takes two HMACs.
    #[must_use]
    pub fn from_secret(secret: &Secret) -> Self {
        let extracted = hmac::sign(&hmac::Key::new(HMAC_SHA256, VERIFIER_SALT), &secret.0);
        let expanding = hmac::Key::new(HMAC_SHA256, extracted.as_ref());
        let mut key = [0; 32];
        key.copy_from_slice(hmac::sign(&expanding, &[VERIFIER_INFO, &[1]].concat()).as_ref());
        Self(key)
    }

    /// Restores a stored verifier.
    #[must_use]
    pub const fn from_bytes(key: [u8; 32]) -> Self {
        Self(key)
    }

    /// Its bytes: to be sealed before they are stored.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    fn proof(&self, exporter: &[u8; 32], request: &[u8]) -> [u8; 32] {
        let key = hmac::Key::new(HMAC_SHA256, &self.0);
        let mut proof = [0; 32];
        proof.copy_from_slice(hmac::sign(&key, &transcript(exporter, request)).as_ref());
        proof
    }
}

impl Drop for Verifier {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("…")
    }
}

/// Verifies in constant time that an attempt proves knowledge of the secret behind `verifier`.
#[must_use]
pub fn check_proof(verifier: &Verifier, attempt: &JoinAttempt) -> bool {
    let key = hmac::Key::new(HMAC_SHA256, &verifier.0);
    hmac::verify(&key, &transcript(&attempt.exporter, &attempt.request), &attempt.proof).is_ok()
}

/// Returns the data that a proof covers: the TLS session and the request.
fn transcript(exporter: &[u8; 32], request: &[u8]) -> Vec<u8> {
    [exporter.as_slice(), digest(&SHA256, request).as_ref()].concat()
}

fn exporter(connection: &quinn::Connection) -> Option<[u8; 32]> {
    let mut exporter = [0; 32];
    connection.export_keying_material(&mut exporter, EXPORTER_LABEL, &[]).ok()?;
    Some(exporter)
}

/// A versioned join request. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRequest {
    /// Since 0.1.
    V1(JoinParams),
    /// Requests another role than that of a member. Release 0.1 cannot decode it.
    V2(JoinParams, NodeRole),
}

impl JoinRequest {
    fn into_parts(self) -> (JoinParams, NodeRole) {
        match self {
            Self::V1(params) => (params, NodeRole::Member),
            Self::V2(params, role) => (params, role),
        }
    }
}

/// The parameters of a join request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinParams {
    /// The idempotency key. A retry does not consume another use of the token.
    pub request: RequestId,
    /// The token's ID.
    pub token: TokenId,
    /// A certificate signing request (PKCS #10, DER). Only its public key is used.
    pub signing_request: Bytes,
    /// The requested node name.
    pub name: String,
    /// The node's advertised addresses.
    pub addresses: Vec<SocketAddr>,
    /// The version of its binary.
    pub build: String,
}

/// A join attempt, as the receiving node forwards it to the leader.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinAttempt {
    /// The exact request bytes, which the proof covers.
    pub request: Bytes,
    /// The exported keying material of the attempt's TLS session.
    pub exporter: [u8; 32],
    /// The proof.
    pub proof: [u8; 32],
    /// The client's address.
    pub source: SocketAddr,
}

impl JoinAttempt {
    /// Decodes the request and its role. Both are untrusted until [`check_proof`] succeeds.
    ///
    /// # Errors
    /// Fails if the request is malformed.
    pub fn params(&self) -> Result<(JoinParams, NodeRole), WireError> {
        codec::decode(&self.request, cap::CONTROL).map(JoinRequest::into_parts)
    }
}

impl fmt::Debug for JoinAttempt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("JoinAttempt").field("source", &self.source).finish_non_exhaustive()
    }
}

/// A member and its candidate addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The member's ID.
    pub node: NodeId,
    /// The member's addresses.
    pub addresses: Vec<SocketAddr>,
}

/// The wire form of a successful join response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinGrantParts {
    /// The assigned node ID.
    pub node: NodeId,
    /// The assigned node name.
    pub name: String,
    /// Its certificate, in DER.
    pub leaf: Bytes,
    /// The cluster's authorities, in DER; the first one signed the certificate.
    pub authorities: Vec<Bytes>,
    /// The cluster key for a member. Any other node gets a key of its own, for its local files.
    pub cluster_key: WireClusterKey,
    /// The other members.
    pub peers: Vec<Peer>,
    /// The cluster's settings, as the daemon writes them.
    pub settings: Bytes,
}

/// A cluster key in transit. Hidden from `Debug` output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireClusterKey([u8; 32]);

impl From<&ClusterKey> for WireClusterKey {
    fn from(key: &ClusterKey) -> Self {
        Self(*key.as_bytes())
    }
}

impl From<&WireClusterKey> for ClusterKey {
    fn from(key: &WireClusterKey) -> Self {
        Self::from_bytes(key.0)
    }
}

impl Drop for WireClusterKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for WireClusterKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("…")
    }
}

/// The verified result of a join.
#[derive(Debug)]
pub struct JoinGrant {
    /// The new identity, verified against the pinned CA but not yet stored.
    pub identity: Identity,
    /// Its node name.
    pub name: String,
    /// The cluster key, or the node's own key if it is not a member.
    pub cluster_key: ClusterKey,
    /// The other members.
    pub peers: Vec<Peer>,
    /// The cluster's settings, as the daemon writes them.
    pub settings: Bytes,
}

/// Authorises joins: looks up the token, checks the proof, consumes the token in one transaction
/// and signs the certificate.
#[async_trait]
pub trait JoinAdmission: Send + Sync + 'static {
    /// Handles one join attempt idempotently. A retry with the same request ID and key gets the
    /// same response and consumes nothing. The future is dropped after 10 s.
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError>;

    /// Issues a new node ID to a member that lost its data. A retry with the same request ID gets
    /// the same node ID. The future is dropped after 10 s.
    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError>;

    /// Issues a new certificate for a node's registered key. The future is dropped after 10 s.
    async fn renew(&self, attempt: RenewalAttempt) -> Result<JoinGrantParts, ApiError>;
}

/// The only frame that a joining client sends.
#[derive(Clone, Serialize, Deserialize)]
enum JoinFrame {
    V1 { request: Bytes, proof: [u8; 32] },
    Replace(RejoinParams),
    Renew(renewal::RenewalProof),
    ReplaceCopy(RejoinParams, DiskCopy),
}

/// The response to a [`JoinFrame`].
#[derive(Serialize, Deserialize)]
enum JoinResponse {
    Granted(JoinGrantParts),
    Rejected(ApiError),
}

#[cfg(test)]
mod tests;
