//! Images on native nodes: over a bad link, and beside the Docker Engine as the reference.

use quorate_proto::{random::Random as _, testing::SeededRandom};
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS},
    registry::{self, Layer, REPOSITORY, Registry, header},
};
use serde_json::{Value, json};
use tar::EntryType;

use super::{cluster_with, wait_for_output, wait_for_pod};

/// Prints the process's arguments, identity and environment, and the files below `/data`.
const REPORT: &str = r#"#!/busybox sh
echo "arguments: $# $*"; /busybox id; pwd -P; /busybox env | /busybox grep -E '^(HOME|PATH|V[0-9])=' | /busybox sort
/busybox find /data -type d -exec /busybox stat -c '%n %F %a %u:%g' {} + | /busybox sort
/busybox find /data ! -type d -exec /busybox stat -c '%N %F %a %u:%g %s' {} + | /busybox sort
/busybox find /data -type f -exec /busybox md5sum {} + 2>&1 | /busybox sort
echo >/jail/null && echo "the device works"
"#;

struct Generator(SeededRandom);

impl Generator {
    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.0.number() as usize % choices.len()].clone()
    }

    fn base(&self) -> Layer {
        let mut layer = Layer::busybox();
        let file = |mode| header(EntryType::Regular, mode);
        layer.add("report", file(0o755), REPORT.as_bytes());
        layer.add("etc/passwd", file(0o644), b"root:x:0:0::/root:/sh\nweb:x:100:101::/home/web:/sh\n");
        layer.add("etc/group", file(0o644), b"root:x:0:\nweb:x:101:\nstaff:x:50:web\n");
        layer.add("data", header(EntryType::Directory, self.pick(&[0o755, 0o1777])), b"");
        layer.add("dangling", header(EntryType::Symlink, 0o777), self.pick(&["/srv/app", "etc/../opt/app"]).as_bytes());
        let mut null = header(EntryType::Char, 0o666);
        null.set_device_major(1).unwrap();
        null.set_device_minor(3).unwrap();
        layer.add("jail/null", null, b"");
        layer
    }

    /// Returns a layer that adds, replaces or hides what the layers below have in `/data`.
    fn layer(&self) -> Layer {
        let mut layer = Layer::default();
        layer.add("data", header(EntryType::Directory, 0o755), b"");
        for name in ["a", "b", "c"] {
            let path = format!("data/{name}");
            let entry = |kind| {
                let mut entry = header(kind, self.pick(&[0o755, 0o775, 0o4755, 0o1777]));
                entry.set_uid(self.pick(&[0, 100]));
                entry.set_gid(self.pick(&[0, 50]));
                entry
            };
            let content = self.0.number().to_string();
            match self.pick(&["file", "directory", "opaque", "link", "whiteout", "nothing"]) {
                "file" => layer.add(&path, entry(EntryType::Regular), content.as_bytes()),
                "link" => layer.add(&path, entry(EntryType::Symlink), self.pick(&["a", "/etc", "../none"]).as_bytes()),
                "whiteout" => layer.add(&format!("data/.wh.{name}"), header(EntryType::Regular, 0), b""),
                "nothing" => {}
                kind => {
                    layer.add(&path, entry(EntryType::Directory), b"");
                    if kind == "opaque" {
                        layer.add(&format!("{path}/.wh..wh..opq"), header(EntryType::Regular, 0), b"");
                    }
                    let file = format!("{path}/{}", self.pick(&["x", "y"]));
                    let mut shared = entry(EntryType::Regular);
                    layer.add(&file, shared.clone(), content.as_bytes());
                    shared.set_entry_type(EntryType::Link);
                    layer.add(&format!("{path}/linked"), shared, file.as_bytes());
                }
            }
        }
        layer
    }

    /// No variable is repeated: Docker would take the first value, and containerd the last.
    fn defaults(&self) -> Value {
        let commands = [
            (json!(null), json!(["/report", "one two"])),
            (json!([""]), json!(["/report"])),
            (json!(["/report", ""]), json!(["more"])),
            (json!("/report"), json!("one two")),
            (json!([]), json!("/report")),
        ];
        let (entrypoint, cmd) = self.pick(&commands);
        let fields = [
            ("Entrypoint", entrypoint),
            ("Cmd", cmd),
            ("User", json!(self.pick(&["", "web", "100", "web:staff", "7:8"]))),
            ("WorkingDir", json!(self.pick(&["", "/new/directory", "/dangling", "/dangling/below"]))),
            ("Env", json!([self.pick(&["HOME=", "HOME=/h", "V1=a=b"]), self.pick(&["V3=", "V2=x y", "PATH=/p"])])),
        ];
        let spell = |key: &str| self.pick(&[key.to_owned(), key.to_lowercase(), key.to_uppercase()]);
        Value::Object(fields.into_iter().map(|(key, value)| (spell(key), value)).collect())
    }
}

