//! The reasons why an operation cannot be created or continued.

use quorate_objects::record::RecordError;
use quorate_proto::{error::Reason, kv::key::KeyError};
use thiserror::Error;

use crate::volume_backup::AnnotationError;

/// A refused operation. Each message says what to do.
#[derive(Debug, Error)]
pub enum CreateError {
    /// The request is empty.
    #[error("no claim is named")]
    NoClaims,
    /// A claim does not exist.
    #[error("claim {claim:.253} not found")]
    ClaimNotFound {
        /// The claim.
        claim: String,
    },
    /// A claim is terminating.
    #[error("claim {claim} is being deleted")]
    Terminating {
        /// The claim.
        claim: String,
    },
    /// A claim has, or would get, another kind of volume.
    #[error("claim {claim} is not a directory of the built-in provisioner: use the tools of its storage system")]
    NotBuiltIn {
        /// The claim.
        claim: String,
    },
    /// A claim has no volume.
    #[error("claim {claim} has no volume yet: it gets one when its first pod is scheduled")]
    Unbound {
        /// The claim.
        claim: String,
    },
    /// A claim's node no longer exists.
    #[error("claim {claim} is lost: join a machine that has its data, or restore it from a backup")]
    Lost {
        /// The claim.
        claim: String,
    },
    /// A claim's PersistentVolume is missing or belongs to another claim.
    #[error("claim {claim} is not bound to the volume that it names: see `quorate describe pvc {claim}`")]
    Misbound {
        /// The claim.
        claim: String,
    },
    /// A claim waits for a restore or a clone.
    #[error("claim {claim} has no data, because its restore or clone has not completed")]
    Unfilled {
        /// The claim.
        claim: String,
    },
    /// A claim has only a part of its data.
    #[error("the import into claim {claim} is unfinished: wait for it, or run it again")]
    UnfinishedImport {
        /// The claim.
        claim: String,
    },
    /// A claim would be deleted with the pod that must be stopped.
    #[error("claim {claim} is an ephemeral volume, which is deleted when pod {pod} stops")]
    Ephemeral {
        /// The claim.
        claim: String,
        /// The pod.
        pod: String,
    },
    /// The claims are on several nodes.
    #[error("claims {first} and {second} are on different nodes: start one operation for each node")]
    DifferentNodes {
        /// One claim.
        first: String,
        /// A claim on another node.
        second: String,
    },
    /// The target does not exist.
    #[error("node {node:.253} not found: see `quorate get nodes`")]
    NodeNotFound {
        /// The node.
        node: String,
    },
    /// The target has the volumes.
    #[error("the volumes are already on node {node}")]
    SameNode {
        /// The node.
        node: String,
    },
    /// The target is a witness.
    #[error("node {node} is a witness, which has no volumes: choose another node")]
    Witness {
        /// The node.
        node: String,
    },
    /// The target is terminating.
    #[error("node {node} is leaving the cluster: choose another node")]
    LeavingNode {
        /// The node.
        node: String,
    },
    /// A restore on a named node would give up data that is available.
    #[error("node {node} has the data of claim {claim} and is Ready: move the volume, which loses nothing")]
    DataElsewhere {
        /// The claim.
        claim: String,
        /// The node that has its data.
        node: String,
    },
    /// A restore on a named node includes a replicated volume that has a usable copy.
    #[error(
        "claim {claim} is replicated, and assigned to node {node}: switch it with `quorate volume move` or \
         `quorate volume promote`, and restore on the node that serves it"
    )]
    ServedElsewhere {
        /// The claim.
        claim: String,
        /// The node that is to serve it.
        node: String,
    },
    /// A migration names a volume in place, or the claim that ties a project's local data together.
    #[error(
        "claim {claim} stands for files or directories of its node, so it cannot be replicated: back it up instead"
    )]
    NotReplicable {
        /// The claim.
        claim: String,
    },
    /// A restore cannot be undone.
    #[error("no restore {id:.64} has replaced data of claim {claim}, or it has already been undone")]
    NothingReplaced {
        /// The claim.
        claim: String,
        /// The ID of the restore.
        id: String,
    },
    /// A volume has moved since its restore.
    #[error("the replaced data of claim {claim} is on node {node}: move the volume back there first")]
    ReplacedElsewhere {
        /// The claim.
        claim: String,
        /// The node on which it was restored.
        node: String,
    },
    /// A claim has an invalid annotation.
    #[error(transparent)]
    Annotation(#[from] AnnotationError),
    /// A pod would not be replaced.
    #[error("pod {pod} has no controller, so nothing would start it again: delete it, or pass `--force`")]
    BarePod {
        /// The pod.
        pod: String,
    },
    /// A pod's replacement would return to the same node.
    #[error("pod {pod} is tied to its node by its {owner}: change or delete that first")]
    PinnedPod {
        /// The pod.
        pod: String,
        /// The kind of its controller.
        owner: String,
    },
    /// A pod's `nodeSelector` excludes the target.
    #[error("pod {pod} cannot run on node {node}, which does not match its `nodeSelector`: choose another node")]
    NodeSelector {
        /// The pod.
        pod: String,
        /// The node.
        node: String,
    },
    /// A pod has another volume that the target cannot mount.
    #[error("pod {pod} also uses claim {claim}, which is not available on node {node} and is not part of the move")]
    TiedClaim {
        /// The pod.
        pod: String,
        /// The other claim.
        claim: String,
        /// The node.
        node: String,
    },
    /// A move would need a separate volume.
    #[error(
        "moves leave out {path} (claim {claim}), and its services must not start without it: to move it too, set it to \
         `volume` under `x-quorate.paths`, or delete the claim if nothing uses it"
    )]
    SeparateVolume {
        /// The claim.
        claim: String,
        /// Its path.
        path: String,
    },
    /// A claim ties a Compose project to its node.
    #[error(
        "claim {claim} keeps a Compose project with the directories and devices of node {node}, which do not move: \
         run `quorate compose down`, delete that claim, and copy the directories yourself"
    )]
    PinClaim {
        /// The claim.
        claim: String,
        /// Its node.
        node: String,
    },
    /// No node can serve a replicated volume.
    #[error("no node can serve claim {claim}: see `quorate describe pvc {claim}`, or restore it from a backup")]
    NoUsableCopy {
        /// The claim.
        claim: String,
    },
    /// The node of a replicated volume's other copy no longer exists.
    #[error("claim {claim} is replicated, and the node of its other copy was deleted: wait until it has a new copy")]
    NoOtherCopy {
        /// The claim.
        claim: String,
    },
    /// The target of a move does not have a replicated volume's other copy.
    #[error("claim {claim} is replicated, so it can move only to its other copy: name node {node}, or no node")]
    NotOtherCopy {
        /// The claim.
        claim: String,
        /// The node of the other copy.
        node: String,
    },
    /// Replicated volumes that must move together have no second node in common.
    #[error("claims {first} and {second} have their other copies on different nodes, so they cannot move together")]
    DifferentCopies {
        /// One claim.
        first: String,
        /// A claim whose other copy is on another node.
        second: String,
    },
    /// The class of a migration is missing or has another provisioner.
    #[error("there is no replicated storage class {class:.253}: see `quorate get storageclasses`")]
    NotReplicatedClass {
        /// The class.
        class: String,
    },
    /// A migration has nothing to do.
    #[error("claim {claim} is already replicated")]
    AlreadyReplicated {
        /// The claim.
        claim: String,
    },
    /// A claim's data would not fit in a replicated volume.
    #[error(
        "claim {claim} uses {} MiB and requests {} MiB, and a replicated volume enforces its size: raise the request",
        .used_bytes.div_ceil(1 << 20),
        .requested_bytes.div_ceil(1 << 20)
    )]
    ExceedsRequest {
        /// The claim.
        claim: String,
        /// The size of its data.
        used_bytes: u64,
        /// Its storage request.
        requested_bytes: u64,
    },
    /// A claim requests more than a replicated volume can have.
    #[error("claim {claim} requests more than the limit of 15 TiB for a replicated volume")]
    RequestTooLarge {
        /// The claim.
        claim: String,
    },
    /// The node of a migration cannot keep a copy.
    #[error("node {node} cannot keep replicated volumes ({reason}): correct that, or move the claim first")]
    Unsupported {
        /// The node.
        node: String,
        /// What its machine lacks.
        reason: String,
    },
    /// No backup target is set.
    #[error("the cluster has no backup target: an administrator must set one")]
    NoBackupTarget,
    /// The operation has too many volumes.
    #[error("the claims, with those that share a pod with them, exceed the limit of {limit} for one operation")]
    TooManyVolumes {
        /// The limit.
        limit: usize,
    },
    /// The namespace has too many unfinished operations.
    #[error(
        "the namespace has reached the limit of {limit} unfinished volume operations: wait for some, or cancel them"
    )]
    TooManyOperations {
        /// The limit.
        limit: usize,
    },
    /// The same request is unfinished.
    #[error("operation {id} ({action}) is already doing this: wait for it, or cancel it")]
    Duplicate {
        /// The name of its action.
        action: &'static str,
        /// Its ID.
        id: String,
    },
    /// A failover would give up the writes of a node that serves them.
    #[error("node {node} is Ready again and has the data, so no write has to be given up")]
    PrimaryReturned {
        /// The node that has the data.
        node: String,
    },
    /// A failover names a claim that no other node has a copy of.
    #[error("claim {claim} has no standby node: see `quorate problems`, or restore it from a backup")]
    NoStandby {
        /// The claim.
        claim: String,
    },
    /// A switch needs a recent copy. An ordinary move to its node would delete that copy.
    #[error("the standby of claim {claim} is behind, so it cannot take over without loss: see `quorate problems`")]
    StandbyBehind {
        /// The claim.
        claim: String,
    },
    /// Only the standby may still have the data of a move.
    #[error("{damage}, so the standby may have the only copy: run `{command}`, or turn the standby off")]
    PrimaryDamaged {
        /// What has happened to the data.
        damage: String,
        /// The command that starts from the copy.
        command: String,
    },
    /// A failover that was meant to lose nothing has met a node that is not Ready.
    #[error(
        "node {node} is no longer Ready or has lost the data, so writes would be lost: repeat the command to see which"
    )]
    PrimaryLost {
        /// The node that has the data.
        node: String,
    },
    /// The cluster has no identity yet.
    #[error("the cluster is still starting: try again")]
    NoCluster,
    /// The operation's ID is invalid.
    #[error("the operation's ID is invalid: {0}")]
    InvalidId(#[from] KeyError),
    /// A record that the operation depends on cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl CreateError {
    /// Returns the reason that the API reports.
    #[must_use]
    pub const fn reason(&self) -> Reason {
        match self {
            Self::ClaimNotFound { .. } | Self::NodeNotFound { .. } => Reason::NotFound,
            Self::Duplicate { .. } => Reason::AlreadyExists,
            Self::TooManyOperations { .. } => Reason::TooManyRequests,
            Self::NoCluster => Reason::Unavailable,
            Self::InvalidId(_) => Reason::Internal,
            _ => Reason::Invalid,
        }
    }
}
