//! Tests of names, ports and network isolation.

use quorate_objects::{
    compose::{INTERNAL_NETWORKS, name_hash},
    dns_names::{DNS_NAMES, DNS_NETWORKS},
};
use quorate_routing::{endpoints::ALL_PORTS, network_policy::HOST_PORT_RULE};
use serde_json::json;

use super::*;

/// Returns the published ports of `web` as `TYPE PUBLISHED:TARGET/PROTOCOL`.
fn published(entry: &str) -> Vec<String> {
    let project = project(&web(&format!("ports: [{entry}]")));
    let list = |ports: &Value| ports.as_array().cloned().unwrap_or_default();
    let mut found = Vec::new();
    for spec in
        ["web-published", "web-node-ports"].iter().filter_map(|name| Some(&find(&project, "Service", name)?["spec"]))
    {
        let format =
            |port: &Value| format!("{} {}:{}/{}", spec["type"], port["port"], port["targetPort"], port["protocol"]);
        found.extend(list(&spec["ports"]).iter().map(format));
    }
    let format = |port: &Value| {
        format!("{} {}:{}/{}", port["hostIP"], port["hostPort"], port["containerPort"], port["protocol"])
    };
    found.extend(list(&container(&project)["ports"]).iter().map(format));
    found.iter().map(|text| text.replace('"', "")).collect()
}

#[test]
fn every_port_syntax_is_published() {
    for (entry, expected) in [
        ("80", &["NodePort 80:80/TCP"][..]),
        ("22:22", &["LoadBalancer 22:22/TCP"]),
        ("'0.0.0.0:53:5353/udp', '[::]:53:5353/udp'", &["LoadBalancer 53:5353/UDP"]),
        ("8000-8001:9000-9001", &["LoadBalancer 8000:9000/TCP", "LoadBalancer 8001:9001/TCP"]),
        ("8000-8009:80", &["LoadBalancer 8000:80/TCP"]),
        ("127.0.0.1:81:80", &["127.0.0.1 81:80/TCP"]),
        ("'127.0.0.1::80'", &["127.0.0.1 80:80/TCP"]),
        ("'[::1]:81:80', '::1:82:80'", &["::1 81:80/TCP", "::1 82:80/TCP"]),
        ("{target: 80, published: '81', name: a}", &["LoadBalancer 81:80/TCP"]),
        ("{target: 80, published: 81, mode: host, protocol: udp}", &["null 81:80/UDP"]),
    ] {
        assert_eq!(published(entry), expected, "{entry}");
    }
    for entry in ["0", "70000", "a:80", "2-1", "1-3:1-2", "80/sctp", "nas:80:80", "'80:81', '80:82'"] {
        assert!(error(&web(&format!("ports: [{entry}]"))).starts_with("compose.yaml:4: `ports` "), "{entry}");
    }
}

#[test]
fn policy_opens_a_port_no_wider_than_its_address() {
    let ports = "ports: ['127.0.0.1:81:1', '[::1]:82:2', '[::ffff:127.0.0.2]:83:3', '10.0.0.5:84:4/udp', '85:5']";
    let project = project(&web(ports));
    let policy = object(&project, "NetworkPolicy", "web");
    let rule = |port: u16, protocol: &str| json!({"ports": [{"port": port, "protocol": protocol}]});
    assert_eq!(policy["spec"]["ingress"].as_array().unwrap()[1..], [rule(5, "TCP"), rule(4, "UDP")]);
    assert_eq!(policy["metadata"]["annotations"][HOST_PORT_RULE], "2");
}

#[test]
fn service_without_a_way_outside_publishes_nothing() {
    const NETWORKS: &str = "networks: {back: {internal: true}}";
    for (keys, is_published) in
        [("networks: [back]", false), ("network_mode: none", false), ("networks: [back, default]", true)]
    {
        let project = project(&(web(&format!("ports: [80, '81:81', '127.0.0.1:82:82']\n{keys}")) + NETWORKS));
        let found = [
            find(&project, "Service", "web-published").is_some(),
            find(&project, "Service", "web-node-ports").is_some(),
            container(&project).to_string().contains("hostPort"),
            object(&project, "NetworkPolicy", "web")["spec"]["ingress"].to_string().contains("ports"),
            !warnings(&project).iter().any(|warning| warning.contains("publishes nothing")),
        ];
        assert_eq!(found, [is_published; 5], "{keys}");
    }
    let member = web("ports: ['81:81']\nnetwork_mode: service:vpn") + "  vpn: {image: vpn, networks: [back]}\n";
    assert!(find(&project(&(member + NETWORKS)), "Service", "vpn-published").is_none());
}

