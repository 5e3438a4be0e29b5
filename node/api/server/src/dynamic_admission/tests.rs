//! Tests of admission through the write handler, with webhooks that run on a loopback HTTP server.

use std::sync::Arc;

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_objects::{kinds::PODS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::{Txn, Write},
    random::Random as _,
    rpc::{
        streaming::{Connect, StreamKind},
        write::{DeleteOptions, WriteOperation, WriteRequest},
    },
    testing::SeededRandom,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::{
    Api,
    testing::{self, MemoryStore, TestCluster, config_map, deployment, document, pod, reference, user},
};

struct Fixture {
    api: Api,
    store: Arc<MemoryStore>,
    random: SeededRandom,
    port: u16,
    /// The path and the `AdmissionRequest` of each call.
    calls: Arc<Mutex<Vec<(String, Value)>>>,
    _server: AbortOnDropHandle<()>,
}

/// Answers as the path says: `/allow`, `/deny`, `/garbage`, `/hang`, `/sidecar`, `/secret`, `/nil`,
/// `/rename`, or `/label/NAME`, which sets that label to the number of other labels.
async fn answer(path: &str, request: &Value) -> Value {
    let patched =
        |patch: Value| json!({"allowed": true, "patch": BASE64.encode(json!([patch]).to_string().as_bytes())});
    let mut response = match path.split('/').collect::<Vec<_>>()[1..] {
        ["allow"] => json!({"allowed": true, "warnings": ["noted"]}),
        ["deny"] => json!({"allowed": false, "status": {"code": 403, "message": "not today"}}),
        ["hang"] => std::future::pending().await,
        ["sidecar"] => {
            patched(json!({"op": "add", "path": "/spec/containers/-", "value": {"name": "proxy", "image": "proxy:1"}}))
        }
        ["secret"] => patched(json!({"op": "add", "path": "/spec/imagePullSecrets/-", "value": {"name": "b"}})),
        ["nil"] => json!({"allowed": true, "patch": BASE64.encode(b"null"), "status": {"metadata": {}}}),
        ["rename"] => patched(json!({"op": "replace", "path": "/metadata/name", "value": "other"})),
        ["label", name] => {
            let mut labels = request["object"]["metadata"]["labels"].as_object().cloned().unwrap_or_default();
            labels.remove(name);
            labels.insert(name.to_owned(), json!(labels.len().to_string()));
            patched(json!({"op": "add", "path": "/metadata/labels", "value": labels}))
        }
        _ => return json!("garbage"),
    };
    response["uid"] = request["uid"].clone();
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
}

impl Fixture {
    async fn new() -> Self {
        let (listener, calls) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<Mutex<Vec<_>>>::default());
        let (port, recorded) = (listener.local_addr().unwrap().port(), Arc::clone(&calls));
        let service = service_fn(move |request: Request<Incoming>| {
            let calls = Arc::clone(&recorded);
            async move {
                let path = request.uri().path().to_owned();
                let review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
                calls.lock().push((path.clone(), review["request"].clone()));
                let body = answer(&path, &review["request"]).await.to_string();
                Ok::<_, !>(Response::new(Full::new(Bytes::from(body))))
            }
        });
        let server = TaskTracker::new().spawn(async move {
            let connections = TaskTracker::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
            }
        });
        let store = MemoryStore::new(TestCluster::new().snapshot);
        let (api, random) = (testing::api(&store), SeededRandom::default());
        Self { api, store, random, port, calls, _server: AbortOnDropHandle::new(server) }
    }

    async fn write(&self, operation: WriteOperation) -> Result<(Value, Vec<String>), ApiError> {
        let result = self.api.write(&user(), &WriteRequest::new(self.random.request_id(), operation, false)).await?;
        Ok((serde_json::from_slice(&result.object.0).unwrap(), result.warnings))
    }

    async fn apply(&self, object: &Value) -> Result<(Value, Vec<String>), ApiError> {
        self.write(WriteOperation::Apply(document(object))).await
    }

    async fn delete(&self, kind: &str, name: &str) -> Result<(Value, Vec<String>), ApiError> {
        self.write(WriteOperation::Delete(reference(kind, name), DeleteOptions::default())).await
    }

    /// Configures `Mutating` or `Validating` webhooks for everything. Each has a path and overrides.
    async fn configure(&self, role: &str, webhooks: &[(&str, Value)]) {
        let webhook = |(number, (path, overrides)): (usize, &(&str, Value))| {
            let mut webhook = json!({
                "name": format!("hook{number}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": {"url": format!("https://127.0.0.1:{}{path}", self.port)},
                "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}],
            });
            json_patch::merge(&mut webhook, overrides);
            webhook
        };
        let mut configuration = admission_object(&format!("{role}WebhookConfiguration"));
        configuration["webhooks"] = webhooks.iter().enumerate().map(webhook).collect();
        self.apply(&configuration).await.unwrap();
    }

    /// Returns one field of each request since the last call of this function.
    fn seen(&self, field: &str) -> Vec<Value> {
        self.calls.lock().drain(..).map(|(_, request)| request.pointer(field).cloned().unwrap_or_default()).collect()
    }
}

