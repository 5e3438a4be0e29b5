//! Conversion of errors to Kubernetes `Status` objects.
//!
//! `kubectl` prints the `message` of a `Status`, except for `Invalid`, where it builds its own
//! message from the causes. Clients match on Kubernetes' standard phrases, such as `already exists`,
//! so a message about an object starts as in Kubernetes and continues with the cause and the hint.

use hyper::StatusCode;
use quorate_objects::kinds::Kind;
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Value, json};

use crate::{
    budgets::BudgetExceeded,
    errors::{
        Cause, CauseReason, ErrorSubject, FieldError, FieldReason, StandardFailure, StatusError, Verb, http_status,
    },
};

/// A failed HTTP request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct HttpError {
    pub(crate) error: ApiError,
    error_kind: HttpErrorKind,
    causes: Vec<Cause>,
    standard: Option<StandardFailure>,
    /// The kind and name of the object. Boxed to keep results small.
    object: Option<Box<(Kind, String)>>,
}

/// Error classes of HTTP and Kubernetes that an `ApiError` cannot express.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HttpErrorKind {
    /// Classified by the reason of the `ApiError`.
    Api,
    /// The path exists but does not support the method.
    MethodNotAllowed,
    /// The content type of the body is not supported.
    UnsupportedMediaType,
    /// No response format that the client accepts is supported.
    NotAcceptable,
    /// The request head is too large.
    HeadersTooLarge,
    /// This node has not reached the requested revision. Clients relist on this error.
    ResourceVersionTooLarge,
    /// The client has used its share of a budget. Unlike after a refused eviction, which has the
    /// same status code, it should retry by itself.
    BudgetExceeded,
}

impl From<BudgetExceeded> for HttpError {
    fn from(exceeded: BudgetExceeded) -> Self {
        Self { error_kind: HttpErrorKind::BudgetExceeded, ..Self::from(exceeded.to_too_many_requests()) }
    }
}

impl From<ApiError> for HttpError {
    fn from(error: ApiError) -> Self {
        StatusError::from(error).into()
    }
}

impl From<StatusError> for HttpError {
    fn from(StatusError { error, causes, object, standard, .. }: StatusError) -> Self {
        Self { error, error_kind: HttpErrorKind::Api, causes, standard, object }
    }
}

impl HttpError {
    /// Creates a `BadRequest` error.
    pub(crate) fn bad_request(because: impl Into<String>) -> Self {
        ApiError::new(Reason::BadRequest, "request failed", truncate(&because.into())).into()
    }

    /// Creates the `Invalid` error for a request option.
    pub(crate) fn invalid_option(problem: FieldError) -> Self {
        let failure = ErrorSubject::unknown(Verb::Read).invalid(&[problem]);
        let error = ApiError { what: "the request options are invalid".to_owned(), ..failure.error };
        StatusError { error, ..failure }.into()
    }

    /// Creates the `Invalid` error for a request option that conflicts with the rest of the request.
    pub(crate) fn forbidden_option(name: &str, detail: &str) -> Self {
        Self::invalid_option(FieldError::standard(FieldReason::Forbidden, name, detail))
    }

    /// Creates an error whose HTTP status has no `ApiError` equivalent.
    pub(crate) fn new(error_kind: HttpErrorKind, because: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { error_kind, ..Self::bad_request(because).hint(hint) }
    }

    /// Creates the `NotFound` error for a path without a route.
    pub(crate) fn no_route(path: &str) -> Self {
        let because = truncate(&format!("the server could not find the requested resource `{path}`"));
        // Check the last two segments, because the resource is second to last if the path ends in a
        // name.
        let hint = path.trim_end_matches('/').rsplit('/').take(2).find_map(|part| match part {
            "proxy" => Some("only pods and services can be reached through the proxy"),
            _ => None,
        });
        HttpError::from(ApiError::new(Reason::NotFound, "request failed", because))
            .hint(hint.unwrap_or("run `kubectl api-resources` to list the supported resources"))
    }

