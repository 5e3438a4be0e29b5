//! Decides which ports of pods are failing, from what each period has shown (pure).
//!
//! Invariant: a port that its workload has never served is only unused, for as long as the pod serves another.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::unserved::{FailingPort, Symptom};
use quorate_proto::clock::Timestamp;

/// A port is failing after this many bad periods, which lets a server without a probe start. The kernel shows one
/// attempt of a client in at most two.
const BAD_PERIODS: u32 = 3;

/// The periods after which a workload without pods, or a failure without clients, is forgotten.
const FORGET_AFTER: u32 = 30;

/// Clients that try more ports of a pod that serves none are taken for a scanner.
const MAX_GUESSED_PORTS: usize = 2;

/// Maximum number of served ports that are remembered for a workload.
const MAX_SERVED_PORTS: usize = 64;

/// Who is meant to connect to a port. The later ones expect more of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exposure {
    /// No object lists it, but a Service forwards all ports of its pod.
    Unlisted,
    /// A Service lists it for other pods.
    Listed,
    /// Outside clients are sent to it.
    Published,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PodName {
    pub(super) namespace: String,
    /// The same for all pods that replace each other.
    pub(super) workload: String,
    pub(super) pod: String,
}

/// One port of one pod in one period.
pub(super) struct Observation {
    pub(super) pod: PodName,
    pub(super) port: u16,
    pub(super) exposure: Exposure,
    /// Whether real clients have tried it.
    pub(super) has_clients: bool,
    /// `None` if it has accepted a connection.
    pub(super) symptom: Option<Symptom>,
}

/// The history of the ports of a node's pods.
#[derive(Default)]
pub(super) struct PortHistory {
    /// By namespace and workload.
    workloads: BTreeMap<(String, String), Workload>,
    streaks: BTreeMap<(PodName, u16), Streak>,
    /// The pods that have served any port.
    serving_pods: BTreeSet<PodName>,
}

#[derive(Default)]
struct Workload {
    absent_periods: u32,
    served: BTreeSet<u16>,
    /// The start of each reported failure, which the next pod inherits until it serves.
    outages: BTreeMap<u16, Timestamp>,
}

/// The bad periods of a port since it has last served.
#[derive(Clone, Copy)]
struct Streak {
    symptom: Symptom,
    since: Timestamp,
    bad_periods: u32,
    /// The periods in a row that have shown nothing, for lack of clients.
    idle_periods: u32,
}

impl PodName {
    fn workload_key(&self) -> (String, String) {
        (self.namespace.clone(), self.workload.clone())
    }
}

impl PortHistory {
    /// Continues a failure that the previous daemon has reported, so that a restart does not end its problem.
    pub(super) fn resume(&mut self, pod: &PodName, port: u16, since: Timestamp) {
        let workload = self.workloads.entry(pod.workload_key()).or_default();
        workload.served.insert(port);
        workload.outages.insert(port, since);
    }

    /// Returns whether a port of a pod's workload has been reported.
    pub(super) fn is_failing(&self, pod: &PodName, port: u16) -> bool {
        self.workloads.get(&pod.workload_key()).is_some_and(|workload| workload.outages.contains_key(&port))
    }

    /// Returns the ports that a pod's workload has served, or that are failing in it.
    pub(super) fn ports_of_interest(&self, pod: &PodName) -> BTreeSet<u16> {
        let failing = self.streaks.range((pod.clone(), 0)..=(pod.clone(), u16::MAX)).map(|((_, port), _)| *port);
        let workload = self.workloads.get(&pod.workload_key());
        let served = workload.into_iter().flat_map(|workload| workload.served.iter().chain(workload.outages.keys()));
        served.copied().chain(failing).collect()
    }

