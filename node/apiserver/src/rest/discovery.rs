//! What there is: the pages by which clients find out which objects are served, under which names, and what can be done with them.
//!
//! Each client asks in one of two forms: a page for every group and version, or all of them at once (aggregated discovery).
//!
//! Invariant: what is listed works; the registry of kinds and the table of what is derived are the only sources.

mod openapi;

use hyper::StatusCode;
use quorate_objects::{
    kinds::{ALL, Access, Kind, NAMESPACES, PODS, SCALED},
    meta::version_conversion,
    schema::{self, Merge},
};
use serde_json::{Value, json};

use crate::rest::{
    negotiation::parameter,
    resources::{DERIVED, Derived},
    response::{self, Reply},
    route::{Page, Version, groups},
};

/// The version of Kubernetes whose objects these are.
const MINOR: &str = "33";

/// A subresource, and the type that is sent and answered there.
struct Subresource {
    name: &'static str,
    /// Group, version and kind.
    of: [&'static str; 3],
    verbs: &'static [&'static str],
}

/// What can be done with a resource or a subresource.
pub(crate) struct Rule {
    pub(crate) group: &'static str,
    /// `pods`, `pods/log`
    pub(crate) resource: String,
    pub(crate) verbs: &'static [&'static str],
}

/// A page, in the form that is accepted.
pub(crate) fn page(page: Page, accept: &str) -> Reply {
    let at_once = match page {
        Page::Core | Page::Groups => accept.split(',').find_map(aggregated),
        _ => None,
    };
    if let Some((version, content_type)) = at_once {
        return response::whole(StatusCode::OK, content_type, all(page == Page::Core, version).to_string());
    }
    let value = match page {
        Page::Health => return response::whole(StatusCode::OK, "text/plain", "ok"),
        Page::OpenApiV2 => return response::whole(StatusCode::OK, openapi::V2, openapi::v2()),
        Page::OpenApiV3 => openapi::v3(version_conversion::kinds().map(Version::of).collect()),
        Page::OpenApiV3Of(version) => openapi::v3_of(version),
        Page::Version => version(),
        Page::Core => {
            let anywhere = json!([{"clientCIDR": "0.0.0.0/0", "serverAddress": ""}]);
            json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": anywhere})
        }
        Page::Groups => {
            let groups = groups().into_iter().filter(|(name, _)| !name.is_empty());
            let groups: Vec<_> = groups.map(|(name, versions)| group(name, &versions)).collect();
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
        }
        Page::Group(name) => group(name, &groups().remove(name).unwrap_or_default()),
        Page::Resources(version) => json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": path(version),
            "resources": kinds(version).flat_map(resources).chain(derived(version).map(listed)).collect::<Vec<_>>(),
        }),
    };
    response::json(StatusCode::OK, &value)
}

/// The kinds of a group.
pub(crate) fn kinds(version: Version) -> impl Iterator<Item = &'static Kind> {
    version_conversion::kinds().filter(move |kind| Version::of(kind) == version)
}

/// What else there is in a group.
fn derived(version: Version) -> impl Iterator<Item = &'static Derived> {
    DERIVED.iter().filter(move |derived| derived.version == version)
}

/// `v1`, `apps/v1`
pub(crate) fn path(Version { group, version }: Version) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}

fn version() -> Value {
    let platform = format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" });
    json!({
        "major": "1", "minor": MINOR, "gitVersion": format!("v1.{MINOR}.0+quorate.{}", env!("CARGO_PKG_VERSION")),
        "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z", "goVersion": "",
        "compiler": "rustc", "platform": platform,
    })
}

fn group(name: &'static str, versions: &[&'static str]) -> Value {
    let version = |&version: &&'static str| {
        let path = path(Version { group: name, version });
        json!({"groupVersion": path, "version": version})
    };
    let versions: Vec<_> = versions.iter().map(version).collect();
    let preferred = versions.first();
    json!({
        "kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": versions, "preferredVersion": preferred,
    })
}

/// What can be done with the objects of a kind.
fn verbs(kind: &Kind) -> &'static [&'static str] {
    match kind.access {
        _ if kind == &NAMESPACES => &["create", "delete", "get", "list", "patch", "update", "watch"],
        Access::Full => &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"],
        Access::Adopted => &["delete", "deletecollection", "get", "list", "patch", "update", "watch"],
        Access::Observed | Access::Internal => &["get", "list", "watch"],
    }
}

