//! Certificate controller: issues and renews the TLS Secrets of Ingresses with `quorate.dev/tls`.
//!
//! It is not one of the pure controllers, because it generates keys and calls the ACME server. Each
//! issuer has its own loop, so a slow ACME order does not delay the cluster's Ingress CA.
//!
//! Invariant: it writes only Secrets that are missing or have its `quorate.dev/issued-by` annotation,
//! and that an editor of their namespace could write.

mod budget;
mod failure;
mod issuance;
mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_ingress::{acme::Client, certificates::CertificateRequest, renewal::RenewalSchedule};
use quorate_mesh::renewal_id;
use quorate_objects::{
    kinds::INGRESSES,
    snapshot::{DependencyTracker, Snapshot},
};
use quorate_offload::{offload, offload_if};
use quorate_proto::{
    clock::Instant,
    clock::Timestamp,
    error::{ApiError, chain},
    limits::backoff::Backoff,
};
use quorate_routing::{ingress::Issuer, issuance_failure::IssuanceFailure, network_settings::NetworkSettings};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};

use self::{
    budget::OrderBudget,
    issuance::{IssueError, IssuedCertificate, acme_client, issue, issuer_id},
    plan::{DueCertificate, Plan},
};
use super::{LeaderTasks, RETRY_DELAY};
use crate::pending_reasons::DecisionSource;

/// Maximum interval between checks of the renewal times, because the wall clock may jump.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum interval between passes, which bounds their cost under a high write rate.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between attempts for one certificate. Editors can end a backoff, but not this.
const ATTEMPT_SPACING: Duration = Duration::from_secs(2);
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the tasks that issue certificates, one for each issuer, and the one that exports their metrics.
pub(super) fn spawn(leader: &Arc<LeaderTasks>, term: &Runner) {
    term.spawn("acme_certificates", IssuerLoop::new(leader, Issuer::Acme));
    term.spawn("ingress_ca_certificates", IssuerLoop::new(leader, Issuer::ClusterCa));
    term.spawn("ingress_certificates", MetricsExport { snapshots: leader.snapshots.clone(), tracker: None });
}

fn has_ingress(snapshot: &Snapshot) -> bool {
    snapshot.list(&INGRESSES).next().is_some()
}

struct MetricsExport {
    snapshots: Snapshots,
    /// `None` while there is no Ingress.
    tracker: Option<DependencyTracker<()>>,
}

impl Task for MetricsExport {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::time::sleep(METRICS_INTERVAL).await;
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        if has_ingress(&snapshot) {
            let is_first = self.tracker.is_none();
            let tracker = self.tracker.get_or_insert_default();
            let outdated = offload_if(tracker.is_far_behind(&snapshot), || tracker.advance(&snapshot, |_| {}));
            if is_first || !outdated.is_empty() {
                offload(|| tracker.run(&(), quorate_metrics::certificates::record));
            }
        } else if self.tracker.take().is_some() {
            quorate_metrics::certificates::clear();
        }
        Ok(Next::OnWork)
    }
}

/// This leader's last attempt for a certificate that is still due.
struct Attempt {
    ended_at: Instant,
    /// A failure that could not be stored. Its backoff applies while this node leads.
    unstored_failure: Option<IssuanceFailure>,
}

/// Reconciles the certificates of one issuer.
struct IssuerLoop {
    leader: Arc<LeaderTasks>,
    issuer: Issuer,
    snapshots: Snapshots,
    /// `None` while there is no Ingress.
    tracker: Option<DependencyTracker<()>>,
    /// When to plan again even if nothing changes.
    wake_at: Option<Instant>,
    /// The time of the last plan. After the clock has been set back, its certificates may not be valid yet.
    planned_at: Timestamp,
    schedule: RenewalSchedule,
    /// Only ACME orders are charged to it.
    budget: OrderBudget,
    /// By the namespace and name of the Secret.
    attempts: BTreeMap<String, Attempt>,
    /// The certificates whose Secret could not be written, by its namespace and name. A quota can fill up
    /// during an order, and must not cost another one.
    unstored: BTreeMap<String, IssuedCertificate>,
    /// The end of each namespace's last attempt.
    turns: BTreeMap<String, Instant>,
}

