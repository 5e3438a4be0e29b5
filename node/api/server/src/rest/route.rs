//! Routing of Kubernetes API paths.
//!
//! The kind registry defines which resources exist. Paths of unsupported features have no route,
//! because clients probe for a feature before they use it.

use std::collections::BTreeMap;

use hyper::Uri;
use quorate_objects::kinds::{Kind, NODES, PODS, Registry, SERVICEACCOUNTS, version_priority};
use quorate_proto::rpc::Reference;

use crate::{
    pipeline::subresources::Part,
    rest::{
        health::HealthCheck,
        resources::{VIRTUAL_RESOURCES, VirtualResource},
    },
};

/// The destination of a request path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route<'a> {
    /// A non-resource endpoint, such as discovery or health.
    NonResource(NonResourcePath<'a>),
    /// A health check: `/healthz`, `/livez`, `/readyz` or one of their parts.
    Health(HealthCheck),
    /// Stored objects.
    Objects(Target),
    /// Resource metrics of pods or nodes.
    Metrics(Target),
    /// An access review or a token review.
    Review(&'static VirtualResource),
}

/// An endpoint whose response does not depend on the stored objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NonResourcePath<'a> {
    /// `/`: the list of paths.
    Index,
    /// `/version`
    Version,

    /// `/api`: the core group.
    Core,
    /// `/apis`: all other groups.
    Groups,
    /// `/apis/apps`
    Group(&'a str),
    /// `/api/v1`, `/apis/apps/v1`
    Resources(GroupVersion<'a>),
    /// `/openapi/v2`
    OpenApiV2,
    /// `/openapi/v3`: the index of the available documents.
    OpenApiV3,
    /// `/openapi/v3/apis/apps/v1`
    OpenApiV3Group(GroupVersion<'a>),
}

/// An API group and version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupVersion<'a> {
    /// Empty for the core group.
    pub(crate) group: &'a str,
    pub(crate) version: &'a str,
}

/// The collection, object or subresource that a request addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) kind: Kind,
    /// `None` for all namespaces, or if the kind is cluster-scoped.
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) subresource: Subresource,
}

/// The addressed subresource, or the object itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subresource {
    Main,
    Status,
    Scale,
    Log,
    Eviction,
    /// A new process in a container.
    Exec,
    /// The main process of a container.
    Attach,
    /// Port forwarding to a pod.
    PortForward,
    /// A new token for a service account.
    Token,
    /// One part of the object, such as `resize`.
    Part(Part),
}

impl<'a> GroupVersion<'a> {
    pub(crate) fn from_kind(kind: &'a Kind) -> Self {
        Self { group: &kind.group, version: &kind.version }
    }
}

impl Target {
    /// Returns a reference to the addressed object.
    pub(crate) fn reference(&self) -> Reference {
        let (kind, namespace) = (self.kind.request_name(), self.namespace.clone());
        Reference { kind, namespace, name: self.name.clone().unwrap_or_default() }
    }
}

/// Converts a deprecated watch path, such as `/api/v1/watch/namespaces/shop/pods/web`, to the
/// equivalent request with `?watch=true`. Returns `None` for other paths.
pub(crate) fn rewrite_watch_path(uri: &Uri) -> Option<Uri> {
    if !uri.path().contains("/watch/") {
        return None;
    }
    let parts: Vec<&str> = uri.path().trim_matches('/').split('/').collect();
    let (root, rest) = match parts.as_slice() {
        ["api", _, "watch", rest @ ..] => (&parts[..2], rest),
        ["apis", _, _, "watch", rest @ ..] => (&parts[..3], rest),
        _ => return None,
    };
    let (collection, selector) = match rest {
        [_] | ["namespaces", _, _] => (rest, String::new()),
        [_, name] | ["namespaces", _, _, name] => {
            (&rest[..rest.len() - 1], format!("&fieldSelector=metadata.name%3D{name}"))
        }
        _ => return None,
    };
    let (root, collection, query) = (root.join("/"), collection.join("/"), uri.query().unwrap_or_default());
    format!("/{root}/{collection}?{query}&watch=true{selector}").parse().ok()
}

