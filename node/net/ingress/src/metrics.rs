//! Prometheus metrics of the Ingress controller.
//!
//! The proxy counts requests, and hands the counts to the daemon with each report. The daemon adds
//! them up and serves them, so they survive the replacement of a proxy.

mod history;

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    mem,
    sync::Arc,
    time::Duration,
};

use hyper::StatusCode;
use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue, EncodeMetric, LabelValueEncoder, MetricEncoder, NoLabelSet},
    metrics::{MetricType, counter::Counter, family::Family, histogram::exponential_buckets},
    registry::Registry,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::metrics::{Traffic, TrafficPoint},
};
use serde::{Deserialize, Serialize};

use self::history::History;

/// Maximum number of series. At this number, all are reset, which drops those of deleted Ingresses.
const MAX_SERIES: usize = 10_000;
/// The upper bound of the first bucket. Each further one is twice the one before.
const FIRST_BOUND: Duration = Duration::from_millis(1);
const BOUNDED_BUCKETS: u16 = 15;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet, Serialize, Deserialize)]
struct Labels {
    ingress: IngressName,
    code: u16,
}

/// The namespace and name of an Ingress, or `None` if no route matched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct IngressName(Option<Arc<str>>);

impl EncodeLabelValue for IngressName {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        encoder.write_str(self.0.as_deref().unwrap_or_default())
    }
}

/// A histogram that can be sent and added to another, unlike the library's.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Durations {
    seconds: f64,
    /// The last bucket has no upper bound.
    buckets: [u64; BOUNDED_BUCKETS as usize + 1],
}

impl EncodeMetric for Durations {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let bounds = exponential_buckets(FIRST_BOUND.as_secs_f64(), 2.0, BOUNDED_BUCKETS).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(self.buckets).collect();
        encoder.encode_histogram::<NoLabelSet>(self.seconds, self.buckets.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The requests of some period.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Counts {
    requests: BTreeMap<Labels, Traffic>,
    durations: Durations,
}

impl Counts {
    const fn new() -> Self {
        let durations = Durations { seconds: 0.0, buckets: [0; BOUNDED_BUCKETS as usize + 1] };
        Self { requests: BTreeMap::new(), durations }
    }

    fn record(&mut self, ingress: Option<Arc<str>>, status: StatusCode, elapsed: Duration) {
        let traffic = Traffic { requests: 1, errors: status.is_server_error().into(), seconds: elapsed.as_secs_f64() };
        self.add_requests(Labels { ingress: IngressName(ingress), code: status.as_u16() }, traffic);
        let bucket = (0..BOUNDED_BUCKETS).take_while(|index| elapsed > FIRST_BOUND * (1_u32 << *index)).count();
        self.durations.buckets[bucket] += 1;
        self.durations.seconds += elapsed.as_secs_f64();
    }

    fn add(&mut self, other: Self) {
        for (labels, traffic) in other.requests {
            self.add_requests(labels, traffic);
        }
        for (bucket, count) in self.durations.buckets.iter_mut().zip(other.durations.buckets) {
            *bucket += count;
        }
        self.durations.seconds += other.durations.seconds;
    }

    fn add_requests(&mut self, labels: Labels, traffic: Traffic) {
        if self.requests.len() >= MAX_SERIES {
            self.requests.clear();
        }
        self.requests.entry(labels).or_default().add(traffic);
    }

    /// Manual: metrics/daemon; rows: metrics
    fn register(self, registry: &mut Registry) {
        let requests = Family::<Labels, Counter>::default();
        for (labels, traffic) in &self.requests {
            requests.get_or_create(labels).inc_by(traffic.requests);
        }
        registry.register("quorate_ingress_requests", "Requests by Ingress and status code", requests);
        registry.register("quorate_ingress_request_duration_seconds", "Time until the response's head", self.durations);
    }
}

static COUNTS: Mutex<Counts> = Mutex::new(Counts::new());
static HISTORY: Mutex<History> = Mutex::new(History::new());

/// Counts a request whose response head is ready after `elapsed`.
pub(crate) fn record(ingress: Option<Arc<str>>, status: StatusCode, elapsed: Duration) {
    COUNTS.lock().record(ingress, status, elapsed);
}

/// Returns the proxy's counts since the previous call.
pub(crate) fn take() -> Counts {
    mem::replace(&mut *COUNTS.lock(), Counts::new())
}

/// Adds a proxy's counts to the daemon's.
pub(crate) fn add(reported: Counts, now: Timestamp) {
    for (labels, traffic) in &reported.requests {
        if let Some(ingress) = &labels.ingress.0 {
            HISTORY.lock().add(Arc::clone(ingress), *traffic, now);
        }
    }
    COUNTS.lock().add(reported);
}

/// Returns the requests that this node has served for a namespace in the last day.
#[must_use]
pub fn traffic_history(namespace: &str, now: Timestamp) -> Vec<TrafficPoint> {
    HISTORY.lock().points(namespace, now)
}

/// Adds the current values of the Ingress controller's metrics to the `registry` of one scrape.
pub fn register_metrics(registry: &mut Registry) {
    let current = COUNTS.lock().clone();
    current.register(registry);
}

#[cfg(test)]
mod tests {
    use prometheus_client::{encoding::prometheus_text, metrics::histogram::Histogram};

    use super::*;

    #[test]
    fn reported_counts_add_up_to_the_librarys_metrics() {
        let requests = Family::<Labels, Counter>::default();
        let histogram = Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let mut total = Counts::new();
        for elapsed in [0, 1, 3, 250, 16_000, 60_000].map(Duration::from_millis) {
            let mut reported = Counts::new();
            reported.record(Some("shop/web".into()), StatusCode::OK, elapsed);
            total.add(reported);
            requests.get_or_create(&Labels { ingress: IngressName(Some("shop/web".into())), code: 200 }).inc();
            histogram.observe(elapsed.as_secs_f64());
        }
        let mut expected = Registry::default();
        expected.register("quorate_ingress_requests", "Requests by Ingress and status code", requests);
        expected.register("quorate_ingress_request_duration_seconds", "Time until the response's head", histogram);
        let mut actual = Registry::default();
        total.register(&mut actual);
        let text = |registry: &Registry| {
            let mut text = String::new();
            prometheus_text::encode(&mut text, registry).unwrap();
            text
        };
        assert_eq!(text(&actual), text(&expected));
    }
}
