use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quorate_objects::kinds::{CLUSTERROLES, Kind};
use quorate_policy::default_policy;
use quorate_proto::{
    ids::RequestId,
    kv::txn::Txn,
    rpc::{
        Request, Response,
        user::{NewUser, UserRequest},
    },
    testing::SeededRandom,
};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use serde_json::{Value, json};

use super::*;
use crate::{
    Api,
    authorization::tests::requests,
    testing::{self, MemoryStore, TestCluster, config_map, document},
};

mod keys;
mod upgrade;

/// A freshly generated token key.
pub(crate) struct TestKey(EcdsaKeyPair);

impl TestKey {
    pub(crate) fn generate() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let der = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Self(EcdsaKeyPair::from_pkcs8(algorithm, der.as_ref(), &random).unwrap())
    }
}

impl TokenKey for TestKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ApiError> {
        Ok(self.0.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec())
    }

    fn public_key(&self) -> Result<Vec<u8>, ApiError> {
        Ok(self.0.public_key().as_ref().to_vec())
    }
}

impl AuditSink for Mutex<Vec<Value>> {
    fn record(&self, event: String, _: crate::BudgetPermit) {
        self.lock().push(serde_json::from_str(&event).unwrap());
    }

    fn count_omitted(&self, tenant: &crate::Tenant) {
        self.lock().push(json!({"omitted": tenant.to_string()}));
    }
}

/// An API server with the default roles and the namespaces `default` and `shop`.
pub(crate) struct Fixture {
    pub(crate) api: Api,
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) audit: Arc<Mutex<Vec<Value>>>,
    pub(crate) random: Arc<SeededRandom>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let mut cluster = TestCluster::new();
        cluster.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "uid": "shop"}}));
        default_policy::objects().into_iter().for_each(|(_, object)| cluster.put(object));
        for name in ["view", "edit", "admin"] {
            let mut role = cluster.snapshot.find(&CLUSTERROLES, None, name).unwrap().object.clone();
            role.set(&["rules"], default_policy::aggregated_rules(&role, &cluster.snapshot).unwrap());
            cluster.put(role.into_value());
        }
        let (store, audit) = (MemoryStore::new(cluster.snapshot), Arc::new(Mutex::default()));
        let api = testing::api(&store);
        api.access().enable_audit(Arc::clone(&audit) as _);
        Self { api, store, audit, random: Arc::new(SeededRandom::new(9)) }
    }

    /// Stores an object without validation.
    pub(crate) fn put(&self, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        self.store.commit(&Txn::new().put(kind.key(object.namespace(), object.name()).unwrap(), object.to_document()));
    }

    /// Sends a request and returns its first response.
    pub(crate) async fn send(&self, caller: &Caller, request: Request) -> Result<Response, ApiError> {
        match self.api.handle(caller.clone(), request).next().await.unwrap() {
            Response::Error(error) => Err(error),
            response => Ok(response),
        }
    }

    fn new_user(&self, name: &str, role: &str, namespace: Option<&str>) -> NewUser {
        NewUser {
            request: self.random.request_id(),
            name: name.to_owned(),
            groups: Vec::new(),
            role: Some(role.to_owned()).filter(|role| !role.is_empty()),
            namespace: namespace.map(str::to_owned),
            signing_request: Bytes::new(),
        }
    }

    /// Registers a user with a role, which may be empty.
    pub(crate) async fn add_user(&self, name: &str, role: &str, namespace: Option<&str>) -> Credential {
        let user = self.new_user(name, role, namespace);
        let response = self.send(&testing::user(), Request::User(UserRequest::Add(user))).await.unwrap();
        let Response::Certified { leaf, .. } = response else { panic!("{response:?}") };
        // The stub's certificate is the name followed by the credential ID.
        let id = String::from_utf8(leaf[name.len()..].to_vec()).unwrap();
        Credential::Registered { name: name.to_owned(), id }
    }

    pub(crate) async fn revoke(&self, name: &str) -> Result<Response, ApiError> {
        let request = UserRequest::Revoke { request: self.random.request_id(), name: name.to_owned() };
        let response = self.send(&testing::user(), Request::User(request)).await;
        self.api.access().end_revoked_streams();
        response
    }

    async fn caller(&self, credential: &Credential) -> Result<Caller, ApiError> {
        self.api.access().authenticate(credential.clone(), None).await
    }

    pub(crate) async fn caller_with_role(&self, name: &str, role: &str, namespace: Option<&str>) -> Caller {
        self.caller(&self.add_user(name, role, namespace).await).await.unwrap()
    }

    async fn apply(&self, caller: &Caller, object: &Value) -> Result<Response, ApiError> {
        let request = Request::Apply { request: self.random.request_id(), object: document(object), dry_run: false };
        self.send(caller, request).await
    }
}

