//! The lag of the copies that this node keeps as a standby (pure).

use std::collections::BTreeMap;

use quorate_objects::snapshot::Snapshot;
use quorate_proto::rpc::volume::StandbyCopy;
use quorate_storage::standby::Standby;

use super::exposition::{Exposition, labels};

/// Adds one series for each claim of which the node has a whole copy. `copies` has them by the name of their record.
/// Manual: metrics/daemon; rows: metrics
pub(super) fn add(metrics: &mut Exposition, snapshot: &Snapshot, copies: &BTreeMap<String, StandbyCopy>) {
    let mut samples = Vec::new();
    for (_, standby) in Standby::readable(snapshot) {
        let Some(copy) = copies.get(&standby.name) else { continue };
        for volume in &standby.volumes {
            let identity = labels([("namespace", &standby.namespace), ("persistentvolumeclaim", &volume.claim)]);
            samples.push((identity, copy.lag_seconds as f64));
        }
    }
    metrics.add("quorate_standby_lag_seconds", "The age of the data in a claim's standby copy", samples);
}
