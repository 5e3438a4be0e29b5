//! The client through which the leader's autoscalers reach metrics adapters and `scale` subresources.
//!
//! It acts as the service account of Kubernetes' autoscaler, which adapters authorize through RBAC.
//!
//! Invariant: every request to an aggregated API server is limited in time and size, and waits only
//! for other requests to the same API group.

mod metrics;
mod scale;

use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::Full;
use hyper::{
    Method, Request, StatusCode,
    header::{ACCEPT, CONTENT_TYPE, HOST},
};
use parking_lot::Mutex;
use quorate_objects::{identity::service_account_user, snapshot::Snapshot};
use quorate_offload::{FairSlots, offload_if};
use quorate_policy::workload::autoscaler::{ObjectReference, RequestError, SERVICE_ACCOUNT, SERVICE_ACCOUNT_NAMESPACE};
use quorate_proto::{error::chain, random::Random};
use serde::{Deserialize, de::DeserializeOwned};
use url::form_urlencoded;

use crate::{
    access::authentication::service_account_groups,
    aggregation::{self, Delegation, USER_HEADER},
    backend::UserInfo,
    handlers::Api,
};

/// Time for a complete answer. It is less than the sampling interval, so the other metrics of an
/// autoscaler keep their pace.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an answer in MiB, which holds the values of about 15,000 pods.
const MAX_ANSWER_MIB: usize = 4;

/// Size of an answer from which it is parsed off the runtime's workers.
const LARGE_ANSWER: usize = 64 << 10;

/// Maximum number of a namespace's concurrent requests to one API group. It bounds the memory of their answers.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// Number of namespaces that can each send a request to a group, however slow the queries of the others are.
const REQUESTING_NAMESPACES: usize = 8;

/// Maximum length of another server's message in a condition or an event.
const MAX_DETAIL_CHARS: usize = 500;

/// Sends the requests of autoscalers.
pub struct AutoscalerClient {
    api: Api,
    random: Arc<dyn Random>,
    user: UserInfo,
    /// Limits the requests to each API group.
    permits: Mutex<BTreeMap<String, Arc<FairSlots>>>,
}

/// A discovery document.
#[derive(Deserialize)]
struct ResourceList {
    resources: Vec<DiscoveredResource>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DiscoveredResource {
    name: String,
    kind: String,
    namespaced: bool,
}

/// The body of an error response.
#[derive(Deserialize)]
struct Status {
    message: String,
}

impl AutoscalerClient {
    /// Creates a client that sends its requests through `api`.
    #[must_use]
    pub fn new(api: Api, random: Arc<dyn Random>) -> Self {
        let name = service_account_user(SERVICE_ACCOUNT_NAMESPACE, SERVICE_ACCOUNT);
        let user = UserInfo::new(name, service_account_groups(SERVICE_ACCOUNT_NAMESPACE));
        Self { api, random, user, permits: Mutex::default() }
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.api.access().snapshot()
    }

    /// Returns the delegated versions of a group, the preferred one first.
    fn delegations(&self, group: &str) -> Vec<Delegation> {
        let snapshot = self.snapshot();
        let mut delegations = aggregation::delegations(&snapshot, snapshot.kinds());
        delegations.retain(|delegation| delegation.group == group);
        delegations
    }

    /// Finds the aggregated API and the resource of an object's kind.
    async fn discover(&self, object: &ObjectReference) -> Result<(Delegation, DiscoveredResource), RequestError> {
        let unknown = || RequestError::UnknownKind { group: object.group().to_owned(), kind: object.kind.clone() };
        let version = object.api_version.rsplit('/').next().unwrap_or_default();
        let server = self.delegations(object.group()).into_iter().min_by_key(|server| server.version != version);
        let server = server.ok_or_else(unknown)?;
        let path = api_path(&server, &[]);
        let list: ResourceList = self.call(&object.namespace, &server, Method::GET, &path, Bytes::new()).await?;
        // Some subresources, such as `status`, have the kind of their resource.
        let resource = list.resources.into_iter().find(|found| found.kind == object.kind && !found.name.contains('/'));
        Ok((server, resource.ok_or_else(unknown)?))
    }

    /// Sends a request to an aggregated API server for an autoscaler in `namespace`, and parses the answer.
    async fn call<Answer: DeserializeOwned>(
        &self,
        namespace: &str,
        server: &Delegation,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Answer, RequestError> {
        let permits = self.permits_for(&server.group);
        // The wait is not part of the timeout, so that hanging requests cannot starve those behind them.
        let _permit = permits.acquire(namespace).await;
        let exchange = tokio::time::timeout(ANSWER_TIMEOUT, Box::pin(self.exchange(server, method, path, body)));
        let (status, answer) = exchange.await.map_err(|_| RequestError::Timeout(ANSWER_TIMEOUT.as_secs()))??;
        offload_if(answer.len() > LARGE_ANSWER, || parse_answer(status, &answer))
    }

    fn permits_for(&self, group: &str) -> Arc<FairSlots> {
        let mut permits = self.permits.lock();
        let create = || Arc::new(FairSlots::new(MAX_CONCURRENT_REQUESTS, REQUESTING_NAMESPACES));
        Arc::clone(permits.entry(group.to_owned()).or_insert_with(create))
    }

    async fn exchange(
        &self,
        server: &Delegation,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Vec<u8>), RequestError> {
        let destination = server.destination(&self.snapshot()).map_err(|error| unreachable(&error))?;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, destination.authority())
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .header(USER_HEADER, self.user.username.as_str());
        for group in &self.user.groups {
            request = request.header("x-remote-group", group.as_str());
        }
        let request = request.body(Full::new(body)).map_err(|error| unreachable(&error))?;
        let response = self.api.send(&destination, request).await.map_err(|error| unreachable(&error))?;
        let status = response.status();
        let mut chunks = response.into_body();
        let mut answer = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| unreachable(&error))?;
            if answer.len() + chunk.len() > MAX_ANSWER_MIB << 20 {
                return Err(RequestError::TooLarge(MAX_ANSWER_MIB));
            }
            answer.extend_from_slice(&chunk);
        }
        Ok((status, answer))
    }
}

fn parse_answer<Answer: DeserializeOwned>(status: StatusCode, answer: &[u8]) -> Result<Answer, RequestError> {
    if status.is_success() {
        return serde_json::from_slice(answer).map_err(|error| malformed(&error));
    }
    let detail = match serde_json::from_slice::<Status>(answer) {
        Ok(failure) => to_detail(&failure.message),
        // A proxy in front of the server answers in plain text.
        Err(_) => to_detail(&String::from_utf8_lossy(answer)),
    };
    Err(RequestError::Status { code: status.as_u16(), detail })
}

/// Returns the path of `segments` below a group version. Each segment stays one segment.
fn api_path(server: &Delegation, segments: &[&str]) -> String {
    let mut path = "/apis".to_owned();
    for segment in [server.group.as_str(), server.version.as_str()].iter().chain(segments) {
        let encoded: String = form_urlencoded::byte_serialize(segment.as_bytes()).collect();
        path.push('/');
        // Only a query may write a space as `+`.
        path.push_str(&encoded.replace('+', "%20"));
    }
    path
}

/// Reduces another server's text to one line of limited length.
fn to_detail(text: &str) -> String {
    let letters = text.trim().chars().take(MAX_DETAIL_CHARS);
    letters.map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

fn unreachable(error: &dyn Error) -> RequestError {
    RequestError::Unreachable(to_detail(&chain(error)))
}

fn malformed(error: &dyn Error) -> RequestError {
    RequestError::Malformed(to_detail(&chain(error)))
}

#[cfg(test)]
mod tests;
