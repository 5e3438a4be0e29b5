//! `quorate compose move`.
//!
//! The cluster checks the pods that exist. The command also checks the workloads, because a stopped service could not
//! start after the move.

use quorate_args::volume::OperationWaitArgs;
use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Intent, MAX_VOLUMES, StandbyStatus, VolumeSummary},
};
use quorate_storage::volume_operation::create::allows_node;
use serde::{Deserialize, Serialize};

use super::{Project, by_node, node_name, release_copy};
use crate::compose_state::inventory;
use crate::volume::{
    bind_mounts,
    follow::{Goal, OperationFollower, Wait, follow},
    format,
    start::{self, ClaimGroup},
};

const OBSTACLE_HINT: &str = "set a host path outside the project to `volume` under `x-quorate.paths`, or remove the device or the \
    constraint; then run `quorate compose up` on the project's node, and move it again";

/// The move of a project.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Relocation {
    /// The new node.
    pub node: String,
    /// Whether pods without a controller may be deleted.
    pub force: bool,
    /// Whether it ends once the moves of the volumes are recorded.
    pub no_wait: bool,
    /// The claims of each standby to which the project switches. A user needs no right to choose a node for that.
    #[serde(default)]
    pub standbys: Vec<Vec<String>>,
}

/// Moves the claims of a project in the session's namespace to a node. Its services follow them.
///
/// # Errors
/// Fails if a part of the project cannot follow, or if a move fails.
pub async fn move_project(session: &mut Session<'_>, name: &str, arguments: &Relocation) -> Result<(), CliError> {
    let node = node_name(&arguments.node);
    let wait = OperationWaitArgs { no_wait: arguments.no_wait, ..OperationWaitArgs::default() };
    Box::pin(await_earlier_moves(session, name, node, wait)).await?;
    if !arguments.standbys.is_empty() {
        return Box::pin(switch(session, name, arguments, wait)).await;
    }
    let what = format!("failed to move project {name} to node/{node}");
    let project = Box::pin(Project::load_existing(session, name, &what)).await?;
    let nodes = super::list_nodes(session).await.map_err(|error| match error.reason {
        Reason::Forbidden => error.hint("only an administrator may choose the node of a volume"),
        _ => error,
    })?;
    let Some(target) = nodes.iter().find(|listed| listed.name() == node) else {
        let error = ApiError::new(Reason::NotFound, what, "the cluster has no such node");
        return Err(error.hint("`quorate nodes` lists them").into());
    };

    // A replicated volume can only switch to its other copy.
    let can_move =
        |volume: &&VolumeSummary| volume.replicas.is_empty() || volume.replicas.iter().any(|copy| copy.node == node);
    let (separate, own): (Vec<_>, Vec<_>) =
        project.volumes.iter().partition(|volume| project.separate_path(&volume.claim).is_some());
    let mut sources = by_node(own.into_iter().filter(can_move));
    let has_arrived = sources.remove(&Some(node)).is_some();
    if has_arrived && sources.is_empty() {
        return Ok(writeln!(session.console.out, "Project {name} is already on node/{node}.")?);
    }
    let mut source_nodes = Vec::new();
    for (source, claims) in &sources {
        let Some(source) = nodes.iter().find(|it| Some(it.name()) == *source && it.as_node().is_ready()) else {
            let because = format!("the node of {} is not Ready, or was deleted", format::volumes(claims));
            let hint = format!(
                "if that machine is lost for good, run `quorate compose failover` if the project has a standby, and \
                 otherwise `quorate compose restore --node {node}`"
            );
            return Err(ApiError::new(Reason::Conflict, what, because).hint(hint).into());
        };
        source_nodes.push(source);
    }
    let mut obstacles = find_obstacles(&project, &source_nodes, target);
    for volume in separate.into_iter().filter(|volume| sources.contains_key(&volume.node.as_deref())) {
        let Some(path) = project.separate_path(&volume.claim) else { continue };
        let needs_it = |workload: &&Object| bind_mounts::claim_names(workload).any(|claim| claim == volume.claim);
        match project.workloads.iter().find(needs_it).map(Object::name) {
            Some(service) => obstacles.push(format!("moves leave out {path}, and service {service} needs it")),
            None => writeln!(session.console.err, "note: moves leave out {path}, which no service mounts")?,
        }
    }
    if !obstacles.is_empty() {
        return Err(ApiError::new(Reason::Conflict, what, obstacles.join("\n")).hint(OBSTACLE_HINT).into());
    }
    for volume in project.volumes.iter().filter(|volume| !can_move(volume)) {
        writeln!(session.console.err, "note: volume {} is replicated on other nodes, and stays there", volume.claim)?;
    }
    if sources.is_empty() {
        return Ok(writeln!(session.console.out, "Project {name} has no local data, so there is nothing to move.")?);
    }

    let namespace = session.namespace().to_owned();
    // A request names a limited number of claims. The cluster adds those that are tied to them.
    let parts = sources.values().flat_map(|claims| claims.chunks(MAX_VOLUMES));
    let groups = parts.map(|claims| ClaimGroup { namespace: namespace.clone(), claims: claims.to_vec() });
    let intent = Intent::Move { node: Some(node.to_owned()), force: arguments.force };
    let follower = OperationFollower::new(Goal::Arrival, Wait::start(wait));
    Box::pin(start::start_all(session, groups.collect(), &intent, follower)).await?;
    if arguments.no_wait {
        return Ok(());
    }
    for (source, claims) in source_nodes.iter().zip(sources.values()) {
        project.print_places(session, claims, node, false)?;
        if !project.places(claims).is_empty() {
            // A stopped project, or a program of the host, may still use them.
            writeln!(session.console.out, "The originals stay on node/{}. This project has left them.", source.name())?;
        }
    }
    Ok(writeln!(session.console.out, "Project {name} has moved to node/{node}.")?)
}

