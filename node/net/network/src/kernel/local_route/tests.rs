use super::*;
use crate::kernel::netns::{run, run_in_netns};

fn range(text: &str) -> Ipv4Net {
    text.parse().unwrap()
}

fn network(text: &str) -> IpNet {
    text.parse().unwrap()
}

#[test]
fn ipv6_range_conflicts_with_routes_that_reach_a_network() {
    let services = network("fd00:10:213::/112");
    let conflict = |destination: &str, kind: RouteType, interface: u32| {
        let destination: ipnet::Ipv6Net = destination.parse().unwrap();
        let route = RouteMessageBuilder::<std::net::Ipv6Addr>::new()
            .destination_prefix(destination.network(), destination.prefix_len())
            .output_interface(interface)
            .kind(kind)
            .build();
        conflicting_network(services, &route)
    };
    let uplink = LOOPBACK + 1;
    for taken in ["fd00:10:213::/64", "fd00:10:213::/112", "fd00:10:213::100/120"] {
        assert_eq!(conflict(taken, RouteType::Unicast, uplink), Some(network(taken)));
    }
    assert_eq!(conflict("fd00:10:214::/64", RouteType::Unicast, uplink), None);
    assert_eq!(conflict("fd00:10:213::/112", RouteType::Local, LOOPBACK), None, "the range's own route");
    assert_eq!(conflict("fd00:10:213::/48", RouteType::Unreachable, LOOPBACK), None, "a delegated prefix");
}

#[test]
fn ranges_overlap_if_one_contains_the_other() {
    let overlap = |one, other| overlaps(network(one), network(other)) && overlaps(network(other), network(one));
    assert!(overlap("10.213.0.0/16", "10.213.7.0/24"));
    assert!(overlap("10.96.0.0/12", "10.99.0.0/24"));
    assert!(overlap("10.213.0.0/16", "10.213.0.0/16"));
    assert!(!overlap("10.213.0.0/16", "10.214.0.0/16"));
    assert!(!overlap("10.213.0.1/32", "10.213.0.0/32"));
}

/// Returns the `ip route` listing of a table, `local` or `main`.
fn list_routes(table: &str) -> String {
    run("ip", &format!("-4 route show table {table}"))
}

fn ip(words: &str) {
    run("ip", words);
}

#[test]
fn root_local_route_is_added_and_removed() {
    run_in_netns("kernel::local_route::tests::in_a_namespace_of_its_own");
}

#[tokio::test]
#[ignore = "modifies routes: the test above runs it in its own network namespace"]
async fn in_a_namespace_of_its_own() {
    assert_eq!(list_routes("main"), "", "not in an isolated network namespace");
    ip("link set lo up");
    let services = range("10.213.0.0/16");
    add(services).await.unwrap();
    assert!(list_routes("local").contains("local 10.213.0.0/16 dev lo"), "{}", list_routes("local"));
    let socket = std::net::UdpSocket::bind("10.213.77.1:0").unwrap();
    drop(socket);
    // Adding it again, as after a restart, succeeds.
    add(services).await.unwrap();

    ip("link add v0 type veth peer name v1");
    ip("address add 10.96.3.1/24 dev v0");
    ip("link set v0 up");
    for taken in ["10.96.0.0/12", "10.96.3.0/28", "10.96.3.0/24"] {
        let error = check(range(taken).into()).await.unwrap_err();
        assert!(matches!(error, RouteError::Overlap { .. }), "{taken}: {error}");
        let api_error = error.to_api_error();
        assert!(api_error.because.starts_with(&format!("the service range {taken} overlaps 10.96.3.")), "{api_error}");
    }
    // A default route is not a conflict.
    ip("route add default via 10.96.3.9");
    check(services.into()).await.unwrap();
    // A VPN route to all private networks blocks the creation of a node, but not the restart of an
    // existing one.
    ip("route add 10.0.0.0/8 via 10.96.3.9");
    let error = check(services.into()).await.unwrap_err();
    assert!(error.to_string().starts_with("the service range 10.213.0.0/16 overlaps 10.0.0.0/8"), "{error}");
    add(services).await.unwrap();

    remove(services).await.unwrap();
    assert!(!list_routes("local").contains("10.213"), "{}", list_routes("local"));
    remove(services).await.unwrap();
    assert!(std::net::UdpSocket::bind("10.213.77.1:0").is_err());
}
