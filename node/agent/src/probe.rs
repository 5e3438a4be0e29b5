//! Startup, liveness and readiness probes: scheduling and result evaluation (pure).
//!
//! Defaults and semantics follow the kubelet. The startup probe delays the others. A container is
//! restarted when its startup or liveness probe reaches the failure threshold, and receives no
//! traffic while its readiness probe fails.
//!
//! Invariant: each probe has at most one check in flight. A result that arrives after the container
//! was replaced is ignored.

use std::time::Duration;

use quorate_objects::k8s::{
    api::core::v1::{self as core, Container},
    apimachinery::pkg::util::intstr::IntOrString,
};
use quorate_objects::pod::container_options::COMMAND_SECRET_PREFIX;
use quorate_proto::clock::Instant;
use quorate_runtime::{ProbeHandler, UnsupportedProbe};

use crate::pod::expansion::{Allowance, ExpansionError, Variables};

/// Initial check interval for a container that has never passed, so that startup does not wait for
/// a full period.
const INITIAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval then grows to the elapsed time divided by this value, up to the period. Some
/// containers never become ready, and exec probes are expensive.
const CHECK_INTERVAL_DIVISOR: u32 = 4;

/// The kind of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProbeKind {
    /// Checks that the container has started.
    Startup,
    /// Checks that the container is alive.
    Liveness,
    /// Checks that the container may receive traffic.
    Readiness,
}

impl ProbeKind {
    /// Returns the name used in messages such as `Readiness probe failed`.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// The effect of a result on the probe's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeTransition {
    /// The state did not change.
    Unchanged,
    /// The probe passes now.
    Passes,
    /// The probe fails now.
    Fails,
}

/// One probe of a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Probe {
    check: ProbeHandler,
    kind: ProbeKind,
    grace: Option<Duration>,
    period: Duration,
    timeout: Duration,
    success_threshold: u32,
    failure_threshold: u32,
    passes: bool,
    passed_once: bool,
    /// Whether the latest check succeeded.
    last_succeeded: bool,
    /// The number of consecutive checks with the latest outcome.
    streak: u32,
    /// For a startup probe: the number of counted failures.
    startup_failures: u32,
    /// For a startup probe: the index of the period in which the last counted failure began.
    last_failed_period: Option<u128>,
    /// Start time of the first counted check.
    since: Instant,
    /// Start time of the latest check.
    last_started: Instant,
    next: Instant,
    in_flight: bool,
}

impl Probe {
    /// Creates the probe of a container that has run since `started`. Returns `None` if the
    /// container defines no probe of this kind.
    #[must_use]
    pub(crate) fn new(container: &Container, kind: ProbeKind, started: Instant) -> Option<Self> {
        let declared = match kind {
            ProbeKind::Startup => &container.startup_probe,
            ProbeKind::Liveness => &container.liveness_probe,
            ProbeKind::Readiness => &container.readiness_probe,
        };
        let declared = declared.as_ref()?;
        let seconds = |given: Option<i32>, default: u64| {
            Duration::from_secs(given.and_then(|given| u64::try_from(given).ok()).unwrap_or(default))
        };
        let count = |given: Option<i32>, default: u32| {
            given.and_then(|given| u32::try_from(given).ok()).filter(|given| *given > 0).unwrap_or(default)
        };
        Some(Self {
            check: check(container, declared),
            kind,
            grace: declared
                .termination_grace_period_seconds
                .and_then(|seconds| u64::try_from(seconds).ok())
                .map(Duration::from_secs),
            period: seconds(declared.period_seconds, 10).max(Duration::from_secs(1)),
            timeout: seconds(declared.timeout_seconds, 1).max(Duration::from_secs(1)),
            success_threshold: count(declared.success_threshold, 1),
            failure_threshold: count(declared.failure_threshold, 3),
            passes: kind == ProbeKind::Liveness,
            passed_once: false,
            last_succeeded: false,
            streak: 0,
            startup_failures: 0,
            last_failed_period: None,
            since: started,
            last_started: started,
            next: started + seconds(declared.initial_delay_seconds, 0),
            in_flight: false,
        })
    }

    /// Returns whether the probe is currently passing.
    #[must_use]
    pub(crate) const fn passes(&self) -> bool {
        self.passes
    }

    /// Returns the probe's `terminationGracePeriodSeconds`. `None` means the pod's.
    #[must_use]
    pub(crate) const fn grace(&self) -> Option<Duration> {
        self.grace
    }

    /// Restores the state from before an agent restart.
    pub(crate) const fn restore(&mut self, passes: bool) {
        self.passes = passes;
        self.passed_once = passes;
    }

    /// Returns the time of the next check, or `None` while one is in flight.
    #[must_use]
    pub(crate) fn due(&self) -> Option<Instant> {
        (!self.in_flight).then_some(self.next)
    }

