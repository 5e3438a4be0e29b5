//! Tests of `exec`, `attach`, `cp`, `port-forward` and `logs` through a node that does not run the
//! pod.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    process::{Command, Output, Stdio},
    thread,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    port_forward::PortForward,
    wait::{ensure, format_elapsed, now, wait_for},
};

/// Selects n1 as the API endpoint. The target pods run on other nodes.
const VIA_N1: &str = "--endpoint 10.99.0.1:7443";

/// Returns a Deployment on n2, a Service for it, and a pod on n2 that reads from stdin.
fn manifests() -> String {
    let selector = "      nodeSelector:\n        kubernetes.io/hostname: n2\n";
    let interactive = "
apiVersion: v1
kind: Pod
metadata:
  name: asks
spec:
  nodeSelector:
    kubernetes.io/hostname: n2
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: asks
      image: shop/hello:1
      command: [sh, -c, 'read name; echo hello $name']
      stdin: true
      stdinOnce: true
";
    let deployment = pods::deployment("web", 1) + selector;
    [deployment, pods::service("web"), interactive.to_owned()].join("---")
}

/// Runs a command with binary input and returns its raw output.
fn run_with_bytes(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input).unwrap());
        child.wait_with_output().unwrap()
    })
}

/// Generates non-repeating binary data that contains every byte value.
fn noise(length: u32) -> Vec<u8> {
    (0..length).map(|number| (number.wrapping_mul(2_654_435_761) >> 13).to_le_bytes()[0]).collect()
}

#[test]
fn pod_streaming_commands_work_through_any_node() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&manifests());
    let pod = wait_for("a ready pod", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 1, &["n2"])).remove(0).name;
    let exec = |flags: &str, words: &[&str]| {
        let mut command = cluster.command(&format!("exec {VIA_N1} {flags} --"));
        command.args(words);
        command
    };

    // This command is silent for longer than the connection's idle timeout.
    let mut quiet = exec("deploy/web", &["sh", "-c", "sleep 15; echo still here"]);
    let quiet = thread::spawn(move || CommandOutput::capture(&mut quiet, b""));

    let started = now();
    assert_eq!(CommandOutput::capture(&mut exec("deploy/web", &["hostname"]), b"").expect_success().trim(), pod);
    println!("exec through another node took {}", format_elapsed(started));
    let failed = CommandOutput::capture(&mut exec(&pod, &["sh", "-c", "echo so; echo no >&2; exit 42"]), b"");
    assert_eq!(
        (failed.code, failed.stdout.as_str(), failed.stderr.as_str()),
        (Some(42), "so\n", "no\ncommand terminated with exit code 42\n")
    );
    let sent = noise(5 << 20);
    let started = now();
    let echoed = run_with_bytes(&mut exec(&format!("-i {pod}"), &["cat"]), &sent);
    assert!(echoed.status.success() && echoed.stdout == sent, "{} bytes were echoed", echoed.stdout.len());
    println!("a 5 MiB round trip took {}", format_elapsed(started));

    let null_device = cluster.run_ok("dev exec n2 -- stat -c %d /dev/null");
    let machine_device = fs::metadata("/dev/null").unwrap().dev();
    assert_ne!(null_device.trim(), machine_device.to_string(), "a host should have its own /dev");

    check_cp(&cluster, &pod, &sent);
    cluster.run(&format!("cp {VIA_N1} {pod}:/nowhere here")).assert_error_hint_optional(1, &["/nowhere"]);
    CommandOutput::capture(&mut exec("nobody", &["ls"]), b"").assert_error_hint_optional(1, &["nobody"]);

    wait_for("the interactive pod to be ready", WAIT_TIMEOUT, || {
        let shown = cluster.run_ok("get pod asks");
        ensure(shown.contains("1/1"), shown)
    });
    assert_eq!(
        cluster.run_with_stdin(&format!("attach {VIA_N1} -i asks"), "world\n").expect_success(),
        "hello world\n"
    );
    assert_eq!(quiet.join().unwrap().expect_success(), "still here\n");
    check_logs(&cluster);
    check_port_forward(&cluster);
}

