//! Parsing of resource arguments: `pods`, `pods,services`, `pod web-1 web-2`, `pod/web-1 svc/web`
//! and `all`.
//!
//! Invariant: every target has a registered kind that is visible to users.

use quorate_client::{error::CliError, session::Session};
use quorate_objects::kinds::{ALL, BASIC_KINDS, Kind, Registry};
use quorate_proto::error::{ApiError, Reason};

use crate::resource::custom_kinds;

/// One object, or all objects of a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The object's kind.
    pub kind: &'static Kind,
    /// The object's name, or `None` for all objects.
    pub name: Option<String>,
}

impl Target {
    /// Returns the kind and name of a single object. `verb` names the operation in the error
    /// summary, such as `scale`.
    ///
    /// # Errors
    /// Fails if the target has no name.
    pub fn require_name(self, verb: &str) -> Result<(&'static Kind, String), CliError> {
        let Self { kind, name } = self;
        let name = name.ok_or_else(|| missing_name_error(kind, verb, "use KIND NAME or KIND/NAME"))?;
        Ok((kind, name))
    }
}

/// Builds the usage error for a kind given without names.
pub(crate) fn missing_name_error(kind: &Kind, verb: &str, hint: &str) -> CliError {
    CliError::usage(format!("failed to {verb} {}", kind.plural), "no name was specified", hint)
}

/// Parses resource arguments that may name custom kinds.
///
/// # Errors
/// Fails like [`parse`], or if the cluster's CustomResourceDefinitions are needed and cannot be listed.
pub(crate) async fn resolve(session: &Session<'_>, what: &[String]) -> Result<Vec<Target>, ApiError> {
    match parse(what) {
        Err(error) if error.reason == Reason::NotFound => parse_in(custom_kinds::fetch(session).await?, what),
        result => result,
    }
}

/// Parses resource arguments that name built-in kinds.
///
/// # Errors
/// Fails if a kind is unknown, or if bare names are mixed with `KIND/NAME`.
pub fn parse(what: &[String]) -> Result<Vec<Target>, ApiError> {
    parse_in(Registry::builtin(), what)
}

fn parse_in(registry: &'static Registry, what: &[String]) -> Result<Vec<Target>, ApiError> {
    let Some((first, names)) = what.split_first() else { return Ok(Vec::new()) };
    if what.iter().any(|word| word.contains('/')) {
        return what.iter().map(|word| parse_one_in(registry, word)).collect();
    }
    let mut kinds = Vec::new();
    for word in first.split(',').filter(|word| !word.is_empty()) {
        let category: Vec<_> = registry.served().filter(|kind| registry.categories(kind).contains(&word)).collect();
        match find_kind_in(registry, word) {
            _ if word == "all" => kinds.extend(ALL.into_iter().filter(|kind| BASIC_KINDS.contains(kind))),
            Err(_) if !category.is_empty() => kinds.extend(category),
            found => kinds.push(found?),
        }
    }
    if kinds.is_empty() {
        // This is probably an empty shell variable. Fail, so that a script does not assume success.
        return Err(ApiError::new(
            Reason::BadRequest,
            "invalid resource argument",
            format!("`{first}` does not name a kind"),
        ));
    }
    if names.is_empty() {
        return Ok(kinds.into_iter().map(|kind| Target { kind, name: None }).collect());
    }
    let targets = kinds.iter().flat_map(|kind| names.iter().map(|name| Target { kind, name: Some(name.clone()) }));
    Ok(targets.collect())
}

/// Parses `KIND/NAME`.
///
/// # Errors
/// Fails if the argument has another form.
pub(crate) fn parse_one(word: &str) -> Result<Target, ApiError> {
    parse_one_in(Registry::builtin(), word)
}

fn parse_one_in(registry: &'static Registry, word: &str) -> Result<Target, ApiError> {
    match word.split_once('/') {
        Some((text, name)) if !name.is_empty() && !name.contains('/') => {
            Ok(Target { kind: find_kind_in(registry, text)?, name: Some(name.to_owned()) })
        }
        _ => Err(ApiError::new(
            Reason::BadRequest,
            "invalid resource argument",
            format!("`{word}` is not in KIND/NAME form"),
        )
        .hint("use either KIND NAME NAME..., or KIND/NAME KIND/NAME...")),
    }
}

/// Looks up a built-in kind by any of its names.
///
/// # Errors
/// Fails if the kind is unknown. The hint suggests a similar name, or lists all kinds.
pub fn find_kind(text: &str) -> Result<&'static Kind, ApiError> {
    find_kind_in(Registry::builtin(), text)
}

fn find_kind_in(registry: &'static Registry, text: &str) -> Result<&'static Kind, ApiError> {
    if let Some(kind) = registry.by_name(text).filter(|kind| kind.is_served()) {
        return Ok(kind);
    }
    let shown = || registry.served();
    let lower = text.to_lowercase();
    let close = shown()
        .flat_map(|kind| [&*kind.plural, &*kind.singular])
        .map(|name| (strsim::damerau_levenshtein(name, &lower), name))
        .min()
        .filter(|(distance, _)| *distance <= 2);
    let hint = match close {
        Some((_, name)) => format!("did you mean `{name}`?"),
        None => format!("available kinds: {}", shown().map(|kind| &*kind.plural).collect::<Vec<_>>().join(", ")),
    };
    Err(ApiError::new(Reason::NotFound, "invalid resource argument", format!("unknown kind `{text}`")).hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Vec<String>, String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let text = |target: Target| format!("{}:{}", target.kind.plural, target.name.as_deref().unwrap_or("*"));
        parse(&words).map(|targets| targets.into_iter().map(text).collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_resource_arguments_like_kubectl() {
        for (line, expected) in [
            ("po", "pods:*"),
            ("deploy,svc", "deployments:* services:*"),
            ("pod a b", "pods:a pods:b"),
            ("pod/a svc/b", "pods:a services:b"),
            ("deployments.apps web", "deployments:web"),
            (
                "all",
                "pods:* services:* daemonsets:* deployments:* replicasets:* \
                 statefulsets:* horizontalpodautoscalers:* cronjobs:* jobs:*",
            ),
        ] {
            assert_eq!(parse_line(line).unwrap().join(" "), expected, "{line}");
        }
    }

    #[test]
    fn empty_kind_is_rejected() {
        for line in ["", " web", ","] {
            let first = line.split(' ').next().unwrap();
            let message = format!("error: invalid resource argument\n  because: `{first}` does not name a kind");
            assert_eq!(parse_line(line), Err(message), "{line:?}");
        }
    }

    #[test]
    fn unknown_kind_gets_a_hint() {
        insta::assert_snapshot!(
            ["deploymnet", "gizmos", "jointokens", "pod/a b", "pod/", "pod/a/b"]
                .map(|line| parse_line(line).unwrap_err())
                .join("\n")
                .replace(
                    &quorate_objects::kinds::Registry::builtin().list_served(|kind| &kind.plural),
                    "[served kinds]"
                )
        );
    }
}
