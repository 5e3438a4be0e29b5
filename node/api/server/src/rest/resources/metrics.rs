//! Resource metrics API (`metrics.k8s.io`), used by `kubectl top` and dashboards.
//!
//! Nodes only expose counters. Usage is the difference between two samples taken one second apart,
//! as in `quorate top`. A pod or node that could not be measured is omitted, not reported as idle.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use hyper::StatusCode;
use quorate_objects::kinds::{Kind, NODES};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{
        OutputFormat, Request, Response,
        metrics::{ContainerUsage, Meter, MetricsSample, NodeUsage, TRAFFIC_STEP, Traffic, TrafficPoint, node_usage},
    },
};
use serde_json::{Value, json};

use crate::backend::NodeReport;
use crate::rest::{
    handler::{RestHandler, not_found},
    query::Query,
    response::{self, Reply},
    route::Target,
    status::{HttpError, HttpErrorKind, truncate},
    verbs::get::selection,
};

/// The API group and version.
const API_VERSION: &str = "metrics.k8s.io/v1beta1";

/// Time between the two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of nodes that are asked for their traffic. A fleet of workers has metered links.
const MAX_TRAFFIC_NODES: usize = 64;

/// The current resource usage of containers.
struct Measurement {
    used: Vec<ContainerUsage>,
    /// The nodes that returned both samples, by name.
    nodes: BTreeMap<String, NodeUsage>,
}

impl RestHandler {
    /// Returns the metrics of the pods or nodes that a request selects.
    pub(crate) async fn usage(&self, target: &Target, query: &Query) -> Result<Reply, HttpError> {
        if query.flag("watch") {
            let because = "watch is not supported for metrics, because usage is measured on request";
            return Err(HttpError::new(HttpErrorKind::MethodNotAllowed, because, "poll with get or list instead"));
        }
        if query.flag("history") {
            return Box::pin(self.history(target)).await;
        }
        if let Some(namespace) = target.namespace.as_ref().filter(|_| query.flag("traffic") && target.name.is_none()) {
            return Box::pin(self.traffic(namespace)).await;
        }
        let mut selection = selection(target, query, OutputFormat::Objects, ReadConsistency::Linearizable);
        if let Some(name) = &target.name {
            selection.fields = format!("metadata.name={name}");
        }
        let (measurement, objects) = tokio::try_join!(self.measure(), self.list_metadata(selection))?;
        let mut items = items(&target.kind, &objects, &measurement, &rfc3339(self.clock.wall()));
        let response = match &target.name {
            None => json!({
                "kind": format!("{}MetricsList", target.kind.kind), "apiVersion": API_VERSION, "metadata": {}, "items": items,
            }),
            Some(_) if objects.is_empty() => return Err(not_found(target)),
            Some(name) => items.pop().ok_or_else(|| {
                let what = truncate(&format!("no metrics available for {}/{name}", target.kind.singular));
                ApiError::new(
                    Reason::NotFound,
                    what,
                    "it has not been running long enough, or its node is not responding",
                )
            })?,
        };
        Ok(response::json(StatusCode::OK, &response))
    }

    /// Returns a report by `node`, or by this node.
    pub(crate) async fn node_report(&self, node: Option<&str>, report: NodeReport) -> Result<Reply, HttpError> {
        let content_type = report.content_type();
        Ok(response::buffered(StatusCode::OK, content_type, self.backend.api().node_report(node, report).await?))
    }

    /// Returns the usage history of one pod or node. It needs no quorum.
    async fn history(&self, target: &Target) -> Result<Reply, HttpError> {
        let name = target.name.as_deref();
        let name = name.ok_or_else(|| HttpError::bad_request("`history` requires the name of one pod or node"))?;
        if target.kind == NODES {
            return self.node_report(Some(name), NodeReport::History { pod: None }).await;
        }
        let snapshot = self.backend.api().snapshot(ReadConsistency::Stale).await?;
        let pod = snapshot.find(&target.kind, target.namespace.as_deref(), name).ok_or_else(|| not_found(target))?;
        // No node has a history of a pod that is not bound, so this one answers with an empty one.
        let (node, uid) = (pod.object.as_pod().node_name(), pod.object.uid());
        self.node_report(node, NodeReport::History { pod: Some(uid.to_owned()) }).await
    }

    /// Returns the requests of the last day to a namespace's Ingresses, summed over the nodes that respond.
    async fn traffic(&self, namespace: &str) -> Result<Reply, HttpError> {
        let (api, report) = (self.backend.api(), NodeReport::Traffic { namespace: namespace.to_owned() });
        let snapshot = api.snapshot(ReadConsistency::Stale).await?;
        let nodes = snapshot.nodes().filter(|node| node.object.as_node().is_ready()).take(MAX_TRAFFIC_NODES);
        let reports = join_all(nodes.map(|node| api.node_report(Some(node.object.name()), report.clone()))).await;
        let mut sums = BTreeMap::<(i64, String), Traffic>::new();
        for body in reports.into_iter().flatten() {
            let points: Vec<TrafficPoint> = serde_json::from_slice(&body).map_err(|_| HttpError::unexpected())?;
            for TrafficPoint { ingress, time, traffic } in points {
                sums.entry((time, ingress)).or_default().add(traffic);
            }
        }
        let points: Vec<_> =
            sums.into_iter().map(|((time, ingress), traffic)| TrafficPoint { ingress, time, traffic }).collect();
        let history =
            json!({"kind": "TrafficHistory", "apiVersion": "quorate.dev/v1", "step": TRAFFIC_STEP, "points": points});
        Ok(response::json(StatusCode::OK, &history))
    }

