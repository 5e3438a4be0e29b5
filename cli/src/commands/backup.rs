//! `quorate backup`: save a running cluster's state, schedule backups, inspect a backup, or restore
//! it as a new cluster.
//!
//! Invariant: a backup file appears under its final name only after it has been completely
//! received, written and verified. Only its owner can read it.

mod keys;
mod schedule;

use std::{
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::StreamExt as _;
use quorate_args::{Backup, BackupKey, Global, Restore, SaveBackup};
use quorate_client::{
    client::{Client, unexpected},
    config::{self, Config, ConfigError},
    error::CliError,
    output::{self, Console, progress::Progress},
    session::Session,
    terminal::blocking_io::{self, ChannelReader},
};
use quorate_fs::atomic_file::directory_of;
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_node::recovery::{
    backup::{self, BackupError, BackupSummary, RestoreReport, RestoreSource, RestoreTarget},
    backup_encryption::{EncryptingWriter, decrypt},
    backup_file::PartialBackup,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    random::Random,
    rpc::{Request, Response},
};

use super::up;

const SAVE_FAILED: &str = "failed to save the backup";
const RESTORE_FAILED: &str = "failed to restore the backup";
const READ_FAILED: &str = "failed to read the backup";

const NO_VOLUMES_NOTE: &str = "backup files contain no volumes; `quorate backup setup` sets up backups of everything";

/// Runs the subcommands that need no cluster. Returns `None` for the others.
pub(crate) fn run_offline(global: &Global, verb: &Backup, console: &mut Console<'_>) -> Option<Result<(), CliError>> {
    match verb {
        Backup::Setup(_) | Backup::Delete(_) | Backup::Save(_) | Backup::Schedule(_) => None,
        Backup::Inspect { file, key } => Some(inspect(file, key, console)),
        Backup::Keygen { file } => Some(keys::generate(file, console)),
        Backup::Restore(arguments) => Some(restore(global, arguments, console)),
    }
}

/// Runs the subcommands that make a cluster write backup files.
pub(crate) async fn run(session: &mut Session<'_>, verb: Backup) -> Result<(), CliError> {
    match verb {
        Backup::Save(arguments) => save(session, &arguments).await,
        Backup::Schedule(arguments) => schedule::run(session, arguments).await,
        Backup::Setup(_) | Backup::Delete(_) | Backup::Inspect { .. } | Backup::Restore(_) | Backup::Keygen { .. } => {
            Ok(())
        }
    }
}

async fn save(session: &mut Session<'_>, arguments: &SaveBackup) -> Result<(), CliError> {
    let read = if arguments.stale { ReadConsistency::Stale } else { ReadConsistency::Linearizable };
    if arguments.file == Path::new("-") {
        let key = keys::encryption_key(arguments)?;
        let mut output =
            EncryptingWriter::new(session.console.out.raw(), key.as_ref()).map_err(|error| write_error(&error))?;
        let summary = receive(&session.client, read, &mut output).await?;
        output.finish().map_err(|error| write_error(&error))?;
        print_summary(&summary, session.console.err)?;
    } else {
        let summary = save_to_file(&session.client, read, arguments).await?;
        print_summary(&summary, session.console.out)?;
    }
    writeln!(session.console.err, "note: {NO_VOLUMES_NOTE}")?;
    Ok(warn_if_unencrypted(arguments, session.console.err)?)
}

/// Prints a warning if a backup was saved without encryption.
pub(super) fn warn_if_unencrypted(arguments: &SaveBackup, err: &mut dyn Write) -> io::Result<()> {
    if arguments.recipient.is_empty() && arguments.passphrase_file.is_none() {
        writeln!(
            err,
            "warning: the backup is not encrypted and contains the keys of all Secrets: store it where only \
             administrators can read it, or use --recipient or --passphrase-file"
        )?;
    }
    Ok(())
}

/// Saves a backup to a file, and verifies it.
pub(super) async fn save_to_file(
    client: &Client,
    read: ReadConsistency,
    arguments: &SaveBackup,
) -> Result<BackupSummary, CliError> {
    let (file, force) = (&arguments.file, arguments.force);
    let failed = |error: &io::Error| {
        ApiError::new(Reason::Invalid, SAVE_FAILED, format!("{}: {error}", file.display()))
            .hint("choose a file in an existing, writable directory")
    };
    let taken = || {
        ApiError::new(Reason::AlreadyExists, SAVE_FAILED, format!("{} already exists", file.display()))
            .hint("choose another name, or use --force to overwrite it")
    };
    if !force && file.exists() {
        return Err(taken().into());
    }
    let directory = directory_of(file);
    if !directory.is_dir() {
        let because = format!("directory {} does not exist", directory.display());
        return Err(ApiError::new(Reason::NotFound, SAVE_FAILED, because)
            .hint("create it, or choose another directory")
            .into());
    }
    let key = keys::encryption_key(arguments)?;
    let mut partial = PartialBackup::create(directory, key.as_ref()).map_err(|error| failed(&error))?;
    receive(client, read, &mut partial).await?;
    let _progress = Progress::spinner("Verifying the file");
    Ok(partial.commit(file, force).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => taken(),
        _ => failed(&error).hint("check the disk and its free space, or choose another location"),
    })?)
}

