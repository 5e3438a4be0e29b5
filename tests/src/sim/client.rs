//! API client for the simulated cluster.
//!
//! Invariant: every acknowledged write is recorded for the durability check. A request without a
//! response carries no guarantee.

use std::sync::Arc;

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quorate_apiserver::Caller;
use quorate_node::server::Services;
use quorate_objects::{
    kinds::{Kind, PODS},
    node_role::NodeRole,
    object::Object,
};
use quorate_peer as peer;
use quorate_policy::workload::rollout::undo_patch;
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason},
    kv::key::USER_PREFIX,
    kv::{
        key::Key,
        query::{Query, ReadConsistency},
        range::KeyRange,
        txn::Document,
    },
    random::Random as _,
    rpc::{
        ClusterStatus, Reference, Request, Response,
        kv::{KvRequest, KvResponse},
    },
};
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{CONVERGENCE_TIMEOUT, Sim, acknowledged, host::Host, render};

/// The key that a request modifies, and whether a fault was active when it was sent.
struct RequestInfo {
    key: Option<Key>,
    faulty: bool,
}

/// A background request whose response has not been awaited.
pub(super) struct PendingRequest {
    info: RequestInfo,
    response: oneshot::Receiver<Result<Response, ApiError>>,
}

impl Sim {
    /// Routes requests to this host while it is powered on, even if it is partitioned. Only
    /// members receive requests, because the simulator has no client connections to pass through.
    pub fn via(&mut self, name: &str) {
        self.via = Some(self.host(name).name().to_owned());
    }

    /// Sends a request as a user and returns the first response.
    ///
    /// # Errors
    /// If the request is rejected.
    pub async fn request(&self, request: Request) -> Result<Response, ApiError> {
        let (info, response) = self.begin(request);
        let response = response.await;
        self.record_response(info, &response);
        response
    }

    /// Cordons a node and tries once to evict each of its pods, like one round of `quorate drain`.
    ///
    /// # Errors
    /// Lists the pods that could not be evicted, with the reasons.
    pub async fn drain(&mut self, node: &str) -> Result<(), String> {
        // Assign the pods their indexes first.
        _ = self.pods();
        let patch = Document(json!({"spec": {"unschedulable": true}}).to_string().into());
        let object = Reference { kind: "node".to_owned(), namespace: None, name: node.to_owned() };
        let cordon = Request::Patch { request: self.request_id(), object, patch, dry_run: false };
        self.request(cordon).await.map_err(|error| format!("{error}\n"))?;
        let mut waiting = String::new();
        for stored in self.snapshot().list(&PODS) {
            let pod = &stored.object;
            if pod.text(&["spec", "nodeName"]) != Some(node) {
                continue;
            }
            let namespace = pod.namespace().map(str::to_owned);
            let object = Reference { kind: "pod".to_owned(), namespace, name: pod.name().to_owned() };
            let evict = Request::Evict { request: self.request_id(), object, grace_seconds: None, dry_run: false };
            if let Err(error) = self.request(evict).await {
                let shown = self.indexes.display_name(pod.uid()).unwrap_or_default();
                waiting.push_str(&format!("{shown} has to wait: {}\n", error.because));
            }
        }
        if waiting.is_empty() { Ok(()) } else { Err(waiting) }
    }

    /// Returns the patch that `quorate rollout undo` would apply.
    pub(super) fn undo_patch(&self, kind: &str, name: &str) -> Value {
        let snapshot = self.snapshot();
        let kind = Kind::from_name(kind).expect("unknown kind");
        let owner = &snapshot.find(kind, Some("default"), name).expect("workload not found").object;
        let revisions = render::revisions(&snapshot, owner);
        revisions.iter().rev().find_map(|(_, template)| undo_patch(owner, template)).expect("no earlier revision")
    }

    /// Renders all user keys and their values, using a linearizable read.
    ///
    /// # Panics
    /// If the response has an unexpected type.
    pub async fn keys(&self) -> String {
        let query = Query::new(KeyRange::prefix(USER_PREFIX).expect("valid key range"));
        let request = KvRequest::Query { read: ReadConsistency::Linearizable, query };
        let page = match self.request(Request::Store(request)).await {
            Ok(Response::Store(KvResponse::Page(page))) => page,
            Ok(response) => panic!("{response:?}"),
            Err(error) => return format!("{error}\n"),
        };
        let shown = page.rows.into_iter().map(|row| {
            let value = row.document.map(|document| document.0).unwrap_or_default();
            format!("{} is {}\n", row.key, String::from_utf8_lossy(&value))
        });
        shown.collect()
    }

    /// Sends a request in the background. [`Sim::await_pending`] waits for its response.
    pub fn request_in_background(&mut self, request: Request) {
        let (info, in_flight) = self.begin(request);
        let (sender, response) = oneshot::channel();
        self.tasks.spawn(async move { drop(sender.send(in_flight.await)) });
        self.pending.push(PendingRequest { info, response });
    }

