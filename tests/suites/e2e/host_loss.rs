//! Host loss tests: acknowledged writes survive, writes resume, and pods are rescheduled.
//!
//! No pods are replaced when most hosts disappear at once. `tests/suites/e2e/scheduling.rs` covers
//! that case.

use std::{
    collections::BTreeSet,
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use hickory_proto::rr::RecordType::A;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    dns::{self, Transport},
    output::CommandOutput,
    pods,
    wait::{ensure, format_elapsed, format_seconds, now, wait_for},
};

/// The longest election timeout of a cluster with fast disks.
const QUICK_ELECTION_TIMEOUT: Duration = Duration::from_millis(350);

/// Maximum time that a write may wait for a new leader of such a cluster.
const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(3);

/// Maximum time until a dead node's pods are rescheduled, excluding their startup.
const RESCHEDULE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for ten pods to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of objects applied per host loss. The first `OBJECTS_BEFORE_KILL` precede the kill.
const OBJECTS: usize = 40;
const OBJECTS_BEFORE_KILL: usize = 10;

/// An acknowledged write with its start and end times.
struct AcknowledgedWrite {
    name: String,
    started: Instant,
    finished: Instant,
}

#[test]
fn host_loss_preserves_writes_and_reschedules_pods() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let started = now();
    cluster.apply(&pods::deployment("ten", 10));
    let pods = wait_for("ten ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "ten", 10, &HOSTS));
    println!("ten replicas are ready on three hosts after {}", format_elapsed(started));
    let nodes: BTreeSet<_> = pods.iter().map(|pod| pod.node.as_str()).collect();
    assert!(nodes.into_iter().eq(HOSTS), "expected pods on every host: {pods:#?}");

    let leader = wait_for("a leader", WAIT_TIMEOUT, || cluster.leader());
    let mut acknowledged = BTreeSet::new();
    let others = HOSTS.into_iter().filter(|host| *host != leader);
    for lost in [leader.as_str()].into_iter().chain(others) {
        let remaining: Vec<_> = HOSTS.into_iter().filter(|host| *host != lost).collect();
        let (written, killed, dead) = kill_while_writing(&cluster, lost);

        // The writes follow each other without a pause, so the slowest one spans the outage. The end of
        // `dev kill` is no reference, because it also waits for the host's disk to be mounted again.
        assert!(written.iter().any(|write| write.started >= dead), "expected a write after the loss");
        let affected = written.iter().filter(|write| write.finished >= killed);
        let outage = affected.map(|write| write.finished - write.started).max().unwrap();
        let slowdown = failover_slowdown(&cluster, &remaining);
        println!(
            "loss of {lost}: the slowest write took {}, with elections {slowdown:?} slower",
            format_seconds(outage)
        );
        let limit = MAX_WRITE_OUTAGE + slowdown;
        assert!(outage <= limit, "writes must resume within {limit:?} of the loss of {lost}, but took {outage:?}");

        let timeout = (RESCHEDULE_TIMEOUT + slowdown).saturating_sub(killed.elapsed());
        wait_for("ten pods on the remaining hosts", timeout, || {
            let pods = pods::list_pods(&cluster, "ten")?;
            let elsewhere =
                pods.iter().filter(|pod| !pod.terminating && remaining.contains(&pod.node.as_str())).count();
            ensure(elsewhere == 10, format!("{pods:#?}"))
        });
        println!("loss of {lost}: pods rescheduled after {}", format_elapsed(killed));
        let timeout = (RESCHEDULE_TIMEOUT + START_TIMEOUT + slowdown).saturating_sub(killed.elapsed());
        wait_for("ten ready pods on the remaining hosts", timeout, || pods::ready(&cluster, "ten", 10, &remaining));
        println!("loss of {lost}: pods running again after {}", format_elapsed(killed));

        acknowledged.extend(written.into_iter().map(|written| written.name));
        assert_all_exist(&cluster, "", &acknowledged);
        let _ = cluster.run_ok(&format!("dev start {lost}"));
        cluster.wait_for_voters();
        assert_all_exist(&cluster, &format!("--endpoint 10.99.0.{}:7443", &lost[1..]), &acknowledged);
    }
    assert_eq!(acknowledged.len(), 3 * OBJECTS, "every write must eventually be acknowledged");
}