/// Moves the claims of a project to their standbys, unless an interrupted attempt has.
async fn switch(
    session: &mut Session<'_>,
    name: &str,
    arguments: &Relocation,
    wait: OperationWaitArgs,
) -> Result<(), CliError> {
    let project = Box::pin(Project::load(session, name)).await?;
    let has_arrived =
        |claim: &String| project.volume(claim).is_some_and(|it| it.node.as_ref() == Some(&arguments.node));
    let remaining = arguments.standbys.iter().filter(|claims| !claims.iter().any(has_arrived));
    let namespace = session.namespace().to_owned();
    let groups = remaining.map(|claims| ClaimGroup { namespace: namespace.clone(), claims: claims.clone() });
    let intent = Intent::Failover { accepts_loss: false, force: arguments.force };
    let follower = OperationFollower::new(Goal::Arrival, Wait::start(wait));
    Box::pin(start::start_all(session, groups.collect(), &intent, follower)).await?;
    if arguments.no_wait {
        return Ok(());
    }
    project.print_places(session, &arguments.standbys.concat(), &arguments.node, false)?;
    Ok(writeln!(session.console.out, "Project {name} has moved to node/{}.", arguments.node)?)
}

/// Fails if a service that uses the data of a standby could not start on its node. A user who may not see the nodes
/// gets only the cluster's checks of the pods.
///
/// # Errors
/// Also fails if the project cannot be read.
pub async fn check_failover(
    session: &Session<'_>,
    name: &str,
    standby: &StandbyStatus,
    what: &str,
) -> Result<(), ApiError> {
    let nodes = match super::list_nodes(session).await {
        Err(error) if error.reason == Reason::Forbidden => return Ok(()),
        listed => listed?,
    };
    let Some(target) = nodes.iter().find(|node| Some(node.name()) == standby.node.as_deref()) else { return Ok(()) };
    if target.as_node().spec().unschedulable() {
        let error = ApiError::new(Reason::Conflict, what, format!("the standby's node {} is cordoned", target.name()));
        return Err(error.hint(format!("run `quorate uncordon {}`", target.name())));
    }
    let workloads = inventory::list(session, name, inventory::WORKLOAD_KINDS).await?;
    let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let project = Project { workloads, claims, ..Project::default() };
    let uses_data =
        |workload: &&Object| bind_mounts::claim_names(workload).any(|used| standby.claims.iter().any(|it| it == used));
    let affected = project.workloads.iter().filter(uses_data);
    let obstacles: Vec<String> = affected.flat_map(|workload| project.obstacles(workload, target)).collect();
    if obstacles.is_empty() {
        return Ok(());
    }
    Err(ApiError::new(Reason::Conflict, what, obstacles.join("\n")).hint(OBSTACLE_HINT))
}

/// Follows the moves of a project's claims to `node` that an interrupted attempt has begun.
async fn await_earlier_moves(
    session: &mut Session<'_>,
    name: &str,
    node: &str,
    wait: OperationWaitArgs,
) -> Result<(), CliError> {
    let claims = inventory::list(session, name, &[&PERSISTENTVOLUMECLAIMS]).await?;
    let mut moves = release_copy::operations(session).await?;
    moves.retain(|it| {
        let is_own = claims.iter().any(|claim| it.claims.iter().any(|name| name == claim.name()));
        is_own && it.target_node.as_deref() == Some(node) && !it.phase.is_final() && it.error.is_none()
    });
    if moves.is_empty() || wait.no_wait { Ok(()) } else { follow(session, moves, wait).await }
}

/// Returns what keeps the services on the `sources` from following. One that is placed elsewhere is not affected.
fn find_obstacles(project: &Project, sources: &[&Object], target: &Object) -> Vec<String> {
    let is_affected = |workload: &&Object| {
        if sources.is_empty() {
            // Without volumes, host paths are all the data that the project has.
            return bind_mounts::data_paths(workload).next().is_some();
        }
        sources.iter().any(|source| allows_node(workload, source))
    };
    project.workloads.iter().filter(is_affected).flat_map(|workload| project.obstacles(workload, target)).collect()
}
