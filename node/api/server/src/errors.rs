//! Construction of API errors, kept in one place so that the same failure always has the same
//! message.
//!
//! Invariant: user input in a message is quoted in backticks and truncated.

mod field_error;

use hyper::StatusCode;
pub(crate) use quorate_objects::quoting::truncate;
use quorate_objects::{
    kinds::{Kind, NAMESPACES, Registry, SERVICEACCOUNTS},
    quoting::MAX_QUOTED_CHARS,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::key::Key,
};
use quorate_schema::patch::ApplyConflict;

pub use self::field_error::{FieldError, FieldReason};

/// Returns the HTTP status code and the Kubernetes reason of an error.
pub(crate) const fn http_status(reason: Reason) -> (StatusCode, &'static str) {
    match reason {
        Reason::BadRequest => (StatusCode::BAD_REQUEST, "BadRequest"),
        Reason::Invalid => (StatusCode::UNPROCESSABLE_ENTITY, "Invalid"),
        Reason::NotFound => (StatusCode::NOT_FOUND, "NotFound"),
        Reason::AlreadyExists => (StatusCode::CONFLICT, "AlreadyExists"),
        Reason::Conflict => (StatusCode::CONFLICT, "Conflict"),
        Reason::Forbidden => (StatusCode::FORBIDDEN, "Forbidden"),
        Reason::Unauthorized => (StatusCode::UNAUTHORIZED, "Unauthorized"),
        Reason::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "RequestEntityTooLarge"),
        Reason::TooManyRequests => (StatusCode::TOO_MANY_REQUESTS, "TooManyRequests"),
        Reason::Expired => (StatusCode::GONE, "Expired"),
        Reason::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
        Reason::Timeout => (StatusCode::GATEWAY_TIMEOUT, "Timeout"),
        Reason::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
        Reason::StorageFull => (StatusCode::INSUFFICIENT_STORAGE, "InsufficientStorage"),
    }
}

/// An [`ApiError`] with the causes that a Kubernetes `Status` lists in `details.causes`. The causes
/// exist only in process: QUIC clients receive the `ApiError`, whose text includes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusError {
    /// The error.
    pub error: ApiError,
    pub(crate) causes: Vec<Cause>,
    /// The kind and name that the error refers to, if that is not the request's object.
    pub(crate) object: Option<Box<(Kind, String)>>,
    /// Whether the stored object already has the requested content, or a UID that fits the request,
    /// so that an earlier attempt of the same request may have caused the error.
    pub(crate) may_be_retry: bool,
    /// Set if a `Status` must have Kubernetes' exact message for this failure.
    pub(crate) standard: Option<StandardFailure>,
}

/// A failure for which clients expect Kubernetes' exact message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StandardFailure {
    /// The object that the error refers to does not exist.
    ObjectNotFound,
    /// The request has a `resourceVersion` other than that of the stored object.
    StaleResourceVersion,
    /// The name of a new object belongs to one that is being deleted.
    BeingDeleted,
}

/// One field that made a request fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cause {
    pub(crate) reason: CauseReason,
    /// The field's path, or `None` if the cause applies to the whole object.
    pub(crate) field: Option<String>,
    pub(crate) message: String,
}

/// The category of a [`Cause`], named as in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CauseReason {
    Field(FieldReason),
    FieldManagerConflict,
    NamespaceTerminating,
    DisruptionBudget,
}

impl CauseReason {
    /// Returns the name in a `Status`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Field(reason) => reason.name(),
            Self::FieldManagerConflict => "FieldManagerConflict",
            Self::NamespaceTerminating => "NamespaceTerminating",
            Self::DisruptionBudget => "DisruptionBudget",
        }
    }
}

impl From<&FieldError> for Cause {
    fn from(error: &FieldError) -> Self {
        Self { reason: CauseReason::Field(error.reason), field: error.field.clone(), message: error.cause_message() }
    }
}

impl StatusError {
    /// Marks an error as the absence of the object that it refers to.
    pub(crate) fn object_not_found(error: ApiError) -> Self {
        Self { standard: Some(StandardFailure::ObjectNotFound), ..error.into() }
    }

    /// Adds a suggested fix.
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { error: self.error.hint(hint), ..self }
    }

    /// Creates the error for a server-side apply that conflicts with other field managers. The
    /// wording is that of Kubernetes.
    pub(crate) fn apply_conflict(conflicts: &[ApplyConflict]) -> Self {
        let mut causes = Vec::new();
        let mut because = Vec::new();
        for ApplyConflict { manager, path } in conflicts {
            let message = format!("conflict with {manager}");
            because.push(format!("{message}: {path}"));
            causes.push(Cause { reason: CauseReason::FieldManagerConflict, field: Some(path.clone()), message });
        }
        let plural = if conflicts.len() == 1 { "" } else { "s" };
        let what = format!("Apply failed with {} conflict{plural}", conflicts.len());
        Self { causes, ..ApiError::new(Reason::Conflict, what, because.join("; ")).into() }
    }
}