#[test]
fn internal_network_also_closes_a_project_that_joins_it() {
    let networks = "networks: {back: {internal: true, name: vault}, own: {internal: true}}";
    let owner = project(&(web("networks: [back, default, own]") + networks));
    let declared = &object(&owner, "NetworkPolicy", "web")["metadata"]["annotations"][INTERNAL_NETWORKS];
    assert_eq!(declared, "vault,shop-own");

    let text = web("networks: [vault]\nports: ['81:81']") + "networks: {vault: {external: true}}";
    let mut options = options();
    options.site.internal_networks.insert(name_hash("vault"));
    let joined = convert_files(&options, &[("compose.yaml", &text)]).unwrap();
    let policy = object(&joined, "NetworkPolicy", "web");
    assert!(find(&joined, "Service", "web-published").is_none() && policy["spec"]["egress"].is_array());
    assert_eq!(policy["metadata"]["annotations"][INTERNAL_NETWORKS], "vault");
    assert_eq!(crate::opened_service(&joined, &options.site.internal_networks), None);
    assert_eq!(crate::opened_service(&project(&text), &options.site.internal_networks), Some("web"));
}

#[test]
fn bridge_options_that_restrict_access_are_honoured() {
    let options =
        "com.docker.network.bridge.host_binding_ipv4: 127.0.0.1, com.docker.network.bridge.enable_icc: 'false'";
    let project = project(&format!("{}networks: {{default: {{driver_opts: {{{options}}}}}}}", web("ports: ['81:80']")));
    assert_eq!(container(&project)["ports"][0]["hostIP"], "127.0.0.1");
    assert!(find(&project, "Service", "web-published").is_none());
    assert_eq!(object(&project, "NetworkPolicy", "web")["spec"].get("ingress"), None);
}

fn annotation<'a>(project: &'a Project, service: &str, key: &str) -> &'a Value {
    &object(project, "Service", service)["metadata"]["annotations"][key]
}

#[test]
fn name_has_a_cluster_ip_on_all_ports() {
    for (keys, is_headless) in [
        ("", false),
        ("ports: [80]", false),
        ("expose: [80]", false),
        ("deploy: {endpoint_mode: vip}", false),
        ("ports: [80]\ndeploy: {endpoint_mode: vip}", false),
        ("expose: [80]\ndeploy: {endpoint_mode: dnsrr}", true),
        ("network_mode: host", true),
    ] {
        let project = project(&web(keys));
        let spec = &object(&project, "Service", "web")["spec"];
        assert_eq!(spec["clusterIP"] == "None", is_headless, "{keys}");
        assert_eq!(annotation(&project, "web", ALL_PORTS).is_null(), is_headless, "{keys}");
        assert!(is_headless || spec["ports"].is_array(), "a cluster IP needs a port: {keys}");
    }
}

const DATABASE: &str = "  my_db: {image: i, container_name: Store, hostname: web, \
    networks: {default: {aliases: [sql.example., localhost]}}}";

#[test]
fn names_are_listed_as_written() {
    let text = web("links: ['my_db:linked']\nhostname: www\ndomainname: example.com") + DATABASE;
    let project = project(&text);
    assert_eq!(annotation(&project, "my-db", DNS_NAMES), "linked,my-db,my_db,sql-example,sql.example,store");
    assert_eq!(annotation(&project, "web", DNS_NAMES), "shop-web-1,web,www,www-example-com,www.example.com");
    assert_eq!(annotation(&project, "web", DNS_NETWORKS), "shop-default");
    assert_eq!(workload(&project, "web")["spec"]["template"]["metadata"]["annotations"][DNS_NETWORKS], "shop-default");
    assert_eq!(warnings(&project), ["compose.yaml:7: the name `web` is ignored: it belongs to another service"]);
    let namesakes = error("services: {a_b: {image: i}, a-b: {image: i, profiles: [other]}}");
    assert_eq!(namesakes, "compose.yaml:1: `a-b` and `a_b` both become the service `a-b`");
}

