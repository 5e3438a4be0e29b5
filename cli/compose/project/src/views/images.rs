//! `quorate compose images`: list the images of a project's containers.

use std::collections::BTreeSet;

use quorate_args::compose::{ComposeImages, ListFormat};
use quorate_client::{
    error::CliError,
    output,
    session::{Filter, Session},
};
use quorate_compose::Options;
use quorate_objects::{accessors::ContainerStatus, kinds::NODES, object::Object};
use quorate_proto::{error::Reason, rpc::image::ImageName};
use serde::Serialize;

use super::{bare_id, short_id, size};
use crate::ps::{self, Entry};

/// Docker's cell for a value that is not known.
const UNKNOWN: &str = "N/A";

/// The image of a container, with the field names of `docker compose images`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Image<'a> {
    /// Empty until a node has created the container.
    #[serde(rename = "ID")]
    id: &'a str,
    container_name: String,
    repository: &'a str,
    tag: &'a str,
    /// In bytes. A node reports only its largest images.
    size: Option<u64>,
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeImages,
) -> Result<(), CliError> {
    let entries = ps::list(session, options, project, &arguments.services).await?;
    let nodes = match session.list(&NODES, &Filter::default()).await {
        // Without the nodes, only the images' sizes are unknown.
        Err(error) if error.reason == Reason::Forbidden => Vec::new(),
        nodes => nodes?,
    };
    let images: Vec<Image<'_>> = entries.iter().map(|entry| describe(entry, &nodes)).collect();
    if arguments.quiet {
        for id in images.iter().map(|image| bare_id(image.id)).filter(|id| !id.is_empty()).collect::<BTreeSet<_>>() {
            writeln!(session.console.out, "{id}")?;
        }
        return Ok(());
    }
    if arguments.format == ListFormat::Json {
        return output::json(&images, session.console.out);
    }
    let rows = images.into_iter().map(|image| {
        let id = if image.id.is_empty() { UNKNOWN.to_owned() } else { short_id(image.id) };
        let size = image.size.map_or_else(|| UNKNOWN.to_owned(), size);
        vec![image.container_name, image.repository.to_owned(), image.tag.to_owned(), id, size]
    });
    Ok(output::table(&["CONTAINER", "REPOSITORY", "TAG", "IMAGE ID", "SIZE"], rows, session.console.out)?)
}

fn describe<'a>(entry: &'a Entry, nodes: &[Object]) -> Image<'a> {
    let id = entry.status().and_then(ContainerStatus::image_id).unwrap_or_default();
    let (repository, tag) = split_reference(&entry.image);
    let qualified = entry.image.parse::<ImageName>().ok().map(|name| name.to_string());
    // A loaded image has no name on the node, which lists its IDs instead.
    let is_own = |name: &str| Some(name) == qualified.as_deref() || bare_id(name) == bare_id(id);
    let node = nodes.iter().find(|node| node.name() == entry.node);
    let mut stored = node.into_iter().flat_map(|node| node.as_node().status().images());
    let stored = stored.find(|image| image.names().iter().any(|name| name.as_str().is_some_and(is_own)));
    let size = stored.and_then(|image| image.size_bytes());
    Image { id, container_name: entry.container_name(), repository, tag, size }
}

/// Returns the repository and the tag of a reference, as its author wrote them.
fn split_reference(reference: &str) -> (&str, &str) {
    let (name, default_tag) = reference.split_once('@').map_or((reference, "latest"), |(name, _)| (name, "<none>"));
    // A colon before a slash belongs to the registry's port.
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((name, default_tag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_and_digest_are_no_tags() {
        assert_eq!(split_reference("registry:5000/web"), ("registry:5000/web", "latest"));
        assert_eq!(split_reference("registry:5000/web:1@sha256:0a"), ("registry:5000/web", "1"));
        assert_eq!(split_reference("web@sha256:0a"), ("web", "<none>"));
    }
}
