//! `quorate scale`: sets how many replicas there are to be.
//!
//! Invariant: the replicas are made by the cluster afterwards; this only says how many are wanted.

use quorate_proto::rpc::Request;

use crate::{args::Scale, error::Failure, output::qualified_name, resource::targets, session::Session};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Scale) -> Result<(), Failure> {
    let mut refusals = Vec::new();
    for target in targets::parse(&arguments.what)? {
        let (kind, name) = target.one("scaled")?;
        let request = Request::Scale {
            request: session.client.request_id(),
            object: session.reference(kind, &name),
            replicas: arguments.replicas,
        };
        match session.change(request).await {
            Ok(changed) => {
                session.warn(&changed.warnings)?;
                writeln!(session.console.out, "{} scaled", qualified_name(kind, &name))?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}
