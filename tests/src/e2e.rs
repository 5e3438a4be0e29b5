//! End-to-end test harness on the hosts that `quorate dev` creates.
//!
//! Tests drive the real binary as a user would and observe the hosts through the kernel. Every test
//! starts and ends without a cluster, even on failure, so tests run one at a time.
//!
//! Invariant: the harness calls no product code. It learns about the cluster only from the binary,
//! the kernel and the Docker engines.

pub mod cluster;
pub mod compose;
pub mod dns;
pub mod engines;
pub mod images;
pub mod machine;
pub mod netns;
pub mod output;
pub mod pods;
pub mod port_forward;
pub mod process;
pub mod registry;
pub mod wait;
