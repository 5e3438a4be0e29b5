//! `quorate explain why`: the causal story of one object: why it waits, why it restarts, why it is not reachable.
//!
//! All of it stands in objects and events that the cluster keeps anyway; here it is put in order, from what was asked about down to what
//! is to blame.
//!
//! Invariant: what is well is told in one line, and nothing that is to blame is left out without its number.

mod context;
pub(crate) mod field;
mod node;
mod pod;
mod service;
mod workload;

use quorate_objects::{
    kinds::{Access, CONFIGMAPS, KINDS, Kind, SECRETS},
    object::Object,
};
use quorate_proto::{error::Refusal, kv::query::Read};

use self::context::Scene;
use crate::{
    args::{Explain, Story},
    error::Failure,
    resource::targets,
    session::{Filter, Session},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Explain) -> Result<(), Failure> {
    let what = match arguments {
        Explain { story: Some(Story::Why { what }), .. } => what,
        Explain { field, .. } => return field::run(&field.unwrap_or_default(), &mut session.console),
    };
    let mut named = Vec::new();
    for target in targets::parse(&what)? {
        named.push(target.one("explained")?);
    }
    let mut refusals = Vec::new();
    for (kind, name) in named {
        match session.show(async |session| look(session, kind, &name).await).await? {
            Ok((object, scene)) => {
                let mut story = scene.story(&object);
                // What was decided a moment ago may not stand in any object yet.
                for reason in decided(session, kind, &object).await {
                    if !story.contains(&reason) {
                        story.push_str(&format!("  the leader says: {reason}\n"));
                    }
                }
                write!(session.console.out, "{story}")?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

/// Why the object waits, as the leader decided last.
async fn decided(session: &Session<'_>, kind: &Kind, object: &Object) -> Vec<String> {
    let Ok(key) = kind.key(object.namespace(), object.name()) else { return Vec::new() };
    match session.reasons(key).await {
        Ok(reasons) => reasons,
        Err(refusal) => vec![format!("nothing, as it cannot be asked: {}", refusal.because)],
    }
}

/// The object, and all that may have to do with it.
async fn look(session: &Session<'_>, kind: &Kind, name: &str) -> Result<(Object, Scene), Refusal> {
    let object = session.get(kind, name, Read::Linearizable).await?;
    let filter = Filter { all_namespaces: !kind.namespaced, ..Filter::default() };
    let mut scene = Scene::new(session.clock.wall());
    // What is in config maps and secrets explains nothing; that one is missing is said where it is.
    let explains = |kind: &&Kind| kind.access != Access::Internal && ![&CONFIGMAPS, &SECRETS].contains(kind);
    for kind in KINDS.iter().copied().filter(explains) {
        for object in session.list(kind, &filter).await?.1 {
            scene.add(kind, &object);
        }
    }
    Ok((object, scene))
}

#[cfg(test)]
mod tests;
