//! The self-test: the node does what its pods do, and reports what fails.
//!
//! Each check repeats on its own, so one that hangs delays no other. Lasting failures become conditions
//! of the Node, from which `problems` and `explain why` take them. `doctor` asks for new attempts, and an
//! upgrade compares the outcomes of two versions. See `docs/decisions/0050-self-test.md`.
//!
//! Invariant: an outcome that repeats writes nothing, and no single attempt changes a condition.

mod debounce;
mod echo;
mod handshake;
pub mod host_path_space;
mod pod_routes;
mod port_history;
mod probe_pod;
mod tester;
pub mod trial;

pub use self::tester::{SelfTest, Subject};
