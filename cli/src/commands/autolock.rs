//! `quorate unlock` and `quorate autolock`, and the sources of the daemon's passphrase.

use std::{
    env,
    io::{self, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_args::{Autolock, FlagValues, Global, Node, StoppedNode, Unlock, socket_url};
use quorate_client::{
    client::unexpected,
    error::CliError,
    local_node,
    output::{Console, console},
    passphrase::{self, STDIN},
};
use quorate_node::daemon::{
    Settings,
    autolock::{self, UNLOCK_FAILED},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        cluster::{ClusterRequest, Passphrase},
    },
};

use super::up;
use crate::service::config_file::{ConfigFile, DATA_DIR};

/// The name of the systemd credential that holds the passphrase.
const CREDENTIAL: &str = "quorate-passphrase";

/// Returns the passphrase with which the daemon seals or unlocks its keys: from
/// `--autolock-passphrase-file`, from the systemd credential, or, for sealing only, from a prompt.
/// With `fresh`, the existing keys are about to be discarded.
///
/// # Errors
/// Fails if the keys are to be sealed and the source is unusable. A locked node starts regardless,
/// because it can be unlocked in other ways.
pub(super) fn daemon_passphrase(node: &Node, fresh: bool) -> Result<Option<Passphrase>, CliError> {
    // A restart for an upgrade hands over the passphrase, whose source may be a pipe or a person.
    if let Some(passphrase) = quorate_launcher::process::passphrase() {
        return Ok(Some(passphrase));
    }
    let credential = env::var_os("CREDENTIALS_DIRECTORY").map(|directory| PathBuf::from(directory).join(CREDENTIAL));
    let source = node.autolock_passphrase_file.clone().or_else(|| credential.filter(|path| path.exists()));
    let is_sealed = !fresh && autolock::is_sealed(&node.data_dir);
    let unused = |because: &str| {
        writeln!(console::stderr(), "warning: the autolock passphrase is not used: {because}")?;
        Ok(None)
    };
    match source {
        Some(source) if is_sealed => match passphrase::read(&source, "Autolock passphrase", false) {
            Err(error @ CliError::Api(_)) => unused(&error.cause()),
            result => result.map(Some),
        },
        Some(source) if node.autolock => passphrase::read(&source, "New autolock passphrase", true).map(Some),
        Some(_) => unused("the node's keys are not sealed, and --autolock is not set"),
        None if node.autolock && !is_sealed && io::stdin().is_terminal() => {
            passphrase::read_optional(Path::new(STDIN), "New autolock passphrase (a member requires one)", true)
        }
        None => Ok(None),
    }
}

/// Runs `quorate unlock`. Idempotent.
pub(crate) async fn unlock(global: &Global, arguments: &Unlock, console: &mut Console<'_>) -> Result<(), CliError> {
    let socket = match global.endpoint.as_slice() {
        [] => Some(up::local_socket()),
        [endpoint] => socket_url::path(endpoint).map(Path::to_owned),
        _ => None,
    };
    let socket = socket.ok_or_else(|| {
        let hint = "run the command as root on the locked machine, without --endpoint";
        CliError::usage(UNLOCK_FAILED, "a locked node serves only its own Unix socket", hint)
    })?;
    let is_running = async || {
        let response = local_node::request(&socket, &Request::Status, global.request_timeout).await;
        response.map(|response| matches!(response, Response::Status(_)))
    };
    if !is_running().await? {
        let passphrase = passphrase::read(&arguments.passphrase_file, "Autolock passphrase", false)?;
        match send_passphrase(&socket, passphrase, global.request_timeout).await {
            Ok(()) => return Ok(writeln!(console.out, "The node is unlocked.")?),
            // A peer may have unlocked the node while the prompt was open.
            Err(error) if error.reason != Reason::Unauthorized && is_running().await == Ok(true) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(writeln!(console.out, "The node is not locked.")?)
}

/// Sends the passphrase to a locked node, once.
///
/// # Errors
/// Returns `Unauthorized` if the passphrase is incorrect.
pub(super) async fn send_passphrase(socket: &Path, passphrase: Passphrase, limit: Duration) -> Result<(), ApiError> {
    let request = Request::Cluster(ClusterRequest::Unlock(passphrase));
    match local_node::request(socket, &request, limit).await? {
        Response::Done => Ok(()),
        Response::Error(error) => Err(error),
        response => Err(unexpected(&request, &response)),
    }
}

/// Runs `quorate autolock`.
pub(crate) async fn run(command: Autolock, console: &mut Console<'_>) -> Result<(), CliError> {
    match command {
        Autolock::Enable { node, new_passphrase_file, no_passphrase } => {
            let settings = stopped_node_settings(&node)?;
            let new = (!no_passphrase).then(|| passphrase::read(&new_passphrase_file, "New autolock passphrase", true));
            autolock::enable(&settings, new.transpose()?).await?;
            writeln!(console.out, "Sealed the node's keys. The node is locked at every start.")?;
        }
        Autolock::Disable(node) => {
            let settings = stopped_node_settings(&node)?;
            autolock::disable(&settings).await?;
            writeln!(console.out, "The node's keys are stored in clear text.")?;
            writeln!(
                console.err,
                "note: remove `autolock` from the daemon's flags and config file before you start it"
            )?;
        }
    }
    Ok(())
}

fn stopped_node_settings(node: &StoppedNode) -> Result<Settings, CliError> {
    let explicit: FlagValues = node.data_dir.iter().map(|path| (DATA_DIR.to_owned(), vec![path.into()])).collect();
    let settings = up::bootstrap_settings(ConfigFile::read(None)?.resolve(&explicit)?)?;
    let source = node.passphrase_file.as_deref().filter(|_| autolock::is_sealed(&settings.data));
    let passphrase = source.map(|source| passphrase::read(source, "Current autolock passphrase", false)).transpose()?;
    Ok(Settings { passphrase, ..settings })
}
