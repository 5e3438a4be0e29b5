//! Server side of the join protocol: applies rate limits, reads one request and passes it to
//! [`JoinAdmission`].
//!
//! Invariant: an unauthenticated peer costs at most one frame of memory, ten seconds, and its share
//! of the connections and attempts.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason},
    ids::NodeId,
    limits::fair_share::FairShareLimiter,
};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::{JoinAdmission, JoinAttempt, JoinFrame, JoinResponse, errors, exporter, rejoin::RejoinAttempt};
use crate::{
    close_reason::CloseReason,
    quic::{
        frame,
        rate_limit::{JoinRateLimiter, MAX_JOIN_CONNECTIONS, MAX_JOIN_CONNECTIONS_PER_ADDRESS, MAX_PENDING_JOINS},
        stream::Stream,
    },
};

/// Timeout for a join, including the decision.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for delivering the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Acceptor {
    admission: Arc<dyn JoinAdmission>,
    clock: Arc<dyn Clock>,
    connections: FairShareLimiter,
    failures: Mutex<JoinRateLimiter>,
    pending: FairShareLimiter,
}

impl Acceptor {
    pub(crate) fn new(admission: Arc<dyn JoinAdmission>, clock: Arc<dyn Clock>) -> Self {
        Self {
            admission,
            clock,
            connections: FairShareLimiter::new(MAX_JOIN_CONNECTIONS)
                .with_max_per_address(MAX_JOIN_CONNECTIONS_PER_ADDRESS),
            failures: Mutex::default(),
            pending: FairShareLimiter::new(MAX_PENDING_JOINS),
        }
    }

    /// Serves one join attempt and closes the connection. `node` is the ID in the client's
    /// certificate, if it has one.
    pub(crate) async fn serve(&self, connection: &quinn::Connection, node: Option<NodeId>, source: SocketAddr) {
        let Some(_permit) = self.connections.try_acquire(source.ip()) else {
            return CloseReason::Busy.close(connection);
        };
        let Ok(Ok(streams)) = timeout(JOIN_TIMEOUT, connection.accept_bi()).await else {
            return CloseReason::Done.close(connection);
        };
        let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
        let response = match timeout(JOIN_TIMEOUT, self.decide(connection, &mut stream, node, source)).await {
            Ok(Ok(grant)) => JoinResponse::Granted(grant),
            Ok(Err(api_error)) => JoinResponse::Rejected(api_error),
            Err(_) => JoinResponse::Rejected(errors::timed_out()),
        };
        if let JoinResponse::Rejected(api_error) = &response {
            tracing::info!(%source, because = api_error.because, "rejected join request");
            // Count only failures that the client caused, not an outage or an overload of the cluster. A
            // removed or outdated node guesses nothing, and must not block the others behind its NAT.
            let exempt =
                [Reason::Unavailable, Reason::Timeout, Reason::TooManyRequests, Reason::NotFound, Reason::Conflict];
            if !exempt.contains(&api_error.reason) {
                self.failures.lock().record_failure(source.ip(), self.clock.now());
            }
        }
        let deliver = async {
            stream.write_frame(&response, cap::CONTROL).await?;
            stream.finish()?;
            // The client closes the connection once it has the response.
            connection.closed().await;
            Ok::<_, frame::FrameError>(())
        };
        if let Ok(Err(error)) = timeout(RESPONSE_TIMEOUT, deliver).await {
            tracing::debug!(%source, %error, "failed to send join response");
        }
        CloseReason::Done.close(connection);
    }

    async fn decide(
        &self,
        connection: &quinn::Connection,
        stream: &mut Stream,
        node: Option<NodeId>,
        source: SocketAddr,
    ) -> Result<super::JoinGrantParts, ApiError> {
        if !self.failures.lock().allows(source.ip(), self.clock.now()) {
            return Err(errors::too_many(
                "rate limit exceeded: 5 failed join attempts from this address within a minute",
            ));
        }
        let Some(_pending) = self.pending.try_acquire(source.ip()) else {
            return Err(errors::too_many("too many concurrent joins: the limit is 64"));
        };
        let join_frame = frame::expect(&mut stream.receive, cap::CONTROL).await.map_err(errors::malformed)?;
        let exporter = exporter(connection).ok_or_else(|| errors::malformed("no keying material"))?;
        let (request, proof) = match (join_frame, node) {
            (JoinFrame::V1 { request, proof }, None) => (request, proof),
            (JoinFrame::Replace(params), Some(node)) => {
                return self.admission.replace(RejoinAttempt { node, params, copy: None, source }).await;
            }
            (JoinFrame::ReplaceCopy(params, copy), Some(node)) => {
                return self.admission.replace(RejoinAttempt { node, params, copy: Some(copy), source }).await;
            }
            (JoinFrame::Renew(proof), _) => return self.admission.renew(proof.verify(&exporter, source)?).await,
            _ => {
                return Err(errors::malformed(
                    "a token join must not use a client certificate, and a rejoin requires one",
                ));
            }
        };
        let attempt = JoinAttempt { request, exporter, proof, source };
        attempt.params().map_err(errors::malformed)?;
        self.admission.admit(attempt).await
    }
}
