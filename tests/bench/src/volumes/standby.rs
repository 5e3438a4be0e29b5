//! A standby of PostgreSQL with 1.2 GiB and ten commits a second, against rounds with plain rsync.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_bench::measure::{
    machine,
    report::{Pairs, Report, Target},
};
use quorate_tests::{
    e2e::{
        cluster::DevCluster,
        images,
        wait::{ensure, wait_for},
    },
    error::BoxError,
};

use crate::{data, freeze::frozen_seconds};

/// The log filter with which a daemon reports the freeze of each round.
pub(crate) const LOG_FILTER: &str = "info,openraft=warn,hickory_server=warn,quorate_operations::standby=debug";

const PROJECT: &str = "
name: pg
services:
  db:
    image: guestbook/postgres:1
    command: sh -ec 'initdb --auth=trust; echo host all all all trust >>$$PGDATA/pg_hba.conf; exec postgres -h \"*\" -k /tmp
      -c jit=off -c checkpoint_timeout=30s -c max_wal_size=160MB'
    stop_signal: SIGINT
    volumes: ['data:/var/lib/postgresql/data']
    healthcheck: {test: [CMD, pg_isready, -h, /tmp], interval: 1s, start_period: 60s}
  client:
    image: guestbook/postgres:1
    command: sh -c 'while :; do pgbench -n -N -R 10 -T 9999; sleep 1; done'
    environment: {PGHOST: db}
    stop_grace_period: 1s
    depends_on: {db: {condition: service_healthy}}
volumes: {data: }
";

const NAMESPACE: &str = "pg";
const TIMEOUT: Duration = Duration::from_mins(10);
const PGBENCH_SECONDS: u32 = 30;

/// Runs its arguments from the third on, while the daemon `$1` reads the disk of the directory `$2` at 100 MB/s, and the
/// large files in that directory are kept out of the page cache.
const ON_SLOW_DISK: &str = r#"
daemon=$1 directory=$2 disk=$(stat -c %Hd:%Ld "$2") root=/sys/fs/cgroup
if [ -d $root/blkio ]; then
  root=$root/blkio origin=$(grep blkio: /proc/$daemon/cgroup) file=blkio.throttle.read_bps_device limit=100000000
else
  echo +io >$root/cgroup.subtree_control; origin=$(grep ^0:: /proc/$daemon/cgroup) file=io.max limit=rbps=100000000
fi
mkdir $root/slow-$daemon
while sleep 0.5; do find "$directory" -type f -size +20M -exec dd if={} iflag=nocache count=0 status=none \; || true; done 2>/dev/null &
trap 'kill $!; for pid in $(cat $root/slow-$daemon/cgroup.procs); do echo $pid >$root${origin##*:}/cgroup.procs; done; rmdir $root/slow-$daemon' EXIT
echo "$disk $limit" >$root/slow-$daemon/$file
echo $daemon >$root/slow-$daemon/cgroup.procs
"${@:3}"
"#;

struct Database<'a> {
    cluster: &'a DevCluster,
    node: String,
    volume: PathBuf,
}

pub(crate) fn compare(cluster: &DevCluster, pairs: u32, report: &mut Report) -> Result<(), BoxError> {
    let archive = images::guestbook_with(cluster.directory(), &["pgbench"]);
    let _ = cluster.run_ok(&format!("dev load {}", archive.display()));
    deploy(cluster, false)?;
    exec(cluster, "pgbench -i -q -s 80");
    let place = data::locate(cluster, NAMESPACE)?;
    let database = Database { cluster, node: place.node, volume: place.directory };
    let part = "standby of PostgreSQL";

    let (mut backup, mut freeze, mut read) = (Pairs::default(), Pairs::default(), Pairs::default());
    data::set_target(cluster)?;
    backup.push(database.slow_backup()?, f64::NAN);
    deploy(cluster, true)?;
    database.rounds(3)?;
    let copy = cluster.data_dir(&database.node).with_file_name("copy");
    data::rsync(&database.volume, &copy);
    for _ in 0..pairs {
        let before = read_bytes(&database.processes()?)?;
        let millis = database.rounds(3)?;
        let ours = (read_bytes(&database.processes()?)? - before) / 3.0;
        let (seconds, bytes) = rsync_round(&database.volume, &copy)?;
        freeze.push(millis, seconds * 1000.0);
        read.push(ours / 1e6, bytes / 1e6);
    }
    fs::remove_dir_all(&copy)?;
    report.add(part, "freeze of a round, ms", &freeze, Target::OursAtMost(20.0));
    report.add(part, "read in a round, MB", &read, Target::OursAtMost(30.0));
    report.add(part, "backup's freeze, slow disk, s", &backup, Target::OursAtMost(1.0));
    database.add_memory("memory of both processes, MiB", report)?;

    let files = database.volume.join("files");
    for number in 0..100_000 {
        let directory = files.join((number / 1000).to_string());
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(number.to_string()), number.to_string())?;
    }
    // The files count as busy for some rounds.
    database.rounds(6)?;
    let mut beside = Pairs::default();
    beside.push(database.rounds(3 * usize::try_from(pairs)?)?, f64::NAN);
    report.add(part, "freeze beside 100,000 files, ms", &beside, Target::OursAtMost(50.0));
    database.add_memory("the same beside them, MiB", report)?;
    fs::remove_dir_all(files)?;

    let (mut rate, mut latency) = (Pairs::default(), Pairs::default());
    for _ in 0..pairs {
        deploy(cluster, true)?;
        database.rounds(2)?;
        let with = pgbench(cluster)?;
        deploy(cluster, false)?;
        let without = pgbench(cluster)?;
        rate.push(with.rate, without.rate);
        latency.push(with.p99_millis, without.p99_millis);
    }
    report.add("pgbench with and without it", "transactions/s", &rate, Target::None);
    report.add("pgbench with and without it", "p99, ms", &latency, Target::None);
    let _ = cluster.run_ok(&format!("delete namespace {NAMESPACE}"));
    Ok(())
}

