//! The primary's task for one standby: it makes rounds, and reports what keeps the copy behind.
//!
//! A round finds and sends the changes while the pods run, freezes the pods for the last ones, and commits.
//!
//! Invariant: a round is committed only if nothing could write between the start and the end of its last pass, or if
//! that pass has found nothing.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_agent::VolumeUserError;
use quorate_objects::compose;
use quorate_proto::{clock::Instant, kv::txn::Revision, limits::backoff::Backoff};
use quorate_standby::protocol::{Findings, PoolRequest, Round, Scope, SourceRequest};
use quorate_storage::{
    disk_rollback,
    standby::{MAX_LAG, Report, Standby},
    volume_operation::{NodeRef, create::held_reason},
};
use quorate_volume::error::VolumeError;
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use super::{
    SessionError,
    copier::{Copier, Destination, check_disks, present_round, unless_differing},
    link::{Body, Call, Link},
    raise_term,
};
use crate::{
    VolumeHost,
    calls::{service::one_line, standby::PrimaryReport},
    standby_state::LastRound,
};

/// The time between the starts of two rounds.
const INTERVAL: Duration = Duration::from_secs(10);

/// The time after which a round thaws its pods, even if its pass has not ended.
const FREEZE_LIMIT: Duration = Duration::from_secs(1);

/// After a freeze, the pods run for this many times its length, so they are frozen for at most 1% of the time.
const REST_PER_FREEZE: u32 = 99;

/// Maximum size of the changes that a frozen pass keeps in memory, in bytes. A pass could not find more changes within
/// [`FREEZE_LIMIT`] anyway.
const MAX_FROZEN_BYTES: usize = 64 << 20;

/// The passes before the freeze end once a pass sends fewer than this many bytes.
const SMALL_PASS: u64 = 1 << 20;
const MAX_LIVE_PASSES: usize = 5;

/// The number of entries up to which the frozen pass examines all entries. Examining that many takes a few
/// milliseconds.
const MAX_FULL_PASS_ENTRIES: u64 = 1000;

/// The number of rounds in a row that may fail to be confirmed, before the frozen pass examines all entries.
const MAX_UNCONFIRMED: u32 = 2;

/// The interval at which both disks are compared, and for which a difference is reported.
const COMPARISON_INTERVAL: Duration = Duration::from_hours(24);

/// The number of rounds over which a comparison is spread at most. These rounds take about eight hours.
const COMPARISON_SHARES: u64 = 3000;

/// The delays before a new session.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(20));
const MAX_REST: Duration = Duration::from_mins(5);

/// The cause of a lag for which nothing else is known.
const USUAL_DELAY: &str = "its data takes that long to read and to send";

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

struct Primary {
    host: VolumeHost,
    /// The record, with the term that is on this node's disk.
    standby: Standby,
    progress: Mutex<Progress>,
    /// What the next round waits for. It is reported once the copy lags too far behind.
    delay: watch::Sender<Option<String>>,
}

#[derive(Clone)]
struct Progress {
    /// The point in time of the last round, or else the start of the task.
    copied_at: Instant,
    /// The report that the record should have. Its `delay` dates from before this task, until the first round clears
    /// it.
    report: Report,
}

/// The rounds that one source process and one pool process make together.
struct Session<'a> {
    primary: &'a Primary,
    copier: Copier<'a>,
    /// The number of rounds in a row in which an entry has changed that was not busy.
    unconfirmed: u32,
    /// The earliest time for the next freeze.
    next_freeze_at: Instant,
    /// The time from which rounds are followed by a share of the comparison.
    compare_from: Instant,
    tracking_error: Option<String>,
}

/// Runs until it is dropped, which must happen when the record's term, nodes or volumes change.
pub(super) async fn run(host: VolumeHost, mut standby: Standby, mut requests: mpsc::Receiver<LastRound>) -> ! {
    let mut backoff = RETRY;
    standby.term = loop {
        match raise_term(&host, &standby.name, standby.term).await {
            Ok(term) => break term,
            Err(error) => tracing::warn!(%error, "failed to record the term of a standby; retrying"),
        }
        sleep(backoff.next_delay()).await;
    };
    let progress = Mutex::new(Progress { copied_at: host.clock.now(), report: standby.report.clone() });
    let primary = Primary { host, standby, progress, delay: watch::Sender::default() };
    tokio::select! {
        never = Box::pin(primary.copy(&mut requests)) => never,
        never = Box::pin(primary.report()) => never,
    }
}

