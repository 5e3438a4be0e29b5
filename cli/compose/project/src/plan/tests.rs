//! Tests of the plans between two versions of a project.

use quorate_commands::resource::compose::LocalFiles;
use quorate_compose::{Options, SERVICE_LABEL};
use quorate_schema::patch::LAST_APPLIED;
use serde_json::json;

use super::*;
use crate::handover::Moment;
use crate::release::ReleasedService;

fn target(services: &str) -> Target {
    let directory = tempfile::tempdir().unwrap();
    let text = format!("{{name: shop, services: {{{services}}}, volumes: {{data: {{}}}}}}");
    let options = Options {
        files: vec!["-".into()],
        stdin: text.into(),
        working_directory: directory.path().to_owned(),
        ..Options::default()
    };
    let project = quorate_compose::convert(&options, &LocalFiles).unwrap();
    let services = project.services.iter().map(|service| ReleasedService::new(service, Vec::new())).collect();
    Target {
        project,
        contents: Contents { services, ..Contents::default() },
        current: None,
        settings: UpSettings::default(),
        named: Vec::new(),
        kept: BTreeMap::new(),
        spared: BTreeSet::new(),
    }
}

/// Returns the cluster on which these services have been deployed, and serve.
fn serving(services: &str) -> Observed {
    let project = target(services).project;
    let mut objects = Vec::new();
    for resource in project.resources().skip(1) {
        let mut object = compose::to_manifest(resource, "apply").unwrap().object;
        let applied = object.clone().into_value().to_string();
        object.set(&["metadata", "annotations", LAST_APPLIED], applied);
        if object.kind() == "Service" && object.as_service().is_load_balancer() {
            object.set(&["status", "loadBalancer", "ingress"], json!([{"ip": "192.0.2.1"}]));
        }
        objects.push(object);
    }
    for service in &project.services {
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let metadata = json!({"name": service.name, "labels": {SERVICE_LABEL: service.name}});
        let spec = &service.workload.object["spec"]["template"]["spec"];
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status});
        objects.push(Object::from_value(pod).unwrap());
    }
    Observed { objects, ..Observed::default() }
}

fn plan(from: &str, to: &str) -> Plan {
    Plan::new(&target(to), &serving(from), Occasion::Update).unwrap()
}

fn routed(name: &str, port: u16) -> String {
    format!("{name}: {{image: 'web:{port}', restart: always, x-quorate: {{domain: shop.test, port: {port}}}}}")
}

#[test]
fn unchanged_project_needs_no_write_besides_its_workloads() {
    let plan = plan(&routed("web", 80), &routed("web", 80));
    assert_eq!(plan.describe(), Vec::<String>::new());
    assert!(plan.services[0].resources.iter().all(|change| change.effect == Effect::None));
}

#[test]
fn old_version_keeps_its_route_and_its_port_until_the_new_one_is_ready() {
    let plan = plan(&routed("web", 80), &routed("web", 8080));
    let service = plan.changes().find(|change| change.manifest.object.kind() == "Service").unwrap();
    let ports = service.manifest.object.items(&["spec", "ports"]).iter().map(|port| port["port"].clone());
    assert_eq!(Vec::from_iter(ports), [80, 8080]);
    assert!(plan.changes().all(|change| change.manifest.object.kind() != "Ingress"));
    let lines = plan.describe().join("\n");
    assert!(lines.contains("ingress") && lines.contains("service/web would be written once web is ready"), "{lines}");
}

#[test]
fn old_version_that_is_not_ready_keeps_its_route_unless_it_is_stopped() {
    let changes_route = |observed: &Observed| {
        let plan = Plan::new(&target(&routed("web", 8080)), observed, Occasion::Update).unwrap();
        plan.changes().any(|change| change.manifest.object.kind() == "Ingress")
    };
    let mut observed = serving(&routed("web", 80));
    observed.objects.retain(|object| object.kind() != "Pod");
    assert!(!changes_route(&observed));
    for workload in observed.objects.iter_mut().filter(|object| object.kind() == "Deployment") {
        workload.set(&["metadata", "annotations", quorate_objects::pod::run_state::STOPPED], "0");
    }
    assert!(changes_route(&observed));
}

#[test]
fn port_that_moves_to_another_service_does_not_wait() {
    let services = |first: &str, second: &str| {
        format!(
            "a: {{image: a, restart: always, ports: [{first}]}}, b: {{image: b, restart: always, ports: [{second}]}}"
        )
    };
    let plan = plan(&services("'80:80', '81:81'", ""), &services("'81:81'", "'80:80'"));
    let published = plan.changes().find(|change| change.manifest.object.name() == "a-published").unwrap();
    assert_eq!(published.manifest.object.items(&["spec", "ports"]).len(), 1);
}

