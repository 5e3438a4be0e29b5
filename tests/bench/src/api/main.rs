//! API benchmark: Quorate beside kube-apiserver with etcd, in alternating pairs of runs.
//!
//! `make bench-api` runs it. `docs/benchmarks.md` describes the method.

use std::{path::PathBuf, process::ExitCode, time::Duration};

mod client;
mod load;
mod servers;

use quorate_bench::{
    manifests::{self, REPLICAS},
    measure::{
        machine,
        parts::PartSelection,
        report::{Pairs, Report, Target},
        run_order,
    },
};
use quorate_tests::{error::BoxError, program, progress::print_progress};
use tokio::time::sleep;

use self::{
    load::{Measurement, config_maps},
    servers::Server,
};

const USAGE: &str = "usage: bench-api [--only NAME,NAME] [--directory DIR]\n\n  --only         some of idle, pods, watches, creates, reads, deletes\n  --directory    data directory of the servers";

const PARTS: &[&str] = &["idle", "pods", "watches", "creates", "reads", "deletes"];
const PAIRS: u32 = 3;
const CLIENTS: usize = 64;
const LISTED_OBJECTS: usize = 10_000;
const DELETED_OBJECTS: usize = 3000;
const PODS: usize = 10_000;
const HELD_WATCHES: usize = 10_000;

/// Time for the servers to release the memory of finished work. Quorate's cache needs 30 s.
const SETTLE_TIME: Duration = Duration::from_secs(60);

const MIB: f64 = 1024.0 * 1024.0;

/// Command-line options.
struct Options {
    parts: PartSelection,
    directory: PathBuf,
}

/// Quorate and Kubernetes, in this order, and the results so far.
struct Bench {
    servers: [Server; 2],
    report: Report,
}

/// The headline figure of a measurement.
#[derive(Clone, Copy)]
enum Figure {
    /// Operations per second, with the lowest ratio that meets the target.
    Rate(f64),
    /// Milliseconds per operation, with the highest ratio that meets the target.
    Time(f64),
}

fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options { parts: PartSelection::new(PARTS), directory: PathBuf::from("/var/tmp") };
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(|| format!("`{word}` needs a value"))?;
        match word.as_str() {
            "--only" => options.parts.select(&value)?,
            "--directory" => options.directory = value.into(),
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(options)
}

fn main() -> ExitCode {
    program::run(parse_options(std::env::args().skip(1)), USAGE, "the benchmark", async |options| {
        Box::pin(run(options)).await.map(|()| true)
    })
}

async fn run(options: &Options) -> Result<(), BoxError> {
    let directory = tempfile::Builder::new().prefix("bench-api-").tempdir_in(&options.directory)?;
    let ours = Server::start_quorate(&directory.path().join("quorate")).await?;
    let peer = Server::start_kubernetes(&directory.path().join("kubernetes")).await?;
    let mut bench = Bench { servers: [ours, peer], report: Report::against("kubernetes") };
    for part in options.parts.selected() {
        if part != "idle" {
            // From here on, Kubernetes only answers requests. Quorate's controllers keep running.
            bench.servers[1].programs.truncate(1);
        }
        match part {
            "idle" => bench.idle().await?,
            "pods" => bench.pods().await?,
            "watches" => bench.watches().await?,
            "creates" => bench.creates().await?,
            "reads" => bench.reads().await?,
            _ => bench.deletes().await?,
        }
        print_progress(&bench.report.end_part());
    }
    Ok(())
}

impl Bench {
    /// Compares the largest Quorate node with one machine's share of the Kubernetes control plane.
    async fn idle(&mut self) -> Result<(), BoxError> {
        sleep(SETTLE_TIME).await;
        let mut memory = [0.0; 2];
        for (server, memory) in self.servers.iter().zip(&mut memory) {
            let programs = server.programs.iter().map(|program| machine::resident(&[program.id()]));
            *memory = (programs.sum::<Result<u64, _>>()? + machine::resident(&server.store.pids())?) as f64 / MIB;
        }
        self.add("idle", "memory, MiB", memory, Target::OursAtMost(40.0));
        Ok(())
    }

    /// Measures the growth of Quorate's nodes for pods that fit on no node, with their workloads and events.
    async fn pods(&mut self) -> Result<(), BoxError> {
        let ours = &self.servers[0];
        let memory = || ours.pids().into_iter().map(|pid| machine::resident(&[pid])).collect::<Result<Vec<_>, _>>();
        let (before, path) = (memory()?, "/apis/apps/v1/namespaces/default/deployments");
        let deployment = |number| {
            let manifest = manifests::deployment(&format!("d{number}"), false);
            (path.to_owned(), String::from_utf8_lossy(&manifest.0).into_owned())
        };
        load::requests(ours, (8, PODS / REPLICAS), "POST", deployment).await?;
        sleep(SETTLE_TIME + SETTLE_TIME / 2).await;
        let listed = ours.connect(0).await?.call("GET", "/api/v1/pods?limit=1", String::new()).await?;
        if serde_json::from_slice::<serde_json::Value>(&listed)?["metadata"]["remainingItemCount"] != PODS - 1 {
            return Err("the controllers did not create all pods in time".into());
        }
        let (after, leader) = (memory()?, ours.store.wait_until_ready().await?);
        ours.connect(0).await?.call("DELETE", path, String::new()).await?;
        for (role, node) in [("leader", leader), ("follower", (leader + 1) % 3)] {
            let growth = after[node].saturating_sub(before[node]) as f64 / 1024.0 / PODS as f64;
            self.add("pods", &format!("KiB per pod, {role}"), [growth, f64::NAN], Target::OursAtMost(15.0));
        }
        sleep(SETTLE_TIME).await;
        Ok(())
    }

