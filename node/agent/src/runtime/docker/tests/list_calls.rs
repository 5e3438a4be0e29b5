//! What an engine is asked for while pods start, and how soon it is shown what became of them.

use std::collections::BTreeMap;

use serde_json::Value;
use url::Url;

use super::*;
use crate::runtime::HolderSpec;

/// What an engine is sent as JSON.
async fn hear_json(stream: &mut UnixStream) -> Value {
    let mut body = Vec::new();
    loop {
        body.push(stream.read_u8().await.unwrap());
        if body.ends_with(b"}")
            && let Ok(body) = serde_json::from_slice(&body)
        {
            return body;
        }
    }
}

/// Whether a list is to have a container.
fn is_asked_for(url: &Url, id: &str, labels: &Value) -> bool {
    let filters = url.query_pairs().find_map(|(name, value)| (name == "filters").then_some(value));
    let filters: Value = serde_json::from_str(&filters.unwrap()).unwrap();
    let has = |asked: &Value| match asked.as_str().unwrap().split_once('=') {
        Some((label, value)) => labels[label] == value,
        None => labels.get(asked.as_str().unwrap()).is_some(),
    };
    filters["id"].as_array().is_none_or(|ids| ids.iter().any(|asked| asked == id))
        && filters["label"].as_array().unwrap().iter().all(has)
}

/// The state of a container that has ended, and of which the engine has not taken note everywhere.
const ENDING: &str = "ending";

/// Plays an engine whose containers do nothing by themselves, and counts how many its lists tell of. Whoever listens to its events gets one at
/// once, of a container that is not there. As 20.10 does, it lists one that has ended as running until whoever inspects it has waited for that.
/// The pod `damaged` has files that it cannot read.
async fn play(listener: &UnixListener, told: &Cell<usize>) {
    let event = |action: &str, id: &str, labels: &Value| {
        let actor = json!({"ID": id, "Attributes": labels});
        json!({"Type": "container", "Action": action, "Actor": actor}).to_string() + "\n"
    };
    let mut containers = BTreeMap::<String, (Value, &str)>::new();
    let (mut made, mut followers) = (0, Vec::new());
    loop {
        let (asked, mut stream) = hear(listener).await;
        let url = Url::parse(&format!("http://docker{asked}")).unwrap();
        let words: Vec<&str> = url.path_segments().unwrap().skip(1).collect();
        let (mut status, mut answer, mut happened) = ("200 OK", "{}".to_owned(), None);
        match words[..] {
            [] => answer = VERSION.to_owned(),
            ["events"] => {
                let begun = "HTTP/1.1 200 OK\r\n\r\n".to_owned() + &event("rename", "0", &json!({}));
                stream.write_all(begun.as_bytes()).await.unwrap();
                followers.push(stream);
                continue;
            }
            ["containers", "create"] => {
                made += 1;
                let id = format!("{made:064x}");
                answer = json!({"Id": id, "Warnings": []}).to_string();
                let labels = hear_json(&mut stream).await["Labels"].take();
                happened = Some(event("create", &id, &labels));
                containers.insert(id, (labels, "created"));
            }
            ["containers", "json"] => {
                let listed = containers.iter().filter(|(id, (labels, _))| is_asked_for(&url, id, labels));
                let listed = listed.map(|(id, (labels, state))| {
                    json!({"Id": id, "Labels": labels, "State": if *state == ENDING { "running" } else { *state }})
                });
                let listed: Vec<Value> = listed.collect();
                told.set(told.get() + listed.len());
                answer = Value::from(listed).to_string();
            }
            ["containers", id, "json"] => {
                let (labels, state) = containers.get_mut(id).unwrap();
                if *state == ENDING {
                    *state = "exited";
                }
                answer = json!({"Id": id, "State": {"Status": state}, "Config": {"Labels": labels}}).to_string();
                if labels["io.kubernetes.pod.name"] == "damaged" {
                    (status, answer) = ("500 Internal Server Error", r#"{"message": "input/output error"}"#.to_owned());
                }
            }
            ["containers", id, "start"] => {
                let (labels, state) = containers.get_mut(id).unwrap();
                *state = "running";
                happened = Some(event("start", id, labels));
            }
            ["containers", id, "stop"] => {
                let (labels, state) = containers.get_mut(id).unwrap();
                *state = ENDING;
                happened = Some(event("die", id, labels));
            }
            ["containers", id] => happened = containers.remove(id).map(|(labels, _)| event("destroy", id, &labels)),
            _ => {}
        }
        for follower in &mut followers {
            // Some have heard enough.
            let _ = follower.write_all(happened.as_deref().unwrap_or_default().as_bytes()).await;
        }
        say(&mut stream, status, &answer).await;
    }
}

/// Starts a pod whose network the engine makes.
async fn start(runtime: &Docker, name: &str) {
    runtime.start_holder(&HolderSpec { dns: None, ..holder(name) }).await.unwrap();
}

/// The pods that are shown, and which of them run.
async fn shown(runtime: &Docker) -> Vec<(String, bool)> {
    let listed = runtime.list().await.unwrap().into_iter();
    listed.map(|seen| (seen.pod.name, matches!(seen.state, State::Running { .. }))).collect()
}

#[tokio::test]
async fn while_many_pods_start_the_engine_tells_of_each_only_a_few_times() {
    const PODS: usize = 20;
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let told = Cell::new(0);
    let started = async {
        let events = runtime.events().await.unwrap();
        let starts = async {
            for count in 1..=PODS {
                start(&runtime, &format!("web-{count}")).await;
                assert_eq!(shown(&runtime).await.iter().filter(|(_, runs)| *runs).count(), count);
            }
        };
        tokio::select! {
            () = starts => {}
            _ = events.count() => panic!("the events ended"),
        }
    };
    tokio::select! {
        () = started => {}
        () = play(&listener, &told) => panic!("the engine ended"),
    }
    assert!(told.get() <= 4 * PODS, "it told of {} containers", told.get());
}

#[tokio::test]
async fn what_was_done_here_and_what_an_event_told_is_shown_at_once_and_without_events_all_that_happened() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let (somebody, told) = (docker(missing(dir.path())), Cell::new(0));
    let pod = |name: &str, runs| (name.to_owned(), runs);
    let story = async {
        let mut events = runtime.events().await.unwrap();
        events.next().await.unwrap().unwrap();
        for name in ["a", "b", "c"] {
            start(&runtime, name).await;
        }
        assert_eq!(shown(&runtime).await, [pod("a", true), pod("b", true), pod("c", true)]);
        let ids: Vec<String> = runtime.list().await.unwrap().into_iter().map(|seen| seen.id).collect();

        somebody.stop(&ids[0], Duration::ZERO).await.unwrap();
        events.next().await.unwrap().unwrap();
        assert_eq!(shown(&runtime).await, [pod("a", false), pod("b", true), pod("c", true)]);
        told.set(0);
        somebody.stop(&ids[1], Duration::ZERO).await.unwrap();
        events.next().await.unwrap().unwrap();
        assert_eq!(shown(&runtime).await, [pod("a", false), pod("b", false), pod("c", true)]);
        somebody.remove_container(&ids[1]).await.unwrap();
        events.next().await.unwrap().unwrap();
        assert_eq!(shown(&runtime).await, [pod("a", false), pod("c", true)]);
        runtime.remove_container(&ids[2]).await.unwrap();
        assert_eq!(shown(&runtime).await, [pod("a", false)]);
        assert_eq!(told.get(), 1, "nothing else had changed");

        drop(events);
        somebody.remove_container(&ids[0]).await.unwrap();
        assert!(shown(&runtime).await.is_empty());
    };
    tokio::select! {
        () = story => {}
        () = play(&listener, &told) => panic!("the engine ended"),
    }
}

