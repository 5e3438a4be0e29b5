//! The tasks whose new pods await, or were denied by, admission webhooks and policies.
//!
//! A task does not run while its pods are under review, so it neither repeats its proposal nor makes
//! it stale. After a denial, it runs with the denial as an input until its backoff ends. It creates
//! no pods meanwhile, but still deletes pods and updates its status.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use quorate_objects::snapshot::Stored;
use quorate_proto::{clock::Instant, kv::txn::Txn, limits::backoff::Backoff};

use super::Task;

/// The backoff after the first denial. It doubles with each further one.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// The longest backoff, and so the longest wait after a webhook has recovered.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// A proposal that must pass admission before it is committed.
#[derive(Debug)]
pub struct HeldProposal {
    /// The transactions, in order.
    pub operations: Vec<Txn>,
    /// Identifies the proposal in [`ControllerManager::release`](super::ControllerManager::release).
    pub ticket: Ticket,
}

/// The task and the version of the workload that a [`HeldProposal`] came from.
#[derive(Debug)]
pub struct Ticket {
    pub(super) task: Task,
    version: Version,
}

impl Ticket {
    /// Returns the workload's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.task.namespace()
    }
}

/// A workload's UID and generation. A denial does not outlast them, so a corrected template is
/// tried at once.
type Version = (String, i64);

#[derive(Debug, Default)]
pub(super) struct AdmissionHolds(BTreeMap<Task, Hold>);

#[derive(Debug, Default)]
struct Hold {
    /// The number of consecutive denials.
    denials: u32,
    /// `None` while a proposal is under review.
    denial: Option<Denial>,
}

#[derive(Debug)]
pub(super) struct Denial {
    pub(super) message: String,
    pub(super) until: Instant,
    version: Version,
}

impl AdmissionHolds {
    /// Suspends a task until its ticket is released.
    pub(super) fn hold(&mut self, task: Task, workload: &Stored, operations: Vec<Txn>) -> HeldProposal {
        self.0.entry(task.clone()).or_default().denial = None;
        HeldProposal { operations, ticket: Ticket { task, version: version(workload) } }
    }

    /// Ends a review, and starts the backoff if the pods were denied.
    pub(super) fn release(&mut self, ticket: Ticket, verdict: Result<(), impl Display>, now: Instant) {
        let Ticket { task, version } = ticket;
        let denials = self.0.remove(&task).unwrap_or_default().denials;
        if let Err(error) = verdict {
            let until = now + Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF).delay_after(denials);
            let denial = Some(Denial { message: error.to_string(), until, version });
            self.0.insert(task, Hold { denials: denials.saturating_add(1), denial });
        }
    }

    /// Forgets a task that no longer tries to create pods.
    pub(super) fn forget(&mut self, task: &Task) {
        self.0.remove(task);
    }

    pub(super) fn is_under_review(&self, task: &Task) -> bool {
        self.0.get(task).is_some_and(|hold| hold.denial.is_none())
    }

    /// Returns the denial that still applies to a task.
    pub(super) fn denial(&self, task: &Task, workload: Option<&Stored>, now: Instant) -> Option<&Denial> {
        let denial = self.0.get(task)?.denial.as_ref()?;
        (now < denial.until && denial.version == version(workload?)).then_some(denial)
    }
}

fn version(workload: &Stored) -> Version {
    (workload.object.uid().to_owned(), workload.object.generation())
}
