//! Copies to and from a container with the rights of its user. The container needs no `tar`.
//!
//! Each copy is a process of this program, because a thread can join neither a user namespace nor a
//! memory cgroup. The process stays outside the container's PID and mount namespaces, so the container
//! cannot see it. Its standard input is a socket that carries a request and then the archive.
//!
//! Invariant: the process opens no file of the container before it has the container's identity and
//! cgroups, and it does not outlive the container or the copy's client.

mod child;
mod identity;
mod protocol;

use std::{
    fs::File,
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::{net, process::ExitStatusExt as _},
    },
    path::{Path, PathBuf},
    process::{self, ExitStatus, Stdio},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{pending, ready},
    stream::{self, BoxStream},
};
use nix::sys::signal::Signal;
use procfs::process::Process;
use quorate_process::Program;
use quorate_proto::error::chain;
use quorate_tar::{UnpackError, root::IdMap};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    process::Child,
    task::JoinSet,
};
use tokio_util::io::ReaderStream;

use self::protocol::{BUFFER, Direction, NOT_FOUND_CODE, Request};
pub use self::{child::serve, identity::Identity};
use super::{
    blocking, cgroup,
    container_root::{is_same_file, not_running, open_namespace},
    stats,
};
use crate::RuntimeError;

/// The hidden command that calls [`serve`].
const COMMAND: &str = "copy-files";
/// Interval between checks that the container still runs. runc retries the removal of a busy cgroup only
/// for about three times as long.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
const MAX_ERROR_BYTES: u64 = 16 << 10;

/// The files of a container, as its user may access them.
#[derive(Debug)]
pub struct UserFiles {
    root: OwnedFd,
    identity: Identity,
    state: State,
}

#[derive(Debug)]
enum State {
    Running {
        main: MainProcess,
        cgroups: Vec<PathBuf>,
        /// `None` stands for the node's.
        user_namespace: Option<File>,
    },
    Stopped {
        id_map: Option<IdMap>,
        /// Keeps the mounts below the root attached.
        _mount_namespace: File,
    },
}

#[derive(Debug, Clone)]
struct MainProcess {
    container: String,
    pid: i32,
}

impl UserFiles {
    /// Describes a running container, whose main process is `pid`. Blocks.
    pub fn of_running(id: &str, pid: i32, root: OwnedFd, identity: Identity) -> Result<Self, RuntimeError> {
        let failed =
            |error: &dyn std::fmt::Display| RuntimeError::host(format!("failed to inspect container {id}"), error);
        let groups = Process::new(pid).and_then(|process| process.cgroups());
        // This also checks that the cgroups above were those of the container.
        let user_namespace = open_namespace(id, pid, "user")?;
        let mut groups = groups.map_err(|error| failed(&error))?.0;
        // The OCI runtime may leave some hierarchies alone.
        groups.retain(|group| group.pathname.contains(id));
        let mounts = Process::myself().and_then(|process| process.mountinfo()).map_err(|error| failed(&error))?;
        let is_own = is_same_file(&user_namespace, "/proc/self/ns/user").map_err(|error| failed(&error))?;
        let state = State::Running {
            main: MainProcess { container: id.to_owned(), pid },
            cgroups: cgroup::directories(&groups, &mounts.0),
            user_namespace: (!is_own).then_some(user_namespace),
        };
        Ok(Self { root, identity, state })
    }

    /// Describes a container that is not running, and whose files are mounted in a namespace of their own.
    /// They can only be read.
    pub const fn of_stopped(root: OwnedFd, mount_namespace: File, identity: Identity, id_map: Option<IdMap>) -> Self {
        Self { root, identity, state: State::Stopped { id_map, _mount_namespace: mount_namespace } }
    }

    /// Returns an archive of the absolute `path`, followed by the error if it is missing or unreadable.
    /// `program` has the hidden command `copy-files`.
    pub async fn download(
        self,
        program: &Path,
        path: String,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let (process, socket) = self.start(program, Direction::Download, path).await?;
        // A task notices the container's exit even while a slow client does not poll the stream.
        let mut supervisor = JoinSet::new();
        supervisor.spawn(process.finish());
        let failure = async move {
            match supervisor.join_next().await? {
                Ok(outcome) => outcome.err().map(Err),
                Err(error) => Some(Err(process_error(&error))),
            }
        };
        let archive = ReaderStream::with_capacity(socket, BUFFER).map_err(|error| process_error(&error));
        Ok(archive.chain(stream::once(failure).filter_map(ready)).boxed())
    }

    /// Extracts an archive into the absolute `directory`.
    pub async fn upload(
        self,
        program: &Path,
        directory: String,
        mut archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        if matches!(self.state, State::Stopped { .. }) {
            return Err(stopped_upload_error());
        }
        let (process, mut socket) = self.start(program, Direction::Upload, directory).await?;
        let send = async {
            while let Some(part) = archive.try_next().await? {
                if socket.write_all(&part).await.is_err() {
                    // The process has ended, and reports why.
                    return Ok(());
                }
            }
            // This fails only for the same reason.
            let _ = socket.shutdown().await;
            Ok::<(), io::Error>(())
        };
        tokio::select! {
            outcome = process.finish() => outcome,
            Err(error) = send => Err(extraction_error(&UnpackError::Read(error))),
        }
    }