impl From<ApiError> for StatusError {
    fn from(error: ApiError) -> Self {
        Self { error, causes: Vec::new(), object: None, may_be_retry: false, standard: None }
    }
}

impl From<StatusError> for ApiError {
    fn from(failure: StatusError) -> Self {
        failure.error
    }
}

/// The attempted operation, which the first line of every error names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Apply,
    Create,
    Replace,
    Update,
    Connect,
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
            Self::Update => "update",
            Self::Connect => "connect to",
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

    /// Combines all field errors of an object into one error, with a cause for each.
    pub(crate) fn invalid(&self, problems: &[FieldError]) -> StatusError {
        let because = problems.iter().map(|problem| problem.text.as_str()).collect::<Vec<_>>().join("; ");
        let mut hints: Vec<&str> = Vec::new();
        for hint in problems.iter().filter_map(|problem| problem.hint.as_deref()) {
            if !hints.contains(&hint) {
                hints.push(hint);
            }
        }
        let error = self.error(Reason::Invalid, because);
        let error = if hints.is_empty() { error } else { error.hint(hints.join("; ")) };
        StatusError { causes: problems.iter().map(Cause::from).collect(), ..error.into() }
    }

    /// Creates the error for a new object whose namespace does not exist.
    pub(crate) fn missing_namespace(&self, name: &str) -> StatusError {
        let name = truncate(name);
        let error =
            self.error(Reason::NotFound, format!("namespace `{name}` not found")).hint("create the namespace first");
        StatusError { object: Some(Box::new((NAMESPACES, name))), ..StatusError::object_not_found(error) }
    }

    /// Creates the error for a new object in a terminating namespace. Controllers check its cause.
    pub(crate) fn terminating_namespace(&self, name: &str) -> StatusError {
        let because = format!("unable to create new content in namespace {name} because it is being terminated");
        let error =
            self.error(Reason::Forbidden, because).hint("wait until the namespace is deleted, then create it again");
        let field = Some("metadata.namespace".to_owned());
        let message = format!("namespace {name} is being terminated");
        StatusError {
            causes: vec![Cause { reason: CauseReason::NamespaceTerminating, field, message }],
            ..error.into()
        }
    }
}

/// Builds the error for an unknown kind, suggesting the closest match.
pub(crate) fn unknown_kind(subject: &ErrorSubject, written: &str, registry: &Registry) -> ApiError {
    let error =
        subject.error(Reason::BadRequest, format!("the server does not have a resource type `{}`", truncate(written)));
    let lower = written.chars().take(MAX_QUOTED_CHARS).collect::<String>().to_ascii_lowercase();
    let nearest = registry
        .served()
        .flat_map(|kind| [&*kind.plural, &*kind.singular])
        .map(|name| (strsim::damerau_levenshtein(&lower, name), name))
        .min()
        .filter(|(distance, name)| *distance <= name.len().div_ceil(4));
    match nearest {
        Some((_, name)) => error.hint(format!("did you mean `{name}`?")),
        None => error.hint(format!("supported resource types: {}", registry.list_served(|kind| &kind.plural))),
    }
}

/// Builds the error for a missing object.
pub(crate) fn not_found(subject: &ErrorSubject, kind: &Kind, namespace: Option<&str>, name: &str) -> StatusError {
    let scope = match namespace {
        Some(namespace) if kind.namespaced => format!(" in namespace `{}`", truncate(namespace)),
        _ => String::new(),
    };
    let error = subject.error(Reason::NotFound, format!("{} `{}` not found{scope}", kind.singular, truncate(name)));
    let error = StatusError::object_not_found(error);
    if kind == &SERVICEACCOUNTS && name == "default" {
        // In Kubernetes this account always exists, so users expect to be able to patch it.
        return error.hint("pods use this account even though it is not stored; apply it to add `imagePullSecrets`");
    }
    error
}

/// Builds the error for a transaction that conflicted on every attempt.
pub(crate) fn contention_error(what: &str, key: &Key, attempts: u32) -> ApiError {
    ApiError::new(Reason::Conflict, what, format!("`{key}` was modified concurrently {attempts} times"))
        .hint("try again")
}