/// Streams a backup from the cluster to `sink` and verifies it concurrently.
async fn receive(client: &Client, read: ReadConsistency, sink: &mut dyn Write) -> Result<BackupSummary, CliError> {
    let request = Request::Backup { read };
    let mut responses = client.stream(&request).await?;
    let (sender, receiver) = blocking_io::chunk_channel();
    let check = tokio::task::spawn_blocking(move || backup::inspect(ChannelReader::new(receiver)));
    let progress = Progress::bytes("Saving the backup", None);
    let mut ended = false;
    while let Some(response) = responses.next().await {
        match response? {
            Response::Data(chunk) => {
                sink.write_all(&chunk).map_err(|error| write_error(&error))?;
                progress.advance(chunk.len() as u64);
                // The verifier stops reading only on an error, which is reported below.
                if sender.send(chunk).await.is_err() {
                    break;
                }
            }
            Response::End => {
                ended = true;
                break;
            }
            response => return Err(unexpected(&request, &response).into()),
        }
    }
    sink.flush().map_err(|error| write_error(&error))?;
    drop(sender);
    let checked = check.await.map_err(|error| ApiError::new(Reason::Internal, SAVE_FAILED, error.to_string()))?;
    let checked = checked.map_err(|error| match error {
        BackupError::Truncated(_) if !ended => {
            ApiError::new(Reason::Timeout, SAVE_FAILED, "the node closed the stream early")
        }
        error => backup::backup_error(&error, "the received stream", SAVE_FAILED),
    });
    Ok(checked.map_err(|error| error.hint("retry, or use --endpoint to contact another node"))?)
}

fn write_error(error: &io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::Output(io::Error::from(io::ErrorKind::BrokenPipe)),
        _ => ApiError::new(Reason::Invalid, SAVE_FAILED, format!("write failed: {error}"))
            .hint("free disk space, or choose another location")
            .into(),
    }
}

fn inspect(file: &Path, key: &BackupKey, console: &mut Console<'_>) -> Result<(), CliError> {
    let is_stdin = file == Path::new("-");
    if is_stdin && key.passphrase_file.as_deref() == Some(file) {
        let because = "the backup and the passphrase cannot both come from standard input";
        return Err(CliError::usage(READ_FAILED, because, "specify a file for one of them"));
    }
    let name = if is_stdin { "standard input".to_owned() } else { file.display().to_string() };
    let source: Box<dyn Read> = if is_stdin {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).map_err(|error| {
            ApiError::new(Reason::NotFound, READ_FAILED, format!("{name}: {error}")).hint("check the file name")
        })?)
    };
    let key = keys::decryption_key(key)?;
    let source = decrypt(source, key.as_ref()).map_err(|error| error.to_api_error(&name, READ_FAILED))?;
    let summary = backup::inspect(source).map_err(|error| backup::backup_error(&error, &name, READ_FAILED))?;
    print_summary(&summary, console.out)?;
    writeln!(console.out)?;
    let rows = summary.resources.iter().map(|(resource, count)| vec![resource.clone(), count.to_string()]);
    output::table(&["KIND", "OBJECTS"], rows, console.out)?;
    Ok(())
}

