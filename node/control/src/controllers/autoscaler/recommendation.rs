//! What each autoscaler would have made of each measurement of late: the leader's memory of them.
//!
//! Invariant: nothing is remembered for longer than the autoscaler looks back, and nothing of an autoscaler that is gone.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{HORIZONTALPODAUTOSCALERS, PODS},
    object::Object,
    snapshot::{self, Stored},
};
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::key::Key,
    rpc::metrics::Used,
};

use super::{
    replica_calculator::{self, ByPod, Mean},
    replicas,
    spec::Wanted,
    target,
};
use crate::workload::adoption::selector;

/// What was recommended for the autoscalers of late. A new leader has none.
#[derive(Debug, Clone, Default)]
pub struct Recommendations(BTreeMap<Key, Vec<Recommendation>>);

/// What one measurement recommends for one autoscaler.
#[derive(Debug, Clone)]
pub(super) struct Recommendation {
    /// When it was measured.
    pub(super) at: Instant,
    /// How many replicas there were to be then.
    pub(super) replicas: i64,
    /// When the autoscaler itself had last changed that, as its status says.
    pub(super) scaled: Option<String>,
    /// What was measured, a value for each metric that could be.
    pub(super) measured: Vec<Option<Mean>>,
    /// How many there should be; why that is not known.
    pub(super) outcome: Result<Proposal, String>,
}

/// How many replicas there should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Proposal {
    pub(super) replicas: i64,
    /// The metric that asks for the most.
    pub(super) metric: String,
}

impl Recommendations {
    /// Takes in what containers use now.
    pub fn take(&mut self, objects: &snapshot::Snapshot, used: &[Used], now: Instant, wall: Timestamp) {
        let mut by_pod = ByPod::new();
        for used in used {
            by_pod.entry(&used.pod).or_default().push(used);
        }
        let mut before = std::mem::take(&mut self.0);
        for autoscaler in objects.list(&HORIZONTALPODAUTOSCALERS) {
            let Ok(wanted) = Wanted::of(&autoscaler.object) else { continue };
            let Some(target) = target(objects, autoscaler, &wanted) else { continue };
            let mut kept = before.remove(&autoscaler.key).unwrap_or_default();
            // The newest one that is older tells that all since then is known.
            let old = kept.iter().take_while(|earlier| now.since(earlier.at) >= wanted.memory()).count();
            kept.drain(..old.saturating_sub(1));
            kept.push(recommend(objects, autoscaler, target, &wanted, &by_pod, (now, wall)));
            self.0.insert(autoscaler.key.clone(), kept);
        }
    }

    /// Those for an autoscaler, the oldest first.
    pub(super) fn of(&self, autoscaler: &Key) -> &[Recommendation] {
        self.0.get(autoscaler).map_or(&[], Vec::as_slice)
    }
}

fn recommend(
    objects: &snapshot::Snapshot,
    autoscaler: &Stored,
    target: &Stored,
    wanted: &Wanted,
    used: &ByPod<'_>,
    (at, wall): (Instant, Timestamp),
) -> Recommendation {
    let replicas = replicas(target);
    let scaled = autoscaler.object.text(&["status", "lastScaleTime"]).map(str::to_owned);
    let pods = selector(&target.object).map(|selector| -> Vec<&Object> {
        let pods = objects.list_in(&PODS, target.object.namespace().unwrap_or_default());
        pods.map(|pod| &pod.object).filter(|pod| selector.selects(pod)).collect()
    });
    let pods = match pods {
        Ok(pods) => pods,
        Err(reason) => return Recommendation { at, replicas, scaled, measured: Vec::new(), outcome: Err(reason) },
    };
    let (mut measured, mut most, mut failed) = (Vec::new(), None::<Proposal>, None);
    for metric in &wanted.metrics {
        match replica_calculator::replicas(metric, &pods, used, replicas, wall) {
            Ok((proposed, mean)) => {
                measured.push(Some(mean));
                if most.as_ref().is_none_or(|most| proposed > most.replicas) {
                    most = Some(Proposal { replicas: proposed, metric: metric.told() });
                }
            }
            Err(reason) => {
                measured.push(None);
                failed.get_or_insert(format!("failed to get {} utilization: {reason}", metric.resource));
            }
        }
    }
    // What could not be measured may need all the pods there are.
    let outcome = match (most, failed) {
        (Some(most), None) => Ok(most),
        (Some(most), Some(_)) if most.replicas >= replicas => Ok(most),
        (_, failed) => Err(failed.unwrap_or_else(|| "it names no metric".to_owned())),
    };
    Recommendation { at, replicas, scaled, measured, outcome }
}
