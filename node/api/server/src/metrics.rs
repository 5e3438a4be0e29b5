//! Prometheus metrics of the API server, under the names of kube-apiserver. They cover the requests
//! of users over both transports, and not those between nodes.

use std::sync::{
    Arc, LazyLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use quorate_proto::clock::{Clock, Instant};

use crate::backend::Attributes;

/// Maximum number of request counters. At this number, all series are reset, which drops those of
/// deleted custom resources.
const MAX_SERIES: usize = 5_000;

/// Maximum number of counters of failed requests that name a resource. A client can name any resource
/// in a request that fails, and must not cause the reset.
const MAX_FAILURE_SERIES: usize = 1_500;

/// Maximum length of a label value, which is that of a valid API group.
const MAX_LABEL_BYTES: usize = 253;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Operation {
    verb: &'static str,
    group: String,
    resource: String,
    subresource: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    code: u16,
    #[prometheus(flatten)]
    operation: Operation,
}

/// The buckets of the SLI. Kubernetes' objectives are 1, 5 and 30 seconds, depending on the scope.
const SLI_BUCKETS: [f64; 10] = [0.01, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ScopedOperation {
    scope: &'static str,
    #[prometheus(flatten)]
    operation: Operation,
}

/// The series of finished requests.
struct RequestSeries {
    counters: Family<Outcome, Counter>,
    durations: Family<Operation, Histogram>,
    /// The durations of requests that are not long-running. An operation has at most four scopes.
    sli: Family<ScopedOperation, Histogram>,
    /// The number of counters that have ever been created.
    created: AtomicUsize,
    /// The number of counters of failed requests.
    failures: AtomicUsize,
}

impl RequestSeries {
    fn new() -> Self {
        let durations: Family<Operation, Histogram> =
            Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.001, 2.5, 11)));
        let sli: Family<ScopedOperation, Histogram> = Family::new_with_constructor(|| Histogram::new(SLI_BUCKETS));
        Self {
            counters: Family::default(),
            durations,
            sli,
            created: AtomicUsize::new(0),
            failures: AtomicUsize::new(0),
        }
    }

    fn record(&self, mut outcome: Outcome, scope: &'static str, seconds: f64) {
        let is_failure = outcome.code >= 400;
        if is_failure && self.failures.load(Relaxed) >= MAX_FAILURE_SERIES && self.counters.get(&outcome).is_none() {
            outcome.operation.group.clear();
            outcome.operation.subresource.clear();
            "other".clone_into(&mut outcome.operation.resource);
        }
        self.durations.get_or_create(&outcome.operation).observe(seconds);
        let is_new = self.counters.get_or_create(&outcome).inc() == 0;
        if !matches!(outcome.operation.verb, "WATCH" | "CONNECT") {
            // The operation is moved, so that this costs a request no allocation.
            let scoped = ScopedOperation { scope, operation: outcome.operation };
            self.sli.get_or_create(&scoped).observe(seconds);
        }
        if is_new && is_failure {
            self.failures.fetch_add(1, Relaxed);
        }
        if is_new && self.created.fetch_add(1, Relaxed) % MAX_SERIES == MAX_SERIES - 1 {
            self.counters.clear();
            self.durations.clear();
            self.sli.clear();
            self.failures.store(0, Relaxed);
        }
    }
}

static REQUESTS: LazyLock<RequestSeries> = LazyLock::new(RequestSeries::new);
static LONG_RUNNING: LazyLock<Family<[(&str, &str); 1], Gauge>> = LazyLock::new(Family::default);
static BUDGET_USE: LazyLock<Family<[(&str, &str); 1], Gauge>> = LazyLock::new(Family::default);
static BUDGET_REFUSALS: LazyLock<Family<[(&str, &str); 1], Counter>> = LazyLock::new(Family::default);
static TERMINATIONS: LazyLock<Counter> = LazyLock::new(Counter::default);

/// Returns the label `scope` of a request, as kube-apiserver derives it.
fn scope_of(attributes: &Attributes) -> &'static str {
    if attributes.path.is_some() {
        ""
    } else if !attributes.name.is_empty() || attributes.verb == "create" {
        "resource"
    } else if !attributes.namespace.is_empty() {
        "namespace"
    } else {
        "cluster"
    }
}

/// Measures one request.
pub(crate) struct RequestTimer {
    operation: Operation,
    scope: &'static str,
    clock: Arc<dyn Clock>,
    started: Instant,
}

impl RequestTimer {
    pub(crate) fn start(attributes: &Attributes, clock: &Arc<dyn Clock>) -> Self {
        let verb = match (attributes.verb.as_str(), attributes.subresource.as_str()) {
            (_, "exec" | "attach" | "portforward" | "log" | "proxy") => "CONNECT",
            ("get", _) => "GET",
            ("list", _) => "LIST",
            ("watch", _) => "WATCH",
            ("create" | "post", _) => "POST",
            ("update" | "put", _) => "PUT",
            ("patch", _) => "PATCH",
            ("delete" | "deletecollection", _) => "DELETE",
            _ => "other",
        };
        let [group, resource, subresource] = [&attributes.group, &attributes.resource, &attributes.subresource]
            .map(|text| text[..text.floor_char_boundary(MAX_LABEL_BYTES)].to_owned());
        Self {
            operation: Operation { verb, group, resource, subresource },
            scope: scope_of(attributes),
            clock: Arc::clone(clock),
            started: clock.now(),
        }
    }

