//! The record of a deployment, which commits and updates of images share: its start, its operation and its outcome.

use std::{
    cell::RefCell,
    io::{self, Write},
    rc::Rc,
    time::Duration,
};

use data_encoding::BASE64;
use quorate_client::{
    error::CliError,
    output::{Console, Escaping},
    session::Session,
};
use quorate_commands::sources::{self, Tracker};
use quorate_compose_project::unattended;
use quorate_objects::{
    kinds::{CONFIGMAPS, SECRETS},
    source::{
        self, Attempt, Contents, DecryptedValues, IMAGES_SUFFIX, LOG_KEY, Phase, PollFailureKind, ProjectMark, Retry,
        Settings, Status,
    },
};
use quorate_policy::source_schedule;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

/// The number of interrupted runs after which a deployment has failed. The deployment itself may be what ends the runs.
const MAX_STARTS: u32 = 5;

/// Maximum size of the stored output, in bytes.
const MAX_LOG_BYTES: usize = 16 << 10;

/// Maximum size of a stored cause or warning, in bytes.
const MAX_CAUSE_BYTES: usize = 2000;

/// Maximum number of stored warnings.
const MAX_WARNINGS: usize = 10;

/// The time between two checks for a user's request, while a run watches an operation.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// The output of a run, from both streams.
#[derive(Clone, Default)]
pub(super) struct Log(Rc<RefCell<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The state that the steps of a run share.
pub(super) struct Run<'a> {
    pub(super) session: Session<'a>,
    pub(super) tracker: Tracker,
    /// The name of the source's project.
    pub(super) project: String,
    /// Whether the run may look for something new.
    pub(super) may_deploy: bool,
    /// The values that are removed from every stored text.
    secrets: DecryptedValues,
    log: Log,
    /// The time of the next poll. The run stops watching an unfinished operation then.
    next_poll: Instant,
}

impl<'a> Run<'a> {
    /// Continues from the stored state.
    pub(super) async fn open(
        session: Session<'a>,
        tracker: Tracker,
        settings: &Settings,
        log: Log,
    ) -> Result<Self, ApiError> {
        // No run lasts longer than an hour, and a larger interval could overflow.
        let next_poll = Instant::now() + source_schedule::interval(settings).min(Duration::from_hours(1));
        let project = tracker.name.trim_end_matches(IMAGES_SUFFIX).to_owned();
        let secrets = session.find(&SECRETS, DecryptedValues::SECRET).await?;
        let secrets = secrets.as_ref().map(DecryptedValues::read).unwrap_or_default();
        let mut run = Self { session, tracker, project, may_deploy: false, secrets, log, next_poll };
        // The last run may have ended just before or just after it requested the operation, so the operation may not
        // exist.
        if let Some(name) = run.tracker.state.status.operation() {
            run.attempt().operation = unattended::find(&run.session, &run.project, name).await?;
        }
        let state = &run.tracker.state;
        let continues = run.is_interrupted() && (state.is_requested() || !state.is_paused);
        run.may_deploy = continues || source_schedule::may_deploy(settings, state, run.session.clock.wall());
        Ok(run)
    }

    pub(super) const fn status(&mut self) -> &mut Status {
        &mut self.tracker.state.status
    }

    pub(super) fn attempt(&mut self) -> &mut Attempt {
        self.status().attempt.get_or_insert_default()
    }

    /// Returns whether a deployment has begun, and has neither an outcome nor an operation.
    pub(super) fn is_interrupted(&self) -> bool {
        let status = &self.tracker.state.status;
        status.is_unfinished() && status.operation().is_none()
    }

    pub(super) async fn save(&mut self) -> Result<(), ApiError> {
        self.tracker.save(&self.session).await
    }

    pub(super) fn record_unreachable(&mut self, cause: &str) {
        let now = self.session.clock.wall().as_second();
        self.tracker.state.record_obstacle(PollFailureKind::Unreachable, shorten(cause), now);
    }

