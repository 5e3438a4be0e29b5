//! `quorate compose backup`, `restore` and `move`, which are volume operations on all claims of a project.

use std::io::Read;

use quorate_args::compose::ComposeRestore;
use quorate_client::{error::CliError, session::Session};
pub(crate) use quorate_commands::volume::project::{back_up, move_project};
use quorate_compose::ProjectId;

use crate::site;

pub(crate) async fn restore(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRestore,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let namespace = session.namespace().to_owned();
    let id = ProjectId { name: project.to_owned(), namespace, engine_name: project.to_owned() };
    let observed = Box::pin(site::observe(session, &id)).await?;
    let local_node = observed.local_node.filter(|_| !observed.lacks_project_support);
    Box::pin(quorate_commands::volume::project::restore(session, project, arguments, local_node.as_deref(), stdin))
        .await
}
