//! Types of the key-value store: keys, ranges, queries, transactions, leases and watches.

pub mod conditional_txn;
pub mod key;
pub mod lease;
pub mod query;
pub mod range;
pub mod txn;
pub mod watch;
