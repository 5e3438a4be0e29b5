//! The IDs that clients choose and the status that workers report, with real daemons on loopback.

use std::{fs, net::UdpSocket, sync::Arc};

use quorate_host::clock::SystemClock;
use quorate_mesh::{Client, Identity, UserIdentity};
use quorate_proto::{
    codec::cap,
    error::Reason,
    ids::RequestId,
    kv::{
        key::Key,
        txn::{Command, Document, Txn},
    },
    rpc::{Request, Response, StatusUpdate, kv::KvRequest},
};
use quorate_tests::{
    e2e::wait::wait_for,
    file_search::SECRET,
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

/// The owner of a client certificate.
#[derive(Clone, Copy)]
enum Sender<'a> {
    User(&'a UserIdentity),
    Node(&'a Identity),
}

/// Sends a request to a member over QUIC. Like the CLI, it retries while the outcome is open.
fn send(machines: &LoopbackCluster, member: &str, sender: Sender<'_>, request: &Request) -> Response {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let endpoints = [machines.address(member)];
    wait_for(&format!("a response from {member}"), WAIT_TIMEOUT, || {
        let response = runtime.block_on(async {
            let clock = Arc::new(SystemClock::start());
            let client = match sender {
                Sender::User(user) => Client::connect(&endpoints, user, clock).await.ok()?,
                Sender::Node(node) => Client::connect_as_node(&endpoints, node, clock).await.ok()?,
            };
            let mut stream = client.open().await.ok()?;
            stream.write_frame(request, cap::API).await.ok()?;
            stream.finish().ok()?;
            let response = stream.read_frame::<Response>(cap::API).await.ok()?;
            drop(stream);
            client.close().await;
            response
        });
        match response {
            Some(Response::Error(error)) if matches!(error.reason, Reason::Unavailable | Reason::Timeout) => {
                Err(error.to_string())
            }
            Some(response) => Ok(response),
            None => Err("the connection failed".to_owned()),
        }
    })
}

fn document(value: &Value) -> Document {
    Document(value.to_string().into())
}

/// Returns the certificate in a CLI configuration that has one context.
fn identity_in(config: &str) -> UserIdentity {
    let config: toml::Table = config.parse().unwrap();
    let context = config["contexts"].as_table().unwrap().values().next().unwrap();
    UserIdentity::from_pem(context["identity"].as_str().unwrap()).unwrap()
}

fn get(machines: &LoopbackCluster, member: &str, object: &str) -> Value {
    serde_json::from_str(&machines.wait_for_output(member, &format!("get {object} -o json"), |_| true)).unwrap()
}

fn uid_in(response: &Response) -> String {
    let Response::Changed { object, .. } = response else { panic!("{response:?}") };
    let object: Value = serde_json::from_slice(&object.0).unwrap();
    object["metadata"]["uid"].as_str().unwrap().to_owned()
}

#[test]
fn client_chooses_no_uid_and_its_retries_stay_idempotent() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.wait_for_output("n1", "get clusterrole edit -o yaml", |role| role.contains("configmaps"));
    let admin = identity_in(&fs::read_to_string(machines.directory().join("quorate/config.toml")).unwrap());
    let eve = identity_in(&machines.run_on("n1", "user add eve -o context --role edit -n default").expect_success());
    let (admin, eve) = (Sender::User(&admin), Sender::User(&eve));
    let create = |id: u128, name: &str| {
        let object = document(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}));
        Request::Create { request: RequestId(id), object, dry_run: false }
    };
    let bits_of = |uid: &str| u128::from_str_radix(&uid.replace('-', ""), 16).unwrap();

    let chosen = bits_of("11111111-2222-4333-8444-555555555555");
    let first = send(&machines, "n1", admin, &create(chosen, "first"));
    assert_ne!(bits_of(&uid_in(&first)), chosen);

    // The same ID is a new request for another object, and for another user.
    let second = send(&machines, "n1", admin, &create(chosen, "second"));
    assert_ne!(uid_in(&second), uid_in(&first));
    assert_eq!(get(&machines, "n1", "configmap second")["metadata"]["uid"], uid_in(&second));
    for id in [chosen, bits_of(&uid_in(&first))] {
        let response = send(&machines, "n1", eve, &create(id, "first"));
        assert!(matches!(&response, Response::Error(error) if error.reason == Reason::AlreadyExists), "{response:?}");
    }

    // The UID of a deleted object does not come back.
    let _ = machines.run_on("n1", "delete configmap second").expect_success();
    let successor = send(&machines, "n1", eve, &create(bits_of(&uid_in(&second)), "second"));
    assert_ne!(uid_in(&successor), uid_in(&second));

    // A user who takes an ID first does not make the store drop another user's write.
    uid_in(&send(&machines, "n1", eve, &create(7, "early")));
    let txn = Txn::new().put(Key::parse("/kv/test/_/key").unwrap(), Document("written".into()));
    let put = Request::Store(KvRequest::Execute(Command::Apply { request: RequestId(7), txn }));
    let outcome = send(&machines, "n1", admin, &put);
    assert!(machines.run_on("n1", "kv get /kv/test/_/key").expect_success().contains("written"));

    // A retry gets the first response through every member, also after the leader has failed.
    let leader = machines.wait_for_health("n1", |health| health.leader);
    machines.kill(&leader);
    for member in ["n1", "n2", "n3"].into_iter().filter(|member| *member != leader) {
        assert_eq!(send(&machines, member, admin, &create(chosen, "first")), first);
        assert_eq!(send(&machines, member, admin, &put), outcome);
    }
}

