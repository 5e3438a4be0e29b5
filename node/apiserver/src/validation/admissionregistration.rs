//! Validation of webhook configurations, admission policies and their bindings.

use std::collections::BTreeSet;

use quorate_objects::{
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector, meta::selector::Selector, object::Object,
};
use quorate_proto::error::chain;
use serde::Deserialize as _;
use serde_json::Value;

use super::{names, rules};
use crate::{
    cel::{self, Program},
    errors::{FieldError, truncate},
    webhook::ClientConfig,
};

/// Maximum number of match conditions, as in Kubernetes.
const MAX_MATCH_CONDITIONS: usize = 64;

const MAX_TIMEOUT_SECONDS: i32 = 30;

/// A JSON value and its path in the object.
struct Field<'a> {
    path: String,
    value: &'a Value,
}

/// Validates a mutating or validating webhook configuration.
pub(crate) fn webhook_configuration(object: &Object, errors: &mut Vec<FieldError>) {
    let webhooks = Field::root(object, "webhooks");
    unique_names(&webhooks, errors);
    for webhook in webhooks.items() {
        let name = webhook.get("name");
        if names::subdomain(name.text()).is_err() || name.text().split('.').count() < 3 {
            errors.push(name.error("must be a domain with at least three segments, such as `hook.example.com`"));
        }
        let config = webhook.get("clientConfig");
        match ClientConfig::deserialize(config.value) {
            Ok(parsed) => parsed.validate(&config.path, errors),
            Err(error) => errors.push(config.error(format!("is invalid: {error}"))),
        }
        webhook.get("sideEffects").require().one_of(&["None", "NoneOnDryRun"], errors);
        webhook.get("reinvocationPolicy").one_of(&["Never", "IfNeeded"], errors);
        let timeout = webhook.get("timeoutSeconds");
        let seconds = timeout.value.as_i64().and_then(|seconds| i32::try_from(seconds).ok()).unwrap_or_default();
        rules::number(&timeout.path, seconds, 1..=MAX_TIMEOUT_SECONDS, errors);
        let versions = webhook.get("admissionReviewVersions");
        if !versions.items().any(|version| ["v1", "v1beta1"].contains(&version.text())) {
            errors.push(versions.error("must include `v1` or `v1beta1`"));
        }
        matcher(&webhook, &["rules"], errors);
        conditions_and_failure_policy(&webhook, errors);
    }
}

/// Validates a ValidatingAdmissionPolicy.
pub(crate) fn policy(object: &Object, errors: &mut Vec<FieldError>) {
    let spec = Field::root(object, "spec");
    let constraints = spec.get("matchConstraints");
    constraints.get("resourceRules").not_empty(errors);
    matcher(&constraints, &["resourceRules", "excludeResourceRules"], errors);
    conditions_and_failure_policy(&spec, errors);
    let parameters = spec.get("paramKind");
    if !parameters.value.is_null() && ["apiVersion", "kind"].iter().any(|name| parameters.get(name).text().is_empty()) {
        errors.push(parameters.error("must have an `apiVersion` and a `kind`"));
    }
    unique_names(&spec.get("variables"), errors);
    spec.get("variables").items().for_each(|variable| variable.get("expression").require().compiles(errors));
    if spec.get("auditAnnotations").items().next().is_none() {
        spec.get("validations").not_empty(errors);
    }
    for validation in spec.get("validations").items() {
        validation.get("expression").require().compiles(errors);
        validation.get("messageExpression").compiles(errors);
        validation.get("reason").one_of(&["Unauthorized", "Forbidden", "Invalid", "RequestEntityTooLarge"], errors);
    }
}

