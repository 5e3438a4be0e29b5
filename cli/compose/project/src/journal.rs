//! What the steps of an operation store in the cluster: their output, and the notes by which the next leader continues them.
//!
//! Invariant: a step that must not happen twice follows a [`Journal::save`] of the notes that tell whether it has.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    time::Duration,
};

use quorate_client::client::Client;
use quorate_objects::compose::{project::OperationJob, release::CopyPart};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::txn::Document,
    rpc::project::{OperationProgress, OutputLine, ProjectAction, ProjectFacts, ProjectReport, ProjectRequest},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{
    sync::{Mutex, Notify},
    time::sleep,
};

use crate::{handover::Handover, status};

/// Maximum size of the stored output, and of one of its lines, in bytes.
const MAX_OUTPUT: usize = 48 << 10;
const MAX_LINE: usize = 2 << 10;

/// The time for which new lines are collected before they are stored.
const OUTPUT_DELAY: Duration = Duration::from_millis(50);

/// What an operation has found and done. It is stored as JSON, so fields can only be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Notes {
    /// The ID of the operation. A new operation starts with the notes of the previous operation.
    operation: String,
    /// The ID of the observed release. Until this operation has recorded a release, it is the release of an earlier
    /// operation.
    pub(crate) release: Option<String>,
    /// Whether the observed release takes over services from an unverified release, without writing them again.
    pub(crate) inherits_unverified: bool,
    /// Whether the server has admitted every object of the operation, except for those of the handovers.
    pub(crate) has_written_all: bool,
    /// The services that a user had stopped before the operation.
    pub(crate) stopped_by_owner: Option<BTreeSet<String>>,
    /// The services that an earlier operation had left stopped.
    pub(crate) held_earlier: BTreeSet<String>,
    /// The run of each task that had finished before the operation.
    pub(crate) finished_runs: Option<BTreeMap<String, String>>,
    /// Whether the volumes are populated, or their data is replaced.
    pub(crate) has_data: bool,
    /// The data that a restore has replaced.
    pub(crate) replaced_data: Vec<CopyPart>,
    /// The timeout of the operation's release. It is set only while a failure of the release would cause an automatic
    /// rollback.
    pub(crate) return_timeout: Option<Duration>,
    /// How the operation has changed each service, as in `updated`. After an interruption, the objects no longer tell.
    pub(crate) service_changes: BTreeMap<String, String>,
    /// The services whose line has been printed.
    pub(crate) reported_services: BTreeSet<String>,
    /// The changes that wait for their service to become ready.
    pub(crate) handovers: Vec<Handover>,
}

/// The state of an operation.
pub(crate) struct Journal {
    /// The operation's ID.
    pub(crate) id: String,
    /// The name of the user who has asked for it.
    pub(crate) requester: String,
    /// The time of that request, as a Unix timestamp.
    pub(crate) requested: i64,
    pub(crate) notes: RefCell<Notes>,
    pub(crate) facts: RefCell<ProjectFacts>,
    pub(crate) progress: RefCell<OperationProgress>,
    /// `None` for `compose run`, which is no operation.
    store: Option<Store>,
    has_output: Notify,
}

struct Store {
    client: Client,
    namespace: String,
    project: String,
    /// The last report. The lock keeps the reports in order.
    saved: Mutex<ProjectReport>,
}

impl Journal {
    /// Continues the journal of a job's operation.
    pub(crate) fn open(job: OperationJob, client: Client) -> Result<Self, ApiError> {
        let invalid = |because: String| ApiError::new(Reason::Internal, "failed to read the operation", because);
        let OperationJob { run, mut status, .. } = job;
        let operation = status.operations.pop().ok_or_else(|| invalid("the project has none".to_owned()))?;
        let mut notes: Notes = match operation.progress.notes.as_str() {
            "" => Notes::default(),
            text => serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?,
        };
        // The release and the handovers are kept. If this operation changes nothing, the services of the previous
        // operation may still become ready.
        if notes.operation != operation.id {
            let Notes { release, handovers, .. } = notes;
            notes = Notes { operation: operation.id.clone(), release, handovers, ..Notes::default() };
        }
        let saved = Mutex::new(ProjectReport { progress: operation.progress.clone(), facts: status.facts.clone() });
        Ok(Self {
            id: operation.id,
            requester: operation.requester,
            requested: operation.requested,
            notes: RefCell::new(notes),
            facts: RefCell::new(status.facts),
            progress: RefCell::new(operation.progress),
            store: Some(Store { client, namespace: run.namespace, project: run.project, saved }),
            has_output: Notify::new(),
        })
    }

