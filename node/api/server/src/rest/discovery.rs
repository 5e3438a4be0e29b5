//! API discovery: the served resources, their names and their verbs.
//!
//! Clients use either one document per group and version, or aggregated discovery.
//!
//! Invariant: everything listed is served. The kind registry and the table of virtual resources are
//! the only sources.

mod conditional;
mod openapi;

use std::{sync::Arc, time::Duration};

use data_encoding::BASE64;
use hyper::{HeaderMap, StatusCode, header::ACCEPT};
use quorate_objects::kinds::{
    Access, Kind, NAMESPACES, NODES, PODS, Registry, SERVICEACCOUNTS, SERVICES, is_reserved_group,
};
use quorate_offload::offload_if;
use quorate_proto::kv::query::ReadConsistency;
use quorate_schema::schema;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use self::conditional::ConditionalRequest;
use crate::pipeline::subresources::Part;
use crate::registry::ResourceRegistry;
use crate::rest::{
    handler::RestHandler,
    negotiation::parameter,
    resources::{VIRTUAL_RESOURCES, VirtualResource},
    response::{self, JSON, Reply},
    route::{self, GroupVersion, NonResourcePath, Route, groups},
};

/// The Kubernetes minor version whose API is served.
const MINOR: &str = "34";

/// Maximum time for which discovery waits to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists the paths that `/` names, in order.
fn index(registry: &Registry) -> Vec<String> {
    let fixed =
        ["/api", "/apis", "/healthz", "/livez", "/metrics", "/openapi/v2", "/openapi/v3", "/readyz", "/version"];
    let of_issuer = ["/.well-known/openid-configuration", "/openid/v1/jwks"];
    let mut paths: Vec<String> = fixed.into_iter().chain(of_issuer).map(str::to_owned).collect();
    for (group, versions) in groups(registry) {
        let root = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
        paths.extend(versions.iter().map(|version| format!("{root}/{version}")));
        paths.push(root);
    }
    paths.sort();
    paths.dedup();
    paths
}

/// A subresource and its request and response type.
struct SubresourceInfo<'a> {
    name: &'static str,
    /// Group, version and kind.
    gvk: [&'a str; 3],
    verbs: &'static [&'static str],
}

impl RestHandler {
    /// Returns the registry for routing a path. For discovery, and before a path is reported as
    /// unknown, the node catches up with the leader, so that a new CRD works on any node at once.
    pub(super) async fn registry_for(&self, path: &str) -> Arc<ResourceRegistry> {
        let is_settled = |registry: &Registry| match route::find(path, registry) {
            Some(Route::NonResource(page)) => page == NonResourcePath::Version,
            route => route.is_some(),
        };
        if !is_settled(Registry::builtin()) {
            for read in [ReadConsistency::Stale, ReadConsistency::Linearizable] {
                // Without a leader, discovery still answers from the local state.
                let refreshed = tokio::time::timeout(CATCH_UP_TIMEOUT, self.backend.refresh_registry(read)).await;
                if !matches!(refreshed, Ok(Ok(()))) {
                    tracing::debug!(path, ?refreshed, "failed to refresh the registry; using the last one");
                }
                if is_settled(self.backend.registry().kinds()) {
                    break;
                }
            }
        }
        self.backend.registry()
    }
}

/// Serves a discovery document in the format that the client accepts.
pub(crate) fn page(
    page: NonResourcePath<'_>,
    headers: &HeaderMap,
    resources: &ResourceRegistry,
    build_id: &str,
) -> Reply {
    offload_if(page != NonResourcePath::Version, || render(page, headers, resources, build_id))
}

