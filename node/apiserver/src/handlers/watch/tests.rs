use futures_util::stream::BoxStream;
use proptest::prelude::*;
use quorate_objects::{
    kinds::{CONFIGMAPS, PODS},
    object::Object,
};
use quorate_proto::kv::{
    query::Read,
    txn::{Revision, Txn},
};
use serde_json::json;

use super::*;
use crate::{
    backend::Desired,
    testing::{Memory, Still, World},
};

/// One step of the world: a config map gets a label's value, or goes; several steps in one transaction.
type Step = Vec<(u8, Option<u8>)>;

fn txn(step: &Step) -> Txn {
    let mut seen = std::collections::BTreeSet::new();
    let mut txn = Txn::new();
    for (name, label) in step {
        let key = CONFIGMAPS.key(None, &format!("c{name}")).unwrap();
        if !seen.insert(key.clone()) {
            continue;
        }
        let metadata = json!({"name": key.name(), "namespace": "default", "labels": {"app": label.map(|label| label.to_string())}});
        txn = match label {
            Some(_) => {
                let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
                txn.put(key, Object::from_value(object).unwrap().to_document())
            }
            None => txn.delete(key),
        };
    }
    // Something that is none of the watch's business.
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "default"}});
    txn.put(PODS.key(None, "p").unwrap(), Object::from_value(pod).unwrap().to_document())
}

fn selection(labels: &str, shape: Shape) -> Selection {
    Selection {
        kind: "cm".into(),
        namespace: None,
        labels: labels.into(),
        fields: String::new(),
        shape,
        read: Read::Stale,
    }
}

/// A watch that shares its events with no other.
fn of(selection: &Selection) -> Watch {
    Watch::new(selection, Arc::new(Still), Versions::default()).unwrap()
}

async fn watch(memory: &Arc<Memory>, selection: &Selection) -> BoxStream<'static, Answer> {
    let snapshot = memory.snapshot(Read::Stale).await.unwrap();
    let changes = memory.changes(snapshot.revision(), Read::Stale);
    of(selection).answers(&snapshot, changes).boxed()
}

fn selected(memory: &Memory) -> BTreeMap<String, String> {
    let now = memory.now();
    let selected = now.list(&CONFIGMAPS).filter(|stored| stored.object.label("app") == Some("1"));
    selected.map(|stored| (stored.object.name().to_owned(), stored.shown().to_string())).collect()
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().build().unwrap()
}

proptest! {
    #[test]
    fn what_a_watch_tells_adds_up_to_what_is_selected_at_every_revision(
        before in prop::collection::vec(prop::collection::vec((0_u8..4, prop::option::of(0_u8..3)), 1..3), 0..4),
        after in prop::collection::vec(prop::collection::vec((0_u8..4, prop::option::of(0_u8..3)), 1..3), 1..12),
    ) {
        runtime().block_on(async move {
            let memory = Memory::new(World::new().snapshot);
            for step in &before {
                memory.commit(&txn(step));
            }
            let mut told = watch(&memory, &selection("app=1", Shape::Objects)).await;
            let mut states = vec![(memory.now().revision(), selected(&memory))];
            for step in &after {
                memory.commit(&txn(step));
                states.push((memory.now().revision(), selected(&memory)));
            }
            // An object that is selected at the end tells that all before it was told.
            memory.commit(&txn(&vec![(9, Some(1))]));
            let mut present: BTreeMap<String, String> = BTreeMap::new();
            let mut last = Revision(0);
            loop {
                let Some(Answer::Event { kind, object }) = told.next().await else { panic!("the watch ended") };
                let object = Object::from_document(&object).unwrap();
                let revision = Revision(object.text(&["metadata", "resourceVersion"]).unwrap().parse().unwrap());
                // Up to here, everything that happened before this revision was told.
                let reached = states.iter().rev().find(|(at, _)| *at < revision && *at >= last);
                if let Some((_, state)) = reached.filter(|(at, _)| *at >= states[0].0) {
                    assert_eq!(&present, state, "before {revision}");
                }
                last = revision.max(last);
                let name = object.name().to_owned();
                let before = match kind {
                    EventKind::Deleted => present.remove(&name),
                    EventKind::Added | EventKind::Modified => present.insert(name.clone(), object.to_string()),
                };
                assert_eq!(before.is_some(), kind != EventKind::Added, "{kind:?} {name}");
                if name == "c9" {
                    break;
                }
            }
            present.remove("c9");
            assert_eq!(present, states.pop().unwrap().1);
        });
    }
}