    async fn measure(&self) -> Result<Measurement, HttpError> {
        let before = self.readings().await?;
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let after = self.readings().await?;
        let nodes = node_usage(&before, &after);
        let mut meter = Meter::default();
        meter.record(before);
        Ok(Measurement { used: meter.record(after), nodes })
    }

    async fn readings(&self) -> Result<Vec<MetricsSample>, HttpError> {
        let (first, rest) = self.call(&Request::Usage { forwarded: false }).await?;
        let mut responses = stream::iter([first]).chain(rest);
        let mut readings = Vec::new();
        while let Some(response) = responses.next().await {
            match response {
                Response::Usage(reading) => {
                    readings.push(serde_json::from_slice(&reading.0).map_err(|_| HttpError::unexpected())?);
                }
                Response::Error(error) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(readings)
    }
}

/// Builds the metrics item of each pod or node that was measured, given its metadata.
fn items(kind: &Kind, objects: &[Value], measurement: &Measurement, now: &str) -> Vec<Value> {
    let mut by_pod = BTreeMap::<&str, Vec<&ContainerUsage>>::new();
    for used in &measurement.used {
        by_pod.entry(&used.pod).or_default().push(used);
    }
    let item = |metadata: &Value| {
        let text = |field: &str| metadata.get(field).and_then(Value::as_str).unwrap_or_default();
        let mut item = json!({
            "kind": format!("{}Metrics", kind.kind), "apiVersion": API_VERSION, "metadata": metadata, "timestamp": now,
        });
        let window = if kind == &NODES {
            let used = measurement.nodes.get(text("name"))?;
            item["usage"] = resource_list(used.cpu, used.memory);
            used.window
        } else {
            let containers = by_pod.get(text("uid"))?;
            let container =
                |used: &&ContainerUsage| json!({"name": used.container, "usage": resource_list(used.cpu, used.memory)});
            item["containers"] = containers.iter().map(container).collect();
            containers.iter().map(|used| used.window).max()?
        };
        let window = if window.is_zero() { SAMPLE_INTERVAL } else { window };
        item["window"] = json!(format!("{}ms", window.as_millis()));
        Some(item)
    };
    objects.iter().filter_map(item).collect()
}

fn resource_list(millicores: i64, bytes: i64) -> Value {
    json!({"cpu": format!("{millicores}m"), "memory": bytes.to_string()})
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;

    use super::*;

    fn used(node: &str, pod: &str, container: &str, cpu: i64) -> ContainerUsage {
        let [node, pod, container] = [node, pod, container].map(str::to_owned);
        ContainerUsage { node, pod, container, cpu, memory: 64 << 20, window: Duration::from_millis(1004) }
    }

    fn measurement() -> Measurement {
        let used = vec![used("n1", "u1", "app", 250), used("n1", "u1", "log", 5), used("n2", "u2", "app", 1)];
        let busy = NodeUsage { cpu: 310, ..NodeUsage::default() };
        Measurement { used, nodes: [("n1".to_owned(), busy), ("idle".to_owned(), NodeUsage::default())].into() }
    }

    #[test]
    fn pod_metrics_list_containers_and_omit_unmeasured_pods() {
        let pods = [("web", "u1"), ("new", "u9")].map(|(name, uid)| json!({"name": name, "uid": uid}));
        let sampled = items(&PODS, &pods, &measurement(), "2027-01-15T08:00:00Z");
        let container = |name: &str, cpu: &str| json!({"name": name, "usage": {"cpu": cpu, "memory": "67108864"}});
        let expected = json!([{
            "kind": "PodMetrics", "apiVersion": "metrics.k8s.io/v1beta1", "metadata": {"name": "web", "uid": "u1"},
            "timestamp": "2027-01-15T08:00:00Z", "window": "1004ms",
            "containers": [container("app", "250m"), container("log", "5m")],
        }]);
        assert_eq!(json!(sampled), expected);
    }

    #[test]
    fn node_metrics_show_the_machine_and_omit_unresponsive_nodes() {
        let nodes = ["n1", "idle", "silent"].map(|name| json!({"name": name}));
        let sampled = items(&NODES, &nodes, &measurement(), "2027-01-15T08:00:00Z");
        let shown: Vec<_> = sampled.iter().map(|node| (&node["metadata"]["name"], &node["usage"]["cpu"])).collect();
        assert_eq!(shown, [(&json!("n1"), &json!("310m")), (&json!("idle"), &json!("0m"))]);
    }
}