#[test]
fn names_that_cannot_resolve_are_reported() {
    let others = "  a: {image: i}\n  b: {image: i}\n  z: {image: i, links: ['b:db']}";
    let project = project(&(web("links: ['a:db']\nnetworks: {default: {aliases: ['*.example']}}") + others));
    let expected = [
        "compose.yaml:5: `*.example` is not a DNS name, so it does not resolve",
        "compose.yaml:8: the name `db` is ignored: it belongs to another service",
    ];
    assert_eq!(warnings(&project), expected);
    let aliases: Vec<_> = (0..512).map(|number| format!("a{number}")).collect();
    let message = error(&web(&format!("networks: {{default: {{aliases: [{}]}}}}", aliases.join(","))));
    assert!(message.ends_with("`web` exceeds the limit of 512 names per service"), "{message}");
}

#[test]
fn host_gateway_is_the_node_of_the_client() {
    let text = web("extra_hosts: ['host.docker.internal:host-gateway']");
    let expected = "compose.yaml:4: host `host.docker.internal` is ignored: `host-gateway` differs between nodes";
    assert_eq!(warnings(&project(&text)), [expected]);

    let mut options = options();
    options.site.local_node = Some("n2".to_owned());
    let on_node = convert_files(&options, &[("compose.yaml", text.as_str())]).unwrap();
    assert_eq!(object(&on_node, "Service", "web-host-docker-internal")["spec"]["externalName"], "n2");
    assert_eq!(annotation(&on_node, "web-host-docker-internal", DNS_NAMES), "host.docker.internal");
    assert_eq!(warnings(&on_node), [""; 0]);
}

#[test]
fn generated_objects_count_against_the_size_limit() {
    let services = |keys: &str| {
        let lines: String = (0..400).map(|number| format!("  s{number}: {{image: i, {keys}}}\n")).collect();
        web("") + &lines
    };
    for text in [services("expose: [1-1024]"), services("ports: [1-1024], network_mode: 'service:web'")] {
        let message = convert_files(&options(), &[("compose.yaml", text.as_str())]).unwrap_err();
        assert!(message.ends_with("the project expands beyond the limit of 64 MiB"), "{message}");
    }
    assert_eq!(project(&services("expose: [80]")).services.len(), 401);
}

#[test]
fn external_network_admits_other_namespaces() {
    let project = project(&(web("networks: [default, x]") + "networks: {x: {external: true, name: other_default}}"));
    let member = |network: &str| json!({"matchLabels": {format!("network.compose.quorate.dev/{network}"): "true"}});
    let peers = json!([{"podSelector": member("shop-default")}, {"podSelector": member("other-default"), "namespaceSelector": {}}]);
    assert_eq!(object(&project, "NetworkPolicy", "web")["spec"]["ingress"], json!([{"from": peers}]));
    assert_eq!(annotation(&project, "web", DNS_NETWORKS), "shop-default,*/other-default");
    assert!(warnings(&project)[0].ends_with("default network, which is closed unless it has a `name`"));
    assert!(error(&web("networks: [x]")).starts_with("compose.yaml:4: network `x` is not defined"));
}

#[test]
fn network_modes_change_the_pod() {
    let host = project(&web("network_mode: host"));
    assert!(pod(&host, "web")["hostNetwork"] == true && find(&host, "NetworkPolicy", "web").is_none());
    let none = project(&web("network_mode: none"));
    let policy = &object(&none, "NetworkPolicy", "web")["spec"];
    assert_eq!(
        (&policy["policyTypes"], policy.get("ingress"), policy.get("egress")),
        (&json!(["Ingress", "Egress"]), None, None)
    );
    let shared = project(&(web("network_mode: service:vpn") + "  vpn: {image: vpn}"));
    let containers = pod(&shared, "vpn")["containers"].as_array().unwrap().iter().map(|it| &it["name"]);
    assert_eq!((shared.services.len(), containers.collect::<Vec<_>>()), (1, vec![&json!("vpn"), &json!("web")]));
}
