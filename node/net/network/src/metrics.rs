//! Prometheus metrics of the tunnel.

use std::sync::LazyLock;

use prometheus_client::{metrics::counter::Counter, registry::Registry};

/// The packets of one direction. A TCP packet that the kernel has not segmented counts once.
#[derive(Default)]
pub(crate) struct Traffic {
    packets: Counter,
    bytes: Counter,
    pub(crate) dropped: Counter,
}

impl Traffic {
    pub(crate) fn record(&self, bytes: usize) {
        self.packets.inc();
        self.bytes.inc_by(bytes as u64);
    }
}

pub(crate) static TRANSMITTED: LazyLock<Traffic> = LazyLock::new(Traffic::default);
pub(crate) static RECEIVED: LazyLock<Traffic> = LazyLock::new(Traffic::default);

/// Adds the tunnel's metrics to `registry`.
pub fn register_metrics(registry: &mut Registry) {
    // The traffic of the pod tunnel.
    // Manual: metrics/daemon; name: `quorate_tunnel_transmit_packets_total`, `quorate_tunnel_transmit_bytes_total`,
    // `quorate_tunnel_transmit_packets_dropped_total`, `quorate_tunnel_receive_packets_total`,
    // `quorate_tunnel_receive_bytes_total`, `quorate_tunnel_receive_packets_dropped_total`
    for (direction, traffic, peers, cause) in [
        ("transmit", &TRANSMITTED, "to", "no node has their destination"),
        ("receive", &RECEIVED, "from", "their addresses are not allowed or the kernel refused them"),
    ] {
        let mut register = |unit: &str, help: String, counter: &Counter| {
            registry.register(format!("quorate_tunnel_{direction}_{unit}"), help, counter.clone());
        };
        register("packets", format!("Packets {peers} other nodes"), &traffic.packets);
        register("bytes", format!("Bytes {peers} other nodes"), &traffic.bytes);
        register("packets_dropped", format!("Packets dropped because {cause}"), &traffic.dropped);
    }
}
