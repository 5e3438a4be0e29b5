//! Operations that the dashboard shares with the CLI, and the streaming of their output.
//!
//! A command runs on a blocking thread, so that it cannot delay Raft. Its response has one JSON
//! object per line: `out` and `err` for printed text, then `errors`, which is empty on success.
//!
//! Invariant: a command is cancelled when its client disconnects, unless that could leave a project
//! or its volumes half changed.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    StatusCode,
    body::{Body as _, Frame, Incoming},
};
use quorate_apiserver::{Tenant, rest::UserHandler};
use quorate_proto::{
    error::{ApiError, Reason},
    limits::{
        budget::{Budget, BudgetSize},
        fair_share::Permit,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{runtime::Handle, sync::mpsc};

use crate::http::{self, REQUEST_FAILED, Reply};

/// The slots for concurrent commands on one node. A tenant that is alone gets eight.
const SLOTS: BudgetSize = BudgetSize { shared: 8, guaranteed: LARGE_COMMAND_SLOTS, guaranteed_clients: 8, reserved: 8 };

/// The number of slots that a large command takes.
const LARGE_COMMAND_SLOTS: usize = 4;

/// Maximum size of a command, such as one with pasted YAML.
/// Manual: limits/dashboard; unit: bytes
const MAX_BODY: usize = 1 << 20;

/// A larger command takes several slots, because parsed YAML is many times larger than its text.
const LARGE_BODY: u64 = 64 << 10;

/// Maximum size of each of a command's two output streams in bytes.
const MAX_OUTPUT: usize = 4 << 20;

/// An operation of the CLI. It is typed, so text from a browser never becomes a flag or a file name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    /// `quorate explain why`.
    Explain(Target),
    /// `quorate rollout restart`.
    Restart(Target),
    /// `quorate rollout undo`.
    Undo {
        /// The workload.
        target: Target,
        /// The revision to roll back to.
        revision: i64,
    },
    /// `quorate drain`, ignoring the pods of DaemonSets.
    Drain {
        /// The node's name.
        node: String,
        /// Whether its volumes move to other nodes first.
        move_volumes: bool,
        /// Whether to evict pods that no controller will recreate.
        force: bool,
        /// Whether to evict pods with `emptyDir` volumes.
        delete_empty_dir_data: bool,
    },
    /// `quorate token create`, for one node and one hour.
    JoinToken {},
    /// `quorate backup target --output json`.
    BackupTarget {},
    /// `quorate backup setup`.
    SetUpBackups {
        /// The text of a recovery file, which the browser has saved.
        recovery: String,
    },
    /// `quorate notify set` and `quorate notify test`.
    SetReceiver {
        /// The value of `--format`, which also becomes the name.
        format: String,
        /// The receiver's URL.
        url: String,
    },
    /// `quorate notify`, `address` or `user`.
    Settings(SettingsAction),
    /// `quorate diff`.
    Diff(Manifests),
    /// `quorate apply` or `quorate replace`.
    Apply(Manifests),
    /// `quorate compose`, without the project's files.
    Project {
        /// The project's namespace.
        namespace: String,
        /// The value of the project's label.
        name: String,
        /// The subcommand.
        action: ProjectAction,
    },
    /// `quorate volume`.
    Volume {
        /// The namespace of the claims.
        namespace: String,
        /// The subcommand.
        action: VolumeAction,
    },
}

impl Command {
    /// Returns whether the command must not run inside the daemon.
    #[must_use]
    pub const fn needs_own_process(&self) -> bool {
        let reads_files =
            matches!(self, Self::Diff(_) | Self::Apply(_) | Self::Project { action: ProjectAction::Deploy { .. }, .. });
        // `user add` changes the mode of its process's standard output, which may be the daemon's log.
        reads_files || matches!(self, Self::Settings(SettingsAction::AddUser { .. }))
    }

    /// Returns whether the command runs to its end without its client. A restart that ended halfway
    /// would leave services stopped.
    const fn outlives_client(&self) -> bool {
        match self {
            Self::Project { action, .. } => !matches!(
                action,
                ProjectAction::Status | ProjectAction::Files | ProjectAction::Deploy { dry_run: true, .. }
            ),
            Self::Volume { action, .. } => !matches!(action, VolumeAction::Operations | VolumeAction::Snapshots),
            // It takes the address back if another machine turns out to have it.
            Self::Settings(SettingsAction::SetAddress { .. }) => true,
            _ => false,
        }
    }
}

/// A command that shows or changes a setting of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum SettingsAction {
    /// `notify show`.
    Receivers,
    /// `notify test`.
    TestReceiver {
        /// The receiver's name.
        name: String,
    },
    /// `notify remove`.
    RemoveReceiver {
        /// The receiver's name.
        name: String,
    },
    /// `address`.
    SetAddress {
        /// The floating address, or `none`.
        address: String,
    },
    /// `user list`.
    Users,
    /// `user add`, which prints the credentials.
    AddUser {
        /// The user's name.
        name: String,
        /// The ClusterRole to grant.
        role: String,
        /// The namespace in which the role applies. `None` stands for the whole cluster.
        namespace: Option<String>,
        /// Whether the credentials are a kubeconfig instead of a context of the CLI.
        is_kubeconfig: bool,
    },
    /// `user revoke`.
    RevokeUser {
        /// The user's name.
        name: String,
    },
}

