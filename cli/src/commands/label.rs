//! `quorate label` and `quorate annotate`: set and remove labels and annotations.
//!
//! Invariant: what has another value is only changed with --overwrite, as with `kubectl`.

use quorate_objects::kinds::Kind;
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read,
};
use serde_json::{Value, json};

use super::get;
use crate::{
    args::Label,
    error::Failure,
    output::qualified_name,
    resource::targets,
    session::{Filter, Session},
};

/// Which map of an object's metadata is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Map {
    Labels,
    Annotations,
}

impl Map {
    const fn field(self) -> &'static str {
        match self {
            Self::Labels => "labels",
            Self::Annotations => "annotations",
        }
    }

    const fn done(self) -> &'static str {
        match self {
            Self::Labels => "labeled",
            Self::Annotations => "annotated",
        }
    }
}

/// New values by name; `null` removes.
type Changes = serde_json::Map<String, Value>;

pub(crate) async fn run(session: &mut Session<'_>, map: Map, arguments: Label) -> Result<(), Failure> {
    let (changes, what): (Vec<_>, Vec<_>) = arguments.words.iter().cloned().partition(|word| is_change(word));
    if changes.is_empty() || what.is_empty() {
        let because = if what.is_empty() { "it was not said what" } else { "no change was named" };
        let hint = "write KIND NAME, then NAME=VALUE to set and NAME- to remove";
        return Err(Failure::usage(format!("nothing was {}", map.done()), because, hint));
    }
    let changes: Changes = changes.iter().map(|word| change(word)).collect();
    let labels = arguments.selector.as_deref().or(arguments.all.then_some(""));
    let meant = meant(session, map.done(), &what, labels).await?;
    if meant.is_empty() {
        get::nothing(session, &targets::parse(&what)?, &Filter::default())?;
    }
    let mut refusals = Vec::new();
    for (kind, name) in meant {
        match set(session, map, kind, &name, &changes, arguments.overwrite).await {
            Ok(warnings) => {
                session.warn(&warnings)?;
                writeln!(session.console.out, "{} {}", qualified_name(kind, &name), map.done())?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

/// Whether a word of the command line says what to set or to remove. No object's name ends in a hyphen.
pub(super) fn is_change(word: &str) -> bool {
    word.contains('=') || word.ends_with('-')
}

/// What such a word says; `null` removes.
pub(super) fn change(word: &str) -> (String, Value) {
    match word.split_once('=') {
        Some((name, value)) => (name.to_owned(), value.into()),
        None => (word.trim_end_matches('-').to_owned(), Value::Null),
    }
}

/// The objects that are meant, by name or by their labels. `done` is what did not happen if neither was said.
pub(super) async fn meant(
    session: &Session<'_>,
    done: &str,
    what: &[String],
    labels: Option<&str>,
) -> Result<Vec<(&'static Kind, String)>, Failure> {
    let mut meant = Vec::new();
    for target in targets::parse(what)? {
        match (target.name, labels) {
            (Some(name), _) => meant.push((target.kind, name)),
            (None, Some(labels)) => {
                let filter = Filter { labels: labels.to_owned(), ..Filter::default() };
                let (_, found) = session.list(target.kind, &filter).await?;
                meant.extend(found.iter().map(|object| (target.kind, object.name().to_owned())));
            }
            (None, None) => {
                return Err(targets::unnamed(target.kind, done, "name them, or select them with -l"));
            }
        }
    }
    Ok(meant)
}

/// Changes one object; what the cluster says of that.
async fn set(
    session: &Session<'_>,
    map: Map,
    kind: &'static Kind,
    name: &str,
    changes: &Changes,
    overwrite: bool,
) -> Result<Vec<String>, Refusal> {
    if !overwrite {
        let object = session.get(kind, name, Read::Linearizable).await?;
        let has = |(change, value): &(&String, &Value)| {
            let present = object.text(&["metadata", map.field(), change]);
            !value.is_null() && present.is_some() && present != value.as_str()
        };
        if let Some((change, _)) = changes.iter().find(has) {
            let what = format!("{} was not {}", qualified_name(kind, name), map.done());
            let refusal = Refusal::new(Reason::Conflict, what, format!("it has another `{change}` already"));
            return Err(refusal.hint("--overwrite changes it"));
        }
    }
    let patch = json!({"metadata": {map.field(): changes}});
    session.patch(kind, name, &patch, false).await.map(|changed| changed.warnings)
}
