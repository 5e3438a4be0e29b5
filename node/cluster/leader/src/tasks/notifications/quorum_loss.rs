//! Reports a lost quorum, which no leader can report and the store cannot record.
//!
//! A member that has no quorum says so itself, to the receivers in its local copy of the settings. It
//! cannot tell a dead majority from its own isolation, so the problem names the member. Its state is
//! in memory only.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_apiserver::notification_settings::NotificationSettings;
use quorate_objects::{kinds::NODES, node_fault::NodeFault};
use quorate_problems::{NO_QUORUM, notification_state::State};
use quorate_proto::{
    error::ApiError,
    kv::query::ReadConsistency,
    limits::backoff::Backoff,
    rpc::{
        ClusterStatus,
        problem::{Problem, Scope, Severity, Subject},
    },
};
use quorate_task::{Closed, Next, Pass, PassResult, Task};

use super::{is_in_use, notifier::Notifier, report, tracker::Now, wait_until_in_use};
use crate::tasks::LeaderTasks;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Number of consecutive checks that may fail, as during an election or a restart.
const TOLERATED_FAILURES: u32 = 2;

/// In a cluster with more members than this, only voters report, which bounds the number of messages.
const MAX_REPORTING_MEMBERS: usize = 5;

/// Watches this member's contact with a quorum.
pub struct QuorumNotifier {
    member: LeaderTasks,
    watch: QuorumWatch,
}

impl QuorumNotifier {
    /// Creates the task of one member.
    pub fn new(member: LeaderTasks) -> Self {
        Self { member, watch: QuorumWatch::default() }
    }
}

impl Task for QuorumNotifier {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const RETRY: Backoff = Backoff::fixed(CHECK_INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        if is_in_use(&self.member.snapshots.borrow()) { Next::OnWork } else { Next::Now }
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until_in_use(&mut self.member.snapshots, CHECK_INTERVAL).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if !is_in_use(&self.member.snapshots.borrow()) {
            self.watch = QuorumWatch::default();
            return Ok(Next::OnWork);
        }
        let next = report(&Box::pin(self.watch.check(&self.member)).await?, pass);
        // If the last receiver was removed meanwhile, one more pass must end its failure.
        Ok(if is_in_use(&self.member.snapshots.borrow()) { next } else { Next::Now })
    }
}

#[derive(Default)]
struct QuorumWatch {
    failed_checks: u32,
    notifier: Option<Notifier>,
}

impl QuorumWatch {
    /// Checks the quorum and delivers what is due. Returns a phrase for each failing receiver.
    async fn check(&mut self, member: &LeaderTasks) -> Result<Vec<String>, ApiError> {
        let has_quorum = member.objects.snapshot(ReadConsistency::Linearizable).await.is_ok();
        self.failed_checks = if has_quorum { 0 } else { self.failed_checks.saturating_add(1) };
        let status = member.cluster.status().await?;
        let mut problems = Vec::new();
        if self.failed_checks > TOLERATED_FAILURES && is_reporter(&status) {
            problems.push(explain(member, &status.node_name).await?);
        }

        // Heartbeats and tests are the leader's.
        let mut receivers = NotificationSettings::read(&member.objects.latest()).receivers.clone();
        receivers.retain(|_, receiver| receiver.wants_problems());
        for receiver in receivers.values_mut() {
            receiver.test = None;
        }
        let notifier = self.notifier.get_or_insert_with(|| Notifier::new(status.cluster, State::default()));
        notifier.observe_commits(&member.objects.latest());
        let mut deliveries = Vec::new();
        for delivery in notifier.plan(&receivers, &problems, Now::read(&*member.clock)) {
            deliveries.push(delivery.send(&*member.cluster));
        }
        for outcome in join_all(deliveries).await {
            notifier.finish(outcome, Now::read(&*member.clock));
        }
        Ok(notifier.failures())
    }
}

fn is_reporter(status: &ClusterStatus) -> bool {
    let Some(own) = status.members.iter().find(|member| member.id == status.node) else { return false };
    own.voter || status.members.len() <= MAX_REPORTING_MEMBERS
}

/// Returns the reason why this member cannot read the store. Its own disk is a better one than the other members.
async fn explain(member: &LeaderTasks, node: &str) -> Result<Problem, ApiError> {
    let lost_quorum = lost_quorum(node);
    let is_own_disk = |problem: &&Problem| {
        problem.object == lost_quorum.object && problem.reason == NodeFault::DiskFailed.condition_type()
    };
    let disk_failure = member.cluster.problems().await?.iter().find(is_own_disk).cloned();
    Ok(disk_failure.unwrap_or(lost_quorum))
}

fn lost_quorum(node: &str) -> Problem {
    Problem {
        object: Subject { kind: NODES.kind.to_string(), namespace: None, name: node.to_owned() },
        reason: NO_QUORUM.to_owned(),
        scope: Scope::default(),
        severity: Severity::Error,
        cause: "it cannot reach a majority of the voters, so either it is cut off or the cluster has no leader and \
                replaces no failed pod"
            .to_owned(),
        hint: Some(format!("run `quorate status` on {node}, and start or reconnect the other members")),
        since: None,
    }
}