#[tokio::test]
async fn a_container_that_an_engine_cannot_inspect_is_shown_to_have_ended_as_soon_as_it_is_listed_so() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let somebody = docker(missing(dir.path()));
    let asked = Cell::new(0);
    let story = async {
        let mut events = runtime.events().await.unwrap();
        events.next().await.unwrap().unwrap();
        start(&runtime, "damaged").await;
        assert_eq!(shown(&runtime).await, [("damaged".to_owned(), true)]);
        let id = runtime.list().await.unwrap().remove(0).id;
        somebody.stop(&id, Duration::ZERO).await.unwrap();
        events.next().await.unwrap().unwrap();
        shown(&runtime).await;
        assert_eq!(shown(&runtime).await, [("damaged".to_owned(), false)], "no other event tells of it");
    };
    tokio::select! {
        () = story => {}
        () = play(&listener, &asked) => panic!("the engine ended"),
    }
}

#[tokio::test]
async fn an_address_that_a_pod_of_another_cluster_has_taken_meanwhile_is_not_given() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let asked = Cell::new(0);
    let other = docker(Config { cluster: ClusterId(2), ..missing(dir.path()) });
    let story = async {
        let mut events = runtime.events().await.unwrap();
        events.next().await.unwrap().unwrap();
        start(&runtime, "first").await;
        start(&other, "theirs").await;
        let first = runtime.list().await.unwrap().remove(0);
        runtime.stop(&first.id, Duration::ZERO).await.unwrap();
        // What they did was told before that.
        events.next().await.unwrap().unwrap();
        start(&runtime, "second").await;
        let address =
            async |runtime: &Docker| runtime.list().await.unwrap().into_iter().find_map(|seen| seen.address).unwrap();
        assert_ne!(address(&runtime).await, address(&other).await);
    };
    tokio::select! {
        () = story => {}
        () = play(&listener, &asked) => panic!("the engine ended"),
    }
}