fn deploy(cluster: &DevCluster, has_standby: bool) -> Result<(), BoxError> {
    fs::write(cluster.directory().join("compose.yaml"), format!("{PROJECT}x-quorate: {{standby: {has_standby}}}"))?;
    let _ = cluster.run_ok("compose up");
    Ok(())
}

fn exec(cluster: &DevCluster, script: &str) -> String {
    cluster.run_with_stdin("compose exec -T client sh -e", script).expect_success()
}

struct Throughput {
    rate: f64,
    p99_millis: f64,
}

fn pgbench(cluster: &DevCluster) -> Result<Throughput, BoxError> {
    let script = format!(
        "cd /tmp; pgbench -n -c 4 -l -T {PGBENCH_SECONDS} >/dev/null; cat pgbench_log*; busybox rm pgbench_log*"
    );
    let log = exec(cluster, &script);
    let mut micros: Vec<u32> = log.lines().filter_map(|line| line.split(' ').nth(2)?.parse().ok()).collect();
    micros.sort_unstable();
    let p99 = micros.get(micros.len() * 99 / 100).ok_or("pgbench has logged nothing")?;
    Ok(Throughput { rate: micros.len() as f64 / f64::from(PGBENCH_SECONDS), p99_millis: f64::from(*p99) / 1000.0 })
}

/// Returns the seconds and the bytes that rsync takes to bring a copy up to date. The pods would be frozen meanwhile.
#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
fn rsync_round(volume: &Path, copy: &Path) -> Result<(f64, f64), BoxError> {
    // The counter of a process includes those of its children that have ended.
    let own = [std::process::id()];
    let before = read_bytes(&own)?;
    let cost = data::measure(|| {
        let mut rsync = Command::new("rsync");
        // It reports files that vanish, because nothing is frozen here.
        rsync.args(["-aq", "--inplace", "--no-whole-file", "--delete"]).arg(volume.join("")).arg(copy).status()?;
        Ok(())
    })?;
    Ok((cost.time, read_bytes(&own)? - before))
}

fn read_bytes(pids: &[u32]) -> Result<f64, BoxError> {
    let mut bytes = 0.0;
    for pid in pids {
        let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
        bytes += counters.lines().find_map(|line| line.strip_prefix("rchar: ")).ok_or("no rchar")?.parse::<f64>()?;
    }
    Ok(bytes)
}

impl Database<'_> {
    /// Returns the freezes of the committed rounds so far, in milliseconds.
    fn freezes(&self) -> Result<Vec<f64>, BoxError> {
        let log = fs::read_to_string(self.cluster.data_dir(&self.node).with_file_name("daemon.log"))?;
        let micros = log.lines().filter_map(|line| line.split("frozen_micros=").nth(1)?.split(' ').next());
        Ok(micros.filter_map(|micros| micros.parse::<f64>().ok()).map(|micros| micros / 1000.0).collect())
    }

    /// Waits for some more rounds, and returns their median freeze.
    fn rounds(&self, count: usize) -> Result<f64, BoxError> {
        let before = self.freezes()?.len();
        Ok(Pairs::median(wait_for("rounds", TIMEOUT, || {
            let freezes = self.freezes().map_err(|error| error.to_string())?.split_off(before);
            ensure(freezes.len() >= count, format!("{freezes:?}")).map(|()| freezes)
        })))
    }

    /// Returns the processes that read the volume and keep the copy.
    fn processes(&self) -> Result<Vec<u32>, BoxError> {
        let pids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
        let command = |pid: &u32| fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        Ok(pids.filter(|pid| command(pid).contains("\0standby-files\0")).collect())
    }

    fn add_memory(&self, metric: &str, report: &mut Report) -> Result<(), BoxError> {
        let mut memory = Pairs::default();
        memory.push(machine::resident(&self.processes()?)? as f64 / f64::from(1 << 20), f64::NAN);
        report.add("standby of PostgreSQL", metric, &memory, Target::None);
        Ok(())
    }

    /// Returns the seconds for which a backup freezes the database on a slow disk with a cold cache.
    #[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
    fn slow_backup(&self) -> Result<f64, BoxError> {
        let backup = self.cluster.command(&format!("volume backup data -n {NAMESPACE}"));
        let mut bash = self.cluster.isolate(Command::new("bash"));
        bash.args(["-ec", ON_SLOW_DISK, "bash", &self.cluster.daemon_pid(&self.node).to_string()]);
        bash.arg(self.cluster.data_dir(&self.node).join("pods")).arg(backup.get_program()).args(backup.get_args());
        data::run(&mut bash);
        frozen_seconds(self.cluster, NAMESPACE)
    }
}
