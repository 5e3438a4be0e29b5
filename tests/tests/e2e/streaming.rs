//! What people do with pods, whichever node they ask: commands in them, their main processes, files, ports and logs.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output, Stdio},
    thread,
};

use quorate_tests::e2e::{
    cluster::{Cluster, PATIENCE},
    output::Said,
    pods,
    port_forward::Forwarding,
    wait::{now, since, so, until},
};

/// The node that is asked. It runs none of the pods.
const ASKED: &str = "--endpoint 10.99.0.1:7443";

/// A deployment on the second node, a service in front of it, and a pod there that asks a question.
fn manifests() -> String {
    let selector = "      nodeSelector:\n        kubernetes.io/hostname: n2\n";
    let asks = "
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
    [deployment, pods::service("web"), asks.to_owned()].join("---")
}

/// Runs a command that is handed bytes, and returns what it printed, byte by byte.
fn bytes(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input).unwrap());
        child.wait_with_output().unwrap()
    })
}

/// Bytes of every value, which no text has, and no two parts alike.
fn noise(length: u32) -> Vec<u8> {
    (0..length).map(|number| (number.wrapping_mul(2_654_435_761) >> 13).to_le_bytes()[0]).collect()
}

#[test]
fn a_pod_is_worked_with_from_any_node() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(&manifests());
    let pod = until("a ready pod", PATIENCE, || pods::ready(&cluster, "web", 1, &["n2"])).remove(0).name;
    let exec = |flags: &str, words: &[&str]| {
        let mut command = cluster.command(&format!("exec {ASKED} {flags} --"));
        command.args(words);
        command
    };

    // Quiet for longer than a connection may be without a sign of life.
    let mut quiet = exec("deploy/web", &["sh", "-c", "sleep 15; echo still here"]);
    let quiet = thread::spawn(move || Said::by(&mut quiet, b""));

    let begun = now();
    assert_eq!(Said::by(&mut exec("deploy/web", &["hostname"]), b"").done().trim(), pod);
    println!("a command through another node takes {}", since(begun));
    let failed = Said::by(&mut exec(&pod, &["sh", "-c", "echo so; echo no >&2; exit 42"]), b"");
    assert_eq!(
        (failed.code, failed.out.as_str(), failed.err.as_str()),
        (Some(42), "so\n", "no\ncommand terminated with exit code 42\n")
    );
    let sent = noise(5 << 20);
    let begun = now();
    let back = bytes(&mut exec(&format!("-i {pod}"), &["cat"]), &sent);
    assert!(back.status.success() && back.stdout == sent, "{} bytes came back", back.stdout.len());
    println!("5 MiB there and back take {}", since(begun));

    files(&cluster, &pod, &sent);
    cluster.run(&format!("cp {ASKED} {pod}:/nowhere here")).refused_because(1, &["/nowhere"]);
    Said::by(&mut exec("nobody", &["ls"]), b"").refused_because(1, &["nobody"]);

    until("a pod that asks", PATIENCE, || {
        let shown = cluster.done("get pod asks");
        so(shown.contains("1/1"), shown)
    });
    assert_eq!(cluster.feed(&format!("attach {ASKED} -i asks"), "world\n").done(), "hello world\n");
    assert_eq!(quiet.join().unwrap().done(), "still here\n");
    logs(&cluster);
    ports(&cluster);
}

/// Files come back as they went, with their modes.
fn files(cluster: &Cluster, pod: &str, content: &[u8]) {
    let home = cluster.directory();
    let from = home.join("from");
    fs::create_dir_all(from.join("deep/er")).unwrap();
    fs::write(from.join("noise"), content).unwrap();
    fs::write(from.join("deep/er/run"), "#!/bin/sh\necho it runs\n").unwrap();
    fs::set_permissions(from.join("deep/er/run"), fs::Permissions::from_mode(0o751)).unwrap();
    let begun = now();
    let _ = cluster.done(&format!("cp {ASKED} from {pod}:/tmp"));
    assert_eq!(cluster.done(&format!("exec {ASKED} {pod} -- /tmp/from/deep/er/run")), "it runs\n");
    let _ = cluster.done(&format!("cp {ASKED} {pod}:/tmp/from to"));
    println!("a directory of 5 MiB there and back takes {}", since(begun));
    let _ = cluster.done(&format!("cp {ASKED} {pod}:tmp/from/noise ."));
    assert!(fs::read(home.join("to/noise")).unwrap() == content && fs::read(home.join("noise")).unwrap() == content);
    assert_eq!(fs::metadata(home.join("to/deep/er/run")).unwrap().permissions().mode() & 0o777, 0o751);
}

/// Two containers on every host that have something to say, and one that says good-bye again and again.
const SPEAKING: &str = "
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

/// One node tells what containers wrote on all, also before they were started again.
fn logs(cluster: &Cluster) {
    cluster.apply(SPEAKING);
    let written = |words: &str| {
        let said = cluster.run(&format!("logs {ASKED} {words}"));
        let mut lines: Vec<String> = said.out.lines().map(str::to_owned).collect();
        lines.sort();
        (lines, said.to_string())
    };
    until("what all containers of all pods wrote", PATIENCE, || {
        let (lines, said) = written("-l app=speaks --all-containers");
        so(lines == ["one", "one", "one", "three", "three", "three", "two", "two", "two"], said)
    });
    let (last, said) = written("-l app=speaks -c first --tail 1 --prefix");
    let is_last = |line: &String| line.starts_with("[pod/speaks-") && line.ends_with("/first] two");
    assert!(last.len() == 3 && last.iter().all(is_last), "{said}");
    until("what a container wrote before it was started again", PATIENCE, || {
        let (lines, said) = written("ends --previous");
        so(lines == ["good-bye"], said)
    });
}

/// A port of this machine leads to a pod behind a service, until that is gone.
fn ports(cluster: &Cluster) {
    let words = format!("port-forward {ASKED} --address 127.0.0.1 svc/web :80");
    let mut forwarding = Forwarding::by(&mut cluster.command(&words));
    thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| {
                let page = forwarding.fetch();
                assert!(page.starts_with("HTTP/1.") && page.contains("hello from web-"), "{page}");
            });
        }
    });

    let _ = cluster.done("delete deploy/web");
    let (code, said) = forwarding.ended();
    assert!(code == Some(1) && said.contains("because: the pod was deleted"), "{said}");
}