fn render(page: NonResourcePath<'_>, headers: &HeaderMap, resources: &ResourceRegistry, build_id: &str) -> Reply {
    let registry = resources.kinds();
    let accept = headers.get(ACCEPT).and_then(|text| text.to_str().ok()).unwrap_or_default();
    let cached = ConditionalRequest { cache: resources.documents(), headers };
    let aggregated_format = match page {
        NonResourcePath::Core | NonResourcePath::Groups => accept.split(',').find_map(aggregated),
        _ => None,
    };
    if let Some((version, content_type)) = aggregated_format {
        return response::buffered(
            StatusCode::OK,
            content_type,
            aggregated_document(page == NonResourcePath::Core, version, registry).to_string(),
        );
    }
    let value = match page {
        NonResourcePath::Index => json!({"paths": index(registry)}),
        NonResourcePath::OpenApiV2 if accept.contains("protobuf") => {
            return cached.respond("v2.pb", openapi::v2::PROTOBUF, || openapi::v2::protobuf(resources));
        }
        NonResourcePath::OpenApiV2 => return cached.respond("v2", JSON, || openapi::v2::json(resources).into_bytes()),
        NonResourcePath::OpenApiV3 => {
            return cached.respond("v3", JSON, || {
                let versions = registry.served_versions().map(GroupVersion::from_kind).collect();
                openapi::v3_index(versions).to_string().into_bytes()
            });
        }
        NonResourcePath::OpenApiV3Group(version) => {
            let name = format!("v3/{}", path(version));
            return cached.respond(&name, JSON, || openapi::v3_document(version, resources).into_bytes());
        }
        NonResourcePath::Version => version(build_id),
        NonResourcePath::Core => {
            let anywhere = json!([{"clientCIDR": "0.0.0.0/0", "serverAddress": ""}]);
            json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": anywhere})
        }
        NonResourcePath::Groups => group_list(registry, Vec::new()),
        NonResourcePath::Group(name) => group(name, &groups(registry).remove(name).unwrap_or_default()),
        NonResourcePath::Resources(version) => json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": path(version),
            "resources": kinds(version, registry).flat_map(|kind| api_resources(kind, registry)).chain(virtual_resources(version).map(virtual_api_resource)).collect::<Vec<_>>(),
        }),
    };
    response::json(StatusCode::OK, &value)
}