    /// Creates the error for a backend response that does not match the request.
    pub(crate) fn unexpected() -> Self {
        ApiError::new(Reason::Internal, "request failed", "the node returned an unexpected response").into()
    }

    /// Adds a hint.
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { error: self.error.hint(hint), ..self }
    }

    /// Sets the object that the error refers to, unless one is already set.
    pub(crate) fn with_object(mut self, kind: &Kind, name: &str) -> Self {
        if self.object.is_none() {
            self.object = Some(Box::new((kind.clone(), name.to_owned())));
        }
        self
    }

    /// Marks a `NotFound` error as the absence of the request's object. A response frame has only
    /// the reason, so the caller must know that nothing else can be missing.
    pub(crate) fn into_object_not_found(self) -> Self {
        match self.error.reason {
            Reason::NotFound => Self { standard: Some(StandardFailure::ObjectNotFound), ..self },
            _ => self,
        }
    }

    /// Converts an unavailable or timeout error to `ResourceVersionTooLarge`, which clients expect
    /// when the node lags behind the requested revision.
    pub(crate) fn into_revision_too_large(self) -> Self {
        match self.error.reason {
            Reason::Unavailable | Reason::Timeout => {
                Self { error_kind: HttpErrorKind::ResourceVersionTooLarge, ..self }
            }
            _ => self,
        }
    }

    /// Marks the refusal of an eviction with the cause that clients match on.
    pub(crate) fn with_budget_cause(mut self) -> Self {
        if self.error.reason == Reason::TooManyRequests {
            self.causes.push(Cause {
                reason: CauseReason::DisruptionBudget,
                field: None,
                message: self.error.because.clone(),
            });
        }
        self
    }

    /// Returns the HTTP status code and the Kubernetes reason.
    pub(crate) const fn code(&self) -> (StatusCode, &'static str) {
        match self.error_kind {
            HttpErrorKind::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
            HttpErrorKind::UnsupportedMediaType => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType"),
            HttpErrorKind::NotAcceptable => (StatusCode::NOT_ACCEPTABLE, "NotAcceptable"),
            HttpErrorKind::HeadersTooLarge => {
                (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "RequestHeaderFieldsTooLarge")
            }
            HttpErrorKind::ResourceVersionTooLarge => (StatusCode::GATEWAY_TIMEOUT, "Timeout"),
            HttpErrorKind::BudgetExceeded => (StatusCode::TOO_MANY_REQUESTS, "TooManyRequests"),
            HttpErrorKind::Api => http_status(self.error.reason),
        }
    }

    /// Returns the time after which the client should retry, if it should.
    pub(crate) const fn retry_after_seconds(&self) -> Option<u16> {
        if matches!(self.error_kind, HttpErrorKind::BudgetExceeded) { Some(1) } else { None }
    }

    /// Builds the `Status` object.
    pub(crate) fn status(&self) -> Value {
        let (code, reason) = self.code();
        let mut details = json!({"causes": self.causes()});
        if let Some(seconds) = self.retry_after_seconds() {
            details["retryAfterSeconds"] = json!(seconds);
        }
        if let Some((kind, name)) = self.object.as_deref() {
            // `kubectl` prints the kind here: `The Deployment "web" is invalid`.
            let kind_name = if reason == "Invalid" { &kind.kind } else { &kind.plural };
            (details["name"], details["group"], details["kind"]) = (json!(name), json!(kind.group), json!(kind_name));
        }
        json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.message(), "reason": reason, "details": without_empty_fields(details), "code": code.as_u16(),
        })
    }

    fn message(&self) -> String {
        let ApiError { reason, what, because, hint } = &self.error;
        let hint = hint.as_ref().map_or_else(String::new, |hint| format!(" (hint: {hint})"));
        let plain = format!("{what}: {because}{hint}");
        if self.causes.iter().any(|cause| cause.reason == CauseReason::DisruptionBudget) {
            return format!("Cannot evict pod as it would violate the pod's disruption budget: {because}{hint}");
        }
        let Some((kind, name)) = self.object.as_deref() else { return plain };
        let qualify = |resource: &str| {
            let group = if kind.group.is_empty() { String::new() } else { format!(".{}", kind.group) };
            if name.is_empty() { format!("{resource}{group}") } else { format!("{resource}{group} {name:?}") }
        };
        let object = qualify(&kind.plural);
        match reason {
            Reason::NotFound if self.standard == Some(StandardFailure::ObjectNotFound) => format!("{object} not found"),
            Reason::AlreadyExists if self.standard == Some(StandardFailure::BeingDeleted) => {
                format!("object is being deleted: {object} already exists")
            }
            Reason::AlreadyExists => format!("{object} already exists"),
            Reason::Conflict if self.standard == Some(StandardFailure::StaleResourceVersion) => format!(
                "Operation cannot be fulfilled on {object}: the object has been modified; please apply your changes \
                 to the latest version and try again"
            ),
            Reason::Conflict if self.causes.is_empty() => {
                format!("Operation cannot be fulfilled on {object}: {because}{hint}")
            }
            Reason::Forbidden => format!("{object} is forbidden: {because}{hint}"),
            Reason::Invalid => {
                let describe = |cause: &Cause| match &cause.field {
                    Some(field) => format!("{field}: {}", cause.message),
                    None => cause.message.clone(),
                };
                let causes = match self.causes.as_slice() {
                    [] => because.clone(),
                    [cause] => describe(cause),
                    causes => format!("[{}]", causes.iter().map(describe).collect::<Vec<_>>().join(", ")),
                };
                format!("{} is invalid: {causes}{hint}", qualify(&kind.kind))
            }
            _ => plain,
        }
    }

    fn causes(&self) -> Value {
        if self.error_kind == HttpErrorKind::ResourceVersionTooLarge {
            // Clients match on this reason and message.
            return json!([{"reason": "ResourceVersionTooLarge", "message": "Too large resource version"}]);
        }
        let encode = |reason: CauseReason, field: Option<&str>, message: &str| {
            let field = field.unwrap_or("object");
            json!({"reason": reason.name(), "field": field, "message": message})
        };
        let mut causes: Vec<_> =
            self.causes.iter().map(|cause| encode(cause.reason, cause.field.as_deref(), &cause.message)).collect();
        // `kubectl` prints only the causes of an `Invalid` error, so they must be complete.
        if self.error.reason == Reason::Invalid {
            let invalid = CauseReason::Field(FieldReason::Invalid);
            if causes.is_empty() {
                causes.push(encode(invalid, None, &self.error.because));
            }
            let hint = self.error.hint.as_deref();
            causes.extend(hint.map(|hint| encode(invalid, Some("hint"), hint)));
        }
        causes.into()
    }
}

