use std::time::Duration;

use async_trait::async_trait;
use quorate_proto::{
    codec,
    error::Reason,
    ids::RequestId,
    kv::{
        conditional_txn::{Branch, MAX_WITHIN},
        key::{Key, MAX_KEY},
        lease::MAX_LEASE_KEYS,
        query::{Page, Query, Read},
        range::KeyRange,
        txn::{Command, Document, MAX_TXN, Revision},
        watch::{WatchFrom, WatchSpec},
    },
    rpc::kv::MAX_LEASE,
};

use super::*;
use crate::backend::Deliveries;

/// A store that answers the same to whatever it is asked.
struct Same {
    query: Result<Page, Unread>,
    outcome: CommandOutcome,
    deliveries: Vec<Result<Bytes, Ended>>,
    lease: Option<Lease>,
    leases: Vec<LeaseId>,
}

impl Default for Same {
    fn default() -> Self {
        let (query, outcome) = (Ok(Page::default()), CommandOutcome::Granted);
        Self { query, outcome, deliveries: Vec::new(), lease: None, leases: Vec::new() }
    }
}

#[async_trait]
impl KeyValue for Same {
    async fn query(&self, _read: Read, _query: &Query) -> Result<Page, Unread> {
        self.query.clone()
    }

    async fn execute(&self, _command: Command) -> Result<CommandOutcome, Refusal> {
        Ok(self.outcome.clone())
    }

    async fn watch(&self, spec: WatchSpec) -> Result<(Revision, Deliveries), Ended> {
        match spec.from {
            WatchFrom::After(Revision(0)) => Err(Ended::Compacted { oldest: Revision(5) }),
            _ => Ok((Revision(9), stream::iter(self.deliveries.clone()).boxed())),
        }
    }

    async fn keep_alive(&self, _lease: LeaseId) -> Result<Option<Duration>, Refusal> {
        Ok(Some(Duration::from_secs(7)))
    }

