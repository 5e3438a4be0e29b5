//! Finds the claim that has a path of a Compose file (pure).

use std::path::{Component, Path, PathBuf};

use quorate_compose::first_version;
use quorate_objects::{
    compose::{PROJECT_CLAIM, dns_label},
    json_list::items,
    object::Object,
};
use quorate_storage::in_place::InPlace;

use crate::copy::plain_path;

/// A path in the backups of a claim.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClaimPath {
    pub(super) claim: String,
    /// It is relative, and empty for the whole claim.
    pub(super) path: String,
}

/// What tells where the paths of a project are.
pub(super) struct Layout<'a> {
    pub(super) workloads: &'a [Object],
    /// The claims of the backups, the newest first.
    pub(super) claims: &'a [&'a str],
    /// The claims whose data is at a path of their node.
    pub(super) places: Vec<(&'a str, InPlace)>,
    /// The project's directory on that node.
    pub(super) directory: Option<&'a str>,
}

impl ClaimPath {
    fn new(claim: &str, path: &Path) -> Option<Self> {
        Some(Self { claim: claim.to_owned(), path: plain_path(path)?.to_str()?.to_owned() })
    }
}

impl Layout<'_> {
    /// Resolves `VOLUME/PATH`, `./PATH`, `../PATH`, `/PATH` or `SERVICE:/PATH`.
    pub(super) fn resolve(&self, given: &str) -> Option<ClaimPath> {
        match split_service(given) {
            (Some(name), path) => {
                let service = dns_label(name);
                let mounted = self.workloads.iter().find_map(|it| self.in_service(it, &service, Path::new(path)));
                mounted.or_else(|| in_files(&format!("{name}/{path}"), self.claims))
            }
            (None, _) if given.starts_with(['.', '/']) => {
                let on_node = normalize(&Path::new(self.directory.unwrap_or_default()).join(given));
                self.in_place(&on_node).or_else(|| in_files(given, self.claims))
            }
            (None, _) => in_files(given, self.claims),
        }
    }

    /// Returns the claims that are mounted below a directory of the project's own claim, which lacks their files.
    pub(super) fn nested_claims(&self, found: &ClaimPath) -> Vec<&str> {
        let Some((_, outer)) = self.places.iter().find(|(claim, _)| *claim == found.claim) else {
            let is_whole_project = found.claim == PROJECT_CLAIM && found.path.is_empty();
            return self
                .claims
                .iter()
                .copied()
                .filter(|claim| is_whole_project && claim.starts_with("bind-"))
                .collect();
        };
        let directory = Path::new(&outer.directory).join(&found.path);
        let is_nested =
            |inner: &InPlace| !outer.contains(&inner.directory) && Path::new(&inner.directory).starts_with(&directory);
        self.places
            .iter()
            .filter(|(claim, inner)| *claim != found.claim && is_nested(inner))
            .map(|(claim, _)| *claim)
            .collect()
    }

    /// Finds the innermost claim that has a path of the node.
    fn in_place(&self, path: &Path) -> Option<ClaimPath> {
        let text = path.to_str()?;
        let containing = self.places.iter().filter(|(_, place)| place.contains(text));
        let (claim, place) = containing.max_by_key(|(_, place)| place.directory.len())?;
        ClaimPath::new(claim, path.strip_prefix(&place.directory).ok()?)
    }

    /// Follows the innermost mount of a container that contains a path.
    fn in_service(&self, workload: &Object, service: &str, path: &Path) -> Option<ClaimPath> {
        let spec = workload.as_workload().pod_spec_json()?;
        let container = items(&spec["containers"]).iter().find(|container| container["name"] == service)?;
        let mounts = items(&container["volumeMounts"]).iter();
        let containing =
            mounts.filter_map(|mount| Some((mount, path.strip_prefix(mount["mountPath"].as_str()?).ok()?)));
        let (mount, rest) = containing.min_by_key(|(_, rest)| rest.components().count())?;
        let volume = items(&spec["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
        let inside = Path::new(mount["subPath"].as_str().unwrap_or_default()).join(rest);
        match volume["hostPath"]["path"].as_str() {
            Some(on_node) => self.in_place(&normalize(&Path::new(on_node).join(inside))),
            None => ClaimPath::new(volume["persistentVolumeClaim"]["claimName"].as_str()?, &inside),
        }
    }
}

/// Splits `SERVICE:/PATH`. Any later colon belongs to the path.
pub(super) fn split_service(given: &str) -> (Option<&str>, &str) {
    given
        .split_once(':')
        .filter(|(name, _)| !name.contains('/'))
        .map_or((None, given), |(name, path)| (Some(name), path))
}

/// Resolves `.` and `..` without the file system, which is that of another machine.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component != Component::ParentDir || !normal.pop() {
            normal.push(component);
        }
    }
    normal
}

