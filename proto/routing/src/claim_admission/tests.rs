//! Tests of the order of claims to hosts, ports and addresses.

use quorate_objects::kinds::{Kind, SERVICES};
use serde_json::json;

use super::*;
use crate::{
    endpoints::{FloatingAddressError, PortHolder, floating_addresses},
    ingress::{
        builtin_class,
        hosts::{Rank, refused_ingresses},
    },
};

struct World {
    snapshot: Snapshot,
}

impl World {
    fn new() -> Self {
        let mut world = Self { snapshot: Snapshot::default() };
        world.put_unrecorded(&builtin_class());
        world
    }

    /// Writes an object as a release without claim records does.
    fn put_unrecorded(&mut self, manifest: &Value) {
        let (key, object) = parse(manifest);
        self.snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    fn plan(&self, manifest: &Value) -> Txn {
        let (key, object) = parse(manifest);
        record_claims(Txn::new().put(key.clone(), object.to_document()), &self.snapshot, &key, &object).unwrap()
    }

    /// Writes an object with its claims, even if admission would refuse it.
    fn put(&mut self, manifest: &Value) {
        let txn = self.plan(manifest);
        self.snapshot.commit(&txn).unwrap();
    }

    fn delete(&mut self, manifest: &Value) {
        self.snapshot.commit(&Txn::new().delete(parse(manifest).0)).unwrap();
    }

    /// Returns the namespace because of which admission would refuse an Ingress.
    fn refuser(&self, manifest: &Value) -> Option<String> {
        let (key, object) = parse(manifest);
        let after = preview_write(&self.snapshot, &key, &object).unwrap();
        new_host_conflict(&self.snapshot, &after, &key).map(|conflict| conflict.holder_namespace)
    }

    fn owner(&self, host: &str) -> String {
        Ownership::of(&self.snapshot, host).unwrap().namespace().to_owned()
    }

    fn refused(&self, host: &str) -> Vec<String> {
        refused_ingresses(&self.snapshot, host).into_iter().map(|refused| refused.conflict.namespace).collect()
    }

    fn holder(&self, port: u16) -> &str {
        match PortHolder::of(&self.snapshot, Protocol::Tcp, port) {
            Some(PortHolder::Service(service)) => service.key.name(),
            Some(PortHolder::IngressController) => "controller",
            None => "nobody",
        }
    }

    fn configure(&mut self, data: &Value) {
        let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
        self.put_unrecorded(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}));
    }
}

fn parse(manifest: &Value) -> (Key, Object) {
    let object = Object::from_value(manifest.clone()).unwrap();
    let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
    (kind.key(object.namespace(), object.name()).unwrap(), object)
}

fn ingress(qualified_name: &str, host: &str, paths: &[&str]) -> Value {
    let (namespace, name) = qualified_name.split_once('/').unwrap();
    let paths: Vec<_> = paths.iter().map(|path| json!({"path": path, "pathType": "Prefix"})).collect();
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": name, "uid": qualified_name},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

fn shared(mut ingress: Value, guests: &str) -> Value {
    ingress["metadata"]["annotations"] = json!({SHARED_WITH: guests});
    ingress
}

fn of_class(mut ingress: Value, class: &str) -> Value {
    ingress["spec"]["ingressClassName"] = json!(class);
    ingress
}

fn balancer(name: &str, port: u16) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "default", "name": name, "uid": name},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port}]},
    })
}

#[test]
fn no_edit_of_an_older_ingress_takes_a_host() {
    let unrelated = ingress("lab/web", "blog.test", &["/"]);
    let by_rule = ingress("lab/web", "shop.test", &["/"]);
    let mut by_tls = unrelated.clone();
    by_tls["spec"]["tls"] = json!([{"hosts": ["shop.test"]}]);
    let by_wildcard = ingress("lab/web", "*.test", &["/"]);
    let dormant = of_class(by_rule.clone(), "traefik");
    for (older, edit) in
        [(&unrelated, &by_rule), (&unrelated, &by_tls), (&unrelated, &by_wildcard), (&dormant, &by_rule)]
    {
        for write in [World::put, World::put_unrecorded] {
            let mut world = World::new();
            write(&mut world, older);
            world.put(&ingress("shop/web", "shop.test", &["/"]));
            assert_eq!(world.refuser(edit).as_deref(), Some("shop"), "{edit}");
            world.put(edit);
            assert_eq!(world.owner("shop.test"), "shop", "{edit}");
        }
    }
}

#[test]
fn concurrent_claims_are_ordered_by_their_commits() {
    let mut world = World::new();
    world.put(&ingress("a/web", "a.test", &["/"]));
    let planned_first = world.plan(&ingress("a/web", "shop.test", &["/"]));
    world.put(&ingress("c/web", "c.test", &["/"]));
    world.put(&ingress("b/web", "shop.test", &["/"]));
    world.snapshot.commit(&planned_first).unwrap();
    assert_eq!(world.owner("shop.test"), "b");
    assert_eq!(world.refused("shop.test"), ["a"]);
}

