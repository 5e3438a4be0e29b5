//! `quorate volume export`: copy a claim to a local directory or tar archive.
//!
//! Invariant: the files are written under a temporary name, and get their own only after the node has
//! confirmed the end of the transfer, and the claim has been seen to outlast it.

use std::{
    fs,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use flate2::{Compression, write::GzEncoder};
use quorate_args::volume::ExportArgs;
use quorate_client::{
    error::CliError,
    output::Console,
    session::Session,
    terminal::blocking_io::{ChannelReader, ChannelWriter, chunk_channel},
};
use quorate_fs::atomic_file;
use quorate_objects::compose::is_import_unfinished;
use quorate_proto::error::{ApiError, Reason};
use tempfile::NamedTempFile;

#[cfg(target_os = "linux")]
use super::extract::{self, Staging};
use super::{
    access::{self, Purpose},
    claims,
};
use crate::{
    copy::with_path,
    volume_copy::{
        archive,
        attributes::AttributeFilter,
        transfer::{Download, RemoteDirectory},
    },
};

/// The start of the name of an export that is being written.
pub(super) const TEMPORARY_PREFIX: &str = ".quorate-export-";

/// The endings of archives that cannot be written. A directory of that name would be a surprise.
const OTHER_ARCHIVES: [&str; 7] = [".tar.bz2", ".tar.xz", ".tar.zst", ".tbz2", ".txz", ".gz", ".zip"];

/// The form of an export, which its path selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Stdout,
    Tar,
    Gzip,
    Directory,
}

/// A destination that is known to be writable.
enum Destination {
    Stdout,
    Archive {
        file: NamedTempFile,
        is_gzip: bool,
    },
    #[cfg(target_os = "linux")]
    Directory(Staging),
}

pub(super) async fn run(session: &mut Session<'_>, arguments: &ExportArgs) -> Result<(), CliError> {
    let what = format!("failed to export pvc/{}", arguments.claim);
    let local_error = |error: io::Error| {
        let because = with_path(&arguments.path, &error).to_string();
        ApiError::new(Reason::Invalid, &what, because)
    };
    let format = format_of(&arguments.path).map_err(local_error)?;
    if !arguments.force && is_occupied(&arguments.path, format).map_err(local_error)? {
        let error = local_error(io::Error::other("already exists"));
        return Err(error.hint("choose another path, or add --force to overwrite it").into());
    }
    let claim = claims::get(session, &arguments.claim).await?;
    access::check_mountable(&claim, &what)?;
    if claim.as_claim().bound_volume().is_none() {
        return Err(ApiError::new(Reason::Conflict, &what, "the claim has no volume yet, and so no files").into());
    }
    if is_import_unfinished(&claim) {
        session.warn(&["the volume is incomplete: an import into it is running or was interrupted".to_owned()])?;
    }
    if claim.is_terminating() {
        session.warn(&["the claim is being deleted, so this may be the last chance to export it".to_owned()])?;
    }
    let users = Box::pin(claims::users(session, &claim)).await?;
    if !users.is_empty() {
        session.warn(&[format!(
            "the volume is used by {}, so the export is not one point in time; stop them, or use \
             `quorate backup now`",
            claims::pod_names(&users)
        )])?;
    }

    let destination = prepare(&arguments.path, format).map_err(local_error)?;
    let timeout = access::step_timeout(&arguments.transfer);
    let copy = async |session: &mut Session<'_>, source: RemoteDirectory| -> Result<(), CliError> {
        let client = session.client.clone();
        let label = format!("Exporting pvc/{}", claim.name());
        let pod = source.pod.clone();
        let download = Download { client: &client, source, label, stall_timeout: timeout };
        let attributes = match destination {
            Destination::Stdout => {
                let attributes = Box::pin(to_stdout(&download, &mut session.console)).await?;
                access::check_held(session, &claim, &pod, &what).await?;
                attributes
            }
            Destination::Archive { file, is_gzip } => {
                let write = move |from: ChannelReader| write_archive(from, file, is_gzip);
                let (file, attributes) = Box::pin(download.receive(write, session.console.err)).await?;
                access::check_held(session, &claim, &pod, &what).await?;
                persist(file, &arguments.path, arguments.force).map_err(local_error)?;
                attributes
            }
            #[cfg(target_os = "linux")]
            Destination::Directory(staging) => {
                let write = move |from: ChannelReader| extract::extract(from, staging);
                let extracted = Box::pin(download.receive(write, session.console.err)).await?;
                access::check_held(session, &claim, &pod, &what).await?;
                let omissions = extracted.persist().map_err(local_error)?;
                for note in omissions.notes {
                    writeln!(session.console.err, "note: {note}")?;
                }
                omissions.attributes
            }
        };
        Ok(session.warn(attributes.warning().as_slice())?)
    };
    Box::pin(access::with_files(session, &claim, Purpose::Export, timeout, copy)).await?;
    if format != Format::Stdout {
        writeln!(session.console.out, "pvc/{} exported to {}", claim.name(), arguments.path.display())?;
    }
    Ok(())
}

