//! What clients are told that watch on a node that is cut off, and on the others.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::BoxStream};
use quorate_apiserver::Caller;
use quorate_proto::{
    error::{Reason, Refusal},
    kv::{
        key::Key,
        query::Read,
        range::KeyRange,
        txn::{Command, CommandOutcome, Document, Revision, Txn},
        watch::{WatchFrom, WatchSpec},
    },
    rpc::{
        Answer, Request, Selection, Shape,
        kv::{GROUP, PREFIX, StoreAnswer, StoreRequest},
    },
};
use tokio::time::timeout;

use super::{PATIENCE, Sim, run};

type Answers = BoxStream<'static, Answer>;

fn asked(sim: &Sim, node: &str, request: Request) -> Answers {
    sim.host(node).services().api.handle(Caller::User("sim".to_owned()), request)
}

async fn next(answers: &mut Answers) -> Answer {
    timeout(PATIENCE, answers.next()).await.expect("an answer in time").expect("an answer")
}

async fn put(sim: &Sim, name: &str) -> Revision {
    let txn = Txn::new().put(Key::new(GROUP, "sim", None, name).unwrap(), Document(name.to_owned().into()));
    let command = Command::Apply { request: sim.request_id(), txn };
    match sim.ask(Request::Store(StoreRequest::Execute(command))).await {
        Ok(Answer::Store(StoreAnswer::Outcome(CommandOutcome::Applied(revision)))) => revision,
        other => panic!("{other:?}"),
    }
}

fn keys(from: WatchFrom) -> Request {
    Request::Store(StoreRequest::Watch(WatchSpec::new(KeyRange::prefix(PREFIX).unwrap(), from)))
}

async fn watched(mut sim: Sim) {
    sim.nodes(3).await;
    let mut watch = asked(&sim, "n3", keys(WatchFrom::Now));
    assert!(matches!(next(&mut watch).await, Answer::Store(StoreAnswer::Watching(_))));
    let before = put(&sim, "before").await;
    assert!(matches!(next(&mut watch).await, Answer::Store(StoreAnswer::Watched { .. })));

    sim.cut("n3");
    let Answer::Store(StoreAnswer::Cancelled { after, .. }) = next(&mut watch).await else { panic!() };
    assert!(after >= before);
    let Answer::Refused(refusal) = next(&mut asked(&sim, "n3", keys(WatchFrom::After(after)))).await else { panic!() };
    assert_eq!(refusal.reason, Reason::Unavailable, "another node may begin it");

    put(&sim, "after").await;
    let mut watch = asked(&sim, "n1", keys(WatchFrom::After(after)));
    assert_eq!(next(&mut watch).await, Answer::Store(StoreAnswer::Watching(after)));
    assert!(matches!(next(&mut watch).await, Answer::Store(StoreAnswer::Watched { .. })));
}

#[test]
fn a_watch_of_keys_ends_on_a_node_that_is_cut_off_and_goes_on_on_another() {
    run(1, watched);
}

fn pods(read: Read, after: Option<Revision>) -> Request {
    let (kind, labels, fields) = ("pod".to_owned(), String::new(), String::new());
    let selection = Selection { kind, namespace: None, labels, fields, shape: Shape::Objects, read };
    Request::WatchFrom { selection, after }
}

/// Why a watch ends of which nothing is to be told.
async fn end(watch: &mut Answers) -> Refusal {
    loop {
        match next(watch).await {
            Answer::Bookmark(_) => {}
            Answer::Refused(refusal) => return refusal,
            other => panic!("{other:?}"),
        }
    }
}

async fn followed(mut sim: Sim) {
    sim.nodes(3).await;
    let mut newest = asked(&sim, "n3", pods(Read::Linearizable, None));
    let Answer::Bookmark(after) = next(&mut newest).await else { panic!() };
    let mut stale = asked(&sim, "n3", pods(Read::Stale, None));
    assert!(matches!(next(&mut stale).await, Answer::Bookmark(_)));

    sim.cut("n3");
    assert_eq!(end(&mut newest).await.reason, Reason::Unavailable);
    let again = pods(Read::Linearizable, Some(after));
    let refused = next(&mut asked(&sim, "n3", again.clone())).await;
    assert!(matches!(&refused, Answer::Refused(refusal) if refusal.reason == Reason::Unavailable), "{refused:?}");
    assert_eq!(next(&mut asked(&sim, "n1", again)).await, Answer::Bookmark(after));

    let goes_on = timeout(Duration::from_secs(60), end(&mut stale)).await;
    assert!(goes_on.is_err(), "it was to tell what this node has");
}

#[test]
fn a_watch_of_objects_ends_on_a_node_that_is_cut_off_unless_it_may_be_stale() {
    run(1, followed);
}