    /// Adds to the values that are removed from the source's texts and from the namespace's problems.
    pub(super) async fn conceal(&mut self, values: &[String]) -> Result<(), CliError> {
        let all = self.secrets.with_newer(values.iter().map(String::as_str));
        if std::mem::replace(&mut self.secrets, all) == self.secrets {
            return Ok(());
        }
        let metadata = json!({"name": DecryptedValues::SECRET, "namespace": self.session.namespace()});
        let data = json!({DecryptedValues::KEY: BASE64.encode(self.secrets.to_lines().as_bytes())});
        let manifest = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data});
        match sources::merge(&self.session, &SECRETS, &manifest).await {
            // A quota must not block a deployment that has room for its own Secrets.
            Err(error) if error.reason == Reason::Forbidden => {
                Ok(self.session.warn(&[format!("problems may show decrypted values: {}", error.because)])?)
            }
            written => Ok(written.map(drop)?),
        }
    }

    /// Records the start of a deployment. The inner error says that it must not be tried again.
    pub(super) async fn begin(&mut self, commit: &str, retry: Option<Retry>) -> Result<Result<(), CliError>, ApiError> {
        let (is_interrupted, request) = (self.is_interrupted(), self.tracker.state.request.clone());
        let status = self.status();
        let interrupted = status.attempt.as_ref().filter(|attempt| is_interrupted && attempt.commit == commit);
        let starts = interrupted.map_or(1, |attempt| attempt.starts.saturating_add(1));
        let (commit, digests) = (commit.to_owned(), Some([].into()));
        status.attempt = Some(Attempt { commit, starts, request, digests, retry, ..Attempt::default() });
        status.obstacle = None;
        self.save().await?;
        let because = format!("the deployment was interrupted {MAX_STARTS} times");
        Ok(if starts > MAX_STARTS { Err(ApiError::new(Reason::Invalid, "gave up", because).into()) } else { Ok(()) })
    }

    /// Replaces the attempt that has just begun with an earlier attempt, and drops the output so far.
    pub(super) fn resume(&mut self, earlier: Attempt) {
        let Attempt { commit, request, .. } = std::mem::take(self.attempt());
        *self.attempt() = Attempt { commit, request, starts: 0, ..earlier };
        self.log.0.borrow_mut().clear();
    }

    /// Stores and returns a tag for the deployment's operation. If this run ends before it learns the operation's ID,
    /// the next run finds the operation by the tag.
    pub(super) async fn announce_operation(&mut self) -> Result<String, ApiError> {
        let tag = self.session.client.request_id().to_string();
        self.attempt().operation = Some(tag.clone());
        self.save().await?;
        Ok(tag)
    }

    /// Records how far a deployment has come: to an operation with this ID, to its end, or to a failure. If the cluster
    /// itself was unavailable, the run fails instead, and the next run continues.
    pub(super) async fn record(&mut self, result: Result<Option<String>, CliError>) -> Result<(), CliError> {
        let errors = match result {
            Err(error) if error.is_interruption() => return Err(error),
            Ok(Some(id)) => {
                self.attempt().operation = Some(id);
                return Ok(self.save().await?);
            }
            result => result.err().map(CliError::into_errors).unwrap_or_default(),
        };
        self.attempt().operation = None;
        Ok(self.end(&errors, true).await?)
    }

    /// Records the outcome of a deployment, which has succeeded if there are no errors.
    async fn end(&mut self, errors: &[ApiError], may_retry: bool) -> Result<(), ApiError> {
        let is_lasting = |it: &ApiError| matches!(it.reason, Reason::Invalid | Reason::TooLarge | Reason::BadRequest);
        let can_pass = may_retry && !errors.is_empty() && !errors.iter().any(is_lasting);
        let Attempt { has_changed, phase, retry, commit, .. } = self.attempt().clone();
        let retry = match phase {
            Phase::Deploying if can_pass && !has_changed && !commit.is_empty() => Some(Retry {
                failures: retry.map_or(1, |retry| retry.failures.saturating_add(1)),
                failed_at: self.session.clock.wall().as_second(),
                last_pause: self.tracker.state.last_pause.clone(),
                project: self.mark().await?,
            }),
            Phase::Deploying | Phase::Deployed => None,
            Phase::Failed => retry,
        };
        let cause = (!errors.is_empty()).then(|| self.describe_all(errors));
        let hint = errors.iter().find_map(|error| error.hint.as_ref()).map(|hint| shorten(&self.secrets.redact(hint)));
        let phase = if errors.is_empty() { Phase::Deployed } else { Phase::Failed };
        let attempt = self.attempt();
        *attempt =
            Attempt { phase, cause, hint, retry, has_changed: has_changed || errors.is_empty(), ..attempt.clone() };
        Ok(())
    }

    /// Returns the project's last operation and running services. The result is empty for a source of manifests.
    pub(super) async fn mark(&self) -> Result<ProjectMark, ApiError> {
        match self.tracker.state.status.contents {
            Some(Contents::Compose) => unattended::mark(&self.session, &self.project).await,
            _ => Ok(ProjectMark::default()),
        }
    }

    /// Watches the deployment's operation until it ends, a user makes a new request, or the next poll is due.
    pub(super) async fn watch(&mut self) -> Result<(), CliError> {
        let Some(id) = self.tracker.state.status.operation().map(str::to_owned) else { return Ok(()) };
        let (mut out, mut err) = (Escaping::new(io::sink()), Escaping::new(io::sink()));
        let session = Session {
            client: self.session.client.clone(),
            named_namespace: self.session.named_namespace.clone(),
            default_namespace: self.session.default_namespace.clone(),
            clock: self.session.clock.clone(),
            console: Console { out: &mut out, err: &mut err },
        };
        let (name, request) = (source::object_name(&self.tracker.name), self.tracker.state.request.clone());
        let next_poll = self.next_poll;
        let is_superseded = async {
            loop {
                sleep(REQUEST_INTERVAL).await;
                let stored = session.get(&CONFIGMAPS, &name, ReadConsistency::Linearizable).await?;
                if sources::state(&stored)?.request != request || Instant::now() >= next_poll {
                    return Ok(());
                }
            }
        };
        tokio::select! {
            result = Box::pin(self.follow(&id)) => result,
            result = is_superseded => result,
        }
    }

    async fn follow(&mut self, id: &str) -> Result<(), CliError> {
        let mut active = self.status().is_unfinished().then(|| id.to_owned());
        loop {
            if let Some(active) = &active {
                unattended::watch(&mut self.session, &self.project, active).await?;
            }
            let Some(report) = unattended::report(&self.session, &self.project, id).await? else { return Ok(()) };
            active = report.active;
            let attempt = self.attempt();
            attempt.has_changed = report.has_changed;
            attempt.is_returning = active.as_ref().is_some_and(|active| active != id);
            if active.is_none() {
                self.end(&report.errors, !report.is_ended_early).await?;
                self.attempt().operation.take_if(|_| report.is_final);
                return Ok(());
            }
            self.save().await?;
        }
    }

    /// Stores the status, and the output of a deployment that has ended.
    pub(super) async fn finish(mut self) -> Result<(), ApiError> {
        let text = self.secrets.redact(&String::from_utf8_lossy(&self.log.0.borrow()));
        if let Some(Attempt { warnings, .. }) = &mut self.status().attempt {
            for warning in text.lines().filter_map(|line| line.strip_prefix("warning: ")).map(shorten) {
                if warnings.len() < MAX_WARNINGS && !warnings.contains(&warning) {
                    warnings.push(warning);
                }
            }
        }
        if !self.status().is_unfinished() {
            if !text.is_empty() {
                let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_LOG_BYTES));
                sources::set(&self.session, &self.tracker.name, json!({LOG_KEY: text[start..]})).await?;
            }
            let state = &mut self.tracker.state;
            state.status.answered.clone_from(&state.request);
        }
        self.save().await
    }

    /// Describes an error for every viewer.
    pub(super) fn describe(&self, error: CliError) -> String {
        self.describe_all(&error.into_errors())
    }

    fn describe_all(&self, errors: &[ApiError]) -> String {
        let parts: Vec<String> = errors.iter().map(|error| format!("{}: {}", error.what, error.because)).collect();
        shorten(&self.secrets.redact(&parts.join("; ")))
    }
}

fn shorten(cause: &str) -> String {
    cause[..cause.floor_char_boundary(MAX_CAUSE_BYTES)].to_owned()
}
