//! Power cuts that lose unsynced writes: during `init`, `join --service` and the start of a pod.
//!
//! A cut follows the appearance of a file. The daemon runs on meanwhile, so the exact point varies,
//! and every point must be safe.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::Command,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    machine::DEV_STATE_DIR,
    output::CommandOutput,
    wait::{ensure, wait_for},
};

use crate::service_host::{Machine, host_dir};

#[test]
fn init_and_join_can_be_repeated_after_a_power_cut_at_any_step() {
    let cluster = DevCluster::on_docker();
    let _ = cluster.run_ok("dev up --nodes 2");
    let [n1, n2] = ["n1", "n2"].map(|name| Machine::new(&cluster, name));

    let init = format!("quorate init {}", n1.flags);
    for file in ["data/node.json", "data/identity.pem", "etc/quorate/config.toml", "data/store"] {
        n1.reset();
        n1.interrupt(&init, file);
        let output = n1.succeed(&init);
        assert!(output.contains("Node n1 is Ready"), "{file}: {output}");
        let contexts = n1.succeed("quorate context list");
        assert!(contexts.contains("default"), "{file}: the administrator has no context: {contexts}");
    }

    // What `init` has reported needs no repetition.
    let identity = n1.succeed("quorate cluster status | grep Cluster:");
    n1.power_cycle();
    n1.succeed("systemctl start");
    n1.wait_for_node(&n1);
    assert_eq!(n1.succeed("quorate cluster status | grep Cluster:"), identity);

    let files = ["data/joining.pem", "data/node.json", "data/identity.pem", "data/store"];
    for (number, file) in files.into_iter().enumerate() {
        // Deleting the previous round's node is not the subject, so each round has a cluster of its own.
        if number > 0 {
            n2.reset();
            n1.reset();
            n1.succeed(&init);
        }
        let token = n1.succeed("quorate token create --uses 1");
        let join = format!("quorate join --service {} {}", token.trim(), n2.flags);
        n2.interrupt(&join, file);
        let output = n2.succeed(&join);
        assert!(output.contains("Node n2 is Ready"), "{file}: {output}");
        n1.wait_for_node(&n2);
        assert_eq!(n1.succeed("quorate get nodes -o name"), "node/n1\nnode/n2\n", "{file}");
    }

    n2.reset();
    n2.power_cycle();
    assert!(!cluster.data_dir("n2").exists() && !host_dir("n2").join("etc/quorate/config.toml").is_file());
}

/// A pod that syncs the contents of a ConfigMap and a Secret to its volume at each start.
const WORKLOAD: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: NAME}, data: {key: greeting}}
---
{apiVersion: v1, kind: Secret, metadata: {name: NAME}, stringData: {key: password}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 65534}
  containers:
    - name: main
      image: shop/hello:1
      command:
        - sh
        - -c
        - echo $(cat /config/key) $(cat /secret/key) >> /data/starts; busybox sync /data/starts; echo synced; sleep 9999
      volumeMounts:
        - {name: config, mountPath: /config}
        - {name: secret, mountPath: /secret}
        - {name: data, mountPath: /data}
  volumes:
    - {name: config, configMap: {name: NAME}}
    - {name: secret, secret: {secretName: NAME}}
    - {name: data, persistentVolumeClaim: {claimName: NAME}}
";

/// Waits until the pod's volume records at least `starts` starts, each with the right files.
fn wait_for_starts(cluster: &DevCluster, pod: &str, starts: usize) {
    wait_for("the pod to run with its files", WAIT_TIMEOUT, || {
        let output = cluster.run(&format!("exec {pod} --request-timeout 5s -- cat /data/starts"));
        let is_right = output.stdout.lines().all(|line| line == "greeting password");
        ensure(is_right && output.stdout.lines().count() >= starts, output.to_string())
    });
}

fn count_entries(directory: &Path) -> usize {
    fs::read_dir(directory).into_iter().flatten().count()
}