#[test]
fn update_that_changes_no_claim_writes_no_record() {
    let mut world = World::new();
    world.put(&ingress("shop/web", "shop.test", &["/"]));
    world.put(&balancer("web", 8080));
    assert_eq!(world.plan(&ingress("shop/web", "shop.test", &["/", "/cart"])).writes.len(), 1);
    assert_eq!(world.plan(&balancer("web", 8080)).writes.len(), 1);
}

#[test]
fn guests_need_the_owners_permission_and_lose_the_host_without_it() {
    let mut world = World::new();
    let owner = ingress("shop/web", "shop.test", &["/"]);
    let guest = ingress("lab/web", "shop.test", &["/lab"]);
    world.put(&shared(owner.clone(), "blog"));
    assert_eq!(world.refuser(&shared(guest.clone(), "lab")).as_deref(), Some("shop"));
    world.put(&shared(owner.clone(), "blog,\r\n lab"));
    assert_eq!(world.refuser(&guest), None);
    world.put(&shared(guest.clone(), "*"));
    assert!(world.refuser(&ingress("other/web", "shop.test", &["/x"])).is_some(), "a guest cannot invite others");

    world.put(&owner);
    assert_eq!(world.refused("shop.test"), ["lab"]);
    assert_eq!(world.refuser(&guest), None, "a former guest can still update its Ingress");
}

#[test]
fn namespace_keeps_its_host_while_any_of_its_ingresses_names_it() {
    let mut world = World::new();
    let first = shared(ingress("shop/first", "shop.test", &["/"]), "lab");
    let second = ingress("shop/second", "shop.test", &["/"]);
    for manifest in [&first, &ingress("lab/web", "shop.test", &["/lab"]), &second] {
        world.put(manifest);
    }
    world.delete(&first);
    assert_eq!(world.owner("shop.test"), "shop");
    world.delete(&second);
    assert_eq!(world.owner("shop.test"), "lab");
}

#[test]
fn wildcard_owns_later_hosts_and_its_guests_exclude_each_other() {
    let mut world = World::new();
    let wildcard = ingress("platform/web", "*.apps.test", &["/"]);
    let exact = ingress("a/web", "a.apps.test", &["/"]);
    world.put(&wildcard);
    assert_eq!(world.refuser(&exact).as_deref(), Some("platform"));
    world.put(&shared(wildcard, "*"));
    assert_eq!(world.refuser(&exact), None);
    world.put(&exact);
    let ownership = Ownership::of(&world.snapshot, "a.apps.test").unwrap();
    assert_eq!((ownership.namespace(), ownership.rank("a", Claim::UNRECORDED)), ("platform", Some(Rank::Delegate)));
    assert_eq!(world.refuser(&ingress("b/web", "a.apps.test", &["/b"])).as_deref(), Some("a"));

    world.put(&ingress("platform/admin", "admin.apps.test", &["/"]));
    assert_eq!(world.refuser(&ingress("b/web", "admin.apps.test", &["/b"])).as_deref(), Some("platform"));
}

#[test]
fn rules_without_a_host_have_an_owner_too() {
    let mut world = World::new();
    world.put(&ingress("shop/web", "", &["/"]));
    assert_eq!(world.refuser(&ingress("lab/web", "", &["/login"])).as_deref(), Some("shop"));
    let mut with_default = ingress("lab/web", "lab.test", &["/"]);
    with_default["spec"]["defaultBackend"] = json!({});
    assert_eq!(world.refuser(&with_default), None);
}

#[test]
fn legacy_guest_keeps_its_paths_until_the_owner_lists_its_guests() {
    let mut world = World::new();
    let owner = ingress("shop/web", "shop.test", &["/"]);
    let guest = ingress("lab/web", "shop.test", &["/lab"]);
    world.put_unrecorded(&owner);
    world.put_unrecorded(&guest);
    assert_eq!(world.refuser(&guest), None);
    world.put(&guest);
    world.put(&ingress("shop/web", "shop.test", &["/", "/cart"]));
    assert_eq!(world.refused("shop.test"), [""; 0]);
    for addition in [ingress("lab/web", "shop.test", &["/lab", "/cart/pay"]), ingress("lab/new", "shop.test", &["/x"])]
    {
        assert_eq!(world.refuser(&addition).as_deref(), Some("shop"), "{addition}");
    }

    world.put(&shared(owner.clone(), "lab"));
    assert_eq!(world.refused("shop.test"), [""; 0]);
    world.put(&owner);
    assert_eq!(world.refused("shop.test"), ["lab"]);
}

