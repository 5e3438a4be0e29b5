//! Probes: when to check a container next, and what its answers add up to (pure).
//!
//! Numbers and meaning are the kubelet's: the startup probe holds the others back; a container whose startup or liveness probe failed
//! too often is restarted; one whose readiness probe fails gets no traffic.
//!
//! Invariant: one check of a probe is under way at a time; an answer that comes after the container was replaced changes nothing.

pub(crate) mod tls;

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::k8s::{
    api::core::v1::{self as core, Container},
    apimachinery::pkg::util::intstr::IntOrString,
};
use quorate_proto::clock::Instant;

use crate::pod::env;

/// How soon a container that was never ready is checked again at first, where its period is longer: a start is not to wait for a period.
const IMPATIENCE: Duration = Duration::from_secs(1);

/// Later it waits for as much as one part in so many of the time that it has had, up to its period: some are never ready, and commands cost
/// something.
const PATIENCE: u32 = 4;

/// One way to ask a container how it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Check {
    /// GET; well if the status is 200 to 399.
    Http {
        /// Over TLS, whatever certificate it has.
        tls: bool,
        /// Instead of the pod's address.
        host: Option<String>,
        /// The port.
        port: u16,
        /// The path, with its query.
        path: String,
        /// Headers to send.
        headers: Vec<(String, String)>,
        /// Well whatever the status is.
        any_status: bool,
    },
    /// Well if the port accepts a connection.
    Tcp {
        /// Instead of the pod's address.
        host: Option<String>,
        /// The port.
        port: u16,
    },
    /// Well if it says over gRPC that it serves (`grpc.health.v1`).
    Grpc {
        /// The port.
        port: u16,
        /// Which of its services is asked about; empty: all of it.
        service: String,
    },
    /// Well if the command, run in the container, exits with 0.
    Exec {
        /// The program and its arguments.
        command: Vec<String>,
    },
    /// What this version cannot check is never well; the text says why.
    Unsupported(String),
}

/// What a container answers: that it is well, maybe with something to warn of, or why it is not.
pub type Answer = Result<Option<String>, String>;

/// What a probe decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Whether it has begun.
    Startup,
    /// Whether it lives.
    Liveness,
    /// Whether it may get traffic.
    Readiness,
}

impl Purpose {
    /// As messages name it: `Readiness probe failed`.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// What an answer changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing.
    Same,
    /// The probe passes now.
    Passes,
    /// The probe fails now.
    Fails,
}

/// One probe of a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Probe {
    check: Check,
    purpose: Purpose,
    grace: Option<Duration>,
    period: Duration,
    timeout: Duration,
    success_threshold: u32,
    failure_threshold: u32,
    passes: bool,
    passed_once: bool,
    /// Answers of the same kind in a row.
    run: (bool, u32),
    /// When the first check that counts was begun.
    since: Instant,
    /// When the last check was begun.
    begun: Instant,
    next: Instant,
    under_way: bool,
}

impl Probe {
    /// A probe of a container that runs since `started`; `None` if the container has none for this purpose.
    #[must_use]
    pub(crate) fn new(container: &Container, purpose: Purpose, started: Instant) -> Option<Self> {
        let written = match purpose {
            Purpose::Startup => &container.startup_probe,
            Purpose::Liveness => &container.liveness_probe,
            Purpose::Readiness => &container.readiness_probe,
        };
        let written = written.as_ref()?;
        let seconds = |given: Option<i32>, default: u64| {
            Duration::from_secs(given.and_then(|given| u64::try_from(given).ok()).unwrap_or(default))
        };
        let count = |given: Option<i32>, default: u32| {
            given.and_then(|given| u32::try_from(given).ok()).filter(|given| *given > 0).unwrap_or(default)
        };
        Some(Self {
            check: check(container, written),
            purpose,
            grace: written
                .termination_grace_period_seconds
                .and_then(|seconds| u64::try_from(seconds).ok())
                .map(Duration::from_secs),
            period: seconds(written.period_seconds, 10).max(Duration::from_secs(1)),
            timeout: seconds(written.timeout_seconds, 1).max(Duration::from_secs(1)),
            success_threshold: count(written.success_threshold, 1),
            failure_threshold: count(written.failure_threshold, 3),
            passes: purpose == Purpose::Liveness,
            passed_once: false,
            run: (false, 0),
            since: started,
            begun: started,
            next: started + seconds(written.initial_delay_seconds, 0),
            under_way: false,
        })
    }

