//! The fuzz target for the lines of the kernel's trace, and for the segments that another node sends.

use bytes::Bytes;

use crate::{
    frames,
    tracker::trace::parse_event,
    tree::{Id, Operation},
};

/// Parses arbitrary bytes.
///
/// # Panics
/// If an event has a negative length, or if an ID or an operation changes when it is written again.
pub fn target(bytes: &[u8]) {
    for line in String::from_utf8_lossy(bytes).lines() {
        assert!(parse_event(line).is_none_or(|bytes| bytes.start <= bytes.end));
        assert!(Id::parse(line).is_none_or(|id| Id::parse(&id.to_string()) == Some(id)));
    }
    for operation in frames::read::<Operation>(bytes).map_while(Result::ok) {
        let encoded = frames::encode_all([&operation]).unwrap_or_default();
        assert_eq!(frames::read(&encoded[..]).next().and_then(Result::ok), Some(operation));
    }
}

/// Returns valid inputs.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let write = Operation::Write { file: Id::TOP, offset: 4096, data: Bytes::from_static(b"row") };
    let segment = frames::encode_all([Operation::Create(Id::TOP), write, Operation::Sweep]).unwrap_or_default();
    vec![b"block_bio_queue: 8,0 WS 2048 + 8 [postgres]\nCPU:1 [LOST 7 EVENTS]\nf1f-2a\n".to_vec(), segment]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn damaged_input_is_parsed_or_refused(seed in 0..2_usize, damage in any::<Vec<(prop::sample::Index, u8)>>()) {
            let mut bytes = seeds().swap_remove(seed);
            for (index, byte) in damage.into_iter().take(4) {
                *index.get_mut(&mut bytes) = byte;
            }
            target(&bytes);
        }
    }

    #[test]
    fn name_of_a_process_cannot_hide_its_write() {
        assert_eq!(parse_event("block_bio_queue: 8,0 WS 2 + 8 [9 + 1]"), Some(1024..5120));
        assert_eq!(parse_event("block_rq_complete: 8,0 W () 2 + 8 be,0,4 [0]"), Some(1024..5120));
        assert_eq!(parse_event("CPU:1 [LOST 7 EVENTS]"), None);
    }
}