fn admission_object(kind: &str) -> Value {
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "test"}})
}

fn settings() -> Value {
    config_map("settings", &json!({"mode": "fast"}))
}

#[tokio::test]
async fn validating_webhook_sees_each_operation() {
    let cluster = Fixture::new().await;
    cluster.configure("Validating", &[("/allow", json!({}))]).await;
    assert_eq!(cluster.apply(&deployment("web")).await.unwrap().1, ["noted"]);
    cluster.write(WriteOperation::Scale(reference("deploy", "web"), 7)).await.unwrap();
    cluster.delete("deploy", "web").await.unwrap();
    let fields = ["/operation", "/subResource", "/kind/kind", "/object/spec/replicas", "/oldObject/spec/replicas"];
    let calls = cluster.calls.lock();
    let seen: Vec<_> = calls.iter().map(|(_, request)| json!(fields.map(|field| request.pointer(field)))).collect();
    let expected = [
        json!(["CREATE", null, "Deployment", 3, null]),
        json!(["UPDATE", "scale", "Scale", 7, 3]),
        json!(["DELETE", null, "Deployment", null, 7]),
    ];
    assert_eq!(seen, expected);
    assert_eq!(calls[0].1["userInfo"], json!(*user().user()));
}

#[tokio::test]
async fn denial_has_the_webhooks_status_and_writes_nothing() {
    let cluster = Fixture::new().await;
    cluster.configure("Validating", &[("/allow", json!({})), ("/deny", json!({}))]).await;
    let (before, error) = (cluster.store.current().revision(), cluster.apply(&settings()).await.unwrap_err());
    assert_eq!(error.because, r#"admission webhook "hook1.example.com" denied the request: not today"#);
    assert_eq!((error.reason, cluster.store.current().revision()), (Reason::Forbidden, before));
}

#[tokio::test]
async fn mutations_chain_and_reinvoke() {
    let cluster = Fixture::new().await;
    let webhooks =
        [("/label/a", json!({"reinvocationPolicy": "IfNeeded"})), ("/label/b", json!({})), ("/sidecar", json!({}))];
    cluster.configure("Mutating", &webhooks).await;
    let mut manifest = pod("web");
    manifest["metadata"]["labels"] = json!({});
    let (created, _) = cluster.apply(&manifest).await.unwrap();
    assert_eq!(created["metadata"]["labels"], json!({"a": "1", "b": "1"}));
    assert_eq!(created["spec"]["containers"][1]["imagePullPolicy"], "IfNotPresent", "the sidecar is defaulted");
}

#[tokio::test]
async fn webhook_sees_a_pod_as_kubernetes_sends_it() {
    let cluster = Fixture::new().await;
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"},
        "imagePullSecrets": [{"name": "a"}],
    });
    cluster.apply(&account).await.unwrap();
    cluster.configure("Mutating", &[("/nil", json!({})), ("/secret", json!({}))]).await;
    let (created, _) = cluster.apply(&pod("web")).await.unwrap();
    assert_eq!(created["spec"]["imagePullSecrets"], json!([{"name": "a"}, {"name": "b"}]));
    assert_eq!(cluster.seen("/object/status"), [json!({}), json!({})]);
}

#[tokio::test]
async fn patch_of_a_validating_webhook_is_ignored() {
    let cluster = Fixture::new().await;
    cluster.configure("Validating", &[("/sidecar", json!({}))]).await;
    assert_eq!(cluster.apply(&settings()).await.unwrap().0["spec"], Value::Null);
}

#[tokio::test]
async fn mutation_applies_to_an_otherwise_unchanged_object() {
    let cluster = Fixture::new().await;
    cluster.apply(&settings()).await.unwrap();
    cluster.configure("Mutating", &[("/label/a", json!({}))]).await;
    let (first, second) = (cluster.apply(&settings()).await.unwrap().0, cluster.apply(&settings()).await.unwrap().0);
    assert_eq!(first["metadata"]["labels"]["a"], "0");
    assert_eq!(first, second, "a repeated mutation writes nothing");
}

