//! `/metrics`: the metrics of the daemon's subsystems and of its process.

use std::io;

use procfs::{
    ProcResult,
    process::{LimitValue, Process},
};
use quorate_agent::MeasuredVolume;
use quorate_objects::{kinds::APISERVICES, node_fault::NodeFault, snapshot::Snapshot};
use quorate_proto::clock::Timestamp;
use quorate_raft::Store;
use quorate_state::local_node::LocalNode;
use quorate_task::TaskRegistry;

use super::{
    backups, credentials,
    exposition::{Exposition, labels},
    leader, replication, tasks, volumes,
};

/// Collects the metrics. Blocks while it reads `/proc` and lists the store's files.
/// Manual: metrics/daemon; rows: metrics
pub(super) fn collect(
    local: &LocalNode,
    store: Option<&Store>,
    snapshot: &Snapshot,
    task_registry: &TaskRegistry,
    measured: &[MeasuredVolume],
    wall: Timestamp,
) -> io::Result<Exposition> {
    let mut metrics = Exposition::default();
    if let Some(store) = store {
        store.register_metrics(&mut metrics.0)?;
    }
    quorate_apiserver::register_metrics(&mut metrics.0);
    quorate_agent::register_metrics(&mut metrics.0);
    quorate_dns::register_metrics(&mut metrics.0);
    quorate_network::register_metrics(&mut metrics.0);
    quorate_ingress::register_metrics(&mut metrics.0);
    leader::register(&mut metrics.0);
    let task_health = task_registry.list();
    tasks::add(&mut metrics, &task_health);
    credentials::add(&mut metrics, &task_health, wall);
    volumes::add(&mut metrics, measured);
    backups::add(&mut metrics, snapshot, local.node);
    replication::add(&mut metrics, snapshot, &local.name);
    add_kubernetes(&mut metrics, snapshot);
    metrics.add("quorate_build_info", "The daemon's version", [(labels([("version", local.version)]), 1.0)]);
    metrics.add("kubelet_node_name", "The node's name", [(labels([("node", &local.name)]), 1.0)]);
    let pods = snapshot.pods_on_node(&local.name).count();
    metrics.add_one("kubelet_desired_pods", "Pods that are bound to this node", pods as f64);
    let ready = snapshot.nodes().filter(|node| node.object.as_node().is_ready()).count();
    let nodes = [("true", ready), ("false", snapshot.nodes().count() - ready)];
    let nodes = nodes.map(|(ready, count)| (labels([("ready", ready)]), count as f64));
    metrics.add("quorate_nodes", "The cluster's nodes, as this node sees them", nodes);
    let faults = NodeFault::ALL.map(|fault| {
        let count = snapshot.nodes().filter(|node| fault.message(&node.object).is_some()).count();
        (labels([("condition", fault.condition_type())]), count as f64)
    });
    metrics.add("quorate_faulty_nodes", "The nodes that report a fault, as this node sees them", faults);
    add_process(&mut metrics).map_err(io::Error::other)?;
    Ok(metrics)
}

/// Adds the version of the Kubernetes API, and the state of the aggregated APIs.
/// Manual: metrics/daemon; rows: metrics
fn add_kubernetes(metrics: &mut Exposition, snapshot: &Snapshot) {
    let version = quorate_apiserver::rest::version("");
    let fields = [("major", "major"), ("minor", "minor"), ("git_version", "gitVersion"), ("platform", "platform")];
    let build = labels(fields.map(|(label, field)| (label, version[field].as_str().unwrap_or_default())));
    metrics.add("kubernetes_build_info", "The version of the Kubernetes API", [(build, 1.0)]);
    let services = snapshot.list(&APISERVICES).map(|service| {
        let is_unavailable = !service.object.is_true("Available");
        (labels([("name", service.object.name())]), f64::from(is_unavailable))
    });
    metrics.add("aggregator_unavailable_apiservice", "Whether an APIService is unavailable", services);
}

/// Manual: metrics/daemon; rows: metrics
fn add_process(metrics: &mut Exposition) -> ProcResult<()> {
    let process = Process::myself()?;
    let stat = process.stat()?;
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    let started = procfs::boot_time_secs()? as f64 + seconds(stat.starttime);
    let max_files = match process.limits()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => limit as f64,
        LimitValue::Unlimited => f64::INFINITY,
    };
    for (name, help, value) in [
        ("process_cpu_seconds_total", "User and system CPU time", seconds(stat.utime + stat.stime)),
        ("process_resident_memory_bytes", "Resident memory", (stat.rss * procfs::page_size()) as f64),
        ("process_virtual_memory_bytes", "Virtual memory", stat.vsize as f64),
        ("process_open_fds", "Open file descriptors", process.fd_count()? as f64),
        ("process_max_fds", "Limit of open file descriptors", max_files),
        ("process_threads", "Threads", stat.num_threads as f64),
        ("process_start_time_seconds", "Unix time at which the process started", started),
    ] {
        metrics.add_one(name, help, value);
    }
    Ok(())
}
