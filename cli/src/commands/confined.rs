//! The hidden commands by which a daemon works on what users have written: operations on Compose projects, and the files
//! in the dashboard.
//!
//! Invariant: before it interprets its job, the process has a limit on its memory, is `nobody`, and sees no file but the
//! socket that serves the API with one user's rights.

use std::{
    env, io,
    os::unix::fs::chroot,
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{
    sys::{
        prctl,
        resource::{Resource, setrlimit},
    },
    unistd::{Gid, Uid, geteuid, setgroups, setresgid, setresuid},
};
use quorate_args::socket_url;
use quorate_client::{client::Client, error::CliError, transport};
use quorate_compose_project::operation::{self, REQUEST_TIMEOUT};
use quorate_host::clock::SystemClock;
use quorate_node::daemon::oom_score;
use quorate_objects::compose::project::Confined;
use quorate_proto::error::{ApiError, Reason};
use quorate_remote::{block_on, commands::dashboard};
use serde::de::DeserializeOwned;

/// The user and the group `nobody`.
pub(super) const NOBODY: u32 = 65_534;

/// The memory of the process, in bytes.
const MEMORY_LIMIT: u64 = 512 << 20;

/// The processor time of a command of the dashboard, in seconds. Operations copy volumes, and have no such limit.
const DASHBOARD_CPU_LIMIT: u64 = 30;

pub(crate) fn run_operation() -> Result<(), CliError> {
    let (client, job) = enter()?;
    block_on(operation::perform(job, client, Arc::new(SystemClock::start())))
}

pub(crate) fn run_dashboard_command() -> Result<(), CliError> {
    setrlimit(Resource::RLIMIT_CPU, DASHBOARD_CPU_LIMIT, DASHBOARD_CPU_LIMIT)
        .map_err(|error| failure(&error.into()))?;
    let (client, command) = enter()?;
    block_on(dashboard::run_confined(command, client, &mut io::stdout()))
}

/// Reads the job, and confines the process.
fn enter<T: DeserializeOwned>() -> Result<(Client, T), ApiError> {
    let input = io::read_to_string(io::stdin()).map_err(|error| failure(&error))?;
    let Confined { socket, job } = serde_json::from_str(&input).map_err(|error| failure(&error.into()))?;
    let socket = confine(socket).map_err(|error| failure(&error))?;
    Ok((transport::client(None, &[socket_url::format(&socket)], REQUEST_TIMEOUT)?, job))
}

/// Returns the new path of the socket.
fn confine(socket: PathBuf) -> io::Result<PathBuf> {
    oom_score::drop_protection();
    prctl::set_no_new_privs()?;
    setrlimit(Resource::RLIMIT_DATA, MEMORY_LIMIT, MEMORY_LIMIT)?;
    // The daemon of a simulated cluster may have no privileges to give up.
    let Some((root, name)) = socket.parent().zip(socket.file_name()).filter(|_| geteuid().is_root()) else {
        return Ok(socket);
    };
    chroot(root)?;
    env::set_current_dir("/")?;
    become_nobody()?;
    Ok(Path::new("/").join(name))
}

/// Gives up all privileges. The C library applies that to all threads.
pub(super) fn become_nobody() -> io::Result<()> {
    let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    setgroups(&[])?;
    setresgid(group, group, group)?;
    Ok(setresuid(user, user, user)?)
}

fn failure(error: &io::Error) -> ApiError {
    ApiError::new(Reason::Internal, "failed to confine the process", error.to_string())
}