/// Builds the list of all groups, followed by those of aggregated API servers.
pub(crate) fn group_list(registry: &Registry, delegated: Vec<Value>) -> Value {
    let groups = ordered_groups(registry).into_iter().filter(|(name, _)| !name.is_empty());
    let groups: Vec<_> = groups.map(|(name, versions)| group(name, &versions)).chain(delegated).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// Returns the groups with their versions. The built-in groups come first, because `kubectl`
/// resolves an ambiguous name to the first group that has it.
fn ordered_groups(registry: &Registry) -> Vec<(&str, Vec<&str>)> {
    let mut groups: Vec<_> = groups(registry).into_iter().collect();
    groups.sort_by_cached_key(|(name, _)| !is_reserved_group(name));
    groups
}

/// Returns the kinds of a group version.
pub(crate) fn kinds<'a>(version: GroupVersion<'a>, registry: &'a Registry) -> impl Iterator<Item = &'a Kind> {
    registry.served_versions().filter(move |kind| GroupVersion::from_kind(kind) == version)
}

/// Returns the virtual resources of a group version.
fn virtual_resources(version: GroupVersion<'_>) -> impl Iterator<Item = &VirtualResource> {
    VIRTUAL_RESOURCES.iter().filter(move |virtual_resource| virtual_resource.version == version)
}

/// Formats a group version, such as `v1` or `apps/v1`.
pub(crate) fn path(GroupVersion { group, version }: GroupVersion<'_>) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

/// Returns the document of `/version`.
#[must_use]
pub fn version(build_id: &str) -> Value {
    let platform = format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" });
    json!({
        "major": "1", "minor": MINOR, "gitVersion": format!("v1.{MINOR}.0+quorate.{}", env!("CARGO_PKG_VERSION")),
        "gitCommit": build_id, "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z", "goVersion": "",
        "compiler": "rustc", "platform": platform,
    })
}

fn group(name: &str, versions: &[&str]) -> Value {
    let version = |&version: &&str| {
        let path = path(GroupVersion { group: name, version });
        json!({"groupVersion": path, "version": version})
    };
    let versions: Vec<_> = versions.iter().map(version).collect();
    let preferred = versions.first();
    json!({
        "kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": versions, "preferredVersion": preferred,
    })
}

/// Returns the verbs that a kind supports.
fn verbs(kind: &Kind) -> &'static [&'static str] {
    match kind.access {
        _ if kind == &NAMESPACES => &["create", "delete", "get", "list", "patch", "update", "watch"],
        Access::Full => &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"],
        Access::Internal => &["get", "list", "watch"],
    }
}

fn subresources<'a>(kind: &'a Kind, registry: &Registry) -> Vec<SubresourceInfo<'a>> {
    let own = [&*kind.group, &*kind.version, &*kind.kind];
    let mut found = Vec::new();
    if registry.custom_version(kind).map_or_else(|| schema::has_status(kind), |version| version.has_status) {
        found.push(SubresourceInfo { name: "status", gvk: own, verbs: &["get", "patch", "update"] });
    }
    if registry.is_scalable(kind) {
        let scale_gvk = ["autoscaling", "v1", "Scale"];
        found.push(SubresourceInfo { name: "scale", gvk: scale_gvk, verbs: &["get", "patch", "update"] });
    }
    if kind == &SERVICEACCOUNTS {
        let gvk = ["authentication.k8s.io", "v1", "TokenRequest"];
        found.push(SubresourceInfo { name: "token", gvk, verbs: &["create"] });
    }
    for &part in Part::of(kind) {
        let gvk = if part == Part::Binding { ["", "v1", "Binding"] } else { own };
        found.push(SubresourceInfo { name: part.name(), gvk, verbs: part.verbs() });
    }
    for (proxied, options) in
        [(&NODES, "NodeProxyOptions"), (&PODS, "PodProxyOptions"), (&SERVICES, "ServiceProxyOptions")]
    {
        if kind == proxied {
            let verbs = &["create", "delete", "get", "patch", "update"];
            found.push(SubresourceInfo { name: "proxy", gvk: ["", "v1", options], verbs });
        }
    }
    if kind == &PODS {
        found.push(SubresourceInfo { name: "log", gvk: own, verbs: &["get"] });
        found.push(SubresourceInfo { name: "eviction", gvk: ["policy", "v1", "Eviction"], verbs: &["create"] });
        for (name, options) in
            [("exec", "PodExecOptions"), ("attach", "PodAttachOptions"), ("portforward", "PodPortForwardOptions")]
        {
            found.push(SubresourceInfo { name, gvk: ["", "v1", options], verbs: &["create", "get"] });
        }
    }
    found
}

/// Returns the `APIResource` entries of a kind and its subresources.
fn api_resources(kind: &Kind, registry: &Registry) -> Vec<Value> {
    let mut own = json!({
        "name": kind.plural, "singularName": kind.singular, "namespaced": kind.namespaced, "kind": kind.kind,
        "verbs": verbs(kind), "shortNames": kind.short, "categories": registry.categories(kind),
    });
    if let Some(definition) = registry.definition(kind) {
        // Tools that migrate stored objects watch this for a change of the storage version.
        let stored_as = format!("{}/{}", definition.storage_api_version, kind.kind);
        own["storageVersionHash"] = BASE64.encode(&digest(&SHA256, stored_as.as_bytes()).as_ref()[..8]).into();
    }
    let parts = subresources(kind, registry).into_iter().map(
        |SubresourceInfo { name, gvk: [group, version, kind_name], verbs }| {
            let name = format!("{}/{name}", kind.plural);
            json!({
                "name": name, "singularName": "", "namespaced": kind.namespaced,
                "group": group, "version": version, "kind": kind_name, "verbs": verbs,
            })
        },
    );
    [own].into_iter().chain(parts).collect()
}