#[tokio::test]
async fn mutation_cannot_rename_or_invalidate() {
    let cluster = Fixture::new().await;
    for (path, reason) in [("/rename", Reason::Internal), ("/label/-", Reason::Invalid)] {
        cluster.configure("Mutating", &[(path, json!({}))]).await;
        assert_eq!(cluster.apply(&settings()).await.unwrap_err().reason, reason, "{path}");
    }
}

#[tokio::test]
async fn failure_policy_decides_and_the_webhook_stays_deletable() {
    for (path, cause) in [("/garbage", "is malformed"), ("/hang", "did not respond within 1 s")] {
        let cluster = Fixture::new().await;
        cluster.configure("Mutating", &[(path, json!({"timeoutSeconds": 1, "failurePolicy": "Ignore"}))]).await;
        cluster.apply(&settings()).await.unwrap();
        cluster.configure("Mutating", &[(path, json!({"timeoutSeconds": 1}))]).await;
        let error = cluster.delete("configmap", "settings").await.unwrap_err();
        assert!(error.reason == Reason::Internal && error.because.contains(cause), "{error}");
        cluster.delete("mutatingwebhookconfiguration", "test").await.unwrap();
        cluster.delete("configmap", "settings").await.unwrap();
    }
}

#[tokio::test]
async fn rules_selectors_and_conditions_limit_the_calls() {
    let rule = |changes: Value| {
        let mut rule =
            json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
        json_patch::merge(&mut rule, &changes);
        json!({"rules": [rule]})
    };
    let condition = |expression| json!({"matchConditions": [{"name": "test", "expression": expression}]});
    for (overrides, is_called) in [
        (rule(json!({})), true),
        (rule(json!({"resources": ["configmaps/*"]})), true),
        (rule(json!({"resources": ["*/status"]})), false),
        (rule(json!({"operations": ["UPDATE"]})), false),
        (rule(json!({"apiGroups": ["apps"]})), false),
        (rule(json!({"scope": "Cluster"})), false),
        (json!({"objectSelector": {"matchLabels": {"a": "b"}}}), false),
        (json!({"namespaceSelector": {"matchLabels": {"a": "b"}}}), false),
        (json!({"namespaceSelector": {"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]}}), true),
        (condition("object.data.mode == 'fast' && request.operation == 'CREATE'"), true),
        (json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}}}), true),
        (condition("oldObject != null"), false),
    ] {
        let cluster = Fixture::new().await;
        cluster.configure("Validating", &[("/deny", overrides.clone())]).await;
        assert_eq!(cluster.apply(&settings()).await.is_err(), is_called, "{overrides}");
        assert_eq!(cluster.seen("/name").len(), usize::from(is_called), "{overrides}");
    }
}

#[tokio::test]
async fn made_up_subresource_does_not_evade_a_rule() {
    let cluster = Fixture::new().await;
    cluster.apply(&deployment("web")).await.unwrap();
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["deployments"]});
    cluster.configure("Validating", &[("/deny", json!({"rules": [rule]}))]).await;
    let mut changed = deployment("web");
    changed["spec"]["paused"] = json!(true);
    for subresource in ["scale", "other"] {
        let write = WriteRequest::new(cluster.random.request_id(), WriteOperation::Replace(document(&changed)), false);
        let write = WriteRequest { subresource: Some(subresource.to_owned()), ..write };
        assert!(cluster.api.write(&user(), &write).await.is_err(), "{subresource}");
    }
}

#[tokio::test]
async fn webhook_for_another_version_gets_a_converted_object() {
    let cluster = Fixture::new().await;
    let rule = json!({"operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"], "resources": ["*"]});
    cluster.configure("Validating", &[("/allow", json!({"rules": [rule]}))]).await;
    cluster.apply(&testing::autoscaler("web")).await.unwrap();
    assert_eq!(cluster.seen("/object/apiVersion"), ["autoscaling/v1"]);
}

#[tokio::test]
async fn exec_and_file_copies_are_reviewed() {
    let (cluster, mut manifest) = (Fixture::new().await, pod("web"));
    manifest["metadata"]["namespace"] = json!("default");
    manifest["spec"]["nodeName"] = json!("n1");
    cluster.store.commit(&Txn::new().put(PODS.key(None, "web").unwrap(), document(&manifest)));
    cluster.configure("Validating", &[("/deny", json!({}))]).await;
    for purpose in [
        StreamKind::Exec { command: vec!["sh".into()], stdin: false, tty: false },
        StreamKind::Read { path: "/".into() },
    ] {
        let connect =
            Connect { namespace: "default".into(), pod: "web".into(), container: None, purpose, requested_by: None };
        assert_eq!(cluster.api.connect(&user(), connect).await.unwrap_err().reason, Reason::Forbidden);
    }
    assert_eq!(cluster.seen("/object/command/0"), ["sh", "tar"]);
}

