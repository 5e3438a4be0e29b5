//! Copies of files between this machine and claims, for `quorate compose up` and `quorate volume`.
//!
//! The files travel as a tar archive, which the node's engine reads or extracts in a temporary pod.

pub(crate) mod archive;
pub(crate) mod attributes;
pub mod copy_pod;
pub mod transfer;
pub mod tree_digests;
