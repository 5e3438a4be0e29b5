use std::{net::Ipv4Addr, sync::Arc};

use hickory_proto::rr::RecordType::{self, A, AAAA, ANY, AXFR, CNAME, NS, PTR, SOA, SRV, TXT};
use ipnet::Ipv4Net;
use quorate_objects::ports::Protocol;
use quorate_routing::endpoints::{
    Endpoint, LoadBalancer, PodPort, PortEndpoints, Preference, Routing, ServiceAddress, ServiceEndpoints,
};

use super::*;
use crate::zone::Sources;

/// A client that is not a pod.
const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

pub(crate) fn settings() -> Arc<Settings> {
    let range = |second| Ipv4Net::new_assert([10, second, 0, 0].into(), 16);
    let server = Ipv4Addr::new(10, 213, 0, 10);
    Arc::new(Settings::new("cluster.local", range(213), range(214), server, "n1").unwrap())
}

pub(crate) fn pod(node: &str, address: [u8; 4], ready: bool, hostname: Option<&str>) -> Endpoint {
    let hostname = hostname.map(str::to_owned);
    Endpoint {
        ipv6: None,
        pod: format!("{address:?}"),
        address: address.into(),
        node: node.into(),
        ready,
        terminating: false,
        serving: ready,
        hostname,
    }
}

pub(crate) fn service(name: &str, address: ServiceAddress, pods: &[Endpoint]) -> ServiceEndpoints {
    let backends = |port| pods.iter().map(|pod| PodPort { endpoint: pod.clone(), port }).collect();
    let port = |name: Option<&str>, protocol, port, target| PortEndpoints {
        name: name.map(str::to_owned),
        protocol,
        port,
        node_port: None,
        on_nodes: false,
        endpoints: backends(target),
    };
    ServiceEndpoints {
        namespace: "shop".into(),
        name: name.into(),
        address,
        families: vec![quorate_objects::dual_stack::Family::Ipv4],
        external_ips: Vec::new(),
        refused_external_ports: Vec::new(),
        load_balancer: LoadBalancer::default(),
        ports: vec![
            port(Some("http"), Protocol::Tcp, 80, 8080),
            port(Some("dns"), Protocol::Udp, 53, 5353),
            port(None, Protocol::Tcp, 9, 9),
        ],
        pods: pods.to_vec(),
        publish_not_ready: false,
        routing: Routing::default(),
        dns_names: Default::default(),
    }
}

fn zone() -> Zone {
    let cluster = ServiceAddress::Cluster([10, 213, 0, 20].into());
    let name = |name: &str| ServiceAddress::Name(name.into());
    let starting = [pod("n2", [10, 214, 2, 30], false, None)];
    let services = [
        service("web", cluster, &[pod("n1", [10, 214, 1, 5], true, None), pod("n2", [10, 214, 2, 6], false, None)]),
        service(
            "db",
            ServiceAddress::Headless,
            &[
                pod("n2", [10, 214, 2, 8], true, Some("db-0")),
                pod("n1", [10, 214, 1, 7], true, Some("db-1")),
                pod("n2", [10, 214, 2, 9], false, Some("db-2")),
                pod("n2", [10, 214, 2, 10], true, None),
            ],
        ),
        service("starting", ServiceAddress::Headless, &starting),
        ServiceEndpoints { publish_not_ready: true, ..service("peers", ServiceAddress::Headless, &starting) },
        service("out", name("www.example.com"), &[]),
        service("alias", name("web.shop.svc.cluster.local"), &[]),
        service("nowhere", name("missing.shop.svc.cluster.local."), &[]),
        service("loop", name("loop.shop.svc.cluster.local"), &[]),
        service("pending", ServiceAddress::Pending, &[]),
    ];
    let nodes = [("n1", [192, 168, 7, 1].into()), ("n2.rack", [192, 168, 7, 2].into())];
    let pods = [("shop", [10, 214, 1, 5].into()), ("other", [10, 214, 1, 99].into())];
    Zone::build(
        &settings(),
        &Sources {
            services: &services.map(Arc::new),
            pods: pods.into_iter().collect(),
            nodes: &nodes,
            ..Sources::default()
        },
        42,
    )
}