impl Primary {
    async fn copy(&self, requests: &mut mpsc::Receiver<LastRound>) -> ! {
        let Some(node) = &self.standby.node else { std::future::pending::<!>().await };
        let mut backoff = RETRY;
        loop {
            let Progress { copied_at: before, report } = self.progress.lock().clone();
            if let Some(claim) = report.emptied {
                self.delay.send_replace(Some(SessionError::Emptied(claim).to_string()));
                // Closing the channel makes a move's request for its last round fail at once.
                requests.close();
                while requests.recv().await.is_some() {}
                std::future::pending::<!>().await;
            }
            let began = self.host.clock.now();
            let Err(error) = Box::pin(self.run_session(node, requests)).await;
            tracing::warn!(%error, "the rounds of a standby have stopped; starting again");
            self.delay.send_replace(Some(error.to_string()));
            Box::pin(self.note_failure(&error)).await;
            // A session reads all data on both nodes, so sessions that keep failing get at most half of the time.
            let mut rest = self.host.clock.now().since(began).min(MAX_REST);
            if self.progress.lock().copied_at != before {
                (backoff, rest) = (RETRY, Duration::ZERO);
            }
            sleep(backoff.next_delay().max(rest)).await;
        }
    }

    async fn note_failure(&self, error: &SessionError) {
        let disks = Box::pin(check_disks(&self.host, &self.standby)).await;
        let is_missing =
            |error: &VolumeError| matches!(error, VolumeError::DiskChanged { .. } | VolumeError::Missing(_));
        let report = &mut self.progress.lock().report;
        report.lacks_disk = disks.as_ref().is_err_and(is_missing);
        match error {
            SessionError::Differs => report.difference = Some(self.host.clock.wall().as_second()),
            SessionError::Volume(error) => report.lacks_disk |= is_missing(error),
            SessionError::Outdated(_) => report.is_outdated = true,
            // A volume also looks empty while its disk is not mounted, but its files return with the disk.
            SessionError::Emptied(claim) if !report.lacks_disk => report.emptied = Some(claim.clone()),
            _ => {}
        }
    }

    async fn run_session(&self, node: &NodeRef, requests: &mut mpsc::Receiver<LastRound>) -> Result<!, SessionError> {
        let Self { host, standby, delay, .. } = self;
        while let Err(reason) = self.steady_claims() {
            delay.send_replace(Some(reason));
            sleep(REPORT_INTERVAL).await;
        }
        let body = Body::Pool(PoolRequest::Read);
        let call = Call {
            standby: standby.name.clone(),
            term: standby.term,
            session: host.random.number(),
            sequence: 0,
            body,
        };
        let copier =
            Box::pin(Copier::start(host, standby, Destination::Remote(Link { host, node, call, delay }))).await?;
        {
            let report = &mut self.progress.lock().report;
            (report.has_copy, report.lacks_disk, report.is_outdated) = (copier.round.is_some(), false, false);
        }
        let now = host.clock.now();
        let mut session = Session {
            primary: self,
            copier,
            unconfirmed: 0,
            next_freeze_at: now,
            compare_from: now,
            tracking_error: None,
        };
        let mut due = now;
        loop {
            tokio::select! {
                biased;
                Some(request) = requests.recv() => {
                    let outcome = Box::pin(session.last_round(request.operation)).await;
                    if let Err(error) = &outcome {
                        // The report is sent now, because the failure of the move ends this task, and starts the pods
                        // on what may be an empty volume.
                        Box::pin(self.note_failure(error)).await;
                        let report = self.progress.lock().report.clone();
                        self.send_report(report).await;
                    }
                    // The move may have been cancelled.
                    let _ = request.done.send(outcome.as_ref().map_or_else(|error| Err(error.to_string()), Clone::clone));
                    drop(outcome?);
                }
                () = sleep(due.max(session.next_freeze_at).since(host.clock.now())) => {
                    let (began, unconfirmed) = (host.clock.now(), session.unconfirmed);
                    let outcome = Box::pin(session.round()).await?;
                    due = if session.unconfirmed > unconfirmed { began } else { began + INTERVAL };
                    match outcome {
                        Ok(()) => Box::pin(session.compare()).await?,
                        Err(reason) => drop(delay.send_replace(Some(reason))),
                    }
                }
            }
        }
    }

