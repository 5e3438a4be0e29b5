//! The renewal of read-only copies by `start` and `restart`, after which a container of Docker sees the edited file.

use std::collections::BTreeSet;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{compose_state::inventory, resource::compose};
use quorate_compose::{Options, PROJECT_LABEL};
use quorate_objects::object::Object;
use tokio::time::Instant;

use crate::{definitions::Definitions, deployed::Selection, prepare, write};

/// Rewrites the copies that the selected services mount. No other change of the files takes effect, as in Docker.
pub(crate) async fn copies(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    selection: &Selection,
) -> Result<(), CliError> {
    let definitions = Definitions::read(session, project).await?;
    let Some(files) = definitions.given_files(options) else { return Ok(()) };
    let mut options = Box::pin(prepare::open(session, options)).await?;
    options.profiles = vec!["*".to_owned()];
    // The result then has a copy for every mount that may be deployed as one.
    options.site.forbids_host_paths = true;
    options.site.has_docker_node = None;
    let converted = match prepare::draft(&options) {
        Ok(converted) => converted,
        // The services are stopped, and must start whatever state the files are in.
        Err(error) => return Ok(session.warn(&[format!("the copies of files are not renewed: {}", error.because)])?),
    };
    for service in converted.services.iter().filter(|service| selection.contains(&service.name)) {
        for resource in &service.resources {
            let manifest = compose::to_manifest(resource, "apply")?;
            let desired = &manifest.object;
            if !write::holds_data(desired) || !service.storage.copies.contains(desired.name()) {
                continue;
            }
            let stored = inventory::find(session, desired).await?;
            let Some(stored) = stored.filter(|stored| stored.label(PROJECT_LABEL) == Some(project)) else { continue };
            if write::has_same_data(&stored, desired) {
                continue;
            }
            // A pod lists each file of a copy, and another directory may have other files under the same names.
            if file_names(&stored) == file_names(desired) && definitions.was_defined_by(&service.name, &files) {
                write::object(session, &manifest, Instant::now()).await?;
            } else {
                let location = &resource.location;
                session.warn(&[format!("{location}: only `quorate compose up` can renew the copy of these files")])?;
            }
        }
    }
    Ok(())
}

fn file_names(copy: &Object) -> BTreeSet<&str> {
    copy.strings(&["data"]).into_keys().chain(copy.strings(&["binaryData"]).into_keys()).collect()
}
