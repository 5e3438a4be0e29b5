//! Streaming of archives to and from containers.
//!
//! Invariant: a copy succeeds only if the source has ended without an error and the node has
//! confirmed the extraction. A truncated archive can look complete to the node.

use std::{
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output::progress::Progress,
    terminal::blocking_io::{ChannelReader, ChannelWriter, chunk_channel},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Response,
        streaming::{Connect, Input, MAX_DATA, StreamKind},
    },
};
use quorate_tar::{Entry, Kind, Metadata, Writer};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};

use super::{
    archive,
    attributes::AttributeFilter,
    tree_digests::{self, TreeDigests},
};

/// Number of bytes between two lines of progress, where no bar is drawn.
const REPORT_INTERVAL: u64 = 256 << 20;

const REPEAT_HINT: &str = "run the command again to repeat the copy";

/// The progress of a transfer: a bar on a terminal, and otherwise a line now and then.
struct TransferMeter<'a> {
    label: &'a str,
    progress: Progress,
    total: u64,
}

impl<'a> TransferMeter<'a> {
    fn start(label: &'a str) -> Self {
        Self { label, progress: Progress::bytes(label, None), total: 0 }
    }

    fn advance(&mut self, length: u64, err: &mut dyn Write) -> io::Result<()> {
        self.progress.advance(length);
        self.total += length;
        if !self.progress.is_visible() && self.total % REPORT_INTERVAL < length {
            writeln!(err, "{}: {} MiB", self.label, self.total >> 20)?;
        }
        Ok(())
    }
}

/// What a directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    /// The directory does not exist.
    Missing,
    /// The directory has no entries.
    Empty,
    /// The directory has entries.
    Files,
}

/// A directory in a container, which need not be running.
#[derive(Debug)]
pub struct RemoteDirectory {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container's name.
    pub container: String,
    /// The absolute path in the container.
    pub path: String,
}

impl RemoteDirectory {
    fn connect(&self, purpose: StreamKind) -> Connect {
        Connect {
            namespace: self.namespace.clone(),
            pod: self.pod.clone(),
            container: Some(self.container.clone()),
            purpose,
            requested_by: None,
        }
    }

    /// Reads just enough of the directory to tell what it holds.
    pub async fn contents(&self, client: &Client) -> Result<Contents, ApiError> {
        match self.read(client, inside(&self.path), archive::has_files).await {
            Ok(true) => Ok(Contents::Files),
            Ok(false) => Ok(Contents::Empty),
            Err(error) if error.reason == Reason::NotFound => {
                // A pod that is gone has the same reason, but then its root is missing too.
                self.read(client, inside("/"), archive::has_files).await?;
                Ok(Contents::Missing)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether the directory has an entry of any type at a relative path.
    pub async fn contains(&self, client: &Client, sub_path: &str) -> Result<bool, ApiError> {
        match self.read(client, format!("{}/{sub_path}", self.path), |_| Ok(())).await {
            Ok(()) => Ok(true),
            // A pod that is gone has the same reason, and this reports it.
            Err(error) if error.reason == Reason::NotFound => self.contents(client).await.map(|_| false),
            Err(error) => Err(error),
        }
    }

    /// Reads the whole directory, and returns its digests.
    pub async fn digests(&self, client: &Client) -> Result<TreeDigests, ApiError> {
        self.read(client, inside(&self.path), tree_digests::of_archive).await
    }

    /// Returns the metadata of the entry at a relative path, which is empty for the directory itself.
    pub(crate) async fn metadata(&self, client: &Client, sub_path: &Path) -> Result<Metadata, ApiError> {
        let is_root = sub_path.as_os_str().is_empty();
        let path = if is_root { inside(&self.path) } else { format!("{}/{}", self.path, sub_path.display()) };
        self.read(client, path, archive::first_metadata).await
    }

    /// Streams an archive of `path` in this container to `consume`, which may stop before the end.
    async fn read<T: Send + 'static>(
        &self,
        client: &Client,
        path: String,
        consume: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.read_observed(client, path, Duration::MAX, |_| Ok(()), consume).await
    }

    /// Like [`Self::read`], but passes the length of each chunk to `observe`, and fails if none arrives
    /// for `stall_timeout`.
    async fn read_observed<T: Send + 'static>(
        &self,
        client: &Client,
        path: String,
        stall_timeout: Duration,
        mut observe: impl FnMut(u64) -> io::Result<()>,
        consume: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let connect = self.connect(StreamKind::Read { path });
        let failed = |error: io::Error| ApiError::new(Reason::Invalid, connect.failure_summary(), error.to_string());
        let stalled = |_| {
            let because = format!("the node has sent no data for {} seconds", stall_timeout.as_secs());
            ApiError::new(Reason::Timeout, connect.failure_summary(), because).hint(REPEAT_HINT)
        };
        // Dropping the sending half would signal a disconnect.
        let (_input, mut responses) = client.connect(connect.clone()).await?;
        let (sender, receiver) = chunk_channel();
        let consuming = spawn_blocking(move || consume(ChannelReader::new(receiver)));
        while let Some(response) = timeout(stall_timeout, responses.next()).await.map_err(stalled)? {
            match response? {
                Response::Data(chunk) => {
                    observe(chunk.len() as u64).map_err(failed)?;
                    // The consumer has ended, and its result tells why.
                    if sender.send(chunk).await.is_err() {
                        break;
                    }
                }
                Response::End => break,
                response => return Err(unexpected(&connect, &response)),
            }
        }
        drop(sender);
        consuming.await.map_err(io::Error::other).flatten().map_err(failed)
    }
}

/// Returns the path of a directory's contents. The dot makes the engine follow a symbolic link, as a mount does.
fn inside(directory: &str) -> String {
    format!("{}/.", directory.trim_end_matches('/'))
}

/// A copy out of one claim.
pub(crate) struct Download<'a> {
    pub(crate) client: &'a Client,
    /// The claim's mount.
    pub(crate) source: RemoteDirectory,
    /// The description for the progress bar.
    pub(crate) label: String,
    /// The time for which the node may send nothing.
    pub(crate) stall_timeout: Duration,
}

