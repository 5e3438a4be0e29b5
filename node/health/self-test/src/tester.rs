//! The repetition of the checks, and their latest outcomes.

mod disk;
mod endpoints;
mod peers;
mod pod_checks;
mod pod_ports;
mod published_ports;
mod traffic;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate_agent::Agent;
use quorate_network::{
    PodNetwork,
    host::{ForeignRules, Traffic},
};
use quorate_objects::{node_fault::NodeFault, snapshot::Snapshot};
use quorate_peer::{PeerTransport, Upstream};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    kv::txn::Document,
    rpc::{
        Response,
        self_test::{Check, CheckReport, Outcome, SettledOutcomes},
    },
};
use quorate_state::{enforced::Enforced, faults::NodeFaults, local_node::LocalNode, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep},
};

use self::{disk::DiskCheck, endpoints::EndpointWatch, traffic::TrafficWatch};
use crate::{debounce::Debouncer, probe_pod::ProbePods};

/// Interval of the checks that write nothing. With the debounce, a fault is reported within a minute.
const NETWORK_INTERVAL: Duration = Duration::from_secs(20);

/// The interval of the checks that involve members grows with each this many nodes, which bounds their load.
const NODES_PER_INTERVAL: usize = 100;

/// Interval of the checks that write to the disk. A pod that fails to start also triggers that of containers.
const DISK_INTERVAL: Duration = Duration::from_mins(15);

/// Interval while a check's attempts disagree with its settled outcome.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Minimum time between an attempt and one that a change of the host causes. Every new pod is such a change.
const HOST_CHANGE_PAUSE: Duration = Duration::from_secs(5);

/// Every step of an attempt has a timeout of its own, so one that takes this long hangs.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);

/// Maximum number of firewalls whose commands a message has.
const MAX_BLOCKERS: usize = 3;

const NOT_RUN: &str = "failed to run the self-test";

/// The handle to a node's self-test. Cheap to clone.
#[derive(Clone, Default)]
pub struct SelfTest(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// False on a node without real pods, and until the runtime has responded.
    is_running: AtomicBool,
    /// Whether the probe pod exists and reaches its neighbour, so that its silence tells a peer something.
    is_probe_usable: AtomicBool,
    /// The number of runs that were requested.
    requests: watch::Sender<u64>,
    host_changes: watch::Sender<()>,
    attempts: watch::Sender<BTreeMap<Check, Attempt>>,
    settled: watch::Sender<SettledOutcomes>,
}

/// The last attempt of a check.
struct Attempt {
    /// The number of runs that had been requested when it began.
    request: u64,
    outcome: Outcome,
}

/// The result of one attempt.
enum Finding {
    Conclusive(Outcome),
    /// The attempt says nothing about this node, for this reason. The settled outcome stays.
    Inconclusive(&'static str),
}

/// What the checks use of their node.
pub struct Subject {
    /// This node's identity.
    pub own: LocalNode,
    /// The agent that runs the pods.
    pub agent: Agent,
    /// The directory of the persistent volumes, which may not exist yet.
    pub volumes_dir: PathBuf,
    /// The addresses and the bridge of the pods.
    pub network: PodNetwork,
    /// The MTU of a pod's interface.
    pub pod_mtu: u16,
    /// The cluster's DNS zone.
    pub zone: String,
    /// The source of the time.
    pub clock: Arc<dyn Clock>,
    /// The latest snapshot of the objects.
    pub snapshots: Snapshots,
    /// The progress of the data plane.
    pub enforced: watch::Receiver<Enforced>,
    /// The leader, or the member that a worker follows.
    pub upstream: Upstream,
    /// The streams to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// The faults that this node reports.
    pub faults: NodeFaults,
}

/// The running self-test.
struct Tester {
    shared: Arc<Shared>,
    node: Subject,
    disk: DiskCheck,
    probe_pods: Mutex<Option<Arc<ProbePods>>>,
}

impl SelfTest {
    /// Watches the outcomes that have lasted.
    pub fn settled(&self) -> watch::Receiver<SettledOutcomes> {
        self.0.settled.subscribe()
    }

