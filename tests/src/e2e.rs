//! Real hosts: what `quorate dev` makes, driven by the real binary as a person drives it, and looked at from outside as the kernel shows it.
//!
//! Every story begins without a cluster and ends without one, also when it fails, so stories wait for each other.
//!
//! Invariant: nothing of the product is called here; what is known about the cluster was told by the binary, the kernel or the engines.

pub mod cluster;
pub mod dns;
pub mod engines;
pub mod images;
pub mod machine;
pub mod output;
pub mod pods;
pub mod port_forward;
pub mod process;
pub mod wait;
