//! `quorate kv put` and `delete`.
//!
//! Each is one transaction, optionally conditional on a revision (compare-and-swap). Values are
//! stored byte for byte.

use std::{fs::File, io::Read, path::Path};

use quorate_args::{KvDelete, KvPut};
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    input::read_limited,
    session::Session,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        conditional_txn::{ConditionalTxn, ConditionalTxnResult, Operation, Operator, Target},
        range::KeyRange,
        txn::{Command, CommandOutcome, Document, MAX_TXN, Revision},
    },
};

use super::{WRITE_FAILED, execute, parse_key, parse_range, print};

const DELETE_FAILED: &str = "failed to delete keys";

/// The argument that selects standard input.
const STDIN: &str = "-";

pub(super) async fn put(session: &mut Session<'_>, arguments: KvPut, stdin: &mut dyn Read) -> Result<(), CliError> {
    let key = parse_key(&arguments.key, WRITE_FAILED)?;
    let range = KeyRange::key(&key);
    let document = Document(read_value(arguments.value, arguments.file.as_deref(), stdin)?.into());
    let operation = Operation::Put { key, document, lease: arguments.lease, previous: arguments.previous };
    run_operation(session, WRITE_FAILED, &operation, range, arguments.if_revision).await
}

pub(super) async fn delete(session: &mut Session<'_>, arguments: KvDelete) -> Result<(), CliError> {
    let range = parse_range(&arguments.keys, DELETE_FAILED)?;
    let operation = Operation::Delete { range: range.clone(), previous: arguments.previous };
    run_operation(session, DELETE_FAILED, &operation, range, arguments.if_revision).await
}

/// Runs one operation. With `expected_revision`, runs it only if its keys were last modified at
/// that revision.
async fn run_operation(
    session: &mut Session<'_>,
    what: &str,
    operation: &Operation,
    range: KeyRange,
    expected_revision: Option<u64>,
) -> Result<(), CliError> {
    let mut branch = ConditionalTxn::new().then(operation.clone());
    if let Some(expected_revision) = expected_revision {
        branch = branch.when_all(range, Operator::Equal, Target::Modified(Revision(expected_revision)));
    }
    let ConditionalTxnResult { revision, succeeded, results } = execute_txn(&session.client, what, branch).await?;
    if !succeeded {
        return Err(ApiError::new(
            Reason::Conflict,
            what,
            "the last modification revision does not match --if-revision",
        )
        .hint("check the current revision with `quorate kv get KEY -o table`")
        .into());
    }
    let result = results.as_ref().and_then(|results| results.first());
    Ok(print::operation_result(operation, result, revision, &mut session.console)?)
}

/// Executes a conditional transaction. Failed comparisons are not an error.
pub(super) async fn execute_txn(
    client: &Client,
    what: &str,
    branch: ConditionalTxn,
) -> Result<ConditionalTxnResult, CliError> {
    match execute(client, what, Command::Conditional { request: client.request_id(), branch }).await? {
        CommandOutcome::Conditional(branched) => Ok(branched),
        outcome => Err(unexpected(&format_args!("Branch"), &outcome).into()),
    }
}

/// Reads the value from the argument, a file or standard input.
pub(super) fn read_value(
    literal: Option<String>,
    file: Option<&Path>,
    stdin: &mut dyn Read,
) -> Result<Vec<u8>, ApiError> {
    let (name, read) = match (literal, file) {
        (_, Some(file)) if file != Path::new(STDIN) => {
            (file.display().to_string(), File::open(file).and_then(|file| read_limited(file, MAX_TXN)))
        }
        (Some(literal), None) if literal != STDIN => return Ok(literal.into_bytes()),
        _ => ("standard input".to_owned(), read_limited(stdin, MAX_TXN)),
    };
    let bytes = read.map_err(|error| {
        ApiError::new(Reason::NotFound, WRITE_FAILED, format!("{name}: {error}")).hint("check the file name")
    })?;
    if bytes.len() > MAX_TXN {
        let because = format!("{name} exceeds the transaction size limit of {MAX_TXN} bytes (1.5 MiB)");
        return Err(ApiError::new(Reason::TooLarge, WRITE_FAILED, because).hint("split the value"));
    }
    Ok(bytes)
}
