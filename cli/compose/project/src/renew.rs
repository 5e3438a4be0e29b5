//! The renewal of read-only copies by `start` and `restart`, after which a container of Docker sees the edited file.

use std::collections::BTreeSet;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{compose_state::inventory, resource::compose};
use quorate_compose::{Options, PROJECT_LABEL};
use quorate_objects::{
    json_list::items,
    object::Object,
    pod::container_options::{FileOwner, PodDefinition, PodOptions},
};
use serde_json::Value;
use tokio::time::Instant;

use crate::{definitions::Definitions, deployed::Selection, prepare, write};

/// The annotation of a pod with the versions of its inputs. On a renewed copy, it is the version that pods list.
pub(crate) const INPUTS: &str = "quorate.dev/compose-inputs";

/// The path of [`INPUTS`] in a workload. They are the versions of ConfigMaps and Secrets, the IDs of loaded images, the
/// addresses of dependencies, and the last forced replacement. A change replaces the pods.
pub(crate) const TEMPLATE_INPUTS: &[&str] = &["spec", "template", "metadata", "annotations", INPUTS];

/// The path of the host name in a workload.
pub(crate) const HOST_NAME: &[&str] = &["spec", "template", "spec", "hostname"];

const ONLY_UP: &str = "only `quorate compose up` can renew the copy of these files";

/// Returns the version by which pods refer to a ConfigMap or a Secret. A renewal keeps it, because the containers then
/// have the new files, and the next `up` need not replace them.
pub(crate) fn input_version(stored: &Object) -> &str {
    stored.annotation(INPUTS).or_else(|| stored.text(&["metadata", "resourceVersion"])).unwrap_or_default()
}

/// Removes from a written manifest the fields that an operation adds, so that the manifest can be compared with
/// `desired`, which comes from the file.
pub(crate) fn remove_additions(written: &mut Object, desired: &Object) {
    written.unset(TEMPLATE_INPUTS);
    let annotations = &TEMPLATE_INPUTS[..TEMPLATE_INPUTS.len() - 1];
    if written.strings(annotations).is_empty() {
        written.unset(annotations);
    }
    if desired.text(HOST_NAME).is_none() {
        written.unset(HOST_NAME);
    }
}

/// Rewrites the copies that the selected services mount. No other change of the files takes effect, as in Docker.
pub(crate) async fn copies(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    selection: &Selection,
) -> Result<(), CliError> {
    if selection.is_empty() {
        return Ok(());
    }
    let definitions = Definitions::read(session, project).await?;
    let Some(files) = definitions.given_files(options) else { return Ok(()) };
    let mut options = Box::pin(prepare::open(session, options)).await?;
    options.profiles = vec!["*".to_owned()];
    // Without host paths, the conversion yields a copy for every mount that may have been deployed as a copy.
    options.site.forbids_host_paths = true;
    options.site.has_docker_node = None;
    let converted = match prepare::draft(&options) {
        Ok(converted) => converted,
        // The services are stopped, and must start whatever state the files are in.
        Err(error) => return Ok(session.warn(&[format!("the copies of files are not renewed: {}", error.because)])?),
    };
    for service in converted.services.iter().filter(|service| selection.contains(&service.name)) {
        let workload = compose::to_manifest(&service.workload, "apply")?.object;
        let Some(deployed) = inventory::find(session, &workload).await? else { continue };
        for resource in &service.resources {
            let mut manifest = compose::to_manifest(resource, "apply")?;
            let name = manifest.object.name().to_owned();
            if !write::holds_data(&manifest.object) || !service.storage.copies.contains(&name) {
                continue;
            }
            let Some(wanted) = Mount::find(&workload, |it| it.copy == name) else { continue };
            // The deployed version of the copy may have another name.
            let Some(mounted) = Mount::find(&deployed, |it| it.volume == wanted.volume) else { continue };
            manifest.object.set(&["metadata", "name"], mounted.copy);
            let desired = &manifest.object;
            let stored = inventory::find(session, desired).await?;
            let Some(stored) = stored.filter(|stored| stored.label(PROJECT_LABEL) == Some(project)) else {
                // An earlier version of Quorate has deployed the copy as a ConfigMap.
                session.warn(&[format!("{}: {ONLY_UP}", resource.location)])?;
                continue;
            };
            if mounted.access != wanted.access {
                let location = &resource.location;
                session.warn(&[format!("{location}: only `quorate compose up` applies the new owner or mode")])?;
            }
            if write::has_same_data(&stored, desired) {
                continue;
            }
            // A pod lists each file of a copy, and another directory may have other files under the same names.
            if file_names(&stored) == file_names(desired) && definitions.was_defined_by(&service.name, &files) {
                manifest.object.set(&["metadata", "annotations", INPUTS], input_version(&stored));
                write::object(session, &manifest, Instant::now()).await?;
            } else {
                session.warn(&[format!("{}: {ONLY_UP}", resource.location)])?;
            }
        }
    }
    Ok(())
}

/// The owner and the modes with which a pod mounts a copy.
#[derive(PartialEq, Eq)]
struct Access {
    owner: Option<FileOwner>,
    modes: Vec<Value>,
}

/// A pod's volume with a copy.
struct Mount<'a> {
    volume: &'a str,
    /// The name of the Secret or the ConfigMap.
    copy: &'a str,
    access: Access,
}

impl<'a> Mount<'a> {
    fn find(workload: &'a Object, is_wanted: impl Fn(&Self) -> bool) -> Option<Self> {
        let pod = PodDefinition::find(workload)?;
        let mut owners = PodOptions::parse(pod.annotation).ok()?.file_owners;
        let read = |volume: &'a Value| {
            let (source, key) =
                if volume["secret"].is_object() { ("secret", "secretName") } else { ("configMap", "name") };
            let (name, source) = (volume["name"].as_str()?, &volume[source]);
            let modes = items(&source["items"]).iter().map(|item| item["mode"].clone()).collect();
            Some(Self {
                volume: name,
                copy: source[key].as_str()?,
                access: Access { owner: owners.remove(name), modes },
            })
        };
        items(&pod.spec["volumes"]).iter().filter_map(read).find(is_wanted)
    }
}

fn file_names(copy: &Object) -> BTreeSet<&str> {
    copy.strings(&["data"]).into_keys().chain(copy.strings(&["binaryData"]).into_keys()).collect()
}