/// Everything that can be done.
pub(crate) fn rules() -> Vec<Rule> {
    let kinds = schema::kinds().flat_map(|kind| {
        let (group, name) = (kind.group, kind.plural);
        let parts = subresources(kind).into_iter();
        let parts = parts.map(move |part| Rule { group, resource: format!("{name}/{}", part.name), verbs: part.verbs });
        [Rule { group, resource: name.to_owned(), verbs: verbs(kind) }].into_iter().chain(parts)
    });
    let derived = DERIVED.iter().map(|derived| Rule {
        group: derived.version.group,
        resource: derived.name.to_owned(),
        verbs: derived.verbs,
    });
    kinds.chain(derived).collect()
}

fn categories(kind: &'static Kind) -> &'static [&'static str] {
    if ALL.contains(&kind) { &["all"] } else { &[] }
}

fn subresources(kind: &'static Kind) -> Vec<Subresource> {
    let own = [kind.group, kind.version, kind.kind];
    let mut found = Vec::new();
    if schema::merge_key(kind, &["status"]) != Merge::Replace {
        found.push(Subresource { name: "status", of: own, verbs: &["get"] });
    }
    if SCALED.contains(&kind) {
        let of = ["autoscaling", "v1", "Scale"];
        found.push(Subresource { name: "scale", of, verbs: &["get", "patch", "update"] });
    }
    if kind == &PODS {
        found.push(Subresource { name: "log", of: own, verbs: &["get"] });
        found.push(Subresource { name: "eviction", of: ["policy", "v1", "Eviction"], verbs: &["create"] });
        for (name, options) in
            [("exec", "PodExecOptions"), ("attach", "PodAttachOptions"), ("portforward", "PodPortForwardOptions")]
        {
            found.push(Subresource { name, of: ["", "v1", options], verbs: &["create", "get"] });
        }
    }
    found
}

/// A kind and its subresources, as a page of their version lists them.
fn resources(kind: &'static Kind) -> Vec<Value> {
    let own = json!({
        "name": kind.plural, "singularName": kind.singular, "namespaced": kind.namespaced, "kind": kind.kind,
        "verbs": verbs(kind), "shortNames": kind.short, "categories": categories(kind),
    });
    let parts = subresources(kind).into_iter().map(|Subresource { name, of: [group, version, called], verbs }| {
        let name = format!("{}/{name}", kind.plural);
        json!({
            "name": name, "singularName": "", "namespaced": kind.namespaced,
            "group": group, "version": version, "kind": called, "verbs": verbs,
        })
    });
    [own].into_iter().chain(parts).collect()
}

fn listed(derived: &Derived) -> Value {
    json!({
        "name": derived.name, "singularName": "", "namespaced": derived.namespaced, "kind": derived.kind,
        "verbs": derived.verbs, "shortNames": derived.short,
    })
}

/// The version in which a client wants everything at once, and the content type by which it knows that it got it so.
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

/// Everything at once: of the core group, or of all others.
fn all(core: bool, discovery: &str) -> Value {
    let version = |group, version| {
        let served = Version { group, version };
        let resources: Vec<_> = kinds(served).map(resource).chain(derived(served).map(listed_at_once)).collect();
        json!({"version": version, "freshness": "Current", "resources": resources})
    };
    let groups = groups().into_iter().filter(|(group, _)| group.is_empty() == core).map(|(group, versions)| {
        let versions: Vec<_> = versions.into_iter().map(|name| version(group, name)).collect();
        json!({"metadata": {"name": group, "creationTimestamp": null}, "versions": versions})
    });
    json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{discovery}"), "metadata": {},
        "items": groups.collect::<Vec<_>>(),
    })
}

fn called([group, version, kind]: [&str; 3]) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

const fn scope(namespaced: bool) -> &'static str {
    if namespaced { "Namespaced" } else { "Cluster" }
}

fn listed_at_once(derived: &Derived) -> Value {
    let Version { group, version } = derived.version;
    json!({
        "resource": derived.name, "singularResource": "", "responseKind": called([group, version, derived.kind]),
        "scope": scope(derived.namespaced), "verbs": derived.verbs, "shortNames": derived.short,
    })
}