/// Returns how much longer a failover takes because the hosts have slowed their elections down, which they do on
/// purpose while their disks are slow. It takes two timeouts: the leader's lease, and the election's own.
fn failover_slowdown(cluster: &DevCluster, hosts: &[&str]) -> Duration {
    let longest_timeout = |host: &&str| {
        let status = cluster.run_ok(&format!("cluster status --endpoint 10.99.0.{}:7443", &host[1..]));
        let line = status.lines().find(|line| line.starts_with("Elections:")).unwrap();
        let (_, rest) = line.split_once(" to ").unwrap();
        Duration::from_millis(rest.split(' ').next().unwrap().parse().unwrap())
    };
    hosts.iter().map(longest_timeout).max().unwrap().saturating_sub(QUICK_ELECTION_TIMEOUT) * 2
}

/// Applies objects one by one while a host loses power. Returns the acknowledged writes and the
/// times at which the kill began and completed.
fn kill_while_writing(cluster: &DevCluster, lost: &str) -> (Vec<AcknowledgedWrite>, Instant, Instant) {
    let (acknowledge, acknowledged) = mpsc::channel();
    thread::scope(|scope| {
        let (report_death, death) = mpsc::channel::<()>();
        scope.spawn(move || {
            for number in 0..OBJECTS {
                if number == OBJECTS - 1 {
                    // At least one write must start after the loss.
                    death.recv().unwrap();
                }
                let name = format!("during-the-loss-of-{lost}-{number}");
                let started = now();
                let output: CommandOutput =
                    cluster.run_with_stdin("apply -f -", &pods::config_map(&name, "number", &number.to_string()));
                if output.code == Some(0) {
                    acknowledge.send(AcknowledgedWrite { name, started, finished: now() }).unwrap();
                } else {
                    println!("{output}");
                }
            }
        });
        let mut written: Vec<_> = acknowledged.iter().take(OBJECTS_BEFORE_KILL).collect();
        let killed = now();
        let _ = cluster.run_ok(&format!("dev kill --power {lost}"));
        let dead = now();
        report_death.send(()).unwrap();
        written.extend(acknowledged);
        (written, killed, dead)
    })
}

/// Asserts that every acknowledged object exists, querying with the given endpoint flags.
fn assert_all_exist(cluster: &DevCluster, flags: &str, acknowledged: &BTreeSet<String>) {
    let shown = cluster.run_ok(&format!("get configmaps -o name {flags}"));
    let shown: BTreeSet<_> = shown.lines().filter_map(|line| line.split_once('/')).map(|(_, name)| name).collect();
    let missing: Vec<_> = acknowledged.iter().filter(|name| !shown.contains(name.as_str())).collect();
    assert!(missing.is_empty(), "acknowledged objects are missing {flags}: {missing:?}");
}

/// Sets a host's veth link `up` or `down`.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub(crate) fn set_link(host: &str, state: &str) {
    let _ = CommandOutput::capture(Command::new("ip").args(["link", "set", &format!("qdev-{host}"), state]), b"")
        .expect_success();
}

#[test]
fn short_link_loss_keeps_the_original_pods() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&pods::deployment("web", 3));
    let before = wait_for("three ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 3, &HOSTS));
    let cut = before[0].node.clone();
    let remaining: Vec<_> = HOSTS.into_iter().filter(|host| *host != cut).collect();
    let container = pods::container(&cluster, &cut, "web").unwrap();

    set_link(&cut, "down");
    wait_for("a ready replacement", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 3, &remaining));
    set_link(&cut, "up");
    wait_for("the replacement to be deleted", WAIT_TIMEOUT, || {
        let pods = pods::list_pods(&cluster, "web")?;
        ensure(pods == before, format!("{pods:#?}"))
    });
    assert_eq!(pods::container(&cluster, &cut, "web"), Ok(container));
}

#[test]
fn node_deleted_while_partitioned_stops_pods_on_reconnect() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&pods::deployment("web", 3));
    wait_for("three ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 3, &HOSTS));
    let cut = pods::list_pods(&cluster, "web").unwrap()[0].node.clone();
    let remaining: Vec<_> = HOSTS.into_iter().filter(|host| *host != cut).collect();
    let on_it = || pods::containers_on(&cluster, &cut);
    assert!(!on_it().is_empty());

    set_link(&cut, "down");
    wait_for("three ready pods on the remaining hosts", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 3, &remaining));
    assert!(!on_it().is_empty(), "the partitioned node must keep its pods running");
    wait_for("the node to be deleted", WAIT_TIMEOUT, || {
        let output = cluster.run(&format!("delete node {cut}"));
        ensure(output.code == Some(0), output.to_string())
    });
    set_link(&cut, "up");
    wait_for("its pods to stop", WAIT_TIMEOUT, || {
        let remaining = on_it();
        ensure(remaining.is_empty(), format!("{remaining:#?}"))
    });
}

