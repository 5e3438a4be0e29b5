//! Client failover tests: when the endpoint node is lost, the running command or the next one
//! continues on another node.

use std::{
    fs::{self, File},
    io::Write as _,
    process::{Child, Stdio},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods,
    wait::{ensure, format_elapsed, now, wait_for},
};

/// Returns a pod on `node` that logs `line 0`, `line 1`, … ten times per second.
fn counting_pod(node: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata:
  name: counting
spec:
  nodeSelector:
    kubernetes.io/hostname: {node}
  terminationGracePeriodSeconds: 1
  containers:
    - name: counting
      image: shop/hello:1
      command: [sh, -c, 'i=0; while true; do echo line $i; i=$((i+1)); sleep 0.1; done']
"
    )
}

/// A background command whose output goes to files.
struct BackgroundCommand {
    child: Child,
    out: std::path::PathBuf,
    err: std::path::PathBuf,
}

impl BackgroundCommand {
    /// Starts the command with a context that lists only the first node.
    fn start(cluster: &DevCluster, name: &str, words: &str) -> Self {
        set_single_endpoint(cluster, "10.99.0.1:7443");
        let path = |kind: &str| cluster.directory().join(format!("{name}.{kind}"));
        let (out, err) = (path("out"), path("err"));
        let file = |path| Stdio::from(File::create(path).unwrap());
        let mut command = cluster.command(words);
        let child = command.stdin(Stdio::null()).stdout(file(&out)).stderr(file(&err)).spawn().unwrap();
        Self { child, out, err }
    }

    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.out).unwrap();
        let whole = &text[..text.rfind('\n').map_or(0, |end| end + 1)];
        whole.lines().map(str::to_owned).collect()
    }

    fn describe(&mut self) -> String {
        let status = self.child.try_wait().unwrap();
        format!("{:?}, exit status: {status:?}, stderr: {}", self.lines(), fs::read_to_string(&self.err).unwrap())
    }

    fn stderr_is_empty(&self) -> bool {
        fs::read_to_string(&self.err).unwrap().is_empty()
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        // The command may have exited already, in which case the test has reported that.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Reduces the context to a single endpoint, as it was right after bootstrap.
fn set_single_endpoint(cluster: &DevCluster, endpoint: &str) {
    let path = cluster.directory().join(".config/quorate/config.toml");
    let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    config["contexts"]["dev"]["endpoints"] = toml::Value::from(vec![endpoint]);
    // Replace the file atomically, because a running command may be reading it.
    let mut whole = tempfile::NamedTempFile::new_in(path.parent().unwrap()).unwrap();
    whole.write_all(config.to_string().as_bytes()).unwrap();
    whole.persist(&path).unwrap();
}

#[test]
fn context_learns_endpoints_and_fails_over() {
    let cluster = DevCluster::up();
    set_single_endpoint(&cluster, "10.99.0.1:7443");
    let _ = cluster.run_ok("get nodes");
    let contexts = cluster.run_ok("context list");
    assert!(contexts.contains("10.99.0.1:7443,10.99.0.2:7443,10.99.0.3:7443"), "{contexts}");

    let _ = cluster.run_ok("dev kill n1");
    let nodes = cluster.run_ok("get nodes -o name");
    assert_eq!(nodes.lines().collect::<Vec<_>>(), HOSTS.map(|host| format!("node/{host}")));
}

#[test]
fn watches_and_log_streams_survive_endpoint_loss() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&pods::config_map("before", "a", "b"));
    cluster.apply(&counting_pod("n2"));
    wait_for("a running pod", WAIT_TIMEOUT, || {
        let shown = cluster.run_ok("get pods");
        ensure(shown.contains("1/1"), shown)
    });
    let get = "get configmaps -w --field-selector metadata.name!=kube-root-ca.crt";
    let mut watch = BackgroundCommand::start(&cluster, "watch", &format!("{get} -o name"));
    let mut table = BackgroundCommand::start(&cluster, "table", get);
    let mut log = BackgroundCommand::start(&cluster, "log", "logs counting -f");
    wait_for("the initial output", WAIT_TIMEOUT, || {
        let started = watch.lines() == ["configmap/before"] && table.lines().len() == 2 && log.lines().len() > 20;
        ensure(started, format!("{}\n{}\n{}", watch.describe(), table.describe(), log.describe()))
    });

    let killed = now();
    let _ = cluster.run_ok("dev kill n1");
    let seen = log.lines().len();
    cluster.apply(&pods::config_map("after", "a", "b"));
    wait_for("the change made after the loss", WAIT_TIMEOUT, || {
        ensure(
            watch.lines().len() >= 2 && table.lines().len() >= 3,
            format!("{}\n{}", watch.describe(), table.describe()),
        )
    });
    println!("the watch delivered the next change {} after the loss", format_elapsed(killed));
    wait_for("lines written after the loss", WAIT_TIMEOUT, || ensure(log.lines().len() > seen + 200, log.describe()));
    println!("the log continued {} after the loss", format_elapsed(killed));

    assert_eq!(watch.lines(), ["configmap/before", "configmap/after"], "each object must appear once");
    let names: Vec<_> =
        table.lines().iter().filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect();
    assert_eq!(names, ["NAME", "before", "after"], "each object must appear once");
    let lines = log.lines();
    let expected = (0..lines.len()).map(|number| format!("line {number}"));
    assert!(lines.iter().cloned().eq(expected), "no line may be missing or duplicated: {lines:#?}");
    assert!(
        watch.stderr_is_empty() && table.stderr_is_empty() && log.stderr_is_empty(),
        "{}\n{}\n{}",
        watch.describe(),
        table.describe(),
        log.describe()
    );
}