#[tokio::test]
async fn controllers_pods_are_mutated_and_held_to_the_quota() {
    let cluster = Fixture::new().await;
    let owned = |name: &str| {
        let mut pod = pod(name);
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "set", "controller": true});
        pod["metadata"] = json!({
            "name": name, "namespace": "default", "uid": name, "creationTimestamp": "2027-01-15T08:00:00Z", "ownerReferences": [owner],
        });
        pod["status"] = json!({"phase": "Pending"});
        (PODS.key(None, name).unwrap(), document(&pod))
    };
    let txn = ["a", "b", "c"].map(owned).into_iter().fold(Txn::new(), |txn, (key, pod)| txn.create(key, pod));
    let reviewer = || cluster.api.pod_reviewer(Arc::new(cluster.store.current()));
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "pods"}, "spec": {"hard": {"pods": "2"}}});
    cluster.apply(&quota).await.unwrap();
    assert!(!reviewer().selects(&txn));

    cluster.configure("Mutating", &[("/sidecar", json!({}))]).await;
    assert!(reviewer().selects(&txn));
    let containers = |write: &Write| match write {
        Write::Put(_, pod) => Object::from_document(pod).unwrap().items(&["spec", "containers"]).len(),
        Write::Delete(_) => 0,
    };
    assert_eq!(reviewer().review(txn.clone()).await.unwrap().writes.iter().map(containers).collect::<Vec<_>>(), [2, 2]);
    assert_eq!(cluster.seen("/userInfo/username")[0], "system:serviceaccount:kube-system:replicaset-controller");

    cluster.configure("Validating", &[("/deny", json!({}))]).await;
    assert!(reviewer().review(txn).await.unwrap_err().to_string().ends_with("not today"));
}

#[tokio::test]
async fn policy_uses_parameters_variables_and_actions() {
    let cluster = Fixture::new().await;
    let rule =
        json!({"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]});
    let mut policy = admission_object("ValidatingAdmissionPolicy");
    policy["spec"] = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "variables": [{"name": "unused", "expression": "object.missing"}, {"name": "most", "expression": "int(params.data.most)"}],
        "validations": [{
            "expression": "object.spec.replicas <= variables.most",
            "messageExpression": "'at most ' + params.data.most + ' in ' + namespaceObject.metadata.name",
        }],
    });
    cluster.apply(&policy).await.unwrap();
    cluster.apply(&deployment("unbound")).await.unwrap();
    let bind = async |action: &str| {
        let mut binding = admission_object("ValidatingAdmissionPolicyBinding");
        let parameters = json!({"name": "limits", "parameterNotFoundAction": "Deny"});
        binding["spec"] = json!({"policyName": "test", "validationActions": [action], "paramRef": parameters});
        cluster.apply(&binding).await.unwrap();
    };
    bind("Deny").await;
    assert!(cluster.apply(&deployment("web")).await.unwrap_err().because.contains("no params found"));
    cluster.apply(&config_map("limits", &json!({"most": "2"}))).await.unwrap();
    let error = cluster.apply(&deployment("web")).await.unwrap_err();
    assert_eq!(
        error.because,
        "ValidatingAdmissionPolicy 'test' with binding 'test' denied request: at most 2 in default"
    );
    bind("Warn").await;
    assert!(cluster.apply(&deployment("web")).await.unwrap().1[0].ends_with("at most 2 in default"));
}

#[tokio::test]
async fn invalid_configuration_names_each_field() {
    let mut configuration = admission_object("ValidatingWebhookConfiguration");
    configuration["webhooks"] = json!([{
        "name": "short", "clientConfig": {"url": "http://127.0.0.1/"}, "timeoutSeconds": 31, "sideEffects": "Some",
        "admissionReviewVersions": ["v9"], "matchConditions": [{"name": "test", "expression": "1 +"}],
    }]);
    let error = Fixture::new().await.apply(&configuration).await.unwrap_err();
    for field in [
        "name",
        "clientConfig.url",
        "timeoutSeconds",
        "sideEffects",
        "admissionReviewVersions",
        "matchConditions[0].expression",
    ] {
        assert!(error.because.contains(&format!("`webhooks[0].{field}`")), "{field}: {error}");
    }
}
