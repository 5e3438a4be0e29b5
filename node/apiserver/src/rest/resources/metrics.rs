//! What pods and nodes use, as `metrics.k8s.io` has it: `kubectl top` and dashboards show that.
//!
//! Nodes only count; what is used is the difference between two readings a second apart, as in `quorate top`.
//!
//! Invariant: what was not measured is left out, never shown as idle.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use quorate_objects::kinds::{Kind, NODES};
use quorate_proto::{
    clock::rfc3339,
    error::{Reason, Refusal},
    kv::query::Read,
    rpc::{
        Answer, Request, Shape,
        metrics::{Meter, Reading, Used},
    },
};
use serde_json::{Value, json};

use crate::rest::{
    handler::{Gateway, not_found},
    query::Query,
    response::{self, Reply},
    route::Target,
    status::{Failure, Why, cut},
    verbs::get::selection,
};

/// The group, and its version.
const API: &str = "metrics.k8s.io/v1beta1";

/// How far the readings are apart.
const APART: Duration = Duration::from_secs(1);

/// What containers use now.
struct Measurement {
    used: Vec<Used>,
    /// The nodes that told it.
    nodes: BTreeSet<String>,
}

impl Gateway {
    /// What the pods or nodes use that a request selects.
    pub(crate) async fn usage(&self, target: &Target, query: &Query) -> Result<Reply, Failure> {
        if query.flag("watch") {
            let because = "what is used is measured when somebody asks, and nobody is told when it changes";
            return Err(Failure::new(Why::Method, because, "ask again"));
        }
        let mut selection = selection(target, query, Shape::Objects, Read::Linearizable);
        if let Some(name) = &target.name {
            selection.fields = format!("metadata.name={name}");
        }
        let (measurement, objects) = tokio::try_join!(self.measure(), self.known(selection))?;
        let mut items = items(target.kind, &objects, &measurement, &rfc3339(self.clock.wall()));
        let answer = match &target.name {
            None => json!({
                "kind": format!("{}MetricsList", target.kind.kind), "apiVersion": API, "metadata": {}, "items": items,
            }),
            Some(_) if objects.is_empty() => return Err(not_found(target)),
            Some(name) => items.pop().ok_or_else(|| {
                let what = cut(&format!("the use of {}/{name} was not measured", target.kind.singular));
                Refusal::new(Reason::NotFound, what, "it has not run for long enough, or its node does not answer")
            })?,
        };
        Ok(response::json(StatusCode::OK, &answer))
    }

    async fn measure(&self) -> Result<Measurement, Failure> {
        let mut meter = Meter::default();
        let readings = self.readings().await?;
        let before = told(&readings);
        meter.read(readings);
        tokio::time::sleep(APART).await;
        let readings = self.readings().await?;
        let nodes = told(&readings).intersection(&before).map(|(node, _)| node.clone()).collect();
        Ok(Measurement { used: meter.read(readings), nodes })
    }

    async fn readings(&self) -> Result<Vec<Reading>, Failure> {
        let (first, rest) = self.ask(&Request::Usage { forwarded: false }).await?;
        let mut answers = stream::iter([first]).chain(rest);
        let mut readings = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Answer::Usage(reading) => {
                    readings.push(serde_json::from_slice(&reading.0).map_err(|_| Failure::unexpected())?);
                }
                Answer::Refused(refusal) => return Err(refusal.into()),
                _ => {}
            }
        }
        Ok(readings)
    }
}

/// The nodes that could tell, each with the start of its daemon: readings of two starts are not compared.
fn told(readings: &[Reading]) -> BTreeSet<(String, u64)> {
    let told = readings.iter().filter(|reading| reading.problem.is_none());
    told.map(|reading| (reading.node.clone(), reading.incarnation)).collect()
}

