//! A move and a busy backup of many small files: their growth with the number of files, and their cost
//! against plain rsync and restic.
//!
//! The repositories are created before the measurement. A move includes the deletion of the old copy, and a
//! backup that of its capture, while the reference deletes nothing.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read as _},
    path::Path,
};

use quorate_bench::measure::report::{Pairs, Report, Target};
use quorate_tests::{e2e::cluster::DevCluster, error::BoxError};

use crate::{
    data, moves,
    process_tree::{self, Usage},
};

const FEW_FILES: u32 = 20_000;
const MANY_FILES: u32 = 200_000;
const DIRECTORIES: u32 = 256;
const FILE_BYTES: usize = 1024;

/// The pod's script, which keeps the volume busy.
const WRITER: &str = "while :; do echo >>/data/log; sleep 0.3; done";

/// The rows that are measured.
#[derive(Clone, Copy)]
pub(crate) struct Rows {
    /// Many files against few.
    pub(crate) has_scaling: bool,
    /// Many files against the plain programs.
    pub(crate) has_overhead: bool,
}

/// The usage of a move, and that of a backup.
type Operations = [Usage; 2];

/// The results of one operation.
#[derive(Default)]
struct Results {
    cpu_growth: Pairs,
    memory_growth: Pairs,
    cpu: Pairs,
    memory: Pairs,
}

pub(crate) fn compare(cluster: &DevCluster, rows: Rows, pairs: u32, report: &mut Report) -> Result<(), BoxError> {
    let mut results = [Results::default(), Results::default()];
    for pair in 0..pairs {
        let (many, plain) = run(cluster, &format!("many-{pair}"), MANY_FILES, rows.has_overhead)?;
        let mut few = None;
        if rows.has_scaling {
            few = Some(run(cluster, &format!("few-{pair}"), FEW_FILES, false)?.0);
        }
        for (index, (result, many)) in results.iter_mut().zip(many).enumerate() {
            if let Some(few) = few.map(|few| few[index]) {
                let files_growth = f64::from(MANY_FILES / FEW_FILES);
                result.cpu_growth.push(many.cpu_seconds / few.cpu_seconds, f64::NAN);
                result.memory_growth.push(many.peak_mib / few.peak_mib / files_growth, f64::NAN);
            }
            if let Some(plain) = plain.map(|plain| plain[index]) {
                result.cpu.push(many.cpu_seconds, plain.cpu_seconds);
                result.memory.push(many.peak_mib, plain.peak_mib);
            }
        }
    }
    for (part, result) in ["move of 200,000 files", "busy backup of 200,000 files"].into_iter().zip(&results) {
        report.add(part, "CPU, times 20,000 files", &result.cpu_growth, Target::OursAtMost(12.0));
        report.add(part, "memory per file, times 20,000", &result.memory_growth, Target::OursAtMost(2.0));
        report.add(part, "CPU, s", &result.cpu, Target::AtMost(1.5));
        report.add(part, "peak memory, MiB", &result.memory, Target::None);
    }
    Ok(())
}

/// Backs up and moves a new volume. Returns what Quorate has used, and what the plain programs have.
fn run(
    cluster: &DevCluster,
    namespace: &str,
    files: u32,
    has_reference: bool,
) -> Result<(Operations, Option<Operations>), BoxError> {
    let target = data::set_target(cluster)?;
    data::deploy(cluster, namespace, &["data".to_owned()], WRITER);
    let back_up = || drop(cluster.run_ok(&format!("volume backup data -n {namespace}")));
    back_up();
    let place = data::locate(cluster, namespace)?;
    fill(&place.directory, files)?;

    let plain = if has_reference { Some(run_plain(cluster, &place.directory)?) } else { None };
    let daemons = process_tree::daemons(cluster)?;
    let backed_up = process_tree::measure(&daemons, back_up)?;
    let command = format!("volume move data {} -n {namespace}", moves::other_node(&place));
    let moved = process_tree::measure(&daemons, || drop(cluster.run_ok(&command)))?;

    let _ = cluster.run_ok(&format!("delete namespace {namespace}"));
    fs::remove_dir_all(target.join("namespaces").join(namespace))?;
    Ok(([moved, backed_up], plain))
}

/// Copies a volume with rsync, as a move does, and then backs up the copy with restic.
fn run_plain(cluster: &DevCluster, volume: &Path) -> Result<Operations, BoxError> {
    let copy = cluster.data_dir("n1").with_file_name("copy");
    data::restic(cluster, &["init"], None);
    let copied = process_tree::measure(&[], || data::rsync(volume, &copy))?;
    let saved = process_tree::measure(&[], || data::restic(cluster, &["backup"], Some(&copy)))?;
    fs::remove_dir_all(copy)?;
    fs::remove_dir_all(cluster.directory().join("plain"))?;
    Ok([copied, copied.followed_by(saved)])
}

fn fill(volume: &Path, files: u32) -> io::Result<()> {
    for directory in 0..DIRECTORIES {
        fs::create_dir(volume.join(directory.to_string()))?;
    }
    let mut random = BufReader::new(File::open("/dev/urandom")?);
    let mut contents = [0_u8; FILE_BYTES];
    for number in 0..files {
        random.read_exact(&mut contents)?;
        fs::write(volume.join(format!("{}/{number}", number % DIRECTORIES)), contents.as_slice())?;
    }
    Ok(())
}
