//! The loops that keep the node's CSINode and `volumesInUse` up to date.
//!
//! Each compares what it wants with the snapshot, and reports until the two agree. A node whose
//! objects are current sends nothing, and neither does one whose drivers the cluster has refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use quorate_objects::{
    kinds::{CSIDRIVERS, CSINODES, NODES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Instant,
    kv::txn::{Document, Revision},
    limits::backoff::Backoff,
    rpc::{StatusUpdate, storage::CsiDriverReport},
};
use quorate_runtime::Role;
use serde_json::Value;

use super::{
    context::{Changes, Context},
    in_use::{self, Report},
    state::{INITIAL_RETRY_DELAY, MAX_RETRY_DELAY, State},
};

/// How often the containers are listed while an entry in `volumesInUse` stays only for their sake.
const CONTAINER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long after the daemon's start a driver stays in the CSINode without having registered again.
const REGISTRATION_GRACE: Duration = Duration::from_secs(60);

/// Sends the reports of one loop. It repeats an unchanged report only after a growing delay, because
/// the snapshot needs time to show its effect.
struct Sender {
    activity: &'static str,
    last: Option<StatusUpdate>,
    repeat_at: Instant,
    backoff: Backoff,
}

impl Sender {
    fn new(activity: &'static str) -> Self {
        let backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
        Self { activity, last: None, repeat_at: Instant::default(), backoff }
    }

    /// Returns whether the report was sent and accepted.
    async fn send(&mut self, context: &Context, update: StatusUpdate) -> bool {
        if self.last.as_ref() != Some(&update) {
            self.backoff.reset();
        } else if context.clock.now() < self.repeat_at {
            return false;
        }
        self.last = Some(update.clone());
        let sent = context.report(update).await;
        context.set_health(self.activity, sent.as_ref().err());
        self.repeat_at = context.clock.now() + self.backoff.next_delay();
        sent.is_ok()
    }

    /// Notes that there is nothing to report.
    fn settle(&mut self, context: &Context) {
        if self.last.take().is_some() {
            context.set_health(self.activity, None);
        }
    }

    /// Returns the time at which to compare again, if a report is outstanding.
    fn deadline(&self) -> Option<Instant> {
        self.last.as_ref().map(|_| self.repeat_at)
    }
}

/// Reports the volumes in use. Never returns.
pub(super) async fn report_volumes_in_use(context: &Context) {
    let mut changes = Changes::new(context);
    let mut sender = Sender::new("volumesInUse");
    loop {
        let snapshot = changes.start_pass();
        let mut report = None;
        let mut recheck_at = None;
        if let Some(node) = snapshot.find(&NODES, None, &context.node) {
            let mut entries = in_use::needed_entries(&context.state.borrow(), &node.object);
            let kept = entries_of_containers(context, &snapshot, &node.object, &entries).await;
            if !kept.is_empty() {
                recheck_at = Some(context.clock.now() + CONTAINER_CHECK_INTERVAL);
            }
            entries.extend(kept);
            report = in_use::next_report(&context.state.borrow(), &node.object, entries);
        }
        if let Some(report) = report {
            let update = StatusUpdate::Node { status: Document(Bytes::from(report.to_patch().to_string())) };
            if sender.send(context, update).await
                && let Report::Add(listed) = &report
            {
                context.state.send_modify(|state| in_use::acknowledge(state, listed));
            }
        } else {
            sender.settle(context);
        }
        changes.wait(sender.deadline().into_iter().chain(recheck_at).min()).await;
    }
}

/// Returns the stored entries that are not `needed`, but whose volumes a container may still use.
/// Containers outlive the daemon, and so they may outlive its records.
async fn entries_of_containers(
    context: &Context,
    snapshot: &Snapshot,
    node: &Object,
    needed: &BTreeSet<String>,
) -> Vec<String> {
    let mut entries: Vec<String> = in_use::stored_entries(node).into_iter().map(str::to_owned).collect();
    entries.retain(|key| !needed.contains(key));
    if entries.is_empty() {
        return entries;
    }
    // An outage of the runtime has a condition of its own, and its containers may keep running.
    let Ok(containers) = context.runtime.list().await else { return entries };
    let mut pods = BTreeSet::new();
    for container in &containers {
        if container.node == context.node && container.role != Role::Sandbox && container.is_running() {
            pods.insert(&container.pod);
        }
    }
    entries.retain(|key| pods.iter().any(|pod| in_use::may_use(snapshot, pod, key)));
    entries
}

