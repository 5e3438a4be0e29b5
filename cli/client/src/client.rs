//! Cluster client with idempotent retries.
//!
//! Every write carries a random request ID, and a retry resends the identical request. The write is
//! therefore applied at most once, unless the cluster has processed 65,536 other requests in
//! between. Retries stop at the request timeout.
//!
//! Invariant: an error states that nothing changed only if no response was lost and no attempt is
//! still in flight.

use std::{fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_mesh::quic::frame::{self, FrameError};
use quorate_objects::object::Object;
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason},
    ids::RequestId,
    kv::txn::Revision,
    limits::backoff::Backoff,
    random::Random,
    rpc::{
        Request, Response, Selection,
        streaming::{Connect, Input},
    },
};
use tokio::{
    io::AsyncWrite,
    time::{Instant, sleep, timeout, timeout_at},
};

pub use crate::error::VERSION_SKEW_HINT;
use crate::output::decode_object;

/// Initial retry delay. It doubles up to [`MAX_RETRY_DELAY`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum retry delay.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Hint for a request whose response was lost.
const UNKNOWN_OUTCOME_HINT: &str = "the outcome is unknown; it is safe to retry";

/// The clause with which a node of any release reports that one attempt had no effect.
const NO_EFFECT_CLAUSE: &str = "; nothing was changed";

/// The stream of responses to one request.
pub type ResponseStream = BoxStream<'static, Result<Response, ApiError>>;

/// Delivers requests to a cluster node.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Sends a request to any reachable node, and fails on its own if there is none. No node has
    /// the request until this returns.
    ///
    /// # Errors
    /// Returns `Unavailable` if no node is reachable. The stream yields `Timeout` if the connection
    /// is lost before the last response.
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError>;

    /// Sends a request to one node, preferably the last one that responded, and keeps the stream
    /// open for input. Does not fail over if that node is unresponsive, because the operation must
    /// not start twice.
    ///
    /// # Errors
    /// See [`Self::send`].
    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError>;

    /// Adds fallback endpoints. Returns the endpoint that responded last.
    fn add_endpoints(&self, endpoints: &[String]) -> Option<String>;
}

/// The client's sending half of a pod connection. Dropping it signals that the client disconnected.
pub struct InputSender(Box<dyn AsyncWrite + Send + Unpin>);

impl InputSender {
    /// Wraps the sending half of a stream.
    pub fn new(writer: impl AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(Box::new(writer))
    }

    /// Sends one input frame.
    ///
    /// # Errors
    /// Fails if the peer has stopped reading. The response stream still carries the pod's remaining
    /// output and exit status.
    pub async fn send(&mut self, input: Input) -> Result<(), FrameError> {
        frame::write(&mut self.0, &input, cap::CONTROL).await
    }
}

/// A client for the cluster API.
#[derive(Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    random: Arc<dyn Random>,
    request_timeout: Duration,
}

impl Client {
    /// Creates a client that retries each request until `request_timeout` has passed.
    pub fn new(transport: Arc<dyn Transport>, random: Arc<dyn Random>, request_timeout: Duration) -> Self {
        Self { transport, random, request_timeout }
    }

    /// Returns a client whose requests may take at least `timeout`.
    #[must_use]
    pub fn with_minimum_timeout(&self, timeout: Duration) -> Self {
        Self { request_timeout: self.request_timeout.max(timeout), ..self.clone() }
    }

    /// Generates the idempotency ID for a write request.
    pub fn request_id(&self) -> RequestId {
        self.random.request_id()
    }

    /// Sends a request that has a single response.
    ///
    /// # Errors
    /// Returns the server's error, or `Unavailable` if no node responded in time.
    pub async fn request(&self, request: Request) -> Result<Response, ApiError> {
        let responses = self.request_all(request.clone()).await?;
        responses.into_iter().next().ok_or_else(|| unexpected(&request, &Response::End))
    }

