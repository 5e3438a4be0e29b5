//! What was not done, in Kubernetes' words: a `Status` with a code, a reason, and the object it is about.
//!
//! `kubectl` prints the message, but of what is `Invalid` it makes a message of its own, from the causes.
//!
//! Invariant: either way a person reads what did not happen, because of what, and the hint.

use hyper::StatusCode;
use quorate_objects::{kinds::Kind, patch::Contested, schema};
use quorate_proto::error::{Reason, Refusal};
use serde_json::{Value, json};

/// A request that was not done.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Failure {
    pub(crate) refusal: Refusal,
    why: Why,
    about: Option<(&'static Kind, String)>,
}

/// What HTTP or Kubernetes have a word for, and refusals have not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Why {
    /// See the refusal's reason.
    Refused,
    /// The path is right, the method is not.
    Method,
    /// The body is in a format that is not read.
    Format,
    /// The head of the request is too large.
    Head,
    /// Somebody else applied the same fields with other values.
    Contested,
    /// This node has not come to the revision that was asked for. Clients that are told so list anew.
    Behind,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self { refusal, why: Why::Refused, about: None }
    }
}

impl Failure {
    /// A request that made no sense.
    pub(crate) fn bad(because: impl Into<String>) -> Self {
        Refusal::new(Reason::BadRequest, "the request was not done", cut(&because.into())).into()
    }

    /// Something that Kubernetes has another code for than a refusal has.
    pub(crate) fn new(why: Why, because: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { why, ..Self::bad(because).hint(hint) }
    }

    /// Nothing was applied, since other managers applied other values.
    pub(crate) fn contested(fields: &[Contested]) -> Self {
        let s = if fields.len() == 1 { "" } else { "s" };
        let what = format!("Apply failed with {} conflict{s}", fields.len());
        let because: Vec<_> = fields
            .iter()
            .map(|Contested { manager, api_version, path }| {
                format!("conflict with {manager:?} using {api_version}: {path}")
            })
            .collect();
        Self { why: Why::Contested, ..Self::from(Refusal::new(Reason::Conflict, what, because.join("; "))) }
    }

    /// There is nothing at this path.
    pub(crate) fn nowhere(path: &str) -> Self {
        let because = cut(&format!("this cluster serves nothing at `{path}`"));
        // The last but one is a kind, where the last is a name.
        let hint = path.trim_end_matches('/').rsplit('/').take(2).find_map(|part| match part {
            "ephemeralcontainers" => Some("have `kubectl debug` copy the pod, or debug its node"),
            "proxy" => Some("`kubectl port-forward` reaches its ports"),
            "token" => Some("programs ask with a certificate, as users do: `quorate kubeconfig` prints one"),
            kind => schema::instead(kind),
        });
        Failure::from(Refusal::new(Reason::NotFound, "the request was not done", because))
            .hint(hint.unwrap_or("`kubectl api-resources` shows what it serves"))
    }

    /// The node gave an answer that does not fit the question.
    pub(crate) fn unexpected() -> Self {
        Refusal::new(Reason::Internal, "the request was not answered", "the node said something else than was asked")
            .into()
    }

    /// Adds what to do next.
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { refusal: self.refusal.hint(hint), ..self }
    }

    /// Says what it is about, unless that is known already.
    pub(crate) fn about(mut self, kind: &'static Kind, name: &str) -> Self {
        if self.about.is_none() {
            self.about = Some((kind, name.to_owned()));
        }
        self
    }

    /// Says the refusal of a node that is behind as clients expect it who ask for a revision.
    pub(crate) fn behind(self) -> Self {
        match self.refusal.reason {
            Reason::Unavailable | Reason::Timeout => Self { why: Why::Behind, ..self },
            _ => self,
        }
    }

    /// The HTTP code, and Kubernetes' reason.
    pub(crate) const fn code(&self) -> (StatusCode, &'static str) {
        match self.why {
            Why::Method => (StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
            Why::Format => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType"),
            Why::Head => (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "RequestHeaderFieldsTooLarge"),
            Why::Contested => (StatusCode::CONFLICT, "Conflict"),
            Why::Behind => (StatusCode::GATEWAY_TIMEOUT, "Timeout"),
            Why::Refused => match self.refusal.reason {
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
            },
        }
    }

    /// The `Status`.
    pub(crate) fn status(&self) -> Value {
        let (code, reason) = self.code();
        let Refusal { what, because, hint, .. } = &self.refusal;
        let hint = hint.as_ref().map_or_else(String::new, |hint| format!(" (hint: {hint})"));
        let details = match &self.about {
            // `kubectl` says: The Deployment "web" is invalid.
            Some((kind, name)) => {
                let called = if reason == "Invalid" { kind.kind } else { kind.plural };
                json!({"name": name, "group": kind.group, "kind": called, "causes": self.causes()})
            }
            None => json!({"causes": self.causes()}),
        };
        json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": format!("{what}: {because}{hint}"), "reason": reason, "details": details, "code": code.as_u16(),
        })
    }

    fn causes(&self) -> Value {
        match (self.why, self.refusal.reason) {
            // Clients look for these words.
            (Why::Behind, _) => json!([{"reason": "ResourceVersionTooLarge", "message": "Too large resource version"}]),
            (Why::Contested, _) => contested(&self.refusal),
            (Why::Refused, Reason::Invalid) => problems(&self.refusal),
            _ => json!([]),
        }
    }
}