pub(crate) fn role(kind: &str, name: &str, rules: &Value) -> Value {
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "rules": rules})
}

fn binding(role: &str) -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": role},
        "roleRef": default_policy::reference("ClusterRole", role), "subjects": [default_policy::reference("User", "bob")],
    })
}

fn watch() -> Request {
    requests().into_iter().find(|request| matches!(request, Request::WatchFrom { .. })).unwrap()
}

/// The users of the permission tables, from the least to the most privileged: a name, a role and
/// the namespace of its binding.
pub(crate) const USERS: [(&str, &str, Option<&str>); 5] = [
    ("any", "", None),
    ("view", "view", None),
    ("edit", "edit", None),
    ("owner", "admin", None),
    ("cluster-admin", "cluster-admin", None),
];

#[tokio::test]
async fn every_quic_request_needs_the_listed_role() {
    let table = [
        ("any", "Endpoints Status Certify NodeSummary Summary Problems"),
        ("view", "Get List Watch WatchFrom Logs LogsSince Overview Usage UsageIn Reasons Image Volume NodeLoss"),
        ("edit", "Apply Create Replace Patch Delete Evict Scale Connect Delegate Project"),
        ("cluster-admin", "CreateToken ListTokens RevokeToken Leave Backup Store Write User Cluster"),
        // No user may send these over QUIC.
        ("node", "Heartbeat Report SelfTest"),
    ];
    let fixture = Fixture::new();
    let mut callers = Vec::new();
    for (name, role, namespace) in USERS {
        callers.push(fixture.caller_with_role(name, role, namespace).await);
    }
    let outsider = fixture.caller_with_role("outsider", "cluster-admin", Some("shop")).await;
    for mut request in requests() {
        let variant: String = format!("{request:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        let entry = table.iter().find(|(_, variants)| variants.split(' ').any(|listed| listed == variant));
        let needed = entry.unwrap_or_else(|| panic!("`{variant}` has no entry in the table")).0;
        let rank = USERS.iter().position(|(name, ..)| *name == needed).unwrap_or(USERS.len());
        match &mut request {
            Request::Apply { object, .. } | Request::Create { object, .. } | Request::Replace { object, .. } => {
                *object = document(&config_map("settings", &json!({})));
            }
            Request::Scale { object, .. } => object.kind = "deployments".to_owned(),
            _ => {}
        }
        for (index, caller) in callers.iter().enumerate().chain([(0, &outsider)]) {
            let reason = fixture.send(caller, request.clone()).await.err().map(|error| error.reason);
            assert_eq!(reason == Some(Reason::Forbidden), index < rank, "{variant} as {}", caller.user().username);
        }
    }
}

#[test]
fn rules_match_as_in_kubernetes() {
    let rule = |resources: &[&str], names: &[&str]| json!({"verbs": ["get"], "apiGroups": ["apps"], "resources": resources, "resourceNames": names});
    let get = |resource, name| Attributes::new("get", "apps", resource).on("shop", name);
    let url = |url| json!({"verbs": ["get"], "nonResourceURLs": [url]});
    for (rule, attributes, expected) in [
        (rule(&["deployments"], &[]), get("deployments", "web"), true),
        (rule(&["deployments"], &[]), get("deployments/scale", "web"), false),
        (rule(&["deployments/scale"], &[]), get("deployments", "web"), false),
        (rule(&["deployments/*"], &[]), get("deployments/scale", "web"), false),
        (rule(&["*/scale"], &[]), get("deployments/scale", "web"), true),
        (rule(&["*"], &[]), get("deployments/scale", "web"), true),
        (rule(&["*"], &["web"]), get("deployments", "web"), true),
        (rule(&["*"], &["web"]), get("deployments", ""), false),
        (rule(&["*"], &["*"]), get("deployments", "web"), false),
        (rule(&["*"], &[]), Attributes::new("get", "", "pods"), false),
        (rule(&["*"], &[]), Attributes::new("list", "apps", "deployments"), false),
        (rule(&["*"], &[]), Attributes::non_resource("get", "/metrics"), false),
        (url("/apis/*"), Attributes::non_resource("get", "/apis/apps"), true),
        (url("/apis"), Attributes::non_resource("get", "/apis/apps"), false),
        (url("*"), get("deployments", ""), false),
    ] {
        assert_eq!(rbac::rule_allows(&rule, &attributes), expected, "{rule} {attributes:?}");
    }
}

#[tokio::test]
async fn namespace_admin_cannot_escalate() {
    let fixture = Fixture::new();
    let owner = fixture.caller_with_role("ada", "admin", Some("default")).await;
    let rules = |resource| json!([{"verbs": ["get"], "apiGroups": [""], "resources": [resource]}]);
    fixture.apply(&owner, &role("Role", "pods", &rules("pods"))).await.unwrap();
    fixture.apply(&owner, &binding("edit")).await.unwrap();
    let error = fixture.apply(&owner, &role("Role", "pods", &rules("*"))).await.unwrap_err();
    assert_eq!(error.what, r#"roles.rbac.authorization.k8s.io "pods" is forbidden"#);
    assert!(error.because.ends_with("is attempting to grant RBAC permissions not currently held: get *"), "{error}");
    assert_eq!(fixture.apply(&owner, &binding("cluster-admin")).await.unwrap_err().reason, Reason::Forbidden);
    assert_eq!(fixture.apply(&owner, &binding("missing")).await.unwrap_err().reason, Reason::NotFound);

    let repeated = |word| vec![word; 1000];
    let huge = json!([{"verbs": repeated("get"), "apiGroups": repeated(""), "resources": repeated("pods")}]);
    let error = fixture.apply(&owner, &role("Role", "huge", &huge)).await.unwrap_err();
    assert!(error.because.contains("more than 20000 permissions"), "{error}");
}

#[tokio::test]
async fn bind_and_escalate_verbs_lift_the_escalation_check() {
    let fixture = Fixture::new();
    let rule = |verbs: &[&str], resource, names: &[&str]| json!({"verbs": verbs, "apiGroups": ["rbac.authorization.k8s.io"], "resources": [resource], "resourceNames": names});
    let rules = json!([
        rule(&["create", "patch"], "*", &[]),
        rule(&["bind"], "clusterroles", &["edit"]),
        rule(&["escalate"], "roles", &[])
    ]);
    fixture.put(role("ClusterRole", "grantor", &rules));
    let grantor = fixture.caller_with_role("ada", "grantor", None).await;
    let everything = json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]);
    fixture.apply(&grantor, &binding("edit")).await.unwrap();
    fixture.apply(&grantor, &role("Role", "all", &everything)).await.unwrap();
    let mut aggregating = role("ClusterRole", "sum", &json!([]));
    aggregating["aggregationRule"] = json!({"clusterRoleSelectors": [{}]});
    for refused in [binding("admin"), role("ClusterRole", "all", &everything), aggregating] {
        assert_eq!(fixture.apply(&grantor, &refused).await.unwrap_err().reason, Reason::Forbidden, "{refused}");
    }
}