#[test]
fn worker_report_is_validated_like_any_write() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_until_ready("n1", "n1");
    machines.join_worker("n1", "w1");
    let token = machines.wait_for_output("n1", "token create --worker", |token| token.starts_with("QRT1"));
    // The test holds the address of w2 at the port of w1, so that peers dial only its own sockets.
    let other_address = "127.0.0.2";
    let advertised = machines.address("w1").replace("127.0.0.1", other_address);
    let _socket = UdpSocket::bind(&advertised).unwrap();
    machines.start_with("w2", &["join", token.trim(), "--advertise", &advertised]);
    machines.wait_until_ready("n1", "w2");
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.run_pod("n1", "web", "w1", &SECRET);
    machines.run_pod("n1", "victim", "n1", &SECRET);
    let (pod, victim) = (get(&machines, "n1", "pod web"), get(&machines, "n1", "pod victim"));
    let (own_ip, victim_ip) = (&pod["status"]["podIP"], &victim["status"]["podIP"]);

    // The worker's own daemon would correct the status.
    let worker = machines.identity("w1");
    machines.freeze("w1");
    let report = |update: StatusUpdate| {
        let request = Request::Report { request: RequestId(1), updates: vec![update] };
        assert_eq!(send(&machines, "n1", Sender::Node(&worker), &request), Response::Done);
    };

    for (field, value) in [
        ("containerStatuses", json!("none")),
        ("startTime", json!("yesterday")),
        ("podIP", json!("127.0.0.1")),
        ("podIPs", json!([{"ip": own_ip}, {"ip": victim_ip}])),
        ("podIPs", json!([{"ip": own_ip}, {"ip": "::1"}])),
        ("hostIP", json!(other_address)),
    ] {
        let (namespace, name) = ("default".to_owned(), "web".to_owned());
        let uid = pod["metadata"]["uid"].as_str().unwrap().to_owned();
        report(StatusUpdate::Pod { namespace, name, uid, status: document(&json!({ field: value })) });
        assert_ne!(get(&machines, "n1", "pod web")["status"][field], value, "{field}");
    }

    let own_entry = json!({"type": "InternalIP", "address": "127.0.0.1"});
    for address in [other_address, "not an address"] {
        let addresses = json!([own_entry, {"type": "InternalIP", "address": address}]);
        let status = json!({"addresses": addresses, "capacity": {"cpu": ["many"]}});
        report(StatusUpdate::Node { status: document(&status) });
        let node = get(&machines, "n1", "node w1");
        assert_eq!(node["status"]["addresses"], json!([own_entry]), "{address}");
        assert!(node["status"]["capacity"]["cpu"].is_string(), "{node}");
    }

    let events = machines.run_on("n1", "get events").expect_success();
    for reason in ["InvalidStatus", "ForeignPodIP", "ForeignHostIP", "ForeignNodeAddress"] {
        assert!(events.contains(reason), "{reason} is missing:\n{events}");
    }

    // The worker itself keeps running pods.
    machines.thaw("w1");
    machines.run_pod("n1", "later", "w1", &SECRET);
}
