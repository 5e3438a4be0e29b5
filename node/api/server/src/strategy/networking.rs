//! Strategies of the `networking.k8s.io` group.

use std::net::IpAddr;

use ipnet::IpNet;
use quorate_objects::{meta::selector::Selector, object::Object};
use quorate_routing::ingress::TLS_ISSUER;
use serde_json::{Value, json};

use super::Strategy;
use crate::{
    defaults::set_at,
    errors::{FieldError, FieldReason, truncate},
    printers::{Column, columns},
    validation::{
        SyntaxError, UnionReasons,
        field::{Field, check},
        immutable_field, names,
    },
};

pub(super) struct IngressStrategy;

impl Strategy for IngressStrategy {
    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |ingress| {
            let spec = ingress.get("spec");
            if !spec.get("defaultBackend").is_set() && !spec.get("rules").is_set() {
                spec.error(FieldReason::Invalid, "must specify `defaultBackend` or `rules`");
            }
            spec.get("ingressClassName").syntax(names::subdomain);
            backend(&spec.get("defaultBackend"));
            for rule in spec.each("rules") {
                rule.get("host").syntax(host);
                if rule.get("http").is_set() {
                    rule.get("http.paths").required();
                }
                rule.each("http.paths").iter().for_each(path);
            }
            for tls in spec.each("tls") {
                tls.each("hosts").iter().for_each(|name| name.syntax(host));
                tls.get("secretName").syntax(names::subdomain);
            }
        });
    }

    fn columns(&self) -> Vec<Column> {
        let hosts = |ingress: &Object| {
            let hosts = ingress.items(&["spec", "rules"]).iter().filter_map(|rule| rule["host"].as_str());
            columns::abbreviated(&hosts.collect::<Vec<_>>(), "*")
        };
        let addresses = |ingress: &Object| {
            let entries = ingress.items(&["status", "loadBalancer", "ingress"]).iter();
            let addresses = entries.filter_map(|entry| entry["ip"].as_str().or_else(|| entry["hostname"].as_str()));
            addresses.collect::<Vec<_>>().join(",")
        };
        let ports = |ingress: &Object| {
            let has_tls = !ingress.items(&["spec", "tls"]).is_empty() || ingress.annotation(TLS_ISSUER).is_some();
            if has_tls { "80, 443" } else { "80" }
        };
        vec![
            Column::name(),
            Column::path("CLASS", &["spec", "ingressClassName"], "<none>"),
            Column::computed("HOSTS", hosts),
            Column::computed("ADDRESS", addresses),
            Column::computed("PORTS", ports),
            Column::age(),
        ]
    }
}

/// Validates a host name, whose first label may be a wildcard.
fn host(text: &str) -> Result<(), SyntaxError> {
    if text.parse::<IpAddr>().is_ok() {
        return Err(SyntaxError::AddressAsHost);
    }
    names::subdomain(text.strip_prefix("*.").unwrap_or(text))
}

fn path(entry: &Field<'_>) {
    entry.get("pathType").one_of(&["Exact", "Prefix", "ImplementationSpecific"]);
    let path = entry.get("path");
    if entry.get("pathType").text() != Some("ImplementationSpecific") {
        path.reported_as(FieldReason::Invalid).required();
    }
    if path.text().is_some_and(|path| !path.starts_with('/')) {
        path.error(FieldReason::Invalid, "must be an absolute path");
    }
    backend(&entry.get("backend"));
}

fn backend(backend: &Field<'_>) {
    backend.exactly_one(&["service", "resource"], UnionReasons::INVALID);
    let service = backend.get("service");
    if service.is_set() {
        service.get("name").required().syntax(names::label_1035);
        service.get("port").required().exactly_one(&["name", "number"], UnionReasons::REQUIRED_OR_INVALID);
        service.get("port.name").syntax(names::port);
        service.get("port.number").between(1..=65_535);
    }
}

pub(super) struct IngressClassStrategy;

impl Strategy for IngressClassStrategy {
    fn set_defaults(&self, object: &mut Object) {
        set_at(object, "spec.parameters.scope", "Cluster");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |class| {
            class.get("spec.controller").required().syntax(names::domain_prefixed_path);
            let (scope, namespace) = (class.get("spec.parameters.scope"), class.get("spec.parameters.namespace"));
            scope.one_of(&["Cluster", "Namespace"]);
            match scope.text() {
                Some("Namespace") => namespace.required().syntax(names::label),
                _ => namespace.forbidden("unless the scope is `Namespace`"),
            }
        });
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["spec", "controller"], errors);
    }

    fn columns(&self) -> Vec<Column> {
        let parameters = |class: &Object| columns::joined(class, &["spec", "parameters"], &["kind", "name"], "<none>");
        vec![
            Column::name(),
            Column::path("CONTROLLER", &["spec", "controller"], ""),
            Column::computed("PARAMETERS", parameters),
            Column::age(),
        ]
    }
}

