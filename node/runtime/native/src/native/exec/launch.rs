//! The start of a command by the OCI runtime.
//!
//! runc hands over a terminal only if it detaches, and then reports no exit code. It therefore runs
//! under the monitor program's `exec` mode, which adopts the command and exits with its code.

use std::{
    fs::{self, File, Permissions},
    io::{self, IoSliceMut, Write as _},
    mem::MaybeUninit,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::{fs::PermissionsExt as _, net::UnixListener},
    },
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use quorate_fs::if_exists;
use quorate_monitor::protocol::RUNTIME_TIMEOUT;
use quorate_oci::{Accounts, Exec, ExecProcess, UserRequest};
use quorate_process::Program;
use quorate_proto::error::chain;
use quorate_runtime::{
    Command, RuntimeError,
    host::{self, blocking, container_root::open_container_root},
};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use tempfile::TempDir;
use tokio::process::Child;

use super::pipes::Pipes;
use crate::native::{RunningContainer, error::Context as _};

const PROCESS_FILE: &str = "process.json";
const PID_FILE: &str = "pid";
/// The name that the PID file gets when the OCI runtime has succeeded.
const STARTED_FILE: &str = "started";
/// While this file is locked, the waiter leaves the command's output to the daemon.
const READER_LOCK: &str = "reader.lock";
/// With this file, the waiter stays until the command's background processes have closed its output.
const DETACHED_FILE: &str = "detached";
const CONSOLE_SOCKET: &str = "console.sock";
/// Interval between checks for [`STARTED_FILE`]. A start takes 10 to 50 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// What happens to a command that nobody waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDrop {
    Continue,
    Kill,
}

pub(super) struct Request {
    pub(super) id: String,
    pub(super) container: RunningContainer,
    pub(super) pod: Pod,
    pub(super) command: Command,
    pub(super) on_drop: OnDrop,
}

/// What a command uses of its pod.
pub(super) struct Pod {
    pub(super) monitor_program: PathBuf,
    /// The monitor's directory, so that files which a killed daemon leaves go with the pod.
    pub(super) directory: PathBuf,
    /// The monitor's cgroups that may exist, and keep a process from being killed with the daemon's service.
    pub(super) tracking_cgroups: [PathBuf; 2],
}

/// A command that the OCI runtime has tried to start.
pub(super) struct Launched {
    /// The process that has the command's pipes, and exits with its code.
    pub(super) waiter: Child,
    /// If not, the waiter's stderr has the cause and its exit code is 126, as with Docker.
    pub(super) has_started: bool,
    /// The terminal's master, in non-blocking mode.
    pub(super) terminal: Option<Arc<OwnedFd>>,
    /// Whether the client's input goes to the terminal.
    pub(super) has_terminal_input: bool,
    /// The locked [`READER_LOCK`], for a command that must outlive the daemon's pipes.
    pub(super) reader_lock: Option<File>,
    pub(super) guard: KillGuard,
}

/// Kills a command's process group when dropped.
pub(super) struct KillGuard {
    container: String,
    pid: Option<i32>,
}

impl KillGuard {
    pub(super) const fn pid(&self) -> Option<i32> {
        self.pid
    }

    pub(super) const fn disarm(&mut self) {
        self.pid = None;
    }
}

impl Drop for KillGuard {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.pid.map(|pid| host::command::kill(&self.container, pid)) {
            tracing::warn!(container = self.container, %error, "failed to kill a command; it may still be running");
        }
    }
}

/// The files through which the OCI runtime starts one command.
struct StartFiles {
    directory: TempDir,
    /// A socket address holds only 108 bytes, so paths go through this descriptor.
    handle: File,
}