    /// Brings the next attempt of the network's checks forward.
    pub fn note_host_change(&self) {
        self.0.host_changes.send_replace(());
    }

    /// Makes one new attempt of every check, and returns the response to `Request::SelfTest`.
    pub async fn run_once(&self) -> Result<Response, ApiError> {
        if !self.0.is_running.load(Ordering::Relaxed) {
            let because = "the node runs no real pods, or its runtime and its network are not set up yet";
            return Err(ApiError::new(Reason::Unavailable, NOT_RUN, because).hint("try again once the node is Ready"));
        }
        let mut request = 0;
        self.0.requests.send_modify(|count| {
            *count += 1;
            request = *count;
        });
        let is_answered = |attempts: &BTreeMap<Check, Attempt>| {
            Check::ALL.iter().all(|check| attempts.get(check).is_some_and(|attempt| attempt.request >= request))
        };
        let internal = |because: String| ApiError::new(Reason::Internal, NOT_RUN, because);
        let mut attempts = self.0.attempts.subscribe();
        let attempts = attempts.wait_for(is_answered).await.map_err(|error| internal(error.to_string()))?;
        let mut reports = Vec::new();
        for (check, attempt) in attempts.iter() {
            reports.push(CheckReport { check: check.name().to_owned(), outcome: attempt.outcome.clone() });
        }
        let json = serde_json::to_vec(&reports).map_err(|error| internal(error.to_string()))?;
        Ok(Response::Overview(Document(json.into())))
    }

    /// Starts the tasks of the checks.
    pub fn spawn(self, node: Subject, runner: &Runner) {
        let disk = DiskCheck::new(node.volumes_dir.clone());
        let tester = Arc::new(Tester { shared: self.0, node, disk, probe_pods: Mutex::default() });
        for check in Check::ALL {
            let task = RepeatedCheck {
                check,
                requests: tester.shared.requests.subscribe(),
                host_changes: tester.shared.host_changes.subscribe(),
                debouncer: Debouncer::default(),
                answered: 0,
                tester: Arc::clone(&tester),
            };
            runner.spawn("self_test", task);
        }
        runner.spawn("self_test", TrafficWatch::new(Arc::clone(&tester)));
        runner.spawn("self_test", EndpointWatch::new(tester));
    }
}

/// Makes one attempt of a check in each pass.
struct RepeatedCheck {
    tester: Arc<Tester>,
    check: Check,
    requests: watch::Receiver<u64>,
    host_changes: watch::Receiver<()>,
    debouncer: Debouncer,
    /// The number of runs that had been requested when the last attempt began.
    answered: u64,
}

impl Task for RepeatedCheck {
    const STALL_TIMEOUT: Duration = STALL_TIMEOUT;

    async fn start(&mut self) -> Next {
        self.tester.wait_for_node().await
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let host_changed = async {
            sleep(HOST_CHANGE_PAUSE).await;
            self.host_changes.changed().await
        };
        tokio::select! {
            changed = self.requests.changed() => Ok(changed?),
            changed = host_changed, if !matches!(self.check, Check::Containers | Check::Disk) => Ok(changed?),
        }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (tester, check) = (&self.tester, self.check);
        let request = *self.requests.borrow_and_update();
        let is_requested = std::mem::replace(&mut self.answered, request) != request;
        self.host_changes.mark_unchanged();
        let outcome = match Box::pin(tester.attempt(check, is_requested)).await {
            Finding::Conclusive(outcome) => {
                if self.debouncer.record(outcome.clone(), Instant::now()) {
                    tester.publish(check, outcome.clone());
                }
                outcome
            }
            Finding::Inconclusive(reason) => {
                self.debouncer.interrupt();
                Outcome::Skipped(reason.to_owned())
            }
        };
        tester.shared.attempts.send_modify(|attempts| _ = attempts.insert(check, Attempt { request, outcome }));
        Ok(Next::After(tester.interval(check, &self.debouncer)))
    }
}

impl Tester {
    /// Waits until the runtime has created the bridge, and the data plane the rules. Each reports its own failure.
    async fn wait_for_node(&self) -> Next {
        let has_runtime = self.node.agent.info().wait_for(Option::is_some).await.is_ok();
        let has_rules = self.node.enforced.clone().wait_for(|state| state.services.is_some()).await.is_ok();
        if !(has_runtime && has_rules) {
            return Next::Done;
        }
        self.shared.is_running.store(true, Ordering::Relaxed);
        Next::Now
    }

