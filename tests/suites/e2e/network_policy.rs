//! NetworkPolicy tests: the reachability of all pairs of pods on three hosts, for generated
//! policies, against a model that shares no code with the product.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    thread,
    time::Duration,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::{Netns, exchange},
    wait::{ensure, wait_for},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use crate::pod_network::{pod_manifest, shell};

const ROUNDS: u64 = 40;
const POLICIES_PER_ROUND: usize = 4;

const NAMESPACES: [&str; 2] = ["red", "blue"];
const APPS: [&str; 3] = ["api", "db", "web"];
const PROBES: [(&str, u16); 3] = [("TCP", 7000), ("TCP", 7001), ("UDP", 7000)];

/// Silence after which a probe counts as blocked. A slow response only causes another attempt.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

struct Pod {
    namespace: &'static str,
    app: &'static str,
    /// The number of the TCP port that is named `main`.
    main_port: u16,
    netns: Netns,
}

/// Starts each app in each namespace. Every host has two pods.
fn start_pods(cluster: &DevCluster) -> Vec<Pod> {
    cluster.load_images();
    let mut manifests = String::new();
    let mut planned = Vec::new();
    for (shift, namespace) in NAMESPACES.into_iter().enumerate() {
        manifests += &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": {"team": namespace}}}).to_string();
        for (index, app) in APPS.into_iter().enumerate() {
            let main_port = if app == "db" { 7001 } else { 7000 };
            let mut pod = pod_manifest(namespace, &format!("{namespace}-{app}"), HOSTS[(index + shift) % 3], app);
            pod["spec"]["containers"][0]["ports"] = json!([{"name": "main", "containerPort": main_port}]);
            manifests += &pod.to_string();
            planned.push((namespace, app, main_port));
        }
    }
    cluster.apply(&manifests);
    let start = |(namespace, app, main_port)| {
        let netns = Netns::pod(cluster, namespace, &format!("{namespace}-{app}"));
        [7000, 7001].into_iter().for_each(|port| netns.serve(port));
        Pod { namespace, app, main_port, netns }
    };
    planned.into_iter().map(start).collect()
}

fn generate_selector(random: &mut StdRng, key: &str, values: &[&str]) -> Value {
    let value = values.choose(random).unwrap();
    match random.random_range(0..3) {
        0 => json!({}),
        1 => json!({"matchLabels": {key: value}}),
        _ => json!({"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]}]}),
    }
}

fn generate_rule(random: &mut StdRng, peers_field: &str, pods: &[Pod]) -> Value {
    let peer = |random: &mut StdRng| {
        let (apps, teams) = (generate_selector(random, "app", &APPS), generate_selector(random, "team", &NAMESPACES));
        let [one, other] = [0, 1].map(|_| pods.choose(random).unwrap().netns.address);
        match random.random_range(0..5) {
            0 => json!({"podSelector": apps}),
            1 => json!({"namespaceSelector": teams}),
            2 => json!({"podSelector": apps, "namespaceSelector": teams}),
            3 => json!({"ipBlock": {"cidr": format!("{one}/24")}}),
            _ => json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": [format!("{one}/24"), format!("{other}/32")]}}),
        }
    };
    let ports = [
        json!({"protocol": "TCP", "port": 7000}),
        json!({"protocol": "UDP", "port": 7000}),
        json!({"protocol": "TCP", "port": "main"}),
        json!({"protocol": "TCP", "port": 7001, "endPort": 7100}),
        json!({"protocol": "UDP"}),
    ];
    let peers: Vec<_> = (0..random.random_range(0..3)).map(|_| peer(random)).collect();
    let ports: Vec<_> = (0..random.random_range(0..3)).map(|_| ports.choose(random).unwrap()).collect();
    json!({peers_field: peers, "ports": ports})
}

fn generate_policy(random: &mut StdRng, index: usize, pods: &[Pod]) -> Value {
    let types = [json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])];
    let mut spec = json!({"podSelector": generate_selector(random, "app", &APPS), "policyTypes": types.choose(random)});
    for (field, peers_field) in [("ingress", "from"), ("egress", "to")] {
        spec[field] = (0..random.random_range(0..3)).map(|_| generate_rule(random, peers_field, pods)).collect();
    }
    let metadata = json!({"namespace": NAMESPACES[index % 2], "name": format!("policy-{index}")});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec})
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Evaluates a generated selector, which concerns one label.
fn selects(selector: &Value, label: &str) -> bool {
    let required = selector["matchLabels"].as_object().and_then(|labels| labels.values().next());
    required.is_none_or(|value| value == label) && selector["matchExpressions"][0]["values"][0] != label
}

fn in_cidr(cidr: &Value, address: IpAddr) -> bool {
    let ((network, length), IpAddr::V4(address)) = (cidr.as_str().unwrap().split_once('/').unwrap(), address) else {
        panic!()
    };
    (network.parse::<Ipv4Addr>().unwrap().to_bits() ^ address.to_bits()).leading_zeros() >= length.parse().unwrap()
}