    /// Records one period, and returns the ports that are failing.
    pub(super) fn record(&mut self, observed: &[Observation], now: Timestamp) -> Vec<FailingPort> {
        self.record_service(observed);
        let before = std::mem::take(&mut self.streaks);
        let mut tried_ports = BTreeMap::<&PodName, usize>::new();
        for observation in observed {
            *tried_ports.entry(&observation.pod).or_default() += usize::from(observation.has_clients);
        }
        let mut failing = Vec::new();
        let mut outages = BTreeMap::<(String, String), BTreeMap<u16, Timestamp>>::new();
        for observation in observed {
            let Observation { pod, port, .. } = observation;
            let outages = outages.entry(pod.workload_key()).or_default();
            let Some(workload) = self.workloads.get(&pod.workload_key()) else { continue };
            let has_served = workload.served.contains(port);
            if !has_served && self.serving_pods.contains(pod) {
                continue;
            }
            // Nothing but its clients says that such a port should be open, and a scanner is a client too.
            let is_guessed = !has_served && observation.exposure == Exposure::Unlisted;
            if is_guessed && (!observation.has_clients || tried_ports[pod] > MAX_GUESSED_PORTS) {
                continue;
            }
            let key = (pod.clone(), *port);
            let Some(streak) = advance(before.get(&key).copied(), observation, has_served, now) else { continue };
            self.streaks.insert(key, streak);
            let inherited = workload.outages.get(port).copied();
            if let Some(since) = inherited.or((streak.bad_periods >= BAD_PERIODS).then_some(streak.since)) {
                outages.insert(*port, since);
                let (namespace, pod) = (pod.namespace.clone(), pod.pod.clone());
                failing.push(FailingPort {
                    namespace,
                    pod,
                    port: *port,
                    symptom: streak.symptom,
                    since: Some(since.as_second()),
                });
            }
        }
        for (key, current) in outages {
            self.workloads.entry(key).or_default().outages = current;
        }
        failing
    }

    /// Remembers what has served, and forgets the pods and workloads that are gone.
    fn record_service(&mut self, observed: &[Observation]) {
        self.workloads.retain(|_, workload| {
            workload.absent_periods += 1;
            workload.absent_periods <= FORGET_AFTER
        });
        let present: BTreeSet<&PodName> = observed.iter().map(|observation| &observation.pod).collect();
        self.serving_pods.retain(|pod| present.contains(pod));
        for Observation { pod, port, symptom, .. } in observed {
            let workload = self.workloads.entry(pod.workload_key()).or_default();
            workload.absent_periods = 0;
            // A port that answers at least its node is in use.
            if symptom.is_none_or(|symptom| symptom == Symptom::OnlyLocal) {
                self.serving_pods.insert(pod.clone());
                if workload.served.len() < MAX_SERVED_PORTS {
                    workload.served.insert(*port);
                }
            }
        }
    }
}

