//! `quorate kv put` and `delete`: one transaction each, which may be bound to the revision that was seen.
//!
//! Invariant: a value is stored as it was given, byte for byte.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use quorate_proto::{
    error::{Reason, Refusal},
    kv::{
        conditional_txn::{Branch, Branched, Operation, Operator, Target},
        range::KeyRange,
        txn::{Command, CommandOutcome, Document, MAX_TXN, Revision},
    },
};

use super::{NOT_WRITTEN, execute, key, print, range};
use crate::{
    args::{KvDelete, KvPut},
    client::{Client, unexpected},
    error::Failure,
    session::Session,
};

const NOT_DELETED: &str = "nothing was deleted";

/// What stands for standard input.
const STDIN: &str = "-";

pub(super) async fn put(session: &mut Session<'_>, arguments: KvPut, stdin: &mut dyn Read) -> Result<(), Failure> {
    let key = key(&arguments.key, NOT_WRITTEN)?;
    let range = KeyRange::key(&key);
    let document = Document(value(arguments.value, arguments.file.as_deref(), stdin)?.into());
    let operation = Operation::Put { key, document, lease: arguments.lease, previous: arguments.previous };
    change(session, NOT_WRITTEN, &operation, range, arguments.if_revision).await
}

pub(super) async fn delete(session: &mut Session<'_>, arguments: KvDelete) -> Result<(), Failure> {
    let range = range(&arguments.keys, NOT_DELETED)?;
    let operation = Operation::Delete { range: range.clone(), previous: arguments.previous };
    change(session, NOT_DELETED, &operation, range, arguments.if_revision).await
}

/// Does one thing; with `seen`, only if its keys were last written at that revision.
async fn change(
    session: &mut Session<'_>,
    what: &str,
    operation: &Operation,
    range: KeyRange,
    seen: Option<u64>,
) -> Result<(), Failure> {
    let mut branch = Branch::new().then(operation.clone());
    if let Some(seen) = seen {
        branch = branch.when_all(range, Operator::Equal, Target::Modified(Revision(seen)));
    }
    let Branched { revision, succeeded, results } = decide(&session.client, what, branch).await?;
    if !succeeded {
        return Err(Refusal::new(Reason::Conflict, what, "it was not last written at the revision of --if-revision")
            .hint("`quorate kv get KEY -o table` shows when it was: decide anew")
            .into());
    }
    let result = results.as_ref().and_then(|results| results.first());
    Ok(print::result(operation, result, revision, &mut session.console)?)
}

/// Has a transaction done, whichever way it goes.
pub(super) async fn decide(client: &Client, what: &str, branch: Branch) -> Result<Branched, Failure> {
    match execute(client, what, Command::Branch { request: client.request_id(), branch }).await? {
        CommandOutcome::Branched(branched) => Ok(branched),
        outcome => Err(unexpected(&format_args!("Branch"), &outcome).into()),
    }
}

/// The value that is meant: what was typed, what a file holds, or what comes from standard input.
pub(super) fn value(typed: Option<String>, file: Option<&Path>, stdin: &mut dyn Read) -> Result<Vec<u8>, Refusal> {
    let (name, read) = match (typed, file) {
        (_, Some(file)) if file != Path::new(STDIN) => {
            (file.display().to_string(), File::open(file).and_then(|mut file| limited(&mut file)))
        }
        (Some(typed), None) if typed != STDIN => return Ok(typed.into_bytes()),
        _ => ("standard input".to_owned(), limited(stdin)),
    };
    let bytes = read.map_err(|error| {
        Refusal::new(Reason::NotFound, NOT_WRITTEN, format!("{name}: {error}")).hint("is the name right?")
    })?;
    if bytes.len() > MAX_TXN {
        let because =
            format!("{name} is larger than the limit of {MAX_TXN} bytes (1.5 MiB) for what is written at once");
        return Err(Refusal::new(Reason::TooLarge, NOT_WRITTEN, because).hint("divide it"));
    }
    Ok(bytes)
}

/// Reads at most one byte more than a value may have: enough for the limit to be named.
fn limited(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(MAX_TXN as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
