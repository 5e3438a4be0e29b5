//! Tests of the permissions on the keys of one namespace.

use quorate_proto::{
    kv::{
        conditional_txn::{ConditionalTxn, Operation, Operator, Target},
        key::Key,
        lease::LeaseId,
        query::Query,
        range::KeyRange,
        txn::{Command, Document},
        watch::{WatchFrom, WatchSpec},
    },
    rpc::kv::{KvRequest, KvResponse},
};

use super::*;

/// Returns a user who may use the keys of `shop`.
async fn tenant(fixture: &Fixture) -> Caller {
    let rules = json!([{"apiGroups": ["quorate.dev"], "resources": ["keys"], "verbs": ["get", "watch", "update"]}]);
    fixture.put(role("ClusterRole", "keys", &rules));
    fixture.caller_with_role("ada", "keys", Some("shop")).await
}

async fn is_allowed(fixture: &Fixture, caller: &Caller, request: KvRequest) -> bool {
    let refusal = fixture.send(caller, Request::Store(request)).await.err();
    assert!(refusal.as_ref().is_none_or(|error| error.reason == Reason::Forbidden), "{refusal:?}");
    refusal.is_none()
}

fn txn(branch: ConditionalTxn) -> KvRequest {
    KvRequest::Execute(Command::Conditional { request: RequestId(1), branch })
}

fn put(key: &str, lease: Option<LeaseId>) -> ConditionalTxn {
    let (key, document) = (Key::parse(key).unwrap(), Document(Bytes::new()));
    ConditionalTxn::new().then(Operation::Put { key, document, lease, previous: false })
}

#[tokio::test]
async fn role_binding_grants_only_ranges_within_its_namespace() {
    let fixture = Fixture::new();
    let ada = tenant(&fixture).await;
    for (range, expected) in [
        (KeyRange::prefix("/kv/b/shop/"), true),
        (KeyRange::prefix("/kv/c/shop/web/"), true),
        (KeyRange::between("/kv/b/shop/a", "/kv/b/shop/z"), true),
        (KeyRange::prefix("/kv/b/shop"), false),
        (KeyRange::prefix("/kv/b/bank/"), false),
        (KeyRange::prefix("/kv/shop/_/"), false),
        (KeyRange::prefix("/kv/b/"), false),
        (KeyRange::between("/kv/b/shop/a", "/kv/b/shop1"), false),
        (KeyRange::between("/kv/b/shop/a", "/kv/c/shop/a"), false),
    ] {
        let range = range.unwrap();
        let deletion = ConditionalTxn::new().otherwise(Operation::delete(range.clone()));
        for request in [
            KvRequest::Query { read: ReadConsistency::Stale, query: Query::new(range.clone()) },
            KvRequest::Watch(WatchSpec::new(range.clone(), WatchFrom::Now)),
            txn(put("/kv/b/shop/a", None).when_all(range.clone(), Operator::Equal, Target::Version(0))),
            txn(put("/kv/b/shop/a", None).otherwise(Operation::Nested(deletion))),
        ] {
            assert_eq!(is_allowed(&fixture, &ada, request.clone()).await, expected, "{request:?}");
        }
    }
    for key in ["/kv/b/bank/a", "/kv/shop/_/a"] {
        assert!(!is_allowed(&fixture, &ada, txn(put(key, None))).await, "{key}");
    }
    let compact = Command::Compact { request: RequestId(1), revision: quorate_proto::kv::txn::Revision(1) };
    assert!(!is_allowed(&fixture, &ada, KvRequest::Execute(compact)).await);
}

#[tokio::test]
async fn lease_belongs_to_the_namespaces_of_its_keys() {
    let fixture = Fixture::new();
    let ada = tenant(&fixture).await;
    for (number, expected) in [(1, true), (2, false), (3, false), (4, true)] {
        let lease = LeaseId::new(number).unwrap();
        for request in [
            KvRequest::KeepAlive(lease),
            KvRequest::TimeToLive(lease),
            KvRequest::Execute(Command::Revoke { request: RequestId(1), lease, granted: None }),
            txn(put("/kv/b/shop/c", Some(lease))),
        ] {
            assert_eq!(is_allowed(&fixture, &ada, request.clone()).await, expected, "{request:?}");
        }
    }
    let own = KvResponse::Leases { leases: vec![LeaseId::new(1).unwrap()], more: false };
    assert_eq!(fixture.send(&ada, Request::Store(KvRequest::Leases)).await, Ok(Response::Store(own)));
}

#[tokio::test]
async fn default_roles_grant_no_keys() {
    let fixture = Fixture::new();
    let grant = Command::Grant { request: RequestId(1), lease: LeaseId::new(4).unwrap(), ttl_seconds: 9 };
    let query = Query::new(KeyRange::prefix("/kv/b/shop/").unwrap());
    let requests = [
        KvRequest::Query { read: ReadConsistency::Stale, query },
        txn(put("/kv/b/shop/a", None)),
        KvRequest::Execute(grant),
        KvRequest::Leases,
    ];
    let mut callers = vec![(tenant(&fixture).await, true)];
    for role in ["view", "edit", "admin", "cluster-admin"] {
        callers.push((fixture.caller_with_role(&format!("{role}-user"), role, Some("shop")).await, false));
    }
    for (caller, expected) in callers {
        for request in requests.clone() {
            assert_eq!(is_allowed(&fixture, &caller, request.clone()).await, expected, "{request:?}");
        }
    }
}