    fn interval(&self, check: Check, debouncer: &Debouncer) -> Duration {
        match check {
            _ if debouncer.is_undecided() => RETRY_INTERVAL,
            Check::Containers if !debouncer.is_failing() => DISK_INTERVAL,
            Check::Peers | Check::PublishedPorts => {
                let nodes = self.node.snapshots.borrow().nodes().count();
                NETWORK_INTERVAL * u32::try_from(nodes.div_ceil(NODES_PER_INTERVAL).max(1)).unwrap_or(1)
            }
            _ => NETWORK_INTERVAL,
        }
    }

    async fn attempt(&self, check: Check, is_requested: bool) -> Finding {
        let has_fault = |fault| self.node.faults.message(fault).is_some();
        let outcome = match check {
            Check::Containers => match self.node.agent.test_containers().await {
                Ok(()) => Outcome::Passed("a container started, ran a command and has a log".to_owned()),
                Err(error) => Outcome::failed(
                    format!("a test container failed: {}", error.with_hint()),
                    "check the container runtime, and the daemon's log",
                ),
            },
            Check::Disk if has_fault(NodeFault::DiskFailed) => Outcome::Skipped("the disk has failed".to_owned()),
            Check::Disk => self.disk.run(is_requested).await,
            // The node already reports the cause, and would report its effects too.
            _ if has_fault(NodeFault::HostUnfit) => Outcome::Skipped("a host requirement is not met".to_owned()),
            Check::Services => self.check_services().await,
            Check::LocalPods => self.check_local_pods().await,
            Check::Peers => return self.check_peers().await,
            Check::PublishedPorts => self.check_published_ports().await,
        };
        Finding::Conclusive(outcome)
    }

    /// Publishes the new settled outcome of a check.
    fn publish(&self, check: Check, outcome: Outcome) {
        let message = outcome.failure().map(|failure| format!("{}; {}", failure.cause, failure.fix));
        let had_failed = self.shared.settled.borrow().get(&check).is_some_and(|before| before.failure().is_some());
        match &message {
            Some(because) => tracing::warn!(check = check.name(), because, "the self-test fails"),
            None if had_failed => tracing::info!(check = check.name(), "the self-test no longer fails"),
            None => {}
        }
        let fault = match check {
            // The agent reports this one, because a pod's failure triggers it too.
            Check::Containers => None,
            Check::Disk => Some(NodeFault::VolumeDiskFailing),
            Check::Services => Some(NodeFault::ServicesUnreachable),
            Check::LocalPods => Some(NodeFault::PodTrafficBlocked),
            Check::Peers => Some(NodeFault::PeersUnreachable),
            Check::PublishedPorts => Some(NodeFault::PublishedPortsUnreachable),
        };
        if let Some(fault) = fault {
            self.node.faults.set(fault, message);
        }
        self.shared.settled.send_modify(|settled| _ = settled.insert(check, outcome));
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.node.snapshots.borrow())
    }
}

/// Returns the advice about this machine's firewalls that may block some traffic, or else `fallback`.
async fn firewall_fix(traffic: &[Traffic<'_>], fallback: &str) -> String {
    let rules = match ForeignRules::read().await {
        Ok(rules) => rules,
        Err(error) => return format!("{fallback}; this machine's firewall rules cannot be listed: {}", chain(&error)),
    };
    let mut fixes = Vec::new();
    for blocker in traffic.iter().flat_map(|traffic| rules.blockers(*traffic).into_iter().take(MAX_BLOCKERS)) {
        let fix = format!("the {} firewall may block that: {}", blocker.firewall, blocker.advice());
        if !fixes.contains(&fix) {
            fixes.push(fix);
        }
    }
    if fixes.is_empty() { fallback.to_owned() } else { fixes.join("; ") }
}