impl Download<'_> {
    /// Streams an archive of the claim's contents to `consume`, which runs on a blocking thread. Its
    /// input also ends if the transfer fails, so only the caller may treat its work as complete.
    pub(crate) async fn receive<T: Send + 'static>(
        &self,
        consume: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
        err: &mut dyn Write,
    ) -> Result<T, ApiError> {
        let mut meter = TransferMeter::start(&self.label);
        let observe = |length: u64| meter.advance(length, err);
        self.source.read_observed(self.client, inside(&self.source.path), self.stall_timeout, observe, consume).await
    }
}

fn report_skipped(skipped: &[PathBuf], err: &mut dyn Write) -> io::Result<()> {
    skipped.iter().try_for_each(|path| writeln!(err, "note: skipped {}: a socket or a device", path.display()))
}

/// A copy into one claim.
pub struct Upload<'a> {
    /// The client that sends the files.
    pub client: &'a Client,
    /// The claim's mount, which is directly below the container's root.
    pub destination: RemoteDirectory,
    /// The description for the progress bar.
    pub label: String,
    /// The time for which the node may accept nothing.
    pub stall_timeout: Duration,
}

impl Upload<'_> {
    /// Prints the label on a line of its own.
    pub fn announce(&self, err: &mut dyn Write) -> io::Result<()> {
        writeln!(err, "{}", self.label)
    }

    /// Returns the name of the archive's top-level directory.
    pub(crate) fn root(&self) -> String {
        self.destination.path.trim_start_matches('/').to_owned()
    }

    /// Copies a directory of this machine, or only its `sub_path`. Names the files that an archive cannot hold.
    pub async fn copy_local(
        &self,
        directory: &Path,
        sub_path: Option<&str>,
        err: &mut dyn Write,
    ) -> Result<(), CliError> {
        let source = directory.to_owned();
        let part = sub_path.map(str::to_owned);
        let root = self.root();
        let pack = move |to: ChannelWriter| match part {
            Some(part) => archive::pack_part(&source, &part, &root, to),
            None => archive::pack(&source, &root, to),
        };
        let skipped = Box::pin(self.send_packed(directory, pack, err)).await?;
        Ok(report_skipped(&skipped, err)?)
    }

    /// Like [`Self::copy_local`], for a whole directory with its extended attributes and ACLs.
    pub(crate) async fn import_local(
        &self,
        directory: &Path,
        err: &mut dyn Write,
    ) -> Result<AttributeFilter, CliError> {
        let source = directory.to_owned();
        let root = self.root();
        let pack = move |to: ChannelWriter| archive::pack_with_attributes(&source, &root, to);
        let (skipped, filter) = Box::pin(self.send_packed(directory, pack, err)).await?;
        report_skipped(&skipped, err)?;
        Ok(filter)
    }

    /// Writes files, each with its name and its metadata.
    pub async fn write_files(
        &self,
        files: Vec<(String, Metadata, Vec<u8>)>,
        err: &mut dyn Write,
    ) -> Result<(), CliError> {
        let root = self.root();
        let pack = move |to: ChannelWriter| {
            let mut writer = Writer::new(BufWriter::with_capacity(MAX_DATA, to));
            for (name, metadata, contents) in files {
                let path = format!("{root}/{name}").into_bytes();
                let entry = Entry { path, kind: Kind::File { size: contents.len() as u64 }, metadata };
                writer.append(&entry, &mut contents.as_slice())?;
            }
            writer.finish()?.flush()
        };
        Box::pin(self.send_packed(Path::new("the files"), pack, err)).await
    }

    /// Extracts the archive of a local directory that `pack` writes on a blocking thread.
    async fn send_packed<T: Send + 'static>(
        &self,
        directory: &Path,
        pack: impl FnOnce(ChannelWriter) -> io::Result<T> + Send + 'static,
        err: &mut dyn Write,
    ) -> Result<T, CliError> {
        let (sender, chunks) = chunk_channel();
        let produce = async {
            let packed = spawn_blocking(move || pack(ChannelWriter(sender))).await;
            packed.map_err(io::Error::other).flatten().map_err(|error| {
                let hint = match error.kind() {
                    io::ErrorKind::PermissionDenied => "run the command as a user who can read every file",
                    _ => "stop the programs that write to the directory, and run the command again",
                };
                let what = format!("failed to copy {}", directory.display());
                let because = error.to_string();
                ApiError::new(Reason::Invalid, what, because).hint(hint)
            })
        };
        self.send(chunks, produce, err).await
    }

    /// Copies a directory of a container, without the `excluded` paths inside it.
    pub async fn copy_remote(
        &self,
        source: &RemoteDirectory,
        excluded: Vec<PathBuf>,
        err: &mut dyn Write,
    ) -> Result<(), CliError> {
        let (sender, chunks) = chunk_channel();
        let root = self.root();
        let rename = move |from: ChannelReader| archive::rename_root(from, &root, ChannelWriter(sender), &excluded);
        self.send(chunks, source.read(self.client, inside(&source.path), rename), err).await.map(drop)
    }

    /// Extracts the archive that `produce` writes to `chunks`.
    pub async fn send<T>(
        &self,
        mut chunks: mpsc::Receiver<Bytes>,
        produce: impl Future<Output = Result<T, ApiError>>,
        err: &mut dyn Write,
    ) -> Result<T, CliError> {
        // The engine sets no owner on the directory into which it extracts, and refuses a symbolic link
        // that leads out of it. No link leads out of the root.
        let connect = self.destination.connect(StreamKind::Write { path: "/".to_owned() });
        let (mut input, mut responses) = self.client.connect(connect.clone()).await?;
        let mut meter = TransferMeter::start(&self.label);
        let stalled = || {
            let because = format!("the node has accepted no data for {} seconds", self.stall_timeout.as_secs());
            ApiError::new(Reason::Timeout, connect.failure_summary(), because).hint(REPEAT_HINT)
        };
        let upload = async {
            let forward = async {
                while let Some(chunk) = chunks.recv().await {
                    let length = chunk.len() as u64;
                    // A write fails only if the node has stopped reading, and its response tells why.
                    let _ = timeout(self.stall_timeout, input.send(Input::Data(chunk))).await.map_err(|_| stalled())?;
                    meter.advance(length, err)?;
                }
                Ok::<(), CliError>(())
            };
            let produce = async { produce.await.map_err(CliError::from) };
            let (produced, ()) = tokio::try_join!(produce, forward)?;
            // The node may already have responded to the archive's end marker.
            let _ = input.send(Input::End).await;
            Ok::<T, CliError>(produced)
        };
        let confirmation = async {
            match responses.next().await.transpose()? {
                Some(Response::End) => Ok(()),
                response => Err(CliError::from(unexpected(&connect, &response))),
            }
        };
        let (produced, ()) = tokio::try_join!(Box::pin(upload), confirmation)?;
        Ok(produced)
    }
}
