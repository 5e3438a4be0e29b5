//! Tests of containers, workload kinds, dependencies and builds.

use quorate_objects::pod::container_options::ANNOTATION;
use quorate_proto::rpc::image_config::{HealthCheck, ImageConfig};
use serde_json::json;

use super::*;
use crate::{ResolvedImage, Site};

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

/// Returns the container options of `web`'s pod, or null.
fn pod_options(project: &Project) -> Value {
    let annotation = &workload(project, "web")["spec"]["template"]["metadata"]["annotations"][ANNOTATION];
    annotation.as_str().map_or(Value::Null, |text| serde_json::from_str(text).unwrap())
}

fn convert_at(site: Site, keys: &str) -> Result<Project, String> {
    convert_files(&Options { site, ..options() }, &[("compose.yaml", web(keys).as_str())])
}

fn with_image(config: ImageConfig, keys: &str) -> Project {
    let images = [("web".to_owned(), ResolvedImage { reference: "web".to_owned(), config })].into();
    convert_at(Site { images, ..Site::default() }, keys).unwrap()
}

#[test]
fn restart_policy_and_mode_select_the_controller() {
    for (keys, kind, backoff_limit, stays_completed, warning_count) in [
        ("", "Deployment", None, true, 0),
        ("restart: unless-stopped", "Deployment", None, false, 0),
        ("restart: no", "Job", Some(0), false, 0),
        ("restart: on-failure", "Deployment", None, true, 0),
        ("restart: on-failure:4", "Deployment", None, true, 0),
        ("restart: on-failure:4\nexpose: [80]", "Deployment", None, true, 0),
        ("restart: no\nports: [80]", "Deployment", None, true, 0),
        ("deploy: {restart_policy: {delay: 5s}}", "Deployment", None, false, 0),
        ("restart: always\ndeploy: {restart_policy: {condition: on-failure}}", "Deployment", None, true, 0),
        ("restart: on-failure:2\ndeploy: {mode: replicated-job}", "Job", Some(2), false, 0),
        ("deploy: {mode: replicated-job}", "Job", Some(0), false, 0),
        ("deploy: {mode: global, replicas: 2}", "DaemonSet", None, false, 1),
    ] {
        let project = project(&web(keys));
        let workload = workload(&project, "web");
        assert_eq!(workload["kind"], kind, "{keys}");
        assert_eq!(workload["spec"]["backoffLimit"].as_u64(), backoff_limit, "{keys}");
        assert_eq!(pod_options(&project)["containers"]["web"]["staysCompleted"] == true, stays_completed, "{keys}");
        assert_eq!(project.warnings.len(), warning_count, "{keys}");
    }
    let server = || ImageConfig { exposed_ports: vec!["5432/tcp".to_owned()], ..ImageConfig::default() };
    assert_eq!(workload(&with_image(server(), "restart: no"), "web")["kind"], "Deployment");
    assert_eq!(workload(&with_image(server(), "restart: no\ncommand: migrate"), "web")["kind"], "Job");
}

#[test]
fn only_a_task_has_a_limit_of_restarts() {
    for (keys, limit) in [
        ("", Some("0")),
        ("command: bill\ndeploy: {mode: global}", Some("0")),
        ("deploy: {mode: replicated-job}", Some("0")),
        ("restart: on-failure:4", Some("4")),
        ("restart: on-failure", Some("1000000")),
        ("restart: always", None),
        ("restart: no", None),
        ("command: serve\nports: [80]", None),
        ("command: serve\nhealthcheck: {test: check}", None),
        ("command: bill\nhealthcheck: {disable: true}", Some("0")),
        ("command: bill\nhealthcheck: {test: [NONE]}", Some("0")),
    ] {
        let project = with_image(ImageConfig::default(), keys);
        let annotations = &workload(&project, "web")["spec"]["template"]["metadata"]["annotations"];
        assert_eq!(annotations["quorate.dev/max-restarts"].as_str(), limit, "{keys}");
    }
}

