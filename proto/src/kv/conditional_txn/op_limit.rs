//! Operation count limit for decoding client transactions and their results.
//!
//! Invariant: every transaction that [`super::ConditionalTxn::check`] accepts can be decoded. Log
//! entries are decoded without a limit, because they were accepted when they were proposed.

use std::cell::Cell;

use serde::{Deserialize, Deserializer};

use super::{ConditionalTxnError, MAX_DEPTH, MAX_TOTAL_OPERATIONS, OperationResult, depth_limit};
use crate::{codec::bounded_vec, kv::txn::Command};

/// Maximum total length of all lists. It exceeds the operation limit because a nested transaction
/// counts only as its contents there, but is also a list element.
const MAX_ELEMENTS: usize = MAX_DEPTH * MAX_TOTAL_OPERATIONS;

thread_local! {
    /// The remaining element budget of the value that this thread is decoding. `None` means no
    /// limit.
    static REMAINING: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Clears the element budget on drop.
struct BudgetGuard;

impl Drop for BudgetGuard {
    fn drop(&mut self) {
        REMAINING.set(None);
    }
}

/// Deserializes a client's command under the element budget.
pub(crate) fn client_command<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Command, D::Error> {
    REMAINING.set(Some(MAX_ELEMENTS));
    let _guard = BudgetGuard;
    Command::deserialize(deserializer)
}

/// Deserializes a list of compares or operations.
pub(crate) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    bounded_vec::list(deserializer, consume_budget)
}

/// The results of one operation list.
#[derive(Deserialize)]
struct Results(#[serde(deserialize_with = "list")] Vec<OperationResult>);

/// Deserializes a transaction's results. Each operation has one result, so the same budget applies.
pub(crate) fn results<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<OperationResult>>, D::Error> {
    REMAINING.set(Some(MAX_ELEMENTS));
    let _guard = BudgetGuard;
    Ok(Option::<Results>::deserialize(deserializer)?.map(|Results(results)| results))
}

/// Deserializes the results of a nested transaction.
pub(super) fn nested_results<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<OperationResult>, D::Error> {
    depth_limit::deserialize_nested(deserializer).map(|Results(results)| results)
}

/// Deducts `length` from the element budget.
fn consume_budget(length: usize) -> Result<(), ConditionalTxnError> {
    if let Some(left) = REMAINING.get() {
        let all = length.saturating_add(MAX_ELEMENTS - left);
        REMAINING.set(Some(left.checked_sub(length).ok_or(ConditionalTxnError::TotalOperations(all))?));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec::{self, cap},
        ids::RequestId,
        kv::{
            conditional_txn::{ConditionalTxn, ConditionalTxnResult, Operation},
            range::KeyRange,
            txn::{MAX_OPERATIONS, Revision},
        },
        rpc::kv::KvRequest,
    };

    fn command(branch: ConditionalTxn) -> Command {
        Command::Conditional { request: RequestId(1), branch }
    }

    /// Encodes and decodes a command as a client request.
    fn round_trip(command: Command) -> Result<KvRequest, String> {
        let frame = codec::encode(&KvRequest::Execute(command), cap::API).unwrap();
        codec::decode(&frame, cap::API).map_err(|error| error.to_string())
    }

    #[test]
    fn oversized_length_prefix_is_rejected_before_decoding() {
        // A conditional transaction with request ID 1 that declares a million compares but contains
        // none.
        let claims = [&[codec::VERSION, 1, 1, 1, 252][..], &1_000_000_u32.to_le_bytes()].concat();
        let error = codec::decode::<KvRequest>(&claims, cap::API).unwrap_err();
        let expected = "transaction has 1000000 compares and operations across all branches, exceeding the limit of \
            384";
        assert_eq!(error.to_string(), format!("malformed: {expected}"));
    }

    #[test]
    fn nested_lists_share_budget_except_in_log_entries() {
        let hundred = |operation| ConditionalTxn { then: vec![operation; 100], ..ConditionalTxn::new() };
        let many = command(hundred(Operation::Nested(hundred(Operation::Nested(ConditionalTxn::new())))));
        let error = round_trip(many.clone()).unwrap_err();
        assert!(error.contains("transaction has 3100 compares and operations"), "{error}");
        let logged = codec::encode(&many, cap::APPEND).unwrap();
        assert_eq!(codec::decode::<Command>(&logged, cap::APPEND).unwrap(), many);
    }

    #[test]
    fn largest_valid_transaction_decodes() {
        let delete = Operation::delete(KeyRange::all());
        let deep = (1..MAX_DEPTH).fold(delete, |within, _| Operation::Nested(ConditionalTxn::new().then(within)));
        let operations = vec![deep; MAX_OPERATIONS + 1 - MAX_DEPTH];
        let branch = ConditionalTxn { then: operations.clone(), otherwise: operations, ..ConditionalTxn::new() };
        assert_eq!(branch.check(), Ok(()));
        let largest = command(branch);
        assert_eq!(round_trip(largest.clone()), Ok(KvRequest::Execute(largest)));
    }

    #[test]
    fn results_have_same_limit_as_operations() {
        let read = |many: usize| {
            let within = OperationResult::Nested { succeeded: true, results: vec![OperationResult::Put(None); many] };
            let branched =
                ConditionalTxnResult { revision: Revision(1), succeeded: true, results: Some(vec![within; 2]) };
            let sent = codec::encode(&branched, cap::API).unwrap();
            let read = codec::decode::<ConditionalTxnResult>(&sent, cap::API).map_err(|error| error.to_string());
            read.map(|read| read == branched)
        };
        assert_eq!(read(MAX_ELEMENTS / 2 - 1), Ok(true));
        let error = read(MAX_ELEMENTS / 2).unwrap_err();
        assert!(error.contains("transaction has 3074 compares and operations"), "{error}");
    }
}
