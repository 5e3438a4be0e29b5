//! The reports that a node gives about itself and its containers.

use serde::{Deserialize, Serialize};

/// A report of one node. This is a wire type, so append new variants only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeReport {
    /// `/metrics`: the daemon's own metrics.
    Metrics,
    /// `/metrics/cadvisor`: container metrics under cAdvisor's names.
    Cadvisor,
    /// `/metrics/resource`: the CPU and memory usage that metrics-server reads.
    Resource,
    /// `/stats/summary`: the kubelet's summary.
    Summary,
    /// The usage of the last 24 hours.
    History {
        /// The UID of a pod, or `None` for the machine.
        pod: Option<String>,
    },
    /// `/metrics/probes`: the results of the containers' probes.
    Probes,
    /// The bytes that the node's local volumes use, by name.
    VolumeUsage {
        /// Selects the volumes whose claims are in this namespace.
        namespace: Option<String>,
    },
    /// The whole copies that the node keeps as a standby, by the name of their record.
    Standbys,
    /// The requests of the last 24 hours to the Ingresses of a namespace.
    Traffic {
        /// The namespace.
        namespace: String,
    },
}

impl NodeReport {
    /// Returns the report that the kubelet serves at `path`.
    pub(crate) fn at_path(path: &str) -> Option<Self> {
        match path.trim_end_matches('/') {
            "/metrics" => Some(Self::Metrics),
            "/metrics/cadvisor" => Some(Self::Cadvisor),
            "/metrics/resource" => Some(Self::Resource),
            "/metrics/probes" => Some(Self::Probes),
            "/stats/summary" => Some(Self::Summary),
            _ => None,
        }
    }

    /// Returns the subresource of nodes that authorizes the report's path, as on a kubelet.
    /// `/metrics` is a non-resource URL, as on kube-apiserver.
    pub(crate) const fn subresource(&self) -> Option<&'static str> {
        match self {
            Self::Cadvisor | Self::Resource | Self::Probes => Some("metrics"),
            Self::Summary => Some("stats"),
            Self::Metrics | Self::History { .. } | Self::VolumeUsage { .. } | Self::Standbys | Self::Traffic { .. } => {
                None
            }
        }
    }

    pub(crate) const fn content_type(&self) -> &'static str {
        match self {
            Self::Metrics | Self::Cadvisor | Self::Resource | Self::Probes => {
                "text/plain; version=0.0.4; charset=utf-8"
            }
            Self::Summary | Self::History { .. } | Self::VolumeUsage { .. } | Self::Standbys | Self::Traffic { .. } => {
                "application/json"
            }
        }
    }
}
