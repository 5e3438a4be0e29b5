//! The problems that were reported and the messages that are still owed, as one leader stores them
//! for the next.
//!
//! The state is a Secret, because it quotes the problems of all namespaces. Times are Unix seconds.
//!
//! Invariant: it changes only when a problem opens or resolves, a message is delivered, or the
//! settings change, so an idle cluster writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{object::Object, secret::secret_value};
use quorate_proto::rpc::problem::Problem;
use serde::{Deserialize, Serialize};

/// The name of the Secret, which is in the namespace of the settings.
pub const STATE_NAME: &str = "quorate-notification-state";

/// The key of the Secret that holds the [`State`] as JSON.
pub const DATA_KEY: &str = "state";

/// What the receivers have been told.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct State {
    /// The open problems, and the most recently resolved ones.
    pub records: Vec<Record>,
    /// The state of each receiver, by name.
    pub receivers: BTreeMap<String, ReceiverState>,
}

/// The latest occurrence of a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The problem as it was when it opened. Following its changing numbers would cause writes.
    pub problem: Problem,
    /// The time at which it opened.
    pub opened: i64,
    /// The time at which it was resolved.
    pub resolved: Option<i64>,
    /// The number of times in a row that it has returned soon after it was resolved.
    pub recurrences: u32,
    /// The receivers that have not been told of its latest change.
    pub owed: BTreeSet<String>,
}

/// The deliveries to one receiver.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReceiverState {
    /// Detects that the name now stands for another server, which knows of no problem.
    pub url_checksum: u32,
    /// The time at which the receiver has its whole burst of messages again.
    pub paced_until: i64,
    /// The number of resolved problems that were forgotten before it could be told.
    pub dropped: usize,
    /// The time of the last message about problems.
    pub last_sent: Option<i64>,
    /// The result of the last test.
    pub test: Option<TestResult>,
}

/// The result of a test message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestResult {
    /// The ID with which the test was requested.
    pub id: String,
    /// The cause, if the delivery failed.
    pub error: Option<String>,
}

impl State {
    /// Parses the Secret. Returns `None` if it holds no state.
    #[must_use]
    pub fn parse(secret: &Object) -> Option<Self> {
        serde_json::from_slice(&secret_value(secret, DATA_KEY)?).ok()
    }

    /// Returns the number of new and resolved problems of which a receiver has not been told.
    #[must_use]
    pub fn pending(&self, receiver: &str) -> usize {
        let dropped = self.receivers.get(receiver).map_or(0, |state| state.dropped);
        self.records.iter().filter(|record| record.owed.contains(receiver)).count() + dropped
    }
}
