//! A pod's downtime in a move, against stopping it, copying its volume and starting it again.
//!
//! The reference copies with rsync directly between the hosts' disks, without a network or encryption.

use std::{fs, path::Path, process::Command, time::Duration};

use quorate_bench::measure::{
    report::{Report, Target},
    run_order,
};
use quorate_tests::{
    e2e::{
        cluster::{DevCluster, WAIT_TIMEOUT},
        wait::{ensure, sleep_for, wait_for},
    },
    error::BoxError,
};

use crate::data::{self, Cost, Costs, Place, Shape};

/// The pod notes its start and its stop by the machine's uptime, which all hosts share.
const SCRIPT: &str = "read now rest </proc/uptime; echo $now >/data/started; \
    trap 'read now rest </proc/uptime; echo $now >/data/stopped; exit 0' TERM; sleep 99999 & wait";

pub(crate) fn compare(cluster: &DevCluster, pairs: u32, report: &mut Report) -> Result<(), BoxError> {
    for (namespace, shape) in [("small", Shape::SMALL_FILES), ("large", Shape::LARGE_FILES)] {
        data::deploy(cluster, namespace, &["data".to_owned()], SCRIPT);
        shape.fill(&data::locate(cluster, namespace)?.directory)?;
        let mut costs = Costs::default();
        for pair in 0..pairs {
            let mut results = [Cost::default(); 2];
            for side in run_order(pair) {
                let place = data::locate(cluster, namespace)?;
                let cost = data::measure(|| match side {
                    0 => move_volume(cluster, namespace, &place, shape),
                    _ => stop_copy_start(cluster, namespace, &place),
                })?;
                results[side] = Cost { time: downtime(&data::locate(cluster, namespace)?.directory), ..cost };
            }
            costs.push(results);
        }
        let part = format!("move of 2 GiB in {}", shape.name);
        report.add(&part, "downtime, s", &costs.time, Target::AtMost(0.2));
        report.add(&part, "CPU, s", &costs.cpu, Target::None);
        let _ = cluster.run_ok(&format!("delete namespace {namespace}"));
    }
    Ok(())
}

pub(crate) fn other_node(place: &Place) -> &'static str {
    if place.node == "n1" { "n2" } else { "n1" }
}

/// Moves the volume, and changes 1% of it every second until its pod is about to stop.
fn move_volume(cluster: &DevCluster, namespace: &str, place: &Place, shape: Shape) -> Result<(), BoxError> {
    let _ = cluster.run_ok(&format!("volume move data {} -n {namespace} --no-wait", other_node(place)));
    loop {
        let operations = cluster.json(&format!("volume operations -n {namespace}"))?;
        let operation = operations.as_array().and_then(|all| all.last()).ok_or("no operation")?;
        match operation["phase"].as_str() {
            Some("Pending" | "Copying") => shape.change(&place.directory)?,
            Some("Succeeded") => return Ok(()),
            Some("Failed") => return Err(format!("the move failed: {operation}").into()),
            _ => {}
        }
        sleep_for(Duration::from_secs(1));
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
fn stop_copy_start(cluster: &DevCluster, namespace: &str, place: &Place) -> Result<(), BoxError> {
    let copy = cluster.data_dir(other_node(place)).with_file_name("copy");
    let _ = cluster.run_ok(&format!("scale deployment/app --replicas 0 -n {namespace}"));
    let _ = cluster.run_ok(&format!("delete pod -l app=app -n {namespace} --ignore-not-found"));
    data::run(Command::new("rsync").args(["-aHAXS", "--numeric-ids"]).arg(&place.directory).arg(&copy));
    data::run(Command::new("sync").arg("--file-system").arg(&copy));
    let _ = cluster.run_ok(&format!("scale deployment/app --replicas 1 -n {namespace}"));
    data::wait_for_pod(cluster, namespace);
    Ok(fs::remove_dir_all(copy)?)
}

/// Returns the seconds between the last pod's stop and its successor's start.
fn downtime(volume: &Path) -> f64 {
    let read = |name: &str| {
        let text = fs::read_to_string(volume.join(name)).map_err(|error| error.to_string())?;
        text.trim().parse::<f64>().map_err(|error| error.to_string())
    };
    wait_for("the next pod to start", WAIT_TIMEOUT, || {
        let downtime = read("started")? - read("stopped")?;
        ensure(downtime > 0.0, "it has not").map(|()| downtime)
    })
}
