//! `quorate drain`: evict the pods from nodes, as fast as disruption budgets allow.
//!
//! Each round lists the remaining pods and evicts those it can, so an interrupted drain resumes
//! when it is run again. Budgets are bypassed only with `--disable-eviction`.
//!
//! Invariant: no pod is evicted until its node is cordoned and all of the node's pods have passed
//! the drain filter. With `--move-volumes`, its volumes must also have moved.

mod filter;
mod pinned_data;
mod replicated_data;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufReader, Read},
    time::Duration,
};

use quorate_args::Drain;
use quorate_client::{
    confirmation::ask,
    error::CliError,
    follower,
    output::{namespaced_name, progress::Progress, qualified_name},
    session::{Filter, Session, reference_to},
};
use quorate_objects::{
    compose::SERVICE_LABEL,
    kinds::{NODES, PODS},
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::{
        Propagation,
        write::{DeleteOptions, WriteOperation},
    },
};
use tokio::time::{Instant, sleep};

use self::filter::filter_pods;
use crate::{
    cordon, scale,
    volume::{
        bind_mounts,
        evacuate::{self, Evacuation, retained},
    },
};

/// Interval between listing the remaining pods and retrying evictions that a budget blocked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(session: &mut Session<'_>, arguments: Drain, stdin: &mut dyn Read) -> Result<(), CliError> {
    let nodes = match &arguments.selector {
        None => arguments.names.clone(),
        Some(labels) => {
            let nodes = session.list(&NODES, &Filter::labelled(labels.as_str())).await?;
            nodes.iter().map(|node| node.name().to_owned()).collect()
        }
    };
    if nodes.is_empty() {
        session.print_no_resources(false)?;
    }
    if scale::is_interactive(session) && !(arguments.move_volumes || arguments.force || arguments.dry_run) {
        Box::pin(confirm_stopped_projects(session, &nodes, &arguments, stdin)).await?;
    }
    CliError::if_any(cordon::cordon_nodes(session, &nodes, arguments.dry_run).await?)?;
    let mut errors = Vec::new();
    for node in nodes {
        bind_mounts::warn_of_stranded(session, &node, arguments.move_volumes).await?;
        let done = if arguments.dry_run {
            drain_dry_run(session, &node, &arguments).await
        } else {
            drain(session, &node, &arguments).await
        };
        let note = if arguments.dry_run { " (dry run)" } else { "" };
        match done {
            Ok(()) => writeln!(session.console.out, "{} drained{note}", qualified_name(&NODES, &node))?,
            Err(CliError::Api(several)) => errors.extend(several),
            Err(failure) => return Err(failure),
        }
    }
    CliError::if_any(errors)
}

/// Asks before a drain stops Compose projects whose data is only on these nodes.
async fn confirm_stopped_projects(
    session: &mut Session<'_>,
    nodes: &[String],
    arguments: &Drain,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let mut projects = BTreeSet::new();
    for node in nodes {
        let pods = session.list(&PODS, &pods_on(node, arguments)).await?;
        let with_data: Vec<&Object> = pods.iter().filter(|pod| pinned_data::has_claims(pod)).collect();
        let pinned = pinned_data::find(session, node, &with_data, false).await?;
        projects.extend(pinned.iter().filter_map(|pinned| pinned.project.clone()));
    }
    if projects.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(projects).join(", ");
    if ask(
        &format!("This stops {names} until `quorate uncordon`, because the data is only there. Go on?"),
        &mut BufReader::new(stdin),
        &mut session.console,
    )? {
        return Ok(());
    }
    let error = ApiError::new(Reason::BadRequest, "failed to drain", "it was not confirmed; nothing was changed");
    Err(error.hint("`--move-volumes` moves the projects to other nodes").into())
}

fn pods_on(node: &str, arguments: &Drain) -> Filter {
    Filter { labels: arguments.pod_selector.clone(), fields: format!("spec.nodeName={node}"), ..Filter::everywhere() }
}

/// Names the Compose service that a pod runs.
fn service_name(pod: &Object) -> Option<String> {
    Some(format!("service/{} in {}", pod.label(SERVICE_LABEL)?, pod.namespace()?))
}

/// Lists the pods to evict from a node, and prints each new warning once.
async fn pods_to_evict(
    session: &mut Session<'_>,
    node: &str,
    arguments: &Drain,
    reported: &mut BTreeSet<String>,
) -> Result<Vec<Object>, CliError> {
    let pods = session.list(&PODS, &pods_on(node, arguments)).await?;
    let filtered = filter_pods(pods, arguments).map_err(|blocked| {
        let what = format!("failed to drain {}", qualified_name(&NODES, node));
        ApiError::new(Reason::Conflict, what, blocked.to_string())
            .hint("the node remains cordoned; run `quorate uncordon` to make it schedulable again")
    })?;
    // Each pod is checked once, because the check lists all volumes.
    let unchecked: Vec<&Object> = filtered
        .to_evict
        .iter()
        .filter(|pod| pinned_data::has_claims(pod) && reported.insert(format!("claims of {}", pod.uid())))
        .collect();
    let pinned = pinned_data::find(session, node, &unchecked, arguments.move_volumes).await?;
    Box::pin(replicated_data::check(session, node, &unchecked, arguments)).await?;
    for warning in pinned.into_iter().map(|pinned| pinned.warning).chain(filtered.warnings) {
        if reported.insert(warning.clone()) {
            writeln!(session.console.err, "warning: {warning}")?;
        }
    }
    Ok(filtered.to_evict)
}

