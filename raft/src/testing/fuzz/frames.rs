//! Frames as they come over a connection, one after the other, of any kind.

use std::{fs, path::Path};

use quorate_proto::{
    codec::{self, HEADER, cap},
    kv::{
        txn::{Command, CommandOutcome},
        watch::Delivery,
    },
    rpc::{Answer, Request, handshake::Hello, streaming::Input},
};

use super::same;
use crate::transport::rpc;

/// Where the bytes of everything are that was ever sent.
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/0.1");

pub(super) fn read(mut bytes: &[u8]) {
    while let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() {
        let Ok(length) = codec::length(*header, cap::APPEND) else { return };
        assert!(length > 0 && length <= cap::APPEND, "{length} bytes would be made room for");
        let Some((frame, next)) = rest.split_at_checked(length) else { return };
        same::<Hello>(frame);
        same::<Request>(frame);
        same::<Answer>(frame);
        same::<Input>(frame);
        same::<Command>(frame);
        same::<CommandOutcome>(frame);
        same::<Delivery>(frame);
        same::<rpc::Request>(frame);
        same::<rpc::Answer>(frame);
        same::<rpc::Append>(frame);
        same::<rpc::Appended>(frame);
        bytes = next;
    }
}

/// Each line of the golden files, and all of a file together.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for file in ["answer", "branch", "connect", "hello", "log", "query", "request"] {
        let text = fs::read_to_string(Path::new(GOLDEN).join(file).with_extension("txt")).expect("a golden file");
        let frames: Vec<Vec<u8>> = text.lines().filter_map(frame).collect();
        seeds.push(frames.concat());
        seeds.extend(frames);
    }
    seeds
}

/// The frame of a golden line, `name bytes`.
fn frame(line: &str) -> Option<Vec<u8>> {
    let envelope = data_encoding::HEXLOWER.decode(line.split_once(' ')?.1.as_bytes()).ok()?;
    let length = u32::try_from(envelope.len()).ok()?;
    Some([&length.to_be_bytes()[..], &envelope].concat())
}