#[tokio::test]
async fn apply_needs_create_for_a_new_object() {
    let fixture = Fixture::new();
    fixture.put(role("ClusterRole", "patcher", &json!([{"verbs": ["patch"], "apiGroups": [""], "resources": ["*"]}])));
    let patcher = fixture.caller_with_role("ada", "patcher", None).await;
    let error = fixture.apply(&patcher, &config_map("settings", &json!({}))).await.unwrap_err();
    assert_eq!(
        error.because,
        r#"User "ada" cannot create resource "configmaps" in API group "" in the namespace "default""#
    );
    fixture.apply(&testing::user(), &config_map("settings", &json!({}))).await.unwrap();
    fixture.apply(&patcher, &config_map("settings", &json!({"a": "1"}))).await.unwrap();
}

#[tokio::test]
async fn ambiguous_namespace_in_a_document_is_refused() {
    let fixture = Fixture::new();
    let editor = fixture.caller_with_role("ada", "edit", Some("default")).await;
    for metadata in [r#""namespace":"default","namespace":"shop""#, r#""namespace":7"#] {
        let text = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"a",{metadata}}}}}"#);
        let object = quorate_proto::kv::txn::Document(text.into());
        let request = Request::Create { request: RequestId(1), object, dry_run: false };
        assert_eq!(fixture.send(&editor, request).await.unwrap_err().reason, Reason::BadRequest, "{metadata}");
    }
}

