//! Recursion limit for decoding nested transactions.
//!
//! Invariant: decoding recurses no deeper than [`MAX_DEPTH`], so no input can overflow the stack.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, de::Error as _};

use super::MAX_DEPTH;

thread_local! {
    /// The nesting depth of the value that this thread is decoding.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Holds one nesting level until dropped.
struct DepthGuard;

impl DepthGuard {
    fn enter() -> Option<Self> {
        let depth = DEPTH.get();
        (depth < MAX_DEPTH).then(|| {
            DEPTH.set(depth + 1);
            Self
        })
    }
}

impl Drop for DepthGuard {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

/// Deserializes a nested value, failing beyond [`MAX_DEPTH`].
pub(super) fn deserialize_nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    let level = DepthGuard::enter();
    if level.is_none() {
        return Err(D::Error::custom(format_args!("transaction exceeds the maximum nesting depth of {MAX_DEPTH}")));
    }
    T::deserialize(deserializer)
}

#[cfg(test)]
mod tests {
    use crate::{
        codec::{self, cap},
        kv::conditional_txn::{ConditionalTxn, MAX_DEPTH, Operation},
    };

    fn nested(depth: usize) -> ConditionalTxn {
        (1..depth).fold(ConditionalTxn::new(), |inner, _| ConditionalTxn::new().then(Operation::Nested(inner)))
    }

    #[test]
    fn deeply_nested_frame_is_rejected_without_stack_overflow() {
        let fits = nested(MAX_DEPTH);
        let sent = codec::encode(&fits, cap::APPEND).unwrap();
        for _ in 0..3 {
            assert_eq!(codec::decode::<ConditionalTxn>(&sent, cap::APPEND).unwrap(), fits);
            // Repeats "no compares, one operation, which is a nested transaction".
            let mut hostile = vec![codec::VERSION];
            hostile.extend([0, 1, 3].repeat(1_000_000));
            let error = codec::decode::<ConditionalTxn>(&hostile, cap::APPEND).unwrap_err();
            assert!(error.to_string().contains("transaction exceeds the maximum nesting depth of 8"), "{error}");
        }
    }
}