    /// Returns the revisions of the claims, or the reason why their data must not be copied now.
    fn steady_claims(&self) -> Result<Vec<Revision>, String> {
        let snapshot = self.host.snapshot();
        if snapshot.node_by_id(self.host.own).is_none_or(|node| disk_rollback::is_held(&node.object)) {
            return Err(format!("the volumes of node {} may be outdated", self.standby.primary.name));
        }
        let claims = self.standby.claims(&snapshot);
        if claims.len() < self.standby.volumes.len() {
            return Err("one of its claims is gone".to_owned());
        }
        for claim in claims.iter().map(|claim| &claim.object) {
            let import = compose::is_import_unfinished(claim).then_some("an import into it is unfinished");
            if let Some(reason) = held_reason(claim).or(import) {
                return Err(format!("claim {} is not copied while {reason}", claim.name()));
            }
        }
        Ok(claims.iter().map(|claim| claim.modified).collect())
    }

    /// Keeps the report in the record up to date. If only the cause of a delay changes, it is written at most once a
    /// minute.
    async fn report(&self) -> ! {
        let Self { host, standby, .. } = self;
        let mut written_at = Instant::default();
        loop {
            sleep(REPORT_INTERVAL).await;
            let Ok(Some((_, stored))) = Standby::find(&host.snapshot(), &standby.name) else { continue };
            let (now, wall) = (host.clock.now(), host.clock.wall().as_second());
            let mut report = {
                let progress = self.progress.lock();
                let is_late = progress.report.delay.is_some() || now.since(progress.copied_at) > MAX_LAG;
                let is_behind = standby.node.is_some() && is_late;
                Report {
                    delay: is_behind.then(|| one_line(self.delay.borrow().as_deref().unwrap_or(USUAL_DELAY))),
                    difference: progress
                        .report
                        .difference
                        .filter(|time| wall.abs_diff(*time) < COMPARISON_INTERVAL.as_secs()),
                    ..progress.report.clone()
                }
            };
            host.standbys.0.lock().reports.insert(standby.name.clone(), report.clone());
            if report.delay.is_some() && stored.report.delay.is_some() && now.since(written_at) < MAX_LAG {
                report.delay.clone_from(&stored.report.delay);
            }
            if report == stored.report && stored.term >= standby.term {
                continue;
            }
            written_at = now;
            self.send_report(report).await;
        }
    }

    async fn send_report(&self, report: Report) {
        let Standby { name, node, term, .. } = self.standby.clone();
        if let Err(error) = self.host.calls.report_standby(PrimaryReport { name, node, term, report }).await {
            tracing::debug!(%error, "failed to report on a standby; retrying");
        }
    }
}

/// The outcome of a round that has left its session intact. The error says why nothing was committed.
type RoundOutcome = Result<(), String>;

