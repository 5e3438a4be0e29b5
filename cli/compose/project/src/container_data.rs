//! The protection of data that only a container holds.
//!
//! Version 0.2 and `quorate apply` mount nothing at an image's `VOLUME`, so its data is deleted with the pod. `up`
//! moves that data into a claim. Until then, commands that keep a container under Docker must not delete the pod.

use std::path::Path;

use quorate_client::{error::CliError, session::Session};
use quorate_compose::image_volume_paths;
use quorate_objects::{kinds::DAEMONSETS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::image_config::ImageConfig,
};
use serde_json::Value;

use crate::{
    deployed::DeployedService,
    images::{self, ImageFailure},
};

/// Fails if deleting the pods of `services` may lose the data of an image's `VOLUME`. `verb` names the command.
pub(crate) async fn ensure_none(
    session: &Session<'_>,
    project: &str,
    services: &[&DeployedService],
    verb: &str,
) -> Result<(), CliError> {
    let mut errors = Vec::new();
    for service in services.iter().filter(|service| has_single_pod(&service.workload)) {
        for container in service.workload.as_workload().pod_spec().containers().as_json() {
            let name = container["name"].as_str().unwrap_or_default();
            let image = container["image"].as_str().unwrap_or_default();
            let refuse = |because: &str, remedy: &str| {
                let what = format!("failed to {verb} service {name}");
                let hint = format!("{remedy}; to discard the data instead, run `quorate compose down {name}`");
                ApiError::new(Reason::Conflict, what, because).hint(hint)
            };
            match Box::pin(images::deployed_config(session, project, image)).await {
                Ok(Some(config)) => {
                    let paths = unmounted_volumes(container, &config).join(", ");
                    if !paths.is_empty() {
                        let because = format!("the data in {paths} is only in its container, and could be lost");
                        errors.push(refuse(&because, "run `quorate compose up` first, which moves it into a volume"));
                    }
                }
                // No node has the image, so no container has its data.
                Ok(None) => {}
                Err(ImageFailure::Forbidden(error)) => {
                    let because = format!(
                        "whether only its container has the data of a VOLUME of {image} is unknown: {}",
                        error.because
                    );
                    errors.push(refuse(&because, "run `quorate compose up` first, as a user who may create pods"));
                }
                Err(failure) => return Err(failure.into()),
            }
        }
    }
    CliError::if_any(errors)
}

/// Returns whether a workload wants exactly one pod. `up` keeps no anonymous volume of several pods either.
fn has_single_pod(workload: &Object) -> bool {
    let count = workload.as_workload().replicas().or(workload.as_job().parallelism());
    workload.kind() != DAEMONSETS.kind && count.and_then(|count| u64::try_from(count).ok()).unwrap_or(1) == 1
}

/// Returns the paths of an image's `VOLUME` instructions at which a container mounts nothing.
fn unmounted_volumes(container: &Value, config: &ImageConfig) -> Vec<String> {
    let mounts = container["volumeMounts"].as_array().into_iter().flatten();
    let mounted: Vec<&Path> = mounts.filter_map(|mount| mount["mountPath"].as_str()).map(Path::new).collect();
    image_volume_paths(config).into_iter().filter(|path| !mounted.contains(&Path::new(path))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_mount_at_its_path_keeps_an_image_volume() {
        let volumes = ["/data/", "/dev/shm", "/srv/cache", "state"].map(str::to_owned).to_vec();
        let config = ImageConfig { volumes, ..ImageConfig::default() };
        assert_eq!(unmounted_volumes(&json!({}), &config), ["/data", "/srv/cache", "/state"]);
        let container =
            json!({"volumeMounts": [{"mountPath": "/data"}, {"mountPath": "/srv"}, {"mountPath": "/state/"}]});
        assert_eq!(unmounted_volumes(&container, &config), ["/srv/cache"]);
    }

    #[test]
    fn only_a_single_pod_is_protected() {
        for (kind, spec, expected) in [
            ("Deployment", json!({"replicas": 1}), true),
            ("Deployment", json!({"replicas": 0}), false),
            ("Deployment", json!({"replicas": 2}), false),
            ("Job", json!({}), true),
            ("Job", json!({"parallelism": 2}), false),
            ("DaemonSet", json!({}), false),
        ] {
            let value = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "db"}, "spec": spec});
            assert_eq!(has_single_pod(&Object::from_value(value).unwrap()), expected, "{kind} {spec}");
        }
    }
}