    /// Whether the container is taken to be well.
    #[must_use]
    pub(crate) const fn passes(&self) -> bool {
        self.passes
    }

    /// What the container gets to stop when it is killed for this probe; `None`: as for any other reason.
    #[must_use]
    pub(crate) const fn grace(&self) -> Option<Duration> {
        self.grace
    }

    /// Takes over what was known before the agent restarted.
    pub(crate) const fn adopt(&mut self, passes: bool) {
        self.passes = passes;
        self.passed_once = passes;
    }

    /// When to check next; `None` while a check is under way.
    #[must_use]
    pub(crate) fn due(&self) -> Option<Instant> {
        (!self.under_way).then_some(self.next)
    }

    /// Begins a check.
    pub(crate) fn begin(&mut self, now: Instant) -> (Check, Duration) {
        self.under_way = true;
        self.begun = now;
        if self.run.1 == 0 {
            self.since = now;
        }
        (self.check.clone(), self.timeout)
    }

    /// Takes an answer.
    pub(crate) fn answer(&mut self, well: bool, now: Instant) -> Verdict {
        self.under_way = false;
        self.run = if self.run.0 == well { (well, self.run.1.saturating_add(1)) } else { (well, 1) };
        self.passed_once |= well;
        // Counted from its beginning: a slow answer does not put off the next check.
        self.next = self.begun + self.pause();
        let end = self.since + self.period.saturating_mul(self.failure_threshold);
        if self.purpose == Purpose::Startup && self.begun < end {
            self.next = self.next.min(end);
        }
        let enough = match (well, self.purpose) {
            (true, _) => self.run.1 >= self.success_threshold,
            // It gives up when its time is over, neither sooner because it looks more often nor later because answers are slow.
            (false, Purpose::Startup) => now >= end,
            (false, _) => self.run.1 >= self.failure_threshold,
        };
        if !enough {
            return Verdict::Same;
        }
        // A startup probe does not pass before either.
        let newly = self.passes != well || (!well && self.purpose == Purpose::Startup);
        self.passes = well;
        match (newly, well) {
            (false, _) => Verdict::Same,
            (true, true) => Verdict::Passes,
            (true, false) => Verdict::Fails,
        }
    }

    /// How long after the beginning of a check the next one is due.
    fn pause(&self) -> Duration {
        if self.purpose == Purpose::Liveness || self.passed_once {
            return self.period;
        }
        (self.begun.since(self.since) / PATIENCE).max(IMPATIENCE).min(self.period)
    }

    /// A check that was not made (the runtime was away) is made again, and counts for nothing, nor does the time that it took.
    pub(crate) fn undecided(&mut self, now: Instant) {
        self.under_way = false;
        self.next = now.max(self.begun + self.period);
        self.since = self.since + self.next.since(self.begun);
    }
}

/// How a running container is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Health {
    startup: Option<Probe>,
    liveness: Option<Probe>,
    readiness: Option<Probe>,
}

impl Health {
    /// Of a container that runs since `started`.
    #[must_use]
    pub(crate) fn new(container: &Container, started: Instant) -> Self {
        let probe = |purpose| Probe::new(container, purpose, started);
        Self {
            startup: probe(Purpose::Startup),
            liveness: probe(Purpose::Liveness),
            readiness: probe(Purpose::Readiness),
        }
    }

    /// Takes over what was known of this very container before the agent restarted.
    pub(crate) const fn adopt(&mut self, started: bool, ready: bool) {
        if let Some(probe) = &mut self.startup {
            probe.adopt(started);
        }
        if let Some(probe) = &mut self.readiness {
            probe.adopt(ready);
        }
    }

    /// Whether the container has begun.
    #[must_use]
    pub(crate) fn started(&self) -> bool {
        self.startup.as_ref().is_none_or(Probe::passes)
    }

