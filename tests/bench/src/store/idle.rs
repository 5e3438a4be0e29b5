//! Idle resource usage, memory after many puts, and node startup time.
//!
//! A node counts as started once it serves a linearizable read.

use std::{path::Path, time::Duration};

use quorate_bench::measure::run_order;
use quorate_proto::{
    codec::cap,
    kv::key::USER_PREFIX,
    kv::{
        query::{Query, ReadConsistency},
        range::KeyRange,
    },
    rpc::{Request, Response, kv::KvRequest},
};
use quorate_tests::{
    error::BoxError,
    launch::{self, LaunchOptions},
    stores::{
        etcd, grpc,
        process::Process,
        quic, quorate,
        session::{Session, key},
    },
};
use tokio::{
    net::UnixStream,
    time::{Instant, sleep},
};

use crate::{
    cluster::{BUCKET, ClusterPair},
    load,
    machine::{process_usage, resident},
    plan::{BenchPlan, Load, Mix},
    print_progress,
    report::{Pairs, Report, Target},
};

/// Bytes per mebibyte.
const MEBIBYTE: f64 = (1 << 20) as f64;

/// Number of keys in the store when startup is timed.
const STARTUP_KEYS: u64 = 10_000;

/// Timeout for a node to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn idle(clusters: &ClusterPair, plan: &BenchPlan, report: &mut Report) -> Result<(), BoxError> {
    sleep(Duration::from_secs(3)).await;
    let [mut written, mut cpu, mut memory] = std::array::from_fn(|_| Pairs::default());
    let [ours, etcd] = clusters.sides().map(|cluster| cluster.pids());
    let before = [process_usage(&ours)?, process_usage(&etcd)?];
    sleep(plan.idle).await;
    let after = [process_usage(&ours)?, process_usage(&etcd)?];
    let minutes = plan.idle.as_secs_f64() / 60.0;
    let [bytes, busy] = [0, 1].map(|what| {
        [0, 1].map(|side| match what {
            0 => (after[side].written - before[side].written) as f64 / minutes,
            _ => (after[side].cpu - before[side].cpu).as_secs_f64() / plan.idle.as_secs_f64() * 100.0,
        })
    });
    written.push(bytes[0], bytes[1]);
    cpu.push(busy[0], busy[1]);
    memory.push(resident(&ours)? as f64 / MEBIBYTE, resident(&etcd)? as f64 / MEBIBYTE);
    report.add("idle", "bytes to disk in 60 s, all nodes", &written, Target::OursAtMost(0.0));
    report.add("idle", "CPU of all nodes, % of a core", &cpu, Target::None);
    report.add("idle", "largest resident memory, MiB", &memory, Target::OursAtMost(60.0));
    Ok(())
}

pub(crate) async fn memory(clusters: &ClusterPair, plan: &BenchPlan, report: &mut Report) -> Result<(), BoxError> {
    let load = Load { mix: Mix::Puts, connections: 64, clients: 512, value: 256 };
    let mut left = [0.0; 2];
    for (side, cluster) in clusters.sides().into_iter().enumerate() {
        let mut done = 0.0;
        while done < plan.puts as f64 {
            let trial = load::run_trial(cluster, &load, plan).await?;
            done += trial.rate * (plan.trial_duration + plan.warmup).as_secs_f64();
        }
        left[side] = resident(&cluster.pids())? as f64 / MEBIBYTE;
        print_progress(&format!("   {}  {:.0} MiB after {done:.0} puts", cluster.name(), left[side]));
    }
    let mut pairs = Pairs::default();
    pairs.push(left[0], left[1]);
    report.add(&format!("after {} puts", plan.puts), "largest resident memory, MiB", &pairs, Target::AtMost(0.7));
    Ok(())
}

/// Measures the time from exec to the first linearizable read, for a single node with 10,000 keys.
pub(crate) async fn start(directory: &Path, plan: &BenchPlan, report: &mut Report) -> Result<(), BoxError> {
    let mut nodes = [
        SingleNode::Ours { directory: directory.join("ours-alone"), port: launch::free_ports::<1>()?[0] },
        SingleNode::Etcd { directory: directory.join("etcd-alone"), ports: launch::free_ports()? },
    ];
    for side in &mut nodes {
        let (process, _) = side.start().await?;
        let session = side.session().await?;
        for number in 0..STARTUP_KEYS {
            session.put(&key(BUCKET, number), &[b'x'; 256]).await?;
        }
        stop(process).await?;
    }
    let mut pairs = Pairs::default();
    for run in 0..plan.starts {
        let mut took = [f64::NAN; 2];
        for side in run_order(run) {
            let (process, time) = nodes[side].start().await?;
            took[side] = time.as_secs_f64() * 1e3;
            stop(process).await?;
        }
        print_progress(&format!("   ours {:.0} ms, etcd {:.0} ms", took[0], took[1]));
        pairs.push(took[0], took[1]);
    }
    report.add("one node with 10,000 keys", "started → ready, ms", &pairs, Target::AtMost(0.7));
    Ok(())
}

async fn stop(mut process: Process) -> Result<(), BoxError> {
    process.terminate()?;
    process.wait().await.map(drop)
}

/// A single-node cluster.
enum SingleNode {
    Ours { directory: std::path::PathBuf, port: u16 },
    Etcd { directory: std::path::PathBuf, ports: [u16; 2] },
}

impl SingleNode {
    /// Starts the node and waits until it serves a read. Also returns the elapsed time.
    async fn start(&self) -> Result<(Process, Duration), BoxError> {
        let mut command = match self {
            Self::Ours { directory, port } => {
                std::fs::create_dir_all(directory)?;
                launch::daemon(directory, "n0", *port, &["up"], &LaunchOptions::default())?
            }
            Self::Etcd { directory, ports: [client, peer] } => {
                let mut command = etcd::single_member(directory, *client, *peer);
                command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
                command
            }
        };
        let started = Instant::now();
        let process = Process::start(&mut command)?;
        while self.read().await.is_err() {
            if started.elapsed() > START_TIMEOUT {
                return Err(format!("a node did not start within {} s", START_TIMEOUT.as_secs()).into());
            }
            sleep(Duration::from_millis(2)).await;
        }
        Ok((process, started.elapsed()))
    }

    /// Performs one read. Both stores are probed over a socket type that fails immediately if
    /// nothing is listening.
    async fn read(&self) -> Result<(), BoxError> {
        match self {
            Self::Ours { directory, .. } => {
                let mut socket = UnixStream::connect(directory.join("n0/api.sock")).await?;
                let query = Query::new(KeyRange::prefix(USER_PREFIX)?).limit(1);
                let request = Request::Store(KvRequest::Query { read: ReadConsistency::Linearizable, query });
                quorate_mesh::quic::frame::write(&mut socket, &request, cap::API).await?;
                match quorate_mesh::quic::frame::expect::<Response>(&mut socket, cap::API).await? {
                    Response::Store(_) => Ok(()),
                    other => Err(format!("{other:?}").into()),
                }
            }
            Self::Etcd { .. } => self.session().await?.get(&key(BUCKET, 0), false).await.map(drop),
        }
    }

    async fn session(&self) -> Result<Session, BoxError> {
        Ok(match self {
            Self::Ours { directory, port } => {
                let user = quorate::user(directory, "default")?;
                Session::Quorate(quic::Connection::open(&format!("127.0.0.1:{port}"), &user).await?.into())
            }
            Self::Etcd { ports: [client, _], .. } => {
                Session::Etcd(grpc::Connection::open(&format!("127.0.0.1:{client}")).await?)
            }
        })
    }
}
