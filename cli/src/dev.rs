//! `quorate dev`: a multi-host development cluster on one machine.
//!
//! Each host has its own network namespace, address, hostname, disk, container runtime and PID namespace.
//! It runs this binary as a real machine would: `quorate up` on the first host and `quorate join` on
//! the others. With `--simulated`, hosts are plain processes on loopback and pods are simulated.
//!
//! Every resource is discovered by name or from kernel state. After a crash at any point,
//! `quorate dev down` can remove what is left and `quorate dev up` can repair it.

mod cgroup_view;
mod clock;
mod cluster;
mod disk;
mod down;
mod host;
pub(crate) mod init;
mod kubelet_dir;
mod leftovers;
mod network;
mod power;
mod processes;
mod ready;
mod shell;
mod state_dir;
mod status;
mod topology;
mod up;

use std::{path::Path, process::Stdio, time::Duration};

use quorate_node::daemon::maintenance;
use quorate_proto::error::{ApiError, Reason};
use tokio::{task::spawn_blocking, time::Instant};

use self::{
    state_dir::StateDir,
    topology::{Host, Topology},
};
use crate::{
    args::{Dev, DevTarget, HostRuntime},
    error::CliError,
    output::Console,
};

pub(crate) async fn run(verb: Dev, contexts: &Path, console: &mut Console<'_>) -> Result<(), CliError> {
    match verb {
        Dev::Up(arguments) => up::run(&arguments, contexts, console).await,
        Dev::Down(DevTarget { simulated }) => {
            // Remove whichever cluster exists, even a simulated one without `--simulated`.
            let simulated =
                simulated || StateDir::existing(status::STATUS_FAILED).await.is_ok_and(|state_dir| state_dir.simulated);
            down::run(simulated, contexts, console).await
        }
        Dev::Status(DevTarget { simulated }) => {
            let state_dir = match simulated {
                true => StateDir::new(true, status::STATUS_FAILED)?,
                false => StateDir::existing(status::STATUS_FAILED).await?,
            };
            status::run(&state_dir, contexts, console).await
        }
        Dev::Load { archives } => load(&archives, console).await,
        Dev::Kill(arguments) => power::kill(&arguments, console).await,
        Dev::Start(arguments) => power::start(&arguments, console).await,
        Dev::Clock { which, host, offset } => clock::run(&which, &host, &offset, console),
        Dev::Exec { host, command } => exec(&host, command).await,
    }
}

/// Formats the time elapsed since `since`, as in `1.3 s`.
fn format_elapsed(since: Instant) -> String {
    format_seconds(since.elapsed())
}

fn format_seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// Returns the cluster with real hosts, which `load` and `exec` require.
async fn real_cluster(what: &str) -> Result<(StateDir, Topology), ApiError> {
    let state_dir = StateDir::existing(what).await?;
    if state_dir.simulated {
        return Err(ApiError::new(
            Reason::BadRequest,
            what,
            "the cluster is simulated: it has no hosts and needs no images",
        ));
    }
    let topology = state_dir.require_topology(what)?;
    Ok((state_dir, topology))
}

async fn load(archives: &[std::path::PathBuf], console: &mut Console<'_>) -> Result<(), CliError> {
    let what = "failed to load images";
    let (state_dir, topology) = real_cluster(what).await?;
    for archive in archives {
        let path = archive.display().to_string();
        for host in topology.hosts(&state_dir.base) {
            let what = format!("failed to load {path} on {}", host.name);
            let lines = match host.runtime {
                HostRuntime::Docker => load_into_engine(&host, &path, &what).await?,
                HostRuntime::Native => load_into_store(&host, archive, &what).await?,
            };
            for line in lines {
                writeln!(console.out, "{}: {line}", host.name)?;
            }
        }
    }
    Ok(())
}

/// Loads an archive into a host's Docker Engine, and returns a line for each image.
async fn load_into_engine(host: &Host, archive: &str, what: &str) -> Result<Vec<String>, ApiError> {
    let engine = format!("unix://{}", host.socket().display());
    let output = shell::run(what, "docker", &["--host", &engine, "load", "--quiet", "--input", archive]).await?;
    // The engine does not sync the layers that it unpacks.
    disk::sync(host, what)?;
    Ok(output.lines().map(|line| line.trim().to_owned()).collect())
}

/// Loads an archive into a native host's image store, and returns a line for each image.
async fn load_into_store(host: &Host, archive: &Path, what: &str) -> Result<Vec<String>, ApiError> {
    let (data, archive) = (host.data(), archive.to_owned());
    let imported = spawn_blocking(move || maintenance::import_native_images(&data, &archive)).await;
    let imported = imported.map_err(|error| ApiError::new(Reason::Internal, what, error.to_string()))?;
    let names = imported.map_err(|mut error| {
        what.clone_into(&mut error.what);
        error
    })?;
    Ok(names.iter().map(|name| format!("Loaded image: {name}")).collect())
}

async fn exec(name: &str, command: Vec<String>) -> Result<(), CliError> {
    let what = format!("failed to run the command on {name}");
    let (state_dir, topology) = real_cluster(&what).await?;
    let host = state_dir.host(&topology, name, &what)?;
    let words = host::nsenter_command(&host)?;
    let (program, rest) = words.split_first().ok_or(CliError::Exit(1))?;
    // Point the Docker CLI at this host's engine. On a native host, that keeps it from the machine's own.
    let status = tokio::process::Command::new(program)
        .args(rest)
        .args(&command)
        .env("DOCKER_HOST", format!("unix://{}", host.socket().display()))
        .stdin(Stdio::inherit())
        .status()
        .await
        .map_err(|error| ApiError::new(Reason::Internal, what, error.to_string()))?;
    match status.code() {
        Some(0) => Ok(()),
        code => Err(CliError::Exit(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
    }
}