pub(super) struct NetworkPolicyStrategy;

impl Strategy for NetworkPolicyStrategy {
    fn set_defaults(&self, object: &mut Object) {
        set_at(object, "spec", json!({}));
        set_at(object, "spec.podSelector", json!({}));
        set_at(object, "spec.ingress.ports.protocol", "TCP");
        set_at(object, "spec.egress.ports.protocol", "TCP");
        if object.items(&["spec", "policyTypes"]).is_empty() {
            let has_egress = !object.items(&["spec", "egress"]).is_empty();
            object.set(
                &["spec", "policyTypes"],
                if has_egress { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) },
            );
        }
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |policy| {
            policy.get("spec.podSelector").label_selector();
            policy.each("spec.policyTypes").iter().for_each(|direction| direction.one_of(&["Ingress", "Egress"]));
            for (rules, peers) in [("spec.ingress", "from"), ("spec.egress", "to")] {
                for rule in policy.each(rules) {
                    rule.each("ports").iter().for_each(policy_port);
                    rule.each(peers).iter().for_each(peer);
                }
            }
        });
    }

    fn columns(&self) -> Vec<Column> {
        let selector = |policy: &Object| {
            let selector = Selector::from_value(policy.at(&["spec", "podSelector"]).unwrap_or(&Value::Null));
            columns::selector(selector)
        };
        vec![Column::name(), Column::computed("POD-SELECTOR", selector), Column::age()]
    }
}

fn policy_port(entry: &Field<'_>) {
    entry.get("protocol").one_of(&["TCP", "UDP", "SCTP"]);
    let port = entry.get("port");
    port.between(1..=65_535);
    port.syntax(names::port);
    match port.number() {
        Some(first) => entry.get("endPort").between(first..=65_535),
        None => entry.get("endPort").reported_as(FieldReason::Invalid).forbidden("unless `port` is a number"),
    }
}

fn peer(peer: &Field<'_>) {
    let selectors = [peer.get("podSelector"), peer.get("namespaceSelector")];
    selectors.iter().for_each(Field::label_selector);
    let has_block = peer.get("ipBlock").is_set();
    if has_block == selectors.iter().any(Field::is_set) {
        let reason = if has_block { FieldReason::Forbidden } else { FieldReason::Required };
        peer.error(reason, "must specify either `ipBlock` or at least one of `podSelector` and `namespaceSelector`");
    }
    let block = peer.get("ipBlock.cidr");
    block.syntax(|text| cidr(text).map(drop));
    let Some(Ok(outer)) = block.text().map(cidr) else { return };
    for except in peer.each("ipBlock.except") {
        except.syntax(|text| match is_strict_subnet(cidr(text)?, outer) {
            true => Ok(()),
            false => Err(SyntaxError::NotStrictSubnet),
        });
    }
}

/// Parses a CIDR. The address goes through the standard parser, because that of `IpNet` accepts leading zeros.
fn cidr(text: &str) -> Result<IpNet, SyntaxError> {
    let parts = text.split_once('/');
    let network = parts.and_then(|(address, length)| IpNet::new(address.parse().ok()?, length.parse().ok()?).ok());
    network.ok_or_else(|| SyntaxError::Cidr(truncate(text)))
}

fn is_strict_subnet(inner: IpNet, outer: IpNet) -> bool {
    outer.contains(&inner) && inner.prefix_len() > outer.prefix_len()
}

pub(super) struct ServiceCidrStrategy;

impl Strategy for ServiceCidrStrategy {
    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |range| {
            range.get("spec.cidrs").required().reported_as(FieldReason::Invalid).max_len(2);
            range.each("spec.cidrs").iter().for_each(|entry| entry.required().syntax(|text| cidr(text).map(drop)));
        });
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["spec", "cidrs"], errors);
    }

    fn warning(&self, _: &Object) -> Option<String> {
        super::inert("Service IPs come only from the range that the cluster was created with")
    }

    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::path("CIDRS", &["spec", "cidrs"], ""), Column::age()]
    }
}

pub(super) struct IpAddressStrategy;

impl Strategy for IpAddressStrategy {
    fn validate_name(&self, name: &str) -> Result<(), SyntaxError> {
        let address = names::ip_address(name)?;
        if address.to_string() == name { Ok(()) } else { Err(SyntaxError::NotCanonical(address)) }
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |address| {
            address.get("spec.parentRef.resource").required().syntax(names::path_segment);
            address.get("spec.parentRef.name").required().syntax(names::path_segment);
        });
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["spec", "parentRef"], errors);
    }

    fn warning(&self, _: &Object) -> Option<String> {
        super::inert("it does not reserve a Service IP")
    }

    fn columns(&self) -> Vec<Column> {
        let fields = &["resource", "namespace", "name"];
        let parent = |address: &Object| columns::joined(address, &["spec", "parentRef"], fields, "<none>");
        vec![Column::name(), Column::computed("PARENTREF", parent)]
    }
}