    async fn start(
        self,
        program: &Path,
        direction: Direction,
        path: String,
    ) -> Result<(CopyProcess, UnixStream), RuntimeError> {
        let request = self.request(direction, path);
        let program = Program::new(program).arg0("quorate").arg(COMMAND).isolate_env().current_dir("/");
        let started = async {
            let (ours, theirs) = net::UnixStream::pair()?;
            ours.set_nonblocking(true)?;
            let mut socket = UnixStream::from_std(ours)?;
            let child = program.stdin(OwnedFd::from(theirs)).stderr(Stdio::piped()).spawn()?;
            let process = CopyProcess { child, files: self };
            let mut line = serde_json::to_vec(&request)?;
            line.push(b'\n');
            socket.write_all(&line).await?;
            Ok::<_, io::Error>((process, socket))
        };
        started.await.map_err(|error| process_error(&error))
    }

    fn request(&self, direction: Direction, path: String) -> Request {
        let own_descriptor = |number| PathBuf::from(format!("/proc/{}/fd/{number}", process::id()));
        let mut request = Request {
            direction,
            path,
            root: own_descriptor(self.root.as_raw_fd()),
            identity: self.identity.clone(),
            cgroups: Vec::new(),
            user_namespace: None,
            id_map: None,
        };
        match &self.state {
            State::Running { cgroups, user_namespace, .. } => {
                request.cgroups.clone_from(cgroups);
                request.user_namespace = user_namespace.as_ref().map(|file| own_descriptor(file.as_raw_fd()));
            }
            State::Stopped { id_map, .. } => request.id_map = id_map.map(Into::into),
        }
        request
    }
}

/// A running copy, which is killed when this is dropped.
struct CopyProcess {
    /// First, so that it is killed before the descriptors that its request names are closed.
    child: Child,
    files: UserFiles,
}

impl CopyProcess {
    async fn finish(mut self) -> Result<(), RuntimeError> {
        let watch = async {
            match &self.files.state {
                State::Running { main, .. } => main.watch().await,
                State::Stopped { .. } => pending().await,
            }
        };
        let (status, message) = tokio::select! {
            biased;
            exit = wait_for_exit(&mut self.child) => exit.map_err(|error| process_error(&error))?,
            Err(error) = watch => return Err(error),
        };
        match status.code() {
            Some(0) => Ok(()),
            Some(NOT_FOUND_CODE) => Err(RuntimeError::NotFound(message)),
            None if status.signal() == Some(Signal::SIGKILL as i32) => Err(RuntimeError::Rejected(
                "the copy was killed, because the container has stopped or reached its memory limit; files in a \
                 volume in memory count towards that limit"
                    .to_owned(),
            )),
            _ if message.is_empty() => Err(process_error(&status)),
            _ => Err(RuntimeError::Rejected(message)),
        }
    }
}

impl MainProcess {
    /// Fails when the process has exited.
    async fn watch(&self) -> Result<!, RuntimeError> {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let Self { container, pid } = self.clone();
            if !blocking(move || Ok(stats::contains_pid(&container, pid))).await? {
                return Err(not_running(&self.container));
            }
        }
    }
}

/// Returns the exit status and the error message.
async fn wait_for_exit(child: &mut Child) -> io::Result<(ExitStatus, String)> {
    let mut message = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        stderr.take(MAX_ERROR_BYTES).read_to_end(&mut message).await?;
    }
    Ok((child.wait().await?, String::from_utf8_lossy(&message).trim_end().to_owned()))
}

fn process_error(cause: &dyn std::fmt::Display) -> RuntimeError {
    RuntimeError::host("the process of the copy failed", cause)
}

/// Returns the refusal of an upload with [`crate::CopyRights::User`] to a container that is not running.
pub fn stopped_upload_error() -> RuntimeError {
    RuntimeError::Rejected(
        "the container is not running; wait until it runs, or fill its volume with `quorate volume import`".to_owned(),
    )
}

/// Returns the error for a path in a container that cannot be opened.
pub fn path_error(path: &str, error: &io::Error) -> RuntimeError {
    match error.kind() {
        io::ErrorKind::NotFound => RuntimeError::NotFound(format!("{path:?} does not exist in the container")),
        _ => RuntimeError::Rejected(format!("failed to open {path:?} in the container: {error}")),
    }
}

/// Returns the error of an upload, without the messages that speak of an image's layer.
pub fn extraction_error(error: &UnpackError) -> RuntimeError {
    RuntimeError::Rejected(match error {
        UnpackError::Read(source) => format!("failed to receive the archive: {}", chain(source)),
        UnpackError::Format { offset, source } => format!("the archive is invalid at byte {offset}: {source}"),
        other => chain(other),
    })
}
