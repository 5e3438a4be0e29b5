//! Readers and what they may be given: bytes that nobody meant, as whoever meets them would read them.
//!
//! `make fuzz` has libFuzzer look for bytes that are too much for one of these targets; the tests here give each of them what was once
//! written by us, and what little changes make of that.
//!
//! Invariant: a target panics only if something is wrong: a reader fell over what it read, read a value that is another one when it is
//! written again, or the store did something else than the model says.

#![allow(clippy::expect_used, reason = "a target falls over what is wrong")]

use std::{fmt, io};

use quorate_proto::codec::{self, cap};
use serde::{Serialize, de::DeserializeOwned};

use crate::{integrity::fault::is_damage, mvcc::tests::differential};

pub(crate) mod files;
mod frames;
mod records;
#[cfg(test)]
mod tests;

/// What bytes are given to.
pub struct Target {
    /// What it is called.
    pub name: &'static str,
    /// Reads them.
    pub run: fn(&[u8]),
    /// Bytes as we write them, to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All of them.
pub static TARGETS: [Target; 7] = [
    Target { name: "frames", run: frames::read, seeds: frames::seeds },
    Target { name: "records", run: records::read, seeds: records::seeds },
    Target { name: "snapshots", run: files::snapshot, seeds: files::snapshots },
    Target { name: "backups", run: files::backup, seeds: files::backups },
    Target { name: "logs", run: files::log, seeds: files::logs },
    Target { name: "marks", run: files::mark, seeds: files::marks },
    Target { name: "commands", run: differential::chosen_by, seeds: differential::seeds },
];

/// Reads an envelope; if it is one of this type, it must be the same when it is written and read again.
fn same<T: Serialize + DeserializeOwned + PartialEq + fmt::Debug>(bytes: &[u8]) -> Option<T> {
    let value: T = codec::decode(bytes, cap::APPEND).ok()?;
    // A few bytes may stand for more of them: what was read can be too large to be written.
    if let Ok(again) = codec::encode(&value, cap::APPEND) {
        assert_eq!(codec::decode::<T>(&again, cap::APPEND).expect("what was written is read"), value);
    }
    Some(value)
}

/// What was read, if it could be; whatever cannot must be damaged, or of another version.
fn told<T>(result: io::Result<T>) -> Option<T> {
    if let Err(error) = &result {
        assert!(is_damage(error) || error.kind() == io::ErrorKind::Unsupported, "neither read nor damaged: {error:?}");
    }
    result.ok()
}
