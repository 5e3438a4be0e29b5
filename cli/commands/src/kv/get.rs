//! `quorate kv get`.
//!
//! Invariant: all pages of a result are read at the same revision.

use quorate_args::{KvGet, KvOutput, KvQuery};
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    session::Session,
};
use quorate_proto::{
    kv::{
        query::{Page, Query, ReadConsistency, Select},
        txn::{CommandRejection, Revision},
    },
    rpc::kv::{KvRequest, KvResponse},
};

use super::{READ_FAILED, parse_range, print, rejection_error, send_request};

pub(super) async fn run(session: &mut Session<'_>, arguments: KvGet) -> Result<(), CliError> {
    let KvGet { query: requested, values_only, stale, at_least, output } = arguments;
    if requested.keys_only && output == KvOutput::Value {
        return Err(CliError::usage(
            "invalid arguments",
            "--keys-only omits the values, and -o value prints only values",
            "omit one of them",
        ));
    }
    let query = query(&requested, READ_FAILED)?;
    let read = match at_least {
        Some(revision) => ReadConsistency::AtLeast(Revision(revision)),
        None if stale => ReadConsistency::Stale,
        None => ReadConsistency::Linearizable,
    };
    let found = fetch_all_pages(&session.client, read, &query).await?;
    let console = &mut session.console;
    match output {
        KvOutput::Json => print::json_page(&found, query.select, console.out),
        _ if requested.count_only => Ok(writeln!(console.out, "{}", found.count)?),
        _ if found.rows.is_empty() => Ok(writeln!(console.err, "No keys found")?),
        KvOutput::Plain if values_only => {
            Ok(found.rows.iter().try_for_each(|row| print::value_line(row, console.out))?)
        }
        KvOutput::Plain => Ok(found.rows.iter().try_for_each(|row| print::plain(row, console.out))?),
        KvOutput::Value => Ok(found.rows.iter().try_for_each(|row| console.out.raw().write_all(print::value(row)))?),
        KvOutput::Table => Ok(print::table(&found.rows, requested.keys_only, console.out)?),
    }
}

/// Builds the range query. `what` is the error summary if the arguments are invalid.
pub(super) fn query(requested: &KvQuery, what: &str) -> Result<Query, CliError> {
    let select = match (requested.count_only, requested.keys_only) {
        (true, _) => Select::Count,
        (false, true) => Select::Keys,
        (false, false) => Select::Rows,
    };
    Ok(Query {
        range: parse_range(&requested.keys, what)?,
        limit: requested.limit,
        at: requested.revision.map(Revision),
        select,
    })
}

/// Fetches all pages of a query.
async fn fetch_all_pages(client: &Client, read: ReadConsistency, query: &Query) -> Result<Page, CliError> {
    let mut merged = fetch_page(client, read, query.clone()).await?;
    let at = query.at.unwrap_or(merged.revision);
    while merged.more {
        let found = u32::try_from(merged.rows.len()).unwrap_or(u32::MAX);
        let Some(last) = merged.rows.last().filter(|_| query.limit == 0 || found < query.limit) else { break };
        let Some(range) = query.range.after(&last.key) else { break };
        let limit = query.limit.saturating_sub(found);
        // The node that serves this page must have reached the revision of the first page.
        let read = ReadConsistency::AtLeast(merged.revision);
        let next = fetch_page(client, read, Query { range, limit, at: Some(at), select: query.select }).await?;
        merged.more = next.more;
        merged.count += next.count;
        merged.rows.extend(next.rows);
    }
    Ok(merged)
}

async fn fetch_page(client: &Client, read: ReadConsistency, query: Query) -> Result<Page, CliError> {
    let error = match send_request(client, READ_FAILED, KvRequest::Query { read, query }).await? {
        KvResponse::Page(page) => return Ok(page),
        KvResponse::Compacted { oldest } => CommandRejection::Compacted { oldest },
        KvResponse::FutureRevision { requested, current } => CommandRejection::FutureRevision { requested, current },
        response => return Err(unexpected(&format_args!("Query"), &response).into()),
    };
    Err(rejection_error(READ_FAILED, &error).into())
}
