//! The reasons why no volume can be provisioned for a claim.

use thiserror::Error;

/// A claim without a usable storage class or provisioner.
#[derive(Debug, Error)]
pub(crate) enum ProvisionError {
    #[error("the claim has an empty `storageClassName` and no `volumeName`")]
    EmptyClassName,
    #[error("storage class `{class}` not found: create it, or recreate the claim without `storageClassName`")]
    ClassNotFound { class: String },
    #[error("the claim has no `storageClassName` and there is no default storage class")]
    NoDefaultClass,
    #[error("no volume matches the claim, and class `{class}` has no provisioner")]
    NoProvisioner { class: String },
    #[error("no volume matches the claim, and class `{class}` cannot share a volume between nodes")]
    SharedAccess { class: String },
    #[error("no volume matches the claim, and class `{class}` cannot satisfy a selector")]
    Selector { class: String },
    #[error("it waits to become a copy of claim {claim}")]
    AwaitsClone { claim: String },
    #[error(
        "class `{class}` cannot fill a volume from a data source other than a claim: use the class of a CSI driver"
    )]
    DataSource { class: String },
    #[error("no volume matches the claim, and class `{class}` cannot provision a block device")]
    BlockMode { class: String },
    #[error("no volume matches the claim, and class `{class}` cannot apply a volume attributes class")]
    AttributesClass { class: String },
}