impl Task for IssuerLoop {
    /// An order waits for the CA, and for DNS records to spread.
    const STALL_TIMEOUT: Duration = Duration::from_mins(30);
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        self.leader.catch_up().await;
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::time::sleep(MIN_INTERVAL).await;
        Ok(self.snapshots.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (snapshot, clock) = (Arc::clone(&self.snapshots.borrow_and_update()), Arc::clone(&self.leader.clock));
        if !has_ingress(&snapshot) {
            self.tracker = None;
            return Ok(Next::OnWork);
        }
        let is_due = self.tracker.is_none()
            || clock.wall() < self.planned_at
            || self.wake_at.is_some_and(|at| at <= clock.now());
        let tracker = self.tracker.get_or_insert_default();
        let outdated = offload_if(tracker.is_far_behind(&snapshot), || tracker.advance(&snapshot, |_| {}));
        if is_due || !outdated.is_empty() {
            let plan =
                offload(|| tracker.run(&(), |snapshot| Plan::new(snapshot, self.issuer, &self.schedule, clock.wall())));
            self.planned_at = clock.wall();
            // If the plan fails, the retry must plan again.
            self.wake_at = Some(clock.now());
            self.wake_at = Box::pin(self.execute(plan)).await?;
        }
        Ok(Next::by(self.wake_at, clock.now()))
    }
}

impl IssuerLoop {
    fn new(leader: &Arc<LeaderTasks>, issuer: Issuer) -> Self {
        Self {
            leader: Arc::clone(leader),
            issuer,
            snapshots: leader.snapshots.clone(),
            tracker: None,
            wake_at: None,
            planned_at: Timestamp::MIN,
            schedule: RenewalSchedule::default(),
            budget: OrderBudget::default(),
            attempts: BTreeMap::new(),
            unstored: BTreeMap::new(),
            turns: BTreeMap::new(),
        }
    }

    /// Takes the next step of a plan. Returns when to plan again even if nothing changes.
    async fn execute(&mut self, mut plan: Plan) -> Result<Option<Instant>, ApiError> {
        let leader = &*Arc::clone(&self.leader);
        self.merge_attempts(&mut plan.due);
        let wanted: BTreeSet<String> =
            plan.due.iter().map(|due| &due.request).chain(&plan.blocked).map(secret_name).collect();
        self.unstored.retain(|name, _| wanted.contains(name));
        self.report(&plan);
        self.schedule.track(plan.renewal_ids);
        let mut transactions = plan.cleanups;
        transactions.extend(failure::refusal_events(leader, &plan.reasons));
        leader.commit(transactions).await?;

        let now = leader.clock.now();
        let mut deadlines = Vec::from_iter(plan.next_renewal.map(|delay| now + delay.min(RECHECK_INTERVAL)));
        let mut ready = Vec::new();
        for due in &plan.due {
            let backoff = failure::remaining_backoff(due.failure.as_ref(), leader.clock.wall());
            let spaced_at = self.last_attempt(due).map_or(now, |ended_at| ended_at + ATTEMPT_SPACING);
            let allowed_at = spaced_at.max(self.budget.next_order(&due.request.namespace));
            let start_at = allowed_at.max(now + backoff.min(RECHECK_INTERVAL));
            if start_at <= now {
                ready.push(due);
            } else {
                deadlines.push(start_at);
            }
        }
        // Namespaces take turns, so that the slow failures of one do not hold up the others.
        ready.sort_by_key(|due| (self.turns.get(&due.request.namespace).copied(), self.last_attempt(due)));

        // Lookups are brief, and a steady supply of attempts must not hide a revocation.
        let has_lookups = self.schedule.next_lookup().is_some_and(|at| at <= now);
        if has_lookups {
            let settings = NetworkSettings::read(&leader.objects.latest());
            let client = acme_client(leader, &settings);
            self.schedule.refresh(&client, &settings.acme_directory).await;
        }
        if let Some(due) = ready.first().copied() {
            Box::pin(self.attempt(due)).await;
        }
        if has_lookups || !ready.is_empty() {
            return Ok(Some(now));
        }
        deadlines.extend(self.schedule.next_lookup());
        Ok(deadlines.into_iter().min())
    }

    fn last_attempt(&self, due: &DueCertificate) -> Option<Instant> {
        self.attempts.get(&secret_name(&due.request)).map(|attempt| attempt.ended_at)
    }