#[test]
fn cluster_ip_has_exactly_its_names_and_their_ancestors() {
    let services = [Arc::new(service("web", ServiceAddress::Cluster([10, 213, 7, 20].into()), &[]))];
    let zone = Zone::build(&settings(), &Sources { services: &services, ..Sources::default() }, 1);
    let count = |name: String| zone.find(&Name::from_ascii(name).unwrap().into()).map(|records| records.len());
    let forward = |name| count(format!("{name}.svc.cluster.local."));
    assert_eq!(["shop", "WEB.shop", "_tcp.web.shop", "_http._tcp.web.shop"].map(forward), [0, 1, 0, 1].map(Some));
    assert_eq!(["web", "db.shop", "x.web.shop", "http._tcp.web.shop", "x._http._tcp.web.shop"].map(forward), [None; 5]);
    let reverse = |name| count(format!("{name}.213.10.in-addr.arpa."));
    assert_eq!(["7", "20.7", "6", "19.7", "1.20.7"].map(reverse), [Some(0), Some(1), None, None, None]);
}

#[test]
fn rebuilt_zone_equals_a_new_one() {
    let web = |last: u8, pod_last: u8| {
        let pods = [pod("n1", [10, 214, 1, pod_last], true, Some("web-0"))];
        [Arc::new(service("web", ServiceAddress::Cluster([10, 213, 0, last].into()), &pods))]
    };
    let queries =
        ["web.shop.svc.cluster.local.", "web-0.web.shop.svc.cluster.local."].map(|name| (name, RecordType::A));
    let mut previous = zone();
    for services in [&web(20, 5)[..], &web(20, 6), &web(21, 6), &[]] {
        let sources = Sources { services, ..Sources::default() };
        previous = previous.rebuild(&sources, 43);
        assert_eq!(table(&previous, &queries), table(&Zone::build(&settings(), &sources, 43), &queries));
    }
}

fn resolve(zone: Option<&Zone>, name: &str, kind: RecordType) -> Resolution {
    // A constant 0 gives a deterministic order that differs from the insertion order.
    resolve_query(&settings(), zone, &Query::query(Name::from_ascii(name).unwrap(), kind), SOURCE, || 0)
}

/// Renders one line per query: the response code, the answer records with their TTLs, `+` and the
/// additional section, `/` and the authority section.
fn table(zone: &Zone, queries: &[(&str, RecordType)]) -> String {
    let show = |records: &[Record]| {
        let each = records.iter().map(|record| format!(" {}({})", record.data, record.ttl));
        each.collect::<String>()
    };
    let line = |name: &str, kind: RecordType| {
        let (response, after) = match resolve(Some(zone), name, kind) {
            Resolution::External => return format!("{name} {kind}: outside"),
            Resolution::Alias(response, target) => (response, format!(" then outside: {target}")),
            Resolution::Complete(response) => (response, String::new()),
        };
        let separator = if response.additionals.is_empty() { "" } else { " +" };
        let authority =
            response.authorities.iter().map(|record| format!(" / {} {}", record.name, record.record_type()));
        format!(
            "{name} {kind}: {:?}{}{separator}{}{}{after}",
            response.code,
            show(&response.answers),
            show(&response.additionals),
            authority.collect::<String>(),
        )
    };
    queries.iter().map(|(name, kind)| line(name, *kind) + "\n").collect()
}