    /// Returns a journal that is not stored.
    pub(crate) fn detached(id: RequestId, facts: ProjectFacts) -> Self {
        Self {
            id: id.to_string(),
            requester: String::new(),
            requested: 0,
            notes: RefCell::default(),
            facts: RefCell::new(facts),
            progress: RefCell::default(),
            store: None,
            has_output: Notify::new(),
        }
    }

    /// Returns the suffix of the names that the operation chooses. It is the same after an interruption.
    pub(crate) fn suffix(&self) -> &str {
        suffix_of(&self.id)
    }

    /// Returns the idempotency key of the requests that must have their effect once.
    pub(crate) fn key(&self) -> RequestId {
        RequestId(self.id.bytes().fold(0, |key, byte| key << 8 | u128::from(byte)))
    }

    /// Stores the present state, unless the cluster already has the same state.
    pub(crate) async fn save(&self) -> Result<(), ApiError> {
        let Some(Store { client, namespace, project, saved }) = &self.store else { return Ok(()) };
        let mut saved = saved.lock().await;
        let notes = json!(*self.notes.borrow()).to_string();
        let progress = OperationProgress { notes, ..self.progress.borrow().clone() };
        let report = ProjectReport { progress, facts: self.facts.borrow().clone() };
        if report != *saved {
            let action = ProjectAction::Report(Document(json!(report).to_string().into()));
            status::send(client, ProjectRequest { namespace: namespace.clone(), project: project.clone(), action })
                .await?;
            *saved = report;
        }
        Ok(())
    }

    /// Stores new output soon after it is printed. Returns only if storing fails.
    pub(crate) async fn save_output(&self) -> Result<!, ApiError> {
        loop {
            self.has_output.notified().await;
            sleep(OUTPUT_DELAY).await;
            self.save().await?;
        }
    }

    /// Sets the text of the client's progress bar.
    pub(crate) fn set_awaited(&self, mut text: String) {
        text.truncate(text.floor_char_boundary(MAX_LINE));
        let awaited = &mut self.progress.borrow_mut().awaited;
        if *awaited != text {
            *awaited = text;
            self.has_output.notify_one();
        }
    }

    /// Returns one of the operation's two output streams.
    pub(crate) const fn stream(&self, is_diagnostic: bool) -> JournalStream<'_> {
        JournalStream { journal: self, is_diagnostic, line: Vec::new() }
    }

    fn add_line(&self, mut line: OutputLine) {
        line.text.truncate(line.text.floor_char_boundary(MAX_LINE));
        let mut progress = self.progress.borrow_mut();
        progress.output.push(line);
        while progress.output.iter().map(|line| line.text.len() + 1).sum::<usize>() > MAX_OUTPUT {
            progress.output.remove(0);
            progress.dropped_lines += 1;
        }
        self.has_output.notify_one();
    }
}

/// Returns the suffix of the names that the operation with this ID chooses, such as the ID of its release.
pub(crate) fn suffix_of(operation: &str) -> &str {
    &operation[..operation.floor_char_boundary(8)]
}

/// A stream whose lines go into a [`Journal`].
pub(crate) struct JournalStream<'a> {
    journal: &'a Journal,
    is_diagnostic: bool,
    /// The line that has not ended yet.
    line: Vec<u8>,
}

impl Write for JournalStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if let Some(line) = self.line.strip_suffix(b"\n") {
                let text = String::from_utf8_lossy(line).into_owned();
                self.journal.add_line(OutputLine { text, is_diagnostic: self.is_diagnostic });
                self.line.clear();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_keeps_its_end_and_counts_the_rest() {
        let journal = Journal::detached(RequestId(1), ProjectFacts::default());
        let mut stream = journal.stream(false);
        for number in 0..100 {
            write!(stream, "{number} ").unwrap();
            writeln!(stream, "{}", "é".repeat(MAX_LINE)).unwrap();
        }
        let progress = journal.progress.borrow();
        assert_eq!(progress.dropped_lines + progress.output.len(), 100);
        assert!(
            progress.output.len() <= MAX_OUTPUT / (MAX_LINE - 1)
                && progress.output.last().unwrap().text.starts_with("99 é")
        );
    }
}
