//! Tests of watches on partitioned and healthy nodes.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::BoxStream};
use quorate_apiserver::Caller;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::key::USER_PREFIX,
    kv::{
        key::Key,
        query::ReadConsistency,
        range::KeyRange,
        txn::{Command, CommandOutcome, Document, Revision, Txn},
        watch::{WatchFrom, WatchSpec},
    },
    rpc::{
        OutputFormat, Request, Response, Selection,
        kv::{GROUP, KvRequest, KvResponse},
    },
};
use tokio::time::timeout;

use super::{CONVERGENCE_TIMEOUT, Sim, run};

type Responses = BoxStream<'static, Response>;

fn request_on(sim: &Sim, node: &str, request: Request) -> Responses {
    sim.host(node).services().api.handle(Caller::local("sim"), request)
}

async fn next_response(responses: &mut Responses) -> Response {
    timeout(CONVERGENCE_TIMEOUT, responses.next())
        .await
        .expect("timed out waiting for a response")
        .expect("the response stream ended")
}

async fn put(sim: &Sim, name: &str) -> Revision {
    let txn = Txn::new().put(Key::new(GROUP, "sim", None, name).unwrap(), Document(name.to_owned().into()));
    let command = Command::Apply { request: sim.request_id(), txn };
    match sim.request(Request::Store(KvRequest::Execute(command))).await {
        Ok(Response::Store(KvResponse::Outcome(CommandOutcome::Applied(revision)))) => revision,
        other => panic!("{other:?}"),
    }
}

fn watch_keys(from: WatchFrom) -> Request {
    Request::Store(KvRequest::Watch(WatchSpec::new(KeyRange::prefix(USER_PREFIX).unwrap(), from)))
}

async fn check_key_watch(mut sim: Sim) {
    sim.bootstrap(3).await;
    let mut watch = request_on(&sim, "n3", watch_keys(WatchFrom::Now));
    assert!(matches!(next_response(&mut watch).await, Response::Store(KvResponse::WatchCreated(_))));
    let before = put(&sim, "before").await;
    assert!(matches!(next_response(&mut watch).await, Response::Store(KvResponse::WatchChunk { .. })));

    sim.cut("n3");
    let Response::Store(KvResponse::Cancelled { after, .. }) = next_response(&mut watch).await else { panic!() };
    assert!(after >= before);
    let Response::Error(error) = next_response(&mut request_on(&sim, "n3", watch_keys(WatchFrom::After(after)))).await
    else {
        panic!()
    };
    assert_eq!(error.reason, Reason::Unavailable, "the client may retry on another node");

    put(&sim, "after").await;
    let mut watch = request_on(&sim, "n1", watch_keys(WatchFrom::After(after)));
    assert_eq!(next_response(&mut watch).await, Response::Store(KvResponse::WatchCreated(after)));
    assert!(matches!(next_response(&mut watch).await, Response::Store(KvResponse::WatchChunk { .. })));
}

#[test]
fn key_watch_ends_on_partitioned_node_and_resumes_elsewhere() {
    run(1, check_key_watch);
}

fn watch_pods(read: ReadConsistency, after: Option<Revision>) -> Request {
    let (kind, labels, fields) = ("pod".to_owned(), String::new(), String::new());
    let selection = Selection { kind, namespace: None, labels, fields, format: OutputFormat::Objects, read };
    Request::WatchFrom { selection, after }
}

/// Returns the error that ends a watch. Only bookmarks may precede it.
async fn final_error(watch: &mut Responses) -> ApiError {
    loop {
        match next_response(watch).await {
            Response::Bookmark(_) => {}
            Response::Error(error) => return error,
            other => panic!("{other:?}"),
        }
    }
}

async fn check_object_watch(mut sim: Sim) {
    sim.bootstrap(3).await;
    let mut newest = request_on(&sim, "n3", watch_pods(ReadConsistency::Linearizable, None));
    let Response::Bookmark(after) = next_response(&mut newest).await else { panic!() };
    let mut stale = request_on(&sim, "n3", watch_pods(ReadConsistency::Stale, None));
    assert!(matches!(next_response(&mut stale).await, Response::Bookmark(_)));

    sim.cut("n3");
    assert_eq!(final_error(&mut newest).await.reason, Reason::Unavailable);
    let again = watch_pods(ReadConsistency::Linearizable, Some(after));
    let refused = next_response(&mut request_on(&sim, "n3", again.clone())).await;
    assert!(matches!(&refused, Response::Error(error) if error.reason == Reason::Unavailable), "{refused:?}");
    assert_eq!(next_response(&mut request_on(&sim, "n1", again)).await, Response::Bookmark(after));

    let stale_end = timeout(Duration::from_secs(60), final_error(&mut stale)).await;
    assert!(stale_end.is_err(), "a stale watch must keep serving local state");
}

#[test]
fn object_watch_ends_on_partitioned_node_unless_stale() {
    run(1, check_object_watch);
}
