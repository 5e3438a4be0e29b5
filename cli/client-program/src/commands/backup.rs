//! `quorate backup`: save a running cluster's state, schedule backups, or inspect a backup.
//!
//! Invariant: a backup file appears under its final name only after it has been completely
//! received, written and verified. Only its owner can read it.

pub mod keys;
pub(crate) mod schedule;

use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
};

use futures_util::StreamExt as _;
use quorate_args::{BackupKey, SaveBackup};
use quorate_backup::{
    self as backup, BackupError, BackupSummary,
    encryption::{EncryptingWriter, decrypt},
    partial_file::PartialBackup,
};
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output::{self, Console, progress::Progress},
    session::Session,
    terminal::blocking_io::{self, ChannelReader},
};
use quorate_fs::atomic_file::directory_of;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{Request, Response},
};

const SAVE_FAILED: &str = "failed to save the backup";
const READ_FAILED: &str = "failed to read the backup";

const NO_VOLUMES_NOTE: &str = "backup files contain no volumes; `quorate backup setup` sets up backups of everything";

pub(crate) async fn save(session: &mut Session<'_>, arguments: &SaveBackup) -> Result<(), CliError> {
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

pub(crate) fn inspect(file: &Path, key: &BackupKey, console: &mut Console<'_>) -> Result<(), CliError> {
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
    let key = keys::decryption_key(file, key)?;
    let source = decrypt(source, key.as_ref()).map_err(|error| error.to_api_error(&name, READ_FAILED))?;
    let summary = backup::inspect(source).map_err(|error| backup::backup_error(&error, &name, READ_FAILED))?;
    print_summary(&summary, console.out)?;
    writeln!(console.out)?;
    let rows = summary.resources.iter().map(|(resource, count)| vec![resource.clone(), count.to_string()]);
    output::table(&["KIND", "OBJECTS"], rows, console.out)?;
    Ok(())
}

/// Prints a backup's metadata.
pub fn print_summary(summary: &BackupSummary, out: &mut dyn Write) -> io::Result<()> {
    let taken =
        Timestamp::from_second(summary.origin.taken).map_or_else(|_| "unknown".to_owned(), |taken| taken.to_string());
    let sum = data_encoding::HEXLOWER.encode(&summary.sum);
    writeln!(out, "Cluster:    {}", summary.origin.cluster)?;
    writeln!(out, "Taken:      {taken}, by quorate {}", summary.origin.build)?;
    writeln!(out, "Revision:   {}", summary.origin.revision)?;
    writeln!(out, "Objects:    {}", summary.objects)?;
    writeln!(out, "Bytes:      {}", summary.bytes)?;
    writeln!(out, "SHA-256:    {sum}")
}

#[cfg(test)]
mod tests;
