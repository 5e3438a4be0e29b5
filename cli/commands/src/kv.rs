//! `quorate kv`: the key-value API for user data.
//!
//! Keys outside the user key space are rejected locally, with a hint about the expected format.

mod get;
mod lease;
mod lock;
mod print;
mod put_delete;
mod txn;
mod watch;

use std::io::Read;

use quorate_args::{KeySelection, Kv};
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    session::Session,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        key::Key,
        range::KeyRange,
        txn::{Command, CommandOutcome, CommandRejection, Revision},
    },
    rpc::{
        Request, Response,
        kv::{END, KvRequest, KvRequestError, KvResponse, is_user_key, is_user_range},
    },
};

/// Hint for an invalid key.
const KEY_HINT: &str = "use /kv/BUCKET/NAMESPACE/NAME, with _ for no namespace, or a prefix of that with --prefix";

/// Summary lines of errors.
const READ_FAILED: &str = "failed to read from the store";
const WRITE_FAILED: &str = "failed to write to the store";

pub(crate) async fn run(session: &mut Session<'_>, verb: Kv, stdin: &mut dyn Read) -> Result<(), CliError> {
    match verb {
        Kv::Get(arguments) => get::run(session, arguments).await,
        Kv::Put(arguments) => put_delete::put(session, arguments, stdin).await,
        Kv::Delete(arguments) => put_delete::delete(session, arguments).await,
        Kv::Txn => txn::run(session, stdin).await,
        Kv::Watch(arguments) => watch::run(session, arguments).await,
        Kv::Lease(verb) => lease::run(session, verb).await,
        Kv::Lock(arguments) => lock::run(session, arguments).await,
        Kv::Compact { revision } => compact(session, Revision(revision)).await,
    }
}

async fn compact(session: &mut Session<'_>, revision: Revision) -> Result<(), CliError> {
    let command = Command::Compact { request: session.client.request_id(), revision };
    match execute(&session.client, "failed to compact the store", command).await? {
        CommandOutcome::Compacted(oldest) => {
            writeln!(session.console.out, "revisions before {oldest} are compacted")?;
            Ok(())
        }
        outcome => Err(unexpected(&format_args!("Compact"), &outcome).into()),
    }
}

/// Parses a key and checks that it is in the user key space.
fn parse_key(text: &str, what: &str) -> Result<Key, CliError> {
    let key = Key::parse(text).map_err(|error| CliError::usage(what, error.to_string(), KEY_HINT))?;
    match is_user_key(&key) {
        true => Ok(key),
        false => Err(CliError::usage(what, KvRequestError::Key(key).to_string(), KEY_HINT)),
    }
}

/// Parses a single key, a range, a prefix or an open-ended range, and checks that it is in the user
/// key space.
fn parse_range(keys: &KeySelection, what: &str) -> Result<KeyRange, CliError> {
    let range = match &keys.end {
        _ if keys.prefix => KeyRange::prefix(&keys.key),
        _ if keys.from_key => KeyRange::between(&keys.key, END),
        Some(end) => KeyRange::between(&keys.key, end),
        None => return Ok(KeyRange::key(&parse_key(&keys.key, what)?)),
    };
    let range = range.map_err(|error| CliError::usage(what, error.to_string(), KEY_HINT))?;
    match is_user_range(&range) {
        true => Ok(range),
        false => Err(CliError::usage(what, KvRequestError::Range(range).to_string(), KEY_HINT)),
    }
}

/// Validates and sends a store request. `what` is the error summary if the request is invalid.
async fn send_request(client: &Client, what: &str, request: KvRequest) -> Result<KvResponse, CliError> {
    request.check().map_err(|limit| CliError::usage(what, limit.to_string(), KEY_HINT))?;
    let request = Request::Store(request);
    match client.request(request.clone()).await? {
        Response::Store(response) => Ok(response),
        response => Err(unexpected(&request, &response).into()),
    }
}

/// Executes a write command.
async fn execute(client: &Client, what: &str, command: Command) -> Result<CommandOutcome, CliError> {
    match send_request(client, what, KvRequest::Execute(command)).await? {
        KvResponse::Outcome(CommandOutcome::Rejected(error)) => Err(rejection_error(what, &error).into()),
        KvResponse::Outcome(outcome) => Ok(outcome),
        response => Err(unexpected(&format_args!("Execute"), &response).into()),
    }
}

/// Converts a store rejection to an error with a hint.
fn rejection_error(what: &str, error: &CommandRejection) -> ApiError {
    let (reason, hint) = match error {
        CommandRejection::Compacted { .. } => (Reason::Expired, "use that revision or a later one"),
        CommandRejection::FutureRevision { .. } => (Reason::Invalid, "use that revision or an earlier one"),
        CommandRejection::NoSuchLease(_) => (Reason::NotFound, "`quorate kv lease list` shows the existing leases"),
        CommandRejection::LeaseExists(_) => {
            (Reason::AlreadyExists, "run the command again to get a different lease ID")
        }
        CommandRejection::LeaseFull(_) => (Reason::TooLarge, "grant another lease for the remaining keys"),
        CommandRejection::TooManyDeleted => {
            (Reason::TooLarge, "split the range; `quorate kv get --keys-only` lists its keys")
        }
    };
    ApiError::new(reason, what, error.to_string()).hint(hint)
}

#[cfg(test)]
mod tests;
