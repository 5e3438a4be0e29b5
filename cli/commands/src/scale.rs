//! `quorate scale`: set the desired number of replicas.
//!
//! The command does not wait. Controllers create or delete the pods afterwards.

use quorate_args::{DryRunArgs, Scale};
use quorate_client::{error::CliError, session::Session};
use quorate_objects::kinds::Kind;
use quorate_proto::rpc::Request;

use crate::patch::write_each;

pub(crate) async fn run(session: &mut Session<'_>, arguments: Scale) -> Result<(), CliError> {
    let scale = async |session: &Session<'_>, kind: &Kind, name: &str| {
        let request = session.client.request_id();
        let object = session.reference(kind, name);
        session.write(Request::Scale { request, object, replicas: arguments.replicas }).await
    };
    write_each(session, &arguments.what, "scale", ["scaled", "scaled"], &DryRunArgs { dry_run: false }, scale).await
}
