//! What moves and backups need from the pods of a volume: to know that they are gone, to run their
//! backup commands, and to freeze them.
//!
//! Invariant: a freeze ends at its limit, when its owner drops it, and when the agent stops. After a
//! crash, the next agent ends it.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use quorate_objects::kinds::PODS;
use quorate_runtime::{
    Container, FreezerState, ProbeFailure, ProbeHandler, RUNTIME_RETRY_DELAY, Role, Runtime, RuntimeError,
};
use quorate_storage::volume_backup;
use thiserror::Error;
use tokio::{
    sync::{OwnedRwLockWriteGuard, oneshot},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Agent;
use crate::sync::{
    claim_users::{ClaimQuery, ClaimUser},
    execute::SyncMessage,
};

/// How long a freeze waits for probes, hooks and terminating pods. It covers the default grace period.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between checks while a question cannot be answered yet.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why the pods of a volume could not be listed, prepared or frozen.
#[derive(Debug, Error)]
pub enum VolumeUserError {
    /// The runtime has failed.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The daemon is shutting down.
    #[error("the node's agent has stopped")]
    Stopped,
    /// The pods did not reach a state in which they can be frozen.
    #[error(
        "a pod was still stopping, or running a hook or a probe, after {} s; try again when it is steady",
        SETTLE_TIMEOUT.as_secs()
    )]
    Busy,
    /// The pods were thawed before the work was done.
    #[error(
        "the pods were frozen for their limit of {} s; raise it with the pod annotation \
         `quorate.dev/backup-freeze-limit`, or choose a quieter time",
        limit.as_secs()
    )]
    FreezeExpired {
        /// The limit.
        limit: Duration,
    },
    /// A pod's backup command cannot be run.
    #[error("the backup command of pod {pod} is invalid: {because}")]
    InvalidCommand {
        /// The pod's name.
        pod: String,
        /// What is wrong with its annotations.
        because: String,
    },
    /// The container of a backup command is not running, while others of its pod are.
    #[error("the backup command of pod {pod} needs container {container}, which is not running")]
    CommandContainerDown {
        /// The pod's name.
        pod: String,
        /// The container's name.
        container: String,
    },
    /// A pod's backup command has failed.
    #[error("the backup command of pod {pod} failed: {failure}")]
    CommandFailed {
        /// The pod's name.
        pod: String,
        /// Its output, or its timeout.
        failure: ProbeFailure,
    },
}

/// The frozen pods of some claims. Dropping it thaws them.
#[derive(Debug)]
pub struct Frozen {
    release: DropGuard,
    thawed: oneshot::Receiver<Result<Duration, VolumeUserError>>,
}

impl Frozen {
    /// Thaws the pods, and returns how long they were frozen.
    ///
    /// # Errors
    /// Fails if they may have run before this call, so that a copy is not one point in time.
    pub async fn thaw(self) -> Result<Duration, VolumeUserError> {
        drop(self.release);
        self.thawed.await.unwrap_or(Err(VolumeUserError::Stopped))
    }
}

impl Agent {
    /// Returns the names of the pods that have a container on one of the claims, or may start one.
    /// Once this is empty for claims that the snapshot holds, it stays empty until the hold ends.
    ///
    /// # Errors
    /// Fails if the agent stops.
    pub async fn pods_using(&self, namespace: &str, claims: &[String]) -> Result<Vec<String>, VolumeUserError> {
        let users = self.claim_users(namespace, claims).await?;
        Ok(users.into_iter().map(|user| user.pod.name).collect())
    }

