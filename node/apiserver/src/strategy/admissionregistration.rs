//! Strategies of the `admissionregistration.k8s.io` group.

use quorate_objects::object::Object;

use super::Strategy;
use crate::printers::{Column, columns};

/// The strategy of mutating and validating webhook configurations.
pub(super) struct WebhookConfigurationStrategy;

impl Strategy for WebhookConfigurationStrategy {
    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::computed("WEBHOOKS", |object| object.items(&["webhooks"]).len()), Column::age()]
    }
}

pub(super) struct ValidatingAdmissionPolicyStrategy;

impl Strategy for ValidatingAdmissionPolicyStrategy {
    fn columns(&self) -> Vec<Column> {
        let parameters =
            |policy: &Object| columns::joined(policy, &["spec", "paramKind"], &["apiVersion", "kind"], "<unset>");
        vec![
            Column::name(),
            Column::computed("VALIDATIONS", |policy| policy.items(&["spec", "validations"]).len()),
            Column::computed("PARAMKIND", parameters),
            Column::age(),
        ]
    }
}

pub(super) struct ValidatingAdmissionPolicyBindingStrategy;

impl Strategy for ValidatingAdmissionPolicyBindingStrategy {
    fn columns(&self) -> Vec<Column> {
        let parameters =
            |binding: &Object| columns::joined(binding, &["spec", "paramRef"], &["namespace", "name"], "<unset>");
        vec![
            Column::name(),
            Column::path("POLICYNAME", &["spec", "policyName"], ""),
            Column::computed("PARAMREF", parameters),
            Column::age(),
        ]
    }
}