    /// Records the response's status code, and the time until its head.
    pub(crate) fn finish(self, code: u16) {
        let seconds = self.clock.now().since(self.started).as_secs_f64();
        REQUESTS.record(Outcome { code, operation: self.operation }, self.scope, seconds);
    }
}

/// Counts a watch or another stream as open until it is dropped.
pub(crate) struct OpenStream(Gauge);

impl OpenStream {
    pub(crate) fn new(verb: &'static str) -> Self {
        let gauge = LONG_RUNNING.get_or_create_owned(&[("verb", verb)]);
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// The metrics of one budget.
pub(crate) struct BudgetMetrics {
    used: Gauge,
    refusals: Counter,
}

impl BudgetMetrics {
    pub(crate) fn new(budget: &'static str) -> Self {
        let labels = [("budget", budget)];
        Self { used: BUDGET_USE.get_or_create_owned(&labels), refusals: BUDGET_REFUSALS.get_or_create_owned(&labels) }
    }

    pub(crate) fn acquired(&self, amount: usize) {
        self.used.inc_by(amount as i64);
    }

    pub(crate) fn released(&self, amount: usize) {
        self.used.dec_by(amount as i64);
    }

    pub(crate) fn refused(&self) {
        self.refusals.inc();
        TERMINATIONS.inc();
    }
}

/// Adds the API server's metrics to `registry`.
/// Manual: metrics/daemon; rows: metrics
pub fn register_metrics(registry: &mut Registry) {
    registry.register("apiserver_request", "API requests by operation and status code", REQUESTS.counters.clone());
    registry.register(
        "apiserver_request_duration_seconds",
        "Time until the response's head",
        REQUESTS.durations.clone(),
    );
    registry.register(
        "apiserver_request_sli_duration_seconds",
        "Time until the response's head, without watches and streams",
        REQUESTS.sli.clone(),
    );
    registry.register("apiserver_request_terminations", "Refusals for lack of a budget", TERMINATIONS.clone());
    registry.register("apiserver_longrunning_requests", "Open watches, logs and backups", LONG_RUNNING.clone());
    registry.register("quorate_apiserver_budget_used", "What all clients hold of a budget", BUDGET_USE.clone());
    registry.register("quorate_apiserver_budget_refusals", "Uses beyond a client's share", BUDGET_REFUSALS.clone());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(code: u16, resource: &str) -> Outcome {
        let (group, subresource) = (String::new(), String::new());
        Outcome { code, operation: Operation { verb: "GET", group, resource: resource.to_owned(), subresource } }
    }

    #[test]
    fn refused_requests_for_invented_resources_reset_nothing() {
        let series = RequestSeries::new();
        series.record(outcome(200, "pods"), "resource", 0.0);
        for number in 0..2 * MAX_SERIES {
            series.record(outcome(403, &format!("invented{number}")), "resource", 0.0);
        }
        series.record(outcome(403, "invented0"), "resource", 0.0);
        let counts = [outcome(200, "pods"), outcome(403, "invented0"), outcome(403, "other")]
            .map(|outcome| series.counters.get_or_create_owned(&outcome).get());
        assert_eq!(counts, [1, 2, (2 * MAX_SERIES - MAX_FAILURE_SERIES) as u64]);
    }

    #[test]
    fn sli_has_the_scopes_and_buckets_of_the_kubernetes_objectives() {
        let pods = |verb, namespace, name| Attributes::new(verb, "", "pods").on(namespace, name);
        for (attributes, scope) in [
            (pods("get", "shop", "web"), "resource"),
            (pods("create", "shop", ""), "resource"),
            (pods("list", "shop", ""), "namespace"),
            (pods("list", "", ""), "cluster"),
            (Attributes::non_resource("get", "/version"), ""),
        ] {
            assert_eq!(scope_of(&attributes), scope, "{attributes:?}");
        }

        let series = RequestSeries::new();
        series.record(outcome(200, "pods"), "namespace", 3.0);
        let mut watch = outcome(200, "pods");
        watch.operation.verb = "WATCH";
        series.record(watch, "namespace", 3.0);
        let mut registry = Registry::default();
        registry.register("sli", "SLI", series.sli);
        let mut text = String::new();
        prometheus_client::encoding::prometheus_text::encode(&mut text, &registry).unwrap();
        let labels = r#"scope="namespace",verb="GET",group="",resource="pods",subresource="""#;
        for (bound, count) in [(1, 0), (5, 1), (30, 1)] {
            assert!(text.contains(&format!("sli_bucket{{{labels},le=\"{bound}\"}} {count}\n")), "{text}");
        }
        assert!(!text.contains("WATCH"), "{text}");
    }
}
