//! Finds the claim that has a path of a Compose file (pure).

use std::path::Path;

use quorate_compose::first_version;
use quorate_objects::{
    compose::{PROJECT_CLAIM, dns_label},
    json_list::items,
    object::Object,
};

use crate::copy::plain_path;

/// Returns the claim of `VOLUME/PATH`, `./PATH`, `/PATH` or `SERVICE:/PATH`, and the path in it. `claims` are those of the
/// backups, the newest first.
pub(super) fn resolve(given: &str, workloads: &[Object], claims: &[&str]) -> Option<(String, String)> {
    let (claim, path) = match given.split_once(':').filter(|(name, _)| !name.contains('/')) {
        Some((name, path)) => {
            let mut mounted =
                workloads.iter().filter_map(|workload| in_service(workload, &dns_label(name), Path::new(path)));
            mounted.next().or_else(|| in_files(&format!("{name}/{path}"), claims))
        }
        None => in_files(given, claims),
    }?;
    Some((claim, plain_path(Path::new(&path))?.to_str()?.to_owned()))
}

fn in_files(given: &str, claims: &[&str]) -> Option<(String, String)> {
    // Each shipment of a directory has a claim with a suffix.
    let find = |name: &str| {
        claims.iter().find(|claim| **claim == name || first_version(claim) == name).map(|claim| (*claim).to_owned())
    };
    let (volume, rest) = given.split_once('/').unwrap_or((given, ""));
    if !given.starts_with(['.', '/'])
        && let Some(claim) = find(volume).or_else(|| find(&dns_label(volume)))
    {
        return Some((claim, rest.to_owned()));
    }
    let path = Path::new(given.strip_prefix("./").unwrap_or(given));
    for mounted in path.ancestors().filter(|mounted| mounted.file_name().is_some() || path.is_relative()) {
        if let Some(claim) = find(&dns_label(&format!("bind-{}", mounted.display()))) {
            return Some((claim, path.strip_prefix(mounted).ok()?.to_str()?.to_owned()));
        }
    }
    // The project claim has the Compose files, and the single files that they mount.
    Some((find(PROJECT_CLAIM).filter(|_| given.starts_with('.'))?, given.to_owned()))
}

/// Follows the innermost mount of a container that contains a path.
fn in_service(workload: &Object, service: &str, path: &Path) -> Option<(String, String)> {
    let spec = workload.as_workload().pod_spec_json()?;
    let container = items(&spec["containers"]).iter().find(|container| container["name"] == service)?;
    let mounts = items(&container["volumeMounts"]).iter();
    let containing = mounts.filter_map(|mount| Some((mount, path.strip_prefix(mount["mountPath"].as_str()?).ok()?)));
    let (mount, rest) = containing.min_by_key(|(_, rest)| rest.components().count())?;
    let volume = items(&spec["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
    let inside = Path::new(mount["subPath"].as_str().unwrap_or_default()).join(rest);
    Some((volume["persistentVolumeClaim"]["claimName"].as_str()?.to_owned(), inside.to_str()?.to_owned()))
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
        ] {
            let found = resolve(given, &workloads, &claims).map(|(claim, path)| format!("{claim} {path}"));
            assert_eq!(found.as_deref(), expected, "{given}");
        }
    }
}