    /// Sends a request and collects its responses up to, but not including, `End`.
    ///
    /// # Errors
    /// See [`Self::request`].
    pub fn request_all(&self, request: Request) -> BoxFuture<'_, Result<Vec<Response>, ApiError>> {
        Box::pin(async move {
            let deadline = Instant::now() + self.request_timeout;
            let (mut backoff, mut last, mut lost) = (Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY), None, None);
            loop {
                let responses = match timeout_at(deadline, self.transport.send(&request)).await {
                    Ok(Ok(responses)) => responses,
                    // The transport has already exhausted its own retries.
                    Ok(Err(error)) => return Err(final_error(lost, error)),
                    Err(_) => return Err(final_error(lost, last.unwrap_or_else(|| self.timeout_error(&request)))),
                };
                let error = match timeout_at(deadline, collect_responses(&request, responses)).await {
                    Ok(Ok(responses)) => return Ok(responses),
                    Ok(Err(error)) if is_retryable(&error) => error,
                    Ok(Err(error)) => return Err(final_error(lost, error)),
                    Err(_) => {
                        return Err(
                            last.map_or_else(|| self.timeout_error(&request), |last| retry_timed_out(&request, last))
                        );
                    }
                };
                if Instant::now() + backoff.delay() >= deadline {
                    return Err(final_error(lost, error));
                }
                if error.reason == Reason::Timeout && request.is_mutating() {
                    lost = Some(error.clone());
                }
                last = Some(error);
                sleep(backoff.next_delay()).await;
            }
        })
    }

    /// Lists the selected objects, and returns them with the revision of the list.
    ///
    /// # Errors
    /// See [`Self::request`].
    pub async fn list(&self, selection: Selection) -> Result<(Revision, Vec<Object>), ApiError> {
        let request = Request::List(selection);
        let (mut at, mut all) = (Revision(0), Vec::new());
        for response in self.request_all(request.clone()).await? {
            let Response::Objects { revision, objects } = response else {
                return Err(unexpected(&request, &response));
            };
            at = revision;
            for document in &objects {
                all.push(decode_object(document)?);
            }
        }
        Ok((at, all))
    }

    fn timeout_error(&self, request: &Request) -> ApiError {
        let stale = match request {
            Request::Get { .. } | Request::List(_) | Request::Watch(_) => "; `quorate get --stale` works without one",
            _ => "",
        };
        let because = format!("no response within {:?}", self.request_timeout);
        ApiError::new(Reason::Timeout, "the request to the cluster timed out", because)
            .hint(format!("increase --request-timeout, or run `quorate status` to check for a leader{stale}"))
    }

    /// Adds fallback endpoints. Returns the endpoint that responded last.
    pub fn add_endpoints(&self, endpoints: &[String]) -> Option<String> {
        self.transport.add_endpoints(endpoints)
    }

    /// Returns the reconnect backoff for a streaming request, bounded by the request timeout.
    pub const fn backoff(&self) -> ReconnectBackoff {
        ReconnectBackoff {
            limit: self.request_timeout,
            failing_since: None,
            backoff: Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY),
        }
    }

    /// Starts a streaming request, such as a watch or a log, without retries. The stream yields any
    /// error that ends it early.
    ///
    /// # Errors
    /// See [`Transport::send`].
    pub fn stream<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, Result<ResponseStream, ApiError>> {
        Box::pin(async move {
            let responses = match timeout(self.request_timeout, self.transport.send(request)).await {
                Ok(responses) => responses?,
                Err(_) => return Err(self.timeout_error(request)),
            };
            let results = responses.map(|response| match response {
                Ok(Response::Error(error)) => Err(error),
                response => response,
            });
            Ok(results.boxed())
        })
    }

    /// Connects to a pod. The response stream ends with a terminal response or an error, including
    /// when the connection is lost.
    ///
    /// # Errors
    /// See [`Transport::connect`]. A failure to reach the pod is reported in the stream.
    pub fn connect(&self, connect: Connect) -> BoxFuture<'_, Result<(InputSender, ResponseStream), ApiError>> {
        Box::pin(async move {
            let what = format!("lost connection to pod/{}", connect.pod);
            let lost = move |because: String| {
                ApiError::new(Reason::Timeout, what.clone(), because)
                    .hint("the operation may still be running in the pod")
            };
            let ended = lost("the node closed the stream early".to_owned());
            let request = Request::Connect(connect);
            let (input_sender, responses) = match timeout(self.request_timeout, self.transport.connect(&request)).await
            {
                Ok(connected) => connected?,
                Err(_) => return Err(self.timeout_error(&request)),
            };
            let results = responses.map(move |response| match response {
                Ok(Response::Error(error)) => Err(error),
                Ok(response) => Ok(response),
                Err(error) => Err(lost(error.because)),
            });
            Ok((input_sender, results.chain(stream::iter([Err(ended)])).boxed()))
        })
    }
}

/// Exponential backoff for a streaming request, with a limit on the time without a response.
#[derive(Debug)]
pub struct ReconnectBackoff {
    limit: Duration,
    /// The time of the first failure since the last response.
    failing_since: Option<Instant>,
    backoff: Backoff,
}

impl ReconnectBackoff {
    /// Resets the backoff after a response.
    pub const fn reset(&mut self) {
        self.failing_since = None;
        self.backoff.reset();
    }

    /// Sleeps before the next attempt.
    ///
    /// # Errors
    /// Returns the last attempt's error if there has been no response for too long.
    pub async fn wait(&mut self, error: ApiError) -> Result<(), ApiError> {
        let lost = *self.failing_since.get_or_insert_with(Instant::now);
        if lost.elapsed() + self.backoff.delay() >= self.limit {
            return Err(error);
        }
        sleep(self.backoff.next_delay()).await;
        Ok(())
    }
}

/// Returns whether a retry may succeed: there was no quorum, or the response was lost.
pub const fn is_retryable(error: &ApiError) -> bool {
    matches!(error.reason, Reason::Unavailable | Reason::Timeout)
}

