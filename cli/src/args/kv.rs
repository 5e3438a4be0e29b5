//! The arguments of `quorate kv`: etcdctl's words where it has them, so that fingers need not learn anew.
//!
//! Invariant: as in `args.rs`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_proto::kv::lease::LeaseId;

use super::values::{lease, time_to_live};

/// How standard input is written for `quorate kv txn`.
const TRANSACTION: &str = "\
Standard input is written as for etcdctl: compares, what to do if all of them hold, what to do if not. An empty line \
ends each part:

  version(\"/kv/shop/_/greeting\") = \"0\"

  put /kv/shop/_/greeting \"hello, you\"

  get /kv/shop/_/greeting

Compare version, create, mod, value or lease by =, !=, < or >. Do put, get, delete, or txn: the three parts of a \
transaction within follow it.";

#[derive(Debug, Subcommand)]
pub(crate) enum Kv {
    /// Show keys with their values
    Get(KvGet),
    /// Give a key a value
    Put(KvPut),
    /// Delete keys
    #[command(alias = "del")]
    Delete(KvDelete),
    /// Do what standard input says, all at once, depending on how keys compare
    #[command(after_help = TRANSACTION)]
    Txn,
    /// Show every change from now on, or from a revision on, also when the node that is asked is lost
    Watch(KvWatch),
    /// Leases: keys that are attached to one are deleted when nobody keeps it alive
    #[command(subcommand)]
    Lease(KvLease),
    /// Let go of the past: nothing before a revision can be read or watched any more, objects included
    #[command(alias = "compaction")]
    Compact {
        /// The oldest revision that can still be read
        #[arg(value_name = "REVISION")]
        revision: u64,
    },
}

/// Which keys.
#[derive(Debug, Args)]
pub(crate) struct Keys {
    /// A key, /kv/BUCKET/NAMESPACE/NAME with _ for no namespace; with --prefix, its beginning
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// All keys from KEY up to this text, which is left out
    #[arg(value_name = "END", conflicts_with = "prefix")]
    pub(crate) end: Option<String>,
    /// All keys that begin with KEY
    #[arg(long)]
    pub(crate) prefix: bool,
    /// All keys from KEY on
    #[arg(long, conflicts_with_all = ["prefix", "end"])]
    pub(crate) from_key: bool,
}

/// How keys are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum KvOutput {
    Plain,
    Value,
    Table,
    Json,
}

/// Which keys, and what of them.
#[derive(Debug, Args)]
pub(crate) struct KvQuery {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// At most so many keys; 0 for all
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub(crate) limit: u32,
    /// As they were at this revision
    #[arg(long, alias = "rev", value_name = "REVISION")]
    pub(crate) revision: Option<u64>,
    /// Only the keys, without their values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Only how many keys there are
    #[arg(long, conflicts_with_all = ["keys_only", "limit"])]
    pub(crate) count_only: bool,
}

#[derive(Debug, Args)]
pub(crate) struct KvGet {
    #[command(flatten)]
    pub(crate) query: KvQuery,
    /// Only the values, each on a line of its own
    #[arg(long, alias = "print-value-only", conflicts_with_all = ["keys_only", "count_only", "output"])]
    pub(crate) values_only: bool,
    /// Answer from what the asked node has, also when it is cut off
    #[arg(long)]
    pub(crate) stale: bool,
    /// The same, once that node has come to this revision: nothing older than what you have seen
    #[arg(long, value_name = "REVISION", conflicts_with = "stale")]
    pub(crate) at_least: Option<u64>,
    /// How to print: each key and its value on lines of their own, the values alone and byte for byte, a table, or JSON
    #[arg(short, long, value_enum, default_value_t = KvOutput::Plain)]
    pub(crate) output: KvOutput,
}

#[derive(Debug, Args)]
pub(crate) struct KvPut {
    /// The key, /kv/BUCKET/NAMESPACE/NAME with _ for no namespace
    #[arg(value_name = "KEY")]
    pub(crate) key: String,
    /// The value, or - for standard input
    #[arg(
        value_name = "VALUE",
        allow_negative_numbers = true,
        required_unless_present = "file",
        conflicts_with = "file"
    )]
    pub(crate) value: Option<String>,
    /// Take the value from this file
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Attach the key to this lease; without it, the key stays until it is deleted
    #[arg(long, value_name = "LEASE", value_parser = lease)]
    pub(crate) lease: Option<LeaseId>,
    /// Only if the key was last written at this revision; 0: only if it is not there
    #[arg(long, value_name = "REVISION")]
    pub(crate) if_revision: Option<u64>,
    /// Show what was there before
    #[arg(long, alias = "prev-kv")]
    pub(crate) previous: bool,
}

#[derive(Debug, Args)]
pub(crate) struct KvDelete {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Only if each of them was last written at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) if_revision: Option<u64>,
    /// Show what was there before
    #[arg(long, alias = "prev-kv")]
    pub(crate) previous: bool,
}

/// What a transaction may be asked to do, a line each.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
pub(crate) enum KvRequest {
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
        keys: Keys,
        #[arg(long, alias = "prev-kv")]
        previous: bool,
    },
}

/// How changes are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WatchOutput {
    Plain,
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct KvWatch {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Begin with the changes of this revision, past or future
    #[arg(long, alias = "rev", value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) revision: Option<u64>,
    /// Leave out what is put
    #[arg(long, conflicts_with = "no_deletes")]
    pub(crate) no_puts: bool,
    /// Leave out what is deleted
    #[arg(long)]
    pub(crate) no_deletes: bool,
    /// Show what was there before, too
    #[arg(long, alias = "prev-kv")]
    pub(crate) previous: bool,
    /// While nothing changes, tell once a minute which revision has been reached
    #[arg(long, alias = "progress-notify")]
    pub(crate) progress: bool,
    /// How to print: what happened, the key and its value on lines of their own, or a line of JSON a revision
    #[arg(short, long, value_enum, default_value_t = WatchOutput::Plain)]
    pub(crate) output: WatchOutput,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KvLease {
    /// Make a lease and print its number
    Grant {
        /// How long it lives unless it is kept alive: 60, 60s, 5m
        #[arg(value_name = "DURATION", value_parser = time_to_live)]
        ttl: u64,
    },
    /// End a lease, and delete the keys that are attached to it
    Revoke {
        /// Its number, as it was granted
        #[arg(value_name = "LEASE", value_parser = lease)]
        lease: LeaseId,
    },
    /// Keep a lease alive for as long as this command runs
    KeepAlive {
        /// Its number, as it was granted
        #[arg(value_name = "LEASE", value_parser = lease)]
        lease: LeaseId,
        /// Give it its full time again, once
        #[arg(long)]
        once: bool,
    },
    /// Show how long a lease has left, and the keys that are attached to it
    #[command(alias = "timetolive")]
    Show {
        /// Its number, as it was granted
        #[arg(value_name = "LEASE", value_parser = lease)]
        lease: LeaseId,
    },
    /// List the leases there are
    List,
}