#[test]
fn docker_settings_become_container_options() {
    let keys = "restart: always\nuser: unit:root\ngroup_add: [video, 44]\nhostname: Mail\ndomainname: example.com.\n\
        dns: [192.0.2.1, 127.0.0.11]\nsysctls: [net.ipv4.ip_forward = 1, net.ipv4.tcp_syncookies=0]\n\
        ulimits: {nproc: 9, memlock: {soft: 1, hard: -1}}\npids_limit: 50\ndevice_cgroup_rules: ['c 188:* rmw']\n\
        devices: ['/dev/ttyUSB0:/dev/zigbee', '/dev/dri/:r', {source: /dev/ttyUSB1, target: /dev/zigbee}]";
    let project = project(&web(keys));
    let devices = json!([
        {"hostPath": "/dev/dri", "containerPath": "/dev/dri", "permissions": "r"},
        {"hostPath": "/dev/ttyUSB1", "containerPath": "/dev/zigbee", "permissions": "rwm"},
    ]);
    let expected = json!({
        "hostname": "Mail",
        "domainname": "example.com",
        "dnsServers": ["192.0.2.1"],
        "sysctls": {"net.ipv4.ip_forward": "1"},
        "containers": {"web": {
            "user": "unit:root",
            "groups": ["video"],
            "devices": devices,
            "deviceCgroupRules": ["c 188:* rmw"],
            "ulimits": {"nproc": {"soft": 9, "hard": 9}, "memlock": {"soft": 1, "hard": -1}},
            "pidsLimit": 50,
        }},
    });
    assert_eq!(pod_options(&project), expected);
    let security = json!({"supplementalGroups": [44], "sysctls": [{"name": "net.ipv4.tcp_syncookies", "value": "0"}]});
    assert_eq!(pod(&project, "web")["securityContext"], security);
    assert_eq!(container(&project).get("securityContext"), None);
}

#[test]
fn invalid_settings_are_errors_with_their_line() {
    for (keys, expected) in [
        ("user: a b", "`user` is invalid: `a b` is not the name or the ID of a user or a group"),
        ("dns: nas", "`dns` must be a list of IP addresses"),
        ("ulimits: {nofile: {soft: 2, hard: 1}}", "`nofile` is invalid: the ulimit `nofile` needs values"),
        ("ulimits: {nofile: {soft: 2}}", "`nofile` needs `hard`"),
        ("devices: ['/dev/a:/dev/a:x']", "`devices` is invalid: the device permissions `x`"),
        ("devices: ['/a:/b:r:w']", "`devices` must have the form SOURCE:TARGET:PERMISSIONS"),
        ("device_cgroup_rules: [all]", "`device_cgroup_rules` is invalid: `all` is not a device rule"),
        ("labels: {quorate.dev/container-options: a}", "`quorate.dev/container-options` is derived from"),
    ] {
        let message = error(&web(keys));
        assert!(message.starts_with(&format!("compose.yaml:4: {expected}")), "{message}");
    }
}

#[test]
fn only_settings_that_need_attention_cause_warnings() {
    let harmless = "logging: {driver: json-file, options: {max-size: 1m}}\nmemswap_limit: 1g\nuserns_mode: host\n\
        pids_limit: -1\nlabels: ['a.fields[0]=b']\ndeploy: {restart_policy: {condition: any, delay: 5s}}";
    assert_eq!(warnings(&project(&web(harmless))), [""; 0]);

    let resolver = "  unbound: {image: i, networks: {default: {ipv4_address: 172.22.1.254}}}";
    for (text, expected) in [
        (web("sysctls: {vm.max_map_count: 1}"), "`vm.max_map_count` is ignored: it would change the whole machine"),
        (
            web("sysctls: {net.ipv4.ip_forward: 1}\nnetwork_mode: host"),
            "`net.ipv4.ip_forward` is ignored: it would change the whole machine",
        ),
        (
            web("domainname: a.b\nnetwork_mode: host"),
            "`domainname` is ignored: a service on the host's network has the name of its node",
        ),
        (
            web("dns: 172.22.1.254") + resolver,
            "`dns` is ignored: 172.22.1.254 is the fixed address of `unbound`, which its pod does not get",
        ),
    ] {
        let project = project(&text);
        assert!(warnings(&project).contains(&format!("compose.yaml:4: {expected}")), "{:?}", warnings(&project));
        assert_eq!(pod_options(&project), json!({"containers": {"web": {"staysCompleted": true}}}));
    }
}

