//! The life of a machine on real hosts: `doctor`, `init`, `join --service` and `reset`.
//!
//! Each host gets a private overlay of `/etc`, and `tests/suites/e2e/systemctl` in place of systemd.

use std::path::Path;

use quorate_tests::{
    e2e::{
        cluster::{DevCluster, WAIT_TIMEOUT},
        output::CommandOutput,
        process::terminate_and_wait,
        wait::{ensure, wait_for},
    },
    launch,
};

/// A pod with a persistent volume and a tmpfs mount.
const DATABASE: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  containers:
    - name: db
      image: shop/hello:1
      command: [sh, -c, 'trap \"echo flushed > /data/state; exit\" TERM; while true; do sleep 1; done']
      volumeMounts: [{name: data, mountPath: /data}, {name: cache, mountPath: /cache}]
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data}}
    - {name: cache, emptyDir: {medium: Memory}}
";

/// A dev host with its own `/etc` and root's own home directory.
struct Machine<'a> {
    cluster: &'a DevCluster,
    name: &'static str,
    /// The flags that name the host's data directory and Docker Engine.
    flags: String,
}

impl<'a> Machine<'a> {
    fn new(cluster: &'a DevCluster, name: &'static str) -> Self {
        let data = cluster.data_dir(name);
        let socket = data.with_file_name("docker.sock");
        let flags = format!("--data-dir {} --docker unix://{}", data.display(), socket.display());
        let machine = Self { cluster, name, flags };
        let systemctl = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/systemctl");
        machine.succeed(&format!(
            "mkdir -p /run/systemd/system /run/bin /run/home /run/etc/upper /run/etc/work && \
             mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work /etc && \
             rm -rf /etc/quorate /etc/systemd/system/quorate* && \
             ln -s '{}' /run/bin/systemctl && ln -s '{}' /run/bin/quorate",
            systemctl.display(),
            launch::binary().unwrap().display(),
        ));
        machine
    }

    fn run_with_stdin(&self, script: &str, input: &str) -> CommandOutput {
        let data = self.cluster.data_dir(self.name);
        let engine = format!("unix://{}", data.with_file_name("docker.sock").display());
        let script = format!("export PATH=/run/bin:$PATH HOME=/run/home DOCKER_HOST={engine}; {script}");
        let mut command = self.cluster.command(&format!("dev exec {} -- sh -c", self.name));
        CommandOutput::capture(command.arg(script), input.as_bytes())
    }

    fn run(&self, script: &str) -> CommandOutput {
        self.run_with_stdin(script, "")
    }

    fn succeed(&self, script: &str) -> String {
        self.run(script).expect_success()
    }

    /// Lists every trace of a node on the host, except its data directory.
    fn leftovers(&self) -> String {
        self.succeed(
            "{ docker ps -a --format '{{.Names}} quorate'; docker network ls; docker images; ip link; ip rule; \
               ip route show table all; iptables -S; iptables -t nat -S; cut -d' ' -f2 /proc/mounts | grep /data/; \
               ls /etc /etc/systemd/system; find /run/quorate -type s,f; } 2>/dev/null \
             | grep -iE 'quorate|10\\.21[34]\\.' || true",
        )
    }
}

