//! Fuzz target for a sequence of wire frames of any message type.

use std::fs;

use quorate_proto::{
    codec::{self, HEADER, cap},
    kv::{
        txn::{Command, CommandOutcome},
        watch::Delivery,
    },
    rpc::{Request, Response, handshake::Hello, streaming::Input},
};

use super::check_round_trip;
use crate::transport::rpc;

/// Directory of the golden encodings of all messages.
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden");

pub(super) fn read(mut bytes: &[u8]) {
    while let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() {
        let Ok(length) = codec::length(*header, cap::APPEND) else { return };
        assert!(length > 0 && length <= cap::APPEND, "{length} bytes would be allocated");
        let Some((frame, next)) = rest.split_at_checked(length) else { return };
        check_round_trip::<Hello>(frame);
        check_round_trip::<Request>(frame);
        check_round_trip::<Response>(frame);
        check_round_trip::<Input>(frame);
        check_round_trip::<Command>(frame);
        check_round_trip::<CommandOutcome>(frame);
        check_round_trip::<Delivery>(frame);
        check_round_trip::<rpc::RpcRequest>(frame);
        check_round_trip::<rpc::RpcResponse>(frame);
        check_round_trip::<rpc::AppendRequest>(frame);
        check_round_trip::<rpc::AppendResult>(frame);
        bytes = next;
    }
}

/// Returns a seed for each line of the golden files, and one for each whole file.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    let files = fs::read_dir(GOLDEN).expect("the releases").flatten().flat_map(|release| fs::read_dir(release.path()));
    let mut files: Vec<_> = files.flatten().flatten().map(|file| file.path()).collect();
    files.sort();
    for file in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "txt")) {
        let text = fs::read_to_string(file).expect("a golden file");
        let frames: Vec<Vec<u8>> = text.lines().filter_map(frame).collect();
        seeds.push(frames.concat());
        seeds.extend(frames);
    }
    seeds
}

/// Builds the frame for a golden line of the form `name bytes`.
fn frame(line: &str) -> Option<Vec<u8>> {
    let envelope = data_encoding::HEXLOWER.decode(line.split_once(' ')?.1.as_bytes()).ok()?;
    let length = u32::try_from(envelope.len()).ok()?;
    Some([&length.to_be_bytes()[..], &envelope].concat())
}
