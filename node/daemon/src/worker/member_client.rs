//! The requests of a worker's agent to its member: status reports and service account tokens.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use quorate_agent::{IssuedToken, ReportError, Reporter, TokenSource};
use quorate_objects::{identity::token::Claims, kinds::PODS};
use quorate_offload::offload;
use quorate_peer::{self as peer, PeerTransport, StreamHeader, Upstream};
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::RequestId,
    rpc::{Request, Response, StatusUpdate},
};
use quorate_state::snapshots::Snapshots;
use quorate_worker_sync::protocol::TokenRequest;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::local_copy::LocalStorage;

const TOKENS_FILE: &str = "tokens";

/// Time that a request waits for a subscription, and then for the response.
const MEMBER_WAIT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Time after which a pod that got an earlier token tries again for a new one.
const TOKEN_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Time for which the request for a pod's first token is retried. It covers a change of member, which
/// would otherwise put the pod into the agent's exponential backoff.
const FIRST_TOKEN_TIMEOUT: Duration = Duration::from_secs(20);
const FIRST_TOKEN_RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) struct MemberClient {
    links: Arc<dyn PeerTransport>,
    upstream: Upstream,
    snapshots: Snapshots,
    storage: Option<Arc<dyn LocalStorage>>,
    /// The last token of each volume, with which its pod starts while no member is reachable.
    tokens: Mutex<BTreeMap<TokenRequest, String>>,
    clock: Arc<dyn Clock>,
}

impl MemberClient {
    pub(super) fn new(
        links: Arc<dyn PeerTransport>,
        upstream: Upstream,
        snapshots: Snapshots,
        storage: Option<Arc<dyn LocalStorage>>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let load = || -> io::Result<Vec<(TokenRequest, String)>> {
            let file = storage.as_ref().map(|storage| storage.load(TOKENS_FILE)).transpose()?.flatten();
            Ok(file.map(|file| serde_json::from_slice(&file)).transpose()?.unwrap_or_default())
        };
        let tokens = load().inspect_err(|error| tracing::warn!(%error, "failed to read the pods' earlier tokens"));
        Self { links, upstream, snapshots, storage, tokens: Mutex::new(tokens.into_iter().flatten().collect()), clock }
    }

    async fn call<Q: Serialize + Sync, A: DeserializeOwned>(
        &self,
        header: StreamHeader,
        request: &Q,
    ) -> Result<A, ApiError> {
        let unavailable = |because: String| ApiError::new(Reason::Unavailable, "failed to reach a member", because);
        let mut upstream = self.upstream.clone();
        let member =
            timeout(MEMBER_WAIT, async { *upstream.wait_for(Option::is_some).await.ok()? }).await.ok().flatten();
        let member = member.ok_or_else(|| unavailable("this worker is not connected to any member".to_owned()))?;
        tokio::select! {
            response = timeout(RESPONSE_TIMEOUT, peer::call(&*self.links, member, header, request, cap::API)) => match response {
                Ok(response) => response.map_err(|error| unavailable(chain(&error))),
                Err(_) => Err(unavailable(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()))),
            },
            () = async { drop(upstream.wait_for(|current| *current != Some(member)).await) } => {
                Err(unavailable("the connection to the member was lost".to_owned()))
            }
        }
    }

    /// Stores a token, and drops those of pods that are gone.
    fn remember(&self, request: TokenRequest, token: String) {
        let Some(storage) = &self.storage else { return };
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let saved = offload(|| {
            let mut tokens = self.tokens.lock();
            tokens.insert(request, token);
            tokens.retain(|of, _| {
                snapshot.find(&PODS, Some(&of.namespace), &of.pod).is_some_and(|pod| pod.object.uid() == of.uid)
            });
            storage.save(TOKENS_FILE, &serde_json::to_vec(&Vec::from_iter(&*tokens))?)
        });
        if let Err(error) = saved {
            tracing::warn!(error = %chain(&error), "failed to save a token; its pod cannot start without a member");
        }
    }
}

#[async_trait]
impl Reporter for MemberClient {
    async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError> {
        // A report is idempotent by its contents, so members ignore its ID.
        match self.call(StreamHeader::ApiRequest, &Request::Report { request: RequestId::default(), updates }).await {
            Ok(Response::Error(error)) | Err(error) => Err(ReportError(error.into())),
            Ok(_) => Ok(()),
        }
    }
}

#[async_trait]
impl TokenSource for MemberClient {
    async fn issue(&self, claims: Claims, expiration_seconds: u64) -> Result<IssuedToken, ApiError> {
        let Claims { audiences, binding, .. } = claims;
        let (pod, uid) = binding.pod.map(|pod| (pod.name, pod.uid)).unwrap_or_default();
        let request = TokenRequest { namespace: binding.namespace, pod, uid, audiences, expiration_seconds };
        let deadline = self.clock.now() + FIRST_TOKEN_TIMEOUT;
        loop {
            let unreachable = match self.call::<_, Result<String, ApiError>>(StreamHeader::PodToken, &request).await {
                Ok(issued) => {
                    let text = issued?;
                    self.remember(request, text.clone());
                    return Ok(IssuedToken { text, retry_at: None });
                }
                Err(unreachable) => unreachable,
            };
            let earlier = self.tokens.lock().get(&request).cloned();
            match earlier {
                Some(text) => return Ok(IssuedToken { text, retry_at: Some(self.clock.now() + TOKEN_RETRY_DELAY) }),
                None if self.clock.now() >= deadline => return Err(unreachable),
                None => tokio::time::sleep(FIRST_TOKEN_RETRY_DELAY).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use quorate_host::clock::SystemClock;
    use quorate_objects::{object::Object, snapshot::Snapshot};
    use quorate_peer::{ConnectionClass, LinkError, Reader, StreamPriority, Writer};
    use quorate_proto::{codec, ids::NodeId};
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;

    /// A member that is unreachable for the first two attempts.
    #[derive(Default)]
    struct FlakyMember(AtomicUsize);

    #[async_trait]
    impl PeerTransport for FlakyMember {
        async fn open(&self, to: NodeId, _: ConnectionClass, _: StreamPriority) -> Result<(Writer, Reader), LinkError> {
            if self.0.fetch_add(1, Relaxed) < 2 {
                return Err(LinkError::Unreachable { to, because: "it is restarting".to_owned() });
            }
            let response = codec::frame(&Ok::<_, ApiError>("token"), cap::API).unwrap();
            Ok((Box::new(tokio::io::sink()), Box::new(io::Cursor::new(response))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_token_is_retried_while_the_member_is_unreachable() {
        let ((_member, upstream), (_views, snapshots)) =
            (watch::channel(Some(NodeId(1))), watch::channel(Arc::default()));
        let (links, clock) = (Arc::new(FlakyMember::default()), Arc::new(SystemClock::start()));
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let claims = Claims::new(&Object::from_value(account).unwrap(), Vec::new(), &Snapshot::default());
        let issued = MemberClient::new(links, upstream, snapshots, None, clock).issue(claims, 3600).await.unwrap();
        assert_eq!((issued.text.as_str(), issued.retry_at), ("token", None));
    }
}
