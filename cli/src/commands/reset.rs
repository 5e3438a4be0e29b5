//! `quorate reset`: remove the node, its containers, its network state and its service from this
//! machine.
//!
//! Both questions are asked before anything changes. Every step is idempotent, and the config file
//! is removed last, so an interrupted reset can be repeated.
//!
//! Invariant: persistent volumes are deleted only after a confirmation of their own, or with
//! `--delete-volumes`.

mod copies;

use std::{io::BufRead, os::unix::net::UnixStream, path::Path};

use quorate_args::{FlagValues, Reset};
use quorate_client::{
    config::Config,
    confirmation::ask,
    error::CliError,
    output::{Console, progress::Progress},
};
use quorate_node::daemon::{
    maintenance::{self, RESET_FAILED},
    setup::{self, StoredNode},
};
use quorate_operations::replicated::{HostMachine, release_all};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{cluster::NodeRole, nodes::NodeMarker},
};

use self::copies::Copies;
use super::{init, up};
use crate::service::{
    config_file::{ConfigFile, DATA_DIR, KUBELET_DIR},
    systemd::{self, Systemd},
};

/// Releases the replicated volumes of a machine whose daemon has stopped, and keeps their files.
pub(crate) async fn release_volumes() -> Result<(), CliError> {
    let settings = up::bootstrap_settings(ConfigFile::read(None)?.resolve(&FlagValues::new())?)?;
    if UnixStream::connect(&settings.socket).is_ok() {
        let because = "the daemon is running, and would mount them again";
        let error = ApiError::new(Reason::Conflict, "failed to release the replicated volumes", because);
        return Err(error.hint("stop it with `systemctl stop quorate`").into());
    }
    release_all(&HostMachine::new(&settings.data)).await.map_err(|error| {
        ApiError::new(Reason::Internal, "failed to release the replicated volumes", error.to_string()).into()
    })
}

pub(crate) async fn run(
    contexts: &Path,
    arguments: &Reset,
    stdin: &mut dyn BufRead,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    init::require_root(RESET_FAILED)?;
    let mut explicit = FlagValues::new();
    explicit.extend(arguments.data_dir.iter().map(|path| (DATA_DIR.to_owned(), vec![path.into()])));
    explicit.extend(arguments.kubelet_dir.iter().map(|path| (KUBELET_DIR.to_owned(), vec![path.into()])));
    explicit.extend(arguments.docker.iter().map(|url| ("docker".to_owned(), vec![url.into()])));
    explicit.extend(arguments.runtime_dir.iter().map(|path| ("runtime-dir".to_owned(), vec![path.into()])));
    let file = ConfigFile::read(None)?;
    let mut settings = up::bootstrap_settings(file.resolve(&explicit)?)?;
    init::require_same_data_dir(RESET_FAILED, &file, &settings.data)?;
    let node = match setup::stored_node(&settings.data, RESET_FAILED) {
        Ok(node) => node,
        Err(error) => {
            writeln!(console.err, "warning: {}; assuming the configured address ranges", error.because)?;
            None
        }
    };
    if let Some(node) = &node {
        (settings.service_range, settings.pod_range, settings.ipv6) = (node.service_range, node.pod_range, node.ipv6);
    }
    let volumes = maintenance::persistent_volumes(&settings.data)?;
    let copies = Copies::find(&settings.data).await?;
    if !copies.is_empty() {
        writeln!(
            console.err,
            "warning: this node has copies of replicated volumes, which may be the only current ones; check with \
             `quorate volume list -A`"
        )?;
    }
    let all_data: Vec<String> = volumes.iter().cloned().chain(copies.names()).collect();
    let delete_volumes = confirm(arguments, node.as_ref(), &all_data, stdin, console)?;

    let progress = Progress::spinner("Removing the node");
    let systemd = systemd::is_booted().then_some(Systemd { what: RESET_FAILED });
    if let Some(systemd) = &systemd
        && systemd.state().await?.is_running
    {
        systemd.stop().await?;
    }
    // A container on a frozen volume cannot be removed, so the devices go first. A daemon outside the
    // service still needs them, and makes the next step fail.
    if UnixStream::connect(&settings.socket).is_err() {
        Box::pin(copies.release(delete_volumes)).await?;
    }
    let doomed = if delete_volumes { volumes.as_slice() } else { &[] };
    maintenance::reset(&settings, doomed, arguments.skip_docker).await?;
    if let Some(systemd) = &systemd {
        systemd.uninstall().await?;
    }
    // With the marker, `quorate compose` would still take this machine for the node.
    let marker = settings.socket.with_file_name(NodeMarker::FILE_NAME);
    for path in [marker.as_path(), file.path()] {
        systemd::remove_file_and_empty_parent(path)
            .map_err(|error| ApiError::new(Reason::Internal, RESET_FAILED, format!("{}: {error}", path.display())))?;
    }
    if let Some(node) = &node {
        remove_contexts(contexts, &node.cluster.to_string())?;
    }
    // A power cut must not bring back deleted volumes, keys or the service.
    for path in [settings.data.join("pods/volumes").as_path(), settings.data.as_path(), file.path()] {
        systemd::sync_file_system(path)
            .map_err(|error| ApiError::new(Reason::Internal, RESET_FAILED, format!("{}: {error}", path.display())))?;
    }
    drop(progress);

    writeln!(console.out, "Removed Quorate's node, containers, network state and service from this machine.")?;
    if !delete_volumes && !volumes.is_empty() {
        let data = settings.data.display();
        writeln!(console.out, "Kept the persistent volumes in {data}/pods/volumes: {}", volumes.join(", "))?;
    }
    if !delete_volumes && !copies.is_empty() {
        writeln!(console.out, "Kept the copies of replicated volumes in {}", copies.directory().display())?;
    }
    if let Some(node) = node.filter(has_peers) {
        writeln!(
            console.out,
            "To remove it from the cluster, run `quorate delete node {}` on another node.",
            node.name
        )?;
    }
    Ok(())
}

