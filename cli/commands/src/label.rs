//! `quorate label` and `quorate annotate`: set and remove labels and annotations.
//!
//! As in `kubectl`, changing an existing value requires `--overwrite`.

use quorate_args::Label;
use quorate_client::{
    error::CliError,
    output::qualified_name,
    session::{Filter, Session},
};
use quorate_objects::kinds::Kind;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};
use serde_json::{Value, json};

use crate::{get, resource::targets};

/// The metadata map to modify.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MetadataMap {
    Labels,
    Annotations,
}

impl MetadataMap {
    const fn field(self) -> &'static str {
        match self {
            Self::Labels => "labels",
            Self::Annotations => "annotations",
        }
    }

    const fn verb(self) -> &'static str {
        match self {
            Self::Labels => "label",
            Self::Annotations => "annotate",
        }
    }

    const fn past_tense(self) -> &'static str {
        match self {
            Self::Labels => "labeled",
            Self::Annotations => "annotated",
        }
    }
}

/// New values by key. `null` removes a key.
type Changes = serde_json::Map<String, Value>;

pub(crate) async fn run(session: &mut Session<'_>, map: MetadataMap, arguments: Label) -> Result<(), CliError> {
    let (changes, what): (Vec<_>, Vec<_>) = arguments.words.iter().cloned().partition(|word| is_change(word));
    if changes.is_empty() || what.is_empty() {
        let because = if what.is_empty() { "no object was specified" } else { "no changes were specified" };
        let hint = "use KIND NAME, followed by NAME=VALUE to set or NAME- to remove";
        return Err(CliError::usage(format!("failed to {} objects", map.verb()), because, hint));
    }
    let changes: Changes = changes.iter().map(|word| parse_change(word)).collect();
    let labels = arguments.selector.as_deref().or(arguments.all.then_some(""));
    let selected = resolve_targets(session, map.verb(), &what, labels).await?;
    if selected.is_empty() {
        let targets = targets::resolve(session, &what).await?;
        get::print_no_resources(session, &targets, &Filter::default())?;
    }
    let mut errors = Vec::new();
    for (kind, name) in selected {
        match set(session, map, kind, &name, &changes, arguments.overwrite).await {
            Ok(warnings) => {
                session.warn(&warnings)?;
                writeln!(session.console.out, "{} {}", qualified_name(kind, &name), map.past_tense())?;
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}

/// Returns whether an argument is `NAME=VALUE` or `NAME-`. Object names cannot end in a hyphen.
pub(crate) fn is_change(word: &str) -> bool {
    word.contains('=') || word.ends_with('-')
}

/// Parses `NAME=VALUE` or `NAME-`. The latter gives `null`.
pub(crate) fn parse_change(word: &str) -> (String, Value) {
    match word.split_once('=') {
        Some((name, value)) => (name.to_owned(), value.into()),
        None => (word.trim_end_matches('-').to_owned(), Value::Null),
    }
}

/// Resolves objects by name or label selector. `verb` names the operation in the error if
/// neither is given.
pub(crate) async fn resolve_targets(
    session: &Session<'_>,
    verb: &str,
    what: &[String],
    labels: Option<&str>,
) -> Result<Vec<(&'static Kind, String)>, CliError> {
    let mut selected = Vec::new();
    for target in targets::resolve(session, what).await? {
        match (target.name, labels) {
            (Some(name), _) => selected.push((target.kind, name)),
            (None, Some(labels)) => {
                let found = session.list(target.kind, &Filter::labelled(labels)).await?;
                selected.extend(found.iter().map(|object| (target.kind, object.name().to_owned())));
            }
            (None, None) => {
                return Err(targets::missing_name_error(target.kind, verb, "specify names, or a selector with -l"));
            }
        }
    }
    Ok(selected)
}

/// Patches one object and returns the cluster's warnings.
async fn set(
    session: &Session<'_>,
    map: MetadataMap,
    kind: &'static Kind,
    name: &str,
    changes: &Changes,
    overwrite: bool,
) -> Result<Vec<String>, ApiError> {
    if !overwrite {
        let object = session.get(kind, name, ReadConsistency::Linearizable).await?;
        let conflicts = |(change, value): &(&String, &Value)| {
            let present = object.text(&["metadata", map.field(), change]);
            !value.is_null() && present.is_some() && present != value.as_str()
        };
        if let Some((change, _)) = changes.iter().find(conflicts) {
            let what = format!("failed to {} {}", map.verb(), qualified_name(kind, name));
            let error = ApiError::new(Reason::Conflict, what, format!("`{change}` already has a different value"));
            return Err(error.hint("use --overwrite to change it"));
        }
    }
    let patch = json!({"metadata": {map.field(): changes}});
    session.patch(kind, name, &patch, false).await.map(|changed| changed.warnings)
}
