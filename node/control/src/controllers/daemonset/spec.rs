//! Parsed DaemonSet spec.
//!
//! Invariant: the hash of a template is the same in every release. A different hash would replace
//! every running pod.

use std::time::Duration;

use quorate_objects::{
    k8s::{
        api::{apps::v1::RollingUpdateDaemonSet, core::v1::Toleration},
        apimachinery::pkg::util::intstr::IntOrString,
    },
    meta::int_or_percent::{Rounding, max_unavailable, resolve},
    object::Object,
};
use serde_json::{Value, json};

use super::new_pod::with_daemon_tolerations;
use crate::{
    object::{edit::decode, node_affinity::NodeAffinity, pod::min_ready, taint::tolerations},
    spec_error::SpecError,
    workload::pod_template::encode_hash,
};

/// The way in which old pods are replaced.
#[derive(Debug)]
enum Strategy {
    OnDelete,
    /// An old pod terminates first. The value is `maxUnavailable`.
    Replace(IntOrString),
    /// A new pod becomes available first. The value is `maxSurge`.
    Surge(IntOrString),
}

/// A DaemonSet's spec.
#[derive(Debug)]
pub(super) struct Spec {
    /// The template's node selector and node affinity.
    pub(super) affinity: NodeAffinity,
    /// The template's `nodeName`, if set.
    pub(super) node: Option<String>,
    /// The pods' tolerations, including the standard daemon tolerations.
    pub(super) tolerations: Vec<Toleration>,
    strategy: Strategy,
    pub(super) min_ready: Duration,
    /// The `controller-revision-hash` that identifies pods with the current template and
    /// configuration.
    pub(super) revision: String,
}

impl Spec {
    /// Parses the spec of a DaemonSet.
    ///
    /// # Errors
    /// Fails if the spec is malformed.
    pub(super) fn parse(set: &Object) -> Result<Self, SpecError> {
        let template = set.as_workload().template().cloned().unwrap_or_else(|| json!({}));
        let pod = Object::from_value(json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": set.name()},
            "spec": template.get("spec"),
        }))
        .map_err(SpecError::PodTemplate)?;
        let mut tolerant = pod.clone();
        with_daemon_tolerations(&mut tolerant);
        Ok(Self {
            affinity: NodeAffinity::from_pod(&pod)?,
            node: pod.as_pod().node_name().map(str::to_owned),
            tolerations: tolerations(&tolerant),
            strategy: strategy(set)?,
            min_ready: min_ready(set),
            revision: revision(&template),
        })
    }

    /// Resolves `maxUnavailable` for the given number of nodes. As in Kubernetes, percentages round
    /// up, and the minimum is one so that an update can make progress.
    pub(super) fn max_unavailable(&self, nodes: usize) -> Option<usize> {
        let Strategy::Replace(share) = &self.strategy else { return None };
        Some(max_unavailable(share, nodes, Rounding::Up))
    }

    /// Resolves `maxSurge`, which is rounded like `maxUnavailable`. Returns `None` without surge.
    pub(super) fn max_surge(&self, nodes: usize) -> Option<usize> {
        let Strategy::Surge(share) = &self.strategy else { return None };
        Some(max_unavailable(share, nodes, Rounding::Up))
    }

    /// Returns whether a node may run an old and an updated pod at the same time.
    pub(super) const fn allows_surge(&self) -> bool {
        matches!(self.strategy, Strategy::Surge(_))
    }
}

fn strategy(set: &Object) -> Result<Strategy, SpecError> {
    if set.as_workload().update_strategy_type() == Some("OnDelete") {
        return Ok(Strategy::OnDelete);
    }
    let rolling: Option<RollingUpdateDaemonSet> =
        decode(set.as_workload().update_strategy_rolling_update()).map_err(SpecError::malformed("update strategy"))?;
    let rolling = rolling.unwrap_or_default();
    let is_positive = |share: &IntOrString| resolve(share, "maxSurge", 1, Rounding::Up).is_ok_and(|pods| pods > 0);
    Ok(match rolling.max_surge.filter(is_positive) {
        Some(surge) => Strategy::Surge(surge),
        None => Strategy::Replace(rolling.max_unavailable.unwrap_or(IntOrString::Int(1))),
    })
}

/// Hashes a template with 64-bit FNV-1a over its canonical JSON, encoded in Kubernetes' name
/// alphabet.
fn revision(template: &Value) -> String {
    let hash = template
        .to_string()
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    encode_hash(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_hash_is_stable_across_releases() {
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web:1"}]}});
        assert_eq!(revision(&template), "56bd9dc79f87644bd4d8");
    }

    #[test]
    fn max_unavailable_rounds_up_and_is_at_least_one() {
        let most = |strategy: Value, nodes: usize| {
            let set = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "web"}, "spec": {"updateStrategy": strategy}});
            Spec::parse(&Object::from_value(set).unwrap()).unwrap().max_unavailable(nodes)
        };
        let rolling = |value: Value| json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": value}});
        assert_eq!(most(json!({}), 10), Some(1));
        assert_eq!(most(rolling(json!("25%")), 10), Some(3));
        assert_eq!(most(rolling(json!("1%")), 10), Some(1));
        assert_eq!(most(rolling(json!(0)), 10), Some(1));
        assert_eq!(most(rolling(json!(4)), 10), Some(4));
        assert_eq!(most(json!({"type": "OnDelete"}), 10), None);
    }
}
