//! `quorate delete`: deletes objects, and waits until they are gone.
//!
//! Invariant: an object of the same name and another uid is another object: waiting ends when the one that was deleted is gone.

use std::{io::Read, time::Duration};

use quorate_objects::{
    kinds::{Kind, PODS},
    object::Object,
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read as Freshness,
    rpc::{Answer, Propagation, Reference, Request},
};
use tokio::time::{Instant, sleep};

use super::{apply::in_namespace, get};
use crate::{
    args::{Cascade, Delete, Files, Selectors},
    client::unexpected,
    error::Failure,
    output::{self, qualified_name},
    resource::{manifests, targets},
    session::{Changed, Filter, Session},
};

/// An object that is to go.
type Meant = (&'static Kind, Reference);

/// How often to look whether an object is gone.
const LOOK: Duration = Duration::from_millis(200);

/// How long a node has to say that a pod which got no time has stopped: a second for the pod, the rest for the node.
const OVERDUE: Duration = Duration::from_secs(5);

pub(crate) async fn run(session: &mut Session<'_>, arguments: Delete, stdin: &mut dyn Read) -> Result<(), Failure> {
    let grace = grace(&arguments)?;
    let meant = match arguments.filename.is_empty() {
        true => chosen(session, &arguments).await?,
        false => {
            let files = Files { filename: arguments.filename.clone(), recursive: arguments.recursive };
            written(session, &files, stdin)?
        }
    };
    if meant.is_empty() {
        let filter = Filter::from(arguments.selectors.clone());
        get::nothing(session, &targets::parse(&arguments.what)?, &filter)?;
    }
    // What was selected may be gone before its turn comes: with its owner, that is.
    let may_be_gone = arguments.ignore_not_found || selects(&arguments);
    let mut refusals = Vec::new();
    let mut deleted = Vec::new();
    for (kind, object) in meant {
        match delete(session, &object, grace, arguments.cascade).await {
            Ok(Changed { object: last, warnings, .. }) => {
                session.warn(&warnings)?;
                writeln!(session.console.out, "{} deleted", qualified_name(kind, &object.name))?;
                deleted.push((kind, object, last));
            }
            Err(refusal) if refusal.reason == Reason::NotFound && may_be_gone => {}
            Err(refusal) => refusals.push(refusal),
        }
    }
    if arguments.wait {
        let deadline = (!arguments.timeout.is_zero()).then(|| Instant::now() + arguments.timeout);
        for (kind, object, last) in &deleted {
            match gone(session, kind, object, last, grace, deadline).await {
                Ok(warnings) => session.warn(&warnings)?,
                Err(refusal) => refusals.push(refusal),
            }
        }
    }
    Failure::if_any(refusals)
}

/// Whether objects are selected, not named. All namespaces alone select nothing: too much would go by mistake.
fn selects(arguments: &Delete) -> bool {
    let Selectors { selector, field_selector, .. } = &arguments.selectors;
    arguments.all || !selector.is_empty() || !field_selector.is_empty()
}

/// What manifests name, in the order in which it goes: what others need goes last.
fn written(session: &Session<'_>, files: &Files, stdin: &mut dyn Read) -> Result<Vec<Meant>, Failure> {
    let mut objects = Vec::new();
    for manifest in manifests::collect(files, stdin, "deleted")?.iter().rev() {
        let object = in_namespace(session, manifest, "deleted")?;
        let kind = Kind::of(object.api_version(), object.kind());
        let kind = kind.map_or_else(|| targets::kind(object.kind()), Ok)?;
        objects.push((kind, reference(session, kind, &object)));
    }
    Ok(objects)
}

/// What the command line names or selects.
async fn chosen(session: &Session<'_>, arguments: &Delete) -> Result<Vec<Meant>, Failure> {
    let filter = Filter::from(arguments.selectors.clone());
    let mut objects = Vec::new();
    for target in targets::parse(&arguments.what)? {
        match (target.name, selects(arguments)) {
            (Some(name), false) if !filter.all_namespaces => {
                objects.push((target.kind, session.reference(target.kind, &name)));
            }
            (Some(_), _) => {
                let because = "objects are either named or selected";
                return Err(Failure::usage("nothing was deleted", because, "leave out their names, or what selects"));
            }
            (None, false) => {
                let hint = "name them, select them with -l, or take --all";
                return Err(targets::unnamed(target.kind, "deleted", hint));
            }
            (None, true) => {
                let (_, found) = session.list(target.kind, &filter).await?;
                objects.extend(found.iter().map(|object| (target.kind, reference(session, target.kind, object))));
            }
        }
    }
    Ok(objects)
}

fn reference(session: &Session<'_>, kind: &Kind, object: &Object) -> Reference {
    let namespace = object.namespace().map(str::to_owned);
    Reference { namespace, ..session.reference(kind, object.name()) }
}

/// The seconds that pods get to stop; none only where nobody is to wait for their nodes, as with `kubectl`.
fn grace(arguments: &Delete) -> Result<Option<u32>, Failure> {
    match (arguments.force, arguments.grace_period) {
        (true, None | Some(0)) => Ok(Some(0)),
        (true, Some(_)) => {
            let because = "--force gives pods no time to stop";
            Err(Failure::usage("nothing was deleted", because, "leave out --force, or --grace-period"))
        }
        (false, None) => Ok(arguments.now.then_some(1)),
        (false, Some(seconds)) => Ok(Some(seconds.max(1))),
    }
}

async fn delete(
    session: &Session<'_>,
    object: &Reference,
    grace_seconds: Option<u32>,
    cascade: Cascade,
) -> Result<Changed, Refusal> {
    let request = session.client.request_id();
    let propagation = match cascade {
        Cascade::Background => Propagation::Background,
        Cascade::Foreground => Propagation::Foreground,
        Cascade::Orphan => Propagation::Orphan,
    };
    session.change(Request::Delete { request, object: object.clone(), grace_seconds, propagation }).await
}

/// Waits until an object is gone; what the cluster says of that. A pod that its node does not tell of in time goes by force: its deletion is
/// asked for again.
async fn gone(
    session: &Session<'_>,
    kind: &Kind,
    object: &Reference,
    last: &Object,
    grace: Option<u32>,
    deadline: Option<Instant>,
) -> Result<Vec<String>, Refusal> {
    let request = Request::Get { object: object.clone(), read: Freshness::Linearizable };
    let (mut asked, mut warnings) = (Instant::now(), Vec::new());
    loop {
        match session.client.ask(request.clone()).await {
            Err(refusal) if refusal.reason == Reason::NotFound => return Ok(warnings),
            Err(refusal) => return Err(refusal),
            Ok(Answer::Objects { objects, .. }) => {
                let there = objects.first().map(output::read).transpose()?;
                if there.is_none_or(|there| there.uid() != last.uid()) {
                    return Ok(warnings);
                }
            }
            Ok(answer) => return Err(unexpected(&request, &answer)),
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let name = qualified_name(kind, &object.name);
            let because = "it is being deleted, but was still there when the time was over";
            return Err(Refusal::new(Reason::Timeout, format!("{name} is not gone"), because)
                .hint(format!("`quorate describe {name}` shows what it waits for")));
        }
        if kind == &PODS && grace == Some(0) && asked.elapsed() >= OVERDUE {
            asked = Instant::now();
            // If that is refused, the next look says what has become of the pod.
            let again = delete(session, object, grace, Cascade::Background).await;
            warnings = again.map_or(warnings, |changed| changed.warnings);
        }
        sleep(LOOK).await;
    }
}
