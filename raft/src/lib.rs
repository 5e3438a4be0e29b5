//! Agreement: an etcd-like store (revisions, transactions, watches) on openraft and RocksDB.
//!
//! ```text
//! Store ─ propose, read, watch ─► openraft ─► log (one writer thread, group commit) ─┐
//!   ▲                                 │                                              ├─► engine: log files and RocksDB, or memory
//!   └── answer, accept ◄── Network    └─► state ─► machine (pure) ─► feed ─► watches ┘
//! ```
//!
//! Invariant: this is the only crate that names openraft and RocksDB. A write that was acknowledged is on a majority's disks; reads never
//! go back in time; an idle store writes nothing.

#[cfg(not(tokio_unstable))]
compile_error!(
    "simulated runs repeat only with `--cfg tokio_unstable`: a RUSTFLAGS variable overrides .cargo/config.toml"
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
pub use storage::disk_space::{BALLAST, FLOOR, RESERVE, Room, lacks_room};
pub use storage::{Memory, Trouble};
pub use store::open::{OpenError, Storage, is_store};
pub use store::{CommandError, GIVEN_UP, ProposeError, ReadError, Retention, StepError, Store};
pub use transport::{FrameSink, FrameStream, Network, NetworkError, Pipe, Urgency};
pub use watch::{Delivered, Gathered, RangeWatch, SharedUpdate, Watch, WatchError};

#[cfg(test)]
mod tests;
