//! Workload tests on real engines: container termination, in-place resize, automatic rollback,
//! quotas, preemption and taints.

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods,
    wait::{ensure, wait_for},
};
use serde_json::Value;

/// A pod that writes a termination message, and a pod that allocates twice its memory limit.
const FAILING_PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: speaks}
spec:
  containers:
    - name: work
      image: shop/hello:1
      command: [sh, -c, 'echo no database > /dev/termination-log; exit 3']
---
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  containers:
    - name: work
      image: shop/hello:1
      command: [sh, -c, 'kept=$(busybox yes | busybox head -c 67108864)']
      resources: {limits: {memory: 32Mi}}
";

/// Returns a pod with the given CPU request and limit.
fn pod_with_cpu(cpu: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: grows}}
spec:
  containers:
    - name: work
      image: shop/hello:1
      resources: {{limits: {{cpu: {cpu}}}, requests: {{cpu: {cpu}}}}}
"
    )
}

/// Returns a `HostConfig` field of a pod's first container, as Docker reports it.
fn host_config_field(cluster: &DevCluster, pod: &Value, field: &str) -> String {
    let node = pod["spec"]["nodeName"].as_str().unwrap();
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    let id = id.strip_prefix("docker://").unwrap();
    cluster
        .exec_on(node, &format!("docker inspect --format {{{{.HostConfig.{field}}}}} {id}"))
        .expect_success()
        .trim()
        .to_owned()
}

#[test]
fn termination_is_reported_and_resize_is_in_place() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    cluster.apply(FAILING_PODS);
    for (pod, described, explained) in [
        ("speaks", "Reason: Error Message: no database Exit Code: 3", "with exit code 3: no database"),
        ("greedy", "Reason: OOMKilled Exit Code: 137 Signal: 9", "with exit code 137 (OOMKilled)"),
    ] {
        wait_for("the termination reason", WAIT_TIMEOUT, || {
            let shown =
                cluster.run_ok(&format!("describe pod {pod}")) + &cluster.run_ok(&format!("explain why pod/{pod}"));
            let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
            ensure(words.contains(described) && words.contains(explained), shown)
        });
    }

    let with = |cpu: &str| {
        cluster.apply(&pod_with_cpu(cpu));
        wait_for("the container to have the requested CPU limit", WAIT_TIMEOUT, || {
            let pod = cluster.json("get pod grows")?;
            let container = &pod["status"]["containerStatuses"][0];
            let has = container["state"]["running"].is_object() && container["resources"]["limits"]["cpu"] == cpu;
            ensure(has, pod.to_string()).map(|()| pod)
        })
    };
    let (before, after) = (with("100m"), with("200m"));
    let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    assert_eq!(id(&before), id(&after), "the container must not be restarted");
    assert_eq!(host_config_field(&cluster, &after, "CpuQuota"), "20000");
}

/// Returns a Deployment with automatic rollback and restart on configuration change.
fn auto_rollback_deployment(command: &str, deadline_seconds: u32) -> String {
    let header = format!(
        "  name: web
  annotations: {{quorate.dev/auto-rollback: 'true', quorate.dev/restart-on-config-change: 'true'}}
spec:
  progressDeadlineSeconds: {deadline_seconds}"
    );
    let runs = format!(
        "image: shop/hello:1
          command: {command}
          envFrom: [{{configMapRef: {{name: settings}}}}]"
    );
    pods::deployment("web", 3).replace("  name: web\nspec:", &header).replace("image: shop/hello:1", &runs)
}

#[test]
fn config_change_restarts_pods_and_bad_rollout_rolls_back() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let runs_with = |mode: &str| {
        let expected = format!("mode={mode}");
        wait_for("exactly three ready pods with this configuration", WAIT_TIMEOUT, || {
            let pods = pods::ready(&cluster, "web", 3, &HOSTS)?;
            let output = pods.iter().map(|pod| cluster.run(&format!("exec {} -- env", pod.name)).stdout);
            let has = output.filter(|output| output.lines().any(|line| line == expected)).count();
            ensure(has == 3 && pods.len() == 3, format!("{has} have {expected}: {pods:#?}"))
        });
    };
    let wait_for_rolled_back = |is: bool| {
        wait_for("the expected RolledBack condition", WAIT_TIMEOUT, || {
            let status = cluster.json("get deployment web")?["status"].clone();
            let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
            ensure(conditions.iter().any(|condition| condition["type"] == "RolledBack") == is, status.to_string())
        });
    };
    cluster.apply(&pods::config_map("settings", "mode", "fast"));
    // Only the bad rollout has a short deadline, or a busy machine would roll back a good one too.
    cluster.apply(&auto_rollback_deployment("[httpd, -f, -p, '8080', -h, /www]", 600));
    runs_with("fast");
    cluster.apply(&pods::config_map("settings", "mode", "slow"));
    runs_with("slow");

    cluster.apply(&auto_rollback_deployment("[sh, -c, exit 1]", 10));
    wait_for_rolled_back(true);
    runs_with("slow");
    let _ = cluster.run_ok("rollout undo deploy/web");
    wait_for_rolled_back(false);
    runs_with("slow");
}