/// Returns whether other nodes still have this node registered.
fn has_peers(node: &StoredNode) -> bool {
    !node.left && (node.members > 1 || node.role == NodeRole::Worker)
}

/// Asks for confirmation unless the flags give it. Returns whether to delete the volumes.
fn confirm(
    arguments: &Reset,
    node: Option<&StoredNode>,
    volumes: &[String],
    stdin: &mut dyn BufRead,
    console: &mut Console<'_>,
) -> Result<bool, CliError> {
    match node {
        // A worker has no effect on the quorum.
        Some(node) if node.role == NodeRole::Worker => {}
        Some(node) if has_peers(node) => writeln!(
            console.err,
            "warning: node {0} is one of {1} members, and the others may lose their quorum; to remove it safely, run \
             `quorate leave {0}` first",
            node.name, node.members
        )?,
        Some(node) if !node.left => {
            writeln!(console.err, "warning: node {} is the only member, so its cluster will be deleted", node.name)?;
        }
        _ => {}
    }
    if arguments.yes {
        return Ok(arguments.delete_volumes);
    }
    let question = "Remove Quorate's containers, keys, store, configuration and service from this machine?";
    if !ask(question, stdin, console)? {
        let error = ApiError::new(Reason::BadRequest, RESET_FAILED, "the reset was not confirmed; nothing was changed");
        return Err(error.hint("answer y, or use --yes").into());
    }
    if arguments.delete_volumes || volumes.is_empty() {
        return Ok(arguments.delete_volumes);
    }
    ask(&format!("Also delete the data of these persistent volumes: {}?", volumes.join(", ")), stdin, console)
}

/// Removes root's credentials for the cluster, which grant the same access as the node's keys.
fn remove_contexts(path: &Path, cluster: &str) -> Result<(), ApiError> {
    if !path.exists() {
        return Ok(());
    }
    let removed = Config::update(path, |config| {
        config.contexts.retain(|_, context| context.cluster != cluster);
        config.current.take_if(|current| !config.contexts.contains_key(current));
    });
    removed.map_err(|error| error.to_api_error("failed to remove the cluster's contexts"))
}

#[cfg(test)]
mod tests {
    use quorate_args::Verb;
    use quorate_client::output::Escaping;

    use super::*;

    /// Returns whether the volumes are deleted, or `None` if the reset is cancelled.
    fn outcome(flags: &str, input: &str) -> Option<bool> {
        let words = ["quorate", "reset"].into_iter().chain(flags.split_whitespace());
        let Verb::Reset(arguments) = quorate_args::parse(words).unwrap().verb else { panic!("unexpected verb") };
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut console = Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) };
        confirm(&arguments, None, &["db".to_owned()], &mut input.as_bytes(), &mut console).ok()
    }

    #[test]
    fn volumes_need_their_own_confirmation() {
        for (flags, input, expected) in [
            ("", "", None),
            ("", "no\ny\n", None),
            ("--delete-volumes", "\n", None),
            ("", "y\n", Some(false)),
            ("", "y\nn\n", Some(false)),
            ("--yes", "y\ny\n", Some(false)),
            ("", "Y\r\nyes\r\n", Some(true)),
            ("--delete-volumes", "y\n", Some(true)),
            ("--yes --delete-volumes", "", Some(true)),
        ] {
            assert_eq!(outcome(flags, input), expected, "{flags} {input:?}");
        }
    }
}
