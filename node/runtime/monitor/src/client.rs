//! The daemon's handle to a pod monitor. All calls block.

#[cfg(test)]
mod watcher;

use std::{
    fs::DirBuilder,
    io,
    net::Shutdown,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{fs::DirBuilderExt as _, net::UnixStream},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_process::Program;

use crate::{
    connection::Connection,
    error::MonitorError,
    log_format::Stream,
    protocol::{
        ContainerConfig, MAX_PAYLOAD, Namespace, PodConfig, PodInfo, RUNTIME_TIMEOUT, Reply, Request, TerminalSize,
    },
    record::{Exit, ProcessIdentity},
};

/// How long a monitor may take to answer, beyond the time of the OCI runtime.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A pod monitor. Each call uses its own connection, and dropping the handle affects nothing.
#[derive(Debug, Clone)]
pub struct Monitor {
    directory: PathBuf,
    info: PodInfo,
}

impl Monitor {
    /// Starts the installed `program` as a detached process.
    ///
    /// `directory` holds its socket and PID files, and belongs on a tmpfs. It is created if it is
    /// missing, serves only one monitor ever, and is removed by the caller.
    pub fn spawn(program: &Path, directory: &Path, config: &PodConfig) -> Result<Self, MonitorError> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(MonitorError::io("create", directory))?;
        let socket = launch(program, directory).map_err(MonitorError::io("start", program))?;
        let connection = Connection::new(socket, directory);
        connection.set_timeout(Some(REPLY_TIMEOUT))?;
        connection.send(&Request::Setup(config.clone()))?;
        connection.check(connection.socket.shutdown(Shutdown::Write))?;
        Self::from_reply(directory, connection.receive()?)
    }

    /// Connects to the monitor that was started in `directory`, as after a restart of the daemon.
    pub fn connect(directory: &Path) -> Result<Self, MonitorError> {
        Self::from_reply(directory, send(directory, &Request::Info)?.receive()?)
    }

    fn from_reply(directory: &Path, reply: Reply) -> Result<Self, MonitorError> {
        match reply {
            Reply::Info(info) => Ok(Self { directory: directory.to_owned(), info }),
            _ => Err(MonitorError::UnexpectedReply),
        }
    }

    /// Returns the monitor's process.
    #[must_use]
    pub const fn process(&self) -> ProcessIdentity {
        self.info.monitor
    }

    /// Returns the monitor's protocol version, which tells the requests and fields that it knows.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.info.version
    }

    /// Returns whether a container without stdin gets a closed pipe. An earlier monitor passes it the
    /// node's `/dev/null`.
    #[must_use]
    pub const fn always_pipes_stdin(&self) -> bool {
        self.info.version >= 3
    }

    /// Returns the path for a bundle or `setns`, or `None` if the pod uses the host's namespace.
    /// The path is valid only while the monitor runs.
    #[must_use]
    pub fn namespace_path(&self, namespace: Namespace) -> Option<PathBuf> {
        let fd = match namespace {
            Namespace::Network => self.info.network_fd,
            Namespace::Ipc => self.info.ipc_fd,
            Namespace::Uts => self.info.uts_fd,
            Namespace::User => self.info.user_fd,
        }?;
        // runc 1.1.11 and later take a path that starts with `/proc/PID` for that process's own user
        // namespace, and reject the container's mappings because they are not the monitor's.
        Some(format!("/proc/self/root/proc/{}/fd/{fd}", self.info.monitor.pid).into())
    }

    /// Runs the OCI runtime's `create` and returns the container's process.
    ///
    /// If the runtime fails, the record shows an exit. The caller runs the runtime's `delete`
    /// after every exit.
    pub fn create(&self, config: &ContainerConfig) -> Result<ProcessIdentity, MonitorError> {
        match send(&self.directory, &Request::Create(config.clone()))?.receive()? {
            Reply::Created(process) => Ok(process),
            _ => Err(MonitorError::UnexpectedReply),
        }
    }

    /// Runs the OCI runtime's `start`. If the runtime fails, the container is killed.
    pub fn start(&self, id: &str) -> Result<(), MonitorError> {
        self.call(&Request::Start { id: id.to_owned() }).map(drop)
    }

    /// Subscribes to later exits at the monitor in `directory`, without waiting for it. Read the records
    /// once the subscription is active to learn of earlier ones.
    ///
    /// The socket receives data once the subscription is active and after each exit, and closes when
    /// the monitor ends.
    pub fn request_watch(directory: &Path) -> Result<UnixStream, MonitorError> {
        Ok(send(directory, &Request::Watch)?.socket)
    }

    /// Attaches to a created or running container. Only with `stdin` may the input be written to.
    pub fn attach(&self, id: &str, stdin: bool) -> Result<(AttachInput, AttachOutput), MonitorError> {
        let connection = self.call(&Request::Attach { id: id.to_owned(), stdin })?;
        connection.set_timeout(None)?;
        Ok((AttachInput { connection: connection.try_clone()? }, AttachOutput { connection }))
    }

    /// Resizes a container's terminal.
    pub fn resize(&self, id: &str, size: TerminalSize) -> Result<(), MonitorError> {
        self.call(&Request::Resize { id: id.to_owned(), size }).map(drop)
    }

    /// Ends the monitor, which releases the pod's namespaces. Fails while a container has not exited.
    pub fn shutdown(&self) -> Result<(), MonitorError> {
        self.call(&Request::Shutdown).map(drop)
    }

    fn call(&self, request: &Request) -> Result<Connection, MonitorError> {
        let connection = send(&self.directory, request)?;
        match connection.receive()? {
            Reply::Done => Ok(connection),
            _ => Err(MonitorError::UnexpectedReply),
        }
    }
}

