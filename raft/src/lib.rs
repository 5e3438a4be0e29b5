//! Consensus and storage: an etcd-like MVCC store (revisions, transactions, watches) on openraft
//! and RocksDB.
//!
//! ```text
//! Store ─ propose, read, watch ─► openraft ─► log (one writer thread, group commit) ─┐
//!   ▲                                 │                                              ├─► engine
//!   └── RPCs ◄── Network              └─► state ─► MVCC (pure) ─► feed ─► watches ───┘
//!
//! engine: WAL and RocksDB, or memory
//! ```
//!
//! This is the only crate that depends on openraft and RocksDB.
//!
//! Invariant: an acknowledged write is durable on a majority, reads are monotonic, and an idle
//! store writes nothing.

#[cfg(not(tokio_unstable))]
compile_error!(
    "deterministic simulation requires `--cfg tokio_unstable`: a RUSTFLAGS variable overrides .cargo/config.toml"
);

mod config;
mod consensus;
mod integrity;
pub mod membership;
mod mvcc;
mod record;
pub mod recovery;
mod snapshot;
mod status;
mod storage;
mod store;
pub mod testing;
mod transport;
mod watch;

pub use config::{Config, LogLimits, Timing};
pub use integrity::fault::Fault;
pub use status::{Member, Status};
pub use storage::disk_space::{BALLAST, DiskSpace, FLOOR, RESERVE, check_free_space};
pub use storage::{DiskFault, MemoryEngine};
pub use store::open::{OpenError, Storage, is_store};
pub use store::{CommandError, OPENRAFT_LOG_FILTER, ProposeError, ReadError, Retention, StepError, Store};
pub use transport::{FrameSink, FrameStream, MessagePriority, Network, NetworkError, Pipe};
pub use watch::{ChangeBatch, RangeWatch, RangeWatchEvent, SharedUpdate, Watch, WatchError};

#[cfg(test)]
mod tests;