/// Resolves a path to its route.
pub(crate) fn find<'a>(path: &str, registry: &'a Registry) -> Option<Route<'a>> {
    // Empty segments are kept, so that a missing name does not shift the segments after it.
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let page = match parts.as_slice() {
        ["version"] => NonResourcePath::Version,
        [""] => NonResourcePath::Index,
        [endpoint @ ("healthz" | "livez" | "readyz"), part @ ..] => {
            return HealthCheck::find(endpoint, part).map(Route::Health);
        }
        ["api"] => NonResourcePath::Core,
        ["apis"] => NonResourcePath::Groups,
        ["apis", group] => NonResourcePath::Group(groups(registry).remove_entry(*group)?.0),
        ["openapi", "v2"] => NonResourcePath::OpenApiV2,
        ["openapi", "v3"] => NonResourcePath::OpenApiV3,
        ["openapi", "v3", "api", version] => {
            NonResourcePath::OpenApiV3Group(find_served_version("", version, registry)?)
        }
        ["openapi", "v3", "apis", group, version] => {
            NonResourcePath::OpenApiV3Group(find_served_version(group, version, registry)?)
        }
        ["api", version] => NonResourcePath::Resources(find_served_version("", version, registry)?),
        ["apis", group, version] => NonResourcePath::Resources(find_served_version(group, version, registry)?),
        ["apis", "metrics.k8s.io", "v1beta1", rest @ ..] => return metrics_target(rest, registry).map(Route::Metrics),
        ["api", version, rest @ ..] => {
            return parse_target("", version, rest, registry).map(Route::Objects);
        }
        ["apis", group, version, rest @ ..] => {
            let objects = parse_target(group, version, rest, registry).map(Route::Objects);
            return objects.or_else(|| review_route(group, version, rest));
        }
        _ => return None,
    };
    Some(Route::NonResource(page))
}

/// Returns all groups with their versions. The core group comes first, and each group lists its
/// preferred version first.
pub(crate) fn groups(registry: &Registry) -> BTreeMap<&str, Vec<&str>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    let derived = VIRTUAL_RESOURCES.iter().map(|derived| -> GroupVersion<'_> { derived.version });
    for GroupVersion { group, version } in registry.served_versions().map(GroupVersion::from_kind).chain(derived) {
        let versions = groups.entry(group).or_default();
        if !versions.contains(&version) {
            versions.push(version);
        }
    }
    groups.values_mut().for_each(|versions| versions.sort_by_key(|version| version_priority(version)));
    groups
}

fn find_served_version<'a>(group: &str, version: &str, registry: &'a Registry) -> Option<GroupVersion<'a>> {
    let (group, versions) = groups(registry).remove_entry(group)?;
    let version = versions.into_iter().find(|served| *served == version)?;
    Some(GroupVersion { group, version })
}

fn review_route(group: &str, version: &str, path: &[&str]) -> Option<Route<'static>> {
    let (namespaced, path) = match path {
        ["namespaces", namespace, path @ ..] if !namespace.is_empty() => (true, path),
        path => (false, path),
    };
    let is_match = |derived: &&VirtualResource| {
        let GroupVersion { group: its_group, version: its_version } = derived.version;
        (its_group, its_version, [derived.name].as_slice()) == (group, version, path)
            && derived.verbs == ["create"]
            && derived.namespaced == namespaced
    };
    VIRTUAL_RESOURCES.iter().find(is_match).map(Route::Review)
}

/// Resolves a metrics path to the pods or nodes that it addresses.
fn metrics_target(path: &[&str], registry: &Registry) -> Option<Target> {
    parse_target("", "v1", path, registry)
        .filter(|target| [PODS, NODES].contains(&target.kind) && target.subresource == Subresource::Main)
}