#[test]
fn service_on_the_host_network_asks_its_dns_servers_directly() {
    let project = project(&web("network_mode: host\nrestart: always\ndns: 127.0.0.1"));
    assert_eq!(pod(&project, "web")["dnsPolicy"], "None");
    assert_eq!(pod(&project, "web")["dnsConfig"]["nameservers"], json!(["127.0.0.1"]));
    assert_eq!(pod_options(&project), Value::Null);
}

#[test]
fn health_check_of_the_image_fills_in_what_the_service_omits() {
    let probe = |keys: &str| {
        let test = vec!["CMD".to_owned(), "check".to_owned()];
        let check = HealthCheck { test, interval_millis: 4_500, retries: 7, ..HealthCheck::default() };
        let project = with_image(ImageConfig { health_check: Some(check), ..ImageConfig::default() }, keys);
        container(&project)["readinessProbe"].clone()
    };
    let expected = |command: &str, period: u32| json!({"exec": {"command": [command]}, "periodSeconds": period, "timeoutSeconds": 30, "failureThreshold": 7});
    assert_eq!(probe(""), expected("check", 5));
    assert_eq!(probe("healthcheck: {interval: 1m}"), expected("check", 60));
    assert_eq!(probe("healthcheck: {test: [CMD, own]}"), expected("own", 5));
    assert_eq!(probe("healthcheck: {disable: true}"), Value::Null);

    let unresolved = project(&web("healthcheck: {interval: 1m}"));
    assert_eq!(warnings(&unresolved), [""; 0]);
    let warning =
        "compose.yaml:4: `healthcheck` has no `test`, and only `quorate compose up` reads the image's HEALTHCHECK";
    assert!(unresolved.manifest_warnings.iter().any(|found| found.to_string() == warning));
}

#[test]
fn services_are_ordered_and_follow_headless_dependencies() {
    let text = web("depends_on: {a: , b: , c: {condition: service_started, restart: true}, z: {required: false}}")
        + "  a: {image: i, depends_on: [b], deploy: {endpoint_mode: dnsrr}}\n  b: {image: i}\n  c: {image: i}";
    let project = project(&text);
    assert_eq!(project.services.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["b", "c", "a", "web"]);
    let restarts = project.services[3].dependencies.iter().map(|it| (it.service.as_str(), it.restarts_dependent));
    assert_eq!(restarts.collect::<Vec<_>>(), [("a", true), ("b", false), ("c", true)]);
    assert_eq!(error(&web("depends_on:\n- db")), "compose.yaml:5: the project has no service `db`");
}

#[test]
fn services_of_one_pod_start_in_the_order_of_their_dependencies() {
    let text = web("restart: always")
        + "  app: {image: i, restart: always, network_mode: 'service:web', depends_on: \
           {web: {condition: service_healthy}, setup: {condition: service_completed_successfully}}}\n"
        + "  setup: {image: i, network_mode: 'service:web'}";
    let shared = project(&text);
    let names = pod(&shared, "web")["containers"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap());
    assert_eq!(names.collect::<Vec<_>>(), ["web", "setup", "app"]);
    let options = &pod_options(&shared)["containers"];
    assert_eq!(options["app"]["startsAfter"], json!({"web": "healthy", "setup": "completed"}));
    assert_eq!(options["setup"]["startsAfter"], json!({"web": "started"}));
    assert_eq!(pod(&shared, "web")["terminationGracePeriodSeconds"], 20);

    let cycle = web("depends_on: [app]") + "  app: {image: i, network_mode: 'service:web'}";
    assert!(error(&cycle).ends_with("the dependencies of web, app form a cycle"));
}

