//! Arguments of `quorate kv`.
//!
//! Commands and flags match etcdctl's wherever it has an equivalent.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_proto::kv::lease::LeaseId;

use crate::values::{lease, time_to_live};

/// Help text for the input format of `quorate kv txn`.
const TXN_HELP: &str = "Standard input uses the etcdctl format: comparisons, operations to run if all of them succeed, and operations to run otherwise. An empty line ends each section:\n\n  version(\"/kv/shop/_/greeting\") = \"0\"\n\n  put /kv/shop/_/greeting \"hello, you\"\n\n  get /kv/shop/_/greeting\n\nCompare version, create, mod, value or lease with =, !=, < or >. The operations are put, get, delete and txn, which is followed by the three sections of a nested transaction.";

#[derive(Debug, Subcommand)]
pub enum Kv {
    /// Get keys and their values
    Get(KvGet),
    /// Set the value of a key
    Put(KvPut),
    /// Delete keys
    #[command(alias = "del")]
    Delete(KvDelete),
    /// Run an atomic conditional transaction read from standard input
    #[command(after_help = TXN_HELP)]
    Txn,
    /// Watch for changes from now or from a revision, resuming on another node if the connection is
    /// lost
    Watch(KvWatch),
    /// Manage leases; keys attached to a lease are deleted when it expires
    #[command(subcommand)]
    Lease(KvLease),
    /// Run a command while holding a lock, and stop it before the lock can be lost
    Lock(KvLock),
    /// Compact the history: earlier revisions, including those of objects, can no longer be read or
    /// watched
    #[command(alias = "compaction")]
    Compact {
        /// Oldest revision to retain
        #[arg(value_name = "REVISION")]
        revision: u64,
    },
}

/// A key or key range.
#[derive(Debug, Args)]
pub struct KeySelection {
    /// Key (/kv/BUCKET/NAMESPACE/NAME, with _ for no namespace), or a key prefix with --prefix
    #[arg(value_name = "KEY")]
    pub key: String,
    /// Select the range from KEY up to, but not including, END
    #[arg(value_name = "END", conflicts_with = "prefix")]
    pub end: Option<String>,
    /// Select all keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
    /// Select all keys greater than or equal to KEY
    #[arg(long, conflicts_with_all = ["prefix", "end"])]
    pub from_key: bool,
}

/// Output format for keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KvOutput {
    Plain,
    Value,
    Table,
    Json,
}

/// A range query.
#[derive(Debug, Args)]
pub struct KvQuery {
    #[command(flatten)]
    pub keys: KeySelection,
    /// Maximum number of keys; 0 for no limit
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub limit: u32,
    /// Read the keys at this revision
    #[arg(long, alias = "rev", value_name = "REVISION")]
    pub revision: Option<u64>,
    /// Return only keys, without values
    #[arg(long)]
    pub keys_only: bool,
    /// Return only the number of keys
    #[arg(long, conflicts_with_all = ["keys_only", "limit"])]
    pub count_only: bool,
}

#[derive(Debug, Args)]
pub struct KvGet {
    #[command(flatten)]
    pub query: KvQuery,
    /// Print only the values, one per line
    #[arg(long, alias = "print-value-only", conflicts_with_all = ["keys_only", "count_only", "output"])]
    pub values_only: bool,
    /// Read the contacted node's local state, even if it is partitioned
    #[arg(long)]
    pub stale: bool,
    /// Read the contacted node's local state once it has reached this revision, for monotonic reads
    #[arg(long, value_name = "REVISION", conflicts_with = "stale")]
    pub at_least: Option<u64>,
    /// Output format: keys and values on separate lines, raw values, a table, or JSON
    #[arg(short, long, value_enum, default_value_t = KvOutput::Plain)]
    pub output: KvOutput,
}