fn virtual_api_resource(virtual_resource: &VirtualResource) -> Value {
    json!({
        "name": virtual_resource.name, "singularName": "", "namespaced": virtual_resource.namespaced, "kind": virtual_resource.kind,
        "verbs": virtual_resource.verbs, "shortNames": [],
    })
}

/// Returns the aggregated discovery version that a media range requests, and the content type of
/// the response.
fn aggregated(range: &str) -> Option<(&'static str, &'static str)> {
    match (parameter(range, "as"), parameter(range, "v")) {
        (Some("APIGroupDiscoveryList"), Some("v2")) => {
            Some(("v2", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"))
        }
        (Some("APIGroupDiscoveryList"), Some("v2beta1")) => {
            Some(("v2beta1", "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList"))
        }
        _ => None,
    }
}

/// Builds the aggregated discovery document for the core group or for all other groups.
fn aggregated_document(core: bool, discovery: &str, registry: &Registry) -> Value {
    let version = |group, version| {
        let served = GroupVersion { group, version };
        let resources: Vec<_> = kinds(served, registry)
            .map(|kind| aggregated_resource(kind, registry))
            .chain(virtual_resources(served).map(aggregated_virtual_resource))
            .collect();
        json!({"version": version, "freshness": "Current", "resources": resources})
    };
    let groups =
        ordered_groups(registry).into_iter().filter(|(group, _)| group.is_empty() == core).map(|(group, versions)| {
            let versions: Vec<_> = versions.into_iter().map(|name| version(group, name)).collect();
            json!({"metadata": {"name": group, "creationTimestamp": null}, "versions": versions})
        });
    json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{discovery}"), "metadata": {},
        "items": groups.collect::<Vec<_>>(),
    })
}

fn gvk_json([group, version, kind]: [&str; 3]) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

const fn scope(namespaced: bool) -> &'static str {
    if namespaced { "Namespaced" } else { "Cluster" }
}

fn aggregated_virtual_resource(virtual_resource: &VirtualResource) -> Value {
    let GroupVersion { group, version } = virtual_resource.version;
    json!({
        "resource": virtual_resource.name, "singularResource": "", "responseKind": gvk_json([group, version, virtual_resource.kind]),
        "scope": scope(virtual_resource.namespaced), "verbs": virtual_resource.verbs, "shortNames": [],
    })
}

