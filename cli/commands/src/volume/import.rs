//! `quorate volume import`: copy a local directory or tar archive into a claim.
//!
//! Invariant: the claim is marked as unfinished before its first byte is written, and as populated after
//! its last byte is on disk. No pod starts on a claim that is unfinished.

use std::{
    fs::File,
    io::{self, BufReader, Cursor, IsTerminal as _, Read, Write},
    path::{Path, PathBuf},
    thread,
};

use flate2::read::MultiGzDecoder;
use quorate_args::volume::ImportArgs;
use quorate_client::{
    error::CliError,
    output::progress::Progress,
    session::Session,
    terminal::blocking_io::{ChannelWriter, chunk_channel},
};
use quorate_objects::{
    compose::{POPULATED, POPULATION_SOURCE, VOLUME_IMPORT, is_import_unfinished},
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
};
use quorate_proto::error::{ApiError, Reason};
use quorate_storage::volume_operation::LOCK;
use quorate_tar::{BLOCK_BYTES, is_first_block};
use tokio::sync::oneshot;

use super::{
    access::{self, Purpose},
    claims,
};
use crate::{
    copy::with_path,
    volume_copy::{
        archive,
        attributes::AttributeFilter,
        transfer::{Contents, RemoteDirectory, Upload},
    },
};

/// The first bytes of a gzip stream (RFC 1952).
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// An uncompressed tar archive.
type TarStream = Box<dyn Read + Send>;

/// The files to import.
enum Source {
    Directory(PathBuf),
    Archive(TarStream),
}

pub(super) async fn run(session: &mut Session<'_>, arguments: &ImportArgs) -> Result<(), CliError> {
    let what = format!("failed to import into pvc/{}", arguments.claim);
    let claim = claims::get(session, &arguments.claim).await?;
    check_claim(session, &claim, arguments.force, &what).await?;
    let source = open(&arguments.path).map_err(|error| invalid_source(&what, &error))?;
    let timeout = access::step_timeout(&arguments.transfer);

    let mut is_unfinished = false;
    let fill = async |session: &mut Session<'_>, destination: RemoteDirectory| -> Result<(), CliError> {
        let client = session.client.clone();
        if is_import_unfinished(&claim) {
            session.warn(&["an earlier import was interrupted; its files remain unless overwritten".to_owned()])?;
        } else if !arguments.force && destination.contents(&client).await? == Contents::Files {
            let hint = "add --force to keep them and overwrite those of the same name, or use a new claim";
            return Err(ApiError::new(Reason::Conflict, &what, "the volume has files").hint(hint).into());
        }
        // A pod may have started while the volume was prepared.
        check_claim(session, &claim, arguments.force, &what).await?;
        mark(session, &claim, false, &what).await?;
        is_unfinished = true;
        let label = format!("Importing into pvc/{}", claim.name());
        let upload = Upload { client: &client, destination, label, stall_timeout: timeout };
        let mut attributes = Box::pin(send(&upload, source, &what, session.console.err)).await?;
        mark(session, &claim, true, &what).await?;
        is_unfinished = false;
        for sample in attributes.take_samples() {
            let stored = Box::pin(upload.destination.metadata(&client, &sample.path)).await;
            attributes.check_sample(&sample, stored);
        }
        Ok(session.warn(attributes.warning().as_slice())?)
    };
    let imported = Box::pin(access::with_files(session, &claim, Purpose::Import, timeout, fill)).await;
    if is_unfinished {
        let name = claim.name();
        session.warn(&[format!("pvc/{name} is incomplete, and no pod starts on it until an import succeeds")])?;
    }
    imported?;
    Ok(writeln!(session.console.out, "pvc/{} imported", claim.name())?)
}

/// Fails if something else works on the claim.
async fn check_claim(session: &Session<'_>, claim: &Object, force: bool, what: &str) -> Result<(), ApiError> {
    access::check_mountable(claim, what)?;
    check_writable(claim, what)?;
    if force {
        return Ok(());
    }
    let mut users = Box::pin(claims::users(session, claim)).await?;
    if is_import_unfinished(claim) {
        // These wait for the import.
        users.retain(|pod| pod.as_pod().status().phase() != Some("Pending"));
    }
    if users.is_empty() {
        return Ok(());
    }
    let because = format!("it is used by {}", claims::pod_names(&users));
    let hint = "stop them first, such as with `quorate scale --replicas 0`, or add --force to write beside them";
    Err(ApiError::new(Reason::Conflict, what, because).hint(hint))
}

/// Fails during a deletion or an operation, which could lose the imported files or back up half of them.
fn check_writable(claim: &Object, what: &str) -> Result<(), ApiError> {
    if claim.is_terminating() {
        return Err(ApiError::new(Reason::Conflict, what, "the claim is being deleted"));
    }
    let Some(id) = claim.annotation(LOCK) else { return Ok(()) };
    let error = ApiError::new(Reason::Conflict, what, format!("operation {id} is working on it"));
    Err(error.hint("try again when `quorate volume operations` shows that it has ended"))
}