#[derive(Debug, Args)]
pub struct KvPut {
    /// Key (/kv/BUCKET/NAMESPACE/NAME, with _ for no namespace)
    #[arg(value_name = "KEY")]
    pub key: String,
    /// Value, or - for standard input
    #[arg(
        value_name = "VALUE",
        allow_negative_numbers = true,
        required_unless_present = "file",
        conflicts_with = "file"
    )]
    pub value: Option<String>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Attach the key to this lease; without a lease, the key never expires
    #[arg(long, value_name = "LEASE", value_parser = lease)]
    pub lease: Option<LeaseId>,
    /// Write only if the key was last modified at this revision; 0 requires that it does not exist
    #[arg(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
    /// Print the previous key-value pair
    #[arg(long, alias = "prev-kv")]
    pub previous: bool,
}

#[derive(Debug, Args)]
pub struct KvDelete {
    #[command(flatten)]
    pub keys: KeySelection,
    /// Delete only if every key was last modified at this revision
    #[arg(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
    /// Print the deleted key-value pairs
    #[arg(long, alias = "prev-kv")]
    pub previous: bool,
}

/// One operation of a transaction, parsed from one line of input.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
pub enum TxnLine {
    Get(KvQuery),
    Put {
        key: String,
        #[arg(allow_negative_numbers = true)]
        value: String,
        #[arg(long, value_parser = lease)]
        lease: Option<LeaseId>,
        #[arg(long, alias = "prev-kv")]
        previous: bool,
    },
    #[command(alias = "del")]
    Delete {
        #[command(flatten)]
        keys: KeySelection,
        #[arg(long, alias = "prev-kv")]
        previous: bool,
    },
}

/// Output format for watch events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum WatchOutput {
    Plain,
    Json,
}

#[derive(Debug, Args)]
pub struct KvWatch {
    #[command(flatten)]
    pub keys: KeySelection,
    /// Start at this revision, which may be in the past or the future
    #[arg(long, alias = "rev", value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub revision: Option<u64>,
    /// Filter out put events
    #[arg(long, conflicts_with = "no_deletes")]
    pub no_puts: bool,
    /// Filter out delete events
    #[arg(long)]
    pub no_deletes: bool,
    /// Also print the previous key-value pair
    #[arg(long, alias = "prev-kv")]
    pub previous: bool,
    /// Print the current revision once a minute while there are no events
    #[arg(long, alias = "progress-notify")]
    pub progress: bool,
    /// Output format: event type, key and value on separate lines, or one JSON line per revision
    #[arg(short, long, value_enum, default_value_t = WatchOutput::Plain)]
    pub output: WatchOutput,
}

#[derive(Debug, Args)]
pub struct KvLock {
    /// Key (/kv/BUCKET/NAMESPACE/NAME, with _ for no namespace)
    #[arg(value_name = "KEY")]
    pub key: String,
    /// Program and arguments to run; it gets a fencing token in QUORATE_LOCK_TOKEN
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
    /// Time after which a holder that has failed loses the lock
    #[arg(long, value_name = "DURATION", value_parser = time_to_live, default_value = "20s")]
    pub ttl: u64,
}

#[derive(Debug, Subcommand)]
pub enum KvLease {
    /// Create a lease and print its ID
    Grant {
        /// Time to live, unless the lease is kept alive: 60, 60s, 5m
        #[arg(value_name = "DURATION", value_parser = time_to_live)]
        ttl: u64,
    },
    /// Revoke a lease and delete its attached keys
    Revoke {
        /// Lease ID, as printed by `grant`
        #[arg(value_name = "LEASE", value_parser = lease)]
        lease: LeaseId,
    },
    /// Keep a lease alive while this command runs
    KeepAlive {
        /// Lease ID, as printed by `grant`
        #[arg(value_name = "LEASE", value_parser = lease)]
        lease: LeaseId,
        /// Reset the time to live once and exit
        #[arg(long)]
        once: bool,
    },
    /// Show a lease's remaining time to live and attached keys
    #[command(alias = "timetolive")]
    Show {
        /// Lease ID, as printed by `grant`
        #[arg(value_name = "LEASE", value_parser = lease)]
        lease: LeaseId,
    },
    /// List all leases
    List,
}