/// A list of drivers, with the revisions of the objects that decide what becomes of it. The API server
/// leaves out the drivers that it refuses, and would do so again until one of these objects changes.
#[derive(PartialEq, Eq)]
struct DriversReport {
    drivers: Vec<CsiDriverReport>,
    revisions: Vec<Option<Revision>>,
}

impl DriversReport {
    fn new(drivers: Vec<CsiDriverReport>, snapshot: &Snapshot, node: &str) -> Self {
        let mut objects = vec![snapshot.find(&NODES, None, node), snapshot.find(&CSINODES, None, node)];
        objects.extend(drivers.iter().map(|driver| snapshot.find(&CSIDRIVERS, None, &driver.name)));
        let revisions = objects.into_iter().map(|found| found.map(|stored| stored.modified)).collect();
        Self { drivers, revisions }
    }
}

/// Reports the registered drivers. Never returns.
pub(super) async fn report_drivers(context: &Context) {
    let mut changes = Changes::new(context);
    let mut sender = Sender::new("CSINode");
    let mut delivered = None;
    let grace_end = context.clock.now() + REGISTRATION_GRACE;
    loop {
        let snapshot = changes.start_pass();
        let is_starting = context.clock.now() < grace_end;
        let drivers = next_drivers_report(&context.state.borrow(), &snapshot, &context.node, is_starting);
        let report = drivers.map(|drivers| DriversReport::new(drivers, &snapshot, &context.node));
        if let Some(report) = report.filter(|report| delivered.as_ref() != Some(report)) {
            let update = StatusUpdate::CsiDrivers { drivers: report.drivers.clone() };
            if sender.send(context, update).await {
                delivered = Some(report);
            }
        } else {
            sender.settle(context);
        }
        let deadline = sender.deadline().into_iter().chain(is_starting.then_some(grace_end)).min();
        changes.wait(deadline).await;
    }
}

/// Returns the drivers to report, or `None` if no report is needed.
fn next_drivers_report(
    state: &State,
    snapshot: &Snapshot,
    node: &str,
    is_starting: bool,
) -> Option<Vec<CsiDriverReport>> {
    let own = &snapshot.find(&NODES, None, node)?.object;
    let stored = snapshot.find(&CSINODES, None, node).map(|csi_node| stored_drivers(&csi_node.object, own));
    let mut drivers = BTreeMap::new();
    if is_starting {
        // The drivers have kept running while the daemon restarted, and are about to register.
        drivers = stored.clone().unwrap_or_default();
        drivers.retain(|name, _| !state.deregistered.contains(name));
    }
    for (name, driver) in state.drivers.iter().filter(|(_, driver)| !driver.is_built_in()) {
        drivers.insert(name.clone(), driver.report.clone());
    }
    if stored.as_ref() == Some(&drivers) {
        return None;
    }
    Some(drivers.into_values().collect())
}

/// Returns the reports that a CSINode and the labels of its Node reflect, by driver.
fn stored_drivers(csi_node: &Object, node: &Object) -> BTreeMap<String, CsiDriverReport> {
    let mut drivers = BTreeMap::new();
    for driver in csi_node.items(&["spec", "drivers"]) {
        let keys = driver["topologyKeys"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let report = CsiDriverReport {
            name: driver["name"].as_str().unwrap_or_default().to_owned(),
            node_id: driver["nodeID"].as_str().unwrap_or_default().to_owned(),
            topology: keys.filter_map(|key| Some((key.to_owned(), node.label(key)?.to_owned()))).collect(),
            max_volumes: driver["allocatable"]["count"].as_u64().and_then(|count| u32::try_from(count).ok()),
        };
        drivers.insert(report.name.clone(), report);
    }
    drivers
}