#[test]
fn quorum_loss_rejects_writes_but_allows_stale_reads() {
    let cluster = DevCluster::up();
    cluster.apply(&pods::config_map("before", "a", "b"));
    for lost in ["n1", "n2"] {
        let _ = cluster.run_ok(&format!("dev kill {lost}"));
    }
    let refused = cluster.run_with_stdin("apply -f - --request-timeout 3s", &pods::config_map("after", "a", "b"));
    refused.assert_error(3, &[]);
    cluster.run("get configmaps --request-timeout 3s").assert_error(3, &[]);
    let stale = cluster.run_ok("get configmaps -o name --stale --endpoint 10.99.0.3:7443");
    assert_eq!(stale.trim(), "configmap/before\nconfigmap/kube-root-ca.crt");

    let _ = cluster.run_ok("dev start n1");
    wait_for("a quorum", WAIT_TIMEOUT, || cluster.leader());
    let shown = cluster.run_ok("get configmaps -o name");
    assert_eq!(shown, stale, "the rejected write must not be applied later");
}

/// A Secret, a PersistentVolumeClaim and a headless Service.
const DEPENDENCIES: &str = "apiVersion: v1
kind: Secret
metadata:
  name: keys
data:
  token: czNjcjN0
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata:
  name: direct
spec:
  clusterIP: None
  selector: {app: web}
  ports: [{port: 8080}]
";

/// Pod spec fragment that uses the Secret, the claim and a ConfigMap. The container logs their
/// values to the volume at each start.
const POD_SPEC_FRAGMENT: &str =
    "          command: [sh, -c, 'echo $GREETING $(cat /keys/token) >> /data/starts; busybox sync /data/starts; exec httpd -f -p 8080 -h /www']
          env:
            - name: GREETING
              valueFrom:
                configMapKeyRef: {name: settings, key: greeting}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: keys, mountPath: /keys}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data}
        - name: keys
          secret: {secretName: keys}
";

#[test]
fn host_restarted_without_quorum_runs_its_bound_pods() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let web: [&str; 4] = [
        &pods::config_map("settings", "greeting", "good day"),
        DEPENDENCIES,
        &pods::service("web"),
        &(pods::deployment("web", 1) + POD_SPEC_FRAGMENT),
    ];
    cluster.apply(&web.map(str::trim_start).join("---\n"));
    let home = wait_for("a ready pod", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 1, &HOSTS)).remove(0).node;
    // `quorate exec` needs a quorum.
    let run_in_pod = |words: &str| {
        let server = pods::process_running(&home, "httpd");
        server.map(|server| pods::nsenter(server, &format!("--mount --net --uts {words}")))
    };
    let wait_for_starts = |times: usize| {
        wait_for("a record of every start on the volume", WAIT_TIMEOUT, || {
            let output = run_in_pod("/bin/cat /data/starts")?;
            ensure(output.stdout == "good day s3cr3t\n".repeat(times), output.to_string())
        });
    };
    wait_for_starts(1);
    let address = cluster.json("get service web").unwrap()["spec"]["clusterIP"].as_str().unwrap().to_owned();
    cluster.settle();

    cluster.run("get nodes --endpoint 10.99.0.77:7443 --request-timeout 1s").assert_error(3, &["10.99.0.77:7443"]);
    let _ = cluster.run_ok("dev kill --power n1 n2 n3");
    cluster.run("get nodes --request-timeout 2s").assert_error(3, &[]);
    cluster.run_with_stdin("apply -f - --request-timeout 2s", &pods::config_map("a", "b", "c")).assert_error(3, &[]);

    let started = now();
    let _ = cluster.run_ok(&format!("dev start {home}"));
    wait_for_starts(2);
    println!("{home} has no quorum, and its pod ran again after {}", format_elapsed(started));
    wait_for("the Service name to resolve", WAIT_TIMEOUT, || {
        let response = dns::resolve(&home, Transport::Udp, "web.default.svc.cluster.local.", A);
        ensure(response.as_ref().is_ok_and(|response| response.records == [address.clone()]), format!("{response:?}"))
    });
    // The pod has a new IP address, which cannot be committed without a quorum.
    for name in ["web.default.svc.cluster.local", "direct.default.svc.cluster.local 8080"] {
        wait_for("a page fetched by Service name", WAIT_TIMEOUT, || {
            let output = run_in_pod(&format!("/bin/fetch {name}"))?;
            ensure(output.stdout.starts_with("hello from web-"), output.to_string())
        });
    }
    cluster.run("get nodes --request-timeout 2s").assert_error(3, &[]);
}