    /// Marks a check as in flight and returns its handler and timeout.
    pub(crate) fn begin(&mut self, now: Instant) -> (ProbeHandler, Duration) {
        self.in_flight = true;
        self.last_started = now;
        if self.streak == 0 {
            self.since = now;
        }
        (self.check.clone(), self.timeout)
    }

    /// Records the result of a check.
    pub(crate) fn record_result(&mut self, success: bool, now: Instant) -> ProbeTransition {
        self.in_flight = false;
        self.streak = if self.last_succeeded == success { self.streak.saturating_add(1) } else { 1 };
        self.last_succeeded = success;
        self.passed_once |= success;
        // Measured from the start of the check, so that a slow response does not delay the next
        // one.
        self.next = self.last_started + self.interval();
        let end = self.since + self.period.saturating_mul(self.failure_threshold);
        if self.kind == ProbeKind::Startup && self.last_started < end {
            self.next = self.next.min(end);
        }
        let enough = match (success, self.kind) {
            (true, _) => self.streak >= self.success_threshold,
            // The container also gets at least `failureThreshold` full periods.
            (false, ProbeKind::Startup) => self.count_startup_failure() >= self.failure_threshold && now >= end,
            (false, _) => self.streak >= self.failure_threshold,
        };
        if !enough {
            return ProbeTransition::Unchanged;
        }
        // A startup probe begins in the failing state, so its failure is always a transition.
        let newly = self.passes != success || (!success && self.kind == ProbeKind::Startup);
        self.passes = success;
        match (newly, success) {
            (false, _) => ProbeTransition::Unchanged,
            (true, true) => ProbeTransition::Passes,
            (true, false) => ProbeTransition::Fails,
        }
    }

    /// Counts the latest check as a failure and returns the total. Only one check per period
    /// counts, because the kubelet would not have run the additional early checks.
    fn count_startup_failure(&mut self) -> u32 {
        let period = Some(self.last_started.since(self.since).as_millis() / self.period.as_millis());
        if period != self.last_failed_period {
            self.startup_failures = self.startup_failures.saturating_add(1);
            self.last_failed_period = period;
        }
        self.startup_failures
    }

    /// Returns the interval from the start of one check to the next.
    fn interval(&self) -> Duration {
        if self.kind == ProbeKind::Liveness || self.passed_once {
            return self.period;
        }
        (self.last_started.since(self.since) / CHECK_INTERVAL_DIVISOR).max(INITIAL_CHECK_INTERVAL).min(self.period)
    }

    /// Reschedules a check that could not run because the runtime was unavailable. Neither the
    /// check nor its duration counts.
    pub(crate) fn record_inconclusive(&mut self, now: Instant) {
        self.in_flight = false;
        self.next = now.max(self.last_started + self.period);
        self.since = self.since + self.next.since(self.last_started);
    }
}

/// The probe state of a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerHealth {
    startup: Option<Probe>,
    liveness: Option<Probe>,
    readiness: Option<Probe>,
    is_terminating: bool,
}

impl ContainerHealth {
    /// Creates the state for a container that has run since `started`.
    #[must_use]
    pub(crate) fn new(container: &Container, started: Instant) -> Self {
        let probe = |kind| Probe::new(container, kind, started);
        Self {
            startup: probe(ProbeKind::Startup),
            liveness: probe(ProbeKind::Liveness),
            readiness: probe(ProbeKind::Readiness),
            is_terminating: false,
        }
    }

    /// Restores this container instance's state from before an agent restart.
    pub(crate) const fn restore(&mut self, started: bool, ready: bool) {
        if let Some(probe) = &mut self.startup {
            probe.restore(started);
        }
        if let Some(probe) = &mut self.readiness {
            probe.restore(ready);
        }
    }

    /// Returns whether the container has passed its startup probe.
    #[must_use]
    pub(crate) fn started(&self) -> bool {
        self.startup.as_ref().is_none_or(Probe::passes)
    }

    /// Returns whether the container may receive traffic.
    #[must_use]
    pub(crate) fn ready(&self) -> bool {
        self.started() && self.readiness.as_ref().is_none_or(Probe::passes)
    }

    /// Returns the probes that are due and the time at which the next one is.
    #[must_use]
    pub(crate) fn due(&self, now: Instant) -> (Vec<ProbeKind>, Option<Instant>) {
        let mut due = Vec::new();
        let mut next: Option<Instant> = None;
        for probe in self.active() {
            match probe.due() {
                Some(at) if at <= now => due.push(probe.kind),
                Some(at) => next = Some(next.map_or(at, |next| next.min(at))),
                None => {}
            }
        }
        (due, next)
    }

    /// Ends the probes that could restart the container, for a pod that is terminating. Its readiness still
    /// decides whether it is serving.
    pub(crate) const fn keep_only_readiness(&mut self) {
        self.is_terminating = true;
    }