/// The events up to the one that adds `c9`, applied to what was selected before; each must fit what is there.
async fn follow(
    mut told: BoxStream<'static, Answer>,
    mut present: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    loop {
        let (kind, object) = match told.next().await {
            Some(Answer::Event { kind, object }) => (kind, Object::from_document(&object).unwrap()),
            Some(Answer::Bookmark(_)) => continue,
            other => panic!("{other:?}"),
        };
        let name = object.name().to_owned();
        let before = match kind {
            EventKind::Deleted => present.remove(&name),
            EventKind::Added | EventKind::Modified => present.insert(name.clone(), object.to_string()),
        };
        assert_eq!(before.is_some(), kind != EventKind::Added, "{kind:?} {name}");
        if name == "c9" {
            return present;
        }
    }
}

proptest! {
    #[test]
    fn a_watch_that_is_resumed_from_any_revision_tells_what_has_changed_since_and_nothing_else(
        steps in prop::collection::vec(prop::collection::vec((0_u8..4, prop::option::of(0_u8..3)), 1..3), 1..12),
        later in prop::collection::vec(prop::collection::vec((0_u8..4, prop::option::of(0_u8..3)), 1..3), 0..4),
    ) {
        runtime().block_on(async move {
            let memory = Memory::new(World::new().snapshot);
            let mut states = Vec::new();
            for step in &steps {
                memory.commit(&txn(step));
                states.push((memory.now().revision(), selected(&memory)));
            }
            let snapshot = memory.now();
            let resume = |after| {
                let changes = memory.changes(after, Read::Stale);
                of(&selection("app=1", Shape::Objects)).resumed(&snapshot, after, changes, memory.clone()).boxed()
            };
            let watches: Vec<_> = states.into_iter().map(|(revision, state)| (resume(revision), state)).collect();
            for step in &later {
                memory.commit(&txn(step));
            }
            memory.commit(&txn(&vec![(9, Some(1))]));
            for (told, state) in watches {
                assert_eq!(follow(told, state).await, selected(&memory));
            }
        });
    }
}

#[test]
fn bookmarks_say_from_where_a_watch_can_be_resumed() {
    runtime().block_on(async {
        let memory = Memory::new(World::new().snapshot);
        memory.commit(&txn(&vec![(1, Some(1)), (2, Some(1))]));
        let snapshot = memory.now();
        let selection = selection("", Shape::Objects);
        let changes = memory.changes(snapshot.revision(), Read::Stale);
        let mut told = of(&selection).resumable(&snapshot, changes).boxed();
        let mut next = async || match told.next().await {
            Some(Answer::Event { object, .. }) => Err(Object::from_document(&object).unwrap().name().to_owned()),
            Some(Answer::Bookmark(revision)) => Ok(revision),
            other => panic!("{other:?}"),
        };
        let begun = snapshot.revision();
        assert_eq!([next().await, next().await, next().await], [Err("c1".into()), Err("c2".into()), Ok(begun)]);

        // What one revision changed comes before its bookmark.
        memory.commit(&txn(&vec![(1, None), (3, Some(1))]));
        let after = memory.now().revision();
        assert_eq!([next().await, next().await, next().await], [Err("c1".into()), Err("c3".into()), Ok(after)]);

        // What is none of its business is passed over, but not without end.
        for _ in 0..BOOKMARK_EVERY {
            memory.commit(&txn(&vec![]));
        }
        assert_eq!(next().await, Ok(memory.now().revision()));

        let changes = memory.changes(after, Read::Stale);
        let mut again = of(&selection).resumed(&memory.now(), after, changes, memory.clone()).boxed();
        assert_eq!(again.next().await, Some(Answer::Bookmark(after)), "it says at once that it is heard");
    });
}