/// Starts the program and returns a socket to its stdin and stdout.
fn launch(program: &Path, directory: &Path) -> io::Result<UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    // The runtime would act on variables of the daemon such as `NOTIFY_SOCKET`. The first process
    // exits as soon as it has forked.
    let status = Program::new(program)
        .arg0("quorate-monitor")
        .isolate_env()
        .current_dir(directory)
        .stdin(OwnedFd::from(theirs.try_clone()?))
        .stdout(OwnedFd::from(theirs))
        .share_process_group()
        .spawn_detached()?
        .wait()?;
    if status.success() { Ok(ours) } else { Err(io::Error::other(status.to_string())) }
}

fn send(directory: &Path, request: &Request) -> Result<Connection, MonitorError> {
    let runs_runtime = matches!(request, Request::Create(_) | Request::Start { .. });
    let connection = Connection::open(directory)?;
    connection.set_timeout(Some(if runs_runtime { RUNTIME_TIMEOUT + REPLY_TIMEOUT } else { REPLY_TIMEOUT }))?;
    connection.send(request)?;
    Ok(connection)
}

/// The input of an attached container.
#[derive(Debug)]
pub struct AttachInput {
    connection: Connection,
}

impl AttachInput {
    /// Writes to stdin, and blocks while the container does not read. Fails with
    /// [`MonitorError::NotRunning`] once the attachment has ended for any reason.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), MonitorError> {
        bytes.chunks(MAX_PAYLOAD).try_for_each(|chunk| self.connection.send(&Request::Input(chunk.to_vec())))
    }

    /// Ends this client's input, which closes stdin with `stdin_once`. The output continues.
    pub fn close(&mut self) -> Result<(), MonitorError> {
        self.connection.send(&Request::CloseInput)
    }

    /// Ends the attachment, and makes a blocked [`AttachOutput::next_event`] fail.
    pub fn detach(self) -> Result<(), MonitorError> {
        self.connection.check(self.connection.socket.shutdown(Shutdown::Both))
    }
}

/// An event of an attached container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttachEvent {
    /// The container wrote these bytes.
    Output(Stream, Vec<u8>),
    /// The container has exited. This is the last event.
    Exited(Exit),
}

/// The output of an attached container. Its descriptor is readable when an event is pending.
#[derive(Debug)]
pub struct AttachOutput {
    connection: Connection,
}

impl AttachOutput {
    /// Waits for the next event. A client that falls 1 MiB behind gets an error after its backlog,
    /// unless it attached before the start or holds a `stdin_once` input. Then the container waits.
    pub fn next_event(&mut self) -> Result<AttachEvent, MonitorError> {
        match self.connection.receive()? {
            Reply::Output(stream, bytes) => Ok(AttachEvent::Output(stream, bytes)),
            Reply::Exited { exit, .. } => Ok(AttachEvent::Exited(exit)),
            _ => Err(MonitorError::UnexpectedReply),
        }
    }
}

impl AsFd for AttachOutput {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.socket.as_fd()
    }
}