    /// Runs the backup command of each running pod of the claims, one after the other.
    ///
    /// # Errors
    /// Fails at the first command that cannot run, fails or times out.
    pub fn run_backup_commands<'a>(
        &'a self,
        namespace: &'a str,
        claims: &'a [String],
    ) -> BoxFuture<'a, Result<(), VolumeUserError>> {
        Box::pin(async move {
            let snapshot = Arc::clone(&self.shared.snapshots.borrow());
            for user in self.claim_users(namespace, claims).await? {
                let Some(pod) = snapshot.find(&PODS, Some(namespace), &user.pod.name) else { continue };
                let name = user.pod.name.clone();
                let command = volume_backup::backup_command(&pod.object).map_err(|error| {
                    VolumeUserError::InvalidCommand { pod: name.clone(), because: error.to_string() }
                })?;
                let Some(command) = command else { continue };
                let running = self.running_containers(std::slice::from_ref(&user)).await?;
                if running.is_empty() {
                    // Nothing writes, and the data of a crashing application needs its backup most.
                    continue;
                }
                // The annotation for the default container is ignored, because it needs no right to run commands.
                let default =
                    pod.object.items(&["spec", "containers"]).first().and_then(|first| first["name"].as_str());
                let wanted = command.container.as_deref().or(default).unwrap_or_default();
                let is_wanted =
                    |container: &&Container| matches!(&container.role, Role::Container { name, .. } if name == wanted);
                let Some(container) = running.iter().find(is_wanted) else {
                    return Err(VolumeUserError::CommandContainerDown { pod: name, container: wanted.to_owned() });
                };
                let exec = ProbeHandler::Exec { command: command.arguments };
                let result =
                    self.shared.runtime.check(&container.id, Ipv4Addr::UNSPECIFIED, &exec, command.timeout).await?;
                result.map_err(|failure| VolumeUserError::CommandFailed { pod: name, failure })?;
            }
            Ok(())
        })
    }

    /// Freezes all containers of the claims' pods for at most `limit`. None starts or stops meanwhile,
    /// and their probes wait.
    ///
    /// # Errors
    /// Fails if the pods do not settle, or the runtime cannot freeze them. They are then thawed.
    pub fn freeze<'a>(
        &'a self,
        namespace: &'a str,
        claims: &'a [String],
        limit: Duration,
    ) -> BoxFuture<'a, Result<Frozen, VolumeUserError>> {
        Box::pin(async move {
            let settled = timeout(SETTLE_TIMEOUT, self.settle(namespace, claims)).await;
            let Settled { locks, users } = settled.map_err(|_| VolumeUserError::Busy)??;
            let containers = self.running_containers(&users).await?;
            let released = CancellationToken::new();
            let release = released.clone().drop_guard();
            let (report_frozen, frozen) = oneshot::channel();
            let (report_thawed, thawed) = oneshot::channel();
            let freeze = Freeze {
                runtime: Arc::clone(&self.shared.runtime),
                ids: containers.into_iter().map(|container| container.id).collect(),
                limit,
                released,
                stopped: self.shared.stopped.clone(),
            };
            // In a task of its own, the thaw does not depend on a caller that may hang or be cancelled.
            self.shared.tasks.spawn(async move {
                let result = freeze.run(report_frozen).await;
                drop(locks);
                let _ = report_thawed.send(result);
            });
            if frozen.await.is_err() {
                return Err(thawed.await.ok().and_then(Result::err).unwrap_or(VolumeUserError::Stopped));
            }
            Ok(Frozen { release, thawed })
        })
    }

    /// Waits until the agent neither changes the claims' containers nor has a pod with unknown claims.
    async fn settle(&self, namespace: &str, claims: &[String]) -> Result<Settled, VolumeUserError> {
        let names: BTreeSet<String> = claims.iter().cloned().collect();
        loop {
            let locks = self.shared.claim_gate.locks(namespace, &names).exclude().await;
            let users = self.claim_users(namespace, claims).await?;
            if users.iter().all(|user| !user.is_orphan) {
                return Ok(Settled { locks, users });
            }
            drop(locks);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn claim_users(&self, namespace: &str, claims: &[String]) -> Result<Vec<ClaimUser>, VolumeUserError> {
        loop {
            let (answer, answered) = oneshot::channel();
            let query =
                ClaimQuery { namespace: namespace.to_owned(), claims: claims.iter().cloned().collect(), answer };
            self.shared.messages.send(SyncMessage::ClaimQuery(query)).await.map_err(|_| VolumeUserError::Stopped)?;
            if let Some(users) = answered.await.map_err(|_| VolumeUserError::Stopped)? {
                return Ok(users);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn running_containers(&self, users: &[ClaimUser]) -> Result<Vec<Container>, RuntimeError> {
        let mut containers = self.shared.runtime.list().await?;
        containers.retain(|container| {
            container.is_running_workload() && users.iter().any(|user| user.pod.uid == container.pod.uid)
        });
        // A paused container writes nothing, and the thaw must not end its pause.
        containers.retain(|container| !self.shared.paused.contains(&container.id));
        Ok(containers)
    }
}

/// The pods of some claims, which the agent leaves alone while this exists.
struct Settled {
    locks: Vec<OwnedRwLockWriteGuard<()>>,
    users: Vec<ClaimUser>,
}

/// One freeze, from its start to its thaw.
struct Freeze {
    runtime: Arc<dyn Runtime>,
    ids: Vec<String>,
    limit: Duration,
    released: CancellationToken,
    stopped: CancellationToken,
}

impl Freeze {
    async fn run(self, report_frozen: oneshot::Sender<()>) -> Result<Duration, VolumeUserError> {
        let began = Instant::now();
        let results = join_all(self.ids.iter().map(|id| self.freeze_one(id))).await;
        let held = match results.into_iter().collect::<Result<(), _>>() {
            Ok(()) => {
                // A caller that has gone has also released the freeze.
                let _ = report_frozen.send(());
                self.hold(began).await
            }
            Err(error) => Err(error.into()),
        };
        // A call that has timed out may have frozen its container, so all are thawed.
        let thawed = join_all(self.ids.iter().map(|id| self.thaw_one(id))).await;
        held?;
        thawed.into_iter().collect::<Result<(), _>>()?;
        Ok(began.elapsed())
    }

    async fn hold(&self, began: Instant) -> Result<(), VolumeUserError> {
        tokio::select! {
            () = self.released.cancelled() => Ok(()),
            () = self.stopped.cancelled() => Err(VolumeUserError::Stopped),
            () = sleep(self.limit.saturating_sub(began.elapsed())) => {
                Err(VolumeUserError::FreezeExpired { limit: self.limit })
            }
        }
    }

    async fn freeze_one(&self, id: &str) -> Result<(), RuntimeError> {
        let result = self.runtime.set_freezer(id, FreezerState::Frozen).await;
        self.unless_exited(id, result).await
    }

    /// Thaws a container, also if another operation on it takes long. Fails if something else has thawed it.
    async fn thaw_one(&self, id: &str) -> Result<(), RuntimeError> {
        loop {
            match self.runtime.set_freezer(id, FreezerState::Thawed).await {
                Err(error @ (RuntimeError::Unavailable { .. } | RuntimeError::Timeout { .. })) => {
                    tracing::warn!(container = id, %error, "failed to thaw a container; retrying");
                    if self.stopped.run_until_cancelled(sleep(RUNTIME_RETRY_DELAY)).await.is_none() {
                        return Err(error);
                    }
                }
                result => return self.unless_exited(id, result).await,
            }
        }
    }

    /// Ignores the failure of a call for a container that has exited, because that writes no more.
    async fn unless_exited(&self, id: &str, result: Result<(), RuntimeError>) -> Result<(), RuntimeError> {
        let Err(error) = result else { return Ok(()) };
        let is_alive = self.runtime.is_any_alive(&[id.to_owned()]).await?;
        if is_alive { Err(error) } else { Ok(()) }
    }
}
