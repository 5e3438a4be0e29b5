//! The benchmark's volumes, their contents, and the measurement of one run.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_bench::measure::{machine, report::Pairs};
use quorate_tests::{
    e2e::{cluster::DevCluster, output::CommandOutput, wait},
    error::BoxError,
};
use serde_json::{Value, json};

/// The size of each volume.
const VOLUME_BYTES: u64 = 2 << 30;

/// The unit of a change, which is a database page.
const PAGE_BYTES: usize = 8 << 10;

/// The way in which a volume's bytes are divided into files.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    files: u64,
}

impl Shape {
    /// Files of 1 MiB, of which a change rewrites 1%.
    pub(crate) const SMALL_FILES: Self = Self { name: "2,048 files", files: 2048 };
    /// Files of 1 GiB, in both of which a change rewrites 1%.
    pub(crate) const LARGE_FILES: Self = Self { name: "2 files", files: 2 };

    pub(crate) fn fill(self, volume: &Path) -> io::Result<()> {
        for number in 0..self.files {
            let mut random = File::open("/dev/urandom")?.take(VOLUME_BYTES / self.files);
            io::copy(&mut random, &mut File::create(volume.join(number.to_string()))?)?;
        }
        Ok(())
    }

    /// Rewrites the same 1% of the bytes on every call: the first MiB of each 100.
    pub(crate) fn change(self, volume: &Path) -> io::Result<()> {
        let file_bytes = VOLUME_BYTES / self.files;
        let mut random = File::open("/dev/urandom")?;
        let mut page = [0; PAGE_BYTES];
        for start in (0..VOLUME_BYTES).step_by(100 << 20) {
            let file = fs::OpenOptions::new().write(true).open(volume.join((start / file_bytes).to_string()))?;
            for offset in (0..1 << 20).step_by(PAGE_BYTES) {
                random.read_exact(&mut page)?;
                file.write_all_at(&page, start % file_bytes + offset)?;
            }
        }
        Ok(())
    }
}

/// Deploys a pod that runs `script` with these claims at `/CLAIM`, and waits for it.
pub(crate) fn deploy(cluster: &DevCluster, namespace: &str, claims: &[String], script: &str) {
    let _ = cluster.run_ok(&format!("create namespace {namespace}"));
    for claim in claims {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "4Gi"}}});
        let metadata = json!({"namespace": namespace, "name": claim});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec});
        cluster.apply(&claim.to_string());
    }
    let mounts: Value = claims.iter().map(|claim| json!({"name": claim, "mountPath": format!("/{claim}")})).collect();
    let volumes: Value =
        claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})).collect();
    let command = ["sh", "-c", &format!("trap 'exit 0' TERM; {script}")];
    let container = json!({"name": "main", "image": "shop/hello:1", "command": command, "volumeMounts": mounts});
    let template =
        json!({"metadata": {"labels": {"app": "app"}}, "spec": {"containers": [container], "volumes": volumes}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": namespace, "name": "app"},
        "spec": {"selector": {"matchLabels": {"app": "app"}}, "template": template},
    });
    cluster.apply(&deployment.to_string());
    wait_for_pod(cluster, namespace);
}

pub(crate) fn wait_for_pod(cluster: &DevCluster, namespace: &str) {
    let _ = cluster.run_ok(&format!("rollout status deployment/app -n {namespace} --timeout 300s"));
}

/// The place of a volume's data.
pub(crate) struct Place {
    pub(crate) node: String,
    pub(crate) directory: PathBuf,
}

/// Finds the volume of the claim `data` in a namespace, or else its first one.
pub(crate) fn locate(cluster: &DevCluster, namespace: &str) -> Result<Place, BoxError> {
    let list = cluster.json(&format!("volume list -n {namespace}"))?;
    let named = list["items"].as_array().and_then(|items| items.iter().find(|item| item["claim"] == "data"));
    let text =
        |field: &str| named.unwrap_or(&list["items"][0])[field].as_str().ok_or_else(|| format!("no {field} in {list}"));
    let directory = cluster.data_dir(text("node")?).join("pods/volumes").join(text("volume")?);
    Ok(Place { node: text("node")?.to_owned(), directory })
}

pub(crate) fn run(command: &mut Command) {
    let _ = CommandOutput::capture(command, b"").expect_success();
}

/// Makes a directory the cluster's backup target, and returns it.
pub(crate) fn set_target(cluster: &DevCluster) -> io::Result<PathBuf> {
    let target = cluster.directory().join("target");
    if !target.try_exists()? {
        fs::create_dir(&target)?;
        fs::write(cluster.directory().join("password"), "benchmark password")?;
        let _ = cluster.run_ok(&format!("volume target set {} --password-file password", target.display()));
    }
    Ok(target)
}

/// Runs restic on the repository `plain` in the cluster's directory, with the password of [`set_target`].
#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
pub(crate) fn restic(cluster: &DevCluster, arguments: &[&str], volume: Option<&Path>) {
    let mut command = cluster.isolate(Command::new("restic"));
    run(command.args(["--repo", "plain", "--password-file", "password"]).args(arguments).args(volume));
}

/// Copies the contents of a volume with plain `rsync -a`.
#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
pub(crate) fn rsync(volume: &Path, copy: &Path) {
    run(Command::new("rsync").arg("-a").arg(volume.join("")).arg(copy));
}

/// The cost of one run, in seconds.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) time: f64,
    /// The CPU time of the whole machine.
    pub(crate) cpu: f64,
}

/// Measures `work`, after the writes that precede it have reached the disks.
#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
pub(crate) fn measure(work: impl FnOnce() -> Result<(), BoxError>) -> Result<Cost, BoxError> {
    run(&mut Command::new("sync"));
    let (began, before) = (wait::now(), machine::sample_machine()?);
    work()?;
    Ok(Cost { time: began.elapsed().as_secs_f64(), cpu: before.cpu_since()?.as_secs_f64() })
}

/// The costs of all pairs of one comparison.
#[derive(Default)]
pub(crate) struct Costs {
    pub(crate) time: Pairs,
    pub(crate) cpu: Pairs,
}

impl Costs {
    pub(crate) fn push(&mut self, [ours, reference]: [Cost; 2]) {
        self.time.push(ours.time, reference.time);
        self.cpu.push(ours.cpu, reference.cpu);
    }
}