#[test]
fn start_period_and_retries_set_the_time_until_a_container_is_unhealthy() {
    let checked = project(&web("healthcheck: {test: a, interval: 9s, retries: 4, start_period: 1m}"));
    let annotations = &workload(&checked, "web")["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations[quorate_objects::compose::UNHEALTHY_AFTER], "web=102");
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
    assert_eq!(pod_options(&project(&web("user: 'www-data:'")))["containers"]["web"]["user"], "www-data");
}

#[test]
fn nobody_is_looked_up_in_the_image() {
    let project = project(&web("user: nobody:nogroup"));
    assert_eq!(pod_options(&project)["containers"]["web"]["user"], "nobody:nogroup");
    assert_eq!(container(&project)["securityContext"], Value::Null);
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

#[test]
fn dockerfile_may_be_inline() {
    let project = project(&web("build:\n  dockerfile_inline: |\n    FROM base\n    RUN echo $$PWD"));
    let build = &project.services[0].builds[0];
    assert_eq!(build.inline_dockerfile.as_deref(), Some("FROM base\nRUN echo $PWD\n"));
    assert_eq!(warnings(&project), [""; 0]);

    let message = error(&web("build: {dockerfile: a, dockerfile_inline: FROM b}"));
    assert_eq!(message, "compose.yaml:4: `build` has both `dockerfile` and `dockerfile_inline`");
}

#[test]
fn built_image_also_gets_the_name_that_docker_gives_it() {
    for (name, service, expected) in [
        ("my_shop", "my_base", vec!["my_shop-my_base"]),
        ("shop", "wazuh.indexer", vec!["shop-wazuh.indexer"]),
        ("shop", "web", vec![]),
        // Docker would refuse this name.
        ("shop", "_web", vec![]),
    ] {
        let project = project(&format!("name: {name}\nservices:\n  {service}:\n    build: .\n"));
        let flags = &project.services[0].builds[0].flags;
        let tags: Vec<&str> =
            flags.iter().filter(|(flag, _)| *flag == "tag").filter_map(|(_, value)| value.as_deref()).collect();
        assert_eq!(tags, expected, "{service}");
    }
}

#[test]
fn empty_profile_enables_its_service_unless_another_profile_is_active() {
    let text = web("profiles: ['${UNSET:-}']") + "  db: {image: db}\n";
    let has_web = |profiles: &[&str]| {
        let options = Options { profiles: profiles.iter().map(|name| (*name).to_owned()).collect(), ..options() };
        find(&convert_files(&options, &[("compose.yaml", &text)]).unwrap(), "Deployment", "web").is_some()
    };
    assert_eq!([has_web(&[]), has_web(&["debug"])], [true, false]);
}

#[test]
fn scheduled_service_has_no_replicas_and_no_health_check() {
    let keys = "x-quorate: {schedule: '0  3 * * * Europe/Berlin'}\nhealthcheck: {test: 'true'}";
    let project = project(&web(keys));
    let job = workload(&project, "web");
    assert_eq!((&job["kind"], &job["spec"]["replicas"]), (&json!("Deployment"), &json!(0)));
    assert_eq!(job["metadata"]["annotations"]["quorate.dev/schedule"], "0 3 * * * Europe/Berlin");
    assert_eq!(container(&project).get("readinessProbe"), None);

    for (keys, cause) in [
        ("x-quorate: {schedule: '0 25 * * *'}", "invalid hour"),
        ("x-quorate: {schedule: '0 3 * * * Berlin'}", "known time zone"),
        ("x-quorate: {schedule: '@daily'}\nports: [80]", "has ports"),
        ("x-quorate: {schedule: '@daily'}\nscale: 2", "number of replicas"),
    ] {
        assert!(error(&web(keys)).contains(cause), "{}", error(&web(keys)));
    }
    let dependent = web("x-quorate: {schedule: '@daily'}") + "  app: {image: app, depends_on: [web]}\n";
    assert!(error(&dependent).contains("is a dependency of `app`"));
}
