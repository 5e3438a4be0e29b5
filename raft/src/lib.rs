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
//! The modules form layers, and none imports from a layer above its own:
//!
//! | layer | modules |
//! |---|---|
//! | public interface | `store` |
//! | lifecycle | `open`, `recovery`, `status`, `membership` |
//! | replication | `consensus`, `transport` |
//! | state | `storage` (WAL, RocksDB), `mvcc`, `snapshot`, `integrity`, `watch` |
//! | leaves | `config`, `record`, `fault` |
//!
//! This is the only crate that depends on openraft and RocksDB.
//!
//! Invariant: an acknowledged write is durable on a majority, reads are monotonic, and an idle
//! store writes nothing.

mod config;
mod consensus;
mod fault;
mod history;
mod integrity;
pub mod membership;
mod metrics;
mod mvcc;
mod open;
mod record;
pub mod recovery;
mod snapshot;
mod status;
mod storage;
mod store;
pub mod testing;
mod transport;
mod watch;

pub use config::{Config, LogLimits, Retention, Timing};
pub use fault::{Fault, is_disk_full};
pub use history::{Branch, Fork};
pub use open::{OpenError, Storage, is_store};
pub use status::{Member, Status};
pub use storage::disk_space::{BALLAST, DiskSpace, FLOOR, RESERVE, check_free_space};
pub use storage::format::FORMAT as STORE_FORMAT;
pub use storage::{DiskFault, MemoryEngine};
pub use store::{CommandError, EraseError, OPENRAFT_LOG_FILTER, ProposeError, ReadError, StepError, Store};
pub use transport::{FrameSink, FrameStream, MessagePriority, Network, NetworkError, Pipe};
pub use watch::{ChangeBatch, RangeWatch, RangeWatchEvent, SharedUpdate, Watch, WatchError};

#[cfg(test)]
mod tests;
