//! `quorate kv watch`: a watch that resumes on another node when its connection is lost.
//!
//! If the watch fails, the command prints the revision from which it can be resumed.
//!
//! Invariant: each revision is printed exactly once, completely and in order.

use bytes::BytesMut;
use futures_util::StreamExt as _;
use quorate_args::{KvWatch, WatchOutput};
use quorate_client::{
    client::{Client, ReconnectBackoff, ResponseStream, is_retryable, unexpected},
    error::CliError,
    output::decode_error,
    session::Session,
};
use quorate_proto::{
    codec,
    error::{ApiError, Reason, chain},
    kv::{
        txn::Revision,
        watch::{Delivery, WatchFrom, WatchSpec},
    },
    rpc::{
        Request, Response,
        kv::{KvRequest, KvResponse, MAX_DELIVERY},
    },
};

use super::{parse_range, print};

const WATCH_FAILED: &str = "failed to start the watch";
const WATCH_ENDED: &str = "the watch ended";

/// Interval of progress notifications, in milliseconds. They advance an idle watch, which otherwise
/// could not resume after a compaction.
const PROGRESS_INTERVAL_MILLIS: u64 = 60_000;

pub(super) async fn run(session: &mut Session<'_>, arguments: KvWatch) -> Result<(), CliError> {
    let from = match arguments.revision {
        Some(first) => WatchFrom::After(Revision(first.saturating_sub(1))),
        None => WatchFrom::Now,
    };
    let spec = WatchSpec {
        no_puts: arguments.no_puts,
        no_deletes: arguments.no_deletes,
        previous: arguments.previous,
        progress_millis: Some(PROGRESS_INTERVAL_MILLIS),
        ..WatchSpec::new(parse_range(&arguments.keys, WATCH_FAILED)?, from)
    };
    let mut watch = ResumableWatch::new(&session.client, spec);
    loop {
        match watch.next().await {
            Ok(Delivery::Progress(_)) if !arguments.progress => {}
            Ok(Delivery::Progress(revision)) => print::progress(revision, arguments.output, session.console.out)?,
            Ok(Delivery::Update(update)) => match arguments.output {
                WatchOutput::Plain => print::plain_update(&update, session.console.out)?,
                WatchOutput::Json => print::json_update(&update, session.console.out)?,
            },
            Err(error) => {
                if watch.started
                    && error.reason != Reason::Expired
                    && let WatchFrom::After(delivered) = watch.spec.from
                {
                    let (next, err) = (delivered.0.saturating_add(1), &mut *session.console.err);
                    writeln!(
                        err,
                        "All changes up to revision {delivered} were delivered: resume with --revision {next}"
                    )?;
                }
                return Err(error.into());
            }
        }
    }
}

/// A key watch that reconnects and resumes after transient errors.
struct ResumableWatch {
    client: Client,
    /// The request for the next connection. Its start revision advances with each delivery.
    spec: WatchSpec,
    responses: Option<ResponseStream>,
    /// The chunks of an incomplete delivery.
    buffer: BytesMut,
    /// Whether any node has accepted the watch.
    started: bool,
    backoff: ReconnectBackoff,
}

impl ResumableWatch {
    fn new(client: &Client, spec: WatchSpec) -> Self {
        let (client, backoff) = (client.clone(), client.backoff());
        Self { client, spec, responses: None, buffer: BytesMut::new(), started: false, backoff }
    }

    /// Waits for the next update or progress notification.
    ///
    /// # Errors
    /// Returns a permanent error at once, and a transient one if the cluster stays unreachable for
    /// too long.
    async fn next(&mut self) -> Result<Delivery, ApiError> {
        loop {
            match self.step().await {
                Ok(Some(delivery)) => return Ok(delivery),
                Ok(None) => {}
                Err(error) => {
                    self.responses = None;
                    self.buffer.clear();
                    if !is_retryable(&error) {
                        return Err(error);
                    }
                    self.backoff.wait(error).await?;
                }
            }
        }
    }

    /// Processes one response. Returns `None` if there is nothing to deliver yet.
    async fn step(&mut self) -> Result<Option<Delivery>, ApiError> {
        let responses = match &mut self.responses {
            Some(responses) => responses,
            None => {
                let request = Request::Store(KvRequest::Watch(self.spec.clone()));
                self.responses.insert(self.client.stream(&request).await?)
            }
        };
        let response = match responses.next().await {
            Some(Ok(Response::Store(response))) => response,
            Some(Ok(response)) => return Err(unexpected(&format_args!("Watch"), &response)),
            Some(Err(error)) => return Err(error),
            None => return Err(ApiError::new(Reason::Timeout, WATCH_ENDED, "the node closed the stream")),
        };
        match response {
            KvResponse::WatchCreated(after) => {
                self.started = true;
                self.backoff.reset();
                self.spec.from = WatchFrom::After(after);
                Ok(None)
            }
            KvResponse::WatchChunk { bytes, more } => {
                self.buffer.extend_from_slice(&bytes);
                if more && self.buffer.len() <= MAX_DELIVERY { Ok(None) } else { self.decode_delivery() }
            }
            KvResponse::Compacted { oldest } => Err(compacted_error(oldest)),
            KvResponse::Cancelled { after, because } => {
                self.spec.from = WatchFrom::After(after);
                Err(ApiError::new(Reason::Unavailable, WATCH_ENDED, because))
            }
            response => Err(unexpected(&format_args!("Watch"), &response)),
        }
    }

    /// Decodes the buffered delivery and advances the resume revision.
    fn decode_delivery(&mut self) -> Result<Option<Delivery>, ApiError> {
        let delivery: Delivery =
            codec::decode(&self.buffer.split(), MAX_DELIVERY).map_err(|error| decode_error(chain(&error)))?;
        self.spec.from = WatchFrom::After(match &delivery {
            Delivery::Update(update) => update.revision,
            Delivery::Progress(revision) => *revision,
        });
        Ok(Some(delivery))
    }
}

/// Builds the compaction error. The `oldest` revision is still readable, but its events are not.
fn compacted_error(oldest: Revision) -> ApiError {
    let next = oldest.0.saturating_add(1);
    ApiError::new(Reason::Expired, WATCH_ENDED, format!("changes up to revision {oldest} are compacted")).hint(format!(
        "--revision {next} is the earliest that can be watched; `quorate kv get -o json` shows the current state"
    ))
}
