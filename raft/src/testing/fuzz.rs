//! Fuzz targets for the store's decoders and its state machine.
//!
//! `make fuzz` runs libFuzzer on these targets. The unit tests run each one on its seeds and on
//! small mutations of them.
//!
//! A target panics only on a bug: a decoder panicked, a decoded value did not round-trip, or the
//! store disagreed with the reference model.

#![allow(clippy::expect_used, reason = "fuzz targets report failures by panicking")]

use std::{fmt, io};

use quorate_proto::codec::{self, cap};
use serde::{Serialize, de::DeserializeOwned};

use crate::{fault::is_corruption, mvcc::tests::differential};

pub(crate) mod files;
mod frames;
mod records;
#[cfg(test)]
mod tests;

/// A fuzz target.
pub struct Target {
    /// The target's name.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
    /// Returns valid inputs for the seed corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub static TARGETS: [Target; 7] = [
    Target { name: "frames", run: frames::read, seeds: frames::seeds },
    Target { name: "records", run: records::read, seeds: records::seeds },
    Target { name: "snapshots", run: files::snapshot, seeds: files::snapshots },
    Target { name: "backups", run: files::backup, seeds: files::backups },
    Target { name: "logs", run: files::log, seeds: files::logs },
    Target { name: "marks", run: files::mark, seeds: files::marks },
    Target { name: "commands", run: differential::run_from_bytes, seeds: differential::seeds },
];

/// Decodes an envelope as `T` and, on success, checks that the value round-trips.
fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + fmt::Debug>(bytes: &[u8]) -> Option<T> {
    let value: T = codec::decode(bytes, cap::APPEND).ok()?;
    // A compact input can decode to a value that is too large to encode.
    if let Ok(again) = codec::encode(&value, cap::APPEND) {
        assert_eq!(codec::decode::<T>(&again, cap::APPEND).expect("an encoded value decodes"), value);
    }
    Some(value)
}

/// Returns the value on success. Asserts that any error is corruption or an unsupported version.
fn ok_or_corrupt<T>(result: io::Result<T>) -> Option<T> {
    if let Err(error) = &result {
        assert!(
            is_corruption(error) || error.kind() == io::ErrorKind::Unsupported,
            "unexpected kind of error: {error:?}"
        );
    }
    result.ok()
}
