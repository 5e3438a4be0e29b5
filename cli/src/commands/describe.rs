//! `quorate describe`: one object with all that matters about it, and what happened to it.
//!
//! Metadata comes first, then spec and status as nested fields, conditions as a table, events last. Pods have a layout of their own,
//! which is `kubectl`'s; nodes are shown with their pods, and what these take, claims with the pods that use them.
//!
//! Invariant: a field that is set is shown, also one this binary does not know; what is secret is shown only by its size.

mod fields;
mod node;
mod pod;

use quorate_objects::{
    kinds::{EVENTS, Kind, NODES, PERSISTENTVOLUMECLAIMS, PODS, SECRETS},
    object::Object,
    persistent_volume,
};
use quorate_proto::{clock::Timestamp, error::Refusal};

use self::fields::Lines;
use crate::{
    args::Describe,
    commands::{events, get},
    error::Failure,
    resource::targets::{self, Target},
    session::{Filter, Session},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Describe) -> Result<(), Failure> {
    let targets = targets::parse(&arguments.what)?;
    let filter = Filter::from(arguments.selectors);
    let everywhere = Filter { all_namespaces: true, ..Filter::default() };
    let ((found, refusals), events, pods) = session
        .show(async |session| {
            let (found, refusals) = get::find(session, &targets, &filter).await;
            let events = if found.is_empty() {
                Ok(Vec::new())
            } else {
                session.list(&EVENTS, &everywhere).await.map(|(_, events)| events)
            };
            let pods = pods_of(session, &found).await;
            ((found, refusals), events, pods)
        })
        .await?;
    let (events, pods) = (events?, pods?);
    if found.is_empty() && refusals.is_empty() {
        get::nothing(session, &targets, &filter)?;
    }
    let now = session.clock.wall();
    for (index, (kind, object)) in found.iter().enumerate() {
        let gap = if index > 0 { "\n\n" } else { "" };
        write!(session.console.out, "{gap}{}", describe(kind, object, &events, &pods, now))?;
    }
    Failure::if_any(refusals)
}

/// The pods of the nodes and claims that are described.
async fn pods_of(session: &Session<'_>, found: &[(&'static Kind, Object)]) -> Result<Vec<Object>, Refusal> {
    let everywhere = Filter { all_namespaces: true, ..Filter::default() };
    if found.iter().any(|(kind, _)| *kind == &PERSISTENTVOLUMECLAIMS) {
        return session.list(&PODS, &everywhere).await.map(|(_, pods)| pods);
    }
    let mut nodes = found.iter().filter(|(kind, _)| *kind == &NODES).map(|(_, node)| node.name());
    let fields = match (nodes.next(), nodes.next()) {
        (None, _) => return Ok(Vec::new()),
        (Some(only), None) => format!("spec.nodeName={only}"),
        (Some(_), Some(_)) => String::new(),
    };
    session.list(&PODS, &Filter { fields, ..everywhere }).await.map(|(_, pods)| pods)
}

/// The pod template of an object, as its pods would be described.
pub(crate) fn template(object: &Object) -> String {
    let mut lines = Lines::default();
    pod::template(object, &mut lines);
    lines.text().lines().map(|line| format!("  {line}\n")).collect()
}

/// An object as text.
fn describe(kind: &'static Kind, object: &Object, events: &[Object], pods: &[Object], now: Timestamp) -> String {
    let mut lines = Lines::default();
    if kind == &PODS {
        pod::describe(object, now, &mut lines);
    } else {
        lines.metadata(object);
        for (field, value) in object.as_map() {
            let secret = kind == &SECRETS && matches!(field.as_str(), "data" | "stringData");
            match field.as_str() {
                "apiVersion" | "kind" | "metadata" => {}
                _ if secret => lines.sizes(field, value),
                "status" => lines.status(value, now),
                field => lines.field(field, value),
            }
        }
    }
    if kind == &NODES {
        let bound = pods.iter().filter(|pod| pod.text(&["spec", "nodeName"]) == Some(object.name()));
        node::describe(object, &bound.cloned().collect::<Vec<_>>(), now, &mut lines);
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        let uses = |pod: &&Object| {
            pod.namespace() == object.namespace() && persistent_volume::claims(pod).any(|claim| claim == object.name())
        };
        let users: Vec<_> = pods.iter().filter(uses).map(Object::name).collect();
        lines.pair(0, "Used By", &if users.is_empty() { "<none>".to_owned() } else { users.join("\n") });
    }
    let target = Target { kind, name: Some(object.name().to_owned()) };
    let mut about: Vec<_> = events
        .iter()
        .filter(|event| events::is_about(event, &target))
        .filter(|event| event.text(&["involvedObject", "uid"]).is_none_or(|uid| uid.is_empty() || uid == object.uid()))
        .filter(|event| !kind.namespaced || event.namespace() == object.namespace())
        .cloned()
        .collect();
    events::oldest_first(&mut about);
    lines.events(&about, now);
    lines.text()
}

#[cfg(test)]
mod tests;
