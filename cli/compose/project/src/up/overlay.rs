//! The flags of `run` that override keys of its service, above all `-v`.
//!
//! Invariant: they change no other service, no object that a running pod uses, and not the record.

use quorate_compose::{
    ClaimOrigin, ClaimRole, Diagnostic, ExistingClaim, ONE_OFF_LABEL, Options, Project, ROLE_ANNOTATION, Resource,
    Service, dns_label,
};
use quorate_objects::kinds::{PERSISTENTVOLUMECLAIMS, SECRETS};
use quorate_proto::error::ApiError;
use quorate_storage::{
    in_place::{HOST_FILES, HOST_PATH, InPlace, SEPARATE},
    replicated_volume,
};
use serde_json::json;

use crate::prepare;

/// Applies an overlay to the service `name` of a project that `options` has produced. Returns the
/// warnings that the overlay adds. `random` makes the names of its anonymous volumes unique.
pub(super) fn apply(
    project: &mut Project,
    options: &Options,
    name: &str,
    overlay: String,
    random: &str,
) -> Result<Vec<Diagnostic>, ApiError> {
    let mut options = Options { overlay: Some(overlay), ..options.clone() };
    // The directory of a single command does not become a volume of the project.
    options.site.forbids_host_paths = true;
    // The project's own mounts count as deployed, so that they keep their places.
    if let Some(cluster) = &mut options.site.cluster {
        cluster.record = Some(project.storage.record.clone());
        for claim in project.volumes.iter().filter(|it| it.object["kind"] == *PERSISTENTVOLUMECLAIMS.kind) {
            let role = claim.object["metadata"]["annotations"][ROLE_ANNOTATION].as_str().map(ClaimRole::parse);
            let class = claim.object["spec"]["storageClassName"].as_str();
            let replicated_class = class.filter(|class| *class == replicated_volume::CLASS).map(str::to_owned);
            let annotations = &claim.object["metadata"]["annotations"];
            let directory = annotations[HOST_PATH].as_str();
            let new_claim = ExistingClaim {
                is_own: true,
                role,
                replicated_class,
                node: project.storage.placements.get(name_of(claim)).cloned(),
                in_place: directory.and_then(|it| InPlace::parse(it, annotations[HOST_FILES].as_str()).ok()),
                is_separate: annotations[SEPARATE] == "true",
                ..ExistingClaim::default()
            };
            cluster.claims.entry(name_of(claim).to_owned()).or_insert(new_claim);
        }
    }
    let Project { services, mut volumes, mut warnings, .. } = prepare::convert_silently(&options)?;
    warnings.retain(|warning| !project.warnings.contains(warning));
    let overlaid = services.into_iter().find(|service| service.name == name);
    let original = project.services.iter_mut().find(|service| service.name == name);
    let (Some(mut overlaid), Some(original)) = (overlaid, original) else { return Ok(warnings) };

    for mount in overlaid.claims.iter().filter(|mount| original.claims.iter().all(|it| it.claim != mount.claim)) {
        if let ClaimOrigin::Bind { directory } = &mount.origin {
            warnings.push(Diagnostic {
                location: Some(mount.location.clone()),
                message: format!(
                    "{} is copied once into the volume `{}`, and never back",
                    directory.display(),
                    mount.claim
                ),
                hint: Some("to use the directory itself, run the command on a node".to_owned()),
            });
        }
    }
    keep_shared_objects(&mut overlaid, original);
    separate_anonymous_volumes(&mut overlaid, original, &mut volumes, random);
    *original = overlaid;
    for volume in volumes {
        if project.volumes.iter().all(|known| name_of(known) != name_of(&volume)) {
            project.volumes.push(volume);
        }
    }
    Ok(warnings)
}

fn name_of(resource: &Resource) -> &str {
    resource.object["metadata"]["name"].as_str().unwrap_or_default()
}

