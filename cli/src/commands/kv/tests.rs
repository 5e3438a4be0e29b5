//! What `quorate kv` prints and asks for, and how a watch goes on.

use bytes::Bytes;
use quorate_proto::{
    codec::{self, cap},
    error::{Reason, Refusal},
    kv::{
        conditional_txn::{Branch, Branched, Operation, OperationResult, Operator, Target},
        key::Key,
        lease::{Lease, LeaseId},
        query::{Page, Query, Read, Row, Select},
        range::KeyRange,
        txn::{Command, CommandOutcome, CommandRefusal, Document, Revision},
        watch::{Delivery, Event, Update, WatchFrom},
    },
    rpc::{
        Answer, Request,
        kv::{StoreAnswer, StoreRequest},
    },
};

use crate::{
    client::tests::Recorded,
    commands::tests::{asked, typed},
};

fn row(name: &str, value: &'static [u8]) -> Row {
    Row {
        key: Key::new("kv", "shop", None, name).unwrap(),
        created: Revision(2),
        modified: Revision(41),
        version: 3,
        lease: None,
        document: Some(Document(Bytes::from_static(value))),
    }
}

fn greeting() -> Row {
    row("greeting", b"hello")
}

fn told(answer: StoreAnswer) -> Result<Vec<Answer>, Refusal> {
    Ok(vec![Answer::Store(answer)])
}

fn page(rows: Vec<Row>, more: bool) -> Result<Vec<Answer>, Refusal> {
    let count = rows.len() as u64;
    told(StoreAnswer::Page(Page { revision: Revision(42), rows, more, count }))
}

fn branched(succeeded: bool, results: impl IntoIterator<Item = OperationResult>) -> Result<Vec<Answer>, Refusal> {
    decided(succeeded, Some(results.into_iter().collect()))
}

fn decided(succeeded: bool, results: Option<Vec<OperationResult>>) -> Result<Vec<Answer>, Refusal> {
    let branched = Branched { revision: Revision(43), succeeded, results };
    told(StoreAnswer::Outcome(CommandOutcome::Branched(branched)))
}

fn refused(refusal: CommandRefusal) -> Result<Vec<Answer>, Refusal> {
    told(StoreAnswer::Outcome(CommandOutcome::Refused(refusal)))
}

#[tokio::test(start_paused = true)]
async fn keys_are_shown_as_etcdctl_shows_them_or_as_a_table_or_as_json() {
    let mut config = row("config", b"first: 1\nsecond: 2\n");
    config.lease = LeaseId::new(0x1f);
    let some = || page(vec![config.clone(), greeting(), row("picture", b"\xff\xd8\xff")], false);
    let mut bare = greeting();
    bare.document = None;
    let counted = Page { revision: Revision(42), count: 3, ..Page::default() };
    insta::assert_snapshot!(
        [
            typed("quorate kv get /kv/shop/_/greeting", "", vec![page(vec![greeting()], false)]).await,
            typed("quorate kv get /kv/shop/ --prefix -o table", "", vec![some()]).await,
            typed("quorate kv get /kv/shop/ --prefix -o json", "", vec![some()]).await,
            typed("quorate kv get /kv/shop/_/a /kv/shop/_/h --keys-only", "", vec![page(vec![bare], false)]).await,
            typed(
                "quorate kv get /kv/shop/_/g --from-key --print-value-only",
                "",
                vec![page(vec![greeting(), row("here", b"and now")], false)]
            )
            .await,
            typed("quorate kv get /kv/ --prefix --count-only", "", vec![told(StoreAnswer::Page(counted))]).await,
            typed("quorate kv get /kv/shop/_/nothing", "", vec![page(Vec::new(), false)]).await,
            typed(
                "quorate kv get /kv/shop/_/greeting --rev 7",
                "",
                vec![told(StoreAnswer::Compacted { oldest: Revision(9) })]
            )
            .await,
            typed("quorate kv get greeting", "", Vec::new()).await,
            typed("quorate kv get /core/pods/default/web", "", Vec::new()).await,
            typed("quorate kv get /kv --prefix", "", Vec::new()).await,
        ]
        .join("\n")
    );
    let alone = typed("quorate kv get /kv/shop/_/greeting -o value", "", vec![page(vec![greeting()], false)]).await;
    assert_eq!(alone, "$ quorate kv get /kv/shop/_/greeting -o value\nhello", "nothing is added to a value");
}

