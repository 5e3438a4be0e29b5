//! `quorate dev down`: remove the dev cluster.
//!
//! Resources are found by name rather than from the stored topology, so partly created ones are
//! removed too. Removal is idempotent. The state directory is deleted last, so an interrupted run
//! can be repeated.

use std::{path::Path, time::Duration};

use nix::mount::{MntFlags, umount2};
use quorate_args::HostRuntime;
use quorate_client::{config::Config, error::CliError, output::Console};
use quorate_fs::mount_table;
use quorate_proto::error::{ApiError, Reason};
use tokio::time::{Instant, sleep};

use crate::{
    elapsed::format_elapsed,
    error::file_error,
    kubelet_dir,
    leftovers::{self, Leftovers},
    network, processes,
    state_dir::StateDir,
    topology::{self, Host},
};

const DOWN_FAILED: &str = "failed to remove the dev cluster";

/// Time that a cgroup may stay busy after its processes have exited.
const CGROUP_REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(simulated: bool, contexts: &Path, console: &mut Console<'_>) -> Result<(), CliError> {
    let started = Instant::now();
    let state_dir = StateDir::new(simulated, DOWN_FAILED)?;
    let found = match simulated {
        true => Leftovers { hosts: leftovers::hosts_in(&state_dir.base, ""), ..Leftovers::default() },
        false => Leftovers::find(&state_dir.base).await,
    };
    if !state_dir.base.exists() && found.is_empty() {
        writeln!(console.err, "There is no cluster to remove.")?;
        return Ok(());
    }
    let lock = state_dir.lock(DOWN_FAILED)?;
    for name in &found.hosts {
        let host = host_from_name(name, &state_dir);
        processes::kill_host(&host, simulated).await?;
        if !simulated {
            network::disconnect(&host.namespace, &host.link).await?;
        }
    }
    if !simulated {
        network::remove().await?;
        remove_control_groups().await?;
        unmount(&state_dir.base)?;
        kubelet_dir::remove_mount_point(&state_dir.base).map_err(|error| {
            let because = format!("failed to remove the mount point of the hosts' kubelet directories: {error}");
            ApiError::new(Reason::Internal, DOWN_FAILED, because)
        })?;
    }
    remove_context(contexts, if simulated { topology::SIMULATED_CONTEXT } else { topology::CONTEXT })?;
    quorate_fs::tree::remove(&state_dir.base).map_err(|error| file_error(DOWN_FAILED, &state_dir.base, &error))?;
    drop(lock);
    let what = if found.hosts.is_empty() { found.others } else { found.hosts };
    writeln!(console.out, "Removed the cluster: {} ({})", what.join(", "), format_elapsed(started))?;
    Ok(())
}

/// Removes the cgroups with retries. A cgroup is busy until its last process has been reaped.
async fn remove_control_groups() -> Result<(), ApiError> {
    let deadline = Instant::now() + CGROUP_REMOVE_TIMEOUT;
    loop {
        match leftovers::remove_control_groups() {
            Ok(()) => return Ok(()),
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(20)).await,
            Err((group, error)) => {
                let because = format!("cgroup {}: {error}", group.display());
                return Err(ApiError::new(Reason::Internal, DOWN_FAILED, because));
            }
        }
    }
}

/// Unmounts everything below the state directory. The hosts' disks are deleted as images. Other
/// mounted data does not belong to the cluster and must not be deleted with it.
fn unmount(base: &Path) -> Result<(), ApiError> {
    let failed = |because: String| ApiError::new(Reason::Internal, DOWN_FAILED, because);
    let table = mount_table::read().map_err(|error| failed(format!("/proc/self/mountinfo: {error}")))?;
    let mount_points = table.into_iter().map(|mount| mount.mount_point).collect();
    for mount in leftovers::mounts_below(base, mount_points) {
        umount2(&mount, MntFlags::MNT_DETACH).map_err(|error| failed(format!("{}: {error}", mount.display())))?;
    }
    Ok(())
}

/// Derives a host's resources from its name, without the stored topology.
fn host_from_name(name: &str, state_dir: &StateDir) -> Host {
    Host {
        name: name.to_owned(),
        namespace: topology::namespace(name),
        link: topology::link(name),
        address: std::net::Ipv4Addr::UNSPECIFIED,
        directory: state_dir.base.join(name),
        runtime: HostRuntime::default(),
    }
}

fn remove_context(contexts: &Path, context: &str) -> Result<(), ApiError> {
    let to_api_error = |error: quorate_client::config::ConfigError| error.to_api_error(DOWN_FAILED);
    let result = Config::update(contexts, |config| {
        if config.contexts.remove(context).is_some() && config.current.as_deref() == Some(context) {
            config.current = config.contexts.keys().next().cloned();
        }
    });
    result.map_err(to_api_error)
}
