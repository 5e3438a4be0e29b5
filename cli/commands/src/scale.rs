//! `quorate scale`: set the desired number of replicas.
//!
//! The command does not wait. Controllers create or delete the pods afterwards.

use std::io::{self, IsTerminal as _};

use quorate_args::{DryRunArgs, Scale};
use quorate_client::{
    confirmation::ask,
    error::CliError,
    session::{Filter, Session},
};
use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::write::WriteOperation,
};
use quorate_storage::writers;

use crate::{patch::write_each, resource::targets};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Scale) -> Result<(), CliError> {
    if arguments.replicas > 1 && is_interactive(session) {
        for target in targets::resolve(session, &arguments.what).await? {
            let (kind, name) = target.require_name("scale")?;
            // The request reports an object that is missing, and needs no right to read it.
            let Ok(workload) = session.get(kind, &name, ReadConsistency::Linearizable).await else { continue };
            if workload.as_workload().replicas().is_some_and(|replicas| replicas <= 1)
                && let Some(warning) = shared_data_warning(session, &workload).await?
            {
                confirm(session, &name, &warning)?;
            }
        }
    }
    let scale = async |session: &Session<'_>, kind: &Kind, name: &str| {
        session.write(WriteOperation::Scale(session.reference(kind, name), arguments.replicas), false).await
    };
    write_each(session, &arguments.what, "scale", ["scaled", "scaled"], &DryRunArgs { dry_run: false }, scale).await
}

/// Returns whether a person can answer a question.
#[must_use]
pub fn is_interactive(session: &Session<'_>) -> bool {
    session.console.err.is_terminal() && io::stdin().is_terminal()
}

/// Returns the warning for a workload in the session's namespace whose replicas would write to the same data.
///
/// # Errors
/// Fails if the cluster is unavailable.
pub async fn shared_data_warning(session: &Session<'_>, workload: &Object) -> Result<Option<String>, ApiError> {
    let claims = match session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await {
        Err(error) if error.reason == Reason::Forbidden => Vec::new(),
        listed => listed?,
    };
    let is_shared = |name: &str| claims.iter().any(|claim| claim.name() == name && claim.as_storage().is_shared());
    Ok(writers::scaling_warning(workload, is_shared))
}

/// Asks on the terminal whether to scale despite a warning.
///
/// # Errors
/// Fails unless the answer is yes.
pub fn confirm(session: &mut Session<'_>, name: &str, warning: &str) -> Result<(), CliError> {
    if ask(&format!("warning: {warning}. Scale it anyway?"), &mut io::stdin().lock(), &mut session.console)? {
        return Ok(());
    }
    let error = ApiError::new(Reason::BadRequest, format!("failed to scale {name}"), "it was not confirmed");
    Err(error.hint("answer y if its program is made to share its files").into())
}
