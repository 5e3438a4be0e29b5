//! The reasons why the contents or the location of a pod's volume cannot be determined.

use quorate_objects::meta::quantity::QuantityError;
use quorate_policy::admission::PlaceError;
use thiserror::Error;

use crate::{pod::source_error::SourceError, volume::csi::resolve::ResolveError};

/// A volume that cannot be set up, in the words of the kubelet's `FailedMount` event.
#[derive(Debug, Error)]
#[error("MountVolume.SetUp failed for volume {volume:?} : {source}")]
pub(crate) struct MountError {
    pub(crate) volume: String,
    pub(crate) source: VolumeError,
}

/// The cause of a [`MountError`].
#[derive(Debug, Error)]
pub(crate) enum VolumeError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("references non-existent config key: {key}; add it, or set `optional: true`")]
    KeyNotFound { key: String },
    #[error("`{path}` is not a valid relative path inside a volume")]
    InvalidPath { path: String },
    #[error("`{path}` specifies neither fieldRef nor resourceFieldRef")]
    DownwardApiWithoutSource { path: String },
    #[error("serviceaccount {name:?} not found; create it")]
    ServiceAccountNotFound { name: String },
    #[error(
        "the pod's configMap, secret, downwardAPI and projected volumes exceed their limit of 16 MiB, or of 16384 \
         files and directories; select fewer keys with `items`, or use an image or a claim"
    )]
    FilesTooLarge,
    #[error("the pod's volumes have more than {limit} service account tokens; use fewer")]
    TooManyTokens { limit: usize },
    #[error("invalid sizeLimit: {0}")]
    SizeLimit(#[source] QuantityError),
    #[error("unknown medium `{medium}`; use `Memory`, `HugePages` or `HugePages-SIZE`")]
    UnknownMedium { medium: String },
    #[error("medium `{medium}` needs huge pages of its size; add a limit such as `hugepages-2Mi` to a container")]
    NoHugePages { medium: String },
    #[error("the pod uses several page sizes; choose one with a medium such as `HugePages-2Mi`")]
    AmbiguousPageSize,
    #[error(transparent)]
    Csi(#[from] ResolveError),
    #[error("unsupported projected volume source")]
    UnsupportedProjection,
    #[error("unsupported volume type")]
    UnsupportedType,
    #[error("persistentvolumeclaim {claim:?} not found")]
    ClaimNotFound { claim: String },
    #[error("persistentvolumeclaim {claim:?} is not bound yet; check its conditions and events")]
    ClaimUnbound { claim: String },
    #[error("persistentvolumeclaim {claim:?} was not created for this pod; delete it, or rename the pod or the volume")]
    ClaimNotOwned { claim: String },
    #[error("persistentvolumeclaim {claim:?} and volume {volume} have different values of `volumeMode`")]
    ModeMismatch { claim: String, volume: String },
    #[error("volume {volume} cannot be a block device; use a `local` or CSI volume for `volumeMode: Block`")]
    BlockUnsupported { volume: String },
    /// The volume that the claim names is missing, or belongs to another claim.
    #[error("persistentvolumeclaim {claim:?} is not bound to volume {volume}")]
    ClaimMismatch { claim: String, volume: String },
    #[error("the node affinity of volume {volume} excludes this node")]
    NodeExcluded { volume: String },
    #[error("volume {volume} has an unsupported type")]
    UnsupportedPersistentVolume { volume: String },
    #[error("the data of persistentvolumeclaim {claim:?} is on node {node}")]
    DataOnOtherNode { claim: String, node: String },
    #[error("persistentvolumeclaim {claim:?} cannot be mounted: {source}")]
    Place { claim: String, source: PlaceError },
    #[error(
        "persistentvolumeclaim {claim:?} holds single files of {directory}, so it cannot be mounted; use that path"
    )]
    ClaimOfFiles { claim: String, directory: String },
    #[error("persistentvolumeclaim {claim:?} is on hold: {reason}")]
    ClaimHeld { claim: String, reason: String },
    #[error("persistentvolumeclaim {claim:?} waits for its replicated volume: {reason}")]
    ReplicaUnavailable { claim: String, reason: String },
}

impl VolumeError {
    /// Returns whether the claim is yet to be created, bound, released by an operation or served by this node.
    pub(crate) const fn is_claim_pending(&self) -> bool {
        matches!(
            self,
            Self::ClaimNotFound { .. }
                | Self::ClaimUnbound { .. }
                | Self::ClaimMismatch { .. }
                | Self::ClaimHeld { .. }
                | Self::ReplicaUnavailable { .. }
        )
    }
}
