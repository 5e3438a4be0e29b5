//! The default RBAC roles and bindings, and ClusterRole aggregation.
//!
//! The defaults are those of Kubernetes 1.34, without the roles of its individual controllers. The role
//! `quorate:aggregate-to-view` covers Quorate's own read-only requests.

mod components;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use quorate_objects::{
    identity::{AUTHENTICATED, MASTERS, SERVICE_ACCOUNTS, UNAUTHENTICATED},
    kinds::{CLUSTERROLEBINDINGS, CLUSTERROLES, Kind, ROLES},
    meta::selector::Selector,
    object::Object,
    snapshot::Snapshot,
};
use serde::Deserialize as _;
use serde_json::{Value, json};

use self::components::COMPONENT_ROLES;
use crate::workload::autoscaler;

/// Verbs, API groups and resources, each separated by spaces. `core` is the core group. A rule
/// without groups lists non-resource URLs. Resource names follow the resources after ` = `.
type Rule = (&'static str, &'static str, &'static str);

const READ: &str = "get list watch";
const WRITE: &str = "create delete deletecollection patch update";
const READ_WRITE: &str = "create delete deletecollection get list patch update watch";

const VIEW: &[Rule] = &[
    (
        READ,
        "core",
        "bindings configmaps endpoints events limitranges namespaces namespaces/status persistentvolumeclaims \
         persistentvolumeclaims/status pods pods/log pods/status replicationcontrollers replicationcontrollers/scale \
         replicationcontrollers/status resourcequotas resourcequotas/status serviceaccounts services services/status",
    ),
    (READ, "discovery.k8s.io", "endpointslices"),
    (
        READ,
        "apps",
        "controllerrevisions daemonsets daemonsets/status deployments deployments/scale deployments/status \
         replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale statefulsets/status",
    ),
    (READ, "autoscaling", "horizontalpodautoscalers horizontalpodautoscalers/status"),
    (READ, "batch", "cronjobs cronjobs/status jobs jobs/status"),
    (
        READ,
        "extensions",
        "daemonsets daemonsets/status deployments deployments/scale deployments/status ingresses ingresses/status \
         networkpolicies replicasets replicasets/scale replicasets/status replicationcontrollers/scale",
    ),
    (READ, "policy", "poddisruptionbudgets poddisruptionbudgets/status"),
    (READ, "networking.k8s.io", "ingresses ingresses/status networkpolicies"),
    (READ, "resource.k8s.io", "resourceclaims resourceclaims/status resourceclaimtemplates"),
];

const QUORATE_VIEW: &[Rule] = &[
    (READ, "metrics.k8s.io", "nodes pods"),
    ("get", "quorate.dev", "clusters/status"),
    ("list", "quorate.dev", "images"),
];

const EDIT: &[Rule] = &[
    (READ_WRITE, "core", "pods/attach pods/exec pods/portforward pods/proxy secrets services/proxy"),
    ("impersonate", "core", "serviceaccounts"),
    ("create", "core", "pods/eviction serviceaccounts/token"),
    (
        WRITE,
        "core",
        "configmaps events persistentvolumeclaims pods replicationcontrollers replicationcontrollers/scale \
         serviceaccounts services",
    ),
    (
        WRITE,
        "apps",
        "daemonsets deployments deployments/rollback deployments/scale replicasets replicasets/scale statefulsets \
         statefulsets/scale",
    ),
    (WRITE, "autoscaling", "horizontalpodautoscalers"),
    (WRITE, "batch", "cronjobs jobs"),
    (
        WRITE,
        "extensions",
        "daemonsets deployments deployments/rollback deployments/scale ingresses networkpolicies replicasets \
         replicasets/scale replicationcontrollers/scale",
    ),
    (WRITE, "policy", "poddisruptionbudgets"),
    (WRITE, "networking.k8s.io", "ingresses networkpolicies"),
    (READ_WRITE, "coordination.k8s.io", "leases"),
    (WRITE, "resource.k8s.io", "resourceclaims resourceclaimtemplates"),
];

const ADMIN: &[Rule] = &[
    ("create", "authorization.k8s.io", "localsubjectaccessreviews"),
    (READ_WRITE, "rbac.authorization.k8s.io", "rolebindings roles"),
];

/// The ClusterRoles that take part in aggregation: the name, the role that it is aggregated into,
/// and its rules. A role without rules is aggregated from others.
const AGGREGATED_ROLES: &[(&str, Option<&str>, &[Rule])] = &[
    // Allows everything in `edit`, and also managing Roles and RoleBindings.
    // Manual: permissions/roles
    ("admin", None, &[]),
    // Allows everything in `view`, and also changing workloads, Services and configuration, reading Secrets, `exec`,
    // and acting as any service account in the namespace.
    // Manual: permissions/roles
    ("edit", Some("admin"), &[]),
    // Allows reading most objects and logs, but not Secrets, roles or nodes.
    // Manual: permissions/roles
    ("view", Some("edit"), &[]),
    ("system:aggregate-to-admin", Some("admin"), ADMIN),
    ("system:aggregate-to-edit", Some("edit"), EDIT),
    ("system:aggregate-to-view", Some("view"), VIEW),
    ("quorate:aggregate-to-view", Some("view"), QUORATE_VIEW),
];

/// The other ClusterRoles: the name, the groups that a binding of the same name grants it to, and
/// its rules.
const PLAIN_ROLES: &[(&str, &[&str], &[Rule])] = &[
    // Allows everything.
    // Manual: permissions/roles
    ("cluster-admin", &[MASTERS], &[("*", "*", "*"), ("*", "", "*")]),
    (
        "system:basic-user",
        &[AUTHENTICATED],
        &[
            ("create", "authorization.k8s.io", "selfsubjectaccessreviews selfsubjectrulesreviews"),
            ("create", "authentication.k8s.io", "selfsubjectreviews"),
        ],
    ),
    (
        "system:discovery",
        &[AUTHENTICATED],
        &[("get", "", "/api /api/* /apis /apis/* /healthz /livez /openapi /openapi/* /readyz /version /version/")],
    ),
    (
        "system:public-info-viewer",
        &[AUTHENTICATED, UNAUTHENTICATED],
        &[("get", "", "/healthz /livez /readyz /version /version/")],
    ),
    (
        "system:service-account-issuer-discovery",
        &[SERVICE_ACCOUNTS],
        &[(
            "get",
            "",
            "/.well-known/openid-configuration /.well-known/openid-configuration/ /openid/v1/jwks /openid/v1/jwks/",
        )],
    ),
    (
        "system:monitoring",
        &["system:monitoring"],
        &[
            ("get", "", "/healthz /healthz/* /livez /livez/* /metrics /metrics/slis /readyz /readyz/*"),
            ("get", "core", "nodes/metrics"),
        ],
    ),
    (
        "system:auth-delegator",
        &[],
        &[
            ("create", "authentication.k8s.io", "tokenreviews"),
            ("create", "authorization.k8s.io", "subjectaccessreviews"),
        ],
    ),
    (
        "system:node-problem-detector",
        &[],
        &[
            ("get", "core", "nodes"),
            ("patch", "core", "nodes/status"),
            ("create patch update", "core events.k8s.io", "events"),
        ],
    ),
    (
        "system:persistent-volume-provisioner",
        &[],
        &[
            ("create delete get list watch", "core", "persistentvolumes"),
            ("get list update watch", "core", "persistentvolumeclaims"),
            (READ, "storage.k8s.io", "storageclasses"),
            ("watch", "core", "events"),
            ("create patch update", "core events.k8s.io", "events"),
        ],
    ),
];

/// The Roles in `kube-system`.
const SYSTEM_ROLES: &[(&str, &[Rule])] = &[
    ("extension-apiserver-authentication-reader", &[(READ, "core", "configmaps = extension-apiserver-authentication")]),
    (
        "system::leader-locking-kube-controller-manager",
        &[LEASES, WATCH_CONFIG_MAPS, ("get update", "core", "configmaps = kube-controller-manager")],
    ),
    (
        "system::leader-locking-kube-scheduler",
        &[LEASES, WATCH_CONFIG_MAPS, ("get update", "core", "configmaps = kube-scheduler")],
    ),
];

const LEASES: Rule = ("create get list update watch", "coordination.k8s.io", "leasecandidates leases");
const WATCH_CONFIG_MAPS: Rule = ("watch", "core", "configmaps");

/// The role of the autoscaler's service account. Metrics adapters check its requests against RBAC.
const AUTOSCALER_ROLE: &str = "system:controller:horizontal-pod-autoscaler";

const AUTOSCALER: &[Rule] = &[
    (READ, "autoscaling", "horizontalpodautoscalers"),
    ("update", "autoscaling", "horizontalpodautoscalers/status"),
    ("get update", "*", "*/scale"),
    ("list watch", "core metrics.k8s.io", "pods"),
    (READ, "custom.metrics.k8s.io external.metrics.k8s.io", "*"),
    ("create patch update", "core events.k8s.io", "events"),
];

/// The annotation that exempts a default role or binding from reconciliation if it is `false`.
pub const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// Returns the default roles and bindings, without UIDs and timestamps.
#[must_use]
pub fn objects() -> Vec<(&'static Kind, Value)> {
    let aggregation_label = |role: &str| format!("{}/aggregate-to-{role}", ROLES.group);
    let mut objects = Vec::new();
    for (name, parent, rules) in AGGREGATED_ROLES {
        let mut role = role(&CLUSTERROLES, name, rules);
        if let Some(parent) = parent {
            role["metadata"]["labels"][aggregation_label(parent)] = "true".into();
        }
        if rules.is_empty() {
            role["aggregationRule"] =
                json!({"clusterRoleSelectors": [{"matchLabels": {aggregation_label(name): "true"}}]});
        }
        objects.push((&CLUSTERROLES, role));
    }
    for (name, groups, rules) in PLAIN_ROLES {
        objects.push((&CLUSTERROLES, role(&CLUSTERROLES, name, rules)));
        if !groups.is_empty() {
            let mut binding = object(&CLUSTERROLEBINDINGS, name);
            binding["roleRef"] = reference(&CLUSTERROLES.kind, name);
            binding["subjects"] = groups.iter().map(|group| reference("Group", group)).collect();
            objects.push((&CLUSTERROLEBINDINGS, binding));
        }
    }
    objects.extend(autoscaler_objects());
    for (name, rules) in COMPONENT_ROLES {
        objects.push((&CLUSTERROLES, role(&CLUSTERROLES, name, rules)));
    }
    for (name, rules) in SYSTEM_ROLES {
        let mut role = role(&ROLES, name, rules);
        role["metadata"]["namespace"] = "kube-system".into();
        objects.push((&ROLES, role));
    }
    objects
}

/// Returns the autoscaler's role and its binding.
fn autoscaler_objects() -> [(&'static Kind, Value); 2] {
    let mut binding = object(&CLUSTERROLEBINDINGS, AUTOSCALER_ROLE);
    binding["roleRef"] = reference(&CLUSTERROLES.kind, AUTOSCALER_ROLE);
    binding["subjects"] = json!([{
        "kind": "ServiceAccount",
        "name": autoscaler::SERVICE_ACCOUNT,
        "namespace": autoscaler::SERVICE_ACCOUNT_NAMESPACE,
    }]);
    [(&CLUSTERROLES, role(&CLUSTERROLES, AUTOSCALER_ROLE, AUTOSCALER)), (&CLUSTERROLEBINDINGS, binding)]
}

/// Returns the rules that a ClusterRole's `aggregationRule` selects, or `None` if it has none.
#[must_use]
pub fn aggregated_rules(role: &Object, snapshot: &Snapshot) -> Option<Vec<Value>> {
    role.at(&["aggregationRule"])?;
    let selectors = role.items(&["aggregationRule", "clusterRoleSelectors"]).iter();
    let selectors: Vec<_> = selectors
        .filter_map(|selector| Selector::from_label_selector(&LabelSelector::deserialize(selector).ok()?).ok())
        .collect();
    let others = snapshot.list(&CLUSTERROLES).map(|stored| &stored.object).filter(|other| other.name() != role.name());
    let selected = others.filter(|other| selectors.iter().any(|selector| selector.selects(other)));
    // Sorting makes the result independent of the order of the roles, so that roles which select
    // each other converge.
    let rules: BTreeMap<_, _> =
        selected.flat_map(|other| other.items(&["rules"])).map(|rule| (rule.to_string(), rule)).collect();
    Some(rules.into_values().cloned().collect())
}

/// Returns a `roleRef`, or a subject of the kind `User` or `Group`.
#[must_use]
pub fn reference(kind: &str, name: &str) -> Value {
    json!({"apiGroup": ROLES.group, "kind": kind, "name": name})
}

fn role(kind: &Kind, name: &str, rules: &[Rule]) -> Value {
    let words = |text: &'static str| text.split_whitespace().collect::<Vec<_>>();
    let rule = |&(verbs, groups, resources): &Rule| {
        if groups.is_empty() {
            return json!({"verbs": words(verbs), "nonResourceURLs": words(resources)});
        }
        let groups: Vec<_> = groups.split(' ').map(|group| if group == "core" { "" } else { group }).collect();
        let (resources, names) = resources.split_once(" = ").unwrap_or((resources, ""));
        let mut rule = json!({"verbs": words(verbs), "apiGroups": groups, "resources": words(resources)});
        if !names.is_empty() {
            rule["resourceNames"] = json!(words(names));
        }
        rule
    };
    let mut role = object(kind, name);
    role["rules"] = rules.iter().map(rule).collect();
    role
}

fn object(kind: &Kind, name: &str) -> Value {
    let metadata = json!({
        "name": name, "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"}, "annotations": {AUTO_UPDATE: "true"},
    });
    json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata})
}
