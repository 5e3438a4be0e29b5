//! Tests that no key of a service is ignored without a recorded reason.

use serde_json::json;

use super::*;
use crate::convert::{keys::find_ignored, known_keys::SERVICE_KEYS};

/// A value for each key of a service that asks for something other than the default.
const SAMPLES: &str = "\
annotations: {a: b}
attach: false
blkio_config: {device_read_bps: [{path: /dev/sda, rate: 1mb}]}
build: .
cap_add: [NET_ADMIN]
cap_drop: [ALL]
cgroup: host
cgroup_parent: limited.slice
command: run
configs: [c]
container_name: own
cpu_count: 2
cpu_percent: 50
cpu_period: 50000\\ncpu_quota: 25000
cpu_quota: 25000
cpu_rt_period: 1000
cpu_rt_runtime: 100
cpu_shares: 512
cpus: 1
cpuset: '0'
credential_spec: {file: a}
depends_on: [other]
deploy: {replicas: 2}
develop: {watch: [{path: ., action: rebuild}]}
device_cgroup_rules: ['c 1:3 r']
devices: [/dev/fuse]
dns: 192.0.2.1
dns_opt: [use-vc]
dns_search: example.com
domainname: example.com
entrypoint: run
env_file: a.env
environment: {A: b}
expose: [80]
extends: other
external_links: [db]
extra_hosts: ['a:192.0.2.1']
gpus: all
group_add: ['5']
healthcheck: {test: check}
hostname: own
image: another
init: true
ipc: host
isolation: hyperv
label_file: a.env
labels: {a: b}
links: [other]
logging: {options: {max-size: 1m}}
mac_address: '02:00:00:00:00:01'
mem_limit: 1g
mem_reservation: 1g
mem_swappiness: 1
memswap_limit: 1g
models: [m]
network_mode: none
networks: [n]
oom_kill_disable: true
oom_score_adj: 5
pid: host
pids_limit: 5
platform: linux/arm64
ports: ['80:80']
post_start: [{command: run}]
pre_stop: [{command: run}]
privileged: true
profiles: [debug]
provider: {type: cloud}
pull_policy: never
pull_refresh_after: 1h
read_only: true
restart: always
runtime: runsc
scale: 2
secrets: [s]
security_opt: ['seccomp=profile.json']
shm_size: 1g
stdin_open: true
stop_grace_period: 5s
stop_signal: SIGINT
storage_opt: {size: 1g}
sysctls: {net.core.somaxconn: 5}
tmpfs: /run
tty: true
ulimits: {nofile: 5}
use_api_socket: true
user: '5'
userns_mode: keep-id
uts: host
volume_driver: remote
volumes: [/data]
volumes_from: [other]
working_dir: /srv";

/// Returns all that a deployment of the service `web` with these keys depends on, unless it is refused.
fn effect(keys: &str) -> Option<String> {
    let keys = keys.replace("\\n", "\n    ");
    let image = if keys.starts_with("image:") { "" } else { "image: web" };
    let text = format!(
        "services:\n  other: {{image: web, user: '7', volumes: [/own]}}\n  web:\n    {image}\n    {keys}\n\
         networks: {{n: }}\nconfigs: {{c: {{content: a}}}}\nsecrets: {{s: {{environment: SET}}}}"
    );
    let project = convert_files(&options(), &[("compose.yaml", &text), ("a.env", "A=b")]).ok()?;
    let objects: Vec<&Value> = project.resources().map(|resource| &resource.object).collect();
    let steps = project.services.iter().map(|service| (service.dependencies.len(), service.builds.len()));
    Some(format!("{} {:?}", json!(objects), steps.collect::<Vec<_>>()))
}

#[test]
fn every_key_is_honoured_or_refused_or_has_a_reason() {
    let sampled: Vec<&str> = SAMPLES.lines().map(|line| line.split_once(':').unwrap().0).collect();
    assert_eq!(sampled, SERVICE_KEYS.split(' ').collect::<Vec<_>>());
    let plain = effect("").unwrap();
    for (key, sample) in sampled.into_iter().zip(SAMPLES.lines()) {
        assert!(effect(sample).as_ref() != Some(&plain) || find_ignored(key).is_some(), "`{key}` has no effect");
    }
}

#[test]
fn keys_that_confine_or_must_run_are_refused_unless_they_are_honoured() {
    for (keys, expected) in [
        ("cpuset: '0'", "`cpuset` is not supported"),
        ("blkio_config: {weight: 10, device_write_bps: [{path: /dev/sda, rate: 1mb}]}", "device_write_bps"),
        ("security_opt: ['seccomp:./profile.json']", "seccomp profile"),
        ("security_opt: [no-new-privilege]", "unknown option"),
        ("logging: {driver: none}", "`none`"),
        ("logging: {options: {max-size: 10g, max-file: 10}}", "16 GiB"),
        ("pre_stop: [{command: a}, {command: b}]", "only one hook"),
        ("post_start: [{command: a, user: nobody}]", "`post_start.user`"),
        ("entrypoint: []", "`entrypoint` is empty"),
        ("volumes: [{type: bind, source: /srv, target: /srv, bind: {recursive: disabled}}]", "recursive"),
    ] {
        let error = error(&web(keys));
        assert!(error.contains(expected), "{keys}: {error}");
    }
    let closed = "networks: {n: {driver_opts: {com.docker.network.bridge.enable_ip_masquerade: false}}}";
    assert!(error(&format!("{}{closed}", web("networks: [n]"))).contains("enable_ip_masquerade"));

    let keys = "runtime: runsc\ncpu_quota: 50000\ntmpfs: ['/tmp:noexec']\n\
        logging: {options: {max-size: 1k, max-file: 32}}\ndeploy: {placement: {constraints: [node.role == manager]}}";
    let project = project(&web(keys));
    assert_eq!(warnings(&project), [""; 0]);
    assert_eq!(pod(&project, "web")["runtimeClassName"], "runsc");
    assert_eq!(container(&project)["resources"]["limits"]["cpu"], "500m");
    let not_a_worker = json!({"key": "quorate.dev/role", "operator": "NotIn", "values": ["worker"]});
    assert!(pod(&project, "web")["affinity"].to_string().contains(&not_a_worker.to_string()));
    let annotations = &workload(&project, "web")["spec"]["template"]["metadata"]["annotations"];
    let options: Value = serde_json::from_str(annotations["quorate.dev/container-options"].as_str().unwrap()).unwrap();
    assert_eq!(options["containers"]["web"]["logs"], json!({"maxSize": 2048, "maxFiles": 16}));
    assert_eq!(options["noExecVolumes"], json!(["tmpfs-tmp"]));
}
