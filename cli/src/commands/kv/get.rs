//! `quorate kv get`.
//!
//! Invariant: whatever is shown is of one revision, however many pages it took.

use quorate_proto::{
    kv::{
        query::{Page, Query, Read, Select},
        txn::{CommandRefusal, Revision},
    },
    rpc::kv::{StoreAnswer, StoreRequest},
};

use super::{NOT_READ, ask, print, range, refused};
use crate::{
    args::{KvGet, KvOutput, KvQuery},
    client::{Client, unexpected},
    error::Failure,
    session::Session,
};

pub(super) async fn run(session: &mut Session<'_>, arguments: KvGet) -> Result<(), Failure> {
    let KvGet { query: asked, values_only, stale, at_least, output } = arguments;
    if asked.keys_only && output == KvOutput::Value {
        return Err(Failure::usage(
            "nothing was asked",
            "--keys-only leaves the values out, and -o value leaves out all else",
            "leave out one of them",
        ));
    }
    let query = query(&asked, NOT_READ)?;
    let read = match at_least {
        Some(revision) => Read::AtLeast(Revision(revision)),
        None if stale => Read::Stale,
        None => Read::Linearizable,
    };
    let found = find(&session.client, read, &query).await?;
    let console = &mut session.console;
    match output {
        KvOutput::Json => print::json_page(&found, query.select, console.out),
        _ if asked.count_only => Ok(writeln!(console.out, "{}", found.count)?),
        _ if found.rows.is_empty() => Ok(writeln!(console.err, "No keys found")?),
        KvOutput::Plain if values_only => {
            Ok(found.rows.iter().try_for_each(|row| print::value_line(row, console.out))?)
        }
        KvOutput::Plain => Ok(found.rows.iter().try_for_each(|row| print::plain(row, console.out))?),
        KvOutput::Value => Ok(found.rows.iter().try_for_each(|row| console.out.write_all(print::value(row)))?),
        KvOutput::Table => Ok(print::table(&found.rows, asked.keys_only, console.out)?),
    }
}

/// What is asked for. `what` is what did not happen if that makes no sense.
pub(super) fn query(asked: &KvQuery, what: &str) -> Result<Query, Failure> {
    let select = match (asked.count_only, asked.keys_only) {
        (true, _) => Select::Count,
        (false, true) => Select::Keys,
        (false, false) => Select::Rows,
    };
    Ok(Query { range: range(&asked.keys, what)?, limit: asked.limit, at: asked.revision.map(Revision), select })
}

/// All that was asked for, page after page.
async fn find(client: &Client, read: Read, query: &Query) -> Result<Page, Failure> {
    let mut whole = page(client, read, query.clone()).await?;
    let at = query.at.unwrap_or(whole.revision);
    while whole.more {
        let found = u32::try_from(whole.rows.len()).unwrap_or(u32::MAX);
        let Some(last) = whole.rows.last().filter(|_| query.limit == 0 || found < query.limit) else { break };
        let Some(range) = query.range.after(&last.key) else { break };
        let limit = query.limit.saturating_sub(found);
        // Whoever answers now must have come as far as whoever answered first.
        let read = Read::AtLeast(whole.revision);
        let next = page(client, read, Query { range, limit, at: Some(at), select: query.select }).await?;
        whole.more = next.more;
        whole.count += next.count;
        whole.rows.extend(next.rows);
    }
    Ok(whole)
}

async fn page(client: &Client, read: Read, query: Query) -> Result<Page, Failure> {
    let refusal = match ask(client, NOT_READ, StoreRequest::Query { read, query }).await? {
        StoreAnswer::Page(page) => return Ok(page),
        StoreAnswer::Compacted { oldest } => CommandRefusal::Compacted { oldest },
        StoreAnswer::FutureRevision { asked, at } => CommandRefusal::FutureRevision { asked, at },
        answer => return Err(unexpected(&format_args!("Query"), &answer).into()),
    };
    Err(refused(NOT_READ, &refusal).into())
}
