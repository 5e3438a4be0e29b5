//! Tests of the autoscalers' client against an aggregated API server on loopback.

use http_body_util::BodyExt as _;
use hyper::{Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use quorate_policy::{
    default_policy,
    workload::autoscaler::{MetricQuery, MetricSubject, MetricValue, Rescale},
};
use quorate_proto::testing::SeededRandom;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::*;
use crate::{
    backend::Attributes,
    testing::{self, MemoryStore, TestCluster},
};

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";

struct Fixture {
    client: AutoscalerClient,
    /// The method, the target and the body of each request.
    requests: Arc<Mutex<Vec<String>>>,
    _server: AbortOnDropHandle<()>,
}

/// Answers as the last segment of the path says.
async fn answer(path: &str) -> (u16, String) {
    let values = |value: &str| json!({"items": [{"describedObject": {"name": "web-1"}, "value": value}]}).to_string();
    match path.rsplit('/').next().unwrap() {
        "hang" => std::future::pending().await,
        "huge" => (200, " ".repeat(5 << 20)),
        "garbage" => (200, "<html>".to_owned()),
        "nan" => (200, values("-9223372036854775808m")),
        "denied" => (403, json!({"kind": "Status", "message": "not\nallowed"}).to_string()),
        "v1" => {
            let resource = |name: &str| json!({"name": name, "kind": "Fleet", "namespaced": true});
            (200, json!({"resources": [resource("fleets/status"), resource("fleets")]}).to_string())
        }
        "scale" => {
            let status = json!({"replicas": 1, "selector": "app=web"});
            let scale = json!({"kind": "Scale", "metadata": {"resourceVersion": "7"}, "spec": {"replicas": 2}, "status": status});
            (200, scale.to_string())
        }
        _ => (200, values("1500m")),
    }
}

impl Fixture {
    /// Starts a server, and delegates the given groups and versions to it.
    async fn new(delegated: &[(&str, &str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let recorded = Arc::clone(&requests);
        let service = service_fn(move |request: Request<Incoming>| {
            let requests = Arc::clone(&recorded);
            async move {
                let (head, body) = request.into_parts();
                assert_eq!(head.headers[USER_HEADER], "system:serviceaccount:kube-system:horizontal-pod-autoscaler");
                let body = body.collect().await.unwrap().to_bytes();
                let line = format!("{} {} {}", head.method, head.uri, String::from_utf8_lossy(&body));
                requests.lock().push(line.trim_end().to_owned());
                let (code, text) = answer(head.uri.path()).await;
                Ok::<_, !>(Response::builder().status(code).body(Full::new(Bytes::from(text))).unwrap())
            }
        });
        let server = TaskTracker::new().spawn(async move {
            let connections = TaskTracker::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
            }
        });

        let mut cluster = TestCluster::new();
        for (_, object) in default_policy::objects() {
            cluster.put(object);
        }
        cluster.put(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "adapter", "namespace": "default"},
            "spec": {"type": "ExternalName", "externalName": "127.0.0.1"},
        }));
        for (group, version) in delegated {
            let service = json!({"namespace": "default", "name": "adapter", "port": port});
            cluster.put(json!({
                "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
                "metadata": {"name": format!("{version}.{group}")},
                "spec": {"group": group, "version": version, "service": service},
            }));
        }
        let api = testing::api(&MemoryStore::new(cluster.snapshot));
        let client = AutoscalerClient::new(api, Arc::new(SeededRandom::default()));
        Self { client, requests, _server: AbortOnDropHandle::new(server) }
    }

    fn last_request(&self) -> String {
        self.requests.lock().last().cloned().unwrap_or_default()
    }
}

fn query(metric: &str, subject: MetricSubject) -> MetricQuery {
    let metric_selector = "queue in (a,b)".to_owned();
    MetricQuery { namespace: "shop".to_owned(), metric: metric.to_owned(), metric_selector, subject }
}

fn object(api_version: &str, kind: &str) -> ObjectReference {
    let api_version = api_version.to_owned();
    ObjectReference { api_version, kind: kind.to_owned(), namespace: "shop".to_owned(), name: "web".to_owned() }
}

