//! What is promised of pods and of what makes them, on real engines: how containers end and grow, when rollouts go back, who gets in and
//! who has to go.

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    pods,
    wait::{so, until},
};
use serde_json::Value;

/// A pod that ends with last words, and one whose shell keeps twice the memory that it may.
const ENDING: &str = "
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

/// A pod that may use so much of a processor.
fn growing(cpu: &str) -> String {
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

/// What the engine says of the first container of a pod: a field of its host configuration.
fn engine_says(cluster: &Cluster, pod: &Value, field: &str) -> String {
    let node = pod["spec"]["nodeName"].as_str().unwrap();
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    let id = id.strip_prefix("docker://").unwrap();
    cluster.on(node, &format!("docker inspect --format {{{{.HostConfig.{field}}}}} {id}")).done().trim().to_owned()
}

#[test]
fn how_a_container_ended_is_told_and_one_that_runs_may_use_more() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(ENDING);
    for (pod, described, explained) in [
        ("speaks", "Reason: Error Message: no database Exit Code: 3", "with exit code 3: no database"),
        ("greedy", "Reason: OOMKilled Exit Code: 137 Signal: 9", "with exit code 137 (OOMKilled)"),
    ] {
        until("how it ended", PATIENCE, || {
            let shown = cluster.done(&format!("describe pod {pod}")) + &cluster.done(&format!("explain why pod/{pod}"));
            let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
            so(words.contains(described) && words.contains(explained), shown)
        });
    }

    let with = |cpu: &str| {
        cluster.apply(&growing(cpu));
        until("a container that may use so much", PATIENCE, || {
            let pod = cluster.json("get pod grows")?;
            let container = &pod["status"]["containerStatuses"][0];
            let has = container["state"]["running"].is_object() && container["resources"]["limits"]["cpu"] == cpu;
            so(has, pod.to_string()).map(|()| pod)
        })
    };
    let (before, after) = (with("100m"), with("200m"));
    let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    assert_eq!(id(&before), id(&after), "it goes on");
    assert_eq!(engine_says(&cluster, &after, "CpuQuota"), "20000");
}

/// A deployment that goes back by itself when a rollout fails, and replaces its pods when what configures them changes.
fn careful(command: &str) -> String {
    let asks = "  name: web
  annotations: {quorate.dev/auto-rollback: 'true', quorate.dev/restart-on-config-change: 'true'}
spec:
  progressDeadlineSeconds: 20";
    let runs = format!(
        "image: shop/hello:1
          command: {command}
          envFrom: [{{configMapRef: {{name: settings}}}}]"
    );
    pods::deployment("web", 3).replace("  name: web\nspec:", asks).replace("image: shop/hello:1", &runs)
}

#[test]
fn pods_follow_their_configuration_and_a_rollout_that_fails_goes_back() {
    let cluster = Cluster::up();
    cluster.load_images();
    let runs_with = |mode: &str| {
        let wanted = format!("mode={mode}");
        until("three ready pods of this configuration, and no others", PATIENCE, || {
            let pods = pods::ready(&cluster, "web", 3, &HOSTS)?;
            let said = pods.iter().map(|pod| cluster.run(&format!("exec {} -- env", pod.name)).out);
            let has = said.filter(|said| said.lines().any(|line| line == wanted)).count();
            so(has == 3 && pods.len() == 3, format!("{has} have {wanted}: {pods:#?}"))
        });
    };
    let is_rolled_back = |is: bool| {
        until("a deployment that says whether it went back", PATIENCE, || {
            let status = cluster.json("get deployment web")?["status"].clone();
            let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
            so(conditions.iter().any(|met| met["type"] == "RolledBack") == is, status.to_string())
        });
    };
    cluster.apply(&pods::config_map("settings", "mode", "fast"));
    cluster.apply(&careful("[httpd, -f, -p, '8080', -h, /www]"));
    runs_with("fast");
    cluster.apply(&pods::config_map("settings", "mode", "slow"));
    runs_with("slow");

    cluster.apply(&careful("[sh, -c, exit 1]"));
    is_rolled_back(true);
    runs_with("slow");
    let _ = cluster.done("rollout undo deploy/web");
    is_rolled_back(false);
    runs_with("slow");
}

/// A namespace with room for two pods, whose containers may take so much memory if they say nothing; and pods that matter less and more.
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

/// A pod on the third host that asks for so many KiB of memory.
fn large(name: &str, memory: u64, class: &str) -> String {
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
fn a_namespace_bounds_its_pods_and_ends_with_them_and_a_pod_makes_room_for_what_matters_more() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(SHOP);
    let unlimited = pods::deployment("web", 3).replace("            limits:\n              memory: 32Mi\n", "");
    let _ = cluster.feed("apply -n shop -f -", &unlimited).done();
    let two = || {
        let listed = cluster.json("get pods -n shop")?["items"].as_array().cloned().unwrap_or_default();
        let ready = listed.iter().filter(|pod| pod["status"]["containerStatuses"][0]["ready"] == true).count();
        so(ready == 2 && listed.len() == 2, format!("{listed:#?}")).map(|()| listed)
    };
    let listed = until("as many pods as there is room for", PATIENCE, two);
    assert_eq!(engine_says(&cluster, &listed[0], "Memory"), (48 << 20).to_string());
    until("the reason for the third one", PATIENCE, || {
        let said = cluster.done("explain why deploy/web -n shop");
        so(said.contains("quota bounds is exceeded: 1 more of pods, 2 of 2 are used"), said)
    });

    // Whoever owns the pods may go without them, their namespace may not.
    let containers = pods::containers(&cluster);
    let _ = cluster.done("delete deployment web -n shop --cascade=orphan");
    let set = cluster.json("get replicasets -n shop").unwrap()["items"][0]["metadata"].clone();
    assert!(set["name"].is_string() && set["ownerReferences"].as_array().is_none_or(Vec::is_empty), "{set}");
    assert_eq!(pods::containers(&cluster), containers);
    let _ = cluster.done("delete namespace shop");
    until("hosts without its containers", PATIENCE, || {
        let left = pods::containers(&cluster);
        so(left.is_empty(), format!("{left:#?}"))
    });

    let node = cluster.json("get node n3").unwrap();
    let memory = node["status"]["allocatable"]["memory"].as_str().unwrap().strip_suffix("Ki").unwrap();
    let most = memory.parse::<u64>().unwrap() / 5 * 3;
    let is_gone = |app: &str| {
        let left = pods::of(&cluster, app)?;
        so(left.is_empty(), format!("{left:#?}"))
    };
    cluster.apply(&large("batch", most, "tin"));
    until("a pod that has most of a node", PATIENCE, || pods::ready(&cluster, "batch", 1, &["n3"]));
    cluster.apply(&large("till", most, "gold"));
    until("a pod that matters more", PATIENCE, || pods::ready(&cluster, "till", 1, &["n3"]));
    until("the end of the one that matters less", PATIENCE, || is_gone("batch"));
    let _ = cluster.done("taint node n3 disk=slow:NoExecute");
    until("a node without pods that do not tolerate it", PATIENCE, || is_gone("till"));
}