/// Removes the empty strings and lists from a map, which Kubernetes omits.
pub(crate) fn without_empty_fields(mut map: Value) -> Value {
    if let Value::Object(fields) = &mut map {
        fields.retain(|_, value| *value != "" && *value != json!([]));
    }
    map
}

/// Truncates text that echoes client input to 500 characters.
pub(crate) fn truncate(text: &str) -> String {
    text.chars().take(500).collect()
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, PODS};
    use quorate_schema::patch::ApplyConflict;

    use super::*;

    #[test]
    fn message_starts_with_the_standard_phrase() {
        for (reason, because, message) in [
            (Reason::NotFound, "pod `other` not found", "failed: pod `other` not found (hint: retry)"),
            (Reason::NotFound, "container `a` not found", "failed: container `a` not found (hint: retry)"),
            (Reason::AlreadyExists, "a pod with this name already exists", r#"pods "web" already exists"#),
            (Reason::Forbidden, "exceeded quota", r#"pods "web" is forbidden: exceeded quota (hint: retry)"#),
            (Reason::Invalid, "it is empty", r#"Pod "web" is invalid: it is empty (hint: retry)"#),
        ] {
            let error = ApiError::new(reason, "failed", because).hint("retry");
            assert_eq!(HttpError::from(error).with_object(&PODS, "web").status()["message"], message);
        }
    }

    #[test]
    fn missing_object_has_the_standard_message() {
        let subject = ErrorSubject::new(Verb::Read, &PODS, "web");
        let error = crate::errors::not_found(&subject, &PODS, Some("default"), "web");
        assert_eq!(HttpError::from(error).with_object(&PODS, "web").status()["message"], r#"pods "web" not found"#);
    }

    #[test]
    fn unsupported_resource_suggests_alternative() {
        for (path, instead) in [
            ("/api/v1/secrets/x/proxy", "through the proxy"),
            ("/apis/example.com/v1/gizmos", "`kubectl api-resources`"),
        ] {
            let status = HttpError::no_route(path).status();
            assert!(status["message"].as_str().unwrap().contains(instead), "{status}");
            assert_eq!(status["code"], 404);
        }
    }

    #[test]
    fn invalid_status_has_one_cause_per_field() {
        let problems = [
            FieldError::invalid("spec.replicas", "must not be negative").hint("write 3"),
            FieldError::required("spec.selector", "is missing; `app` would do"),
        ];
        let error = ErrorSubject::new(Verb::Create, &DEPLOYMENTS, "web").invalid(&problems);
        let status = HttpError::from(error).with_object(&DEPLOYMENTS, "web").status();
        assert_eq!((&status["details"]["kind"], &status["code"]), (&json!("Deployment"), &json!(422)));
        let causes = status["details"]["causes"].as_array().unwrap();
        let printed: Vec<_> = causes
            .iter()
            .map(|cause| format!("{}: {}", cause["field"].as_str().unwrap(), cause["message"].as_str().unwrap()))
            .collect();
        assert_eq!(
            printed,
            [
                "spec.replicas: Invalid value: must not be negative",
                "spec.selector: Required value: is missing; `app` would do",
                "hint: write 3"
            ]
        );

        let whole = HttpError::from(ApiError::new(Reason::Invalid, "x", "a pod of `web` is too large")).status();
        assert_eq!(whole["details"]["causes"][0]["message"], "a pod of `web` is too large");
    }

    #[test]
    fn apply_conflict_lists_each_field_and_manager() {
        let contested = |manager: &str, path: &str| ApplyConflict {
            manager: format!("{manager:?} using apps/v1"),
            path: path.to_owned(),
        };
        let status = HttpError::from(StatusError::apply_conflict(&[
            contested("helm", ".spec.replicas"),
            contested("flux", ".spec.paused"),
        ]))
        .status();
        assert_eq!((&status["code"], &status["reason"]), (&json!(409), &json!("Conflict")));
        let with = [r#"conflict with "helm" using apps/v1"#, r#"conflict with "flux" using apps/v1"#];
        let message = format!("Apply failed with 2 conflicts: {}: .spec.replicas; {}: .spec.paused", with[0], with[1]);
        assert_eq!(status["message"], message);
        let causes = json!([
            {"reason": "FieldManagerConflict", "field": ".spec.replicas", "message": with[0]},
            {"reason": "FieldManagerConflict", "field": ".spec.paused", "message": with[1]},
        ]);
        assert_eq!(status["details"]["causes"], causes);
    }

    #[test]
    fn lagging_node_returns_resource_version_too_large() {
        let error = ApiError::new(Reason::Unavailable, "failed to read objects", "revision 99 is a future revision");
        let status = HttpError::from(error).into_revision_too_large().status();
        assert_eq!((&status["code"], &status["reason"]), (&json!(504), &json!("Timeout")));
        assert_eq!(status["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
        let error = ApiError::new(Reason::TooManyRequests, "failed to start the watch", "there are 200");
        assert_eq!(HttpError::from(error).into_revision_too_large().code().0, 429, "a relist would not help");
    }
}