#[tokio::test]
async fn names_and_selectors_stay_text_in_the_request() {
    let delegated = [(CUSTOM, "v1beta1"), (CUSTOM, "v1beta2"), (EXTERNAL, "v1beta1"), ("example.com", "v1")];
    let fixture = Fixture::new(&delegated).await;
    let described = |api_version: &str, kind: &str| MetricSubject::Object(object(api_version, kind));
    let custom = format!("{CUSTOM}/v1beta2/namespaces/shop");
    for (subject, expected) in [
        (MetricSubject::External, format!("{EXTERNAL}/v1beta1/namespaces/shop/a%20b%3F%23?labelSelector")),
        (
            MetricSubject::Pods("app=web".to_owned()),
            format!("{custom}/pods/*/A%20b%3F%23?labelSelector=app%3Dweb&metricLabelSelector"),
        ),
        (described("v1", "Service"), format!("{custom}/services/web/A%20b%3F%23?metricLabelSelector")),
        (described("apps/v1", "Deployment"), format!("{custom}/deployments.apps/web/A%20b%3F%23?metricLabelSelector")),
        (
            described("example.com/v1", "Fleet"),
            format!("{custom}/fleets.example.com/web/A%20b%3F%23?metricLabelSelector"),
        ),
        (described("v1", "Namespace"), format!("{custom}/metrics/A%20b%3F%23?metricLabelSelector")),
    ] {
        let values = fixture.client.read_metric(&query("A b?#", subject)).await;
        assert_eq!(values, Ok(vec![MetricValue { object: "web-1".to_owned(), millis: 1500 }]));
        assert_eq!(fixture.last_request(), format!("GET /apis/{expected}=queue+in+%28a%2Cb%29"));
    }
}

#[tokio::test]
async fn unusable_answers_are_errors() {
    let fixture = Fixture::new(&[(EXTERNAL, "v1beta1")]).await;
    for (metric, expected) in [
        ("huge", RequestError::TooLarge(4)),
        ("garbage", RequestError::Malformed("expected value at line 1 column 1".to_owned())),
        ("nan", RequestError::Malformed("a value is not a finite number".to_owned())),
        ("denied", RequestError::Status { code: 403, detail: "not allowed".to_owned() }),
    ] {
        assert_eq!(fixture.client.read_metric(&query(metric, MetricSubject::External)).await, Err(expected));
    }
    let of_pods = query("load", MetricSubject::Pods("app=web".to_owned()));
    assert_eq!(fixture.client.read_metric(&of_pods).await, Err(RequestError::NoAdapter(CUSTOM)));
}

#[tokio::test]
async fn requests_that_hang_delay_no_other_api() {
    let fixture = Fixture::new(&[(CUSTOM, "v1beta1"), (EXTERNAL, "v1beta1")]).await;
    let hanging = query("hang", MetricSubject::Pods("app=web".to_owned()));
    let working = query("load", MetricSubject::External);
    let requests: Vec<_> = (0..=MAX_CONCURRENT_REQUESTS).map(|_| fixture.client.read_metric(&hanging)).collect();
    tokio::select! {
        biased;
        (first, _, _) = futures_util::future::select_all(requests) => panic!("a hanging request ended first: {first:?}"),
        answer = fixture.client.read_metric(&working) => assert_eq!(answer.unwrap().len(), 1),
    }
}

#[tokio::test]
async fn aggregated_target_is_scaled_only_from_the_expected_count() {
    let fixture = Fixture::new(&[("example.com", "v1")]).await;
    let fleet = object("example.com/v1", "Fleet");
    let path = "/apis/example.com/v1/namespaces/shop/fleets/web/scale";
    let scale = fixture.client.read_scale(&fleet).await.unwrap();
    assert_eq!((scale.replicas, scale.observed_replicas), (2, 1));
    assert_eq!(scale.selector.unwrap().to_string(), "app=web");

    assert_eq!(fixture.client.rescale(&fleet, Rescale { from: 3, to: 5 }).await, Err(RequestError::Conflict));
    assert_eq!(fixture.last_request(), format!("GET {path}"));

    fixture.client.rescale(&fleet, Rescale { from: 2, to: 5 }).await.unwrap();
    let request = fixture.last_request();
    let sent: Value = serde_json::from_str(request.strip_prefix(&format!("PUT {path} ")).unwrap()).unwrap();
    assert_eq!(sent["spec"], json!({"replicas": 5}));
    assert_eq!(sent["metadata"]["resourceVersion"], "7");

    let unknown = fixture.client.read_scale(&object("example.org/v1", "Fleet")).await;
    assert!(matches!(unknown, Err(RequestError::UnknownKind { .. })), "{unknown:?}");
}

#[tokio::test]
async fn default_policy_grants_metrics_and_scale_only() {
    let client = Fixture::new(&[]).await.client;
    for (verb, group, resource, is_allowed) in [
        ("get", CUSTOM, "pods/requests", true),
        ("list", EXTERNAL, "queue", true),
        ("update", "argoproj.io", "rollouts/scale", true),
        ("update", "argoproj.io", "rollouts", false),
        ("get", "", "secrets", false),
    ] {
        let attributes = Attributes::new(verb, group, resource).on("shop", "web");
        let decision = client.api.access().authorize(&client.user, &attributes).await;
        assert_eq!(decision.is_ok(), is_allowed, "{verb} {resource}");
    }
}