/// Gives each anonymous volume that only `overlaid` has a new claim with [`ONE_OFF_LABEL`]. Its usual name may belong
/// to another run's claim, or to a claim that an earlier version of the file has left behind.
fn separate_anonymous_volumes(overlaid: &mut Service, original: &Service, volumes: &mut [Resource], random: &str) {
    for mount in &mut overlaid.claims {
        let is_added = original.claims.iter().all(|it| it.claim != mount.claim);
        if !is_added || !matches!(mount.origin, ClaimOrigin::Anonymous { .. }) {
            continue;
        }
        let Some(claim) = volumes.iter_mut().find(|volume| name_of(volume) == mount.claim) else { continue };
        let new_name = dns_label(&format!("{}-run-{random}", mount.claim));
        // With an owner that is no service, no later conversion mounts the claim.
        let owner = format!("run-{random}");
        let role = ClaimRole::Anonymous { service: owner.clone(), path: mount.path.clone() };
        let metadata = &mut claim.object["metadata"];
        metadata["name"] = json!(new_name);
        metadata["labels"][ONE_OFF_LABEL] = json!(mount.container);
        metadata["annotations"][ROLE_ANNOTATION] = json!(role.to_string());
        let sources = overlaid.workload.object["spec"]["template"]["spec"]["volumes"].as_array_mut();
        for source in sources.into_iter().flatten() {
            if source["persistentVolumeClaim"]["claimName"] == mount.claim.as_str() {
                source["persistentVolumeClaim"]["claimName"] = json!(new_name);
            }
        }
        mount.claim = new_name;
        mount.origin = ClaimOrigin::Anonymous { service: owner };
    }
}

/// Keeps only the Secrets of `overlaid`, which get names of their own if they are new. The service's pods use its other
/// objects too.
fn keep_shared_objects(overlaid: &mut Service, original: &Service) {
    let is_secret = |resource: &Resource| resource.object["kind"] == *SECRETS.kind;
    overlaid.resources.retain(is_secret);
    overlaid.resources.extend(original.resources.iter().filter(|resource| !is_secret(resource)).cloned());
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_compose::{Cluster, Site};

    use super::*;

    #[test]
    fn mounts_of_the_command_line_leave_the_project_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let text = "name: shop\nservices: {web: {image: i, volumes: ['./data/db:/db', './app.conf:/app.conf:ro']}}";
        fs::create_dir(directory.path().join("test")).unwrap();
        for (path, text) in [("compose.yaml", text), ("app.conf", "live"), ("test/app.conf", "test")] {
            fs::write(directory.path().join(path), text).unwrap();
        }
        let site = Site { cluster: Some(Cluster::default()), ..Site::default() };
        let options = Options { working_directory: directory.path().to_owned(), site, ..Options::default() };
        let plain = prepare::convert_silently(&options).unwrap();

        let mut project = plain.clone();
        let overlay = json!({"services": {"web": {"volumes": ["./data:/all", "./test/app.conf:/app.conf:ro"]}}});
        let warnings = apply(&mut project, &options, "web", overlay.to_string(), "1a").unwrap();
        assert!(warnings.iter().any(|it| it.message.ends_with("into the volume `bind-data`, and never back")));
        assert_eq!(project.storage.record, plain.storage.record);
        assert_eq!(
            project.volumes.iter().map(name_of).collect::<Vec<_>>(),
            ["bind-data-db", "compose-home", "bind-data"]
        );
        let service = &project.services[0];
        assert!(service.claims.iter().any(|mount| mount.path == "/db" && mount.claim == "bind-data-db"));

        let objects = |service: &Service, are_secrets: bool| -> Vec<_> {
            let objects = service.resources.iter().map(|it| it.object.clone());
            objects.filter(|object| (object["kind"] == "Secret") == are_secrets).collect()
        };
        assert_eq!(objects(service, false), objects(&plain.services[0], false));
        assert_eq!(objects(service, true)[0]["data"]["app.conf"], data_encoding::BASE64.encode(b"test"));
    }

    #[test]
    fn only_an_added_anonymous_volume_belongs_to_the_run() {
        let directory = tempfile::tempdir().unwrap();
        let text = "name: shop\nservices: {web: {image: i, volumes: [/data]}}";
        fs::write(directory.path().join("compose.yaml"), text).unwrap();
        let site = Site { cluster: Some(Cluster::default()), ..Site::default() };
        let options = Options { working_directory: directory.path().to_owned(), site, ..Options::default() };
        let mut project = prepare::convert_silently(&options).unwrap();
        let overlay = json!({"services": {"web": {"volumes": ["/data", "/scratch"]}}});
        apply(&mut project, &options, "web", overlay.to_string(), "1a").unwrap();

        let is_one_off = |claim: &Resource| claim.object["metadata"]["labels"][ONE_OFF_LABEL].is_string();
        let claims: Vec<_> = project.volumes.iter().map(|claim| (name_of(claim), is_one_off(claim))).collect();
        assert_eq!(claims, [("compose-home", false), ("web-data", false), ("web-scratch-run-1a", true)]);
        let service = &project.services[0];
        assert_eq!(service.claims[1].claim, "web-scratch-run-1a");
        let volumes = &service.workload.object["spec"]["template"]["spec"]["volumes"];
        assert_eq!(volumes[1]["persistentVolumeClaim"]["claimName"], "web-scratch-run-1a");
    }
}