    async fn lease(&self, _lease: LeaseId) -> Result<Option<Lease>, Refusal> {
        Ok(self.lease.clone())
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, Refusal> {
        Ok(self.leases.clone())
    }
}

async fn ask(store: &Same, request: StoreRequest) -> Vec<Answer> {
    match answers(store, request).await {
        Ok(answers) => answers.collect().await,
        Err(refusal) => vec![Answer::Refused(refusal)],
    }
}

fn query() -> StoreRequest {
    StoreRequest::Query { read: Read::Stale, query: Query::new(KeyRange::prefix("/kv/").unwrap()) }
}

fn watch(after: u64) -> StoreRequest {
    StoreRequest::Watch(WatchSpec::new(KeyRange::prefix("/kv/").unwrap(), WatchFrom::After(Revision(after))))
}

#[tokio::test]
async fn a_query_that_cannot_be_answered_says_which_of_three_reasons_it_is() {
    let answer = async |query| ask(&Same { query, ..Same::default() }, self::query()).await;
    let compacted = answer(Err(Unread::Compacted { oldest: Revision(5) })).await;
    assert_eq!(compacted, [Answer::Store(StoreAnswer::Compacted { oldest: Revision(5) })]);
    let (asked, at) = (Revision(9), Revision(5));
    let future = answer(Err(Unread::FutureRevision { asked, at })).await;
    assert_eq!(future, [Answer::Store(StoreAnswer::FutureRevision { asked, at })]);
    let refusal = Refusal::new(Reason::Unavailable, "nothing was read", "no quorum");
    assert_eq!(answer(Err(Unread::Refused(refusal.clone()))).await, [Answer::Refused(refusal)]);
}

#[tokio::test]
async fn a_transaction_that_has_found_too_much_for_an_answer_is_said_to_be_done() {
    let revision = Revision(7);
    let row =
        |key: Key, document| Row { key, created: revision, modified: revision, version: 1, lease: None, document };
    // What was there before: one that is as large as can be, and then only keys.
    let large = row(Key::new("kv", "b", None, "n").unwrap(), Some(Document(vec![b'x'; MAX_TXN - 100].into())));
    let longest = Key::new("kv", "b", None, &"n".repeat(MAX_KEY - 10)).unwrap();
    let found = async |others: usize| {
        let rows = std::iter::once(large.clone()).chain(std::iter::repeat_n(row(longest.clone(), None), others));
        let results = Some(rows.map(|row| OperationResult::Put(Some(row))).collect());
        let outcome = CommandOutcome::Branched(Branched { revision, succeeded: true, results });
        let command = Command::Branch { request: RequestId(1), branch: Branch::new() };
        let answers = ask(&Same { outcome, ..Same::default() }, StoreRequest::Execute(command)).await;
        assert!(codec::frame(&answers[0], cap::API).is_ok(), "it is answered");
        match &answers[..] {
            [Answer::Store(StoreAnswer::Outcome(CommandOutcome::Branched(branched)))] => branched.results.is_some(),
            other => panic!("{} answers", other.len()),
        }
    };
    assert_eq!([found(0).await, found(MAX_WITHIN).await], [true, false]);
}

#[tokio::test]
async fn a_watch_says_where_it_begins_and_how_it_ends() {
    let after = Revision(11);
    let end = Ended::Cancelled { after, because: "the node is stopping".to_owned() };
    let store = Same { deliveries: vec![Ok(Bytes::from_static(b"x")), Err(end)], ..Same::default() };
    let expected = [
        StoreAnswer::Watching(Revision(9)),
        StoreAnswer::Watched { bytes: Bytes::from_static(b"x"), more: false },
        StoreAnswer::Cancelled { after, because: "the node is stopping".to_owned() },
    ];
    assert_eq!(ask(&store, watch(9)).await, expected.map(Answer::Store));
    assert_eq!(ask(&store, watch(0)).await, [Answer::Store(StoreAnswer::Compacted { oldest: Revision(5) })]);
}

#[tokio::test]
async fn a_delivery_that_fits_no_frame_comes_in_pieces_that_do() {
    let whole: Bytes = (0..cap::APPEND).map(|at| (at % 251) as u8).collect();
    let store = Same { deliveries: vec![Ok(whole.clone()), Ok(Bytes::from_static(b"next"))], ..Same::default() };
    let (mut joined, mut deliveries) = (Vec::new(), Vec::new());
    for answer in ask(&store, watch(9)).await {
        assert!(codec::frame(&answer, cap::API).is_ok());
        if let Answer::Store(StoreAnswer::Watched { bytes, more }) = answer {
            joined.extend_from_slice(&bytes);
            if !more {
                deliveries.push(std::mem::take(&mut joined));
            }
        }
    }
    assert_eq!(deliveries, [whole.to_vec(), b"next".to_vec()]);
}

#[tokio::test]
async fn a_lease_is_shown_without_what_is_the_clusters_and_says_if_there_is_more() {
    let id = LeaseId::new(7).unwrap();
    let lease = |keys| Some(Lease { id, ttl_seconds: 9, remaining_millis: 100, keys });
    let asked = async |keys| {
        let answers = ask(&Same { lease: lease(keys), ..Same::default() }, StoreRequest::TimeToLive(id)).await;
        match answers.as_slice() {
            [answer @ Answer::Store(StoreAnswer::Lease { lease: Some(lease), more })] => {
                assert!(codec::frame(answer, cap::API).is_ok());
                (lease.keys.len(), *more)
            }
            other => panic!("{other:?}"),
        }
    };
    let own = |number: u32| Key::new("kv", &"b".repeat(240), Some(&"n".repeat(240)), &format!("{number}")).unwrap();
    let event = Key::new("", "events", Some("default"), "e").unwrap();
    assert_eq!(asked(vec![event, own(1)]).await, (1, false));
    let (count, more) = asked((0..MAX_LEASE_KEYS).map(own).collect()).await;
    assert!(more && count > 1000, "{count}");
    let none = ask(&Same::default(), StoreRequest::TimeToLive(id)).await;
    assert_eq!(none, [Answer::Store(StoreAnswer::Lease { lease: None, more: false })]);
    let kept = ask(&Same::default(), StoreRequest::KeepAlive(id)).await;
    assert_eq!(kept, [Answer::Store(StoreAnswer::Kept(Some(7)))]);
}

#[tokio::test]
async fn leases_are_listed_without_the_clusters_and_as_many_as_an_answer_holds() {
    let asked = async |leases| {
        let answers = ask(&Same { leases, ..Same::default() }, StoreRequest::Leases).await;
        match answers.as_slice() {
            [answer @ Answer::Store(StoreAnswer::Leases { leases, more })] => {
                assert!(codec::frame(answer, cap::API).is_ok());
                (leases.len(), *more)
            }
            other => panic!("{other:?}"),
        }
    };
    let [own, clusters] = [MAX_LEASE, MAX_LEASE + 1].map(|number| LeaseId::new(number).unwrap());
    assert_eq!(asked(vec![own, clusters]).await, (1, false));
    let (count, more) = asked(vec![own; 1 << 18]).await;
    assert!(more && count > 100_000, "{count}");
}