/// A text that repeats what was sent, short enough to be read.
pub(crate) fn cut(text: &str) -> String {
    text.chars().take(500).collect()
}

/// All that is wrong with an object, by field. A refusal joins them, and each begins with its field: `spec.replicas` must not be negative.
fn problems(refusal: &Refusal) -> Value {
    let because = refusal.because.as_str();
    let apart = |problem| str::split_once(problem, "` ").unwrap_or(("object", problem));
    let problems: Vec<_> = match because.strip_prefix('`') {
        Some(problems) => problems.split("; `").map(apart).collect(),
        None => vec![("object", because)],
    };
    let hint = refusal.hint.as_deref().map(|hint| ("hint", hint));
    let cause = |(field, message)| json!({"reason": "FieldValueInvalid", "field": field, "message": message});
    problems.into_iter().chain(hint).map(cause).collect()
}

/// The fields that other managers applied, and who. `kubectl` and programs know such a conflict by its causes.
fn contested(refusal: &Refusal) -> Value {
    let fields = refusal.because.split("; conflict").filter_map(|field| field.rsplit_once(": "));
    fields
        .map(|(with, path)| {
            let message = format!("conflict{}", with.strip_prefix("conflict").unwrap_or(with));
            json!({"reason": "FieldManagerConflict", "field": path, "message": message})
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, PODS};

    use super::*;

    #[test]
    fn kubectl_prints_what_because_and_hint() {
        let because = "there is no pod `web` in namespace `default`";
        let refusal = Refusal::new(Reason::NotFound, "pod/web was not read", because).hint("look elsewhere");
        let status = Failure::from(refusal).about(&PODS, "web").status();
        assert_eq!(status["message"], format!("pod/web was not read: {because} (hint: look elsewhere)"));
        assert_eq!((&status["reason"], &status["code"]), (&json!("NotFound"), &json!(404)));
        assert_eq!(status["details"], json!({"name": "web", "group": "", "kind": "pods", "causes": []}));
    }

    #[test]
    fn who_asks_for_what_only_others_serve_is_told_what_to_do_instead() {
        for (path, instead) in [
            ("/apis/networking.k8s.io/v1/namespaces/shop/ingresses", "type `LoadBalancer`"),
            ("/apis/rbac.authorization.k8s.io/v1/clusterroles/reader", "every user may do everything"),
            ("/api/v1/namespaces/shop/pods/web/ephemeralcontainers", "debug its node"),
            ("/apis/example.com/v1/gizmos", "`kubectl api-resources`"),
        ] {
            let status = Failure::nowhere(path).status();
            assert!(status["message"].as_str().unwrap().contains(instead), "{status}");
            assert_eq!(status["code"], 404);
        }
    }

    #[test]
    fn of_an_invalid_object_every_field_is_a_cause_since_kubectl_leaves_out_the_message() {
        let because = "`spec.replicas` must not be negative; `spec.selector` is missing";
        let refusal = Refusal::new(Reason::Invalid, "deployment.apps/web was not created", because).hint("write 3");
        let status = Failure::from(refusal).about(&DEPLOYMENTS, "web").status();
        assert_eq!((&status["details"]["kind"], &status["code"]), (&json!("Deployment"), &json!(422)));
        let causes = status["details"]["causes"].as_array().unwrap();
        let printed: Vec<_> = causes
            .iter()
            .map(|cause| format!("{}: {}", cause["field"].as_str().unwrap(), cause["message"].as_str().unwrap()))
            .collect();
        assert_eq!(printed, ["spec.replicas: must not be negative", "spec.selector: is missing", "hint: write 3"]);

        let whole = Failure::from(Refusal::new(Reason::Invalid, "x", "a pod of `web` is too large")).status();
        assert_eq!(whole["details"]["causes"][0]["message"], "a pod of `web` is too large");
    }

    #[test]
    fn a_conflict_names_each_field_and_who_applied_it() {
        let contested = |manager: &str, path: &str| Contested {
            manager: manager.to_owned(),
            api_version: "apps/v1".to_owned(),
            path: path.to_owned(),
        };
        let status =
            Failure::contested(&[contested("helm", ".spec.replicas"), contested("flux", ".spec.paused")]).status();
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
    fn informers_list_anew_when_a_node_has_not_come_to_their_revision() {
        let refusal = Refusal::new(Reason::Unavailable, "nothing was read", "revision 99 is yet to come");
        let status = Failure::from(refusal).behind().status();
        assert_eq!((&status["code"], &status["reason"]), (&json!(504), &json!("Timeout")));
        assert_eq!(status["details"]["causes"][0]["reason"], "ResourceVersionTooLarge");
        let refusal = Refusal::new(Reason::TooManyRequests, "the watch did not begin", "there are 200");
        assert_eq!(Failure::from(refusal).behind().code().0, 429, "to list anew would not help");
    }
}
