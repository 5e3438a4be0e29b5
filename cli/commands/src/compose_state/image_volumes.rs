//! The refusal of the `VOLUME` instructions that the objects of an applied or pasted Compose file do not keep.
//!
//! A claim at such a path would hide the image's files there, and the data of a running container.
//! Only `quorate compose up` copies them, so such a file gets no claim that it does not ask for.

use std::{collections::BTreeMap, path::Path, time::Duration};

use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    session::Session,
};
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

use crate::{image::wait_for_result, resource::compose};

/// Time in which all images of a project are looked up, if none is pulled. The user waits for a review meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The same, if they are pulled.
const PULL_TIMEOUT: Duration = Duration::from_mins(30);

const LOOKUP_FAILED: &str = "failed to look up the image";

const HINT: &str = "mount a named volume or a tmpfs there, or run `quorate compose up`, which creates one";

/// Fails for each service whose image has, or may have, a `VOLUME` that the file does not mount. A trial changes
/// nothing, so it pulls no image, and only warns of one that the cluster lacks.
pub(super) async fn check(session: &mut Session<'_>, project: &Project, is_trial: bool) -> Result<(), CliError> {
    let deadline = Instant::now() + if is_trial { LOOKUP_TIMEOUT } else { PULL_TIMEOUT };
    let mut errors = Vec::new();
    let mut configs = BTreeMap::new();
    let mut warnings = Vec::new();
    for workload in project.services.iter().map(|service| &service.workload) {
        for container in items(&workload.object["spec"]["template"]["spec"]["containers"]) {
            let image = container["image"].as_str().unwrap_or_default();
            if !configs.contains_key(image) {
                let mut config = look_up(&session.client, query(project, image, false), deadline).await;
                if config.is_err() && !is_trial {
                    config = look_up(&session.client, query(project, image, true), deadline).await;
                }
                configs.insert(image.to_owned(), config);
            }
            if let Some(message) = describe_loss(container, configs[image].as_ref()) {
                let location = Some(workload.location.clone());
                let loss = Diagnostic { location, message, hint: Some(HINT.to_owned()) };
                if is_trial && configs[image].is_err() {
                    warnings.push(loss);
                } else {
                    errors.push(compose::load_error(loss));
                }
            }
        }
    }
    compose::warn(&warnings, session.console.err)?;
    CliError::if_any(errors)
}

fn query(project: &Project, image: &str, pull: bool) -> ImageQuery {
    ImageQuery { namespace: project.id.namespace.clone(), name: image.to_owned(), pull }
}

/// Returns the configuration of an image.
async fn look_up(client: &Client, query: ImageQuery, deadline: Instant) -> Result<ImageConfig, ApiError> {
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
        "service {service} would lose its data in {} whenever its pod is replaced, because the file does not mount that \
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
        assert!(message.starts_with("service db would lose its data in /data, /srv2 whenever"), "{message}");

        let error = ApiError::new(Reason::NotFound, LOOKUP_FAILED, "no node has it");
        let message = describe_loss(&container, Err(&error)).unwrap();
        assert!(message.contains("may lose data") && message.ends_with("no node has it"), "{message}");
    }
}
