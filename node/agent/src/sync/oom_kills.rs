//! Events for processes that the kernel kills for lack of memory.
//!
//! A container's status shows only the death of its main process. A server that loses a worker
//! process keeps running, so its user would learn nothing.
//!
//! The machine's counter of kills costs one read, and containers are measured only after it moves.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_objects::meta::quantity::Quantity;
use quorate_proto::limits::backoff::Backoff;
use quorate_runtime::{Container, Role, RunState, Runtime, RuntimeError};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};
use tokio::sync::mpsc;

use super::execute::{ActionExecutor, SyncMessage};
use crate::status::event::Event;

/// Interval between two reads of the machine's counter.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The number of measurements after the counter has moved. A container that is dying is neither
/// measurable nor listed as exited.
const MEASUREMENTS: u32 = 2;
/// The exit code of a container whose main process got `SIGKILL`.
const KILLED_EXIT_CODE: i32 = 137;

/// The number of kills in each container, by its ID.
type KillCounts = BTreeMap<String, u64>;

/// Reports the kills in the containers of a node. Ends if the runtime cannot count kills.
pub(crate) struct KillMonitor {
    runtime: Arc<dyn Runtime>,
    node: String,
    messages: mpsc::Sender<SyncMessage>,
    machine_total: Option<u64>,
    /// `None` before the first measurement, which reports nothing, because the previous agent has.
    known: Option<KillCounts>,
    measurements_due: u32,
}

impl KillMonitor {
    pub(crate) fn new(executor: &ActionExecutor, node: &str) -> Self {
        let (runtime, messages) = (Arc::clone(&executor.runtime), executor.messages.clone());
        let machine_total = runtime.machine_oom_kills();
        Self { runtime, node: node.to_owned(), messages, machine_total, known: None, measurements_due: 1 }
    }
}

impl Task for KillMonitor {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let Some(total) = &mut self.machine_total else { return Ok(Next::Done) };
        let current = self.runtime.machine_oom_kills().unwrap_or(*total);
        if std::mem::replace(total, current) != current {
            self.measurements_due = MEASUREMENTS;
        }
        if self.measurements_due > 0 {
            let (counts, victims) =
                measure(&*self.runtime, &self.node, self.known.as_ref()).await.map_err(TaskError::new)?;
            self.measurements_due -= 1;
            self.known = Some(counts);
            for message in victims.into_iter().filter_map(event) {
                // The channel closes on shutdown.
                let _ = self.messages.send(message).await;
            }
        }
        Ok(Next::After(POLL_INTERVAL))
    }
}

/// Returns the current counts, and the containers in which they have grown since `known`.
async fn measure(
    runtime: &dyn Runtime,
    node: &str,
    known: Option<&KillCounts>,
) -> Result<(KillCounts, Vec<Container>), RuntimeError> {
    let mut counts = KillCounts::new();
    let mut victims = Vec::new();
    for container in runtime.list().await? {
        if container.node != node {
            continue;
        }
        let before = known.and_then(|known| known.get(&container.id)).copied().unwrap_or_default();
        let kills = count_kills(runtime, &container).await?.max(before);
        counts.insert(container.id.clone(), kills);
        if known.is_some() && kills > before {
            victims.push(container);
        }
    }
    Ok((counts, victims))
}

/// Returns a lower bound of the kills in a container. An exited one has lost its counter.
async fn count_kills(runtime: &dyn Runtime, container: &Container) -> Result<u64, RuntimeError> {
    match container.state {
        RunState::Running { .. } => match runtime.container_stats(&container.id).await {
            Ok(stats) => Ok(stats.cgroup.map_or(0, |cgroup| cgroup.oom_kills)),
            // The container has exited since the listing.
            Err(RuntimeError::NotFound(_)) => Ok(0),
            Err(error) => Err(error),
        },
        RunState::Exited { out_of_memory: true, code: KILLED_EXIT_CODE, .. } => Ok(1),
        RunState::Exited { .. } | RunState::Created => Ok(0),
    }
}

/// Returns the event for a kill in a container, or `None` for a sandbox.
fn event(container: Container) -> Option<SyncMessage> {
    let Role::Container { name, .. } = &container.role else { return None };
    let limit = match container.limits.memory {
        Some(bytes) => format!("its limit is {}", Quantity::from_bytes(bytes)),
        None => "it has no limit, so the node ran out".to_owned(),
    };
    let message = format!("A process of container {name} was killed for lack of memory; {limit}");
    let event = Event::warning("OOMKilled", message).with_field_path(&format!("spec.containers{{{name}}}"));
    Some(SyncMessage::PodEvent { pod: container.pod, event })
}