#[test]
fn serves_all_records_of_the_kubernetes_dns_spec() {
    let queries = [
        ("web.shop.svc.cluster.local.", A),
        ("WEB.Shop.svc.CLUSTER.local.", A),
        ("web.shop.svc.cluster.local.", AAAA),
        ("_http._tcp.web.shop.svc.cluster.local.", SRV),
        ("_dns._udp.web.shop.svc.cluster.local.", SRV),
        ("_tcp.web.shop.svc.cluster.local.", SRV),
        ("_http._udp.web.shop.svc.cluster.local.", SRV),
        ("20.0.213.10.in-addr.arpa.", PTR),
        ("db.shop.svc.cluster.local.", A),
        ("db-0.db.shop.svc.cluster.local.", A),
        ("db-2.db.shop.svc.cluster.local.", A),
        ("10-214-2-10.db.shop.svc.cluster.local.", A),
        ("_http._tcp.db.shop.svc.cluster.local.", SRV),
        ("7.1.214.10.in-addr.arpa.", PTR),
        ("10.2.214.10.in-addr.arpa.", PTR),
        ("starting.shop.svc.cluster.local.", A),
        ("peers.shop.svc.cluster.local.", A),
        ("out.shop.svc.cluster.local.", A),
        ("out.shop.svc.cluster.local.", CNAME),
        ("alias.shop.svc.cluster.local.", A),
        ("alias.shop.svc.cluster.local.", AAAA),
        ("nowhere.shop.svc.cluster.local.", A),
        ("loop.shop.svc.cluster.local.", A),
        ("pending.shop.svc.cluster.local.", A),
        ("10-214-1-5.shop.pod.cluster.local.", A),
        ("10-214-1-99.other.pod.cluster.local.", A),
        ("10-214-1-98.other.pod.cluster.local.", A),
        ("n1.node.cluster.local.", A),
        ("n2.rack.node.cluster.local.", A),
        ("rack.node.cluster.local.", A),
        ("ack.node.cluster.local.", A),
        ("node.cluster.local.", A),
        ("dns-version.cluster.local.", TXT),
        ("cluster.local.", SOA),
        ("cluster.local.", NS),
        ("cluster.local.", A),
    ];
    insta::assert_snapshot!(table(&zone(), &queries), @"
    web.shop.svc.cluster.local. A: NoError 10.213.0.20(30)
    WEB.Shop.svc.CLUSTER.local. A: NoError 10.213.0.20(30)
    web.shop.svc.cluster.local. AAAA: NoError / cluster.local. SOA
    _http._tcp.web.shop.svc.cluster.local. SRV: NoError 0 100 80 web.shop.svc.cluster.local.(30) + 10.213.0.20(30)
    _dns._udp.web.shop.svc.cluster.local. SRV: NoError 0 100 53 web.shop.svc.cluster.local.(30) + 10.213.0.20(30)
    _tcp.web.shop.svc.cluster.local. SRV: NoError / cluster.local. SOA
    _http._udp.web.shop.svc.cluster.local. SRV: NXDomain / cluster.local. SOA
    20.0.213.10.in-addr.arpa. PTR: NoError web.shop.svc.cluster.local.(30)
    db.shop.svc.cluster.local. A: NoError 10.214.1.7(5) 10.214.2.10(5) 10.214.2.8(5)
    db-0.db.shop.svc.cluster.local. A: NoError 10.214.2.8(5)
    db-2.db.shop.svc.cluster.local. A: NXDomain / cluster.local. SOA
    10-214-2-10.db.shop.svc.cluster.local. A: NoError 10.214.2.10(5)
    _http._tcp.db.shop.svc.cluster.local. SRV: NoError 0 100 8080 db-1.db.shop.svc.cluster.local.(5) 0 100 8080 10-214-2-10.db.shop.svc.cluster.local.(5) 0 100 8080 db-0.db.shop.svc.cluster.local.(5) + 10.214.1.7(5) 10.214.2.10(5) 10.214.2.8(5)
    7.1.214.10.in-addr.arpa. PTR: NoError db-1.db.shop.svc.cluster.local.(5)
    10.2.214.10.in-addr.arpa. PTR: NoError 10-214-2-10.db.shop.svc.cluster.local.(5)
    starting.shop.svc.cluster.local. A: NXDomain / cluster.local. SOA
    peers.shop.svc.cluster.local. A: NoError 10.214.2.30(5)
    out.shop.svc.cluster.local. A: NoError www.example.com.(30) then outside: www.example.com.
    out.shop.svc.cluster.local. CNAME: NoError www.example.com.(30)
    alias.shop.svc.cluster.local. A: NoError web.shop.svc.cluster.local.(30) 10.213.0.20(30)
    alias.shop.svc.cluster.local. AAAA: NoError web.shop.svc.cluster.local.(30) / cluster.local. SOA
    nowhere.shop.svc.cluster.local. A: NXDomain missing.shop.svc.cluster.local.(30) / cluster.local. SOA
    loop.shop.svc.cluster.local. A: ServFail
    pending.shop.svc.cluster.local. A: NXDomain / cluster.local. SOA
    10-214-1-5.shop.pod.cluster.local. A: NoError 10.214.1.5(5)
    10-214-1-99.other.pod.cluster.local. A: NoError 10.214.1.99(5)
    10-214-1-98.other.pod.cluster.local. A: NXDomain / cluster.local. SOA
    n1.node.cluster.local. A: NoError 192.168.7.1(30)
    n2.rack.node.cluster.local. A: NoError 192.168.7.2(30)
    rack.node.cluster.local. A: NoError / cluster.local. SOA
    ack.node.cluster.local. A: NXDomain / cluster.local. SOA
    node.cluster.local. A: NoError / cluster.local. SOA
    dns-version.cluster.local. TXT: NoError 1.1.0(30)
    cluster.local. SOA: NoError ns.dns.cluster.local. hostmaster.cluster.local. 42 7200 1800 86400 5(5)
    cluster.local. NS: NoError ns.dns.cluster.local.(30) + 10.213.0.10(30)
    cluster.local. A: NoError / cluster.local. SOA
    ");
}

#[test]
fn bare_headless_name_has_srv_records() {
    let pods = [pod("n2", [10, 214, 2, 8], true, Some("db-0")), pod("n2", [10, 214, 2, 9], false, Some("db-1"))];
    let mut services = ["db", "portless"].map(|name| service(name, ServiceAddress::Headless, &pods));
    services[0].ports.truncate(1);
    services[1].ports.clear();
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    for (name, port) in [("db.shop.svc.cluster.local.", 8080), ("portless.shop.svc.cluster.local.", 0)] {
        let expected = format!("{name} SRV: NoError 0 100 {port} db-0.{name}(5) + 10.214.2.8(5)\n");
        assert_eq!(table(&zone, &[(name, SRV)]), expected);
    }
}

#[test]
fn ready_stateful_pod_has_a_name_behind_a_cluster_ip() {
    let pods = [pod("n2", [10, 214, 2, 8], true, Some("db-0")), pod("n2", [10, 214, 2, 9], false, Some("db-1"))];
    let services = [service("db", ServiceAddress::Cluster([10, 213, 0, 20].into()), &pods)];
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    let queries = [("db.shop.svc.", A), ("db-0.db.shop.svc.", A), ("db-1.db.shop.svc.cluster.local.", A)];
    let expected = "db.shop.svc. A: NoError 10.213.0.20(30)\n\
                    db-0.db.shop.svc. A: NoError 10.214.2.8(5)\n\
                    db-1.db.shop.svc.cluster.local. A: NXDomain / cluster.local. SOA\n";
    assert_eq!(table(&zone, &queries), expected);
}

#[test]
fn pod_of_a_silent_node_keeps_its_own_name() {
    let silent = Endpoint { ready: false, ..pod("n2", [10, 214, 2, 8], true, Some("db-0")) };
    let services = [service("db", ServiceAddress::Headless, &[silent, pod("n1", [10, 214, 1, 9], true, Some("db-1"))])];
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    let expected = "db.shop.svc. A: NoError 10.214.1.9(5)\ndb-0.db.shop.svc. A: NoError 10.214.2.8(5)\n";
    assert_eq!(table(&zone, &[("db.shop.svc.", A), ("db-0.db.shop.svc.", A)]), expected);
}

#[test]
fn host_network_pod_has_a_ptr_record_but_a_slice_endpoint_has_none() {
    let of_slice = Endpoint { pod: String::new(), ..pod("", [192, 168, 7, 9], true, Some("nas")) };
    let pods = [pod("n2", [192, 168, 7, 2], true, Some("db-0")), of_slice];
    let services = [service("db", ServiceAddress::Headless, &pods)];
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    let (host, other) = ("2.7.168.192.in-addr.arpa.", "9.7.168.192.in-addr.arpa.");
    let expected =
        format!("{host} PTR: NoError db-0.db.shop.svc.cluster.local.(5)\n{host} TXT: outside\n{other} PTR: outside\n");
    assert_eq!(table(&zone, &[(host, PTR), (host, TXT), (other, PTR)]), expected);
}

#[test]
fn external_name_with_ip_address_yields_a_record() {
    let services = [service("db", ServiceAddress::Name("192.168.1.20".into()), &[])];
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    let rendered = table(&zone, &[("db.shop.svc.cluster.local.", A)]);
    assert_eq!(rendered, "db.shop.svc.cluster.local. A: NoError 192.168.1.20(30)\n");
}

#[test]
fn missing_names_are_denied_and_external_names_forwarded() {
    let queries = [
        ("missing.shop.svc.cluster.local.", A),
        ("shop.svc.cluster.local.", A),
        ("empty.svc.cluster.local.", A),
        ("svc.cluster.local.", A),
        ("web.shop.svc.cluster.local.", ANY),
        ("missing.shop.svc.cluster.local.", ANY),
        ("cluster.local.", AXFR),
        ("21.0.213.10.in-addr.arpa.", PTR),
        ("213.10.in-addr.arpa.", SOA),
        ("1.214.10.in-addr.arpa.", PTR),
        ("10.in-addr.arpa.", SOA),
        ("1.0.215.10.in-addr.arpa.", PTR),
        ("x.20.0.213.10.in-addr.arpa.", PTR),
        ("example.com.", A),
        ("local.", A),
        ("notcluster.local.", A),
        (".", NS),
    ];
    insta::assert_snapshot!(table(&zone(), &queries), @"
    missing.shop.svc.cluster.local. A: NXDomain / cluster.local. SOA
    shop.svc.cluster.local. A: NoError / cluster.local. SOA
    empty.svc.cluster.local. A: NXDomain / cluster.local. SOA
    svc.cluster.local. A: NoError / cluster.local. SOA
    web.shop.svc.cluster.local. ANY: NoError RFC8482 (30)
    missing.shop.svc.cluster.local. ANY: NXDomain / cluster.local. SOA
    cluster.local. AXFR: NotImp
    21.0.213.10.in-addr.arpa. PTR: NXDomain / 213.10.in-addr.arpa. SOA
    213.10.in-addr.arpa. SOA: NoError ns.dns.cluster.local. hostmaster.cluster.local. 42 7200 1800 86400 5(5)
    1.214.10.in-addr.arpa. PTR: NoError / 214.10.in-addr.arpa. SOA
    10.in-addr.arpa. SOA: outside
    1.0.215.10.in-addr.arpa. PTR: outside
    x.20.0.213.10.in-addr.arpa. PTR: outside
    example.com. A: outside
    local. A: outside
    notcluster.local. A: outside
    . NS: outside
    ");
}

#[test]
fn service_resolves_without_cluster_domain() {
    let queries = [
        ("web.shop.svc.", A),
        ("Web.shop.SVC.", AAAA),
        ("db-0.db.shop.svc.", A),
        ("missing.shop.svc.", A),
        ("svc.x.", A),
    ];
    let expected = "web.shop.svc. A: NoError 10.213.0.20(30)\n\
                    Web.shop.SVC. AAAA: NoError / cluster.local. SOA\n\
                    db-0.db.shop.svc. A: NoError 10.214.2.8(5)\n\
                    missing.shop.svc. A: outside\n\
                    svc.x. A: outside\n";
    assert_eq!(table(&zone(), &queries), expected);
    assert_eq!(
        resolve(None, "web.shop.svc.", A),
        Resolution::Complete(ResponseSections::empty(ResponseCode::ServFail))
    );
}

#[test]
fn kube_dns_name_resolves_unless_a_service_overrides_it() {
    let queries = [("kube-dns.kube-system.svc.cluster.local.", A)];
    let expected = |address| format!("kube-dns.kube-system.svc.cluster.local. A: NoError {address}(30)\n");
    assert_eq!(table(&zone(), &queries), expected("10.213.0.10"));
    let own = service("kube-dns", ServiceAddress::Cluster([10, 213, 0, 77].into()), &[]);
    let services = [ServiceEndpoints { namespace: "kube-system".into(), ..own }];
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    assert_eq!(table(&zone, &queries), expected("10.213.0.77"));
}

#[test]
fn non_internet_class_is_refused() {
    let mut question = Query::query(Name::from_ascii("version.bind.").unwrap(), TXT);
    question.query_class = DNSClass::CH;
    let refused = Resolution::Complete(ResponseSections::empty(ResponseCode::Refused));
    assert_eq!(resolve_query(&settings(), Some(&zone()), &question, SOURCE, || 0), refused);
}

#[test]
fn cluster_names_get_servfail_before_first_zone() {
    let failed = Resolution::Complete(ResponseSections::empty(ResponseCode::ServFail));
    for name in ["web.shop.svc.cluster.local.", "cluster.local.", "20.0.213.10.in-addr.arpa."] {
        assert_eq!(resolve(None, name, A), failed, "{name}");
    }
    assert_eq!(resolve(None, "example.com.", A), Resolution::External);
}

#[test]
fn every_pod_of_a_headless_service_is_sometimes_first() {
    let zone = zone();
    let numbers = crate::shuffle::ShuffleRng::new(7);
    for kind in [A, SRV] {
        let question = Query::query(Name::from_ascii("db.shop.svc.cluster.local.").unwrap(), kind);
        let mut firsts = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let resolution = resolve_query(&settings(), Some(&zone), &question, SOURCE, || numbers.next_u64());
            let Resolution::Complete(found) = resolution else { panic!("{resolution:?}") };
            firsts.insert(found.answers[0].data.to_string());
        }
        assert_eq!(firsts.len(), if kind == A { 3 } else { 9 }, "three pods with three ports: {firsts:?}");
    }
}

#[test]
fn traffic_distribution_puts_local_pods_first_and_shuffles_both_groups() {
    let far: Vec<Endpoint> = (1..=8).map(|last| pod("n2", [10, 214, 2, last], true, None)).collect();
    let near = [pod("n1", [10, 214, 1, 1], true, None), pod("n1", [10, 214, 1, 2], true, None)];
    let mut services = [service("db", ServiceAddress::Headless, &[far, near.to_vec()].concat())];
    services[0].routing.preference = Preference::SameNode;
    let zone = Zone::build(&settings(), &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1);
    let numbers = crate::shuffle::ShuffleRng::new(7);
    let question = Query::query(Name::from_ascii("db.shop.svc.cluster.local.").unwrap(), A);
    let mut firsts = std::collections::BTreeSet::new();
    for _ in 0..1000 {
        let Resolution::Complete(found) =
            resolve_query(&settings(), Some(&zone), &question, SOURCE, || numbers.next_u64())
        else {
            panic!()
        };
        let addresses: Vec<_> = found.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
        assert_eq!(addresses.len(), 10);
        assert!(addresses[..2].iter().all(|address| address.to_string().starts_with("10.214.1.")), "{addresses:?}");
        firsts.insert((addresses[0], addresses[2]));
    }
    assert_eq!(firsts.len(), 16, "each of the two local pods with each of the eight remote ones");
}

#[test]
fn unaligned_range_has_per_octet_reverse_zones() {
    let range = |second, prefix| Ipv4Net::new_assert([172, second, 0, 0].into(), prefix);
    let settings = Settings::new("q.internal.", range(16, 13), range(31, 24), Ipv4Addr::LOCALHOST, "n1").unwrap();
    let apex = |name: &str| settings.apex(&Name::from_ascii(name).unwrap().into()).map(|apex| apex.to_string());
    assert_eq!(apex("1.2.17.172.in-addr.arpa.").as_deref(), Some("17.172.in-addr.arpa."));
    assert_eq!(apex("1.0.24.172.in-addr.arpa."), None);
    assert_eq!(apex("9.0.31.172.in-addr.arpa.").as_deref(), Some("0.31.172.in-addr.arpa."));
    assert_eq!(apex("172.in-addr.arpa."), None);
}

#[test]
fn invalid_settings_are_rejected() {
    let range = |prefix| Ipv4Net::new_assert([10, 0, 0, 0].into(), prefix);
    let refused = |zone, prefix| {
        Settings::new(zone, range(prefix), range(16), Ipv4Addr::LOCALHOST, "n1").unwrap_err().to_string()
    };
    assert_eq!(refused("a..b", 16), "the cluster zone \"a..b\" is not a domain name");
    assert_eq!(refused(".", 16), "the cluster zone must not be empty or the root zone");
    assert_eq!(refused("cluster.local", 4), "range 10.0.0.0/4 is too large: the prefix length must be at least 8");
}

#[test]
fn pod_names_exist_only_in_their_canonical_form() {
    let pods = [("b", [10, 214, 1, 9].into()), ("a", [10, 214, 1, 7].into()), ("b", [10, 214, 1, 5].into())];
    let zone = Zone::build(&settings(), &Sources { pods: pods.into_iter().collect(), ..Sources::default() }, 1);
    let count = |name: &str| {
        let name = Name::from_ascii(format!("{name}.cluster.local.")).unwrap();
        zone.find(&LowerName::new(&name)).map(|records| records.len())
    };
    assert_eq!(["10-214-1-5.b.pod", "10-214-1-9.B.POD", "10-214-1-7.a.pod"].map(count), [Some(1); 3]);
    assert_eq!(["pod", "a.pod"].map(count), [Some(0); 2]);
    for name in ["c.pod", "10-214-1-7.b.pod", "10-214-1-05.b.pod", "10-214-1-5.b.svc", "10-214-1-5.b.pod.x"] {
        assert_eq!(count(name), None, "{name}");
    }
}