    /// Adds the failures that are only in memory, and forgets the certificates that are no longer due.
    fn merge_attempts(&mut self, all_due: &mut [DueCertificate]) {
        let mut earlier_attempts = std::mem::take(&mut self.attempts);
        let mut earlier_turns = std::mem::take(&mut self.turns);
        for due in all_due {
            self.turns.extend(earlier_turns.remove_entry(&due.request.namespace));
            let Some((name, attempt)) = earlier_attempts.remove_entry(&secret_name(&due.request)) else { continue };
            if let Some(unstored) = &attempt.unstored_failure
                && unstored.inputs == due.inputs
            {
                due.failure = Some(unstored.clone());
            }
            self.attempts.insert(name, attempt);
        }
    }

    /// Publishes the reasons of the waiting Ingresses. A failing certificate is a problem of its Ingress, and not
    /// of the task, because a tenant can cause it.
    fn report(&self, plan: &Plan) {
        let mut reasons = plan.reasons.clone();
        for due in &plan.due {
            let CertificateRequest { namespace, secret, ingresses, .. } = &due.request;
            let message = due.failure.as_ref().map(|failure| failure.describe(secret));
            let mut reason = message.unwrap_or_else(|| format!("issuing the Secret {secret}"));
            if self.budget.next_order(namespace) > self.leader.clock.now() {
                reason.push_str("; the namespace has had many failed or repeated orders, so the next one is delayed");
            }
            reasons.extend(ingresses.iter().map(|ingress| (ingress.clone(), reason.clone())));
        }
        let source = match self.issuer {
            Issuer::Acme => DecisionSource::AcmeCertificates,
            Issuer::ClusterCa => DecisionSource::CaCertificates,
        };
        self.leader.reasons.record(source, reasons);
    }

    async fn issue_and_store(&mut self, due: &DueCertificate, client: &Client) -> Result<(), IssueError> {
        let leader = &*Arc::clone(&self.leader);
        let issuer = self.issuer;
        let CertificateRequest { namespace, secret, hosts, .. } = &due.request;
        let is_due =
            |issued: &IssuedCertificate| plan::is_due_at_once(&issued.certificate, issuer, hosts, leader.clock.wall());
        let current_issuer = issuer_id(&leader.objects.latest(), issuer);
        let issued = match self.unstored.remove(&secret_name(&due.request)) {
            Some(kept) if kept.issuer_id == current_issuer && !is_due(&kept) => kept,
            _ => issue(leader, issuer, &due.request, due.replaces.as_deref(), client).await?,
        };
        if let Err(error) = issuance::store(leader, &due.request, &issued).await {
            self.unstored.insert(secret_name(&due.request), issued);
            return Err(error);
        }
        tracing::info!(namespace, secret, ?hosts, "issued an Ingress certificate");
        if let Some(id) = renewal_id(issued.certificate.chain.as_bytes()) {
            self.schedule.record_issued(id, leader.clock.now());
        }
        // Otherwise a wrong clock, ours or the CA's, would cause a flood of orders.
        if is_due(&issued) { Err(IssueError::DueAtOnce) } else { Ok(()) }
    }

    async fn attempt(&mut self, due: &DueCertificate) {
        let leader = &*Arc::clone(&self.leader);
        let CertificateRequest { namespace, secret, .. } = &due.request;
        let client = acme_client(leader, &NetworkSettings::read(&leader.objects.latest()));
        let result = Box::pin(self.issue_and_store(due, &client)).await;
        if self.issuer == Issuer::Acme {
            self.budget.record(namespace, secret, result.is_ok(), leader.clock.now());
        }
        let mut unstored_failure = None;
        if let Err(error) = result {
            let failure = failure::after_attempt(due, self.issuer, &error, client.retry_after(), leader.clock.wall());
            tracing::warn!(namespace, secret, because = chain(&error), "failed to issue an Ingress certificate");
            if !failure::store(leader, &due.request, &failure).await {
                unstored_failure = Some(failure);
            }
        }
        let ended_at = leader.clock.now();
        self.attempts.insert(secret_name(&due.request), Attempt { ended_at, unstored_failure });
        self.turns.insert(namespace.clone(), ended_at);
    }
}

fn secret_name(request: &CertificateRequest) -> String {
    format!("{}/{}", request.namespace, request.secret)
}
