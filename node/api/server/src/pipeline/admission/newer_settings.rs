//! Admission of the cluster's settings that a member of an earlier release cannot read.
//!
//! Such a member would disable single sign-on, or skip a receiver while it leads.

use quorate_objects::{
    capability::Capability, feature_gate, kinds::SECRETS, object::Object, settings::entries, snapshot::Snapshot,
};
use quorate_policy::security_settings;
use quorate_proto::error::{ApiError, Reason};

use crate::{
    errors::ErrorSubject,
    notification_settings::{Format, NAME, NAMESPACE, NotificationSettings},
};

/// A setting, and what every member needs to read it.
#[derive(PartialEq, Eq)]
struct Requirement {
    setting: String,
    capability: Capability,
}

/// Rejects a write that adds such a setting. `before` is the existing object, if any.
pub(super) fn check(
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let existing = before.map_or_else(Vec::new, requirements);
    for added in requirements(after).iter().filter(|requirement| !existing.contains(requirement)) {
        if let Some(member) = feature_gate::member_without(snapshot, added.capability) {
            let because = format!("member {member} runs, or can return to, a release without {}", added.setting);
            return Err(subject
                .error(Reason::Forbidden, because)
                .hint("upgrade all members, and finalize the upgrade"));
        }
    }
    Ok(())
}

fn requirements(object: &Object) -> Vec<Requirement> {
    let mut found = Vec::new();
    // An earlier release rejects the key even with an empty value.
    if security_settings::is_config_map(object) && entries(object).iter().any(|(key, _)| *key == "oidc-client-secret") {
        found
            .push(Requirement { setting: "`oidc-client-secret`".to_owned(), capability: Capability::OidcClientSecret });
    }
    if object.name() == NAME && object.namespace() == Some(NAMESPACE) && object.kind() == SECRETS.kind {
        for (name, receiver) in NotificationSettings::parse(object).receivers {
            if matches!(receiver.format, Format::Teams | Format::Discord | Format::Telegram) {
                let setting = format!("the format `{}` of receiver {name}", receiver.format.name());
                found.push(Requirement { setting, capability: Capability::ChatFormats });
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{errors::Verb, notification_settings::Receiver, testing::TestCluster};

    #[test]
    fn new_settings_wait_for_every_member() {
        let receiver = |format| json!({"ops": Receiver::new(format, "https://hooks.test/a".to_owned()).to_data()});
        for (kind, name, data, is_new) in [
            ("Secret", NAME, receiver(Format::Teams), true),
            ("Secret", NAME, receiver(Format::Slack), false),
            ("ConfigMap", security_settings::NAME, json!({"oidc-client-secret": ""}), true),
            ("ConfigMap", security_settings::NAME, json!({"oidc-client-id": "a"}), false),
        ] {
            let metadata = json!({"name": name, "namespace": NAMESPACE});
            let object = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data});
            let object = Object::from_value(object).unwrap();
            let subject = ErrorSubject::new(Verb::Create, &SECRETS, name);
            for (version, is_refused) in [("v0.4.0", is_new), ("v0.5.0", false)] {
                let mut cluster = TestCluster::new();
                let status = json!({"nodeInfo": {"kubeletVersion": version}});
                cluster.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}, "status": status}));
                assert_eq!(check(&subject, None, &object, &cluster.snapshot).is_err(), is_refused, "{version} {data}");
                check(&subject, Some(&object), &object, &cluster.snapshot).unwrap();
            }
        }
    }
}
