//! The freeze for a backup of one large file that keeps changing, against copying the file with
//! plain rsync, and backing that up with restic.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::Path,
};

use quorate_bench::measure::report::{Pairs, Report, Target};
use quorate_tests::{e2e::cluster::DevCluster, error::BoxError};

use crate::{data, process_tree};

const NAMESPACE: &str = "freeze";

/// The file repeats one random block, which restic then stores only once.
const BLOCK_BYTES: usize = 64 << 20;
const BLOCKS: usize = 64;

/// The default freeze limit, in seconds.
const LIMIT: f64 = 30.0;

/// The pod's script, which rewrites one in 100 pieces of 256 KiB every two seconds. A writer outside the pod
/// would not be frozen.
const WRITER: &str = "while :; do i=0; while [ -e /data/db ] && [ $i -lt 16384 ]; do \
    busybox dd if=/dev/urandom of=/data/db bs=256k count=1 seek=$i conv=notrunc 2>/dev/null; i=$((i + 100)); \
    done; sleep 2; done";

pub(crate) fn compare(cluster: &DevCluster, pairs: u32, report: &mut Report) -> Result<(), BoxError> {
    data::set_target(cluster)?;
    data::deploy(cluster, NAMESPACE, &["data".to_owned()], WRITER);
    let back_up = || drop(cluster.run_ok(&format!("volume backup data -n {NAMESPACE}")));
    // The repositories are created before the measurement.
    back_up();
    data::restic(cluster, &["init"], None);
    let volume = data::locate(cluster, NAMESPACE)?.directory;
    fill(&volume)?;

    let daemons = process_tree::daemons(cluster)?;
    let copy = cluster.data_dir("n1").with_file_name("copy");
    let (mut frozen, mut cpu, mut memory) = (Pairs::default(), Pairs::default(), Pairs::default());
    for _ in 0..pairs {
        let ours = process_tree::measure(&daemons, back_up)?;
        let copied = process_tree::measure(&[], || data::rsync(&volume, &copy))?;
        let saved = process_tree::measure(&[], || data::restic(cluster, &["backup", "--force"], Some(&copy)))?;
        fs::remove_dir_all(&copy)?;
        let plain = copied.followed_by(saved);
        // rsync copies a changed file whole, so a pod would be stopped for that long.
        frozen.push(frozen_seconds(cluster, NAMESPACE)?, copied.seconds);
        cpu.push(ours.cpu_seconds, plain.cpu_seconds);
        memory.push(ours.peak_mib, plain.peak_mib);
    }
    let part = "busy backup of a file of 4 GiB";
    report.add(part, "freeze, s", &frozen, Target::OursAtMost(LIMIT));
    report.add(part, "CPU, s", &cpu, Target::None);
    report.add(part, "peak memory, MiB", &memory, Target::None);
    let _ = cluster.run_ok(&format!("delete namespace {NAMESPACE}"));
    Ok(fs::remove_dir_all(cluster.directory().join("plain"))?)
}

fn fill(volume: &Path) -> io::Result<()> {
    let mut block = vec![0_u8; BLOCK_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut block)?;
    let incomplete = volume.join("incomplete");
    let mut file = File::create(&incomplete)?;
    for _ in 0..BLOCKS {
        file.write_all(&block)?;
    }
    fs::rename(incomplete, volume.join("db"))
}

/// Returns how long the latest backup has frozen the pod.
pub(crate) fn frozen_seconds(cluster: &DevCluster, namespace: &str) -> Result<f64, BoxError> {
    let operations = cluster.json(&format!("volume operations -n {namespace}"))?;
    let latest = operations.as_array().and_then(|all| all.last()).ok_or("no operation")?;
    let millis = latest["frozenMillis"].as_f64().ok_or_else(|| format!("the pod was not frozen: {latest}"))?;
    Ok(millis / 1000.0)
}
