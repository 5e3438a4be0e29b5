//! `quorate kv watch`: a watch that resumes on another node when its connection is lost.
//!
//! If the watch fails, the command prints the revision from which it can be resumed.
//!
//! Invariant: each revision is printed exactly once, completely and in order.

use std::time::Duration;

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
use tokio::time::{Instant, timeout};

use super::{parse_range, print};

const WATCH_FAILED: &str = "failed to start the watch";
const WATCH_ENDED: &str = "the watch ended";

/// Interval of progress notifications, in milliseconds. They advance an idle watch, which otherwise
/// could not resume after a compaction, and show that its node is alive.
const PROGRESS_INTERVAL_MILLIS: u64 = 1000;

/// The time without a message after which the watch is resumed, on another node if need be.
const SILENCE_LIMIT: Duration = Duration::from_secs(3);

/// Minimum time between the lines of `--progress`.
const PRINT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn run(session: &mut Session<'_>, arguments: KvWatch) -> Result<(), CliError> {
    let from = match arguments.revision {
        Some(first) => WatchFrom::After(Revision(first.saturating_sub(1))),
        None => WatchFrom::Now,
    };
    let spec = WatchSpec {
        no_puts: arguments.no_puts,
        no_deletes: arguments.no_deletes,
        previous: arguments.previous,
        ..WatchSpec::new(parse_range(&arguments.keys, WATCH_FAILED)?, from)
    };
    let mut watch = ResumableWatch::new(&session.client, spec);
    let mut print_at = Instant::now();
    loop {
        match watch.next().await {
            Ok(Delivery::Progress(_)) if !arguments.progress || Instant::now() < print_at => {}
            Ok(Delivery::Progress(revision)) => {
                print::progress(revision, arguments.output, session.console.out)?;
                print_at = Instant::now() + PRINT_INTERVAL;
            }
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
pub(super) struct ResumableWatch {
    client: Client,
    /// The request for the next connection. Its start revision advances with each delivery.
    spec: WatchSpec,
    responses: Option<ResponseStream>,
    /// The chunks of an incomplete delivery.
    buffer: BytesMut,
    /// Whether any node has accepted the watch.
    started: bool,
    backoff: ReconnectBackoff,
    /// Doubles after each silence, because a large delivery on a slow link looks the same.
    silence_limit: Duration,
}

impl ResumableWatch {
    pub(super) fn new(client: &Client, spec: WatchSpec) -> Self {
        let (client, backoff) = (client.clone(), client.backoff());
        let spec = WatchSpec { progress_millis: Some(PROGRESS_INTERVAL_MILLIS), ..spec };
        Self {
            client,
            spec,
            responses: None,
            buffer: BytesMut::new(),
            started: false,
            backoff,
            silence_limit: SILENCE_LIMIT,
        }
    }

    /// Waits for the next update or progress notification.
    ///
    /// # Errors
    /// Returns a permanent error at once, and a transient one if the cluster stays unreachable for
    /// too long.
    pub(super) async fn next(&mut self) -> Result<Delivery, ApiError> {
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
        let response = match &mut self.responses {
            Some(responses) => {
                let Ok(response) = timeout(self.silence_limit, responses.next()).await else {
                    let because = format!("the node sent nothing for {:?}", self.silence_limit);
                    self.silence_limit = self.silence_limit.saturating_mul(2);
                    return Err(ApiError::new(Reason::Timeout, WATCH_ENDED, because));
                };
                response
            }
            // The transport itself turns to another node if the first response is late.
            None => {
                let request = Request::Store(KvRequest::Watch(self.spec.clone()));
                self.responses.insert(self.client.stream(&request).await?).next().await
            }
        };
        let response = match response {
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
            KvResponse::Compacted { oldest } => Err(compacted_error(oldest, self.spec.from)),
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
            Delivery::Progress(revision) => {
                self.silence_limit = SILENCE_LIMIT;
                *revision
            }
        });
        Ok(Some(delivery))
    }
}

/// Builds the compaction error of a watch that was to start at `from`.
fn compacted_error(oldest: Revision, from: WatchFrom) -> ApiError {
    // After a recovery, and on a node of the last release, the changes of `oldest` are gone too.
    let is_oldest_refused = from == WatchFrom::After(Revision(oldest.0.saturating_sub(1)));
    let next = oldest.0.saturating_add(u64::from(is_oldest_refused));
    let last = next.saturating_sub(1);
    ApiError::new(Reason::Expired, WATCH_ENDED, format!("changes up to revision {last} are compacted")).hint(format!(
        "--revision {next} is the earliest that can be watched; `quorate kv get -o json` shows the current state"
    ))
}

#[cfg(test)]
mod tests {
    use quorate_client::testing::MockTransport;
    use quorate_proto::kv::range::KeyRange;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watch_resumes_soon_after_its_node_falls_silent() {
        let bytes = codec::encode(&Delivery::Progress(Revision(8)), MAX_DELIVERY).unwrap();
        let resumed = [KvResponse::WatchCreated(Revision(7)), KvResponse::WatchChunk { bytes, more: false }];
        let transport = MockTransport::new([Ok(resumed.map(Response::Store).to_vec())]);
        let spec = WatchSpec::new(KeyRange::prefix("/kv/").unwrap(), WatchFrom::After(Revision(7)));
        let mut watch = ResumableWatch::new(&transport.client(), spec.clone());
        watch.responses = Some(futures_util::stream::pending().boxed());
        let start = Instant::now();
        assert_eq!(watch.next().await, Ok(Delivery::Progress(Revision(8))));
        assert_eq!(start.elapsed().as_secs(), 3);
        let expected = WatchSpec { progress_millis: Some(1000), ..spec };
        assert_eq!(transport.requests(), [Request::Store(KvRequest::Watch(expected))]);
    }
}