fn aggregated_resource(kind: &Kind, registry: &Registry) -> Value {
    let parts = subresources(kind, registry);
    let parts = parts
        .iter()
        .map(|part| json!({"subresource": part.name, "responseKind": gvk_json(part.gvk), "verbs": part.verbs}));
    json!({
        "resource": kind.plural, "singularResource": kind.singular, "shortNames": kind.short,
        "responseKind": gvk_json([&*kind.group, &*kind.version, &*kind.kind]),
        "scope": scope(kind.namespaced), "verbs": verbs(kind), "categories": registry.categories(kind), "subresources": parts.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;
    use hyper::header::CONTENT_TYPE;

    use super::*;

    /// Returns a discovery document and its content type.
    fn read(requested: NonResourcePath<'_>, accept: &str) -> (Value, String) {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, accept.parse().unwrap());
        let reply = page(requested, &headers, ResourceRegistry::builtin(), "");
        let content_type = reply.headers()[CONTENT_TYPE].to_str().unwrap().to_owned();
        let text = reply.into_body().collect().now_or_never().unwrap().unwrap().to_bytes();
        (serde_json::from_slice(&text).unwrap_or_default(), content_type)
    }

    #[test]
    fn core_discovery_lists_short_names_and_eviction() {
        let (core, _) = read(NonResourcePath::Resources(GroupVersion { group: "", version: "v1" }), "application/json");
        let resources = core["resources"].as_array().unwrap();
        let named = |name: &str| resources.iter().find(|resource| resource["name"] == name).unwrap();
        assert_eq!((&named("pods")["shortNames"], &named("pods")["categories"]), (&json!(["po"]), &json!(["all"])));
        assert_eq!(
            (&named("pods/eviction")["kind"], &named("pods/eviction")["group"]),
            (&json!("Eviction"), &json!("policy"))
        );
        assert_eq!(named("endpoints")["shortNames"], json!(["ep"]));
        assert!(!named("namespaces")["verbs"].as_array().unwrap().contains(&json!("deletecollection")));
        assert!(resources.iter().all(|resource| resource["name"] != "configmaps/status"), "config maps have no status");
    }

    #[test]
    fn every_group_is_listed_with_its_version() {
        let (groups, _) = read(NonResourcePath::Groups, "*/*");
        let names: Vec<_> = groups["groups"].as_array().unwrap().iter().map(|group| &group["name"]).collect();
        let expected = [
            "admissionregistration.k8s.io",
            "apiextensions.k8s.io",
            "apiregistration.k8s.io",
            "apps",
            "authentication.k8s.io",
            "authorization.k8s.io",
            "autoscaling",
            "batch",
            "certificates.k8s.io",
            "coordination.k8s.io",
            "discovery.k8s.io",
            "events.k8s.io",
            "flowcontrol.apiserver.k8s.io",
            "metrics.k8s.io",
            "networking.k8s.io",
            "node.k8s.io",
            "policy",
            "rbac.authorization.k8s.io",
            "resource.k8s.io",
            "scheduling.k8s.io",
            "storage.k8s.io",
        ];
        assert_eq!(names, expected);
        let (apps, _) = read(NonResourcePath::Group("apps"), "*/*");
        assert_eq!(apps["preferredVersion"]["groupVersion"], "apps/v1");
        let (autoscaling, _) = read(NonResourcePath::Group("autoscaling"), "*/*");
        assert_eq!(autoscaling["preferredVersion"]["version"], "v2");
        assert_eq!(autoscaling["versions"][1]["groupVersion"], "autoscaling/v1", "kubectl autoscale requires v1");
    }

    #[test]
    fn aggregated_discovery_is_selected_by_content_type() {
        let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        let (groups, content_type) = read(NonResourcePath::Groups, accept);
        assert_eq!(content_type, "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
        assert_eq!(groups["apiVersion"], "apidiscovery.k8s.io/v2");
        let apps = groups["items"].as_array().unwrap().iter().find(|group| group["metadata"]["name"] == "apps");
        let deployments = &apps.unwrap()["versions"][0]["resources"];
        let deployments =
            deployments.as_array().unwrap().iter().find(|kind| kind["resource"] == "deployments").unwrap();
        assert_eq!(deployments["responseKind"], json!({"group": "apps", "version": "v1", "kind": "Deployment"}));
        assert!(deployments["subresources"].as_array().unwrap().iter().any(|part| part["subresource"] == "scale"));
        let (core, _) = read(NonResourcePath::Core, accept);
        assert_eq!(core["items"][0]["metadata"]["name"], "");
    }

    #[test]
    fn virtual_resources_are_listed_and_routable() {
        for virtual_resource in &VIRTUAL_RESOURCES {
            let (resources, _) = read(NonResourcePath::Resources(virtual_resource.version), "*/*");
            let resources = resources["resources"].as_array().unwrap();
            assert!(
                resources.iter().any(|resource| resource["name"] == virtual_resource.name),
                "{}",
                virtual_resource.name
            );
            let root = if virtual_resource.version.group.is_empty() { "api" } else { "apis" };
            let scope = if virtual_resource.namespaced { "/namespaces/shop" } else { "" };
            let path = format!("/{root}/{}{scope}/{}", path(virtual_resource.version), virtual_resource.name);
            assert!(route::find(&path, Registry::builtin()).is_some(), "{path}");
        }
    }

    #[test]
    fn version_reports_kubernetes_api_version() {
        let (version, _) = read(NonResourcePath::Version, "");
        assert!(version["gitVersion"].as_str().unwrap().starts_with("v1.34.0+quorate"));
    }
}