#[tokio::test(start_paused = true)]
async fn what_takes_several_pages_is_of_one_revision() {
    let recorded = Recorded::new([page(vec![row("a", b"1"), row("b", b"2")], true), page(vec![row("c", b"3")], true)]);
    let printed = asked(&recorded, "quorate kv get /kv/shop/ --prefix --limit 3 --stale --keys-only", "").await;
    let [Request::Store(StoreRequest::Query { read: first, .. }), Request::Store(StoreRequest::Query { read, query })] =
        &recorded.requests()[..]
    else {
        panic!("{printed}")
    };
    assert_eq!((first, read), (&Read::Stale, &Read::AtLeast(Revision(42))));
    assert_eq!((query.at, query.limit, query.range.from()), (Some(Revision(42)), 1, "/kv/shop/_/b\0"));
}

#[tokio::test(start_paused = true)]
async fn keys_are_written_and_deleted_and_say_at_which_revision() {
    let put = |before| branched(true, Some(OperationResult::Put(before)));
    let deleted = |count, previous| branched(true, Some(OperationResult::Deleted { count, previous }));
    insta::assert_snapshot!(
        [
            typed("quorate kv put /kv/shop/_/greeting hello", "", vec![put(None)]).await,
            typed("quorate kv put /kv/shop/_/greeting - --previous", "hi", vec![put(Some(greeting()))]).await,
            typed("quorate kv put /kv/shop/_/new 1 --previous", "", vec![put(None)]).await,
            typed("quorate kv put /kv/shop/_/large 1 --previous", "", vec![decided(true, None)]).await,
            typed("quorate kv put /kv/shop/_/greeting hi --if-revision 40", "", vec![branched(false, None)]).await,
            typed(
                "quorate kv put /kv/shop/_/greeting hi --lease 1f",
                "",
                vec![refused(CommandRefusal::NoSuchLease(LeaseId::new(0x1f).unwrap()))]
            )
            .await,
            typed("quorate kv put /kv/shop/_/greeting --file /nowhere/greeting", "", Vec::new()).await,
            typed("quorate kv del /kv/shop/_/greeting --prev-kv", "", vec![deleted(1, vec![greeting()])]).await,
            typed("quorate kv delete /kv/shop/ --prefix", "", vec![deleted(3, Vec::new())]).await,
            typed("quorate kv delete /kv/shop/_/greeting", "", vec![deleted(0, Vec::new())]).await,
            typed("quorate kv delete /kv/ --prefix", "", vec![refused(CommandRefusal::TooManyDeleted)]).await,
            typed(
                "quorate kv compact 40",
                "",
                vec![told(StoreAnswer::Outcome(CommandOutcome::Compacted(Revision(40))))]
            )
            .await,
            typed(
                "quorate kv compact 50",
                "",
                vec![refused(CommandRefusal::FutureRevision { asked: Revision(50), at: Revision(43) })]
            )
            .await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn a_value_is_stored_byte_for_byte_and_not_beyond_its_limit() {
    let recorded = Recorded::new([branched(true, Some(OperationResult::Put(None)))]);
    asked(&recorded, "quorate kv put /kv/shop/_/greeting - --lease 1f --if-revision 0", "hi\n").await;
    let [Request::Store(StoreRequest::Execute(Command::Branch { branch, .. }))] = &recorded.requests()[..] else {
        panic!("something else was asked")
    };
    let [Operation::Put { document, lease, .. }] = &branch.then[..] else { panic!() };
    assert_eq!((&document.0[..], *lease), (&b"hi\n"[..], LeaseId::new(0x1f)));
    assert_eq!(branch.compares.len(), 1);
    let refused = typed("quorate kv put /kv/shop/_/greeting -", &"x".repeat(2 << 20), Vec::new()).await;
    assert!(refused.contains("standard input is larger than the limit of 1572864 bytes"), "{refused}");
}

/// Claims a key, tells of others, and greets or counts; if the key is taken, clears all.
const CLAIM: &str = r#"version("/kv/shop/_/new") = "0"

put /kv/shop/_/new 1
get /kv/shop/ --prefix
txn
value("/kv/shop/_/greeting") != "hello"

put /kv/shop/_/greeting hello

get /kv/shop/ --prefix --count-only


del /kv/shop/ --prefix --prev-kv
"#;

#[tokio::test(start_paused = true)]
async fn a_transaction_says_which_way_it_went_and_what_came_of_it() {
    let found = |rows, count, more| OperationResult::Found(Page { revision: Revision(42), rows, more, count });
    let within = OperationResult::Branch { succeeded: false, results: vec![found(Vec::new(), 2, false)] };
    let done = [OperationResult::Put(None), found(vec![greeting()], 1, true), within];
    let cleared = OperationResult::Deleted { count: 1, previous: vec![greeting()] };
    insta::assert_snapshot!(
        [
            typed("quorate kv txn", CLAIM, vec![branched(true, done)]).await,
            typed("quorate kv txn", CLAIM, vec![branched(false, [cleared])]).await,
            typed("quorate kv txn", CLAIM, vec![decided(true, None)]).await,
            typed("quorate kv txn", "", Vec::new()).await,
            typed("quorate kv txn", "put /kv/shop/_/new 1\n", Vec::new()).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn what_was_there_before_is_said_to_be_too_large_if_it_is_not_told() {
    for verb in ["put /kv/shop/_/greeting hi", "delete /kv/shop/_/greeting"] {
        let said = typed(&format!("quorate kv {verb} --prev-kv"), "", vec![decided(true, None)]).await;
        assert!(said.contains("at revision 43") && said.contains("this was too large to be told"), "{said}");
    }
    let without = OperationResult::Put(Some(Row { document: None, ..greeting() }));
    let said = typed("quorate kv put /kv/shop/_/greeting hi --prev-kv", "", vec![branched(true, [without])]).await;
    assert!(said.ends_with("[stderr] note: what came of this was too large to be told\n"), "{said}");
    let some = OperationResult::Deleted { count: 3, previous: vec![greeting()] };
    let said = typed("quorate kv delete /kv/shop/ --prefix --prev-kv", "", vec![branched(true, [some])]).await;
    assert!(said.ends_with("hello\n[stderr] note: 2 more were too large to be told\n"), "{said}");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_written_as_for_etcdctl() {
    let text = r#"ver("/kv/shop/_/a") = "1"
create("/kv/shop/_/a") != "2"
m("/kv/shop/_/a") < "3"
value("/kv/shop/_/a") > "say \"hi\"\n"
lease("/kv/shop/_/a") = "1f"

put '/kv/shop/_/a' "two\nlines" --lease=1f
put /kv/shop/_/b {"json":1} --prev-kv

txn


get /kv/shop/ --prefix --keys-only --limit 5 --rev 7

del /kv/shop/_/a /kv/shop/_/c

"#;
    let key = |name: &str| Key::new("kv", "shop", None, name).unwrap();
    let document = |value: &'static [u8]| Document(Bytes::from_static(value));
    let put =
        |name, value, lease, previous| Operation::Put { key: key(name), document: document(value), lease, previous };
    let keys = Query::new(KeyRange::prefix("/kv/shop/").unwrap()).at(Revision(7)).limit(5).select(Select::Keys);
    let deletion = Operation::delete(KeyRange::between("/kv/shop/_/a", "/kv/shop/_/c").unwrap());
    let expected = Branch::new()
        .when(&key("a"), Operator::Equal, Target::Version(1))
        .when(&key("a"), Operator::NotEqual, Target::Created(Revision(2)))
        .when(&key("a"), Operator::Less, Target::Modified(Revision(3)))
        .when(&key("a"), Operator::Greater, Target::Value(document(b"say \"hi\"\n")))
        .when(&key("a"), Operator::Equal, Target::Lease(LeaseId::new(0x1f)))
        .then(put("a", b"two\nlines", LeaseId::new(0x1f), false))
        .then(put("b", b"{\"json\":1}", None, true))
        .otherwise(Operation::Branch(Branch::new().otherwise(Operation::Query(keys))))
        .otherwise(deletion);
    let recorded = Recorded::new([branched(true, None)]);
    let printed = asked(&recorded, "quorate kv txn", text).await;
    let [Request::Store(StoreRequest::Execute(Command::Branch { branch, .. }))] = &recorded.requests()[..] else {
        panic!("{printed}")
    };
    assert_eq!(branch, &expected);
}

#[tokio::test(start_paused = true)]
async fn a_line_that_makes_no_sense_is_named_with_what_was_expected() {
    let deep = "\ntxn\n".repeat(8);
    for (text, line, because) in [
        ("mod(/kv/shop/_/a) = 0", 1, "a compare was expected, such as mod(\"KEY\") = \"0\""),
        ("mod(\"a\") = \"0\"", 1, "a key is `/group/resource/namespace/name`, not `a`"),
        ("\nputt /kv/shop/_/a 1", 2, "unrecognized subcommand 'putt'"),
        ("\n\nput /kv/shop/_/a", 3, "the following required arguments were not provided: <VALUE>"),
        ("\nput /kv/shop/_/a 1 --ignore-lease", 2, "unexpected argument '--ignore-lease' found"),
        ("\nput /kv/shop/_/a \"1", 2, "a quote has no end"),
        ("\nget /core/ --prefix", 2, "the range of `/core/` up to `/core0` does not lie within `/kv/`"),
        ("\n\n\nget /kv/shop/_/a", 4, "nothing was expected behind the third part"),
        (deep.as_str(), 16, "branches are nested at most 8 deep"),
    ] {
        let printed = typed("quorate kv txn", text, Vec::new()).await;
        let error = format!("error: nothing was written: line {line} makes no sense\n  because: {because}");
        assert!(printed.contains(&error) && printed.ends_with("[exit code 2]\n"), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_beyond_a_limit_is_refused_with_the_limit_before_anybody_is_asked() {
    let many = format!("\n{}", "get /kv/shop/_/a\n".repeat(200));
    let twice = "\nput /kv/shop/_/a 1\nput /kv/shop/_/a 2\n";
    for (text, because) in [
        (many.as_str(), "a transaction of 200 operations is beyond the limit of 128"),
        (twice, "/kv/shop/_/a is written twice in one transaction"),
    ] {
        let printed = typed("quorate kv txn", text, Vec::new()).await;
        let error =
            format!("error: nothing was written\n  because: {because}\n  hint: divide it into several transactions");
        assert!(printed.contains(&error) && printed.ends_with("[exit code 2]\n"), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn leases_are_granted_kept_alive_shown_and_ended() {
    let id = LeaseId::new(0x1f).unwrap();
    let shown = Lease { id, ttl_seconds: 60, remaining_millis: 41_500, keys: vec![greeting().key] };
    let revoked = CommandOutcome::Revoked(Revision(44));
    insta::assert_snapshot!(
        [
            typed("quorate kv lease grant 60", "", vec![told(StoreAnswer::Outcome(CommandOutcome::Granted))]).await,
            typed("quorate kv lease keep-alive 1f --once", "", vec![told(StoreAnswer::Kept(Some(60)))]).await,
            typed(
                "quorate kv lease keep-alive 1f",
                "",
                vec![
                    told(StoreAnswer::Kept(Some(60))),
                    told(StoreAnswer::Kept(Some(60))),
                    told(StoreAnswer::Kept(None))
                ]
            )
            .await,
            typed("quorate kv lease show 1f", "", vec![told(StoreAnswer::Lease { lease: Some(shown), more: false })])
                .await,
            typed("quorate kv lease list", "", vec![told(StoreAnswer::Leases { leases: vec![id], more: false })]).await,
            typed("quorate kv lease revoke 1f", "", vec![told(StoreAnswer::Outcome(revoked))]).await,
        ]
        .join("\n")
    );
}

/// What a watch is told of a revision that put or deleted a key.
fn watched(revision: u64, now: Option<Row>) -> Answer {
    let event = Event { key: greeting().key, now, before: None };
    let update = Update { revision: Revision(revision), events: vec![event] };
    let bytes = codec::encode(&Delivery::Update(update), cap::APPEND).unwrap();
    Answer::Store(StoreAnswer::Watched { bytes, more: false })
}

fn watching(after: u64) -> Answer {
    Answer::Store(StoreAnswer::Watching(Revision(after)))
}

#[tokio::test(start_paused = true)]
async fn a_watch_goes_on_with_another_node_unless_what_it_missed_is_compacted() {
    let lost = || Err(Refusal::new(Reason::Timeout, "the answer did not arrive", "the connection was lost"));
    let stopping = StoreAnswer::Cancelled { after: Revision(45), because: "the store has stopped".to_owned() };
    let recorded = Recorded::new([
        Ok(vec![watching(42), watched(43, Some(greeting()))]),
        lost(),
        Ok(vec![watching(43), watched(44, None), Answer::Store(stopping)]),
        Ok(vec![Answer::Store(StoreAnswer::Compacted { oldest: Revision(90) })]),
    ]);
    insta::assert_snapshot!(asked(&recorded, "quorate kv watch /kv/shop/ --prefix", "").await);
    let from = recorded.requests().into_iter().map(|request| match request {
        Request::Store(StoreRequest::Watch(spec)) => spec.from,
        other => panic!("{other:?}"),
    });
    let after = |revision| WatchFrom::After(Revision(revision));
    assert_eq!(from.collect::<Vec<_>>(), [WatchFrom::Now, after(43), after(43), after(45)]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_comes_too_late_is_told_from_where_it_can_begin() {
    let recorded = Recorded::new([Ok(vec![Answer::Store(StoreAnswer::Compacted { oldest: Revision(57) })])]);
    let printed = asked(&recorded, "quorate kv watch /kv/shop/ --prefix --revision 57", "").await;
    // Revision 57 can still be read, so it would not do to say that what was before it is compacted.
    assert!(printed.contains("because: changes up to revision 57 are compacted\n  hint: --revision 58 "), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn a_watch_may_leave_out_puts_or_deletions() {
    for (flag, left_out) in [("--no-puts", (true, false)), ("--no-deletes", (false, true))] {
        let recorded = Recorded::new([Ok(vec![Answer::Store(StoreAnswer::Compacted { oldest: Revision(90) })])]);
        let printed = asked(&recorded, &format!("quorate kv watch /kv/shop/ --prefix {flag}"), "").await;
        let [Request::Store(StoreRequest::Watch(spec))] = &recorded.requests()[..] else { panic!("{printed}") };
        assert_eq!((spec.no_puts, spec.no_deletes), left_out);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_ends_says_from_where_another_can_go_on() {
    let Answer::Store(StoreAnswer::Watched { mut bytes, .. }) = watched(43, Some(greeting())) else { panic!() };
    let rest = bytes.split_off(9);
    let piece = |bytes, more| Answer::Store(StoreAnswer::Watched { bytes, more });
    let gone = Answer::Refused(Refusal::new(Reason::Forbidden, "the watch ended", "the user was removed"));
    let answers = vec![watching(6), piece(bytes, true), piece(rest, false), gone];
    let recorded = Recorded::new([Ok(answers)]);
    insta::assert_snapshot!(asked(&recorded, "quorate kv watch /kv/shop/_/greeting --revision 7 -o json", "").await);
    let [Request::Store(StoreRequest::Watch(spec))] = &recorded.requests()[..] else { panic!("asked again") };
    assert_eq!(spec.from, WatchFrom::After(Revision(6)));
}

#[tokio::test(start_paused = true)]
async fn a_quiet_watch_tells_how_far_it_has_come_if_it_is_asked_to() {
    let printed = async |flags: &str| {
        let bytes = codec::encode(&Delivery::Progress(Revision(50)), cap::API).unwrap();
        let gone = Answer::Refused(Refusal::new(Reason::Forbidden, "the watch ended", "the user was removed"));
        let answers = vec![watching(6), Answer::Store(StoreAnswer::Watched { bytes, more: false }), gone];
        let printed = typed(&format!("quorate kv watch /kv/shop/_/greeting{flags}"), "", vec![Ok(answers)]).await;
        printed.split_once('\n').unwrap().1.split_once("[stderr]").unwrap().0.to_owned()
    };
    assert_eq!(printed("").await, "");
    assert_eq!(printed(" --progress").await, "PROGRESS\n50\n\n");
    assert_eq!(printed(" --progress-notify -o json").await, "{\"events\":[],\"revision\":50}\n");
}
