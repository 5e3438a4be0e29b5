//! Checks that each field of each built-in status has a writer, or is listed as a difference from Kubernetes.
//!
//! A field counts as written if the code of its kind's writers names it. Their own tests check the values.

use std::collections::{BTreeMap, BTreeSet};

use quorate_repo::{
    pages::names_in_column,
    sources::{assert_no_violations, files, non_test_lines, strip_comment},
};

/// The sources that write the status of each kind, as parts of their paths.
const WRITERS: &[(&str, &[&str])] = &[
    ("APIService", &["api/server/src/aggregation"]),
    ("CertificateSigningRequest", &["handlers/users", "strategy/certificates"]),
    ("CronJob", &["controllers/cronjob"]),
    ("CustomResourceDefinition", &["controllers/custom_resource_definition", "custom_resources/definition"]),
    ("DaemonSet", &["controllers/daemonset"]),
    ("Deployment", &["controllers/deployment"]),
    ("HorizontalPodAutoscaler", &["controllers/autoscaler"]),
    ("Ingress", &["controllers/ingress", "controllers/load_balancer"]),
    ("Job", &["controllers/job"]),
    ("Namespace", &["controllers/namespace", "pipeline/delete"]),
    ("Node", &["local/node_status", "membership/registration", "controllers/attach_detach", "status_report/volumes"]),
    ("PersistentVolume", &["controllers/persistent_volume"]),
    ("PersistentVolumeClaim", &["controllers/persistent_volume", "handlers/status_report"]),
    ("Pod", &["agent/src/status", "control/src/scheduler", "controllers/resource_claim"]),
    ("PodDisruptionBudget", &["controllers/disruption", "workload/disruption_budget"]),
    ("ReplicaSet", &["controllers/replicaset"]),
    ("ReplicationController", &["controllers/replicaset"]),
    ("ResourceClaim", &["scheduler/device_allocation", "controllers/resource_claim"]),
    ("ResourceQuota", &["controllers/resource_quota", "admission/resource_quota"]),
    ("Service", &["controllers/load_balancer"]),
    ("ServiceCIDR", &["controllers/identity"]),
    ("StatefulSet", &["controllers/statefulset"]),
    ("VolumeAttachment", &["controllers/attach_detach"]),
];

/// The source that writes the conditions for all controllers.
const CONDITION_WRITER: &str = "control/src/object/edit.rs";

/// The endings of the types that only a status has. Other types are copied from a spec.
const STATUS_TYPES: [&str; 10] =
    ["Status", "Condition", "Info", "Features", "Result", "Ingress", "State", "Running", "Terminated", "Waiting"];

/// The fields that are built without naming them: copies of the spec's metric, and the plurals of `hostIP` and `podIP`.
const DERIVED: [&str; 4] = [
    "ContainerResourceMetricStatus.container",
    "ObjectMetricStatus.describedObject",
    "PodStatus.hostIPs",
    "PodStatus.podIPs",
];

/// The type of each field of each type.
type Schema<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

fn parse_schema(text: &str) -> Schema<'_> {
    let (mut schema, mut current) = (Schema::new(), "");
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [name] => current = name,
            [field, type_, ..] => {
                schema.entry(current).or_default().insert(field, type_.trim_matches(['[', ']', '{', '}']));
            }
            [] => {}
        }
    }
    schema
}

/// Returns the fields of a type that are neither `listed` nor named by `code`, at any depth.
fn find_unwritten(schema: &Schema<'_>, type_name: &str, code: &str, listed: &BTreeSet<String>) -> Vec<String> {
    let is_of_status = STATUS_TYPES.iter().any(|ending| type_name.ends_with(ending));
    let mut unwritten = Vec::new();
    for (field, type_) in schema.get(type_name).filter(|_| is_of_status).into_iter().flatten() {
        let name = format!("{type_name}.{field}");
        if listed.contains(&name) || DERIVED.contains(&name.as_str()) {
            continue;
        }
        let as_key = format!("\"{}\"", field.to_lowercase());
        let as_setter = format!("{}(", field.to_lowercase());
        if code.contains(&as_key) || code.contains(&as_setter) {
            unwritten.extend(find_unwritten(schema, type_, code, listed));
        } else {
            unwritten.push(name);
        }
    }
    unwritten
}

#[test]
fn every_status_field_is_written_or_listed() {
    let table = files("schema/fields.txt").into_values().next().unwrap();
    let (schema, sources) = (parse_schema(&table), files(".rs"));
    let lines: Vec<_> = non_test_lines(&sources).collect();
    let listed = names_in_column("compatibility.md", "Status fields", 0);
    let mut unwritten = BTreeSet::new();
    for (kind, fields) in schema.iter().filter(|(_, fields)| fields.contains_key("apiVersion")) {
        let Some(status) = fields.get("status") else { continue };
        let mut writers = Vec::new();
        if let Some((_, paths)) = WRITERS.iter().find(|(name, _)| name == kind) {
            writers.extend(paths.iter().copied().chain([CONDITION_WRITER]));
        }
        let own_lines = lines.iter().filter(|(path, ..)| writers.iter().any(|writer| path.contains(writer)));
        let code: String = own_lines.map(|(.., line)| strip_comment(line).to_lowercase().replace('_', "")).collect();
        unwritten.extend(find_unwritten(&schema, status, &code, &listed));
    }

    assert_no_violations("write this field, or list it in docs/reference/compatibility.md", &Vec::from_iter(unwritten));

    let exists = |name: &String| name.split_once('.').is_some_and(|(of, field)| schema[of].contains_key(field));
    let unknown: Vec<_> = listed.into_iter().filter(|name| !exists(name)).collect();
    assert_no_violations("docs/reference/compatibility.md lists a field that the schema lacks", &unknown);
}
