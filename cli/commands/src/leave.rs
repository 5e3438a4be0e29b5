//! `quorate leave`: remove a node from the cluster gracefully, and wait for it.
//!
//! The removal continues in the cluster if the command times out or is interrupted. With
//! `--move-volumes`, it is requested only after the last volume has moved.

use quorate_args::Leave;
use quorate_client::{
    administration,
    error::CliError,
    follower::{self, FollowError, Follower, Step},
    output::qualified_name,
    session::Session,
};
use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::write::WriteOperation,
};

use crate::{
    cordon,
    node::{advise_after_removal, wait_of},
    volume::{
        bind_mounts,
        evacuate::{self, Evacuation},
    },
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Leave) -> Result<(), CliError> {
    let deadline = follower::deadline(arguments.timeout);
    bind_mounts::warn_of_stranded(session, &arguments.name, arguments.move_volumes).await?;
    if arguments.move_volumes {
        CliError::if_any(cordon::cordon_nodes(session, std::slice::from_ref(&arguments.name), false).await?)?;
        // A node that leaves also loses its pods without a controller.
        let evacuation = Evacuation { node: &arguments.name, force: true, deadline };
        Box::pin(evacuate::move_volumes(session, evacuation)).await?;
    }
    let written = session.write(WriteOperation::Leave(arguments.name.clone()), false).await?;
    session.warn(&written.warnings)?;
    let node = written.object;
    let name = qualified_name(&NODES, &arguments.name);
    if !arguments.wait {
        writeln!(session.console.out, "{name} is leaving")?;
        return Ok(advise_after_removal(&node, &mut session.console)?);
    }
    let mut last_reported = None;
    let mut is_reachable = is_node_reachable(&node);
    let poll = async || -> Result<_, CliError> {
        // The compiler rejects an async closure that borrows the session and, mutably, one of its fields.
        let session = &mut *session;
        // Use a stale read, so that the leaving node can serve it after its peers have
        // disconnected.
        match session.get(&NODES, &arguments.name, ReadConsistency::Stale).await {
            Err(error) if error.reason == Reason::NotFound => return Ok(Step::Done(())),
            Err(error) => return Err(error.into()),
            Ok(current) if current.uid() != node.uid() => return Ok(Step::Done(())),
            Ok(current) => is_reachable = is_node_reachable(&current),
        }
        if let Some(reason) = pending_reason(session, &arguments.name).await
            && last_reported.as_ref() != Some(&reason)
        {
            writeln!(session.console.err, "{reason}")?;
            last_reported = Some(reason);
        }
        Ok(Step::Pending("the node is still leaving".to_owned()))
    };
    let event = format!("{name} to leave");
    Follower::until(deadline).follow(poll).await.map_err(|error| match error {
        FollowError::TimedOut(because) => {
            let error = ApiError::new(Reason::Timeout, format!("timed out waiting for {event}"), because);
            error.hint("`quorate cluster status` shows what it is waiting for").into()
        }
        error => error.into_error(&event),
    })?;
    if is_reachable {
        writeln!(
            session.console.out,
            "{name} has left; its daemon will stop, and the machine can rejoin with --fresh"
        )?;
    } else {
        writeln!(session.console.out, "{name} has left")?;
        let remedy = "run `quorate reset` on it to stop its daemon and erase the cluster key";
        session.warn(&[format!("{name} was unreachable and may not know that it has left: {remedy}")])?;
    }
    Ok(advise_after_removal(&node, &mut session.console)?)
}

fn is_node_reachable(node: &Object) -> bool {
    node.as_node().ready_status() != Some("Unknown")
}

/// Returns the leader's reason why the node cannot leave yet, if it is known.
async fn pending_reason(session: &Session<'_>, node: &str) -> Option<String> {
    let overview = administration::health(&session.client).await.ok()?;
    wait_of(overview, node)
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::cluster_status::ClusterHealth;

    use super::*;
    use crate::status::tests::overview;

    #[test]
    fn wait_is_found_by_node_name() {
        let waits = vec!["first".to_owned(), "second".to_owned()];
        let node_waits = Some([("n10".to_owned(), "second".to_owned())].into());
        let health = ClusterHealth { waits, node_waits, ..overview() };
        assert_eq!(wait_of(health.clone(), "n10").as_deref(), Some("second"));
        assert_eq!(wait_of(health, "n1"), None);
    }
}