/// Checks that files and their modes survive a round trip through `cp`.
fn check_cp(cluster: &DevCluster, pod: &str, content: &[u8]) {
    let home = cluster.directory();
    let from = home.join("from");
    fs::create_dir_all(from.join("deep/er")).unwrap();
    fs::write(from.join("noise"), content).unwrap();
    fs::write(from.join("deep/er/run"), "#!/bin/sh\necho it runs\n").unwrap();
    fs::set_permissions(from.join("deep/er/run"), fs::Permissions::from_mode(0o751)).unwrap();
    let started = now();
    let _ = cluster.run_ok(&format!("cp {VIA_N1} from {pod}:/tmp"));
    assert_eq!(cluster.run_ok(&format!("exec {VIA_N1} {pod} -- /tmp/from/deep/er/run")), "it runs\n");
    let _ = cluster.run_ok(&format!("cp {VIA_N1} {pod}:/tmp/from to"));
    println!("a round trip of a 5 MiB directory took {}", format_elapsed(started));
    let _ = cluster.run_ok(&format!("cp {VIA_N1} {pod}:tmp/from/noise ."));
    assert!(fs::read(home.join("to/noise")).unwrap() == content && fs::read(home.join("noise")).unwrap() == content);
    assert_eq!(fs::metadata(home.join("to/deep/er/run")).unwrap().permissions().mode() & 0o777, 0o751);
}

/// Two containers that log on every host, and one that logs and exits repeatedly.
const LOGGING_PODS: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: speaks}
spec:
  selector: {matchLabels: {app: speaks}}
  template:
    metadata: {labels: {app: speaks}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - {name: first, image: shop/hello:1, command: [sh, -c, 'echo one; echo two; exec sleep 3600']}
        - {name: second, image: shop/hello:1, command: [sh, -c, 'echo three; exec sleep 3600']}
---
apiVersion: v1
kind: Pod
metadata: {name: ends}
spec:
  containers:
    - {name: ends, image: shop/hello:1, command: [sh, -c, 'echo good-bye; exit 3']}
";

/// Checks that one node serves the logs of containers on all nodes, including previous instances.
fn check_logs(cluster: &DevCluster) {
    cluster.apply(LOGGING_PODS);
    let written = |words: &str| {
        let output = cluster.run(&format!("logs {VIA_N1} {words}"));
        let mut lines: Vec<String> = output.stdout.lines().map(str::to_owned).collect();
        lines.sort();
        (lines, output.to_string())
    };
    wait_for("the logs of all containers", WAIT_TIMEOUT, || {
        let (lines, output) = written("-l app=speaks --all-containers");
        ensure(lines == ["one", "one", "one", "three", "three", "three", "two", "two", "two"], output)
    });
    let (last, output) = written("-l app=speaks -c first --tail 1 --prefix");
    let is_last = |line: &String| line.starts_with("[pod/speaks-") && line.ends_with("/first] two");
    assert!(last.len() == 3 && last.iter().all(is_last), "{output}");
    wait_for("the logs of the previous container instance", WAIT_TIMEOUT, || {
        let (lines, output) = written("ends --previous");
        ensure(lines == ["good-bye"], output)
    });
}

/// Checks that `port-forward` reaches a pod behind a Service and exits when the pod is deleted.
fn check_port_forward(cluster: &DevCluster) {
    let words = format!("port-forward {VIA_N1} --address 127.0.0.1 svc/web :80");
    let mut forwarding = PortForward::spawn(&mut cluster.command(&words));
    thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| {
                let page = forwarding.fetch();
                assert!(page.starts_with("HTTP/1.") && page.contains("hello from web-"), "{page}");
            });
        }
    });

    let _ = cluster.run_ok("delete deploy/web");
    let (code, output) = forwarding.wait_for_exit();
    assert!(code == Some(1) && output.contains("because: the pod was deleted"), "{output}");
}