impl StartFiles {
    fn create(request: &Request, process: &ExecProcess) -> io::Result<Self> {
        // The variables may be secrets.
        let private = Permissions::from_mode(0o700);
        let directory =
            tempfile::Builder::new().prefix("exec-").permissions(private).tempdir_in(&request.pod.directory)?;
        fs::write(directory.path().join(PROCESS_FILE), serde_json::to_vec(process)?)?;
        Ok(Self { handle: File::open(directory.path())?, directory })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn lock_output(&self) -> io::Result<File> {
        let file = File::create(self.path(READER_LOCK))?;
        file.lock()?;
        Ok(file)
    }

    fn console_socket(&self) -> String {
        format!("/proc/{}/fd/{}/{CONSOLE_SOCKET}", std::process::id(), self.handle.as_raw_fd())
    }
}

/// A waiter whose OCI runtime may still be at work.
struct Spawned {
    waiter: Child,
    files: StartFiles,
    console: Option<UnixListener>,
    reader_lock: Option<File>,
}

pub(super) async fn run(request: Request) -> Result<Launched, RuntimeError> {
    let (spawned, request) = blocking(move || Ok((spawn(&request)?, request))).await?;
    let Spawned { mut waiter, files, console, reader_lock } = spawned;
    let Ok(pid) = tokio::time::timeout(RUNTIME_TIMEOUT, wait_for_start(&mut waiter, &files)).await else {
        // The waiter has not been reaped, so the group is still its own. It includes the OCI runtime.
        if let Some(group) = waiter.id() {
            killpg(Pid::from_raw(group.cast_signed()), Signal::SIGKILL).context("kill the OCI runtime")?;
        }
        return Err(RuntimeError::Timeout {
            what: "starting a command".to_owned(),
            seconds: RUNTIME_TIMEOUT.as_secs(),
        });
    };
    let pid = pid.context("wait for the start of a command")?;
    let guard = KillGuard { container: request.id, pid: pid.filter(|_| request.on_drop == OnDrop::Kill) };
    let terminal = console.filter(|_| pid.is_some()).map(|console| receive_terminal(&console));
    let terminal = terminal.transpose().context("receive a command's terminal")?.map(Arc::new);
    // A waiter that has an ID has not been reaped, so that ID cannot name another process.
    if let Some(waiter) = waiter.id().filter(|_| request.on_drop == OnDrop::Continue) {
        let moved = blocking(move || join_cgroups(waiter, &request.pod.tracking_cgroups).context("join a cgroup"));
        if let Err(error) = moved.await {
            tracing::warn!(container = guard.container, %error, "a restart of the daemon may end a command");
        }
    }
    let has_terminal_input = request.command.stdin;
    Ok(Launched { waiter, has_started: pid.is_some(), terminal, has_terminal_input, reader_lock, guard })
}

fn spawn(request: &Request) -> Result<Spawned, RuntimeError> {
    let process = process(request)?;
    let files = StartFiles::create(request, &process).context("write a command's files")?;
    let Command { stdin, tty, options, .. } = &request.command;
    let console = tty.then(|| UnixListener::bind(files.console_socket()));
    let console = console.transpose().context("create a console socket")?;
    let outlives_pipes = request.on_drop == OnDrop::Continue;
    let mut reader_lock = outlives_pipes.then(|| files.lock_output()).transpose().context("lock a command's output")?;
    if options.is_detached {
        File::create(files.path(DETACHED_FILE)).context("write a command's files")?;
        // The waiter discards the output from the start.
        reader_lock = None;
    }

    // The waiter may outlive its handle and the daemon.
    let mut command = tokio::process::Command::from(waiter_program(request, &process, &files).into_command());
    let has_input = *stdin && !tty && !options.is_detached;
    let pipes = Pipes::connect(&mut command, has_input).context("create a command's pipes")?;
    let mut waiter = command.spawn().context("start the monitor program")?;
    if !options.is_detached {
        pipes.hand_over(&mut waiter).context("watch a command's pipes")?;
    }
    Ok(Spawned { waiter, files, console, reader_lock })
}

fn join_cgroups(pid: u32, cgroups: &[PathBuf]) -> io::Result<()> {
    for cgroup in cgroups {
        if let Some(mut processes) = if_exists(File::options().write(true).open(cgroup.join("cgroup.procs")))? {
            match processes.write_all(pid.to_string().as_bytes()) {
                // The command has been short.
                Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => {}
                written => written?,
            }
        }
    }
    Ok(())
}

/// Returns the command's process document, which has the confinement of the container.
fn process(request: &Request) -> Result<ExecProcess, RuntimeError> {
    let rejected = |error: &dyn std::error::Error| RuntimeError::Rejected(chain(error));
    let Command { argv, tty, options, .. } = &request.command;
    let mut exec = Exec { args: argv.clone(), terminal: *tty, ..Exec::default() };
    exec.working_dir.clone_from(&options.working_directory);
    if let Some(user) = &options.user {
        let accounts = Accounts::read(open_container_root(&request.id, request.container.pid)?);
        let user = accounts.and_then(|accounts| accounts.resolve(&UserRequest { user, ..UserRequest::default() }));
        let user = user.map_err(|error| rejected(&error))?;
        exec.env.push(("HOME".to_owned(), user.home.clone().unwrap_or_else(|| "/".to_owned())));
        exec.user = Some(user);
    }
    for variable in &options.environment {
        let invalid = || RuntimeError::Rejected(format!("the variable {variable:?} must have the form NAME=VALUE"));
        let (name, value) = variable.split_once('=').ok_or_else(invalid)?;
        exec.env.push((name.to_owned(), value.to_owned()));
    }
    let config = fs::read(request.container.bundle.join("config.json")).context("read a container's bundle")?;
    let config: quorate_oci::Config = serde_json::from_slice(&config).context("parse a container's bundle")?;
    config.exec(&exec).map_err(|error| rejected(&error))
}

fn waiter_program(request: &Request, process: &ExecProcess, files: &StartFiles) -> Program {
    let mut waiter = Program::new(&request.pod.monitor_program).arg0("quorate-monitor");
    waiter = waiter.arg("exec").arg(files.path(PID_FILE)).arg(files.path(STARTED_FILE));
    waiter = waiter.arg(process.oom_score().to_string());
    waiter = waiter.arg(&request.container.runtime).arg("--root").arg(&request.container.state_root);
    waiter = waiter.args(["exec", "--detach", "--pid-file"]).arg(files.path(PID_FILE));
    waiter = waiter.arg("--process").arg(files.path(PROCESS_FILE));
    if request.command.tty {
        waiter = waiter.args(["--tty", "--console-socket"]).arg(files.console_socket());
    }
    // The runtime would act on variables of the daemon such as `LISTEN_FDS`.
    waiter.arg(&request.id).isolate_env().current_dir("/")
}

/// Returns the command's PID, or `None` if the OCI runtime has failed.
async fn wait_for_start(waiter: &mut Child, files: &StartFiles) -> io::Result<Option<i32>> {
    loop {
        // In this order, because a short command can start and exit between the two checks.
        let has_exited = waiter.try_wait()?.is_some();
        // The file is on a tmpfs, so this does not block.
        if let Some(pid) = if_exists(fs::read_to_string(files.path(STARTED_FILE)))? {
            return pid.trim().parse().map(Some).map_err(io::Error::other);
        }
        if has_exited {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Takes the terminal from the socket. The OCI runtime has sent it already, so this does not wait.
fn receive_terminal(console: &UnixListener) -> io::Result<OwnedFd> {
    console.set_nonblocking(true)?;
    let (connection, _) = console.accept()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    rustix::net::recvmsg(&connection, &mut [IoSliceMut::new(&mut [0])], &mut control, flags)?;
    let terminal = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    let terminal = terminal.ok_or_else(|| io::Error::other("the OCI runtime sent no descriptor"))?;
    rustix::io::ioctl_fionbio(&terminal, true)?;
    Ok(terminal)
}
