//! Request buffering: receives an upload of unknown length whole, so that it gets a `Content-Length`.
//!
//! WSGI and CGI programs take a request without that header for an empty one. An upload that does
//! not fit into the budgets is therefore refused, and never streamed instead. The files have no
//! name, so nothing is left of them after a crash.

use std::{
    fs::{DirBuilder, File},
    io::{self, Write as _},
    mem,
    net::IpAddr,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{StatusCode, body::Body};
use nix::sys::statvfs::fstatvfs;
use quorate_offload::blocking;
use quorate_proto::{
    clock::Instant,
    error::chain,
    limits::{fair_share::FairShareLimiter, log_throttle::Throttle},
};
use thiserror::Error;
use tokio::time::timeout;

use crate::{
    body::{RequestBody, client::ClientBody, spooled::Spooled},
    client::limiter_key,
};

/// The number of bytes that an upload keeps in memory.
const BUFFER_SIZE: usize = 64 << 10;
/// The memory budget, in buffers. An upload that gets none goes straight to disk.
const MAX_BUFFERS: usize = 1024;
/// The unit in which disk space is reserved, in bytes.
const BLOCK_SIZE: u64 = 1 << 20;
/// Maximum size of all buffered [uploads](ingress.md#uploads). If the free disk space divided by {FREE_SPACE_DIVISOR}
/// is less, that applies. One client, and therefore one body, can use half of this space.
/// Manual: limits/ingress; value: {MAX_BLOCKS * BLOCK_SIZE:bytes}
///
/// The constant counts blocks.
const MAX_BLOCKS: usize = 8192;
/// Uploads get one part in this many of the free space, because the node's data is on the same disk.
const FREE_SPACE_DIVISOR: u64 = 4;
/// Maximum time for which a client may pause a buffered upload. For a streamed one, `proxy-read-timeout` applies.
/// Manual: limits/ingress
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// An upload that could not be buffered.
#[derive(Debug, Error)]
enum SpoolError {
    #[error("the body exceeds `proxy-body-size`")]
    OverLimit,
    #[error("the body exceeds {0} MiB, the most that is buffered for one request")]
    OverBudget(usize),
    #[error("the client has used its share of the disk space for uploads")]
    NoSpace,
    #[error("the client sent nothing for {} s", RECEIVE_TIMEOUT.as_secs())]
    Stalled,
    #[error("failed to receive the body")]
    Receive(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("failed to write to a temporary file")]
    Write(#[from] io::Error),
}

impl SpoolError {
    fn status(&self) -> StatusCode {
        match self {
            Self::OverLimit | Self::OverBudget(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoSpace | Self::Write(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Stalled => StatusCode::REQUEST_TIMEOUT,
            Self::Receive(_) => StatusCode::BAD_REQUEST,
        }
    }
}

/// The memory and the disk space for buffered uploads, which clients share fairly.
pub(crate) struct Spool {
    directory: PathBuf,
    buffers: FairShareLimiter,
    blocks: FairShareLimiter,
    /// The size of the largest file, in blocks.
    max_file_blocks: usize,
    warnings: Throttle,
    /// The origin of the times that `warnings` gets.
    created: tokio::time::Instant,
}

/// Wraps a body with its size limit. If `buffer` is set and the length is unknown, reads it whole.
pub(crate) async fn prepare(
    spool: &Spool,
    body: ClientBody,
    limit: u64,
    buffer: bool,
    client: IpAddr,
) -> Result<RequestBody, StatusCode> {
    let size = body.size_hint();
    if size.lower() > limit {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    if !buffer || size.exact().is_some() || body.is_end_stream() {
        return Ok(RequestBody::new(body, limit));
    }
    match Box::pin(spool.receive(body, limit, limiter_key(client))).await {
        Ok(spooled) => Ok(RequestBody::spooled(spooled)),
        Err(error) => {
            spool.log_refusal(client, &error);
            Err(error.status())
        }
    }
}

impl Spool {
    /// Creates a spool whose files are in `directory`, which is created when it is first needed.
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self::with_budgets(directory, MAX_BUFFERS, MAX_BLOCKS)
    }

    fn with_budgets(directory: PathBuf, buffers: usize, blocks: usize) -> Self {
        Self {
            directory,
            buffers: FairShareLimiter::new(buffers),
            blocks: FairShareLimiter::new(blocks),
            max_file_blocks: blocks / 2,
            warnings: Throttle::default(),
            created: tokio::time::Instant::now(),
        }
    }

    /// Reads a body to its end. Trailers are dropped, since a body with a length cannot have any.
    async fn receive<B>(&self, mut body: B, limit: u64, client: IpAddr) -> Result<Spooled, SpoolError>
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::error::Error + Send + Sync + 'static,
    {
        let mut spooled = Spooled::default();
        spooled.permits.extend(self.buffers.try_acquire(client));
        let capacity = if spooled.permits.is_empty() { 0 } else { BUFFER_SIZE };
        let mut buffer = Vec::new();
        loop {
            let Ok(frame) = timeout(RECEIVE_TIMEOUT, body.frame()).await else { return Err(SpoolError::Stalled) };
            let Some(frame) = frame else { break };
            let frame = frame.map_err(|error| SpoolError::Receive(Box::new(error)))?;
            let Ok(data) = frame.into_data() else { continue };
            let unwritten = buffer.len() + data.len();
            if spooled.file_length + unwritten as u64 > limit {
                return Err(SpoolError::OverLimit);
            }
            if unwritten <= capacity {
                buffer.extend_from_slice(&data);
            } else {
                self.append(&mut spooled, [Bytes::from(mem::take(&mut buffer)), data], client).await?;
            }
        }
        spooled.tail = Bytes::from(buffer);
        Ok(spooled)
    }

    /// Reserves disk space for `chunks`, and appends them to the body's file.
    async fn append(&self, spooled: &mut Spooled, chunks: [Bytes; 2], client: IpAddr) -> Result<(), SpoolError> {
        let length = spooled.file_length + chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        let needed = length.div_ceil(BLOCK_SIZE) as usize;
        if needed > self.max_file_blocks {
            return Err(SpoolError::OverBudget(self.max_file_blocks));
        }
        let reserved = spooled.file_length.div_ceil(BLOCK_SIZE) as usize;
        for _ in reserved..needed {
            spooled.permits.push(self.blocks.try_acquire(client).ok_or(SpoolError::NoSpace)?);
        }
        let usage = (needed > reserved)
            .then(|| DiskUsage { all: self.blocks.in_use() as u64, own: self.blocks.usage(&client).held as u64 });
        let file = match spooled.file.clone() {
            Some(file) => file,
            None => Arc::new(self.create_file().await?),
        };
        spooled.file = Some(Arc::clone(&file));
        blocking(move || Ok(write_chunks(&file, &chunks, usage))).await??;
        spooled.file_length = length;
        Ok(())
    }

    async fn create_file(&self) -> io::Result<File> {
        let directory = self.directory.clone();
        let create = move || -> io::Result<File> {
            // Not recursive, so that a data directory that has been removed does not come back.
            match DirBuilder::new().mode(0o700).create(&directory) {
                Err(error) if !directory.is_dir() => Err(error),
                _ => tempfile::tempfile_in(&directory),
            }
        };
        blocking(create).await
    }

    fn log_refusal(&self, client: IpAddr, error: &SpoolError) {
        let because = chain(error);
        let is_client_fault = matches!(error, SpoolError::OverLimit | SpoolError::Stalled | SpoolError::Receive(_));
        if is_client_fault || !self.warnings.allows(Instant(self.created.elapsed())) {
            tracing::debug!(%client, because, "failed to buffer an upload");
            return;
        }
        tracing::warn!(
            %client,
            because,
            directory = %self.directory.display(),
            "failed to buffer an upload. If the backend accepts chunked requests, set the annotation \
             `nginx.ingress.kubernetes.io/proxy-request-buffering` to `off`"
        );
    }
}

/// The blocks that are reserved.
#[derive(Clone, Copy)]
struct DiskUsage {
    all: u64,
    /// Those of the client that asks for more.
    own: u64,
}

impl DiskUsage {
    /// Returns whether the reservations fit on a disk with `free` unused blocks. As in the fixed
    /// budget, a client must leave as much to the others as it holds.
    fn fits(self, free: u64) -> bool {
        let budget = (free + self.all) / FREE_SPACE_DIVISOR;
        self.all + self.own <= budget
    }
}

/// Appends to a file. Checks the free space first if the reservations have grown to `usage`.
fn write_chunks(mut file: &File, chunks: &[Bytes], usage: Option<DiskUsage>) -> Result<(), SpoolError> {
    if let Some(usage) = usage {
        let disk = fstatvfs(file).map_err(io::Error::from)?;
        let free_bytes = u128::from(disk.blocks_available()) * u128::from(disk.fragment_size());
        if !usage.fits((free_bytes / u128::from(BLOCK_SIZE)) as u64) {
            return Err(SpoolError::NoSpace);
        }
    }
    for chunk in chunks {
        file.write_all(chunk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::stream;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    const ADA: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const BOB: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
    const BLOCK: usize = BLOCK_SIZE as usize;

    fn content(length: usize) -> Vec<u8> {
        (0..length).map(|index| (index % 251) as u8).collect()
    }

    async fn receive(spool: &Spool, length: usize, client: IpAddr) -> Result<Spooled, StatusCode> {
        let frame = |chunk: &[u8]| Ok::<_, !>(Frame::data(Bytes::copy_from_slice(chunk)));
        let frames: Vec<_> = content(length).chunks(10_000).map(frame).collect();
        spool.receive(StreamBody::new(stream::iter(frames)), u64::MAX, client).await.map_err(|error| error.status())
    }

    #[tokio::test]
    async fn body_is_read_back_unchanged_twice_and_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        for buffers in [0, 2] {
            let spool = Spool::with_budgets(directory.path().to_owned(), buffers, 8);
            for length in [0, 1, BUFFER_SIZE, BUFFER_SIZE + 1, BLOCK, BLOCK + 12_345] {
                let spooled = receive(&spool, length, ADA).await.unwrap();
                assert_eq!(spooled.file.is_some(), length > if buffers == 0 { 0 } else { BUFFER_SIZE });
                assert_eq!(directory.path().read_dir().unwrap().count(), 0);
                let first = RequestBody::spooled(spooled);
                let second = first.try_clone().unwrap();
                for body in [first, second] {
                    assert_eq!(body.size_hint().exact(), Some(length as u64));
                    let read = body.collect().await.unwrap().to_bytes();
                    assert!(read == content(length), "{length} bytes with {buffers} buffers");
                }
                assert_eq!(spool.buffers.in_use(), 0);
                assert_eq!(spool.blocks.in_use(), 0);
            }
        }
    }

    #[tokio::test]
    async fn one_client_cannot_use_up_the_disk_budget() {
        let spool = Spool::with_budgets(std::env::temp_dir(), 0, 4);
        assert_eq!(receive(&spool, 2 * BLOCK + 1, ADA).await.err(), Some(StatusCode::PAYLOAD_TOO_LARGE));
        let held = receive(&spool, 2 * BLOCK, ADA).await.unwrap();
        assert_eq!(receive(&spool, 1, ADA).await.err(), Some(StatusCode::SERVICE_UNAVAILABLE));
        assert!(receive(&spool, BLOCK, BOB).await.is_ok());
        drop(held);
        assert!(receive(&spool, 1, ADA).await.is_ok());
    }

    #[test]
    fn uploads_leave_most_of_a_small_disk_free() {
        assert!(DiskUsage { all: 100, own: 100 }.fits(700));
        assert!(!DiskUsage { all: 101, own: 101 }.fits(699));
        assert!(DiskUsage { all: 101, own: 1 }.fits(699));
    }

    #[tokio::test]
    async fn only_large_uploads_need_a_usable_directory() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::new(directory.path().join("data/spool"));
        assert!(receive(&spool, 10, ADA).await.is_ok());
        assert_eq!(receive(&spool, BLOCK, ADA).await.err(), Some(StatusCode::SERVICE_UNAVAILABLE));
        std::fs::create_dir(directory.path().join("data")).unwrap();
        assert!(receive(&spool, BLOCK, ADA).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_upload_times_out() {
        let spool = Spool::new(std::env::temp_dir());
        let body = StreamBody::new(stream::pending::<Result<Frame<Bytes>, !>>());
        assert!(matches!(spool.receive(body, u64::MAX, ADA).await, Err(SpoolError::Stalled)));
        assert_eq!(spool.buffers.in_use(), 0);
    }
}