    async fn watches(&mut self) -> Result<(), BoxError> {
        self.fill("watched", 1000).await?;
        let growth = load::hold_watches(&self.servers[0], "watched", HELD_WATCHES).await? as f64 / 1024.0;
        self.add(
            "10,000 watchers",
            "KiB per watcher",
            [growth / HELD_WATCHES as f64, f64::NAN],
            Target::OursAtMost(20.0),
        );
        let fan_out = async |server: &Server, _| load::fan_out(server, "watched", 500).await;
        self.compare("change to 500 watchers", Figure::Time(0.5), fan_out).await
    }

    async fn creates(&mut self) -> Result<(), BoxError> {
        for (clients, count, target) in [(1, 500, 3.0), (CLIENTS, 4000, 8.0)] {
            let create = async |server: &Server, pair| {
                load::create(server, &format!("created-{clients}-{pair}"), (clients, count)).await
            };
            self.compare(&format!("creates, {clients} clients"), Figure::Rate(target), create).await?;
        }
        Ok(())
    }

    async fn reads(&mut self) -> Result<(), BoxError> {
        self.fill("listed", LISTED_OBJECTS).await?;
        let path = config_maps("listed");
        let get = async |server: &Server, _| {
            let object = |number| (format!("{path}/c{number}"), String::new());
            load::requests(server, (CLIENTS, LISTED_OBJECTS), "GET", object).await
        };
        self.compare("gets, 64 clients", Figure::Rate(12.0), get).await?;
        for (name, query, count, target) in [
            ("list of 10,000", "", 5, 0.2),
            ("list with limit=500", "limit=500", 50, 0.5),
            ("list by name", "fieldSelector=metadata.name%3Dc7", 200, 0.5),
            ("list by label", "labelSelector=group%3D0", 200, 0.5),
        ] {
            let list = async |server: &Server, _| {
                load::requests(server, (1, count), "GET", |_| (format!("{path}?{query}"), String::new())).await
            };
            self.compare(name, Figure::Time(target), list).await?;
        }
        Ok(())
    }

    async fn deletes(&mut self) -> Result<(), BoxError> {
        let delete = async |server: &Server, pair| {
            let namespace = format!("deleted-{pair}");
            load::create(server, &namespace, (CLIENTS, DELETED_OBJECTS)).await?;
            load::requests(server, (1, 1), "DELETE", |_| (config_maps(&namespace), String::new())).await
        };
        self.compare("delete a collection of 3,000", Figure::Time(0.25), delete).await
    }

    async fn fill(&self, namespace: &str, count: usize) -> Result<(), BoxError> {
        for server in &self.servers {
            load::create(server, namespace, (CLIENTS, count)).await?;
        }
        Ok(())
    }

    /// Runs a load on both servers in alternating pairs, and reports its figure and its CPU time.
    async fn compare(
        &mut self,
        name: &str,
        figure: Figure,
        load: impl AsyncFn(&Server, u32) -> Result<Measurement, BoxError>,
    ) -> Result<(), BoxError> {
        let (mut figures, mut cpu_times) = (Pairs::default(), Pairs::default());
        for pair in 0..PAIRS {
            let mut results = [(0.0, 0.0); 2];
            for side in run_order(pair) {
                let Measurement { operations, elapsed, cpu } = load(&self.servers[side], pair).await?;
                let [seconds, cpu] = [elapsed, cpu].map(|total| total.as_secs_f64() / operations as f64);
                results[side] = (if let Figure::Rate(_) = figure { 1.0 / seconds } else { seconds * 1e3 }, cpu * 1e6);
            }
            figures.push(results[0].0, results[1].0);
            cpu_times.push(results[0].1, results[1].1);
        }
        match figure {
            Figure::Rate(ratio) => self.report.add(name, "per second", &figures, Target::AtLeast(ratio)),
            Figure::Time(ratio) => self.report.add(name, "ms", &figures, Target::AtMost(ratio)),
        }
        self.report.add(name, "CPU per operation, µs", &cpu_times, Target::None);
        Ok(())
    }

    fn add(&mut self, name: &str, metric: &str, [ours, peer]: [f64; 2], target: Target) {
        let mut pairs = Pairs::default();
        pairs.push(ours, peer);
        self.report.add(name, metric, &pairs, target);
    }
}
