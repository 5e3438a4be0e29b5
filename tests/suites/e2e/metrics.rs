//! Resource metrics and autoscaling on real engines.

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods,
    wait::{ensure, wait_for},
};

/// A Deployment whose only container spins at its CPU limit of 100m.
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

/// An autoscaler with at most two replicas and a CPU target of 50%.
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
fn busy_pod_is_measured_and_scaled_out() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(BUSY);
    wait_for("a ready pod", WAIT_TIMEOUT, || pods::ready(&cluster, "busy", 1, &HOSTS));
    wait_for("the pod's CPU usage to be reported", WAIT_TIMEOUT, || {
        let shown = cluster.run_ok("top pods -l app=busy --containers");
        let row: Vec<&str> = shown.lines().nth(1).unwrap_or_default().split_whitespace().collect();
        let cpu = row.get(2).and_then(|cpu| cpu.strip_suffix('m')?.parse::<u32>().ok());
        ensure(row.get(1) == Some(&"work") && cpu.is_some_and(|cpu| (50..=150).contains(&cpu)), shown)
    });
    wait_for("metrics for every node", WAIT_TIMEOUT, || {
        let shown = cluster.run_ok("top nodes");
        // The one pod uses about a mebibyte, and the machine runs three daemons and their engines.
        let mebibytes = |row: &str| row.split_whitespace().nth(3)?.strip_suffix("Mi")?.parse::<u32>().ok();
        let machines = shown.lines().filter(|row| mebibytes(row).is_some_and(|used| used > 100)).count();
        ensure(machines == HOSTS.len() && !shown.contains("<unknown>"), shown)
    });

    cluster.apply(AUTOSCALER);
    wait_for("a second pod", WAIT_TIMEOUT * 2, || pods::ready(&cluster, "busy", 2, &HOSTS));
    let shown = cluster.run_ok("get hpa busy");
    let row: Vec<&str> = shown.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((row[1], row[4], row[5], row[6]), ("Deployment/busy", "1", "2", "2"), "{shown}");
}
