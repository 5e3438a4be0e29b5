//! Prometheus metrics of the DNS server, under the names of CoreDNS.

use std::sync::LazyLock;

use hickory_proto::op::ResponseCode;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

use crate::message::Transport;

const PROTOCOLS: [&str; 3] = ["udp", "tcp", "quic"];
const CODES: [&str; 5] = ["NOERROR", "NXDOMAIN", "SERVFAIL", "REFUSED", "other"];

type Counters = Family<[(&'static str, &'static str); 1], Counter>;

/// A counter for each value of one label. Counting needs no lookup.
struct Series<const N: usize> {
    family: Counters,
    counters: [Counter; N],
}

impl<const N: usize> Series<N> {
    fn new(label: &'static str, values: [&'static str; N]) -> Self {
        let family = Counters::default();
        Self { counters: values.map(|value| family.get_or_create_owned(&[(label, value)])), family }
    }
}

static REQUESTS: LazyLock<Series<3>> = LazyLock::new(|| Series::new("proto", PROTOCOLS));
static RESPONSES: LazyLock<Series<5>> = LazyLock::new(|| Series::new("rcode", CODES));

/// The queries for names outside the cluster, including those answered from the cache.
pub(crate) static EXTERNAL: LazyLock<Counter> = LazyLock::new(Counter::default);

/// Counts an answered query.
pub(crate) fn record(transport: Transport, code: ResponseCode) {
    let ([udp, tcp, quic], [success, missing, failed, refused, other]) = (&REQUESTS.counters, &RESPONSES.counters);
    let request = match transport {
        Transport::Udp => udp,
        Transport::Tcp => tcp,
        Transport::Quic => quic,
    };
    let response = match code {
        ResponseCode::NoError => success,
        ResponseCode::NXDomain => missing,
        ResponseCode::ServFail => failed,
        ResponseCode::Refused => refused,
        _ => other,
    };
    request.inc();
    response.inc();
}

/// Adds the DNS server's metrics to `registry`.
/// Manual: metrics/daemon; rows: metrics
pub fn register_metrics(registry: &mut Registry) {
    registry.register("coredns_dns_requests", "DNS queries by transport", REQUESTS.family.clone());
    registry.register("coredns_dns_responses", "DNS responses by response code", RESPONSES.family.clone());
    registry.register("quorate_dns_external_queries", "DNS queries for names outside the cluster", EXTERNAL.clone());
}
