//! `quorate describe`: show an object's details and events.
//!
//! The order is metadata, spec and status as nested fields, a table of conditions, and events. Pods
//! use `kubectl`'s layout. Nodes also list their pods and allocated resources, and claims list the
//! pods that use them.
//!
//! The generic layout shows every field that is set, including fields unknown to this binary.
//! Secret values are shown only by size.

mod fields;
mod node;
mod pod;

use quorate_args::Describe;
use quorate_client::{
    error::CliError,
    output,
    session::{Filter, Session},
};
use quorate_objects::{
    kinds::{EVENTS, Kind, NODES, PERSISTENTVOLUMECLAIMS, PODS, SECRETS},
    object::Object,
};
use quorate_proto::{clock::Timestamp, error::ApiError};

use self::fields::DescribeWriter;
use crate::{
    events, get,
    resource::targets::{self, Target},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Describe) -> Result<(), CliError> {
    let targets = targets::resolve(session, &arguments.what).await?;
    let filter = Filter::from(arguments.selectors);
    let everywhere = Filter::everywhere();
    let ((found, errors), events, pods) = session
        .query_for_display(async |session| {
            let (found, errors) = get::find(session, &targets, &filter).await;
            let events = if found.is_empty() { Ok(Vec::new()) } else { session.list(&EVENTS, &everywhere).await };
            let pods = related_pods(session, &found).await;
            ((found, errors), events, pods)
        })
        .await?;
    let (events, pods) = (events?, pods?);
    if found.is_empty() && errors.is_empty() {
        get::print_no_resources(session, &targets, &filter)?;
    }
    let now = session.clock.wall();
    for (index, (kind, object)) in found.iter().enumerate() {
        let gap = if index > 0 { "\n\n" } else { "" };
        write!(session.console.out, "{gap}")?;
        output::lines(&describe(kind, object, &events, &pods, now), session.console.out)?;
    }
    CliError::if_any(errors)
}

/// Lists the pods needed to describe the given nodes and claims.
async fn related_pods(session: &Session<'_>, found: &[(&'static Kind, Object)]) -> Result<Vec<Object>, ApiError> {
    let everywhere = Filter::everywhere();
    if found.iter().any(|(kind, _)| *kind == &PERSISTENTVOLUMECLAIMS) {
        return session.list(&PODS, &everywhere).await;
    }
    let mut nodes = found.iter().filter(|(kind, _)| *kind == &NODES).map(|(_, node)| node.name());
    let fields = match (nodes.next(), nodes.next()) {
        (None, _) => return Ok(Vec::new()),
        (Some(only), None) => format!("spec.nodeName={only}"),
        (Some(_), Some(_)) => String::new(),
    };
    session.list(&PODS, &Filter { fields, ..everywhere }).await
}

/// Renders an object's pod template in the layout used for pods.
pub(crate) fn template(object: &Object) -> String {
    let mut lines = DescribeWriter::default();
    pod::template(object, &mut lines);
    lines.into_text().lines().map(|line| format!("  {line}\n")).collect()
}

/// Renders the description of one object.
fn describe(kind: &'static Kind, object: &Object, events: &[Object], pods: &[Object], now: Timestamp) -> String {
    let mut lines = DescribeWriter::default();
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
        let bound = pods.iter().filter(|pod| pod.as_pod().spec().node_name() == Some(object.name()));
        node::describe(object, &bound.cloned().collect::<Vec<_>>(), now, &mut lines);
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        let uses = |pod: &&Object| pod.as_pod().uses_claim(object);
        let users: Vec<_> = pods.iter().filter(uses).map(Object::name).collect();
        lines.pair(0, "Used By", &if users.is_empty() { "<none>".to_owned() } else { users.join("\n") });
    }
    let target = Target { kind, name: Some(object.name().to_owned()) };
    let mut about: Vec<_> = events
        .iter()
        .filter(|event| events::is_about(event, &target))
        .filter(|event| event.text(&["involvedObject", "uid"]).is_none_or(|uid| uid.is_empty() || uid == object.uid()))
        // The events of cluster-scoped objects are in `default`. Any tenant could write one elsewhere.
        .filter(|event| event.namespace().unwrap_or("default") == object.namespace().unwrap_or("default"))
        .cloned()
        .collect();
    events::sort_oldest_first(&mut about);
    lines.events(&about, now);
    lines.into_text()
}

#[cfg(test)]
mod tests;
