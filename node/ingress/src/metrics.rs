//! Prometheus metrics of the Ingress controller.

use std::{
    fmt::{self, Write as _},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::StatusCode;
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder},
    metrics::{
        counter::Counter,
        family::Family,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

/// Maximum number of series. At this number, all are reset, which drops those of deleted Ingresses.
const MAX_SERIES: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    ingress: IngressName,
    code: u16,
}

/// The namespace and name of an Ingress, or `None` if no route matched.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct IngressName(Option<Arc<str>>);

impl EncodeLabelValue for IngressName {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        encoder.write_str(self.0.as_deref().unwrap_or_default())
    }
}

/// The number of request counters that have ever been created.
static CREATED: AtomicUsize = AtomicUsize::new(0);
static REQUESTS: LazyLock<Family<Labels, Counter>> = LazyLock::new(Family::default);
static DURATION: LazyLock<Histogram> = LazyLock::new(|| Histogram::new(exponential_buckets(0.001, 2.0, 15)));

/// Counts a request whose response head is ready after `elapsed`.
pub(crate) fn record(ingress: Option<Arc<str>>, status: StatusCode, elapsed: Duration) {
    let labels = Labels { ingress: IngressName(ingress), code: status.as_u16() };
    let is_new = REQUESTS.get_or_create(&labels).inc() == 0;
    if is_new && CREATED.fetch_add(1, Relaxed) % MAX_SERIES == MAX_SERIES - 1 {
        REQUESTS.clear();
    }
    DURATION.observe(elapsed.as_secs_f64());
}

/// Adds the Ingress controller's metrics to `registry`.
pub fn register_metrics(registry: &mut Registry) {
    registry.register("quorate_ingress_requests", "Requests by Ingress and status code", REQUESTS.clone());
    registry.register("quorate_ingress_request_duration_seconds", "Time until the response's head", DURATION.clone());
}