impl Session<'_> {
    async fn round(&mut self) -> Result<RoundOutcome, SessionError> {
        let Primary { host, standby, .. } = self.primary;
        let claims = self.primary.steady_claims();
        if let Err(reason) = claims {
            return Ok(Err(reason));
        }
        let (began, round) = (host.clock.now(), present_round(host, standby));
        let findings = self.copier.pass(Scope::All).await?;
        // An operation empties a volume for a moment when it replaces the data.
        if findings.emptied.is_some() && self.primary.steady_claims() != claims {
            return Ok(Err("its files keep changing".to_owned()));
        }
        self.check_findings(&findings)?;
        if self.copier.pending_bytes == 0 && self.primary.steady_claims() == claims {
            return self.commit(round, began).await.map(Ok);
        }
        let (mut previous, mut sent) = (u64::MAX, self.copier.pending_bytes);
        for _ in 0..MAX_LIVE_PASSES {
            if sent < SMALL_PASS || sent > previous / 4 * 3 {
                break;
            }
            let before = self.copier.pending_bytes;
            self.copier.pass(Scope::Busy).await?;
            (previous, sent) = (sent, self.copier.pending_bytes - before);
        }
        let examines_all = findings.entries <= MAX_FULL_PASS_ENTRIES || self.unconfirmed >= MAX_UNCONFIRMED;
        Box::pin(self.frozen_pass(if examines_all { Scope::All } else { Scope::Busy })).await
    }

    async fn frozen_pass(&mut self, scope: Scope) -> Result<RoundOutcome, SessionError> {
        let Primary { host, standby, .. } = self.primary;
        let (claims, names) = (self.primary.steady_claims(), standby.claim_names());
        if let Err(reason) = claims {
            return Ok(Err(reason));
        }
        let frozen = match host.agent.freeze(&standby.namespace, &names, FREEZE_LIMIT).await {
            Ok(frozen) => frozen,
            Err(error) => return Ok(Err(format!("its pods cannot be frozen: {error}"))),
        };
        let (began, round, mut held) = (host.clock.now(), present_round(host, standby), Vec::new());
        let findings = self.copier.hold_pass(scope, &mut held, MAX_FROZEN_BYTES).await?;
        let thawed = frozen.thaw().await;
        let frozen_for = thawed.as_ref().map_or(FREEZE_LIMIT, |frozen_for| *frozen_for);
        self.next_freeze_at = host.clock.now() + frozen_for * REST_PER_FREEZE;
        // The confirmation comes before the held segments are sent. The later it runs, the more likely it is to meet a
        // change from after the thaw.
        let needs_confirmation = scope == Scope::Busy && findings.is_some() && thawed.is_ok();
        let is_confirmed = !needs_confirmation || !self.copier.ask_source(SourceRequest::Confirm).await?.differs;
        for segment in held {
            self.copier.append(segment).await?;
        }
        let too_long = || {
            let method = self.tracking_error.as_ref().map(|error| format!(", because whole files are read: {error}"));
            format!(
                "its last changes are not found within a freeze of {} s{}",
                FREEZE_LIMIT.as_secs(),
                method.unwrap_or_default()
            )
        };
        let Some(findings) = findings else {
            let reason = too_long();
            self.copier.finish_pass().await?;
            return Ok(Err(reason));
        };
        match thawed {
            Ok(_) => {}
            Err(VolumeUserError::FreezeExpired { .. }) => return Ok(Err(too_long())),
            Err(error) => return Ok(Err(format!("its pods cannot be frozen: {error}"))),
        }
        let Findings { read_bytes, tracked_files, .. } = findings;
        tracing::debug!(
            frozen_micros = frozen_for.as_micros(),
            read_bytes,
            tracked_files,
            is_confirmed,
            "froze the pods for a round"
        );
        self.unconfirmed = if is_confirmed { 0 } else { self.unconfirmed + 1 };
        // The claims are checked again, because a restore writes without pods, and so a freeze does not stop it.
        if !is_confirmed || self.primary.steady_claims() != claims {
            return Ok(Err("its files keep changing".to_owned()));
        }
        self.check_findings(&findings)?;
        self.commit(round, began).await?;
        if frozen_for * REST_PER_FREEZE > INTERVAL {
            let millis = frozen_for.as_millis();
            let reason = format!("a round freezes its pods for {millis} ms, and may take 1% of their time");
            self.primary.delay.send_replace(Some(reason));
        }
        Ok(Ok(()))
    }

    async fn last_round(&mut self, operation: String) -> Result<RoundOutcome, SessionError> {
        let Primary { host, standby, .. } = self.primary;
        let (began, round) = (host.clock.now(), Round { operation: Some(operation), ..present_round(host, standby) });
        let findings = self.copier.pass(Scope::All).await?;
        self.check_findings(&findings)?;
        self.commit(round, began).await.map(Ok)
    }

    /// Fails if the result of a pass must not become the copy.
    fn check_findings(&mut self, findings: &Findings) -> Result<(), SessionError> {
        if findings.tracking_error != self.tracking_error {
            self.tracking_error.clone_from(&findings.tracking_error);
            tracing::info!(
                reason = self.tracking_error,
                "a standby finds its changes by hashes where it cannot trace them"
            );
        }
        let volumes = &self.primary.standby.volumes;
        let emptied = volumes.iter().find(|volume| Some(&volume.volume) == findings.emptied.as_ref());
        emptied.map_or(Ok(()), |volume| Err(SessionError::Emptied(volume.claim.clone())))
    }

    async fn commit(&mut self, round: Round, began: Instant) -> Result<(), SessionError> {
        self.copier.commit(round).await?;
        let mut progress = self.primary.progress.lock();
        (progress.copied_at, progress.report.has_copy, progress.report.delay) = (began, true, None);
        self.primary.delay.send_replace(None);
        Ok(())
    }

    /// Compares the next share of both disks, unless today's comparison is complete.
    async fn compare(&mut self) -> Result<(), SessionError> {
        if self.primary.host.clock.now() < self.compare_from {
            return Ok(());
        }
        let request = SourceRequest::Compare { shares: COMPARISON_SHARES };
        if unless_differing(self.copier.ask_source(request).await?)?.is_complete {
            self.compare_from = self.compare_from + COMPARISON_INTERVAL;
        }
        Ok(())
    }
}