    /// Whether the container may get traffic.
    #[must_use]
    pub(crate) fn ready(&self) -> bool {
        self.started() && self.readiness.as_ref().is_none_or(Probe::passes)
    }

    /// The probes that are due, and when the next one is.
    #[must_use]
    pub(crate) fn due(&self, now: Instant) -> (Vec<Purpose>, Option<Instant>) {
        let mut due = Vec::new();
        let mut next: Option<Instant> = None;
        for probe in self.active() {
            match probe.due() {
                Some(at) if at <= now => due.push(probe.purpose),
                Some(at) => next = Some(next.map_or(at, |next| next.min(at))),
                None => {}
            }
        }
        (due, next)
    }

    /// The startup probe while it has not passed, the others afterwards.
    fn active(&self) -> impl Iterator<Item = &Probe> {
        let started = self.started();
        let startup = self.startup.iter().filter(move |_| !started);
        startup.chain(self.liveness.iter().chain(&self.readiness).filter(move |_| started))
    }

    /// A probe, by its purpose.
    pub(crate) const fn probe(&mut self, purpose: Purpose) -> Option<&mut Probe> {
        match purpose {
            Purpose::Startup => self.startup.as_mut(),
            Purpose::Liveness => self.liveness.as_mut(),
            Purpose::Readiness => self.readiness.as_mut(),
        }
    }
}

fn check(container: &Container, probe: &core::Probe) -> Check {
    let port = |written: &IntOrString| port(container, written);
    if let Some(exec) = &probe.exec {
        // As with the kubelet, a value that comes from elsewhere is none here, and hooks name no variables.
        let variables = container.env.iter().flatten();
        let written = variables.map(|variable| (variable.name.clone(), variable.value.clone().unwrap_or_default()));
        let written: BTreeMap<String, String> = written.collect();
        let words = exec.command.iter().flatten();
        return Check::Exec { command: words.map(|word| env::expand(word, &written)).collect() };
    }
    if let Some(get) = &probe.http_get {
        return http(container, get, false);
    }
    if let Some(tcp) = &probe.tcp_socket {
        return match port(&tcp.port) {
            Ok(port) => Check::Tcp { host: tcp.host.clone(), port },
            Err(why) => Check::Unsupported(why),
        };
    }
    if let Some(grpc) = &probe.grpc {
        return match port(&IntOrString::Int(grpc.port)) {
            Ok(port) => Check::Grpc { port, service: grpc.service.clone().unwrap_or_default() },
            Err(why) => Check::Unsupported(why),
        };
    }
    Check::Unsupported("only httpGet, tcpSocket, grpc and exec are supported".to_owned())
}

/// A GET, well if its status is 200 to 399, or any.
pub(crate) fn http(container: &Container, get: &core::HTTPGetAction, any_status: bool) -> Check {
    let tls = match get.scheme.as_deref() {
        None | Some("HTTP") => false,
        Some("HTTPS") => true,
        Some(scheme) => return Check::Unsupported(format!("httpGet with scheme {scheme} is not supported")),
    };
    let path = get.path.clone().unwrap_or_default();
    let path = if path.starts_with('/') { path } else { format!("/{path}") };
    let headers = get.http_headers.iter().flatten().map(|header| (header.name.clone(), header.value.clone())).collect();
    match port(container, &get.port) {
        Ok(port) => Check::Http { tls, host: get.host.clone(), port, path, headers, any_status },
        Err(why) => Check::Unsupported(why),
    }
}

fn port(container: &Container, written: &IntOrString) -> Result<u16, String> {
    let number = match written {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let mut ports = container.ports.iter().flatten();
            let named = ports.find(|port| port.name.as_ref() == Some(name)).map(|port| port.container_port);
            named.or_else(|| name.parse().ok())
        }
    };
    let port = number.and_then(|number| u16::try_from(number).ok()).filter(|port| *port > 0);
    port.ok_or_else(|| match written {
        IntOrString::Int(number) => format!("{number} is no port"),
        IntOrString::String(name) => format!("the container has no port named `{name}`"),
    })
}

#[cfg(test)]
mod tests;