#[test]
fn legacy_host_under_a_legacy_wildcard_stays_with_its_namespace() {
    let mut world = World::new();
    world.put_unrecorded(&ingress("platform/web", "*.apps.test", &["/"]));
    world.put_unrecorded(&ingress("a/web", "a.apps.test", &["/"]));
    assert_eq!(world.owner("a.apps.test"), "a");
    assert_eq!(world.refuser(&ingress("a/api", "a.apps.test", &["/api"])), None);
    assert_eq!(world.refuser(&ingress("a/new", "new.apps.test", &["/"])).as_deref(), Some("platform"));
}

#[test]
fn first_claimant_keeps_a_port_in_both_directions() {
    let mut world = World::new();
    world.put_unrecorded(&balancer("legacy", 8080));
    world.put(&balancer("first", 443));
    world.put(&balancer("newer", 9000));
    world.put(&ingress("shop/web", "shop.test", &["/"]));
    assert_eq!(
        [80, 443, 8080, 9000, 1].map(|port| world.holder(port)),
        ["controller", "first", "legacy", "newer", "nobody"]
    );
    for (port, holder) in [(80, "controller"), (9000, "newer")] {
        world.put(&balancer("legacy", port));
        assert_eq!(world.holder(port), holder);
    }
    world.delete(&balancer("newer", 9000));
    assert_eq!(world.holder(9000), "legacy");
}

#[test]
fn service_keeps_the_ingress_ports_that_it_held_before_the_upgrade() {
    let mut world = World::new();
    let site = ingress("shop/web", "shop.test", &["/"]);
    world.put_unrecorded(&site);
    world.put_unrecorded(&balancer("traefik", 80));
    world.put(&site);
    let mut extended = balancer("traefik", 80);
    extended["spec"]["ports"] = json!([{"port": 80}, {"port": 443}]);
    world.put(&extended);
    assert_eq!([world.holder(80), world.holder(443)], ["traefik", "controller"]);
}

#[test]
fn setting_hands_only_the_ingress_ports_to_its_service() {
    let mut world = World::new();
    world.put(&ingress("shop/web", "shop.test", &["/"]));
    world.put(&balancer("waiting", 80));
    world.put(&balancer("other", 9000));
    world.configure(&json!({"ingress-ports-service": "default/traefik"}));
    assert_eq!(world.holder(80), "controller");
    let mut traefik = balancer("traefik", 80);
    traefik["spec"]["ports"] = json!([{"port": 80}, {"port": 443}, {"port": 9000}]);
    world.put(&traefik);
    assert_eq!([80, 443, 9000].map(|port| world.holder(port)), ["traefik", "traefik", "other"]);
}

#[test]
fn first_request_for_a_floating_address_wins_before_it_is_published() {
    let mut world = World::new();
    world.configure(&json!({"address-pool": "192.0.2.1-192.0.2.9"}));
    world.put(&balancer("older", 80));
    for name in ["newer", "older"] {
        let mut service = balancer(name, 80);
        service["spec"]["loadBalancerIP"] = json!("192.0.2.5");
        world.put(&service);
    }
    let assigned = floating_addresses(&world.snapshot);
    let of = |name: &str| assigned.get(&SERVICES.key(None, name).unwrap()).unwrap().clone();
    let address: std::net::IpAddr = "192.0.2.5".parse().unwrap();
    assert_eq!((of("newer"), of("older")), (Ok(vec![address]), Err(FloatingAddressError::InUse(address))));
}

fn redirecting(mut ingress: Value, value: &str) -> Value {
    ingress["metadata"]["annotations"]["nginx.ingress.kubernetes.io/from-to-www-redirect"] = json!(value);
    ingress
}

#[test]
fn alias_of_a_redirect_is_claimed_like_any_host() {
    for (host, alias) in [("shop.test", "www.shop.test"), ("www.shop.test", "shop.test")] {
        let mut world = World::new();
        let site = ingress("shop/web", host, &["/"]);
        let rival = ingress("lab/web", alias, &["/"]);
        world.put(&redirecting(site.clone(), " True"));
        assert_eq!(world.owner(alias), "shop");
        assert!(world.refuser(&rival).is_some(), "{alias}");

        world.put(&redirecting(site.clone(), "false"));
        assert_eq!(world.refuser(&rival), None);
        world.put(&rival);
        assert!(world.refuser(&redirecting(site, "true")).is_some(), "{alias}");
    }
}

#[test]
fn alias_of_an_older_redirect_stays_with_the_namespace_that_named_it() {
    let mut world = World::new();
    let site = redirecting(ingress("shop/web", "shop.test", &["/"]), "true");
    world.put_unrecorded(&site);
    world.put_unrecorded(&ingress("lab/web", "www.shop.test", &["/"]));
    assert_eq!(world.owner("www.shop.test"), "lab");
    assert_eq!(world.refuser(&site), None);
    world.put(&site);
    assert_eq!(world.owner("www.shop.test"), "lab");
}
