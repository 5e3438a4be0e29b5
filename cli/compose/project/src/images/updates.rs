//! New images behind the tags of a deployed project.

use std::collections::BTreeMap;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::record;

use super::{RECORD_KEY, entry::Entry, node, without_digest};

/// An image that a tag has now.
#[derive(Debug, Clone)]
pub struct NewImage {
    /// The reference for a template.
    pub reference: String,
    /// A `VOLUME` that the deployed image lacks, and for which the release has no claim.
    pub new_volume: Option<String>,
}

/// Returns the image behind the tag of a deployed reference, if it differs from the deployed image. No record changes.
///
/// A node asks for the digest with a request that registries do not count, and pulls only an image that it lacks.
pub(crate) async fn check(session: &Session<'_>, project: &str, deployed: &str) -> Result<Option<NewImage>, CliError> {
    let name = without_digest(deployed);
    let entries: BTreeMap<String, Entry> = record::read(session, project, RECORD_KEY).await?;
    let recorded = entries.get(name);
    let pulled = Entry::pulled(node::pull(session, name).await?, recorded, session.clock.wall().as_second());
    let reference = pulled.reference(name);
    let is_known = |path: &&String| recorded.is_none_or(|recorded| recorded.config.volumes.contains(path));
    let new_volume = pulled.config.volumes.iter().find(|path| !is_known(path)).cloned();
    Ok((pulled.digest.is_some() && reference != deployed).then_some(NewImage { reference, new_volume }))
}