/// A subcommand of `quorate compose`. Each returns when its operations have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum ProjectAction {
    /// `ps --all --format json`.
    Status,
    /// `restart`.
    Restart,
    /// `stop`.
    Stop,
    /// `start`.
    Start,
    /// `backup`.
    Backup,
    /// `rollback --yes`.
    Rollback {
        /// The number of the release.
        release: u32,
        /// Whether its data comes back too.
        data: bool,
    },
    /// `down`.
    Delete {
        /// Whether the volumes are deleted too.
        volumes: bool,
    },
    /// Prints the files and variables of the current release as JSON.
    Files,
    /// `up`, with edited files of the current release.
    Deploy {
        /// The number of the release that was edited.
        release: u32,
        /// The new texts, by path.
        files: BTreeMap<String, String>,
        /// The variables of the shell.
        environment: BTreeMap<String, String>,
        /// Whether to print only what would change.
        dry_run: bool,
    },
    /// `restore --yes`.
    Restore {
        /// The ID of the backup. `None` selects the latest.
        snapshot: Option<String>,
        /// The node that gets the data, if the user has chosen one.
        node: Option<String>,
    },
    /// `move`.
    Move {
        /// The new node.
        node: String,
    },
    /// `failover`.
    Failover {
        /// Whether the user has agreed to give up the writes that the standby lacks.
        accepts_loss: bool,
    },
}

/// A subcommand of `quorate volume`. Each returns when its operation has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum VolumeAction {
    /// `operations --output json`.
    Operations,
    /// `snapshots --output json`.
    Snapshots,
    /// `backup`.
    Backup {
        /// The claims.
        claims: Vec<String>,
    },
    /// `restore --yes`.
    Restore {
        /// The claim.
        claim: String,
        /// The ID of the backup. `None` selects the latest.
        snapshot: Option<String>,
    },
    /// `move`.
    Move {
        /// The claim.
        claim: String,
        /// The new node.
        node: String,
    },
}

/// An object of a built-in kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// Any name of the kind.
    pub kind: String,
    /// The namespace, unless the kind is cluster-scoped.
    pub namespace: Option<String>,
    /// The object's name.
    pub name: String,
}

/// Manifests from the editor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifests {
    /// The YAML or JSON documents, or a Compose file.
    pub text: String,
    /// The namespace of objects that name none.
    pub namespace: Option<String>,
    /// Whether the objects replace existing ones instead of being merged into them.
    pub replace: bool,
}

/// Executes commands. The CLI implements it.
#[async_trait(?Send)]
pub trait CommandRunner: Send + Sync + 'static {
    /// Runs a command as the user of `handler`, and returns its errors. The command must not access
    /// the node's files.
    async fn run(
        &self,
        command: Command,
        handler: UserHandler,
        out: &mut dyn Write,
        err: &mut dyn Write,
    ) -> Vec<ApiError>;
}

/// Runs commands within the limits of one node.
#[derive(Clone)]
pub(crate) struct Executor {
    runner: Arc<dyn CommandRunner>,
    slots: Budget<Tenant>,
}

impl Executor {
    pub(crate) fn new(runner: Arc<dyn CommandRunner>) -> Self {
        Self { runner, slots: Budget::new(SLOTS) }
    }

    /// Starts the command in `body` and returns the response that streams its output.
    pub(crate) async fn execute(
        &self,
        body: Incoming,
        tenant: &Tenant,
        handler: UserHandler,
    ) -> Result<Reply, ApiError> {
        let permit = self.reserve(tenant, body.size_hint().upper())?;
        Ok(self.start(http::read_json(body, MAX_BODY).await?, handler, permit))
    }

    fn reserve(&self, tenant: &Tenant, size: Option<u64>) -> Result<Permit<Tenant>, ApiError> {
        let slots = if size.is_some_and(|size| size <= LARGE_BODY) { 1 } else { LARGE_COMMAND_SLOTS };
        self.slots.try_acquire(tenant, tenant.is_privileged(), slots).ok_or_else(|| {
            let budget = SLOTS.shared;
            let because = format!("{tenant} has used its share of this node's budget of {budget} dashboard commands");
            ApiError::new(Reason::TooManyRequests, REQUEST_FAILED, because).hint("try again")
        })
    }

    fn start(&self, command: Command, handler: UserHandler, permit: Permit<Tenant>) -> Reply {
        let (lines, mut receiver) = mpsc::unbounded_channel();
        if command.outlives_client() {
            receiver = detach(receiver);
        }
        let (runner, runtime) = (Arc::clone(&self.runner), Handle::current());
        tokio::task::spawn_blocking(move || {
            let [mut out, mut err] = ["out", "err"].map(|name| OutputStream { name, lines: &lines, written: 0 });
            let errors = runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = lines.closed() => Vec::new(),
                    errors = runner.run(command, handler, &mut out, &mut err) => errors,
                }
            });
            drop(permit);
            if let Err(error) = send(&lines, &json!({"errors": errors.iter().map(http::message).collect::<Vec<_>>()})) {
                tracing::debug!(%error, "failed to report the outcome of a dashboard command");
            }
        });
        let frames = stream::poll_fn(move |context| {
            receiver.poll_recv(context).map(|line| line.map(|line| Ok::<_, io::Error>(Frame::data(line))))
        });
        http::reply(StatusCode::OK, "application/x-ndjson", StreamBody::new(frames).boxed_unsync())
    }
}

