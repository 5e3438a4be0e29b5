//! How many compares and operations a transaction may have while it is read from whoever asks for it, and how many of them are answered.
//!
//! Invariant: whatever [`super::Branch::check`] accepts is read. So is whatever is in the log, however much it is: it was accepted when it was
//! proposed.

use std::cell::Cell;

use serde::{Deserialize, Deserializer};

use super::{BranchError, MAX_DEPTH, MAX_WITHIN, OperationResult, depth_limit};
use crate::{codec::bounded_vec, kv::txn::Command};

/// The most elements of all lists together: a branch counts as what is in it, and is an element of its own list all the same.
const MOST: usize = MAX_DEPTH * MAX_WITHIN;

thread_local! {
    /// How many more the command may have that this thread reads for somebody; `None` while it reads for nobody.
    static LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Somebody asks for what is read, until this is dropped.
struct Asked;

impl Drop for Asked {
    fn drop(&mut self) {
        LEFT.set(None);
    }
}

/// Reads a command that somebody asks for.
pub(crate) fn asked<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Command, D::Error> {
    LEFT.set(Some(MOST));
    let _asked = Asked;
    Command::deserialize(deserializer)
}

/// Reads a list of compares or operations.
pub(crate) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    bounded_vec::list(deserializer, take)
}

/// What the operations of one way came to.
#[derive(Deserialize)]
struct Results(#[serde(deserialize_with = "list")] Vec<OperationResult>);

/// Reads what a transaction came to. Each operation has one answer, so there are no more of these than of those.
pub(crate) fn results<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<OperationResult>>, D::Error> {
    LEFT.set(Some(MOST));
    let _asked = Asked;
    Ok(Option::<Results>::deserialize(deserializer)?.map(|Results(results)| results))
}

/// Reads what a branch within came to.
pub(super) fn results_within<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<OperationResult>, D::Error> {
    depth_limit::within(deserializer).map(|Results(results)| results)
}

/// Takes so many of those that the command may still have.
fn take(length: usize) -> Result<(), BranchError> {
    if let Some(left) = LEFT.get() {
        let all = length.saturating_add(MOST - left);
        LEFT.set(Some(left.checked_sub(length).ok_or(BranchError::Within(all))?));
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
            conditional_txn::{Branch, Branched, Operation},
            range::KeyRange,
            txn::{MAX_OPERATIONS, Revision},
        },
        rpc::kv::StoreRequest,
    };

    fn command(branch: Branch) -> Command {
        Command::Branch { request: RequestId(1), branch }
    }

    /// What becomes of a command that a user asks for.
    fn sent(command: Command) -> Result<StoreRequest, String> {
        let frame = codec::encode(&StoreRequest::Execute(command), cap::API).unwrap();
        codec::decode(&frame, cap::API).map_err(|error| error.to_string())
    }

    #[test]
    fn a_transaction_that_claims_to_have_too_much_is_refused_before_any_of_it_is_read() {
        // A command, which is a branch, of request 1 and a million compares, none of which follows.
        let claims = [&[codec::VERSION, 1, 1, 1, 252][..], &1_000_000_u32.to_le_bytes()].concat();
        let error = codec::decode::<StoreRequest>(&claims, cap::API).unwrap_err();
        let said = "a transaction of 1000000 compares and operations in all its branches is beyond the limit of 384";
        assert_eq!(error.to_string(), format!("malformed: {said}"));
    }

    #[test]
    fn branches_within_count_together_unless_they_are_in_the_log() {
        let hundred = |operation| Branch { then: vec![operation; 100], ..Branch::new() };
        let many = command(hundred(Operation::Branch(hundred(Operation::Branch(Branch::new())))));
        let error = sent(many.clone()).unwrap_err();
        assert!(error.contains("a transaction of 3100 compares and operations"), "{error}");
        let logged = codec::encode(&many, cap::APPEND).unwrap();
        assert_eq!(codec::decode::<Command>(&logged, cap::APPEND).unwrap(), many);
    }

    #[test]
    fn the_largest_transactions_that_are_accepted_are_read() {
        let delete = Operation::delete(KeyRange::all());
        let deep = (1..MAX_DEPTH).fold(delete, |within, _| Operation::Branch(Branch::new().then(within)));
        let way = vec![deep; MAX_OPERATIONS + 1 - MAX_DEPTH];
        let branch = Branch { then: way.clone(), otherwise: way, ..Branch::new() };
        assert_eq!(branch.check(), Ok(()));
        let largest = command(branch);
        assert_eq!(sent(largest.clone()), Ok(StoreRequest::Execute(largest)));
    }

    #[test]
    fn a_transaction_has_no_more_answers_than_it_may_have_operations() {
        let read = |many: usize| {
            let within = OperationResult::Branch { succeeded: true, results: vec![OperationResult::Put(None); many] };
            let branched = Branched { revision: Revision(1), succeeded: true, results: Some(vec![within; 2]) };
            let sent = codec::encode(&branched, cap::API).unwrap();
            let read = codec::decode::<Branched>(&sent, cap::API).map_err(|error| error.to_string());
            read.map(|read| read == branched)
        };
        assert_eq!(read(MOST / 2 - 1), Ok(true));
        let error = read(MOST / 2).unwrap_err();
        assert!(error.contains("a transaction of 3074 compares and operations"), "{error}");
    }
}