fn format_of(path: &Path) -> io::Result<Format> {
    let name = path.as_os_str().as_bytes().to_ascii_lowercase();
    let ends_with = |ending: &str| name.ends_with(ending.as_bytes());
    if name == b"-" {
        if io::stdout().is_terminal() {
            return Err(io::Error::other("standard output is a terminal; redirect it, or name a file"));
        }
        return Ok(Format::Stdout);
    }
    if path.is_dir() {
        return Ok(Format::Directory);
    }
    let format = if ends_with(".tar") {
        Format::Tar
    } else if ends_with(".tar.gz") || ends_with(".tgz") {
        Format::Gzip
    } else if OTHER_ARCHIVES.into_iter().any(ends_with) {
        return Err(io::Error::other("an archive must end in .tar, .tar.gz or .tgz; export to - for other formats"));
    } else {
        Format::Directory
    };
    if format == Format::Directory && fs::symlink_metadata(path).is_ok() {
        return Err(io::Error::other("exists, and is neither a directory nor named like a tar archive"));
    }
    Ok(format)
}

/// Returns whether an export could overwrite something.
fn is_occupied(path: &Path, format: Format) -> io::Result<bool> {
    match format {
        Format::Stdout => Ok(false),
        Format::Tar | Format::Gzip => Ok(fs::symlink_metadata(path).is_ok()),
        Format::Directory => Ok(path.is_dir() && fs::read_dir(path)?.next().is_some()),
    }
}

fn prepare(path: &Path, format: Format) -> io::Result<Destination> {
    Ok(match format {
        Format::Stdout => Destination::Stdout,
        Format::Tar | Format::Gzip => {
            let file = NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, atomic_file::directory_of(path))?;
            Destination::Archive { file, is_gzip: format == Format::Gzip }
        }
        #[cfg(target_os = "linux")]
        Format::Directory => Destination::Directory(Staging::create(path)?),
        #[cfg(not(target_os = "linux"))]
        Format::Directory => {
            return Err(io::Error::other("only Linux can keep a volume's files as they are; name a .tar or .tar.gz"));
        }
    })
}

fn write_archive(
    from: impl io::Read,
    mut file: NamedTempFile,
    is_gzip: bool,
) -> io::Result<(NamedTempFile, AttributeFilter)> {
    let attributes = if is_gzip {
        let mut encoder = GzEncoder::new(&mut file, Compression::fast());
        let attributes = archive::rename_root(from, ".", &mut encoder, &[])?;
        encoder.finish()?;
        attributes
    } else {
        archive::rename_root(from, ".", &mut file, &[])?
    };
    file.as_file().sync_all()?;
    Ok((file, attributes))
}

fn persist(file: NamedTempFile, path: &Path, force: bool) -> io::Result<()> {
    let persisted = if force { file.persist(path) } else { file.persist_noclobber(path) };
    persisted.map_err(|error| error.error)?;
    atomic_file::sync_parent(path)
}

async fn to_stdout(download: &Download<'_>, console: &mut Console<'_>) -> Result<AttributeFilter, CliError> {
    let Console { out, err } = console;
    let (sender, mut chunks) = chunk_channel();
    let write = move |from: ChannelReader| archive::rename_root(from, ".", ChannelWriter(sender), &[]);
    let receive = async { download.receive(write, &mut **err).await.map_err(CliError::from) };
    let forward = async {
        while let Some(chunk) = chunks.recv().await {
            out.raw().write_all(&chunk)?;
        }
        Ok::<(), CliError>(out.flush()?)
    };
    tokio::try_join!(receive, forward).map(|(attributes, ())| attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_selects_the_format() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("notes"), "").unwrap();
        for (name, expected) in [
            ("data", Some(Format::Directory)),
            ("data.tar", Some(Format::Tar)),
            ("DATA.TGZ", Some(Format::Gzip)),
            ("data.tar.gz", Some(Format::Gzip)),
            ("data.tar/", Some(Format::Directory)),
            ("data.tar.zst", None),
            ("notes", None),
        ] {
            assert_eq!(format_of(&directory.path().join(name)).ok(), expected, "{name}");
        }
    }

    #[test]
    fn failed_or_refused_archive_leaves_the_directory_as_it_was() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data.tar.gz");
        let create = || NamedTempFile::new_in(directory.path()).unwrap();
        assert!(write_archive(io::empty(), create(), true).is_err());
        fs::write(&path, "earlier").unwrap();
        let empty_archive = [0; 1024];
        let (written, _) = write_archive(empty_archive.as_slice(), create(), true).unwrap();
        assert_eq!(persist(written, &path, false).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "earlier");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