/// Forwards a command's lines, and keeps accepting them after the client has gone. The command is
/// still cancelled when the runtime shuts down, which drops the task.
#[expect(clippy::disallowed_methods, reason = "the task outlives its request on purpose, and ends with the command")]
fn detach(mut lines: mpsc::UnboundedReceiver<Bytes>) -> mpsc::UnboundedReceiver<Bytes> {
    let (client, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(line) = lines.recv().await {
            if client.send(line).is_err() {
                tracing::debug!("discarded output of a dashboard command whose client has disconnected");
            }
        }
    });
    receiver
}

fn send(lines: &mpsc::UnboundedSender<Bytes>, line: &Value) -> io::Result<()> {
    lines.send(format!("{line}\n").into()).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// A command's stdout or stderr.
struct OutputStream<'a> {
    name: &'static str,
    lines: &'a mpsc::UnboundedSender<Bytes>,
    written: usize,
}

impl Write for OutputStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.written += bytes.len();
        if self.written > MAX_OUTPUT {
            return Err(io::Error::other(format!("the output exceeds the limit of {MAX_OUTPUT} bytes")));
        }
        send(self.lines, &json!({self.name: String::from_utf8_lossy(bytes)}))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::*;

    /// Prints a line. Then a drain waits indefinitely, and any other command fails.
    struct FakeRunner;

    #[async_trait(?Send)]
    impl CommandRunner for FakeRunner {
        async fn run(&self, command: Command, _: UserHandler, out: &mut dyn Write, _: &mut dyn Write) -> Vec<ApiError> {
            out.write_all(b"started\n").unwrap();
            if matches!(command, Command::Drain { .. }) {
                std::future::pending::<()>().await;
            }
            vec![ApiError::new(Reason::Forbidden, "failed to run", "not allowed")]
        }
    }

    fn user(name: &str) -> Tenant {
        Tenant::User(name.into())
    }

    fn start(executor: &Executor, command: &str, size: Option<u64>) -> Result<Reply, ApiError> {
        let handler: UserHandler = Box::new(|_| stream::empty().boxed());
        Ok(executor.start(serde_json::from_str(command).unwrap(), handler, executor.reserve(&user("ada"), size)?))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn output_is_followed_by_the_errors() {
        let reply = start(&Executor::new(Arc::new(FakeRunner)), r#"{"joinToken": {}}"#, Some(20)).unwrap();
        let lines = reply.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(lines, "{\"out\":\"started\\n\"}\n{\"errors\":[\"failed to run: not allowed\"]}\n");
    }

    /// Prints a line once it is notified, and reports whether that has worked.
    struct GatedRunner {
        gate: tokio::sync::Notify,
        printed: mpsc::UnboundedSender<bool>,
    }

    #[async_trait(?Send)]
    impl CommandRunner for GatedRunner {
        async fn run(&self, _: Command, _: UserHandler, out: &mut dyn Write, _: &mut dyn Write) -> Vec<ApiError> {
            self.gate.notified().await;
            self.printed.send(out.write_all(b"started\n").is_ok()).unwrap();
            Vec::new()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restart_of_a_project_continues_after_a_disconnect() {
        let (printed, mut outcome) = mpsc::unbounded_channel();
        let runner = Arc::new(GatedRunner { gate: tokio::sync::Notify::new(), printed });
        let executor = Executor::new(Arc::<GatedRunner>::clone(&runner));
        let restart = r#"{"project": {"namespace": "shop", "name": "shop", "action": "restart"}}"#;
        drop(start(&executor, restart, Some(80)).unwrap());
        runner.gate.notify_one();
        assert_eq!(tokio::time::timeout(std::time::Duration::from_secs(60), outcome.recv()).await, Ok(Some(true)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn disconnect_cancels_a_command_and_frees_its_slots() {
        let executor = Executor::new(Arc::new(FakeRunner));
        let drain = r#"{"drain": {"node": "n1", "moveVolumes": true, "force": false, "deleteEmptyDirData": false}}"#;
        let large = [None, Some(LARGE_BODY + 1)].map(|size| start(&executor, drain, size).unwrap());
        assert_eq!(start(&executor, drain, Some(80)).unwrap_err().reason, Reason::TooManyRequests);
        assert!(executor.reserve(&user("bob"), None).is_ok(), "other tenants keep their share");
        drop(large);
        let all_freed = async {
            while executor.slots.usage(&user("ada"), false).held > 0 {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        };
        assert!(tokio::time::timeout(std::time::Duration::from_secs(60), all_freed).await.is_ok());
    }
}
