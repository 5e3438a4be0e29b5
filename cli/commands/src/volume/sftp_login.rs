//! The key and the host keys of an SFTP target for which the user brings none.

use std::io::{BufReader, Read};

use quorate_args::{BackupSetup, ssh_host::SshHost};
use quorate_client::{
    confirmation::ask,
    error::CliError,
    session::Session,
    ssh::{
        RemoteCommand,
        keys::{self, KeyPair},
    },
};
use quorate_proto::rpc::volume::TargetCredentials;
use quorate_storage::backup_target::location::Location;
use tokio::net::lookup_host;

/// Installs the key in its first argument for the directory in its second, and prints whether it is confined to that.
const INSTALL: &str = include_str!("install-sftp-key.sh");

const CONFINED: &str = "The key is installed. It opens no shell, and reaches only the directory of the backups.";

const UNCONFINED: &str = "the key is installed and opens no shell, but this server cannot confine it: every node can read and \
    change all files of that account, including ~/.ssh; give the backups an account of their own";

/// Completes the credentials of an SFTP target, and returns whether its key is not known to work yet. `is_unconfirmed`
/// means that the key in `credentials` is not known to work.
pub(super) async fn complete(
    session: &mut Session<'_>,
    arguments: &BackupSetup,
    credentials: &mut TargetCredentials,
    is_unconfirmed: bool,
    stdin: &mut dyn Read,
) -> Result<bool, CliError> {
    // An invalid location is reported where it is read.
    let location = Location::parse(&arguments.target.location).ok();
    let Some(Ok(server)) = location.as_ref().and_then(Location::sftp_server).map(str::parse::<SshHost>) else {
        return Ok(false);
    };
    let files = &arguments.target.credentials;
    let needs_key = files.ssh_key_file.is_none() && (credentials.ssh_key.is_none() || is_unconfirmed);
    let needs_host_keys = files.ssh_known_hosts_file.is_none() && credentials.ssh_known_hosts.is_none();
    if needs_host_keys && lookup_host((server.host.as_str(), 0)).await.is_err() {
        let because = format!("{} has no address, and the nodes know no alias of your SSH configuration", server.host);
        return Err(CliError::usage(
            "invalid backup target",
            because,
            "use its real name or its address, or pass --ssh-known-hosts-file",
        ));
    }
    if needs_key {
        let key = KeyPair::obtain(credentials.ssh_key.take(), "backup").await?;
        let directory = location.as_ref().and_then(Location::sftp_directory).unwrap_or_default();
        offer_installation(session, &server, [&key.public, directory], arguments.yes, stdin).await?;
        credentials.ssh_key = Some(key.private);
    }
    // This comes second, because the user's `ssh` has then confirmed the host.
    if needs_host_keys {
        credentials.ssh_known_hosts =
            Some(keys::host_keys(&server, None, "--ssh-known-hosts-file", session.console.err).await?);
    }
    Ok(needs_key)
}

async fn offer_installation(
    session: &mut Session<'_>,
    server: &SshHost,
    [key, directory]: [&str; 2],
    is_confirmed: bool,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let question = format!("The cluster gets an SFTP key of its own. Install it on {server} with your `ssh`?");
    if is_confirmed || ask(&question, &mut BufReader::new(stdin), &mut session.console)? {
        let command =
            RemoteCommand { host: server, options: Vec::new(), words: vec!["sh", "-c", INSTALL, "sh", key, directory] };
        match command.log_in(session.console.err).await {
            Ok((_, result)) if result == "confined" => return Ok(writeln!(session.console.err, "{CONFINED}")?),
            Ok(_) => return Ok(session.warn(&[UNCONFINED.to_owned()])?),
            Err(error) => session.warn(&[format!("the key is not installed: {}", error.because)])?,
        }
    }
    writeln!(
        session.console.err,
        "Allow this key to log in as {server}, which should be an account of its own. If that is not done yet, repeat this command then:"
    )?;
    Ok(writeln!(session.console.err, "{key}")?)
}