/// A namespace with a quota of two pods and a default memory limit, and a low and a high
/// PriorityClass.
const SHOP: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: bounds, namespace: shop}
spec: {hard: {pods: '2'}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: bounds, namespace: shop}
spec:
  limits: [{type: Container, default: {memory: 48Mi}}]
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: tin}
value: 1
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: gold}
value: 1000
";

/// Returns a pod on n3 that requests `memory` KiB.
fn pod_with_memory(name: &str, memory: u64, class: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: n3}}
  terminationGracePeriodSeconds: 1
  priorityClassName: {class}
  containers: [{{name: work, image: shop/hello:1, resources: {{requests: {{memory: {memory}Ki}}}}}}]
"
    )
}

#[test]
fn quota_namespace_deletion_preemption_and_taints_work() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    cluster.apply(SHOP);
    let unlimited = pods::deployment("web", 3).replace("            limits:\n              memory: 32Mi\n", "");
    let _ = cluster.run_with_stdin("apply -n shop -f -", &unlimited).expect_success();
    let two = || {
        let listed = cluster.json("get pods -n shop")?["items"].as_array().cloned().unwrap_or_default();
        let ready = listed.iter().filter(|pod| pod["status"]["containerStatuses"][0]["ready"] == true).count();
        ensure(ready == 2 && listed.len() == 2, format!("{listed:#?}")).map(|()| listed)
    };
    let listed = wait_for("as many pods as the quota allows", WAIT_TIMEOUT, two);
    assert_eq!(host_config_field(&cluster, &listed[0], "Memory"), (48 << 20).to_string());
    wait_for("the reason why the third pod is missing", WAIT_TIMEOUT, || {
        let output = cluster.run_ok("explain why deploy/web -n shop");
        ensure(output.contains("exceeded quota: bounds, requested: pods=1, used: pods=2, limited: pods=2"), output)
    });

    // Deleting the owner may orphan the pods, but deleting the namespace removes them.
    let containers = pods::containers(&cluster);
    let _ = cluster.run_ok("delete deployment web -n shop --cascade=orphan");
    let set = cluster.json("get replicasets -n shop").unwrap()["items"][0]["metadata"].clone();
    assert!(set["name"].is_string() && set["ownerReferences"].as_array().is_none_or(Vec::is_empty), "{set}");
    assert_eq!(pods::containers(&cluster), containers);
    let _ = cluster.run_ok("delete namespace shop");
    wait_for("the namespace's containers to be removed", WAIT_TIMEOUT, || {
        let left = pods::containers(&cluster);
        ensure(left.is_empty(), format!("{left:#?}"))
    });

    let node = cluster.json("get node n3").unwrap();
    let memory = node["status"]["allocatable"]["memory"].as_str().unwrap().strip_suffix("Ki").unwrap();
    let most = memory.parse::<u64>().unwrap() / 5 * 3;
    let is_deleted = |app: &str| {
        let left = pods::list_pods(&cluster, app)?;
        ensure(left.is_empty(), format!("{left:#?}"))
    };
    cluster.apply(&pod_with_memory("batch", most, "tin"));
    wait_for("a pod that requests most of the node's memory", WAIT_TIMEOUT, || {
        pods::ready(&cluster, "batch", 1, &["n3"])
    });
    cluster.apply(&pod_with_memory("till", most, "gold"));
    wait_for("the high-priority pod", WAIT_TIMEOUT, || pods::ready(&cluster, "till", 1, &["n3"]));
    wait_for("the low-priority pod to be preempted", WAIT_TIMEOUT, || is_deleted("batch"));
    let _ = cluster.run_ok("taint node n3 disk=slow:NoExecute");
    wait_for("the pod without a toleration to be evicted", WAIT_TIMEOUT, || is_deleted("till"));
}
