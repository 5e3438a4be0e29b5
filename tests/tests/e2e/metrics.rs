//! What pods use, measured on real engines, and what follows from it.

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    pods,
    wait::{so, until},
};

/// A deployment whose only container works as hard as it may: a tenth of a core.
const BUSY: &str = "
apiVersion: apps/v1
kind: Deployment
metadata:
  name: busy
spec:
  selector:
    matchLabels: {app: busy}
  template:
    metadata:
      labels: {app: busy}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: work
          image: shop/hello:1
          command: [sh, -c, 'while :; do :; done']
          resources:
            limits: {cpu: 100m, memory: 32Mi}
";

/// At most two pods, which should use half of what they may.
const AUTOSCALER: &str = "
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: busy
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  maxReplicas: 2
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 50}
";

#[test]
fn a_busy_pod_is_seen_and_gets_company() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(BUSY);
    until("a ready pod", PATIENCE, || pods::ready(&cluster, "busy", 1, &HOSTS));
    until("a pod that is seen to work", PATIENCE, || {
        let shown = cluster.done("top pods -l app=busy --containers");
        let row: Vec<&str> = shown.lines().nth(1).unwrap_or_default().split_whitespace().collect();
        let cpu = row.get(2).and_then(|cpu| cpu.strip_suffix('m')?.parse::<u32>().ok());
        so(row.get(1) == Some(&"work") && cpu.is_some_and(|cpu| (50..=150).contains(&cpu)), shown)
    });
    until("the use of every node", PATIENCE, || {
        let shown = cluster.done("top nodes");
        so(shown.lines().count() == 1 + HOSTS.len() && !shown.contains("<unknown>"), shown)
    });

    cluster.apply(AUTOSCALER);
    until("another pod", PATIENCE * 2, || pods::ready(&cluster, "busy", 2, &HOSTS));
    let shown = cluster.done("get hpa busy");
    let row: Vec<&str> = shown.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((row[1], row[4], row[5], row[6]), ("Deployment/busy", "1", "2", "2"), "{shown}");
}