/// Builds the final error of a write. If an earlier response was `lost`, that attempt may have
/// succeeded even though the last one failed.
fn final_error(lost: Option<ApiError>, error: ApiError) -> ApiError {
    match lost {
        Some(lost) if matches!(error.reason, Reason::Unavailable | Reason::StorageFull) => {
            ApiError { because: format!("{}; on retry: {}", lost.because, attempt_cause(&error)), ..lost }
        }
        _ => error,
    }
}

/// Returns the cause of one failed attempt, for an error whose overall outcome is unknown.
///
/// The clause would contradict that outcome. Nodes of all releases send it as part of the cause, so
/// it is removed from the text. Whether to retry depends only on [`ApiError::reason`].
fn attempt_cause(error: &ApiError) -> String {
    error.because.replace(NO_EFFECT_CLAUSE, "")
}

/// Builds the error for a request that was sent but whose response is missing or incomplete.
pub(crate) fn response_lost(because: impl Into<String>) -> ApiError {
    ApiError::new(Reason::Timeout, "no response was received", because).hint(UNKNOWN_OUTCOME_HINT)
}

/// Builds the error for a timeout while a retry is in flight. The retry may still apply the write
/// that `last` reported as failed.
fn retry_timed_out(request: &Request, last: ApiError) -> ApiError {
    if !request.is_mutating() {
        return last;
    }
    let because = format!("{}; on retry: timed out waiting for a response", attempt_cause(&last));
    response_lost(because).hint(format!("{UNKNOWN_OUTCOME_HINT}. Run `quorate status` to check for a leader"))
}

/// Collects all responses except `End`. A list without `End` is incomplete.
async fn collect_responses(request: &Request, mut stream: ResponseStream) -> Result<Vec<Response>, ApiError> {
    let mut responses = Vec::new();
    while let Some(response) = stream.try_next().await? {
        match response {
            Response::Error(error) => return Err(error),
            Response::End => return Ok(responses),
            response => responses.push(response),
        }
    }
    if responses.is_empty() || matches!(request, Request::List(_)) {
        return Err(response_lost("the node closed the stream early"));
    }
    Ok(responses)
}

/// Builds the error for a response that does not match the request, which indicates version skew.
pub fn unexpected(request: &dyn Debug, response: &dyn Debug) -> ApiError {
    // Use only the variant names, because the contents may be large or secret.
    let name = |text: String| text.split([' ', '(', '{']).next().unwrap_or_default().to_owned();
    let because = format!("a node returned {} for {}", name(format!("{response:?}")), name(format!("{request:?}")));
    ApiError::new(Reason::Internal, "unexpected response", because).hint(VERSION_SKEW_HINT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MockTransport;

    fn lost() -> ApiError {
        ApiError::new(Reason::Timeout, "no response was received", "the connection closed")
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_lost_response_reuses_request_id() {
        let transport = MockTransport::new([Err(lost()), Err(lost()), Ok(vec![Response::Done])]);
        let client = transport.client();
        let request = Request::RevokeToken { request: client.request_id(), id: "k".to_owned() };
        assert_eq!(client.request(request.clone()).await, Ok(Response::Done));
        assert_eq!(transport.requests(), vec![request; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn write_with_lost_response_reports_unknown_outcome() {
        let no_quorum = ApiError::new(Reason::Unavailable, "failed to write to the store", "no quorum");
        let send_request = async |request| {
            let refused = vec![Ok(vec![Response::Error(no_quorum.clone())]); 50];
            MockTransport::new([Err(lost())].into_iter().chain(refused)).client().request(request).await.unwrap_err()
        };
        let error = send_request(Request::RevokeToken { request: RequestId(7), id: "k".to_owned() }).await;
        assert_eq!(error, ApiError { because: "the connection closed; on retry: no quorum".to_owned(), ..lost() });
        assert_eq!(send_request(Request::ListTokens).await, no_quorum, "a read has no unknown outcome");
    }

    #[test]
    fn unknown_outcome_never_claims_that_nothing_was_changed() {
        let refused = ApiError::new(Reason::Unavailable, "failed to write", "no leader; nothing was changed")
            .hint("nothing was changed; try again");
        let write = Request::RevokeToken { request: RequestId(7), id: "k".to_owned() };
        for error in [final_error(Some(response_lost("closed")), refused.clone()), retry_timed_out(&write, refused)] {
            let message = error.to_string();
            assert!(message.contains("no leader") && message.contains("the outcome is unknown"), "{message}");
            assert!(!message.contains("nothing was changed"), "{message}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_no_quorum_until_timeout_but_not_forbidden() {
        let forbidden = ApiError::new(Reason::Forbidden, "a", "b");
        let transport = MockTransport::new([Ok(vec![Response::Error(forbidden.clone())])]);
        assert_eq!(transport.client().request(Request::ListTokens).await, Err(forbidden));

        let no_quorum = ApiError::new(Reason::Unavailable, "a", "no leader");
        let transport = MockTransport::new(vec![Ok(vec![Response::Error(no_quorum.clone())]); 50]);
        assert_eq!(transport.client().request(Request::ListTokens).await, Err(no_quorum));
        assert!(transport.requests().len() > 3);
    }
}
