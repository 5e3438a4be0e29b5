//! Construction of API errors, kept in one place so that the same failure always has the same
//! message.
//!
//! Invariant: user input in a message is quoted in backticks and truncated.

use quorate_objects::kinds::{Access, KINDS, Kind, SERVICEACCOUNTS};
use quorate_proto::error::{ApiError, Reason};

/// Maximum number of characters of user input quoted in a message.
const MAX_QUOTED_CHARS: usize = 128;

/// The attempted operation, which the first line of every error names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Apply,
    Create,
    Replace,
    Patch,
    Delete,
    Evict,
    Scale,
    Leave,
    Read,
}

impl Verb {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Create => "create",
            Self::Replace => "replace",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::Evict => "evict",
            Self::Scale => "scale",
            Self::Leave => "decommission",
            Self::Read => "read",
        }
    }
}

/// The operation and object that an error refers to: `failed to apply deployment.apps/web`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ErrorSubject {
    verb: Verb,
    name: String,
}

impl ErrorSubject {
    pub(crate) fn new(verb: Verb, kind: &Kind, name: &str) -> Self {
        let name = if name.is_empty() { kind.qualified() } else { format!("{}/{}", kind.qualified(), truncate(name)) };
        Self { verb, name }
    }

    /// Creates a subject for an object whose kind and name are not known yet.
    pub(crate) fn unknown(verb: Verb) -> Self {
        Self { verb, name: "the object".to_owned() }
    }

    pub(crate) fn error(&self, reason: Reason, because: impl Into<String>) -> ApiError {
        ApiError::new(reason, format!("failed to {} {}", self.verb.as_str(), self.name), because)
    }

    /// Combines all field errors of an object into one API error. The REST layer splits the message
    /// again to build `Status.details.causes`.
    pub(crate) fn invalid(&self, problems: &[FieldError]) -> ApiError {
        let because = problems.iter().map(|problem| problem.text.as_str()).collect::<Vec<_>>().join("; ");
        let mut hints: Vec<&str> = Vec::new();
        for hint in problems.iter().filter_map(|problem| problem.hint.as_deref()) {
            if !hints.contains(&hint) {
                hints.push(hint);
            }
        }
        let error = self.error(Reason::Invalid, because);
        if hints.is_empty() { error } else { error.hint(hints.join("; ")) }
    }
}

/// A validation error whose message names the field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FieldError {
    pub(crate) text: String,
    pub(crate) hint: Option<String>,
}

impl FieldError {
    /// Creates an error such as `` `spec.replicas` must not be negative ``.
    pub(crate) fn new(path: &str, sentence: impl AsRef<str>) -> Self {
        Self { text: format!("`{path}` {}", sentence.as_ref()), hint: None }
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// Truncates user input for quoting in a message.
pub(crate) fn truncate(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Builds the error for an unknown kind, suggesting the closest match.
pub(crate) fn unknown_kind(subject: &ErrorSubject, written: &str) -> ApiError {
    let served = || KINDS.iter().filter(|kind| kind.access != Access::Internal);
    let error =
        subject.error(Reason::BadRequest, format!("the server does not have a resource type `{}`", truncate(written)));
    let lower = written.chars().take(MAX_QUOTED_CHARS).collect::<String>().to_ascii_lowercase();
    let nearest = served()
        .flat_map(|kind| [kind.plural, kind.singular])
        .map(|name| (strsim::damerau_levenshtein(&lower, name), name))
        .min()
        .filter(|(distance, name)| *distance <= name.len().div_ceil(4));
    match nearest {
        Some((_, name)) => error.hint(format!("did you mean `{name}`?")),
        None => error.hint(format!(
            "supported resource types: {}",
            served().map(|kind| kind.plural).collect::<Vec<_>>().join(", ")
        )),
    }
}

/// Builds the error for a missing object.
pub(crate) fn not_found(subject: &ErrorSubject, kind: &Kind, namespace: Option<&str>, name: &str) -> ApiError {
    let scope = match namespace {
        Some(namespace) if kind.namespaced => format!(" in namespace `{}`", truncate(namespace)),
        _ => String::new(),
    };
    let error = subject.error(Reason::NotFound, format!("{} `{}` not found{scope}", kind.singular, truncate(name)));
    if kind == &SERVICEACCOUNTS && name == "default" {
        // In Kubernetes this account always exists, so users expect to be able to patch it.
        return error.hint("pods use this account even though it is not stored; apply it to add `imagePullSecrets`");
    }
    error
}