/// Records the start or the end of the import, unless another command has replaced the claim.
async fn mark(session: &Session<'_>, claim: &Object, is_complete: bool, what: &str) -> Result<(), ApiError> {
    let edit = |stored: &Object| -> Result<Object, ApiError> {
        if stored.uid() != claim.uid() {
            return Err(ApiError::new(Reason::Conflict, what, "another command has replaced the claim"));
        }
        let mut marked = stored.clone();
        marked.set(&["metadata", "annotations", POPULATION_SOURCE], VOLUME_IMPORT);
        if is_complete {
            marked.set(&["metadata", "annotations", POPULATED], "true");
        } else {
            check_writable(stored, what)?;
            marked.unset(&["metadata", "annotations", POPULATED]);
        }
        Ok(marked)
    };
    Box::pin(session.edit(&PERSISTENTVOLUMECLAIMS, claim.name(), false, edit)).await.map(drop)
}

async fn send(
    upload: &Upload<'_>,
    source: Source,
    what: &str,
    err: &mut dyn Write,
) -> Result<AttributeFilter, CliError> {
    let stream = match source {
        Source::Directory(directory) => return Box::pin(upload.import_local(&directory, err)).await,
        Source::Archive(stream) => stream,
    };
    let (sender, chunks) = chunk_channel();
    let (done, outcome) = oneshot::channel();
    let root = upload.root();
    // The runtime would wait for a blocking task at exit, and a read of a pipe may never return.
    thread::spawn(move || {
        // The receiver is gone only if the upload has failed, with an error of its own.
        let _ = done.send(archive::rename_root(stream, &root, ChannelWriter(sender), &[]));
    });
    let produce =
        async { outcome.await.map_err(io::Error::other).flatten().map_err(|error| invalid_source(what, &error)) };
    Box::pin(upload.send(chunks, produce, err)).await
}

fn invalid_source(what: &str, error: &io::Error) -> ApiError {
    ApiError::new(Reason::Invalid, what, error.to_string())
}

/// Opens the source, and finds as many of its faults as possible before the volume changes.
fn open(path: &Path) -> io::Result<Source> {
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            return Err(io::Error::other("standard input is a terminal, not an archive"));
        }
        return decode(io::stdin())
            .map(Source::Archive)
            .map_err(|error| with_path(Path::new("standard input"), &error));
    }
    open_path(path).map_err(|error| with_path(path, &error))
}

fn open_path(path: &Path) -> io::Result<Source> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Ok(Source::Directory(path.to_owned()));
    }
    // A pipe can be read only once.
    if metadata.is_file() {
        let _progress = Progress::spinner("Checking the archive");
        archive::rename_root(decode(File::open(path)?)?, "volume", io::sink(), &[])?;
    }
    decode(file).map(Source::Archive)
}

/// Decompresses the input if it is gzip, and checks that it starts like a tar archive.
fn decode(input: impl Read + Send + 'static) -> io::Result<TarStream> {
    let (start, input) = peek(Box::new(BufReader::new(input)))?;
    let (start, input) =
        if start.starts_with(&GZIP_MAGIC) { peek(Box::new(MultiGzDecoder::new(input)))? } else { (start, input) };
    if !is_first_block(&start) {
        let message = "not a tar archive, plain or gzip; decompress other formats into standard input";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(input)
}

/// Returns the first block of a stream, and the whole stream.
fn peek(mut input: TarStream) -> io::Result<(Vec<u8>, TarStream)> {
    let mut start = Vec::new();
    input.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut start)?;
    let whole: TarStream = Box::new(Cursor::new(start.clone()).chain(input));
    Ok((start, whole))
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn write_archive(directory: &Path, flags: &str) -> PathBuf {
        let (files, path) = (directory.join("files"), directory.join("archive"));
        fs::create_dir_all(&files).unwrap();
        fs::write(files.join("text"), "text").unwrap();
        File::create(files.join("sparse")).unwrap().set_len(1 << 20).unwrap();
        let mut tar = Command::new("tar");
        assert!(
            tar.args(["--format=gnu", flags]).arg(&path).arg("-C").arg(&files).arg(".").status().unwrap().success()
        );
        path
    }

    #[test]
    fn plain_sparse_and_gzip_archives_have_the_same_files() {
        let directory = tempfile::tempdir().unwrap();
        for flags in ["-cf", "-cSf", "-czf"] {
            let Source::Archive(stream) = open(&write_archive(directory.path(), flags)).unwrap() else {
                panic!("expected an archive")
            };
            let mut renamed = Vec::new();
            archive::rename_root(stream, "volume", &mut renamed, &[]).unwrap();
            let to = tempfile::tempdir().unwrap();
            tar::Archive::new(renamed.as_slice()).unpack(to.path()).unwrap();
            assert_eq!(fs::read_to_string(to.path().join("volume/text")).unwrap(), "text", "{flags}");
            assert_eq!(fs::metadata(to.path().join("volume/sparse")).unwrap().len(), 1 << 20, "{flags}");
        }
    }

    #[test]
    fn damaged_or_foreign_file_is_refused_when_it_is_opened() {
        let directory = tempfile::tempdir().unwrap();
        let plain = fs::read(write_archive(directory.path(), "-cf")).unwrap();
        let gzip = fs::read(write_archive(directory.path(), "-czf")).unwrap();
        let path = directory.path().join("input");
        for contents in [&[][..], &[b'x'; 2000][..], &plain[..BLOCK_BYTES], &plain[..4000], &gzip[..gzip.len() - 4]] {
            fs::write(&path, contents).unwrap();
            assert!(open(&path).is_err(), "{} bytes", contents.len());
        }
    }
}
