//! Finds the pod that is meant, by its own name or as one of what has several, and its container.
//!
//! Invariant: of several, the one is taken that most likely does what it is there for, and that is said.

use std::io;

use quorate_objects::{
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector,
    kinds::{PODS, SERVICES},
    meta::selector::Selector,
    object::Object,
    pod::default_container,
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read,
    rpc::streaming::{Connect, Purpose},
};
use serde_json::Value;

use crate::{
    error::Failure,
    output::qualified_name,
    resource::targets::{self, Target},
    session::{Filter, Session},
};

/// Reads `NAME`, which is a pod's, or `KIND/NAME`.
///
/// # Errors
/// If it is something else.
pub(crate) fn target(word: &str) -> Result<Target, Refusal> {
    match word.contains('/') {
        true => targets::one(word),
        false => Ok(Target { kind: &PODS, name: Some(word.to_owned()) }),
    }
}

/// The pod that a word means. `undone` says what did not happen with what the word names if there is none.
pub(crate) async fn named(
    session: &mut Session<'_>,
    word: &str,
    undone: impl Fn(&str) -> String,
) -> Result<Object, Failure> {
    let target = target(word)?;
    match &target.name {
        Some(name) if target.kind == &PODS => Ok(known(session, name).await?),
        _ => one_of(session, &target, undone).await,
    }
}

/// The pod of a name, also if the node that is asked is cut off. What that one does not know, others may.
pub(crate) async fn known(session: &Session<'_>, name: &str) -> Result<Object, Refusal> {
    match session.get(&PODS, name, Read::Stale).await {
        Err(refusal) if refusal.reason == Reason::NotFound => session.get(&PODS, name, Read::Linearizable).await,
        found => found,
    }
}

/// The container of a pod that is meant: the one that was named, or else the pod's default, which is said. `None` only if the pod has none.
///
/// It is not left to the node that is asked: that could not say which one it took, and older versions refuse to choose of several.
pub(crate) fn container(session: &mut Session<'_>, pod: &Object, named: Option<String>) -> io::Result<Option<String>> {
    if named.is_some() {
        return Ok(named);
    }
    let Some(defaulted) = default_container::defaulted(pod) else { return Ok(None) };
    for note in &defaulted.notes {
        writeln!(session.console.err, "{note}")?;
    }
    Ok(Some(defaulted.name.to_owned()))
}

/// What a pod's spec says of one of its containers, also of those that prepare it.
pub(crate) fn specified<'a>(pod: &'a Object, container: Option<&str>) -> Option<&'a Value> {
    let mut all = ["containers", "initContainers"].into_iter().flat_map(|list| pod.items(&["spec", list]));
    all.find(|found| found["name"].as_str() == container)
}

/// A connection with a pod of the session's namespace.
pub(crate) fn connection(session: &Session<'_>, pod: &Object, container: Option<String>, purpose: Purpose) -> Connect {
    let (namespace, pod) = (session.namespace().to_owned(), pod.name().to_owned());
    Connect { namespace, pod, container, purpose, asked_by: None }
}

/// One pod of what has several, as `kubectl` chooses.
pub(crate) async fn one_of(
    session: &mut Session<'_>,
    target: &Target,
    undone: impl Fn(&str) -> String,
) -> Result<Object, Failure> {
    let mut pods = all_of(session, target, undone).await?;
    if let [first, _, ..] = &pods[..] {
        writeln!(session.console.err, "Found {} pods, using pod/{}", pods.len(), first.name())?;
    }
    Ok(pods.remove(0))
}

/// All pods of what has several, which are never none. The first is the one that `kubectl` chooses.
pub(crate) async fn all_of(
    session: &Session<'_>,
    target: &Target,
    undone: impl Fn(&str) -> String,
) -> Result<Vec<Object>, Failure> {
    let name = target.name.as_deref().unwrap_or_default();
    let owner = session.get(target.kind, name, Read::Linearizable).await?;
    let mut pods = match selector(target, &owner) {
        Some(labels) => session.list(&PODS, &Filter { labels, ..Filter::default() }).await?.1,
        None => Vec::new(),
    };
    pods.sort_by_key(|pod| {
        let is_running = pod.text(&["status", "phase"]) == Some("Running");
        (!is_running, !pod.is_true("Ready"), pod.name().to_owned())
    });
    if pods.is_empty() {
        let what = undone(&qualified_name(target.kind, name));
        return Err(Refusal::new(Reason::NotFound, what, "it has no pods").into());
    }
    Ok(pods)
}

/// Which pods belong to an object, as text; `None` if it has none.
fn selector(target: &Target, owner: &Object) -> Option<String> {
    let selector = match target.kind == &SERVICES {
        true => Selector::of_labels(owner.strings(&["spec", "selector"])),
        false => {
            let selector: LabelSelector = serde_json::from_value(owner.at(&["spec", "selector"])?.clone()).ok()?;
            Selector::of_label_selector(&selector).ok()?
        }
    };
    (!selector.is_empty()).then(|| selector.to_string())
}
