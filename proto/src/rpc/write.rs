//! Write requests: every change that a client can make to an object, with its options.
//!
//! The API server converts the older request variants, such as `Request::Patch`, to a
//! [`WriteRequest`] and handles them identically. The CLI of release 0.5 sends them.
//!
//! Invariant: a write request is never forwarded. The receiving node plans it and sends only the
//! resulting transaction to the leader, which may therefore run an older release.

use serde::{Deserialize, Serialize};

use super::{Propagation, Reference};
use crate::{
    ids::RequestId,
    kv::txn::{Document, Revision},
};

/// A write to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRequest {
    /// The idempotency key.
    pub request: RequestId,
    /// The change to make.
    pub operation: WriteOperation,
    /// The name under which field ownership is recorded. Server-side apply requires it, and it
    /// defaults to `quorate` for the other operations.
    pub field_manager: Option<String>,
    /// The subresource that a replace or patch addresses, such as `status`. `None` addresses the
    /// object itself.
    pub subresource: Option<String>,
    /// The handling of unknown fields. With `None`, each is a validation error with a hint.
    pub field_validation: Option<FieldValidation>,
    /// Whether to run every check without persisting the result.
    pub dry_run: bool,
}

impl WriteRequest {
    /// Creates a request with the default options.
    #[must_use]
    pub const fn new(request: RequestId, operation: WriteOperation, dry_run: bool) -> Self {
        Self { request, operation, field_manager: None, subresource: None, field_validation: None, dry_run }
    }
}

/// Kubernetes' `fieldValidation` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldValidation {
    /// An unknown field fails the request.
    Strict,
    /// An unknown field is dropped with a warning.
    Warn,
    /// An unknown field is dropped.
    Ignore,
}

/// The change that a [`WriteRequest`] makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOperation {
    /// Creates an object, given as JSON.
    Create(Document),
    /// Replaces an object, given as JSON. Its `metadata.uid` and `metadata.resourceVersion` are
    /// preconditions if they are set.
    Replace(Document),
    /// Client-side apply: creates or updates an object by three-way merge, as `kubectl apply` does.
    Apply(Document),
    /// Patches an object.
    Patch(Reference, Patch),
    /// Deletes an object.
    Delete(Reference, DeleteOptions),
    /// Deletes a pod if its disruption budgets allow it. The propagation policy is ignored.
    Evict(Reference, DeleteOptions),
    /// Sets the replica count of a workload.
    Scale(Reference, u32),
    /// Makes the named node leave the cluster.
    Leave(String),
}

/// A patch. If it sets `metadata.resourceVersion`, that is a precondition. Otherwise the server
/// applies it to the latest state of the object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    /// The format of `body`.
    pub patch_type: PatchType,
    /// The patch, as JSON.
    pub body: Document,
    /// The `apiVersion` whose fields the patch refers to. `None` selects the storage version.
    pub api_version: Option<String>,
}

impl Patch {
    /// Creates a patch for the storage version of a kind.
    #[must_use]
    pub const fn new(patch_type: PatchType, body: Document) -> Self {
        Self { patch_type, body, api_version: None }
    }
}

/// The format of a [`Patch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatchType {
    /// JSON merge patch (RFC 7386).
    Merge,
    /// Strategic merge patch, which merges lists by key.
    Strategic,
    /// JSON patch (RFC 6902).
    Json,
    /// Server-side apply. Creates the object if it does not exist.
    Apply {
        /// Whether to take ownership of conflicting fields from other managers.
        force: bool,
    },
}

/// The options of a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeleteOptions {
    /// Overrides a pod's `terminationGracePeriodSeconds`, as in `Request::Delete`.
    pub grace_seconds: Option<u32>,
    /// The deletion policy for dependents.
    pub propagation: Propagation,
    /// The state that the object must have.
    pub preconditions: Preconditions,
}

/// Conditions on the stored object. A write fails with `Conflict` if one does not hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Preconditions {
    /// The required `metadata.uid`.
    pub uid: Option<String>,
    /// The required `metadata.resourceVersion`.
    pub resource_version: Option<Revision>,
}