/// What each of these pods or nodes uses, by their metadata.
fn items(kind: &Kind, objects: &[Value], measurement: &Measurement, now: &str) -> Vec<Value> {
    let is_node = kind == &NODES;
    let mut shares = BTreeMap::<&str, Vec<&Used>>::new();
    for used in &measurement.used {
        shares.entry(if is_node { &used.node } else { &used.pod }).or_default().push(used);
    }
    let item = |metadata: &Value| {
        let text = |field: &str| metadata.get(field).and_then(Value::as_str).unwrap_or_default();
        let shares = shares.get(text(if is_node { "name" } else { "uid" })).map_or(&[][..], Vec::as_slice);
        let is_known = if is_node { measurement.nodes.contains(text("name")) } else { !shares.is_empty() };
        let (what, usage) = if is_node {
            ("usage", amounts(shares))
        } else {
            let container = |used: &&Used| json!({"name": used.container, "usage": amounts(&[*used])});
            ("containers", shares.iter().map(container).collect())
        };
        let window = shares.iter().map(|used| used.over).max().unwrap_or(APART);
        is_known.then(|| {
            json!({
                "kind": format!("{}Metrics", kind.kind), "apiVersion": API, "metadata": metadata,
                "timestamp": now, "window": format!("{}ms", window.as_millis()), what: usage,
            })
        })
    };
    objects.iter().filter_map(item).collect()
}

/// CPU and memory, all together.
fn amounts(shares: &[&Used]) -> Value {
    let sum = |amount: fn(&Used) -> i64| shares.iter().map(|used| amount(used)).fold(0, i64::saturating_add);
    json!({"cpu": format!("{}m", sum(|used| used.cpu)), "memory": sum(|used| used.memory).to_string()})
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;

    use super::*;

    fn used(node: &str, pod: &str, container: &str, cpu: i64) -> Used {
        let [node, pod, container] = [node, pod, container].map(str::to_owned);
        Used { node, pod, container, cpu, memory: 64 << 20, over: Duration::from_millis(1004) }
    }

    fn measurement() -> Measurement {
        let used = vec![used("n1", "u1", "app", 250), used("n1", "u1", "log", 5), used("n2", "u2", "app", 1)];
        Measurement { used, nodes: ["n1", "n2", "idle"].map(str::to_owned).into() }
    }

    #[test]
    fn kubectl_top_pods_is_told_of_each_container_and_not_of_pods_that_were_not_measured() {
        let pods = [("web", "u1"), ("new", "u9")].map(|(name, uid)| json!({"name": name, "uid": uid}));
        let told = items(&PODS, &pods, &measurement(), "2027-01-15T08:00:00Z");
        let container = |name: &str, cpu: &str| json!({"name": name, "usage": {"cpu": cpu, "memory": "67108864"}});
        let expected = json!([{
            "kind": "PodMetrics", "apiVersion": "metrics.k8s.io/v1beta1", "metadata": {"name": "web", "uid": "u1"},
            "timestamp": "2027-01-15T08:00:00Z", "window": "1004ms",
            "containers": [container("app", "250m"), container("log", "5m")],
        }]);
        assert_eq!(json!(told), expected);
    }

    #[test]
    fn kubectl_top_nodes_adds_up_what_a_node_runs_and_takes_no_silent_node_for_an_idle_one() {
        let nodes = ["n1", "idle", "silent"].map(|name| json!({"name": name}));
        let told = items(&NODES, &nodes, &measurement(), "2027-01-15T08:00:00Z");
        let shown: Vec<_> = told.iter().map(|node| (&node["metadata"]["name"], &node["usage"]["cpu"])).collect();
        assert_eq!(shown, [(&json!("n1"), &json!("255m")), (&json!("idle"), &json!("0m"))]);
    }

    #[test]
    fn a_node_whose_daemon_began_anew_between_two_readings_was_not_measured() {
        let reading = |incarnation, problem: Option<&str>| Reading {
            node: "n1".to_owned(),
            incarnation,
            problem: problem.map(str::to_owned),
            ..Reading::default()
        };
        let both = |one, other| told(&[one]).intersection(&told(&[other])).count();
        assert_eq!(both(reading(1, None), reading(1, None)), 1);
        assert_eq!(both(reading(1, None), reading(2, None)), 0);
        assert_eq!(both(reading(1, Some("it is still starting")), reading(1, None)), 0);
    }
}
