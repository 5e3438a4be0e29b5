//! Tests of containers, workload kinds, dependencies and builds.

use serde_json::json;

use super::*;

#[test]
fn commands_are_split_and_protected_from_expansion() {
    let project = project(&web("entrypoint: sh -c\ncommand: \"'echo $$$$ $$(A) $$A' #b\"\nenvironment: {A: $$(B)}"));
    assert_eq!(container(&project)["command"], json!(["sh", "-c"]));
    assert_eq!(container(&project)["args"], json!(["echo $$$ $$(A) $A", "#b"]));
    assert_eq!(environment(&project), ["A=$$(B)"]);
}

#[test]
fn empty_entrypoint_runs_the_command_alone() {
    let project = project(&web("entrypoint: ''\ncommand: run"));
    assert_eq!((&container(&project)["command"], container(&project).get("args")), (&json!(["run"]), None));
}

#[test]
fn restart_policy_and_mode_select_the_controller() {
    for (keys, kind, backoff_limit, warning_count) in [
        ("", "Deployment", None, 0),
        ("restart: unless-stopped", "Deployment", None, 0),
        ("restart: no", "Job", Some(0), 0),
        ("restart: on-failure:4", "Job", Some(4), 0),
        ("restart: on-failure\nexpose: [80]", "Deployment", None, 0),
        ("restart: no\nports: [80]", "Deployment", None, 1),
        ("restart: always\ndeploy: {restart_policy: {condition: on-failure, max_attempts: 2}}", "Job", Some(2), 0),
        ("deploy: {mode: replicated-job}", "Job", Some(0), 0),
        ("deploy: {mode: global, replicas: 2}", "DaemonSet", None, 1),
    ] {
        let project = project(&web(keys));
        let workload = workload(&project, "web");
        let actual = (workload["kind"].as_str(), workload["spec"]["backoffLimit"].as_u64(), project.warnings.len());
        assert_eq!(actual, (Some(kind), backoff_limit, warning_count), "{keys}");
    }
}

#[test]
fn services_are_ordered_and_follow_headless_dependencies() {
    let text = web("depends_on: {a: , b: , c: {condition: service_started, restart: true}, z: {required: false}}")
        + "  a: {image: i, depends_on: [b]}\n  b: {image: i, expose: [1]}\n  c: {image: i, expose: [1]}";
    let project = project(&text);
    assert_eq!(project.services.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["b", "c", "a", "web"]);
    let restarts = project.services[3].dependencies.iter().map(|it| (it.service.as_str(), it.restarts_dependent));
    assert_eq!(restarts.collect::<Vec<_>>(), [("a", true), ("b", false), ("c", true)]);
    assert_eq!(error(&web("depends_on:\n- db")), "compose.yaml:5: the project has no service `db`");
}

#[test]
fn health_check_forms_become_probes() {
    let command =
        |check: &str| container(&project(&web(&format!("healthcheck: {check}"))))["readinessProbe"]["exec"].clone();
    assert_eq!(command("{test: [CMD, a, $$(b)]}"), json!({"command": ["a", "$$(b)"]}));
    assert_eq!(command("{test: [CMD-SHELL, a || b]}"), json!({"command": ["/bin/sh", "-c", "a || b"]}));
    assert_eq!((command("{test: [NONE]}"), command("{test: a, disable: true}")), (Value::Null, Value::Null));
    let message = error(&web("healthcheck: {test: a, interval: 10}"));
    assert_eq!(message, "compose.yaml:4: `interval` must be a duration such as `30s` or `1m30s`");
}

#[test]
fn user_is_never_dropped() {
    assert_eq!(
        container(&project(&web("user: root:50")))["securityContext"],
        json!({"runAsUser": 0, "runAsGroup": 50})
    );
    assert_eq!(error(&web("user: www-data")), "compose.yaml:4: `user` must be numeric");
}

#[test]
fn build_options_are_separate_values() {
    let keys = "build: {context: ../app, dockerfile: ci/file, args: [SET, UNSET, A=--b c], no_cache: true}";
    let project = project(&web(keys));
    let build = &project.services[0].builds[0];
    assert_eq!((build.image.as_str(), build.context.to_str()), ("web", Some("/app")));
    let flags: Vec<_> = build.flags.iter().map(|(flag, value)| (*flag, value.as_deref())).collect();
    let arguments = [("build-arg", Some("A=--b c")), ("build-arg", Some("SET=value"))];
    assert_eq!(flags, [[("file", Some("/app/ci/file")), ("no-cache", None)], arguments].concat());
}