#[test]
fn pod_starts_after_a_power_cut_at_any_step() {
    let cluster = DevCluster::on_docker().with_one_host();
    cluster.load_images();
    let power_cycle = || {
        let _ = cluster.run_ok("dev kill --power n1");
        let _ = cluster.run_ok("dev start n1");
    };
    let steps = ["data/pods/pods", "data/pods/volumes", "docker/overlay2", "docker/containers"];
    for (number, step) in steps.into_iter().enumerate() {
        let (pod, directory) = (format!("pod-{number}"), host_dir("n1").join(step));
        let before = count_entries(&directory);
        cluster.apply(&WORKLOAD.replace("NAME", &pod));
        wait_for(step, WAIT_TIMEOUT, || ensure(count_entries(&directory) > before, "no new entry"));
        power_cycle();
        wait_for_starts(&cluster, &pod, 1);
        if number + 1 < steps.len() {
            let _ = cluster.run_ok(&format!("delete pod {pod}"));
            wait_for("the containers to be removed", WAIT_TIMEOUT, || {
                let containers =
                    cluster.exec_on("n1", &format!("docker ps --all --quiet --filter name={pod}")).expect_success();
                ensure(containers.is_empty(), containers)
            });
        }
    }

    wait_for("the pod to sync its volume", WAIT_TIMEOUT, || {
        let output = cluster.run("logs pod-3");
        ensure(output.stdout.contains("synced"), output.to_string())
    });
    let starts = cluster.run_ok("exec pod-3 -- cat /data/starts").lines().count();
    power_cycle();
    wait_for_starts(&cluster, "pod-3", starts + 1);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn power_cut_discards_only_unsynced_writes_and_leaks_no_device() {
    let cluster = DevCluster::on_docker();
    // A host of release 0.2 is a directory with files.
    fs::create_dir_all(host_dir("n3")).unwrap();
    fs::write(host_dir("n3").join("docker.json"), "{}\n").unwrap();
    cluster.create_hosts();
    cluster.run("dev kill --power n1 n3").assert_error(1, &["n3 has no disk of its own", "omit --power"]);
    assert_eq!(cluster.status_column("n1", "POWER"), "on");

    // The kernel may write any file early, as when a node or another test syncs, so not every cut finds one to lose.
    let mut untested = vec!["n1", "n2"];
    for cut in 1.. {
        let (synced, unsynced) = (format!("synced-{cut}"), format!("unsynced-{cut}"));
        for host in ["n1", "n2"] {
            let mut file = File::create(host_dir(host).join(&synced)).unwrap();
            file.write_all(b"kept").unwrap();
            file.sync_all().unwrap();
            fs::write(host_dir(host).join(&unsynced), "lost").unwrap();
        }
        assert_eq!(cluster.run_ok("dev kill --power n1 n2"), "n1 is powered off\nn2 is powered off\n");
        for host in ["n1", "n2"] {
            assert_eq!(fs::read_to_string(host_dir(host).join(&synced)).unwrap(), "kept");
            assert!(fs::read_to_string(host_dir(host).join("daemon.log")).unwrap().contains("the node is up"));
        }
        untested.retain(|host| fs::read(host_dir(host).join(&unsynced)).is_ok_and(|contents| contents == b"lost"));
        if untested.is_empty() {
            break;
        }
        assert!(cut < 6, "{cut} power cuts have kept every unsynced write of {untested:?}");
        let _ = cluster.run_ok("dev start --no-daemon n1 n2");
    }

    // After a reboot of the machine, no disk is mounted.
    let _ = CommandOutput::capture(Command::new("umount").arg(host_dir("n2")), b"").expect_success();
    cluster.create_hosts();
    assert!(host_dir("n2").join("synced-1").exists());

    // A second name keeps the image recognisable once `dev down` has deleted it.
    let kept = Path::new(DEV_STATE_DIR).with_file_name("power-test.img");
    fs::hard_link(host_dir("n1").with_extension("img"), &kept).unwrap();
    let devices =
        || CommandOutput::capture(Command::new("losetup").arg("--associated").arg(&kept), b"").expect_success();
    assert_ne!(devices(), "");
    let _ = cluster.run_ok("dev down");
    wait_for("the loop device to be freed", WAIT_TIMEOUT, || ensure(devices().is_empty(), devices()));
    fs::remove_file(&kept).unwrap();
}

#[test]
fn no_pod_gets_the_address_of_another_after_a_power_cut() {
    let cluster = DevCluster::on_native().with_one_host();
    cluster.load_images();
    let template = "{metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: 'shop/hello:1'}]}}";
    let spec = format!("{{replicas: 4, selector: {{matchLabels: {{app: web}}}}, template: {template}}}");
    cluster.apply(&format!("{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: web}}, spec: {spec}}}"));
    let addresses = |since: &str| {
        wait_for("four pods that have started", WAIT_TIMEOUT, || {
            let list = cluster.json("get pods")?;
            let describe = |pod: &serde_json::Value| {
                let text = |pointer| Some(pod.pointer(pointer)?.as_str()?.to_owned());
                let container = text("/status/containerStatuses/0/containerID").filter(|id| !since.contains(id));
                text("/status/containerStatuses/0/state/running/startedAt")?;
                Some([text("/metadata/name")?, text("/status/podIP")?, container?])
            };
            let found: Vec<_> = list["items"].as_array().unwrap().iter().filter_map(describe).collect();
            ensure(found.len() == 4, list.to_string()).map(|()| found)
        })
    };
    let before = addresses("");
    let _ = cluster.run_ok("dev kill --power n1");
    let _ = cluster.run_ok("dev start n1");
    for [name, address, _] in addresses(&before.concat().concat()) {
        let is_foreign = before.iter().any(|[other, earlier, _]| *other != name && *earlier == address);
        assert!(!is_foreign, "{name} has {address}, after {before:?}");
    }
}