#[test]
fn machines_are_set_up_and_reset_with_one_command() {
    let cluster = DevCluster::on_docker();
    let _ = cluster.run_ok("dev up --nodes 2");
    cluster.load_images();
    let [n1, n2] = ["n1", "n2"].map(|name| Machine::new(&cluster, name));
    for machine in [&n1, &n2] {
        let reset = format!("quorate reset --yes {}", machine.flags);
        machine.run(&reset).assert_error(1, &["a daemon is running outside the service"]);
        terminate_and_wait(cluster.daemon_pid(machine.name));
        machine.succeed(&reset);
        assert_eq!(machine.leftovers(), "");
        assert!(!cluster.data_dir(machine.name).exists());
        assert_eq!(machine.succeed("ls /var/lib/kubelet"), "plugins\n");
    }
    let report = n1.succeed(&format!("quorate doctor {}", n1.flags));
    assert!(report.contains("not a node yet") && report.contains("live restore is off"), "{report}");

    // A unit that runs `quorate up` could bootstrap a second cluster.
    n1.succeed("echo 'ExecStart=/usr/bin/quorate up' > /etc/systemd/system/quorate.service");
    n1.run(&format!("quorate init {}", n1.flags)).assert_error(1, &["does not run `quorate daemon`"]);
    n1.succeed("rm /etc/systemd/system/quorate.service");

    let created = n1.succeed(&format!("quorate init {}", n1.flags));
    assert!(created.contains("Created cluster") && created.contains("Node n1 is Ready"), "{created}");
    let identity = n1.succeed("quorate status | grep Cluster:; cat /etc/quorate/config.toml");
    assert!(n1.succeed("quorate init").contains("already node n1"));
    n1.run("quorate init --data-dir /run/other").assert_error(1, &["already has a node"]);
    n1.run("quorate init --simulated").assert_error(1, &["another value of simulated"]);
    assert_eq!(n1.succeed("quorate status | grep Cluster:; cat /etc/quorate/config.toml"), identity);

    // After this, no address in root's context is valid.
    n1.succeed("echo 'listen = \"0.0.0.0:7450\"' >> /etc/quorate/config.toml; systemctl stop; quorate init");
    wait_for("the new address in the kubeconfig", WAIT_TIMEOUT, || {
        let servers = n1.succeed("quorate kubeconfig | grep server:");
        ensure(servers.contains("https://10.99.0.1:7450") && !servers.contains("7443"), servers)
    });
    assert_eq!(n1.succeed("quorate get nodes -o name"), "node/n1\n");
    let _ = n1
        .run_with_stdin("quorate apply -f - && quorate wait --for=condition=Ready pod/db --timeout 2m", DATABASE)
        .expect_success();

    // The context of n2's root belongs to an earlier cluster.
    let stale = cluster.directory().join(".config/quorate");
    n2.succeed(&format!("mkdir /run/home/.config && cp -a {} /run/home/.config/", stale.display()));
    n2.run(&format!("quorate join --service QRT1.wrong {}", n2.flags)).assert_error(1, &["copy the entire token"]);
    assert_eq!(n2.leftovers(), "");
    let join = format!("quorate join --service {} {}", n1.succeed("quorate token create").trim(), n2.flags);
    n2.succeed("touch /run/systemd/system/first-attempt-fails");
    assert!(n2.succeed(&join).contains("Node n2 is Ready"));
    for repeated in [join.as_str(), "quorate init"] {
        assert!(n2.succeed(repeated).contains("already node n2"));
    }
    assert_eq!(n2.succeed("quorate get nodes -o name"), "node/n1\nnode/n2\n");
    let pods = n2.succeed("rm -r /run/home/.config; quorate kubeconfig > /run/k; kubectl --kubeconfig /run/k get pods");
    assert!(pods.contains("db"), "{pods}");
    let report = n2.succeed("quorate doctor");
    assert!(report.contains("node n2 is Ready") && report.contains("ok    host"), "{report}");

    n1.run("quorate reset").assert_error(1, &["not confirmed"]);
    assert!(n1.leftovers().contains("/data/pods/"), "the pod's tmpfs is mounted");
    let reset = n1.run_with_stdin("quorate reset", "y\nn\n");
    assert!(reset.stderr.contains("is one of 2 members") && reset.stderr.contains("Also delete"), "{reset}");
    assert!(reset.expect_success().contains("Kept the persistent volumes"));
    assert_eq!(n1.leftovers(), "");
    assert_eq!(n1.succeed(&format!("cat {}/pods/volumes/*/state", cluster.data_dir("n1").display())), "flushed\n");
    n1.succeed(&format!("quorate reset --yes --delete-volumes {}", n1.flags));
    assert!(!cluster.data_dir("n1").exists());

    let report = n2.run("quorate doctor");
    assert!(report.code == Some(1) && report.stdout.contains("node n2 is waiting for a quorum"), "{report}");
}