fn pod(name: &str, node: &str, tag: &str, container: &Value) -> Value {
    let mut container = container.clone();
    container["name"] = json!("main");
    container["image"] = json!(format!("{REPOSITORY}:{tag}"));
    let spec = json!({"nodeName": node, "restartPolicy": "Never", "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

fn output_of(cluster: &DevCluster, pod: &str) -> String {
    wait_for_output(
        cluster,
        &format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].state}}"),
        "\"exitCode\":0",
    );
    cluster.run_ok(&format!("logs {pod}"))
}

#[test]
fn generated_images_run_as_with_docker() {
    let cluster = cluster_with("docker,native");
    let registry = Registry::start(&["n1", "n2"], None);
    for seed in 0..16 {
        let generator = Generator(SeededRandom::new(seed));
        let defaults = generator.defaults();
        let layers = vec![generator.base(), generator.layer(), generator.layer(), generator.layer()];
        registry.push(&seed.to_string(), &defaults, layers);
        for node in ["n1", "n2"] {
            cluster.apply(&pod(&format!("{node}-{seed}"), node, &seed.to_string(), &json!({})).to_string());
        }
        let [docker, native] = ["n1", "n2"].map(|node| output_of(&cluster, &format!("{node}-{seed}")));
        assert_eq!(native, docker, "seed {seed}: {defaults}");
    }
}

#[test]
fn site_pulls_an_image_once_over_a_link_that_drops() {
    let cluster = cluster_with("native,native,native");
    let registry = Registry::start(&HOSTS, Some(5 << 20));
    let size = registry::push_large_image(&registry, 4 << 20);
    cluster.apply(&registry::large_daemon_set());
    wait_for_output(&cluster, "get daemonset large -o jsonpath={.status.numberReady}", "3");
    assert!(registry.sent_bytes() < size + size / 10, "{} bytes were sent for {size}", registry.sent_bytes());
}

#[test]
fn container_gets_what_the_kubelet_gives_it() {
    let cluster = cluster_with("native");
    let registry = Registry::start(&["n1"], None);
    registry.push("1", &json!({}), vec![Generator(SeededRandom::new(0)).base()]);
    let shell = |script: &str| json!(["/busybox", "sh", "-c", script]);

    let identity = json!({"command": shell("/busybox id -G"), "securityContext": {"runAsUser": 100, "runAsGroup": 7}});
    cluster.apply(&pod("groups", "n1", "1", &identity).to_string());
    assert_eq!(output_of(&cluster, "groups"), "7 50\n");

    let read_limit = "cd /sys/fs/cgroup; /busybox cat memory.max memory/memory.limit_in_bytes 2>/dev/null; true";
    let limited = json!({"command": shell(read_limit), "resources": {"limits": {"memory": "300Mi"}}});
    cluster.apply(&pod("limits", "n1", "1", &limited).to_string());
    assert_eq!(output_of(&cluster, "limits"), format!("{}\n", 300 << 20));

    let reader = json!({"command": shell("/busybox cat /proc/uptime"), "volumeMounts": [{"name": "file", "mountPath": "/proc/uptime"}]});
    let mut lxcfs = pod("lxcfs", "n1", "1", &reader);
    lxcfs["spec"]["volumes"] = json!([{"name": "file", "hostPath": {"path": "/etc/shells"}}]);
    cluster.apply(&lxcfs.to_string());
    assert!(output_of(&cluster, "lxcfs").contains("/bin/sh"));

    // Only a child exceeds the limit.
    let hog = shell("/busybox dd if=/dev/zero of=/dev/null bs=200M count=1; /busybox sleep 9999");
    cluster.apply(
        &pod("hog", "n1", "1", &json!({"command": hog, "resources": {"limits": {"memory": "24Mi"}}})).to_string(),
    );
    wait_for_output(&cluster, "describe pod hog", "OOMKilled");

    // `sleep` reaps no orphans. The first three probes time out, and each has a child by then.
    let slow_at_first = "echo >>/count; [ $(/busybox wc -l </count) -gt 3 ] || /busybox sleep 99; exit $?";
    let probe = json!({"exec": {"command": shell(slow_at_first)}, "periodSeconds": 1, "timeoutSeconds": 1});
    let probed = json!({"command": ["/busybox", "sleep", "9999"], "readinessProbe": probe});
    cluster.apply(&pod("probed", "n1", "1", &probed).to_string());
    wait_for_pod(&cluster, "probed");
    let processes = cluster.run_ok("exec probed -- /busybox ps -o ppid,stat");
    assert!(!processes.lines().any(|line| line.split_whitespace().eq(["1", "Z"])), "{processes}");
}