fn in_files(given: &str, claims: &[&str]) -> Option<ClaimPath> {
    // Each shipment of a directory has a claim with a suffix.
    let find = |name: &str| claims.iter().find(|claim| **claim == name || first_version(claim) == name).copied();
    let (volume, rest) = given.split_once('/').unwrap_or((given, ""));
    if !given.starts_with(['.', '/'])
        && let Some(claim) = find(volume).or_else(|| find(&dns_label(volume)))
    {
        return ClaimPath::new(claim, Path::new(rest));
    }
    let path = Path::new(given.strip_prefix("./").unwrap_or(given));
    let is_in_project = path.is_relative() && !path.starts_with("..");
    for mounted in path.ancestors().filter(|mounted| mounted.file_name().is_some() || is_in_project) {
        if let Some(claim) = find(&dns_label(&format!("bind-{}", mounted.display()))) {
            return ClaimPath::new(claim, path.strip_prefix(mounted).ok()?);
        }
    }
    // The project claim has the Compose files, and the single files that they mount.
    ClaimPath::new(find(PROJECT_CLAIM).filter(|_| given.starts_with('.'))?, Path::new(given))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_the_compose_file_lead_to_their_claims() {
        let mounts = json!([{"name": "a", "mountPath": "/srv"}, {"name": "b", "mountPath": "/srv/up", "subPath": "x"}]);
        let claim = |name: &str, claim: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": claim}});
        let spec = json!({"containers": [{"name": "my-web", "volumeMounts": mounts}], "volumes": [claim("a", "db-data"), claim("b", "bind-up")]});
        let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"template": {"spec": spec}}});
        let workloads = [Object::from_value(web).unwrap()];
        let claims = ["db-data", "bind-up", "bind-site.1a2b3c4d", "bind--srv-media", "compose-home"];
        for (given, expected) in [
            ("db_data", Some("db-data ")),
            ("db_data/a/b/", Some("db-data a/b")),
            ("db_data:/a", Some("db-data a")),
            ("./up/a:b.jpg", Some("bind-up a:b.jpg")),
            ("up/a", Some("bind-up a")),
            ("./site/index.html", Some("bind-site.1a2b3c4d index.html")),
            ("/srv/media/film", Some("bind--srv-media film")),
            ("./.env", Some("compose-home .env")),
            ("my_web:/srv/a", Some("db-data a")),
            ("my_web:/srv/up/a", Some("bind-up x/a")),
            ("my_web:/etc/passwd", None),
            ("db_data/../x", None),
            ("typo/a", None),
            ("..", None),
        ] {
            let layout = Layout { workloads: &workloads, claims: &claims, places: Vec::new(), directory: None };
            let found = layout.resolve(given).map(|ClaimPath { claim, path }| format!("{claim} {path}"));
            assert_eq!(found.as_deref(), expected, "{given}");
        }
    }

    #[test]
    fn paths_of_the_node_lead_to_their_volumes_in_place() {
        let mounts = json!([{"name": "a", "mountPath": "/up"}, {"name": "b", "mountPath": "/one.txt"}]);
        let host = |name: &str, path: &str| json!({"name": name, "hostPath": {"path": path}});
        let volumes = json!([host("a", "/srv/shop/up"), host("b", "/srv/shop/one.txt")]);
        let spec = json!({"containers": [{"name": "web", "volumeMounts": mounts}], "volumes": volumes});
        let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"template": {"spec": spec}}});
        let place = |directory, files| InPlace::parse(directory, files).unwrap();
        let layout = Layout {
            workloads: &[Object::from_value(web).unwrap()],
            claims: &["bind-up", "bind-ext", "compose-home"],
            places: vec![
                ("compose-home", place("/srv/shop", Some(r#"["one.txt"]"#))),
                ("bind-up", place("/srv/shop/up", None)),
                ("bind-ext", place("/srv/ext", None)),
            ],
            directory: Some("/srv/shop"),
        };
        for (given, expected) in [
            ("web:/up/a", "bind-up a"),
            ("web:/one.txt", "compose-home one.txt"),
            ("../ext/b", "bind-ext b"),
            ("/srv/shop/up", "bind-up "),
            (".", "compose-home "),
        ] {
            let ClaimPath { claim, path } = layout.resolve(given).unwrap();
            assert_eq!(format!("{claim} {path}"), expected, "{given}");
        }
        assert_eq!(layout.nested_claims(&layout.resolve(".").unwrap()), ["bind-up"]);
    }
}