    /// Returns the startup probe until it passes, and the other probes after that.
    fn active(&self) -> impl Iterator<Item = &Probe> {
        let started = self.started();
        let startup = self.startup.iter().filter(move |_| !started);
        let probes = startup.chain(self.liveness.iter().chain(&self.readiness).filter(move |_| started));
        probes.filter(|probe| !self.is_terminating || probe.kind == ProbeKind::Readiness)
    }

    /// Returns the probe of this kind.
    pub(crate) const fn probe(&mut self, kind: ProbeKind) -> Option<&mut Probe> {
        match kind {
            ProbeKind::Startup => self.startup.as_mut(),
            ProbeKind::Liveness => self.liveness.as_mut(),
            ProbeKind::Readiness => self.readiness.as_mut(),
        }
    }
}

/// Charges the commands of a container's probes, which the agent holds while the container runs.
pub(crate) fn charge_commands(container: &Container, allowance: &mut Allowance) -> Result<(), ExpansionError> {
    for probe in [&container.startup_probe, &container.liveness_probe, &container.readiness_probe] {
        if let Some(exec) = probe.as_ref().and_then(|probe| probe.exec.as_ref()) {
            command(container, exec, allowance)?;
        }
    }
    Ok(())
}

/// Expands the command of a probe. As in the kubelet, variables with `valueFrom` expand to nothing here,
/// and hooks expand no variables.
fn command(
    container: &Container,
    exec: &core::ExecAction,
    allowance: &mut Allowance,
) -> Result<Vec<String>, ExpansionError> {
    // These references stay for `env::reveal_secrets`.
    let variables = container.env.iter().flatten().filter(|variable| !variable.name.starts_with(COMMAND_SECRET_PREFIX));
    let declared = variables.map(|variable| (variable.name.clone(), variable.value.clone().unwrap_or_default()));
    let declared: Variables = declared.collect();
    allowance.expand_words(exec.command.as_deref(), &declared)
}

fn check(container: &Container, probe: &core::Probe) -> ProbeHandler {
    let port = |declared: &IntOrString| port(container, declared);
    if let Some(exec) = &probe.exec {
        // Only a container that an earlier release has started can exceed the limit here.
        return match command(container, exec, &mut Allowance::among(1)) {
            Ok(command) => ProbeHandler::Exec { command },
            Err(_) => ProbeHandler::Unsupported(UnsupportedProbe::CommandTooLarge),
        };
    }
    if let Some(get) = &probe.http_get {
        return http(container, get, false);
    }
    if let Some(tcp) = &probe.tcp_socket {
        return match port(&tcp.port) {
            Ok(port) => ProbeHandler::Tcp { host: tcp.host.clone(), port },
            Err(why) => ProbeHandler::Unsupported(why),
        };
    }
    if let Some(grpc) = &probe.grpc {
        return match port(&IntOrString::Int(grpc.port)) {
            Ok(port) => ProbeHandler::Grpc { port, service: grpc.service.clone().unwrap_or_default() },
            Err(why) => ProbeHandler::Unsupported(why),
        };
    }
    ProbeHandler::Unsupported(UnsupportedProbe::ProbeAction)
}

/// Builds an HTTP GET that succeeds with a status from 200 to 399, or with any status if
/// `any_status` is set.
pub(crate) fn http(container: &Container, get: &core::HTTPGetAction, any_status: bool) -> ProbeHandler {
    let tls = match get.scheme.as_deref() {
        None | Some("HTTP") => false,
        Some("HTTPS") => true,
        Some(scheme) => return ProbeHandler::Unsupported(UnsupportedProbe::Scheme(scheme.to_owned())),
    };
    let path = get.path.clone().unwrap_or_default();
    let path = if path.starts_with('/') { path } else { format!("/{path}") };
    let headers = get.http_headers.iter().flatten().map(|header| (header.name.clone(), header.value.clone())).collect();
    match port(container, &get.port) {
        Ok(port) => ProbeHandler::Http { tls, host: get.host.clone(), port, path, headers, any_status },
        Err(why) => ProbeHandler::Unsupported(why),
    }
}

fn port(container: &Container, declared: &IntOrString) -> Result<u16, UnsupportedProbe> {
    let number = match declared {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let mut ports = container.ports.iter().flatten();
            let named = ports.find(|port| port.name.as_ref() == Some(name)).map(|port| port.container_port);
            named.or_else(|| name.parse().ok())
        }
    };
    let port = number.and_then(|number| u16::try_from(number).ok()).filter(|port| *port > 0);
    port.ok_or_else(|| match declared {
        IntOrString::Int(number) => UnsupportedProbe::PortNumber(*number),
        IntOrString::String(name) => UnsupportedProbe::PortName(name.clone()),
    })
}

#[cfg(test)]
mod tests;