fn parse_target(group: &str, version: &str, path: &[&str], registry: &Registry) -> Option<Target> {
    let known = |plural: &str| {
        registry.served_versions().find(|kind| kind.group == group && kind.version == version && kind.plural == plural)
    };
    let (namespace, kind, path) = match path {
        // `/namespaces/shop/status` is a subresource of the namespace, while
        // `/namespaces/shop/pods` is a collection in it.
        ["namespaces", namespace, plural, path @ ..] if known(plural).is_some_and(|kind| kind.namespaced) => {
            // Clients use an empty namespace to mean all namespaces.
            (Some((*namespace).to_owned()).filter(|name| !name.is_empty()), known(plural)?, path)
        }
        [plural, path @ ..] => (None, known(plural)?, path),
        [] => return None,
    };
    let (name, subresource) = match path {
        [] => (None, Subresource::Main),
        [name, ..] if name.is_empty() || kind.namespaced && namespace.is_none() => return None,
        [name] => (Some((*name).to_owned()), Subresource::Main),
        [name, subresource] => (Some((*name).to_owned()), parse_subresource(kind, subresource, registry)?),
        _ => return None,
    };
    Some(Target { kind: kind.clone(), namespace, name, subresource })
}

fn parse_subresource(kind: &Kind, name: &str, registry: &Registry) -> Option<Subresource> {
    match name {
        "status" => Some(Subresource::Status),
        "scale" if registry.is_scalable(kind) => Some(Subresource::Scale),
        "log" if kind == &PODS => Some(Subresource::Log),
        "eviction" if kind == &PODS => Some(Subresource::Eviction),
        "exec" if kind == &PODS => Some(Subresource::Exec),
        "attach" if kind == &PODS => Some(Subresource::Attach),
        "token" if kind == &SERVICEACCOUNTS => Some(Subresource::Token),
        "portforward" if kind == &PODS => Some(Subresource::PortForward),
        name => Part::find(kind, name).map(Subresource::Part),
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, NAMESPACES};

    use super::*;

    #[test]
    fn resolves_kubernetes_object_paths() {
        let found = |path| match find(path, Registry::builtin()) {
            Some(Route::Objects(target)) => (target.kind.plural, target.namespace, target.name, target.subresource),
            other => panic!("{path}: {other:?}"),
        };
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(found("/api/v1/pods"), (PODS.plural, None, None, Subresource::Main));
        assert_eq!(found("/api/v1/nodes/n1"), (NODES.plural, None, text("n1"), Subresource::Main));
        let deployments = "/apis/apps/v1/namespaces/shop/deployments";
        assert_eq!(found(deployments), (DEPLOYMENTS.plural, text("shop"), None, Subresource::Main));
        let scale = format!("{deployments}/web/scale");
        assert_eq!(found(&scale), (DEPLOYMENTS.plural, text("shop"), text("web"), Subresource::Scale));
        assert_eq!(found("/api/v1/namespaces/shop"), (NAMESPACES.plural, None, text("shop"), Subresource::Main));
        assert_eq!(
            found("/api/v1/namespaces/shop/status"),
            (NAMESPACES.plural, None, text("shop"), Subresource::Status)
        );
        assert_eq!(
            found("/api/v1/namespaces//pods"),
            (PODS.plural, None, None, Subresource::Main),
            "not a namespace `pods`"
        );
    }

    #[test]
    fn resolves_non_resource_paths_with_trailing_slash() {
        for (path, page) in [
            ("/version/", NonResourcePath::Version),
            ("/apis", NonResourcePath::Groups),
            ("/apis/apps/", NonResourcePath::Group("apps")),
            ("/api/v1", NonResourcePath::Resources(GroupVersion { group: "", version: "v1" })),
            (
                "/openapi/v3/apis/apps/v1",
                NonResourcePath::OpenApiV3Group(GroupVersion { group: "apps", version: "v1" }),
            ),
        ] {
            assert_eq!(find(path, Registry::builtin()), Some(Route::NonResource(page)), "{path}");
        }
    }

    #[test]
    fn unsupported_paths_have_no_route() {
        for path in [
            "/readyz/unknown",
            "/apis/metrics.k8s.io/v1beta1/services",
            "/apis/metrics.k8s.io/v1beta1/namespaces/shop/pods/web/log",
            "/apis/custom.metrics.k8s.io",
            "/apis/apps/v1beta1",
            "/apis/quorate.dev/v1/jointokens",
            "/api/v1/gizmos",
            "/api/v1/pods/web",
            "/api/v1/namespaces//pods/web",
            "/api/v1/namespaces/shop/pods//log",
            "/api/v1/namespaces/shop/services/web/scale",
            "/api/v1/namespaces/shop/services/web/resize",
        ] {
            assert_eq!(find(path, Registry::builtin()), None, "{path}");
        }
    }
}
