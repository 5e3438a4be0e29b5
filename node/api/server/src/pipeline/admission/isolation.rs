//! Admission of the addresses that an object names, and of other controllers' access control.
//!
//! Invariant: only what a write adds is refused. An object that is stored with a violation can still
//! be corrected step by step, and can lose its finalizers.

use std::{collections::BTreeSet, net::IpAddr};

use quorate_objects::{
    kinds::{Kind, SERVICES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_routing::{
    endpoints::external_ports,
    isolation::{Violation, ignored_service_annotations, shadowed_name, write_violations},
};

use crate::{
    authorization::rbac,
    backend::{Attributes, UserInfo},
    errors::{ErrorSubject, FieldError, StatusError},
    pipeline::RequestContext,
};

/// Maximum number of violations in a response.
const MAX_REPORTED: usize = 4;

/// Rejects a write that adds a violation. Returns warnings about those that the object already had.
pub(crate) fn check(
    kind: &Kind,
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<Vec<String>, StatusError> {
    let found = write_violations(kind, after, snapshot);
    let mut added: Vec<Violation> = found.clone();
    if let Some(before) = before.filter(|_| !found.is_empty()) {
        let known: BTreeSet<Violation> = write_violations(kind, before, snapshot).into_iter().collect();
        added.retain(|violation| !known.contains(violation));
    }
    if kind == &SERVICES && before.is_none() {
        added.extend(shadowed_name(after, snapshot));
    }
    if !added.is_empty() {
        added.truncate(MAX_REPORTED);
        return Err(rejection(subject, &added));
    }
    if let Some(user) = context.options.requester.filter(|_| kind == &SERVICES) {
        authorize_external_ips(user, before, after, snapshot)?;
    }
    let mut warnings: Vec<String> = found.iter().take(MAX_REPORTED).map(ToString::to_string).collect();
    warnings.extend(ignored_service_annotations(kind, after, snapshot));
    Ok(warnings)
}

fn rejection(subject: &ErrorSubject, added: &[Violation]) -> StatusError {
    let field_error =
        |violation: &Violation| FieldError::invalid(&violation.field, &violation.message).hint(violation.hint.as_str());
    let problems: Vec<FieldError> = added.iter().map(field_error).collect();
    subject.invalid(&problems)
}

/// Requires a permission for each external IP on which a Service gets a new port. The nodes send the
/// connections of every namespace to that port, wherever the address really is (CVE-2020-8554).
fn authorize_external_ips(
    user: &UserInfo,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), StatusError> {
    let known: BTreeSet<_> = before.into_iter().flat_map(external_ports).collect();
    let added = external_ports(after).into_iter().filter(|port| !known.contains(port));
    let addresses: BTreeSet<IpAddr> = added.map(|port| port.address).collect();
    for address in addresses {
        // The permission to add an address to a Service's [`externalIPs`](services.md#external-ips). To limit it to
        // some addresses, list them in `resourceNames`. A RoleBinding can grant this permission too.
        // Manual: permissions/protected-writes
        let attributes = Attributes {
            verb: "use".to_owned(),
            group: "quorate.dev".to_owned(),
            resource: "externalips".to_owned(),
            namespace: after.namespace().unwrap_or_default().to_owned(),
            name: address.to_string(),
            ..Attributes::default()
        };
        rbac::check(user, &attributes, snapshot).map_err(|error| {
            error.hint(
                "an external IP receives the traffic of all namespaces: use the type `LoadBalancer`, or ask an \
                 administrator for a role with this permission",
            )
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::error::{ApiError, Reason};
    use quorate_routing::ingress::builtin_class;
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        errors::Verb,
        pipeline::{self, WriteOptions},
        testing::{TestCluster, document, service},
    };

    const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
    const ALLOW_LIST: &str = "haproxy.org/allow-list";

    fn ingress(class: &str) -> Value {
        let annotations = json!({MIDDLEWARES: "login@file", ALLOW_LIST: "192.0.2.0/24"});
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": "web", "annotations": annotations, "finalizers": ["example.com/cleanup"]},
            "spec": {"ingressClassName": class, "defaultBackend": backend},
        })
    }

    #[test]
    fn access_control_is_refused_only_for_the_builtin_class() {
        let mut world = TestCluster::new();
        world.apply(&builtin_class()).unwrap();
        let error = world.apply(&ingress("quorate")).unwrap_err();
        assert!(error.because.contains(MIDDLEWARES) && error.because.contains(ALLOW_LIST), "{error:?}");
        assert!(error.hint.unwrap().contains("nginx.ingress.kubernetes.io/allowlist-source-range"));

        world.apply(&ingress("traefik")).unwrap();
        assert_eq!(world.apply(&ingress("quorate")).unwrap_err().reason, Reason::Invalid);
    }

    #[test]
    fn causes_do_not_repeat_the_hint() {
        let subject = ErrorSubject::new(Verb::Create, &SERVICES, "web");
        let violation =
            Violation { field: "spec".to_owned(), message: "is wrong".to_owned(), hint: "fix it".to_owned() };
        let error = rejection(&subject, &[violation]);
        assert_eq!(error.causes[0].message, "Invalid value: is wrong");
        assert_eq!(ApiError::from(error).hint.as_deref(), Some("fix it"));
    }

    #[test]
    fn stored_violations_can_be_removed_one_at_a_time() {
        let mut world = TestCluster::new();
        world.apply(&ingress("quorate")).unwrap();
        world.apply(&builtin_class()).unwrap();
        let mut patch = |metadata: Value| world.patch("ingress", "web", &json!({"metadata": metadata}));
        assert_eq!(patch(json!({"finalizers": null})).unwrap().warnings.len(), 2);
        assert_eq!(patch(json!({"annotations": {ALLOW_LIST: null}})).unwrap().warnings.len(), 1);
        assert!(patch(json!({"annotations": {ALLOW_LIST: "192.0.2.0/24"}})).is_err());
        assert!(patch(json!({"annotations": {MIDDLEWARES: null}})).unwrap().warnings.is_empty());
    }

    /// Returns an Ingress with one annotation of ingress-nginx and one path.
    fn annotated_ingress(name: &str, value: &str, path: &str) -> Value {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path = json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend});
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": "web", "annotations": {format!("nginx.ingress.kubernetes.io/{name}"): value}},
            "spec": {"rules": [{"host": "shop.test", "http": {"paths": [path]}}]},
        })
    }

    #[test]
    fn what_cannot_be_served_is_refused_with_its_cause() {
        let mut world = TestCluster::new();
        world.apply(&builtin_class()).unwrap();
        let mut bucket = annotated_ingress("use-regex", "false", "/");
        bucket["spec"]["defaultBackend"] = json!({"resource": {"kind": "Bucket", "name": "assets"}});
        for (manifest, cause) in [
            (annotated_ingress("use-regex", "true", "/(api"), "parenthesis"),
            (annotated_ingress("rewrite-target", "/a b", "/"), "percent-encoded"),
            (annotated_ingress("proxy-read-timeout", "fast", "/"), "not `fast`"),
            (bucket, "`resource` backend"),
        ] {
            let error = world.apply(&manifest).unwrap_err();
            assert!(error.because.contains(cause), "{error:?}");
        }
        world.apply(&annotated_ingress("use-regex", "true", "/(?!api)")).unwrap();
        world.apply(&annotated_ingress("use-regex", "false", "/(api")).unwrap();
    }

    #[test]
    fn ingress_over_the_limit_is_refused_but_a_stored_one_can_be_deleted() {
        let mut manifest = annotated_ingress("use-regex", "true", "/");
        let paths = &mut manifest["spec"]["rules"][0]["http"]["paths"];
        let backend = paths[0]["backend"].clone();
        let entry =
            |index| json!({"path": format!("/{index}(a{{100}}){{100}}"), "pathType": "Prefix", "backend": backend});
        *paths = (0..100).map(entry).collect();
        manifest["metadata"]["finalizers"] = json!(["example.com/cleanup"]);

        let mut world = TestCluster::new();
        world.apply(&builtin_class()).unwrap();
        let error = world.create(&manifest).unwrap_err();
        assert!(error.because.contains("limit on the size of regular expressions"), "{error:?}");

        manifest["metadata"]["namespace"] = json!("default");
        world.put(manifest);
        world.delete("ingress", "web", None).unwrap();
        world.patch("ingress", "web", &json!({"metadata": {"finalizers": null}})).unwrap();
        assert!(world.get("ingress", "web").is_none());
    }

    #[test]
    fn invalid_annotation_that_release_0_2_accepted_is_a_warning() {
        for (name, value) in [("limit-rps", "fast"), ("upstream-vhost", "$service_name"), ("x-forwarded-prefix", "/$1")]
        {
            let mut world = TestCluster::new();
            world.apply(&builtin_class()).unwrap();
            let warnings = world.apply(&annotated_ingress(name, value, "/")).unwrap().warnings;
            assert!(matches!(&warnings[..], [only] if only.contains(name) && only.contains(value)), "{warnings:?}");
        }
    }

    fn apply_as_ada(world: &mut TestCluster, address: &str, port: u16) -> Result<(), ApiError> {
        let mut manifest = service("web");
        manifest["spec"]["externalIPs"] = json!([address]);
        manifest["spec"]["ports"] = json!([{"port": port}]);
        let user = UserInfo { username: "ada".to_owned(), ..UserInfo::default() };
        let plan = world.run(|snapshot, context| {
            let options = WriteOptions { requester: Some(&user), ..context.options };
            pipeline::apply(&document(&manifest), snapshot, &RequestContext { options, ..*context })
        });
        plan.map(drop)
    }

    #[test]
    fn new_port_on_an_external_ip_needs_a_permission() {
        let mut world = TestCluster::new();
        assert_eq!(apply_as_ada(&mut world, "192.0.2.7", 80).unwrap_err().reason, Reason::Forbidden);

        let api_version = "rbac.authorization.k8s.io/v1";
        let metadata = json!({"name": "edge", "namespace": "default"});
        let rule = json!({
            "verbs": ["use"], "apiGroups": ["quorate.dev"], "resources": ["externalips"], "resourceNames": ["192.0.2.7"],
        });
        world.put(json!({"apiVersion": api_version, "kind": "Role", "metadata": metadata, "rules": [rule]}));
        world.put(json!({
            "apiVersion": api_version, "kind": "RoleBinding", "metadata": metadata,
            "roleRef": {"kind": "Role", "name": "edge"}, "subjects": [{"kind": "User", "name": "ada"}],
        }));
        apply_as_ada(&mut world, "192.0.2.7", 80).unwrap();
        assert!(apply_as_ada(&mut world, "192.0.2.8", 80).is_err());

        world.put(json!({"apiVersion": api_version, "kind": "Role", "metadata": metadata, "rules": []}));
        world.patch("service", "web", &json!({"spec": {"selector": {"app": "other"}}})).unwrap();
        apply_as_ada(&mut world, "192.0.2.7", 80).unwrap();
        assert!(apply_as_ada(&mut world, "192.0.2.7", 443).is_err());
    }
}
