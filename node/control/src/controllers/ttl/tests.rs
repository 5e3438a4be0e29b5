//! TTL controller tests.

use quorate_objects::kinds::{EVENTS, JOINTOKENS};
use quorate_proto::clock::rfc3339;
use serde_json::json;

use super::*;
use crate::testing::Cluster;

#[test]
fn deletes_expired_join_tokens_and_events() {
    let mut cluster = Cluster::with_nodes(0);
    let start = cluster.now;
    let wall = cluster.context().wall;
    cluster.apply(json!({"apiVersion": "quorate.dev/v1", "kind": "JoinToken", "metadata": {"name": "t"},
        "spec": {"expires": rfc3339(wall + Duration::from_secs(30) - EXPIRED_TOKEN_RETENTION)}}));
    for number in 0..150 {
        cluster.apply(json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("e{number}")}, "lastTimestamp": rfc3339(wall)}));
    }
    let counts = |cluster: &Cluster| (cluster.objects.list(&JOINTOKENS).count(), cluster.objects.list(&EVENTS).count());

    assert_eq!(cluster.settle().wake_at, Some(start + Duration::from_secs(30)));
    assert_eq!(counts(&cluster), (1, 150));
    cluster.now = start + Duration::from_secs(30);
    assert_eq!(cluster.settle().wake_at, Some(start + Duration::from_secs(3600)));
    assert_eq!(counts(&cluster), (0, 150));
    cluster.now = start + Duration::from_secs(3600);
    assert_eq!(cluster.settle().wake_at, None);
    assert_eq!(counts(&cluster), (0, 0));
}

#[test]
fn keeps_boot_events_with_early_timestamps() {
    let left = |led_before: Option<&str>| {
        let mut cluster = Cluster::with_nodes(0);
        cluster.leading_since = cluster.now;
        cluster.previous_leader = led_before.map(|leader| (leader.to_owned(), cluster.now));
        let event = cluster.apply(json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}}));
        cluster.patch(&event, &json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:20Z"}}));
        [3599, 1].map(|seconds| {
            cluster.now = cluster.now + Duration::from_secs(seconds);
            cluster.settle();
            cluster.objects.list(&EVENTS).count()
        })
    };
    assert_eq!((left(None), left(Some("n1"))), ([1, 0], [0, 0]));
}

#[test]
fn event_with_implausible_time_ages_from_its_creation() {
    let mut cluster = Cluster::with_nodes(0);
    for (name, time) in [("past", "2017-01-01T00:00:00Z"), ("future", "2099-01-01T00:00:00Z")] {
        cluster.apply(json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name}, "lastTimestamp": time}));
    }
    let left = [3599, 1].map(|seconds| {
        cluster.now = cluster.now + Duration::from_secs(seconds);
        cluster.settle();
        cluster.objects.list(&EVENTS).count()
    });
    assert_eq!(left, [2, 0]);
}

#[test]
fn token_and_event_that_were_created_in_the_future_are_deleted() {
    let mut cluster = Cluster::with_nodes(0);
    let token = json!({"apiVersion": "quorate.dev/v1", "kind": "JoinToken", "metadata": {"name": "t"},
        "spec": {"expires": "2037-01-01T01:00:00Z"}});
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}});
    for object in [token, event] {
        let key = cluster.apply(object);
        cluster.patch(&key, &json!({"metadata": {"creationTimestamp": "2037-01-01T00:00:00Z"}}));
        cluster.settle();
        assert!(cluster.objects.get(&key).is_none(), "{key}");
    }
}
