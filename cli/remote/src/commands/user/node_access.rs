//! The warning for a role that lets its user take over nodes through a privileged pod.

use quorate_apiserver::offline::role_allows;
use quorate_client::session::{Filter, Session};
use quorate_objects::{
    kinds::{CLUSTERROLES, CONFIGMAPS, NAMESPACES},
    object::Object,
    settings,
};
use quorate_policy::{
    pod_security::{ENFORCE, PodSecurityDefaults, SecurityLevel},
    security_settings::{self, SecuritySettings},
};
use quorate_proto::{error::ApiError, kv::query::ReadConsistency, rpc::Reference};

/// The resources, each with its API group, through which a user chooses what a pod runs.
const WORKLOADS: [(&str, &str); 10] = [
    ("", "pods"),
    ("", "pods/exec"),
    ("", "pods/ephemeralcontainers"),
    ("", "replicationcontrollers"),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "cronjobs"),
    ("batch", "jobs"),
];

/// Maximum number of namespaces that the warning names.
const MAX_NAMED: usize = 3;

const CONSEQUENCE: &str = "which gives control of their nodes and so of the cluster's keys";

/// Returns the warning for granting the ClusterRole `role` in a namespace, or else in all of them.
pub(super) async fn warning(session: &Session<'_>, role: &str, namespace: Option<&str>) -> Option<String> {
    match Grant::read(session, role, namespace).await {
        Ok(grant) => grant.warning(),
        // The user has been added, so this is no reason to fail.
        Err(error) => Some(format!("failed to check whether the role allows privileged pods: {}", error.because)),
    }
}

/// A role, and what restricts the pods where it applies.
struct Grant {
    role: Object,
    is_cluster_wide: bool,
    namespaces: Vec<Object>,
    defaults: PodSecurityDefaults,
}

impl Grant {
    async fn read(session: &Session<'_>, role: &str, namespace: Option<&str>) -> Result<Self, ApiError> {
        let read = ReadConsistency::Linearizable;
        let role = session.get(&CLUSTERROLES, role, read).await?;
        let namespaces = match namespace {
            Some(name) => vec![session.get(&NAMESPACES, name, read).await?],
            None => session.list(&NAMESPACES, &Filter::default()).await?,
        };
        let settings = Reference {
            kind: CONFIGMAPS.request_name(),
            namespace: Some(settings::NAMESPACE.to_owned()),
            name: security_settings::NAME.to_owned(),
        };
        let defaults = match session.find_by_reference(settings).await? {
            Some(config_map) => SecuritySettings::parse(&config_map).0.pod_security,
            None => PodSecurityDefaults::default(),
        };
        Ok(Self { role, is_cluster_wide: namespace.is_none(), namespaces, defaults })
    }

    fn warning(&self) -> Option<String> {
        let role = self.role.name();
        if self.is_cluster_wide && role_allows(&self.role, "*", "*", "*") {
            return None; // Full control is the purpose of such a grant.
        }
        if !WORKLOADS.iter().any(|(group, resource)| self.allows_write(group, resource)) {
            return None;
        }
        if self.allows_write("", "namespaces") {
            return Some(format!(
                "the role `{role}` can change the label `{ENFORCE}` and then run privileged pods, {CONSEQUENCE}; \
                 the role `admin` cannot"
            ));
        }
        let is_unrestricted =
            |namespace: &&Object| self.defaults.levels(namespace).enforce == SecurityLevel::Privileged;
        let unrestricted: Vec<&str> = self.namespaces.iter().filter(is_unrestricted).map(Object::name).collect();
        let first = unrestricted.first()?;
        let mut named = unrestricted.iter().take(MAX_NAMED).copied().collect::<Vec<_>>().join(", ");
        if unrestricted.len() > MAX_NAMED {
            named = format!("{named} and {} more", unrestricted.len() - MAX_NAMED);
        }
        // With a default in place, these namespaces are exempt or labelled, so no default restricts them.
        let alternative = if self.defaults.enforce == SecurityLevel::Privileged {
            format!("set `pod-security-enforce` in the ConfigMap {}/{}", settings::NAMESPACE, security_settings::NAME)
        } else {
            "grant the role only in other namespaces".to_owned()
        };
        Some(format!(
            "the role `{role}` can run privileged pods in {named}, {CONSEQUENCE}; run `quorate label namespace \
             {first} {ENFORCE}=baseline --overwrite`, or {alternative}"
        ))
    }

    fn allows_write(&self, group: &str, resource: &str) -> bool {
        let allows = |verb| role_allows(&self.role, verb, group, resource);
        ["create", "update", "patch"].into_iter().any(allows)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Grants one rule in namespaces with the given labels.
    fn grant(verb: &str, resource: &str, labels: &[Value]) -> Grant {
        let rule = json!({"apiGroups": ["*"], "verbs": [verb], "resources": [resource]});
        let role = json!({"apiVersion": CLUSTERROLES.api_version(), "kind": "ClusterRole", "metadata": {"name": "r"}, "rules": [rule]});
        let namespace = |(index, labels): (usize, &Value)| {
            let metadata = json!({"name": format!("ns{index}"), "labels": labels});
            Object::from_value(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})).unwrap()
        };
        Grant {
            role: Object::from_value(role).unwrap(),
            is_cluster_wide: labels.len() > 1,
            namespaces: labels.iter().enumerate().map(namespace).collect(),
            defaults: PodSecurityDefaults::default(),
        }
    }

    #[test]
    fn only_writers_of_unrestricted_pods_cause_a_warning() {
        let unlabelled = [json!({})];
        let warning = grant("patch", "deployments", &unlabelled).warning().unwrap();
        assert!(warning.starts_with("the role `r` can run privileged pods in ns0, which gives control"), "{warning}");
        assert_eq!(grant("get", "pods", &unlabelled).warning(), None);
        assert_eq!(grant("create", "configmaps", &unlabelled).warning(), None);
        assert_eq!(grant("create", "pods", &[json!({ENFORCE: "baseline"})]).warning(), None);
        let defaults = PodSecurityDefaults { enforce: SecurityLevel::Baseline, ..PodSecurityDefaults::default() };
        assert_eq!(Grant { defaults, ..grant("create", "pods", &unlabelled) }.warning(), None);
    }

    #[test]
    fn cluster_wide_grant_names_a_few_namespaces_unless_it_grants_everything() {
        let mut labels = vec![json!({}); 6];
        labels[0] = json!({ENFORCE: "restricted"});
        let warning = grant("create", "jobs", &labels).warning().unwrap();
        assert!(warning.contains("in ns1, ns2, ns3 and 2 more,"), "{warning}");
        assert_eq!(grant("*", "*", &labels).warning(), None);
    }

    #[test]
    fn default_is_suggested_only_if_there_is_none() {
        let warning = grant("create", "pods", &[json!({})]).warning().unwrap();
        assert!(warning.contains("or set `pod-security-enforce`"), "{warning}");
        let defaults = PodSecurityDefaults {
            enforce: SecurityLevel::Baseline,
            exempt_namespaces: vec!["ns0".to_owned()],
            ..PodSecurityDefaults::default()
        };
        let warning = Grant { defaults, ..grant("create", "pods", &[json!({})]) }.warning().unwrap();
        assert!(warning.ends_with("or grant the role only in other namespaces"), "{warning}");
    }

    #[test]
    fn label_does_not_restrict_a_role_that_can_change_it() {
        let warning = grant("*", "*", &[json!({ENFORCE: "baseline"})]).warning().unwrap();
        assert!(warning.contains("can change the label"), "{warning}");
    }
}