fn restore(global: &Global, arguments: &Restore, console: &mut Console<'_>) -> Result<(), CliError> {
    let Restore { file, dry_run, fresh, data_dir, listen, advertise, name, key } = arguments;
    let (contexts, context) = unused_context(global)?;
    let key = keys::decryption_key(key)?;
    let source = RestoreSource { file, key: key.as_ref() };
    let target =
        RestoreTarget { fresh: *fresh, ..RestoreTarget::new(data_dir.clone(), name.clone(), *listen, advertise) };
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    // A restore reads the file twice. It reports a file that cannot be read.
    let total = file.metadata().ok().map(|metadata| metadata.len().saturating_mul(if *dry_run { 1 } else { 2 }));
    let progress = Progress::bytes("Verifying and restoring", total);
    let on_read = |size: usize| progress.advance(size as u64);
    let save = Box::new(|founded| up::save_context(&contexts, &context, &founded));
    let restored = backup::restore(source, &target, *dry_run, &SystemClock::start(), &random, &on_read, save)?;
    drop(progress);
    print_summary(&restored.summary, console.out)?;
    print_restore_result(&restored, &target, &context, console)?;
    Ok(())
}

/// Returns the path of the config file and an unused context name for the new cluster's
/// administrator.
pub(super) fn unused_context(global: &Global) -> Result<(PathBuf, String), ApiError> {
    let to_api_error = |error: ConfigError| error.to_api_error(RESTORE_FAILED);
    let path = config::path().map_err(to_api_error)?;
    let name = global.context().unwrap_or(config::DEFAULT_CONTEXT);
    match Config::read(&path).map_err(to_api_error)?.contexts.get(name) {
        Some(other) => {
            let because = format!("context `{name}` belongs to cluster {}", other.cluster);
            Err(ApiError::new(Reason::Conflict, RESTORE_FAILED, because)
                .hint("the new cluster needs its own context: name it with --context NAME"))
        }
        None => Ok((path, name.to_owned())),
    }
}

fn print_restore_result(
    restored: &RestoreReport,
    target: &RestoreTarget,
    context: &str,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let RestoreReport { cluster, cleanup, .. } = restored;
    let out = &mut *console.out;
    writeln!(out)?;
    writeln!(out, "Nodes not restored:                       {}", cleanup.nodes)?;
    writeln!(out, "Pods to be recreated by controllers:      {}", cleanup.pods)?;
    writeln!(out, "Standalone pods to be rescheduled:        {}", cleanup.unbound)?;
    writeln!(out, "Join tokens revoked:                      {}", cleanup.tokens)?;
    match cluster {
        Some(cluster) => {
            writeln!(out, "\nnode/{} is the first node of the new cluster {cluster}", target.name)?;
            let start = format!("quorate init --data-dir {}", target.data.display());
            writeln!(console.err, "Context `{context}` holds its administrator credentials")?;
            let token = format!("quorate token create --context {context}");
            writeln!(console.err, "Start it with `{start}`, then run `{token}` to let other machines join")?;
        }
        None => writeln!(
            console.err,
            "Nothing was written. Without --dry-run, {} becomes node/{} of a new cluster",
            target.data.display(),
            target.name
        )?,
    }
    writeln!(
        console.err,
        "All workloads in the backup start with the node, including cron jobs. If the old cluster is still running, \
         stop them there first. To test the backup without running any workloads, start the node with --simulated"
    )
}

/// Prints a backup's metadata.
pub(super) fn print_summary(summary: &BackupSummary, out: &mut dyn Write) -> io::Result<()> {
    let taken =
        Timestamp::from_second(summary.origin.taken).map_or_else(|_| "unknown".to_owned(), |taken| taken.to_string());
    let sum: String = summary.sum.iter().map(|byte| format!("{byte:02x}")).collect();
    writeln!(out, "Cluster:    {}", summary.origin.cluster)?;
    writeln!(out, "Taken:      {taken}, by quorate {}", summary.origin.build)?;
    writeln!(out, "Revision:   {}", summary.origin.revision)?;
    writeln!(out, "Objects:    {}", summary.objects)?;
    writeln!(out, "Bytes:      {}", summary.bytes)?;
    writeln!(out, "SHA-256:    {sum}")
}

#[cfg(test)]
mod tests;
