//! The warnings about the `VOLUME` instructions that the objects of a pasted Compose file do not keep.
//!
//! A claim at such a path would hide the image's files there, and the data of a running container.
//! Only `quorate compose up` copies them, so a pasted file gets no claim that it does not ask for.

use std::{collections::BTreeMap, path::Path, time::Duration};

use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    session::Session,
};
use quorate_commands::{image::wait_for_result, resource::compose};
use quorate_compose::{Diagnostic, Project, image_volume_paths};
use quorate_objects::json_list::items;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        image::{ImageQuery, ImageRequest, ImageResponse},
        image_config::{ImageConfig, ImageDescription},
    },
};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

/// Time in which all images of a project are looked up. The user waits for the review meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

const LOOKUP_FAILED: &str = "failed to look up the image";

const HINT: &str = "mount a named volume there, or run `quorate compose up`, which creates one";

/// Warns of each service whose image has, or may have, a `VOLUME` that the file does not mount.
pub(super) async fn warn(session: &mut Session<'_>, project: &Project) -> Result<(), CliError> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let mut configs = BTreeMap::new();
    let mut warnings = Vec::new();
    for workload in project.services.iter().map(|service| &service.workload) {
        for container in items(&workload.object["spec"]["template"]["spec"]["containers"]) {
            let image = container["image"].as_str().unwrap_or_default();
            if !configs.contains_key(image) {
                let config = look_up(&session.client, &project.id.namespace, image, deadline).await;
                configs.insert(image.to_owned(), config);
            }
            if let Some(message) = describe_loss(container, configs[image].as_ref()) {
                let location = Some(workload.location.clone());
                warnings.push(Diagnostic { location, message, hint: Some(HINT.to_owned()) });
            }
        }
    }
    Ok(compose::warn(&warnings, session.console.err)?)
}

/// Returns the configuration of an image that the cluster has. A review changes nothing, so it pulls none.
async fn look_up(client: &Client, namespace: &str, image: &str, deadline: Instant) -> Result<ImageConfig, ApiError> {
    let query = ImageQuery { namespace: namespace.to_owned(), name: image.to_owned(), pull: false };
    let request = Request::Image(ImageRequest::Resolve(query));
    let Ok(response) = timeout_at(deadline, wait_for_result(client, &request, |_| ())).await else {
        return Err(ApiError::new(Reason::Timeout, LOOKUP_FAILED, "the nodes did not respond in time"));
    };
    match response? {
        ImageResponse::Resolved(document) => serde_json::from_slice::<ImageDescription>(&document.0)
            .map(|description| description.config)
            .map_err(|error| ApiError::new(Reason::Internal, LOOKUP_FAILED, error.to_string())),
        response => Err(unexpected(&request, &Response::Image(response))),
    }
}

/// Describes the data that a container loses with its pod, if there may be any.
fn describe_loss(container: &Value, config: Result<&ImageConfig, &ApiError>) -> Option<String> {
    let service = container["name"].as_str().unwrap_or_default();
    let image = container["image"].as_str().unwrap_or_default();
    let config = match config {
        Ok(config) => config,
        Err(error) => {
            return Some(format!(
                "service {service} may lose data whenever its pod is replaced, if {image} has a VOLUME that the file \
                 does not mount; the image could not be read: {}",
                error.because
            ));
        }
    };
    let mounts: Vec<&str> =
        items(&container["volumeMounts"]).iter().filter_map(|mount| mount["mountPath"].as_str()).collect();
    let is_mounted = |path: &str| mounts.iter().any(|mount| Path::new(path).starts_with(mount));
    let lost: Vec<String> = image_volume_paths(config).into_iter().filter(|path| !is_mounted(path)).collect();
    if lost.is_empty() {
        return None;
    }
    Some(format!(
        "service {service} loses its data in {} whenever its pod is replaced, because the file does not mount that \
         VOLUME of {image}",
        lost.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unmounted_and_unknown_volumes_are_reported() {
        let container = json!({"name": "db", "image": "db:1", "volumeMounts": [{"mountPath": "/srv"}]});
        let loss = |paths: &[&str]| {
            let volumes = paths.iter().copied().map(str::to_owned).collect();
            describe_loss(&container, Ok(&ImageConfig { volumes, ..ImageConfig::default() }))
        };
        assert_eq!(loss(&["/srv", "/srv/cache", "/dev/shm"]), None);
        let message = loss(&["/data/", "/srv", "/srv2"]).unwrap();
        assert!(message.starts_with("service db loses its data in /data, /srv2 whenever"), "{message}");

        let error = ApiError::new(Reason::NotFound, LOOKUP_FAILED, "no node has it");
        let message = describe_loss(&container, Err(&error)).unwrap();
        assert!(message.contains("may lose data") && message.ends_with("no node has it"), "{message}");
    }
}