fn resource(kind: &'static Kind) -> Value {
    let parts = subresources(kind);
    let parts = parts
        .iter()
        .map(|part| json!({"subresource": part.name, "responseKind": called(part.of), "verbs": part.verbs}));
    json!({
        "resource": kind.plural, "singularResource": kind.singular, "shortNames": kind.short,
        "responseKind": called([kind.group, kind.version, kind.kind]),
        "scope": scope(kind.namespaced), "verbs": verbs(kind), "categories": categories(kind), "subresources": parts.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;
    use hyper::header::CONTENT_TYPE;

    use super::*;
    use crate::rest::route;

    /// A page, and its content type.
    fn read(asked: Page, accept: &str) -> (Value, String) {
        let reply = page(asked, accept);
        let content_type = reply.headers()[CONTENT_TYPE].to_str().unwrap().to_owned();
        let text = reply.into_body().collect().now_or_never().unwrap().unwrap().to_bytes();
        (serde_json::from_slice(&text).unwrap_or_default(), content_type)
    }

    #[test]
    fn kubectl_finds_kinds_by_short_names_and_drain_finds_evictions() {
        let (core, _) = read(Page::Resources(Version { group: "", version: "v1" }), "application/json");
        let resources = core["resources"].as_array().unwrap();
        let named = |name: &str| resources.iter().find(|resource| resource["name"] == name).unwrap();
        assert_eq!((&named("pods")["shortNames"], &named("pods")["categories"]), (&json!(["po"]), &json!(["all"])));
        assert_eq!(
            (&named("pods/eviction")["kind"], &named("pods/eviction")["group"]),
            (&json!("Eviction"), &json!("policy"))
        );
        assert_eq!(named("endpoints")["shortNames"], json!(["ep"]));
        assert_eq!(named("events")["verbs"], json!(["get", "list", "watch"]));
        assert!(!named("namespaces")["verbs"].as_array().unwrap().contains(&json!("deletecollection")));
        assert!(resources.iter().all(|resource| resource["name"] != "configmaps/status"), "it has no status");
    }

    #[test]
    fn every_group_is_listed_with_its_version() {
        let (groups, _) = read(Page::Groups, "*/*");
        let names: Vec<_> = groups["groups"].as_array().unwrap().iter().map(|group| &group["name"]).collect();
        let expected = [
            "apps",
            "authentication.k8s.io",
            "authorization.k8s.io",
            "autoscaling",
            "batch",
            "discovery.k8s.io",
            "metrics.k8s.io",
            "policy",
            "scheduling.k8s.io",
            "storage.k8s.io",
        ];
        assert_eq!(names, expected);
        let (apps, _) = read(Page::Group("apps"), "*/*");
        assert_eq!(apps["preferredVersion"]["groupVersion"], "apps/v1");
        let (autoscaling, _) = read(Page::Group("autoscaling"), "*/*");
        assert_eq!(autoscaling["preferredVersion"]["version"], "v2");
        assert_eq!(autoscaling["versions"][1]["groupVersion"], "autoscaling/v1", "kubectl autoscale asks for it");
    }

    #[test]
    fn newer_clients_learn_everything_at_once_and_know_it_by_the_content_type() {
        let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        let (groups, content_type) = read(Page::Groups, accept);
        assert_eq!(content_type, "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
        assert_eq!(groups["apiVersion"], "apidiscovery.k8s.io/v2");
        let deployments = &groups["items"][0]["versions"][0]["resources"];
        let deployments =
            deployments.as_array().unwrap().iter().find(|kind| kind["resource"] == "deployments").unwrap();
        assert_eq!(deployments["responseKind"], json!({"group": "apps", "version": "v1", "kind": "Deployment"}));
        assert!(deployments["subresources"].as_array().unwrap().iter().any(|part| part["subresource"] == "scale"));
        let (core, _) = read(Page::Core, accept);
        assert_eq!(core["items"][0]["metadata"]["name"], "");
    }

    #[test]
    fn kubectl_top_and_auth_find_what_they_ask_for_and_each_of_it_is_where_it_is_said_to_be() {
        for derived in &DERIVED {
            let (resources, _) = read(Page::Resources(derived.version), "*/*");
            let resources = resources["resources"].as_array().unwrap();
            assert!(resources.iter().any(|resource| resource["name"] == derived.name), "{}", derived.name);
            let root = if derived.version.group.is_empty() { "api" } else { "apis" };
            let path = format!("/{root}/{}/{}", path(derived.version), derived.name);
            assert!(route::find(&path).is_some(), "{path}");
        }
    }

    #[test]
    fn clients_read_the_version_of_kubernetes_whose_objects_these_are() {
        let (version, _) = read(Page::Version, "");
        assert!(version["gitVersion"].as_str().unwrap().starts_with("v1.33.0+quorate"));
    }
}