    /// Waits for the responses to all background requests.
    pub async fn await_pending(&mut self) {
        for PendingRequest { info, response } in std::mem::take(&mut self.pending) {
            self.record_response(info, &response.await.expect("the request task sends a response"));
        }
    }

    /// Runs a CLI command and returns its output, with pod names replaced by their stable display
    /// names.
    ///
    /// # Panics
    /// If the command does not finish in time.
    pub async fn run_cli(&mut self, line: &str, input: &[u8]) -> String {
        // Assign pod indexes before the command deletes any pod, and again afterwards for new pods.
        _ = self.pods();
        let (services, faulty) = (self.entry_host().services().clone(), self.is_faulty());
        let (observed_tx, mut observed_rx) = mpsc::unbounded_channel();
        let handler = move |request: Request| {
            let (key, observed_tx) = (acknowledged::modified_key(&request), observed_tx.clone());
            let responses = match request {
                Request::Connect(_) => connect(services.clone(), request),
                _ => services.api.handle(user(), request),
            };
            let responses = responses.map(|response| match response {
                // Omit the "simulated" notice, which is redundant in a scenario.
                Response::Status(status) => Response::Status(ClusterStatus { simulated: false, ..status }),
                response => response,
            });
            responses.inspect(move |response| _ = observed_tx.send((key.clone(), response.clone()))).boxed()
        };
        let (clock, random) = (Arc::clone(&self.world.clock), Arc::clone(&self.world.random));
        let printed = timeout(
            CONVERGENCE_TIMEOUT,
            super::in_process::run_in_process(line, input, Box::new(handler), clock, random),
        )
        .await;
        let printed = printed.unwrap_or_else(|_| panic!("`{line}` timed out:\n{}", self.diagnostics()));
        while let Ok((key, response)) = observed_rx.try_recv() {
            let response = if let Response::Error(error) = response { Err(error) } else { Ok(response) };
            self.record_response(RequestInfo { key, faulty }, &response);
        }
        _ = self.pods();
        self.indexes.replace_names(&printed)
    }

    /// Returns the host that receives client requests.
    fn entry_host(&self) -> &Host {
        let via = self.via.as_deref().map(|name| self.host(name)).filter(|host| host.is_on());
        via.filter(|host| host.role() == NodeRole::Member).unwrap_or_else(|| self.any_member())
    }

    /// Returns whether a fault is active.
    fn is_faulty(&self) -> bool {
        self.world.network.is_faulty() || self.hosts.values().any(|host| !host.is_on())
    }

    fn begin(&self, request: Request) -> (RequestInfo, impl Future<Output = Result<Response, ApiError>> + use<>) {
        let api = self.entry_host().services().api.clone();
        let info = RequestInfo { key: acknowledged::modified_key(&request), faulty: self.is_faulty() };
        let response = async move {
            match api.handle(user(), request).next().await {
                Some(Response::Error(error)) => Err(error),
                Some(response) => Ok(response),
                None => Err(ApiError::new(
                    Reason::Timeout,
                    "the outcome of the request is unknown",
                    "the node stopped without responding",
                )),
            }
        };
        (info, response)
    }

    fn record_response(&self, info: RequestInfo, response: &Result<Response, ApiError>) {
        if info.faulty && info.key.is_some() {
            self.coverage.record_response(response);
        }
        self.acknowledged.record(info.key, response);
    }

    /// Applies an object, like `quorate apply`.
    ///
    /// # Errors
    /// If the object is rejected.
    pub async fn apply(&self, object: Value) -> Result<(), ApiError> {
        let object = Object::from_value(object).expect("valid object").to_document();
        let request = Request::Apply { request: self.world.random.request_id(), object, dry_run: false };
        self.request(request).await.map(drop)
    }

    /// Returns a new ID for a mutating request.
    #[must_use]
    pub fn request_id(&self) -> quorate_proto::ids::RequestId {
        self.world.random.request_id()
    }
}

fn user() -> Caller {
    Caller::local("sim")
}

/// Connects to a pod on a dedicated stream and collects all responses.
fn connect(services: Services, request: Request) -> BoxStream<'static, Response> {
    let responses = async move {
        let (near, far) = tokio::io::duplex(64 << 10);
        let (reader, writer) = tokio::io::split(far);
        let serve = services.serve_request(user(), None, Box::new(writer), Box::new(reader));
        // Keep the client side open, because closing it signals a disconnect.
        let (mut reader, mut writer) = tokio::io::split(near);
        let listen = async {
            peer::send(&mut writer, &request, cap::API).await.expect("the node accepts the request");
            let mut responses = Vec::new();
            while let Ok(response) = peer::receive::<Response>(&mut reader, cap::API).await {
                responses.push(response);
            }
            responses
        };
        let (_, responses) = tokio::join!(serve, listen);
        stream::iter(responses)
    };
    stream::once(responses).flatten().boxed()
}