/// The model: Kubernetes' definition of NetworkPolicy, for one connection.
fn is_allowed(policies: &[Value], client: &Pod, server: &Pod, (protocol, port): (&str, u16)) -> bool {
    let ends = [("Egress", "egress", "to", client, server), ("Ingress", "ingress", "from", server, client)];
    ends.into_iter().all(|(direction, field, peers_field, own, other)| {
        let applies = |policy: &&Value| {
            policy["metadata"]["namespace"] == own.namespace
                && selects(&policy["spec"]["podSelector"], own.app)
                && list(&policy["spec"]["policyTypes"]).contains(&json!(direction))
        };
        let is_peer = |peer: &Value| match (&peer["ipBlock"], &peer["namespaceSelector"]) {
            (Value::Null, Value::Null) => other.namespace == own.namespace && selects(&peer["podSelector"], other.app),
            (Value::Null, teams) => selects(teams, other.namespace) && selects(&peer["podSelector"], other.app),
            (block, _) => {
                in_cidr(&block["cidr"], other.netns.address)
                    && !list(&block["except"]).iter().any(|cidr| in_cidr(cidr, other.netns.address))
            }
        };
        let is_port = |entry: &Value| {
            entry["protocol"] == protocol
                && match &entry["port"] {
                    Value::Null => true,
                    Value::String(_) => port == server.main_port,
                    first => {
                        (first.as_u64()..=entry["endPort"].as_u64().or(first.as_u64())).contains(&Some(port.into()))
                    }
                }
        };
        let matches = |entries: &Value, is_match: &dyn Fn(&Value) -> bool| {
            list(entries).is_empty() || list(entries).iter().any(is_match)
        };
        let selecting: Vec<_> = policies.iter().filter(applies).collect();
        let mut rules = selecting.iter().flat_map(|policy| list(&policy["spec"][field]));
        selecting.is_empty()
            || rules.any(|rule| matches(&rule[peers_field], &is_peer) && matches(&rule["ports"], &is_port))
    })
}

type Probe<'a> = (&'a Pod, &'a Pod, (&'static str, u16));

fn describe((client, server, (protocol, port)): &Probe<'_>) -> String {
    format!("{} to {} {protocol} {port}", client.netns.name, server.netns.name)
}

fn succeeds((client, server, (protocol, port)): &Probe<'_>) -> bool {
    let to = server.netns.port(*port);
    match *protocol {
        "TCP" => client.netns.connect_within(to, PROBE_TIMEOUT).is_ok(),
        _ => exchange(&client.netns.udp_socket(to).unwrap(), 1, PROBE_TIMEOUT).is_ok(),
    }
}

#[test]
fn reachability_matches_the_model_for_generated_policies() {
    let cluster = DevCluster::up();
    shell(&cluster, "n1", "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables");
    let pods = start_pods(&cluster);
    let pairs = pods.iter().flat_map(|client| pods.iter().map(move |server| (client, server)));
    let pairs = pairs.filter(|(client, server)| client.netns.name != server.netns.name);
    let probes: Vec<Probe<'_>> =
        pairs.flat_map(|(client, server)| PROBES.map(|probe| (client, server, probe))).collect();

    let mut allowed_in_total = 0;
    for seed in 0..ROUNDS {
        let mut random = StdRng::seed_from_u64(seed);
        let policies: Vec<_> =
            (0..POLICIES_PER_ROUND).map(|index| generate_policy(&mut random, index, &pods)).collect();
        let manifests: String = policies.iter().map(Value::to_string).collect();
        let _ =
            cluster.run_with_stdin(if seed == 0 { "apply -f -" } else { "replace -f -" }, &manifests).expect_success();
        let allowed = probes.iter().filter(|(client, server, probe)| is_allowed(&policies, client, server, *probe));
        let expected: BTreeSet<String> = allowed.map(describe).collect();
        allowed_in_total += expected.len();
        wait_for("the model's reachability", WAIT_TIMEOUT, || {
            let actual: BTreeSet<String> = thread::scope(|scope| {
                let running: Vec<_> =
                    probes.iter().map(|probe| scope.spawn(|| succeeds(probe).then(|| describe(probe)))).collect();
                running.into_iter().filter_map(|probe| probe.join().unwrap()).collect()
            });
            let (open, blocked) = (&actual - &expected, &expected - &actual);
            ensure(
                actual == expected,
                format!("seed {seed}\nwrongly open: {open:#?}\nwrongly blocked: {blocked:#?}\n{manifests}"),
            )
        });
    }
    let share = allowed_in_total * 100 / (probes.len() * ROUNDS as usize);
    assert!((15..85).contains(&share), "{share}% of the probes are allowed, so the policies test little");
}

#[test]
fn policy_applies_before_the_first_packet_of_a_pod() {
    let cluster = DevCluster::up();
    let [server] = crate::pod_network::start_pods(&cluster, ["n1"]);
    let dns = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"],
        "egress": [{"to": [dns], "ports": [{"protocol": "UDP", "port": 53}]}],
    });
    cluster.apply(&json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "only-dns"}, "spec": spec}).to_string());
    let script = format!(
        "for to in '{} 7000' '10.213.0.1 443' '10.99.0.1 7443'; do nc -w 1 $to </dev/null >/dev/null 2>&1 && echo reached $to; done
         nslookup -type=a kubernetes.default.svc.cluster.local >/dev/null && echo resolved; echo end; sleep 600",
        server.address
    );
    for host in ["n1", "n2"] {
        let name = format!("client-{host}");
        let mut pod = pod_manifest("default", &name, host, "client");
        pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", script]);
        cluster.apply(&pod.to_string());
        let log = wait_for("the client to finish", WAIT_TIMEOUT, || {
            let log = cluster.run(&format!("logs {name}")).stdout;
            ensure(log.ends_with("end\n"), &log).map(|()| log)
        });
        assert_eq!(log, "resolved\nend\n");
    }
    assert!(cluster.run_ok("explain why pod/web-0 --from client-n2").contains("only-dns"));
}