/// Evicts pods until none remains to be evicted.
async fn drain(session: &mut Session<'_>, node: &str, arguments: &Drain) -> Result<(), CliError> {
    // The deadline is per node. With a shared one, pods evicted from a later node might not be
    // waited for.
    let deadline = follower::deadline(arguments.timeout);
    let mut reported = BTreeSet::new();
    if arguments.move_volumes {
        // A move deletes pods, so they must pass the filter first.
        let pods = pods_to_evict(session, node, arguments, &mut reported).await?;
        let is_of_project = |pod: &Object| pod.label(SERVICE_LABEL).is_some() || !pinned_data::has_claims(pod);
        session.console.out.set_for_compose(pods.iter().any(pinned_data::has_claims) && pods.iter().all(is_of_project));
        Box::pin(evacuate::move_volumes(session, Evacuation { node, force: arguments.force, deadline })).await?;
    }
    // Keyed by UID, because a new pod on this node may reuse a name.
    let mut evicted: BTreeMap<String, String> = BTreeMap::new();
    let progress = Progress::items(&format!("Draining {node}"), 0);
    loop {
        let mut pods = pods_to_evict(session, node, arguments, &mut reported).await?;
        for (_, name) in evicted.extract_if(.., |uid, _| pods.iter().all(|pod| pod.uid() != uid)) {
            writeln!(session.console.out, "{name} evicted")?;
        }
        let now = session.clock.wall();
        for pod in pods.extract_if(.., |pod| is_overdue(pod, arguments, now)) {
            evicted.remove(pod.uid());
            let warning = format!("not waiting for pod {}: its grace period has expired", namespaced_name(&pod));
            if reported.insert(warning.clone()) {
                writeln!(session.console.err, "warning: {warning}")?;
            }
        }
        if pods.is_empty() {
            return Ok(());
        }
        progress.set_remaining(pods.len());
        let mut blocked = None;
        for pod in &pods {
            if !pod.is_terminating() {
                match evict(session, pod, arguments).await {
                    Ok(()) => {
                        let name = service_name(pod).unwrap_or_else(|| format!("pod {}", namespaced_name(pod)));
                        writeln!(session.console.err, "evicting {name}")?;
                    }
                    Err(error) if error.reason == Reason::NotFound => continue,
                    Err(error) if error.reason == Reason::TooManyRequests => {
                        let line = format!("cannot evict pod {} yet: {}", namespaced_name(pod), error.because);
                        if reported.insert(namespaced_name(pod)) {
                            writeln!(session.console.err, "{line}")?;
                        }
                        blocked = Some(line);
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            evicted.insert(pod.uid().to_owned(), service_name(pod).unwrap_or_else(|| format!("pod/{}", pod.name())));
        }
        progress.set_message(blocked.as_deref().unwrap_or_default());
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let ending = || format!("{} of its pods have not terminated", pods.len());
            let name = qualified_name(&NODES, node);
            let because = format!("timed out: {}", blocked.unwrap_or_else(ending));
            let error = ApiError::new(Reason::Timeout, format!("failed to drain {name}"), because);
            return Err(error
                .hint("run the command again to continue; pods on a lost node terminate when it returns")
                .into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reports for each pod whether it could be evicted now.
async fn drain_dry_run(session: &mut Session<'_>, node: &str, arguments: &Drain) -> Result<(), CliError> {
    let pods = pods_to_evict(session, node, arguments, &mut BTreeSet::new()).await?;
    let moved = if arguments.move_volumes { evacuate::claims_on(session, node).await? } else { Vec::new() };
    for claim in &moved {
        writeln!(session.console.out, "{claim} moved (dry run)")?;
    }
    if arguments.move_volumes {
        let unclaimed = Box::pin(retained::list(session, node)).await?.unwrap_or_default();
        for volume in unclaimed.iter().filter(|volume| !retained::has_temporary_claim(volume)) {
            writeln!(session.console.out, "pv/{} moved (dry run)", volume.name())?;
        }
    }
    for pod in pods {
        if moved.iter().any(|claim| claim.is_named_by(&pod)) {
            writeln!(session.console.out, "pod/{} moved with its volumes (dry run)", pod.name())?;
            continue;
        }
        match evict(session, &pod, arguments).await {
            Ok(()) => writeln!(session.console.out, "pod/{} evicted (dry run)", pod.name())?,
            Err(error) if error.reason == Reason::TooManyRequests => {
                writeln!(session.console.out, "pod/{} cannot be evicted yet: {}", pod.name(), error.because)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn evict(session: &Session<'_>, pod: &Object, arguments: &Drain) -> Result<(), ApiError> {
    let object = reference_to(&PODS, pod);
    let (grace_seconds, dry_run) = (arguments.grace_period, arguments.dry_run);
    let written = match (arguments.disable_eviction, dry_run) {
        (false, _) => {
            let options = DeleteOptions { grace_seconds, ..DeleteOptions::default() };
            session.write(WriteOperation::Evict(object, options), dry_run).await
        }
        // Nothing can block a plain deletion.
        (true, true) => return Ok(()),
        (true, false) => {
            // A grace period of 0 would remove the pod object without waiting for it to stop.
            let grace_seconds = grace_seconds.map(|seconds| seconds.max(1));
            session.delete(object, grace_seconds, Propagation::Background).await
        }
    };
    written.map(drop)
}

/// Returns whether a pod's grace period expired more than `--skip-wait-for-delete-timeout` ago.
fn is_overdue(pod: &Object, arguments: &Drain, now: Timestamp) -> bool {
    let late = i64::from(arguments.skip_wait_for_delete_timeout);
    let until = pod.deletion_timestamp().and_then(|text| text.parse::<Timestamp>().ok());
    late > 0 && until.is_some_and(|until| now.duration_since(until).as_secs() > late)
}

#[cfg(test)]
mod tests;