#[tokio::test]
async fn revocation_ends_watches_and_outlives_a_new_user_of_that_name() {
    let fixture = Fixture::new();
    let registered = fixture.add_user("ada", "edit", None).await;
    for (name, credential) in [("ada", registered), ("admin", Credential::Administrator("admin".to_owned()))] {
        let caller = fixture.caller(&credential).await.unwrap();
        let mut events = fixture.api.handle(caller.clone(), watch());
        while events.next().now_or_never().is_some() {}
        fixture.revoke(name).await.unwrap();
        let rest: Vec<_> = events.collect().await;
        assert!(matches!(&rest[..], [Response::Error(error)] if error.reason == Reason::Unauthorized), "{rest:?}");

        let successor = fixture.caller_with_role(name, "", None).await;
        assert_eq!(fixture.caller(&credential).await.unwrap_err().reason, Reason::Unauthorized);
        assert_eq!(fixture.send(&successor, watch()).await.unwrap_err().reason, Reason::Forbidden, "the role is gone");
    }
    assert_eq!(fixture.revoke("nobody").await.unwrap_err().reason, Reason::NotFound);
}

#[tokio::test]
async fn renewal_keeps_the_credential_id() {
    let fixture = Fixture::new();
    let renew = async |caller: &Caller| {
        match fixture.send(caller, Request::Certify { signing_request: Bytes::new() }).await.unwrap() {
            // The stub's certificate is the name followed by the credential ID.
            Response::Certified { leaf, .. } => String::from_utf8(leaf.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let credential = fixture.add_user("ada", "", None).await;
    let Credential::Registered { id, .. } = &credential else { panic!() };
    assert_eq!(renew(&fixture.caller(&credential).await.unwrap()).await, format!("ada{id}"));

    let root = Caller::local("root");
    assert_eq!(renew(&root).await, "root");
    fixture.revoke("root").await.unwrap();
    let id = renew(&root).await.strip_prefix("root").unwrap().to_owned();
    let renewed = fixture.caller(&Credential::Registered { name: "root".to_owned(), id }).await.unwrap();
    assert!(renewed.user().is_administrator(), "root on a node must not be locked out");
}

#[tokio::test]
async fn adding_a_user_checks_name_role_and_caller() {
    let fixture = Fixture::new();
    let add = async |caller: &Caller, user: &NewUser| {
        fixture.send(caller, Request::User(UserRequest::Add(user.clone()))).await.err().map(|error| error.reason)
    };
    let (admin, ada) = (testing::user(), fixture.new_user("ada", "view", Some("shop")));
    assert_eq!([add(&admin, &ada).await, add(&admin, &ada).await], [None, None], "a retry succeeds");
    for (name, role, namespace, reason) in [
        ("ada", "", None, Reason::AlreadyExists),
        ("admin", "", None, Reason::AlreadyExists),
        ("root", "", None, Reason::Invalid),
        ("bob", "viewer", None, Reason::NotFound),
        ("bob", "view", Some("missing"), Reason::NotFound),
    ] {
        assert_eq!(add(&admin, &fixture.new_user(name, role, namespace)).await, Some(reason), "{name} {role}");
    }
    let rules = json!([{"verbs": ["create"], "apiGroups": ["quorate.dev"], "resources": ["users"]}]);
    fixture.put(role("ClusterRole", "registrar", &rules));
    let registrar = fixture.caller_with_role("eve", "registrar", None).await;
    let master = NewUser { groups: vec!["system:masters".to_owned()], ..fixture.new_user("bob", "", None) };
    assert_eq!(add(&registrar, &master).await, Some(Reason::Forbidden));

    let Ok(Response::Table(table)) = fixture.send(&admin, Request::User(UserRequest::List)).await else { panic!() };
    assert_eq!(
        table.rows.iter().map(|row| row.cells.join(" ")).collect::<Vec<_>>(),
        [
            "ada Active <none> shop/view",
            "admin Active system:masters <none>",
            "eve Active <none> registrar",
            "root Active system:masters <none>"
        ]
    );
}

#[tokio::test]
async fn request_id_does_not_select_a_credential() {
    let fixture = Fixture::new();
    let add = async |caller: &str, user: &NewUser| {
        fixture.send(&Caller::local(caller), Request::User(UserRequest::Add(user.clone()))).await
    };
    let ada = fixture.new_user("ada", "", None);
    let first = add("anna", &ada).await.unwrap();
    assert_eq!(add("anna", &ada).await.unwrap(), first, "a retry gets the same credential ID");
    assert_eq!(add("eve", &ada).await.unwrap_err().reason, Reason::AlreadyExists);

    let Response::Certified { leaf, .. } = &first else { panic!("{first:?}") };
    let id = String::from_utf8(leaf["ada".len()..].to_vec()).unwrap();
    let chosen = NewUser { request: id.parse().unwrap(), ..ada.clone() };
    assert_eq!(add("anna", &chosen).await.unwrap_err().reason, Reason::AlreadyExists);

    fixture.revoke("ada").await.unwrap();
    assert_eq!(add("anna", &ada).await.unwrap_err().because, "the user was added, but has been revoked since");
    add("anna", &chosen).await.unwrap();
    let revoked = Credential::Registered { name: "ada".to_owned(), id };
    assert_eq!(fixture.caller(&revoked).await.unwrap_err().reason, Reason::Unauthorized);
}

#[tokio::test]
async fn tenant_that_has_filled_its_audit_queue_cannot_act_unrecorded() {
    let fixture = Fixture::new();
    let flooder = fixture.caller_with_role("eve", "edit", None).await;
    let other = fixture.caller_with_role("ada", "edit", None).await;
    let budgets = fixture.api.access().budgets().for_tenant(crate::Tenant::from_caller(&flooder));
    let queued: Vec<_> = std::iter::from_fn(|| budgets.grant(crate::Resource::AuditEvents, 1)).collect();
    let settings = config_map("settings", &json!({}));

    let error = fixture.apply(&flooder, &settings).await.unwrap_err();
    assert!(error.because.ends_with("budget of 16384 audit events that wait for the disk"), "{error}");
    assert_eq!(fixture.audit.lock().pop(), Some(json!({"omitted": "user `eve`"})));
    fixture.send(&flooder, watch()).await.unwrap();

    let applied = fixture.apply(&other, &settings).await.unwrap();
    assert!(matches!(applied, Response::Changed { change: ChangeKind::Created, .. }), "{applied:?}");
    assert_eq!(fixture.audit.lock().pop().unwrap()["user"]["username"], "ada");
    drop(queued);
    fixture.apply(&flooder, &settings).await.unwrap();
}

#[tokio::test]
async fn audit_records_changes_and_refusals_without_contents() {
    let fixture = Fixture::new();
    let viewer = fixture.caller_with_role("ada", "view", None).await;
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "stringData": {"a": "hunter2"}});
    fixture.apply(&testing::user(), &secret).await.unwrap();
    fixture.apply(&viewer, &secret).await.unwrap_err();
    fixture.send(&viewer, watch()).await.unwrap();
    let events = fixture.audit.lock();
    let summary = |event: &Value| {
        let fields = ["/user/username", "/verb", "/objectRef/resource", "/objectRef/name", "/responseStatus/code"];
        fields.map(|field| event.pointer(field).unwrap().to_string().replace('"', "")).join(" ")
    };
    assert_eq!(
        events.iter().map(summary).collect::<Vec<_>>(),
        ["anna create users ada 200", "anna patch secrets db 200", "ada patch secrets db 403"]
    );
    assert!(events.iter().all(|event| !event.to_string().contains("hunter2") && event.get("requestObject").is_none()));
}
