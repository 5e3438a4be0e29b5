//! `quorate node promote` and `quorate node demote`: change a node's role in place.
//!
//! The change continues in the cluster if the command times out or is interrupted.

use std::io;

use quorate_args::{NodeCommand, RoleChange};
use quorate_client::{
    administration,
    error::CliError,
    follower::{Follower, Step, deadline},
    output::{Console, progress::Progress, qualified_name},
    session::Session,
};
use quorate_objects::{kinds::NODES, node_role, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
    kv::query::ReadConsistency,
    rpc::{
        cluster::{ClusterRequest, NodeRole},
        cluster_status::ClusterHealth,
    },
};

pub(crate) async fn run(session: &mut Session<'_>, command: NodeCommand) -> Result<(), CliError> {
    let (RoleChange { name, waiting }, role, verb) = match command {
        NodeCommand::Promote(change) => (change, NodeRole::Member, "promote"),
        NodeCommand::Demote(change) => (change, NodeRole::Worker, "demote"),
    };
    let request = match role {
        NodeRole::Member => ClusterRequest::Promote(name.clone()),
        _ => ClusterRequest::Demote(name.clone()),
    };
    let object = qualified_name(&NODES, &name);
    let old_id = if role == NodeRole::Worker && waiting.wait { id_to_retire(session, &name).await } else { None };
    administration::start(&session.client, request).await?;
    if !waiting.wait {
        writeln!(session.console.out, "{object} is being {verb}d")?;
    } else {
        let progress = Progress::spinner(&format!("Waiting for {object} to become a {role}"));
        let poll = async || match pending_reason(session, &name, role, old_id).await {
            Ok(None) => Ok(Step::Done(())),
            Ok(Some(reason)) => Ok(Step::Pending(reason)),
            Err(error) if error.reason == Reason::NotFound => Err(error),
            Err(error) => Ok(Step::Unknown(error)),
        };
        let follower = Follower { progress: Some(&progress), ..Follower::until(deadline(waiting.timeout)) };
        follower.follow(poll).await.map_err(|error| error.into_error(&format!("{object} to become a {role}")))?;
        drop(progress);
        writeln!(session.console.out, "{object} {verb}d")?;
    }
    if role == NodeRole::Worker {
        print_rotation_advice(&name, &mut session.console)?;
    }
    Ok(())
}

/// Returns the ID that a member gives up when it is demoted.
async fn id_to_retire(session: &Session<'_>, name: &str) -> Option<NodeId> {
    // The request for the demotion reports a missing node or an unreachable cluster.
    let node = session.get(&NODES, name, ReadConsistency::Stale).await.ok()?;
    if node_role::role(&node) != NodeRole::Member {
        return None;
    }
    node.as_node().id()
}

/// Returns the reason why a node does not have its new role yet, or `None` once it has.
async fn pending_reason(
    session: &Session<'_>,
    name: &str,
    role: NodeRole,
    old_id: Option<NodeId>,
) -> Result<Option<String>, ApiError> {
    let health = administration::health(&session.client).await?;
    let is_member = health.members.iter().any(|member| member.name == name);
    if is_member && role == NodeRole::Member {
        return Ok(None);
    }
    // This read also ends the wait if the node has been deleted.
    let node = session.get(&NODES, name, ReadConsistency::Linearizable).await?;
    let state = match role {
        NodeRole::Member => "is still a worker",
        _ if is_member => "is still a member",
        _ if !node.is_true("Ready") => "is not Ready",
        _ if old_id.is_some() && node.as_node().id() == old_id => "still has its identity as a member",
        _ => return Ok(None),
    };
    let reported = wait_of(health, name);
    Ok(Some(reported.unwrap_or_else(|| format!("{name} {state}"))))
}

/// Recommends a CA rotation if the removed node was a member. Other nodes hold no cluster keys.
pub(crate) fn advise_after_removal(node: &Object, console: &mut Console<'_>) -> io::Result<()> {
    match node_role::role(node) {
        NodeRole::Member => print_rotation_advice(node.name(), console),
        NodeRole::Worker | NodeRole::Witness => Ok(()),
    }
}

fn print_rotation_advice(name: &str, console: &mut Console<'_>) -> io::Result<()> {
    writeln!(
        console.err,
        "note: as a member, {name} held the cluster's keys; once it is no longer one, run `quorate ca rotate` to \
         revoke them"
    )
}

/// Returns what a change of a node's membership waits for, if the leader reports anything.
pub(crate) fn wait_of(health: ClusterHealth, node: &str) -> Option<String> {
    health.node_waits?.remove(node)
}

#[cfg(test)]
mod tests {
    use quorate_client::testing::{changed, not_found, objects};
    use quorate_proto::rpc::{ChangeKind, Response};
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        status::tests::{health_response, overview},
        tests::run_command,
    };

    fn node(name: &str, labels: &Value) -> Value {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "uid": "u", "labels": labels},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    }

    #[tokio::test(start_paused = true)]
    async fn role_changes_wait_for_the_member_list() {
        let mut without = overview();
        without.members.pop();
        let (done, found) = (|| Ok(vec![Response::Done]), || Ok(vec![objects(&[node("n3", &json!({}))])]));
        let rejected = Err(ApiError::new(Reason::Unauthorized, "failed to connect", "rejected"));

        let responses = vec![done(), health_response(&without), found(), rejected, health_response(&overview())];
        let promoted = run_command("quorate node promote n3", "", responses).await;
        assert!(promoted.contains("node/n3 promoted") && !promoted.contains("ca rotate"), "{promoted}");

        let responses =
            vec![found(), done(), health_response(&overview()), found(), health_response(&without), found()];
        let demoted = run_command("quorate node demote n3", "", responses).await;
        assert!(demoted.contains("node/n3 demoted") && demoted.contains("`quorate ca rotate`"), "{demoted}");

        let responses = vec![done(), health_response(&without), Ok(vec![Response::Error(not_found("node/n3"))])];
        let deleted = run_command("quorate node promote n3", "", responses).await;
        assert!(deleted.contains("error: ") && !deleted.contains("promoted"), "{deleted}");
    }

    #[tokio::test(start_paused = true)]
    async fn demotion_waits_for_the_new_id() {
        let mut without = overview();
        without.members.pop();
        let mut member = node("n3", &json!({}));
        member["spec"] = json!({"providerID": format!("quorate://1/{}", NodeId(3))});
        let found = || Ok(vec![objects(std::slice::from_ref(&member))]);
        let mut responses = vec![found(), Ok(vec![Response::Done])];
        responses.extend([health_response(&without), found(), health_response(&without), found()]);
        let printed = run_command("quorate node demote n3 --timeout 400ms", "", responses).await;
        assert!(printed.contains("n3 still has its identity as a member"), "{printed}");
        assert!(!printed.contains("node/n3 demoted"), "{printed}");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_removal_of_a_member_recommends_rotation() {
        for line in ["quorate leave n3 --wait=false", "quorate delete node n3 --wait=false"] {
            for (labels, is_member) in [(json!({}), true), (json!({node_role::ROLE_LABEL: "worker"}), false)] {
                let no_loss = vec![Err(ApiError::new(Reason::NotFound, "failed to explain the loss", "no such node"))];
                let mut responses = if line.contains("leave") { crate::tests::no_bind_mounts() } else { no_loss };
                responses.push(changed(ChangeKind::Configured, &node("n3", &labels)));
                let printed = run_command(line, "", responses).await;
                assert_eq!(printed.contains("`quorate ca rotate`"), is_member, "{printed}");
            }
        }
    }
}
