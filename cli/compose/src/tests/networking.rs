//! Tests of names, ports and network isolation.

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
fn name_reaches_every_port_unless_the_ports_are_listed() {
    for (keys, is_headless) in [
        ("", true),
        ("ports: [80]", true),
        ("expose: [80]", false),
        ("ports: [80]\ndeploy: {endpoint_mode: vip}", false),
        ("expose: [80]\ndeploy: {endpoint_mode: dnsrr}", true),
    ] {
        assert_eq!(
            object(&project(&web(keys)), "Service", "web")["spec"]["clusterIP"] == "None",
            is_headless,
            "{keys}"
        );
    }
}

#[test]
fn aliases_get_services_and_invalid_names_are_reported() {
    let text = web("links: ['my_db:linked']")
        + "  my_db: {image: i, container_name: Store, hostname: web, networks: {default: {aliases: [sql]}}}";
    let project = project(&text);
    for name in ["my-db", "store", "sql", "linked"] {
        assert_eq!(object(&project, "Service", name)["spec"]["selector"][crate::SERVICE_LABEL], "my-db");
    }
    assert_eq!(
        warnings(&project),
        [
            "compose.yaml:5: `my_db` is not a DNS label, so it does not resolve",
            "compose.yaml:5: the name `web` is ignored: it belongs to another service",
        ]
    );
    assert!(error("services: {a_b: {image: i}, a-b: {image: i}}").ends_with("both become the Service `a-b`"));
}

#[test]
fn external_network_admits_other_namespaces() {
    let project = project(&(web("networks: [default, x]") + "networks: {x: {external: true, name: other_default}}"));
    let member = |network: &str| json!({"matchLabels": {format!("network.compose.quorate.dev/{network}"): "true"}});
    let peers = json!([{"podSelector": member("shop-default")}, {"podSelector": member("other-default"), "namespaceSelector": {}}]);
    assert_eq!(object(&project, "NetworkPolicy", "web")["spec"]["ingress"], json!([{"from": peers}]));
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
