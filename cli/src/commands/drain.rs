//! `quorate drain`: has the pods of nodes replaced elsewhere, as fast as disruption budgets allow.
//!
//! Each round looks at what is there and evicts what may go, so that a drain that was interrupted goes on when it is run again.
//!
//! Invariant: nothing is evicted from a node before it is cordoned, and before it is clear that all its pods may go. Budgets are passed over only
//! if that is asked for.

mod filter;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    kinds::{NODES, PODS},
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    error::{Reason, Refusal},
    rpc::{Propagation, Reference, Request},
};
use tokio::time::{Instant, sleep};

use self::filter::choose;
use super::cordon;
use crate::{
    args::Drain,
    error::Failure,
    output::qualified_name,
    session::{Filter, Session},
};

/// How often to look what is left, and to ask again for what a budget forbids.
const LOOK: Duration = Duration::from_secs(1);

pub(crate) async fn run(session: &mut Session<'_>, arguments: Drain) -> Result<(), Failure> {
    let nodes = match &arguments.selector {
        None => arguments.names.clone(),
        Some(labels) => {
            let filter = Filter { labels: labels.clone(), ..Filter::default() };
            let (_, nodes) = session.list(&NODES, &filter).await?;
            nodes.iter().map(|node| node.name().to_owned()).collect()
        }
    };
    if nodes.is_empty() {
        session.note_nothing(false)?;
    }
    Failure::if_any(cordon::keep_off(session, &nodes, arguments.dry_run).await?)?;
    let mut refusals = Vec::new();
    for node in nodes {
        let done = if arguments.dry_run {
            rehearse(session, &node, &arguments).await
        } else {
            drain(session, &node, &arguments).await
        };
        let note = if arguments.dry_run { " (dry run)" } else { "" };
        match done {
            Ok(()) => writeln!(session.console.out, "{} drained{note}", qualified_name(&NODES, &node))?,
            Err(Failure::Refused(several)) => refusals.extend(several),
            Err(failure) => return Err(failure),
        }
    }
    Failure::if_any(refusals)
}

/// The pods of a node that are to go.
async fn leaving(
    session: &mut Session<'_>,
    node: &str,
    arguments: &Drain,
    told: &mut BTreeSet<String>,
) -> Result<Vec<Object>, Failure> {
    let filter = Filter {
        all_namespaces: true,
        labels: arguments.pod_selector.clone(),
        fields: format!("spec.nodeName={node}"),
        ..Filter::default()
    };
    let (_, pods) = session.list(&PODS, &filter).await?;
    let chosen = choose(pods, arguments).map_err(|because| {
        Refusal::new(Reason::Conflict, format!("{} was not drained", qualified_name(&NODES, node)), because)
            .hint("it stays cordoned; `quorate uncordon` lets new pods on it again")
    })?;
    for warning in chosen.warnings {
        if told.insert(warning.clone()) {
            writeln!(session.console.err, "warning: {warning}")?;
        }
    }
    Ok(chosen.leaving)
}

/// Evicts pods until none is left that is to go.
async fn drain(session: &mut Session<'_>, node: &str, arguments: &Drain) -> Result<(), Failure> {
    // Each node has its own: what is evicted from one when the time is over for another would not be waited for.
    let deadline = (!arguments.timeout.is_zero()).then(|| Instant::now() + arguments.timeout);
    let mut told = BTreeSet::new();
    // What was told to go, by uid: a pod of the same name on this node may be another.
    let mut evicted: BTreeMap<String, String> = BTreeMap::new();
    loop {
        let mut pods = leaving(session, node, arguments, &mut told).await?;
        for (_, name) in evicted.extract_if(.., |uid, _| pods.iter().all(|pod| pod.uid() != uid)) {
            writeln!(session.console.out, "pod/{name} evicted")?;
        }
        let now = session.clock.wall();
        for pod in pods.extract_if(.., |pod| is_overdue(pod, arguments, now)) {
            evicted.remove(pod.uid());
            let warning = format!("pod {} should have ended, and is not waited for", place(&pod));
            if told.insert(warning.clone()) {
                writeln!(session.console.err, "warning: {warning}")?;
            }
        }
        if pods.is_empty() {
            return Ok(());
        }
        let mut waits = None;
        for pod in &pods {
            if !pod.is_terminating() {
                match evict(session, pod, arguments).await {
                    Ok(()) => writeln!(session.console.err, "evicting pod {}", place(pod))?,
                    Err(refusal) if refusal.reason == Reason::NotFound => continue,
                    Err(refusal) if refusal.reason == Reason::TooManyRequests => {
                        let line = format!("pod {} has to wait: {}", place(pod), refusal.because);
                        if told.insert(place(pod)) {
                            writeln!(session.console.err, "{line}")?;
                        }
                        waits = Some(line);
                        continue;
                    }
                    Err(refusal) => return Err(refusal.into()),
                }
            }
            evicted.insert(pod.uid().to_owned(), pod.name().to_owned());
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let ending = || format!("{} of its pods have not ended yet", pods.len());
            let name = qualified_name(&NODES, node);
            let because = format!("the time was over: {}", waits.unwrap_or_else(ending));
            let refusal = Refusal::new(Reason::Timeout, format!("{name} was not drained"), because);
            return Err(refusal.hint("run it again to go on; pods of a node that is lost end when it returns").into());
        }
        sleep(LOOK).await;
    }
}

/// Says of each pod whether it could go now.
async fn rehearse(session: &mut Session<'_>, node: &str, arguments: &Drain) -> Result<(), Failure> {
    for pod in leaving(session, node, arguments, &mut BTreeSet::new()).await? {
        match evict(session, &pod, arguments).await {
            Ok(()) => writeln!(session.console.out, "pod/{} evicted (dry run)", pod.name())?,
            Err(refusal) if refusal.reason == Reason::TooManyRequests => {
                writeln!(session.console.out, "pod/{} would have to wait: {}", pod.name(), refusal.because)?;
            }
            Err(refusal) => return Err(refusal.into()),
        }
    }
    Ok(())
}

async fn evict(session: &Session<'_>, pod: &Object, arguments: &Drain) -> Result<(), Refusal> {
    let object = Reference {
        kind: PODS.qualified(),
        namespace: pod.namespace().map(str::to_owned),
        name: pod.name().to_owned(),
    };
    let request = session.client.request_id();
    let (grace_seconds, dry_run) = (arguments.grace_period, arguments.dry_run);
    let request = match (arguments.disable_eviction, dry_run) {
        (false, _) => Request::Evict { request, object, grace_seconds, dry_run },
        // Nothing would hinder it.
        (true, true) => return Ok(()),
        (true, false) => {
            // At 0 it would be forgotten, not stopped.
            let grace_seconds = grace_seconds.map(|seconds| seconds.max(1));
            Request::Delete { request, object, grace_seconds, propagation: Propagation::Background }
        }
    };
    session.change(request).await.map(drop)
}

/// Whether a pod has had its time to stop, and so much more that nobody is to wait for it.
fn is_overdue(pod: &Object, arguments: &Drain, now: Timestamp) -> bool {
    let late = i64::from(arguments.skip_wait_for_delete_timeout);
    let until = pod.deletion_timestamp().and_then(|text| text.parse::<Timestamp>().ok());
    late > 0 && until.is_some_and(|until| now.duration_since(until).as_secs() > late)
}

/// `default/web-1`.
fn place(pod: &Object) -> String {
    format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name())
}

#[cfg(test)]
mod tests;