/// Validates a ValidatingAdmissionPolicyBinding.
pub(crate) fn binding(object: &Object, errors: &mut Vec<FieldError>) {
    let spec = Field::root(object, "spec");
    if let Err(message) = names::subdomain(spec.get("policyName").text()) {
        errors.push(spec.get("policyName").error(message));
    }
    matcher(&spec.get("matchResources"), &["resourceRules", "excludeResourceRules"], errors);
    let actions = spec.get("validationActions");
    actions.not_empty(errors);
    actions.items().for_each(|action| action.one_of(&["Deny", "Warn", "Audit"], errors));
    if ["Deny", "Warn"].iter().all(|name| actions.items().any(|action| action.text() == *name)) {
        errors.push(actions.error("must not contain both `Deny` and `Warn`"));
    }
    let parameters = spec.get("paramRef");
    if !parameters.value.is_null() {
        let given = ["name", "selector"].map(|name| (name, !parameters.get(name).value.is_null()));
        rules::exactly_one(&parameters.path, &given, errors);
        parameters.get("selector").is_selector(errors);
        parameters.get("parameterNotFoundAction").require().one_of(&["Allow", "Deny"], errors);
    }
}

fn conditions_and_failure_policy(parent: &Field<'_>, errors: &mut Vec<FieldError>) {
    parent.get("failurePolicy").one_of(&["Fail", "Ignore"], errors);
    let conditions = parent.get("matchConditions");
    if conditions.items().count() > MAX_MATCH_CONDITIONS {
        return errors.push(conditions.error(format!("must have at most {MAX_MATCH_CONDITIONS} items")));
    }
    unique_names(&conditions, errors);
    conditions.items().for_each(|condition| condition.get("expression").require().compiles(errors));
}

/// Validates the selectors of `parent`, and the rules in its given lists.
fn matcher(parent: &Field<'_>, lists: &[&str], errors: &mut Vec<FieldError>) {
    parent.get("matchPolicy").one_of(&["Exact", "Equivalent"], errors);
    parent.get("namespaceSelector").is_selector(errors);
    parent.get("objectSelector").is_selector(errors);
    for list in lists {
        for rule in parent.get(list).items() {
            for name in ["operations", "apiGroups", "apiVersions", "resources"] {
                rule.get(name).not_empty(errors);
            }
            for operation in rule.get("operations").items() {
                operation.one_of(&["*", "CREATE", "UPDATE", "DELETE", "CONNECT"], errors);
            }
            rule.get("scope").one_of(&["*", "Cluster", "Namespaced"], errors);
        }
    }
}

fn unique_names(list: &Field<'_>, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for name in list.items().map(|item| item.get("name")) {
        if name.text().is_empty() {
            errors.push(name.error("is required"));
        } else if !seen.insert(name.text()) {
            errors.push(name.error(format!("repeats the name `{}`", truncate(name.text()))));
        }
    }
}

impl<'a> Field<'a> {
    fn root(object: &'a Object, name: &str) -> Self {
        Self { path: name.to_owned(), value: object.at(&[name]).unwrap_or(&Value::Null) }
    }

    fn get(&self, name: &str) -> Self {
        Self { path: format!("{}.{name}", self.path), value: &self.value[name] }
    }

    fn items(&self) -> impl Iterator<Item = Self> {
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(index, value)| Self { path: format!("{}[{index}]", self.path), value })
    }

    fn text(&self) -> &'a str {
        self.value.as_str().unwrap_or_default()
    }

    fn error(&self, message: impl AsRef<str>) -> FieldError {
        FieldError::new(&self.path, message)
    }

    /// Treats a missing string as empty, so that the following check rejects it.
    fn require(self) -> Self {
        static EMPTY: Value = Value::String(String::new());
        if self.value.is_null() { Self { value: &EMPTY, ..self } } else { self }
    }

    fn one_of(&self, known: &[&str], errors: &mut Vec<FieldError>) {
        rules::one_of(&self.path, self.value.as_str(), known, errors);
    }

    fn not_empty(&self, errors: &mut Vec<FieldError>) {
        if self.items().next().is_none() {
            errors.push(self.error("is required"));
        }
    }

    fn compiles(&self, errors: &mut Vec<FieldError>) {
        if let Some(Err(error)) = self.value.as_str().map(|source| Program::compile(source, cel::ADMISSION_VARIABLES)) {
            errors.push(self.error(format!("is invalid: compilation failed: {error}")));
        }
    }

    fn is_selector(&self, errors: &mut Vec<FieldError>) {
        let selector = LabelSelector::deserialize(self.value).unwrap_or_default();
        if let Err(error) = Selector::from_label_selector(&selector) {
            errors.push(self.error(format!("is invalid: {}", chain(&error))));
        }
    }
}