/// Returns a port's streak after one more period. `None` means that nothing is wrong with it.
fn advance(before: Option<Streak>, observation: &Observation, has_served: bool, now: Timestamp) -> Option<Streak> {
    let without_evidence = || {
        let streak = before.filter(|streak| streak.idle_periods < FORGET_AFTER)?;
        Some(Streak { idle_periods: streak.idle_periods + 1, ..streak })
    };
    let Some(symptom) = observation.symptom else {
        // The node's own connection has succeeded all along, so only a client's ends such a failure.
        let needs_client =
            before.is_some_and(|streak| streak.symptom == Symptom::OnlyLocal) && !observation.has_clients;
        return if needs_client { without_evidence() } else { None };
    };
    let is_expected = match observation.exposure {
        Exposure::Published => has_served || symptom == Symptom::Refused,
        Exposure::Listed => has_served,
        Exposure::Unlisted => false,
    };
    if !is_expected && !observation.has_clients {
        return without_evidence();
    }
    // The clients that a restart has refused must not count against a port that has just opened.
    let has_opened = |streak: &Streak| symptom == Symptom::OnlyLocal && streak.symptom != symptom;
    if before.as_ref().is_some_and(has_opened) {
        return None;
    }
    let (since, bad_periods) = before.map_or((now, 0), |streak| (streak.since, streak.bad_periods));
    Some(Streak { symptom, since, bad_periods: bad_periods.saturating_add(1), idle_periods: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the periods of some ports of one workload, and returns a `!` for each period in which the first is failing.
    ///
    /// `.` serves the node, `r` refuses it, and `s` is silent. With clients, they are `o`, `R` and `S`, and `L` answers
    /// only the node. `-` is a period without a pod, after which there is a new one.
    fn run(exposure: Exposure, ports: &[&str]) -> String {
        let (mut history, mut generation) = (PortHistory::default(), 0);
        let mut marks = String::new();
        for period in 0..ports[0].len() {
            generation += usize::from(ports[0].as_bytes()[period] == b'-');
            let pod = PodName { namespace: "shop".to_owned(), workload: "db".to_owned(), pod: generation.to_string() };
            let observe = |(port, periods): (u16, &&str)| {
                let letter = periods.as_bytes()[period];
                let symptom = match letter.to_ascii_lowercase() {
                    b'-' => return None,
                    b'r' => Some(Symptom::Refused),
                    b's' => Some(Symptom::Silent),
                    b'l' => Some(Symptom::OnlyLocal),
                    _ => None,
                };
                let has_clients = letter == b'o' || letter.is_ascii_uppercase();
                Some(Observation { pod: pod.clone(), port, exposure, has_clients, symptom })
            };
            let observed: Vec<Observation> = (0..).zip(ports).filter_map(observe).collect();
            let failing = history.record(&observed, Timestamp::UNIX_EPOCH);
            marks.push(if failing.iter().any(|failing| failing.port == 0) { '!' } else { ' ' });
        }
        marks
    }

    #[test]
    fn port_fails_if_someone_needs_it() {
        for (case, exposure, periods, expected) in [
            ("published, never open", Exposure::Published, "rrrr.", "  !! "),
            ("internal, never used", Exposure::Listed, "rrrrr", "     "),
            ("internal, and wanted", Exposure::Listed, "RrRrRr.", "    !! "),
            ("internal, stops listening", Exposure::Listed, ".rrr.", "   ! "),
            ("a Compose database stops listening", Exposure::Unlisted, "oRRRro", "   !! "),
            ("a port that was open once", Exposure::Unlisted, "oRRrrrr", "       "),
            ("a hung server", Exposure::Published, ".sss", "   !"),
            ("a pod without routes", Exposure::Published, "oLLL..o", "   !!! "),
            ("a restart", Exposure::Published, "oRRLL.o", "       "),
            ("the next pod", Exposure::Published, "rrr-r-.r", "  ! !   "),
        ] {
            assert_eq!(run(exposure, &[periods]), expected, "{case}");
        }
    }

    #[test]
    fn scan_of_an_idle_pod_raises_no_lasting_alarm() {
        assert_eq!(run(Exposure::Unlisted, &["RRRRR"; 3]), "     ");
        assert_eq!(run(Exposure::Unlisted, &["RRRRrr"]), "  !!  ");
    }

    #[test]
    fn reported_failure_outlasts_a_restart() {
        let pod = PodName { namespace: "shop".to_owned(), workload: "db".to_owned(), pod: "db-1".to_owned() };
        let mut history = PortHistory::default();
        history.resume(&pod, 80, Timestamp::UNIX_EPOCH);
        let symptom = Some(Symptom::Refused);
        let refused = Observation { pod, port: 80, exposure: Exposure::Published, has_clients: false, symptom };
        assert_eq!(history.record(&[refused], Timestamp::MAX)[0].since, Some(0));
    }

    #[test]
    fn unused_port_is_excused_by_one_that_serves() {
        assert_eq!(run(Exposure::Published, &["RRRRR", "....."]), "     ");
        assert_eq!(run(Exposure::Published, &["rrrrr", ".rrrr"]), "     ", "the other port has the problem");
        assert_eq!(run(Exposure::Published, &[".rrr", "...."]), "   !");
        assert_eq!(run(Exposure::Published, &[".-rrr", ".-..."]), "    !", "the previous pod has served it");
    }
}
