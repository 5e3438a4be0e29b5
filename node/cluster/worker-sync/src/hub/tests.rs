use futures_util::FutureExt as _;
use quorate_keys::testing::KeyedCluster;
use quorate_objects::{
    kinds::{CONFIGMAPS, PODS, SECRETS, SERVICES},
    node_role,
};
use serde_json::json;

use super::*;
use crate::view::tests::{pod, service, with_workers};

const W1: NodeId = NodeId(1);
const W2: NodeId = NodeId(2);

/// A cluster with two workers, of which the first runs the only endpoint of a Service.
struct Fixture {
    cluster: KeyedCluster,
    builder: ViewBuilder,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = with_workers();
        cluster.patch(&SERVICES, "web", &service("web"));
        cluster.patch(&PODS, "web", &pod("w1", "web", "password"));
        Self { cluster, builder: ViewBuilder::default() }
    }

    fn publish(&mut self, hub: &WorkerHub) -> Revision {
        hub.publish(&mut self.builder, &Arc::new(self.cluster.snapshot.clone()));
        self.cluster.snapshot.revision()
    }

    fn remove_endpoint(&mut self) -> Revision {
        self.cluster.patch(&PODS, "web", &json!({"metadata": {"labels": {"app": "other"}}}));
        self.cluster.snapshot.revision()
    }
}

fn is_woken(subscription: &Subscription<'_>) -> bool {
    subscription.wake.notified().now_or_never().is_some()
}

fn confirm(subscription: &Subscription<'_>, revision: Revision) {
    subscription.record_progress(|progress| progress.record_update(revision, true));
    subscription.record_progress(|progress| progress.record_routed(revision));
}

#[test]
fn private_change_wakes_only_the_affected_worker() {
    let hub = WorkerHub::default();
    let mut fixture = Fixture::new();
    let subscriptions = [hub.subscribe(W1), hub.subscribe(W2)];
    fixture.publish(&hub);
    assert_eq!(subscriptions.each_ref().map(is_woken), [true, true]);

    let cases = [
        (&SECRETS, "password", [true, false]),
        (&SECRETS, "unused", [false, false]),
        (&CONFIGMAPS, "password", [false, false]),
        (&SERVICES, "web", [false, false]),
    ];
    for (kind, name, expected) in cases {
        fixture.cluster.patch(kind, name, &json!({"metadata": {"labels": {"changed": "yes"}}}));
        fixture.publish(&hub);
        assert_eq!(subscriptions.each_ref().map(is_woken), expected, "{} {name}", kind.kind);
    }
}

#[test]
fn subscription_ends_when_its_node_is_promoted() {
    let hub = WorkerHub::default();
    let mut fixture = Fixture::new();
    let subscription = hub.subscribe(W1);
    assert!(matches!(subscription.current_view(), CurrentView::Pending));
    fixture.publish(&hub);
    assert!(is_woken(&subscription) && matches!(subscription.current_view(), CurrentView::Ready { .. }));

    fixture.cluster.patch_node("w1", &json!({"metadata": {"labels": {node_role::ROLE_LABEL: null}}}));
    fixture.publish(&hub);
    assert!(is_woken(&subscription) && matches!(subscription.current_view(), CurrentView::Ended));
}

#[test]
fn replaced_subscription_cannot_confirm_or_end_the_newer_one() {
    let hub = WorkerHub::default();
    let mut fixture = Fixture::new();
    let older = hub.subscribe(W1);
    let newer = hub.subscribe(W1);
    assert!(is_woken(&older) && matches!(older.current_view(), CurrentView::Ended));

    let revision = fixture.publish(&hub);
    confirm(&older, revision);
    drop(older);
    assert!(hub.wait_until_routed(revision).now_or_never().is_none());
    confirm(&newer, revision);
    assert!(hub.wait_until_routed(revision).now_or_never().is_some());
}

#[test]
fn drain_waits_until_each_worker_confirms_or_disconnects() {
    let hub = WorkerHub::default();
    let mut fixture = Fixture::new();
    assert!(hub.wait_until_routed(Revision(99)).now_or_never().is_some(), "there is no subscription");
    let first = hub.subscribe(W1);
    let second = hub.subscribe(W2);
    let before = fixture.publish(&hub);
    confirm(&first, before);
    confirm(&second, before);

    let removed = fixture.remove_endpoint();
    let mut drain = pin!(hub.wait_until_routed(removed));
    assert!(drain.as_mut().now_or_never().is_none(), "the views have not reached the revision");
    fixture.publish(&hub);
    confirm(&first, removed);
    assert!(drain.as_mut().now_or_never().is_none(), "the second worker has not confirmed");
    drop(second);
    assert!(drain.now_or_never().is_some());
}

#[test]
fn drain_does_not_wait_for_later_endpoint_changes() {
    let hub = WorkerHub::default();
    let mut fixture = Fixture::new();
    let subscription = hub.subscribe(W2);
    fixture.publish(&hub);
    let removed = fixture.remove_endpoint();
    fixture.publish(&hub);
    let mut drain = pin!(hub.wait_until_routed(removed));
    assert!(drain.as_mut().now_or_never().is_none());

    fixture.cluster.patch(&PODS, "later", &pod("w1", "web", "password"));
    fixture.publish(&hub);
    confirm(&subscription, removed);
    assert!(drain.now_or_never().is_some());
}

#[test]
fn batch_delay_grows_with_the_workers_up_to_a_limit() {
    for (workers, is_metered, millis) in [(1, false, 5), (100, false, 500), (1000, false, 2000), (1, true, 20_000)] {
        let sessions = (0..workers).map(|worker| (NodeId(worker), Session::default())).collect();
        let state = State { sessions, ..State::default() };
        assert_eq!(state.batch_delay(is_metered), Duration::from_millis(millis), "{workers} workers");
    }
}