#[test]
fn a_watch_as_a_table_begins_with_its_headings() {
    runtime().block_on(async {
        let memory = Memory::new(World::new().snapshot);
        memory.commit(&txn(&vec![(1, Some(1))]));
        let mut told = watch(&memory, &selection("", Shape::Table)).await;
        memory.commit(&txn(&vec![(1, None)]));
        let mut next = async || match told.next().await {
            Some(Answer::Table(table)) => (table.columns.len(), table.rows.into_iter().map(|row| row.name).collect()),
            other => panic!("{other:?}"),
        };
        assert_eq!(next().await, (3, vec![]));
        assert_eq!(next().await, (0, vec!["c1".to_owned()]));
        assert_eq!(next().await, (0, vec!["c1".to_owned()]), "deleted");
    });
}

#[test]
fn a_watch_that_asks_for_both_is_told_the_row_of_an_object_before_what_happened_to_it() {
    runtime().block_on(async {
        let memory = Memory::new(World::new().snapshot);
        memory.commit(&txn(&vec![(1, Some(1))]));
        let mut told = watch(&memory, &selection("", Shape::Both)).await;
        memory.commit(&txn(&vec![(1, None)]));
        assert!(matches!(told.next().await, Some(Answer::Table(table)) if table.columns.len() == 3));
        for expected in [EventKind::Added, EventKind::Deleted] {
            let Some(Answer::Table(table)) = told.next().await else { panic!("no row") };
            let Some(Answer::Event { kind, object }) = told.next().await else { panic!("no event") };
            let object = Object::from_document(&object).unwrap();
            assert_eq!((kind, table.rows[0].name.as_str(), object.name()), (expected, "c1", "c1"));
        }
    });
}

#[test]
fn a_watch_that_cannot_go_on_says_why_and_ends() {
    runtime().block_on(async {
        let snapshot = World::new().snapshot;
        let compacted = Refusal::new(Reason::Expired, "the watch ended", "revision 1 is no longer kept");
        for (changes, reason) in [(vec![Err(compacted)], Reason::Expired), (vec![], Reason::Unavailable)] {
            let told = of(&selection("", Shape::Objects)).answers(&snapshot, stream::iter(changes).boxed());
            let told: Vec<_> = told.collect().await;
            assert!(matches!(&told[..], [Answer::Refused(refusal)] if refusal.reason == reason), "{told:?}");
        }
    });
}

#[test]
fn ten_thousand_watches_share_one_document_of_each_event_and_each_is_told_its_own() {
    runtime().block_on(async {
        let (memory, versions) = (Memory::new(World::new().snapshot), Versions::default());
        let begin = |labels| {
            let (selection, snapshot) = (selection(labels, Shape::Objects), memory.now());
            let changes = memory.changes(snapshot.revision(), Read::Stale);
            Watch::new(&selection, Arc::new(Still), versions.clone()).unwrap().answers(&snapshot, changes).boxed()
        };
        let mut labelled: Vec<_> = (0..5000).map(|_| begin("app=1")).collect();
        let mut all: Vec<_> = (0..5000).map(|_| begin("")).collect();
        memory.commit(&txn(&vec![(1, Some(1))]));
        memory.commit(&txn(&vec![(1, Some(2))]));
        let next = async |watches: &mut [BoxStream<'static, Answer>], expected: EventKind, label: &str| {
            let mut documents = Vec::new();
            for watch in watches {
                let Some(Answer::Event { kind, object }) = watch.next().await else { panic!("no event") };
                assert_eq!(kind, expected);
                documents.push(object);
            }
            assert_eq!(Object::from_document(&documents[0]).unwrap().label("app"), Some(label));
            assert!(documents.iter().all(|document| document.0.as_ptr() == documents[0].0.as_ptr()), "{expected:?}");
            documents[0].0.as_ptr()
        };
        assert_eq!(next(&mut labelled, EventKind::Added, "1").await, next(&mut all, EventKind::Added, "1").await);
        next(&mut labelled, EventKind::Deleted, "1").await;
        next(&mut all, EventKind::Modified, "2").await;
    });
}
