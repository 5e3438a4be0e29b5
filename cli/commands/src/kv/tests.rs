//! Tests for the output and requests of `quorate kv`, and for watch resumption.

use bytes::Bytes;
use quorate_client::testing::MockTransport;
use quorate_proto::{
    codec::{self, cap},
    error::{ApiError, Reason},
    kv::{
        conditional_txn::{ConditionalTxn, ConditionalTxnResult, Operation, OperationResult, Operator, Target},
        key::Key,
        lease::{Lease, LeaseId},
        query::{Page, Query, ReadConsistency, Row, Select},
        range::KeyRange,
        txn::{Command, CommandOutcome, CommandRejection, Document, Revision},
        watch::{Delivery, Event, Update, WatchFrom},
    },
    rpc::{
        Request, Response,
        kv::{KvRequest, KvResponse},
    },
};

use crate::tests::{run_command, run_with_transport};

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

fn store_response(response: KvResponse) -> Result<Vec<Response>, ApiError> {
    Ok(vec![Response::Store(response)])
}

fn page(rows: Vec<Row>, more: bool) -> Result<Vec<Response>, ApiError> {
    let count = rows.len() as u64;
    store_response(KvResponse::Page(Page { revision: Revision(42), rows, more, count }))
}

fn txn_response(
    succeeded: bool,
    results: impl IntoIterator<Item = OperationResult>,
) -> Result<Vec<Response>, ApiError> {
    txn_response_with(succeeded, Some(results.into_iter().collect()))
}

fn txn_response_with(succeeded: bool, results: Option<Vec<OperationResult>>) -> Result<Vec<Response>, ApiError> {
    let branched = ConditionalTxnResult { revision: Revision(43), succeeded, results };
    store_response(KvResponse::Outcome(CommandOutcome::Conditional(branched)))
}

fn rejection(error: CommandRejection) -> Result<Vec<Response>, ApiError> {
    store_response(KvResponse::Outcome(CommandOutcome::Rejected(error)))
}

#[tokio::test(start_paused = true)]
async fn get_prints_plain_table_and_json_output() {
    let mut config = row("config", b"first: 1\nsecond: 2\n");
    config.lease = LeaseId::new(0x1f);
    let some = || page(vec![config.clone(), greeting(), row("picture", b"\xff\xd8\xff")], false);
    let mut bare = greeting();
    bare.document = None;
    let counted = Page { revision: Revision(42), count: 3, ..Page::default() };
    insta::assert_snapshot!(
        [
            run_command("quorate kv get /kv/shop/_/greeting", "", vec![page(vec![greeting()], false)]).await,
            run_command("quorate kv get /kv/shop/ --prefix -o table", "", vec![some()]).await,
            run_command("quorate kv get /kv/shop/ --prefix -o json", "", vec![some()]).await,
            run_command("quorate kv get /kv/shop/_/a /kv/shop/_/h --keys-only", "", vec![page(vec![bare], false)])
                .await,
            run_command(
                "quorate kv get /kv/shop/_/g --from-key --print-value-only",
                "",
                vec![page(vec![greeting(), row("here", b"and now")], false)]
            )
            .await,
            run_command(
                "quorate kv get /kv/ --prefix --count-only",
                "",
                vec![store_response(KvResponse::Page(counted))]
            )
            .await,
            run_command("quorate kv get /kv/shop/_/nothing", "", vec![page(Vec::new(), false)]).await,
            run_command(
                "quorate kv get /kv/shop/_/greeting --rev 7",
                "",
                vec![store_response(KvResponse::Compacted { oldest: Revision(9) })]
            )
            .await,
            run_command("quorate kv get greeting", "", Vec::new()).await,
            run_command("quorate kv get /core/pods/default/web", "", Vec::new()).await,
            run_command("quorate kv get /kv --prefix", "", Vec::new()).await,
        ]
        .join("\n")
    );
    let alone =
        run_command("quorate kv get /kv/shop/_/greeting -o value", "", vec![page(vec![greeting()], false)]).await;
    assert_eq!(alone, "$ quorate kv get /kv/shop/_/greeting -o value\nhello", "the value is printed verbatim");
}