#[test]
fn port_that_has_got_no_address_is_dropped_at_once() {
    let service = |port: u16| format!("a: {{image: a, restart: always, ports: ['{port}:80']}}");
    let written_ports = |observed: &Observed| {
        let plan = Plan::new(&target(&service(9443)), observed, Occasion::Update).unwrap();
        let published = plan.changes().find(|change| change.manifest.object.name() == "a-published").unwrap();
        published.manifest.object.items(&["spec", "ports"]).len()
    };
    let mut observed = serving(&service(7443));
    assert_eq!(written_ports(&observed), 2);
    for object in &mut observed.objects {
        object.merge(&json!({"status": {"loadBalancer": null}}));
    }
    assert_eq!(written_ports(&observed), 1);
}

#[test]
fn renamed_service_has_the_order_of_an_updated_one() {
    let routed = plan(&routed("web", 80), &routed("app", 80));
    assert!(routed.obsolete_workloads.is_empty() && routed.obsolete_routes.is_empty() && routed.leftovers.is_empty());
    assert!(routed.describe().iter().any(|line| line.ends_with("/web would be deleted once app is ready")));

    let with_data = |name: &str| format!("{name}: {{image: db, restart: always, volumes: ['data:/data']}}");
    let with_data = plan(&with_data("db"), &with_data("postgres"));
    assert!(with_data.obsolete_workloads.is_empty());
    assert_eq!(with_data.services[0].handover.as_ref().unwrap().moment, Moment::Start);

    let unrelated = plan("old: {image: a, restart: always}", "new: {image: b, restart: always}");
    assert_eq!(unrelated.obsolete_workloads[0].name(), "old");
}

#[test]
fn second_attempt_at_a_rename_keeps_the_old_service_too() {
    for is_first_attempt_ready in [false, true] {
        let mut attempt = serving(&routed("app", 81)).objects;
        attempt.retain(|object| object.kind() != "Ingress" && (is_first_attempt_ready || object.kind() != "Pod"));
        let mut observed = serving(&routed("web", 80));
        observed.objects.extend(attempt);
        let plan = Plan::new(&target(&routed("app", 82)), &observed, Occasion::Update).unwrap();
        assert!(plan.obsolete_workloads.is_empty() && plan.obsolete_routes.is_empty(), "{:#?}", plan.describe());
        assert!(plan.changes().all(|change| change.manifest.object.kind() != "Ingress"));
        assert_eq!(plan.services[0].handover.as_ref().unwrap().moment, Moment::Readiness);
    }
}

#[test]
fn policy_admits_the_old_version_until_the_new_one_is_ready() {
    let service = |port: &str| {
        format!("web: {{image: web, restart: always, ports: ['{port}'], x-quorate: {{domain: shop.test, port: 80}}}}")
    };
    let policy = |from: &str, to: &str| {
        let plan = plan(&service(from), &service(to));
        assert!(plan.describe().iter().any(|line| line.starts_with("networkpolicy") && line.ends_with("web is ready")));
        plan.changes().map(|it| it.manifest.object.clone()).find(|it| it.kind() == "NetworkPolicy").unwrap()
    };
    let ports = |policy: &Object| {
        Vec::from_iter(policy.items(&["spec", "ingress"]).iter().filter_map(|rule| rule["ports"][0]["port"].as_u64()))
    };
    assert_eq!(ports(&policy("7021:8080", "7021:9090")), [9090, 8080]);

    let of_one_address = policy("192.0.2.1:7021:8080", "7021:9090");
    assert_eq!(ports(&of_one_address), [9090, 8080]);
    assert_eq!(of_one_address.annotation(quorate_compose::HOST_PORT_RULE), Some("2"));
}

#[test]
fn removed_service_stays_while_the_old_version_calls_it() {
    let services = |api: &str, more: &str| {
        let web = format!(
            "{{image: web, restart: always, command: ['http://{api}:80'], x-quorate: {{domain: shop.test, port: 80}}}}"
        );
        format!(
            "web: {web}, {api}: {{image: api, restart: always{more}}}, {api}-worker: {{image: api, restart: always}}"
        )
    };
    let deleted_first = |more: &str| {
        let plan = plan(&services("api", more), &services("backend", ""));
        Vec::from_iter(plan.obsolete_workloads.iter().map(|it| it.name().to_owned()))
    };
    assert_eq!(deleted_first(""), ["api-worker"]);
    assert_eq!(deleted_first(", volumes: ['data:/data']"), ["api", "api-worker"]);
}

#[test]
fn old_version_gets_no_new_domain_or_port() {
    let service = |version: u32, keys: &str| format!("web: {{image: 'web:{version}', restart: always, {keys}}}");
    let public = "ports: ['81:81', '80:80'], x-quorate: {domain: shop.test, port: 80}";
    let opened = |from: &str| {
        let plan = plan(&service(1, from), &service(2, public));
        assert!(plan.changes().all(|change| change.manifest.object.kind() != "Ingress"));
        assert!(plan.describe().iter().any(|line| line.contains("web-published would be written once web is ready")));
        let published = plan.changes().find(|change| change.manifest.object.name() == "web-published");
        published.map(|change| change.manifest.object.items(&["spec", "ports"]).len())
    };
    assert_eq!([opened("expose: [80]"), opened("ports: ['81:81']")], [None, Some(1)]);
}
