//! `quorate kv`: keys and values of users' own, by the store's own verbs.
//!
//! Invariant: what is no key of users' is refused here, with what to write instead, before anybody is asked.

mod get;
mod lease;
mod print;
mod put_delete;
mod txn;
mod watch;

use std::io::Read;

use quorate_proto::{
    error::{Reason, Refusal},
    kv::{
        key::Key,
        range::KeyRange,
        txn::{Command, CommandOutcome, CommandRefusal, Revision},
    },
    rpc::{
        Answer, Request,
        kv::{END, StoreAnswer, StoreLimit, StoreRequest, is_users, is_users_range},
    },
};

use crate::{
    args::{Keys, Kv},
    client::{Client, unexpected},
    error::Failure,
    session::Session,
};

/// What a key looks like, for whoever wrote something else.
const HINT: &str = "write /kv/BUCKET/NAMESPACE/NAME, with _ for no namespace, or the beginning of that with --prefix";

/// What was not done.
const NOT_READ: &str = "nothing was read";
const NOT_WRITTEN: &str = "nothing was written";

pub(crate) async fn run(session: &mut Session<'_>, verb: Kv, stdin: &mut dyn Read) -> Result<(), Failure> {
    match verb {
        Kv::Get(arguments) => get::run(session, arguments).await,
        Kv::Put(arguments) => put_delete::put(session, arguments, stdin).await,
        Kv::Delete(arguments) => put_delete::delete(session, arguments).await,
        Kv::Txn => txn::run(session, stdin).await,
        Kv::Watch(arguments) => watch::run(session, arguments).await,
        Kv::Lease(verb) => lease::run(session, verb).await,
        Kv::Compact { revision } => compact(session, Revision(revision)).await,
    }
}

async fn compact(session: &mut Session<'_>, revision: Revision) -> Result<(), Failure> {
    let command = Command::Compact { request: session.client.request_id(), revision };
    match execute(&session.client, "nothing was compacted", command).await? {
        CommandOutcome::Compacted(oldest) => {
            writeln!(session.console.out, "revisions before {oldest} are compacted")?;
            Ok(())
        }
        outcome => Err(unexpected(&format_args!("Compact"), &outcome).into()),
    }
}

/// The key that was written, if it is one of users'.
fn key(text: &str, what: &str) -> Result<Key, Failure> {
    let key = Key::parse(text).map_err(|error| Failure::usage(what, error.to_string(), HINT))?;
    match is_users(&key) {
        true => Ok(key),
        false => Err(Failure::usage(what, StoreLimit::Key(key).to_string(), HINT)),
    }
}

/// The keys that are meant: one, all up to another text, all that begin so, or all from there on; if they are users'.
fn range(keys: &Keys, what: &str) -> Result<KeyRange, Failure> {
    let range = match &keys.end {
        _ if keys.prefix => KeyRange::prefix(&keys.key),
        _ if keys.from_key => KeyRange::between(&keys.key, END),
        Some(end) => KeyRange::between(&keys.key, end),
        None => return Ok(KeyRange::key(&key(&keys.key, what)?)),
    };
    let range = range.map_err(|error| Failure::usage(what, error.to_string(), HINT))?;
    match is_users_range(&range) {
        true => Ok(range),
        false => Err(Failure::usage(what, StoreLimit::Range(range).to_string(), HINT)),
    }
}

/// Asks the store. `what` is what did not happen if the question is none.
async fn ask(client: &Client, what: &str, request: StoreRequest) -> Result<StoreAnswer, Failure> {
    request.check().map_err(|limit| Failure::usage(what, limit.to_string(), HINT))?;
    let request = Request::Store(request);
    match client.ask(request.clone()).await? {
        Answer::Store(answer) => Ok(answer),
        answer => Err(unexpected(&request, &answer).into()),
    }
}

/// Has a command done.
async fn execute(client: &Client, what: &str, command: Command) -> Result<CommandOutcome, Failure> {
    match ask(client, what, StoreRequest::Execute(command)).await? {
        StoreAnswer::Outcome(CommandOutcome::Refused(refusal)) => Err(refused(what, &refusal).into()),
        StoreAnswer::Outcome(outcome) => Ok(outcome),
        answer => Err(unexpected(&format_args!("Execute"), &answer).into()),
    }
}

/// What the store refused, with what to do about it.
fn refused(what: &str, refusal: &CommandRefusal) -> Refusal {
    let (reason, hint) = match refusal {
        CommandRefusal::Compacted { .. } => (Reason::Expired, "name that revision or a later one"),
        CommandRefusal::FutureRevision { .. } => (Reason::Invalid, "name that revision or an earlier one"),
        CommandRefusal::NoSuchLease(_) => (Reason::NotFound, "`quorate kv lease list` shows those there are"),
        CommandRefusal::LeaseExists(_) => (Reason::AlreadyExists, "run the command again: it chooses another"),
        CommandRefusal::LeaseFull(_) => (Reason::TooLarge, "grant another lease for the rest"),
        CommandRefusal::TooManyDeleted => (Reason::TooLarge, "`quorate kv get --keys-only` shows where to divide it"),
    };
    Refusal::new(reason, what, refusal.to_string()).hint(hint)
}

#[cfg(test)]
mod tests;
