//! The check of pods whose replicated volumes must switch to their other copy.

use quorate_args::Drain;
use quorate_client::{error::CliError, output::namespaced_name, session::Session};
use quorate_objects::object::Object;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::VolumeSummary,
};

use crate::volume::claims;

/// What the eviction of some pods means to their replicated volumes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Outlook {
    /// One line for each volume that can switch.
    switches: Vec<String>,
    /// One line for each volume that cannot.
    obstacles: Vec<String>,
}

/// Says which volumes switch to another node.
///
/// # Errors
/// Fails if a pod could not start again, because the other copy of its volume is not current.
pub(super) async fn check(
    session: &mut Session<'_>,
    node: &str,
    pods: &[&Object],
    arguments: &Drain,
) -> Result<(), CliError> {
    if pods.is_empty() {
        return Ok(());
    }
    let summaries = match claims::summaries(session, true).await {
        Ok(summaries) => summaries,
        // A drain itself does not need this permission.
        Err(error) if error.reason == Reason::Forbidden => {
            return Ok(session.warn(&[format!("cannot check the copies of the pods' volumes: {}", error.because)])?);
        }
        Err(error) => return Err(error.into()),
    };
    let Outlook { switches, obstacles } = outlook(node, pods, &summaries, arguments.move_volumes);
    if !obstacles.is_empty() && !arguments.disable_eviction {
        let error = ApiError::new(Reason::Conflict, format!("failed to drain node/{node}"), obstacles.join("; "));
        let hint = "the node remains cordoned; try again when `quorate volume list -A` shows two copies, or add \
            --disable-eviction to stop the pods anyway";
        return Err(error.hint(hint).into());
    }
    session.warn(&obstacles)?;
    for switch in switches {
        writeln!(session.console.err, "note: {switch}")?;
    }
    Ok(())
}

fn outlook(node: &str, pods: &[&Object], summaries: &[VolumeSummary], move_volumes: bool) -> Outlook {
    let mut outlook = Outlook::default();
    for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
        let is_own = |summary: &&VolumeSummary| {
            let is_named = pod.as_pod().named_claims().any(|name| name == summary.claim);
            is_named && pod.namespace() == Some(summary.namespace.as_str()) && summary.node.as_deref() == Some(node)
        };
        let own: Vec<&VolumeSummary> = summaries.iter().filter(is_own).collect();
        // A local volume keeps the pod here in any case, which has a warning of its own.
        if !move_volumes && own.iter().any(|summary| summary.replicas.is_empty()) {
            continue;
        }
        for summary in own {
            let Some(other) = summary.replicas.iter().find(|copy| copy.node != node) else { continue };
            let subject = format!("pvc/{} of pod {}", summary.claim, namespaced_name(pod));
            if other.state.is_current() {
                outlook.switches.push(format!("{subject} switches to its copy on node {}", other.node));
            } else {
                let state = other.to_string();
                outlook.obstacles.push(format!("{subject} cannot switch: {state}"));
            }
        }
    }
    outlook
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::volume::{CopyState, CopyStatus};
    use serde_json::json;

    use super::*;

    fn summary(other: CopyState) -> VolumeSummary {
        let copy = |node: &str, state| CopyStatus { node: node.to_owned(), state, is_serving: false, waiting: None };
        VolumeSummary {
            namespace: "shop".to_owned(),
            claim: "data".to_owned(),
            node: Some("n1".to_owned()),
            replicas: vec![copy("n1", CopyState::Current), copy("n2", other)],
            ..VolumeSummary::default()
        }
    }

    #[test]
    fn volume_switches_only_to_a_current_copy() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db", "namespace": "shop"},
            "spec": {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
        let pod = Object::from_value(pod).unwrap();

        let in_sync = outlook("n1", &[&pod], &[summary(CopyState::InSync)], false);
        assert_eq!(in_sync.switches, ["pvc/data of pod shop/db switches to its copy on node n2"]);
        assert!(in_sync.obstacles.is_empty());
        let behind = outlook("n1", &[&pod], &[summary(CopyState::Behind)], false);
        assert_eq!(behind.obstacles, ["pvc/data of pod shop/db cannot switch: the copy on node n2 is behind"]);
        let foreign = VolumeSummary { namespace: "other".to_owned(), ..summary(CopyState::Behind) };
        assert_eq!(outlook("n1", &[&pod], &[foreign], false), Outlook::default());
    }
}