#[tokio::test(start_paused = true)]
async fn paginated_get_reads_one_revision() {
    let transport =
        MockTransport::new([page(vec![row("a", b"1"), row("b", b"2")], true), page(vec![row("c", b"3")], true)]);
    let printed =
        run_with_transport(&transport, "quorate kv get /kv/shop/ --prefix --limit 3 --stale --keys-only", "").await;
    let [Request::Store(KvRequest::Query { read: first, .. }), Request::Store(KvRequest::Query { read, query })] =
        &transport.requests()[..]
    else {
        panic!("{printed}")
    };
    assert_eq!((first, read), (&ReadConsistency::Stale, &ReadConsistency::AtLeast(Revision(42))));
    assert_eq!((query.at, query.limit, query.range.from()), (Some(Revision(42)), 1, "/kv/shop/_/b\0"));
}

#[tokio::test(start_paused = true)]
async fn put_and_delete_print_the_revision() {
    let put = |before| txn_response(true, Some(OperationResult::Put(before)));
    let deleted = |count, previous| txn_response(true, Some(OperationResult::Deleted { count, previous }));
    insta::assert_snapshot!(
        [
            run_command("quorate kv put /kv/shop/_/greeting hello", "", vec![put(None)]).await,
            run_command("quorate kv put /kv/shop/_/greeting - --previous", "hi", vec![put(Some(greeting()))]).await,
            run_command("quorate kv put /kv/shop/_/new 1 --previous", "", vec![put(None)]).await,
            run_command("quorate kv put /kv/shop/_/large 1 --previous", "", vec![txn_response_with(true, None)]).await,
            run_command("quorate kv put /kv/shop/_/greeting hi --if-revision 40", "", vec![txn_response(false, None)])
                .await,
            run_command(
                "quorate kv put /kv/shop/_/greeting hi --lease 1f",
                "",
                vec![rejection(CommandRejection::NoSuchLease(LeaseId::new(0x1f).unwrap()))]
            )
            .await,
            run_command("quorate kv put /kv/shop/_/greeting --file /nowhere/greeting", "", Vec::new()).await,
            run_command("quorate kv del /kv/shop/_/greeting --prev-kv", "", vec![deleted(1, vec![greeting()])]).await,
            run_command("quorate kv delete /kv/shop/ --prefix", "", vec![deleted(3, Vec::new())]).await,
            run_command("quorate kv delete /kv/shop/_/greeting", "", vec![deleted(0, Vec::new())]).await,
            run_command("quorate kv delete /kv/ --prefix", "", vec![rejection(CommandRejection::TooManyDeleted)]).await,
            run_command(
                "quorate kv compact 40",
                "",
                vec![store_response(KvResponse::Outcome(CommandOutcome::Compacted(Revision(40))))]
            )
            .await,
            run_command(
                "quorate kv compact 50",
                "",
                vec![rejection(CommandRejection::FutureRevision { requested: Revision(50), current: Revision(43) })]
            )
            .await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn put_stores_value_verbatim_and_enforces_size_limit() {
    let transport = MockTransport::new([txn_response(true, Some(OperationResult::Put(None)))]);
    run_with_transport(&transport, "quorate kv put /kv/shop/_/greeting - --lease 1f --if-revision 0", "hi\n").await;
    let [Request::Store(KvRequest::Execute(Command::Conditional { branch, .. }))] = &transport.requests()[..] else {
        panic!("unexpected requests")
    };
    let [Operation::Put { document, lease, .. }] = &branch.then[..] else { panic!() };
    assert_eq!((&document.0[..], *lease), (&b"hi\n"[..], LeaseId::new(0x1f)));
    assert_eq!(branch.compares.len(), 1);
    let refused = run_command("quorate kv put /kv/shop/_/greeting -", &"x".repeat(2 << 20), Vec::new()).await;
    assert!(refused.contains("standard input exceeds the transaction size limit of 1572864 bytes"), "{refused}");
}

/// If the key is free, claims it, lists the prefix and runs a nested transaction. Otherwise deletes
/// the prefix.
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
async fn txn_prints_outcome_and_results() {
    let found = |rows, count, more| OperationResult::Found(Page { revision: Revision(42), rows, more, count });
    let within = OperationResult::Nested { succeeded: false, results: vec![found(Vec::new(), 2, false)] };
    let done = [OperationResult::Put(None), found(vec![greeting()], 1, true), within];
    let cleared = OperationResult::Deleted { count: 1, previous: vec![greeting()] };
    insta::assert_snapshot!(
        [
            run_command("quorate kv txn", CLAIM, vec![txn_response(true, done)]).await,
            run_command("quorate kv txn", CLAIM, vec![txn_response(false, [cleared])]).await,
            run_command("quorate kv txn", CLAIM, vec![txn_response_with(true, None)]).await,
            run_command("quorate kv txn", "", Vec::new()).await,
            run_command("quorate kv txn", "put /kv/shop/_/new 1\n", Vec::new()).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn oversized_previous_values_are_reported_as_omitted() {
    for verb in ["put /kv/shop/_/greeting hi", "delete /kv/shop/_/greeting"] {
        let output =
            run_command(&format!("quorate kv {verb} --prev-kv"), "", vec![txn_response_with(true, None)]).await;
        assert!(output.contains("at revision 43") && output.contains("the result was too large to return"), "{output}");
    }
    let without = OperationResult::Put(Some(Row { document: None, ..greeting() }));
    let output =
        run_command("quorate kv put /kv/shop/_/greeting hi --prev-kv", "", vec![txn_response(true, [without])]).await;
    assert!(output.ends_with("[stderr] note: the result was too large to return\n"), "{output}");
    let some = OperationResult::Deleted { count: 3, previous: vec![greeting()] };
    let output =
        run_command("quorate kv delete /kv/shop/ --prefix --prev-kv", "", vec![txn_response(true, [some])]).await;
    assert!(output.ends_with("hello\n[stderr] note: 2 more were too large to return\n"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn txn_parses_etcdctl_syntax() {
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
    let expected = ConditionalTxn::new()
        .when(&key("a"), Operator::Equal, Target::Version(1))
        .when(&key("a"), Operator::NotEqual, Target::Created(Revision(2)))
        .when(&key("a"), Operator::Less, Target::Modified(Revision(3)))
        .when(&key("a"), Operator::Greater, Target::Value(document(b"say \"hi\"\n")))
        .when(&key("a"), Operator::Equal, Target::Lease(LeaseId::new(0x1f)))
        .then(put("a", b"two\nlines", LeaseId::new(0x1f), false))
        .then(put("b", b"{\"json\":1}", None, true))
        .otherwise(Operation::Nested(ConditionalTxn::new().otherwise(Operation::Query(keys))))
        .otherwise(deletion);
    let transport = MockTransport::new([txn_response(true, None)]);
    let printed = run_with_transport(&transport, "quorate kv txn", text).await;
    let [Request::Store(KvRequest::Execute(Command::Conditional { branch, .. }))] = &transport.requests()[..] else {
        panic!("{printed}")
    };
    assert_eq!(branch, &expected);
}

#[tokio::test(start_paused = true)]
async fn txn_syntax_error_names_the_line() {
    let deep = "\ntxn\n".repeat(8);
    for (text, line, because) in [
        ("mod(/kv/shop/_/a) = 0", 1, "expected a comparison, such as mod(\"KEY\") = \"0\""),
        ("mod(\"a\") = \"0\"", 1, "invalid key `a`: expected `/group/resource/namespace/name`"),
        ("\nputt /kv/shop/_/a 1", 2, "unrecognized subcommand 'putt'"),
        ("\n\nput /kv/shop/_/a", 3, "the following required arguments were not provided: <VALUE>"),
        ("\nput /kv/shop/_/a 1 --ignore-lease", 2, "unexpected argument '--ignore-lease' found"),
        ("\nput /kv/shop/_/a \"1", 2, "unterminated quote"),
        ("\nget /core/ --prefix", 2, "range `/core/` up to `/core0` is not within the user keyspace `/kv/`"),
        ("\n\n\nget /kv/shop/_/a", 4, "unexpected input after the third section"),
        (deep.as_str(), 16, "transaction exceeds the maximum nesting depth of 8"),
    ] {
        let printed = run_command("quorate kv txn", text, Vec::new()).await;
        let error = format!("error: failed to write to the store: line {line} is invalid\n  because: {because}");
        assert!(printed.contains(&error) && printed.ends_with("[exit code 2]\n"), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn txn_over_a_limit_is_rejected_locally() {
    let many = format!("\n{}", "get /kv/shop/_/a\n".repeat(200));
    let twice = "\nput /kv/shop/_/a 1\nput /kv/shop/_/a 2\n";
    for (text, because) in [
        (many.as_str(), "transaction has 200 operations, exceeding the limit of 128"),
        (twice, "/kv/shop/_/a is written twice in one transaction"),
    ] {
        let printed = run_command("quorate kv txn", text, Vec::new()).await;
        let error = format!(
            "error: failed to write to the store\n  because: {because}\n  hint: split it into several transactions"
        );
        assert!(printed.contains(&error) && printed.ends_with("[exit code 2]\n"), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn lease_grant_keep_alive_show_list_and_revoke() {
    let id = LeaseId::new(0x1f).unwrap();
    let shown = Lease { id, ttl_seconds: 60, remaining_millis: 41_500, keys: vec![greeting().key] };
    let revoked = CommandOutcome::Revoked(Revision(44));
    insta::assert_snapshot!(
        [
            run_command(
                "quorate kv lease grant 60",
                "",
                vec![store_response(KvResponse::Outcome(CommandOutcome::Granted))]
            )
            .await,
            run_command(
                "quorate kv lease keep-alive 1f --once",
                "",
                vec![store_response(KvResponse::Renewed(Some(60)))]
            )
            .await,
            run_command(
                "quorate kv lease keep-alive 1f",
                "",
                vec![
                    store_response(KvResponse::Renewed(Some(60))),
                    store_response(KvResponse::Renewed(Some(60))),
                    store_response(KvResponse::Renewed(None))
                ]
            )
            .await,
            run_command(
                "quorate kv lease show 1f",
                "",
                vec![store_response(KvResponse::Lease { lease: Some(shown), more: false })]
            )
            .await,
            run_command(
                "quorate kv lease list",
                "",
                vec![store_response(KvResponse::Leases { leases: vec![id], more: false })]
            )
            .await,
            run_command("quorate kv lease revoke 1f", "", vec![store_response(KvResponse::Outcome(revoked))]).await,
        ]
        .join("\n")
    );
}

/// Returns the responses of a node that has no leader, for longer than any test runs.
fn no_leader() -> impl Iterator<Item = Result<Vec<Response>, ApiError>> {
    std::iter::repeat_n(Err(ApiError::new(Reason::Unavailable, "failed to renew", "there is no leader")), 1000)
}

#[tokio::test(start_paused = true)]
async fn keep_alive_ends_one_ttl_after_the_last_renewal() {
    let renewed = || store_response(KvResponse::Renewed(Some(9)));
    let responses = [renewed()].into_iter().chain(no_leader().take(4)).chain([renewed()]).chain(no_leader());
    let start = tokio::time::Instant::now();
    let printed = run_command("quorate kv lease keep-alive 1f", "", responses.collect()).await;
    assert_eq!(start.elapsed().as_secs(), 3 + 1 + 9, "{printed}");
    assert!(printed.contains("was not renewed for 9s: there is no leader"), "{printed}");
    assert!(printed.ends_with("[exit code 3]\n"), "{printed}");
}

/// Runs a shell script under a lock of one second, after one failed attempt to take it.
async fn run_locked(script: &str, later: impl Iterator<Item = Result<Vec<Response>, ApiError>>) -> String {
    let responses = [
        store_response(KvResponse::Outcome(CommandOutcome::Granted)),
        txn_response(true, None),
        txn_response(false, None),
        Ok(vec![watch_started(43), watch_event(44, None)]),
        txn_response(true, None),
    ];
    let command = ["sh", "-c", script].map(str::to_owned).to_vec();
    let arguments = quorate_args::KvLock { key: "/kv/shop/_/greeting".to_owned(), command, ttl: 1 };
    let transport = MockTransport::new(responses.into_iter().chain(later));
    quorate_client::testing::run(&transport, async |session| super::lock::run(session, arguments).await).await
}

#[tokio::test]
async fn lock_kills_the_whole_command_when_renewals_fail() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("held");
    // The child ignores `SIGTERM`, and holds the file's lock for as long as it lives.
    let script = format!("trap '' TERM; echo $QUORATE_LOCK_TOKEN >{0}; flock {0} sleep 600 & wait", file.display());
    let printed = run_locked(&script, no_leader()).await;
    assert!(printed.contains("The command was stopped") && printed.contains("not renewed for 700ms"), "{printed}");
    assert!(printed.ends_with("[exit code 3]\n"), "{printed}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "43\n");
    quorate_process::Program::new("flock").args(["--timeout", "10"]).arg(&file).arg("true").run().await.unwrap();
}

/// A watch response for a revision that put or deleted a key.
fn watch_event(revision: u64, now: Option<Row>) -> Response {
    let event = Event { key: greeting().key, now, before: None };
    let update = Update { revision: Revision(revision), events: vec![event] };
    let bytes = codec::encode(&Delivery::Update(update), cap::APPEND).unwrap();
    Response::Store(KvResponse::WatchChunk { bytes, more: false })
}

fn watch_started(after: u64) -> Response {
    Response::Store(KvResponse::WatchCreated(Revision(after)))
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_on_another_node_until_compacted() {
    let lost = || Err(ApiError::new(Reason::Timeout, "no response was received", "the connection was lost"));
    let stopping = KvResponse::Cancelled { after: Revision(45), because: "the store has stopped".to_owned() };
    let transport = MockTransport::new([
        Ok(vec![watch_started(42), watch_event(43, Some(greeting()))]),
        lost(),
        Ok(vec![watch_started(43), watch_event(44, None), Response::Store(stopping)]),
        Ok(vec![Response::Store(KvResponse::Compacted { oldest: Revision(90) })]),
    ]);
    insta::assert_snapshot!(run_with_transport(&transport, "quorate kv watch /kv/shop/ --prefix", "").await);
    let from = transport.requests().into_iter().map(|request| match request {
        Request::Store(KvRequest::Watch(spec)) => spec.from,
        other => panic!("{other:?}"),
    });
    let after = |revision| WatchFrom::After(Revision(revision));
    assert_eq!(from.collect::<Vec<_>>(), [WatchFrom::Now, after(43), after(43), after(45)]);
}

#[tokio::test(start_paused = true)]
async fn compacted_watch_reports_first_available_revision() {
    let transport = MockTransport::new([Ok(vec![Response::Store(KvResponse::Compacted { oldest: Revision(57) })])]);
    let printed = run_with_transport(&transport, "quorate kv watch /kv/shop/ --prefix --revision 57", "").await;
    // Revision 57 is still readable but its events are not, so the message must include 57 itself.
    assert!(printed.contains("because: changes up to revision 57 are compacted\n  hint: --revision 58 "), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn watch_filters_puts_or_deletes() {
    for (flag, left_out) in [("--no-puts", (true, false)), ("--no-deletes", (false, true))] {
        let transport = MockTransport::new([Ok(vec![Response::Store(KvResponse::Compacted { oldest: Revision(90) })])]);
        let printed = run_with_transport(&transport, &format!("quorate kv watch /kv/shop/ --prefix {flag}"), "").await;
        let [Request::Store(KvRequest::Watch(spec))] = &transport.requests()[..] else { panic!("{printed}") };
        assert_eq!((spec.no_puts, spec.no_deletes), left_out);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_watch_reports_the_revision_to_resume_from() {
    let Response::Store(KvResponse::WatchChunk { mut bytes, .. }) = watch_event(43, Some(greeting())) else { panic!() };
    let rest = bytes.split_off(9);
    let chunk = |bytes, more| Response::Store(KvResponse::WatchChunk { bytes, more });
    let gone = Response::Error(ApiError::new(Reason::Forbidden, "the watch ended", "the user was removed"));
    let responses = vec![watch_started(6), chunk(bytes, true), chunk(rest, false), gone];
    let transport = MockTransport::new([Ok(responses)]);
    insta::assert_snapshot!(
        run_with_transport(&transport, "quorate kv watch /kv/shop/_/greeting --revision 7 -o json", "").await
    );
    let [Request::Store(KvRequest::Watch(spec))] = &transport.requests()[..] else { panic!("unexpected retry") };
    assert_eq!(spec.from, WatchFrom::After(Revision(6)));
}

#[tokio::test(start_paused = true)]
async fn idle_watch_prints_progress_only_on_request() {
    let printed = async |flags: &str| {
        let bytes = codec::encode(&Delivery::Progress(Revision(50)), cap::API).unwrap();
        let gone = Response::Error(ApiError::new(Reason::Forbidden, "the watch ended", "the user was removed"));
        let responses = vec![watch_started(6), Response::Store(KvResponse::WatchChunk { bytes, more: false }), gone];
        let printed =
            run_command(&format!("quorate kv watch /kv/shop/_/greeting{flags}"), "", vec![Ok(responses)]).await;
        printed.split_once('\n').unwrap().1.split_once("[stderr]").unwrap().0.to_owned()
    };
    assert_eq!(printed("").await, "");
    assert_eq!(printed(" --progress").await, "PROGRESS\n50\n\n");
    assert_eq!(printed(" --progress-notify -o json").await, "{\"events\":[],\"revision\":50}\n");
}
