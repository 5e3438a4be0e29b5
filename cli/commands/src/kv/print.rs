//! Output formats for `quorate kv`: etcdctl-style text, tables and JSON.
//!
//! Values are printed byte for byte, and only tables truncate them. In JSON, a value that is not
//! UTF-8 goes in the `base64` field.

use std::io::{self, Write};

use data_encoding::BASE64;
use quorate_args::WatchOutput;
use quorate_client::{
    error::CliError,
    output::{self, Console, OutputStream, TableWriter},
};
use quorate_proto::kv::{
    conditional_txn::{ConditionalTxn, Operation, OperationResult},
    query::{Page, Row, Select},
    txn::Revision,
    watch::{Event, Update},
};
use serde_json::{Value, json};

/// Maximum number of characters of a value in a table.
const MAX_VALUE_WIDTH: usize = 60;

/// Notice for an operation whose result is missing from the response.
const RESULT_OMITTED: &str = "note: the result was too large to return";

/// Returns a row's value, or an empty slice if values were not requested.
pub(super) fn value(row: &Row) -> &[u8] {
    row.document.as_ref().map(|document| &document.0[..]).unwrap_or_default()
}

/// Prints the key and, if requested, the value on separate lines.
pub(super) fn plain(row: &Row, out: &mut dyn OutputStream) -> io::Result<()> {
    writeln!(out, "{}", row.key)?;
    if row.document.is_some() { value_line(row, out) } else { Ok(()) }
}

/// Prints the value followed by a newline.
pub(super) fn value_line(row: &Row, out: &mut dyn OutputStream) -> io::Result<()> {
    out.raw().write_all(value(row))?;
    writeln!(out)
}

/// Prints a table with one row per key.
pub(super) fn table(rows: &[Row], keys_only: bool, out: &mut dyn Write) -> io::Result<()> {
    let cells = |row: &Row| {
        let lease = row.lease.map_or_else(|| "<none>".to_owned(), |lease| lease.to_string());
        vec![row.key.to_string(), row.modified.to_string(), row.version.to_string(), lease, abbreviate(value(row))]
    };
    let headings = ["KEY", "REVISION", "VERSION", "LEASE", "VALUE"].map(str::to_owned).to_vec();
    let mut lines: Vec<_> = std::iter::once(headings).chain(rows.iter().map(cells)).collect();
    if keys_only {
        lines.iter_mut().for_each(|line| line.truncate(4));
    }
    TableWriter::default().print(&lines, out)
}

/// Returns the start of a value's first line.
fn abbreviate(value: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(value) else { return format!("<{} bytes>", value.len()) };
    let mut line: String = text.chars().take_while(|character| !character.is_control()).take(MAX_VALUE_WIDTH).collect();
    if line.len() < text.trim_end().len() {
        line.push('…');
    }
    line
}

/// Prints a page as JSON.
pub(super) fn json_page(page: &Page, select: Select, out: &mut dyn Write) -> Result<(), CliError> {
    let mut shown = json!({"revision": page.revision.0, "count": page.count});
    if select != Select::Count {
        shown["more"] = page.more.into();
        shown["keys"] = page.rows.iter().map(json_row).collect();
    }
    output::json(&shown, out)
}

fn json_row(row: &Row) -> Value {
    let mut shown = json!({
        "key": row.key.as_str(), "created": row.created.0, "modified": row.modified.0, "version": row.version,
    });
    if let Some(lease) = row.lease {
        shown["lease"] = lease.to_string().into();
    }
    if let Some(document) = &row.document {
        match std::str::from_utf8(&document.0) {
            Ok(text) => shown["value"] = text.into(),
            Err(_) => shown["base64"] = BASE64.encode(&document.0).into(),
        }
    }
    shown
}

/// Prints a transaction's `SUCCESS` or `FAILURE` as etcdctl does, then each operation's result
/// after an empty line.
pub(super) fn txn_result(
    branch: &ConditionalTxn,
    succeeded: bool,
    results: Option<&[OperationResult]>,
    at: Revision,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let (word, done) = if succeeded { ("SUCCESS", &branch.then) } else { ("FAILURE", &branch.otherwise) };
    writeln!(console.out, "{word}")?;
    for (index, operation) in done.iter().enumerate() {
        writeln!(console.out)?;
        operation_result(operation, results.and_then(|results| results.get(index)), at, console)?;
    }
    Ok(())
}

/// Prints an operation's result. It is missing if it was too large for the response, or too large
/// to be cached for a retry.
pub(super) fn operation_result(
    operation: &Operation,
    result: Option<&OperationResult>,
    at: Revision,
    console: &mut Console<'_>,
) -> io::Result<()> {
    match (operation, result) {
        (Operation::Put { key, previous, .. }, _) => {
            writeln!(console.out, "{key} written at revision {at}")?;
            match result {
                Some(OperationResult::Put(Some(before))) if before.document.is_some() => plain(before, console.out),
                Some(OperationResult::Put(None)) if *previous => writeln!(console.err, "The key had no previous value"),
                _ if *previous => writeln!(console.err, "{RESULT_OMITTED}"),
                _ => Ok(()),
            }
        }
        (Operation::Delete { previous: requested, .. }, Some(OperationResult::Deleted { count, previous })) => {
            match *count {
                0 => writeln!(console.err, "No keys found")?,
                1 => writeln!(console.out, "1 key deleted at revision {at}")?,
                _ => writeln!(console.out, "{count} keys deleted at revision {at}")?,
            }
            previous.iter().try_for_each(|row| plain(row, console.out))?;
            match count.saturating_sub(previous.len() as u64) {
                0 => Ok(()),
                omitted if *requested => writeln!(console.err, "note: {omitted} more were too large to return"),
                _ => Ok(()),
            }
        }
        (Operation::Delete { previous, .. }, _) => {
            writeln!(console.out, "keys deleted at revision {at}")?;
            if *previous { writeln!(console.err, "{RESULT_OMITTED}") } else { Ok(()) }
        }
        (Operation::Query(query), Some(OperationResult::Found(page))) => match query.select {
            Select::Count => writeln!(console.out, "{}", page.count),
            _ if page.more => {
                page.rows.iter().try_for_each(|row| plain(row, console.out))?;
                writeln!(console.err, "note: there are more keys than are shown")
            }
            _ if page.rows.is_empty() => writeln!(console.err, "No keys found"),
            _ => page.rows.iter().try_for_each(|row| plain(row, console.out)),
        },
        (Operation::Nested(within), Some(OperationResult::Nested { succeeded, results })) => {
            txn_result(within, *succeeded, Some(results), at, console)
        }
        (Operation::Query(_) | Operation::Nested(_), _) => writeln!(console.err, "{RESULT_OMITTED}"),
    }
}

/// Prints one revision's events as etcdctl does: the type, the previous pair if requested, the key
/// and the value.
pub(super) fn plain_update(update: &Update, out: &mut dyn OutputStream) -> io::Result<()> {
    for event in &update.events {
        writeln!(out, "{}", event_type(event))?;
        if let Some(before) = &event.before {
            plain(before, out)?;
        }
        match &event.now {
            Some(now) => plain(now, out)?,
            None => writeln!(out, "{}\n", event.key)?,
        }
    }
    out.flush()
}

/// Prints one revision's events as a line of JSON.
pub(super) fn json_update(update: &Update, out: &mut dyn Write) -> io::Result<()> {
    let events = update.events.iter().map(|event| {
        let mut shown = event.now.as_ref().map_or_else(|| json!({"key": event.key.as_str()}), json_row);
        shown["type"] = event_type(event).into();
        if let Some(before) = &event.before {
            shown["previous"] = json_row(before);
        }
        shown
    });
    writeln!(out, "{}", json!({"revision": update.revision.0, "events": events.collect::<Vec<_>>()}))?;
    out.flush()
}

/// Prints a progress notification: there are no further events up to `revision`.
pub(super) fn progress(revision: Revision, output: WatchOutput, out: &mut dyn Write) -> io::Result<()> {
    match output {
        WatchOutput::Plain => output::lines(&format!("PROGRESS\n{revision}\n\n"), out)?,
        WatchOutput::Json => writeln!(out, "{}", json!({"revision": revision.0, "events": []}))?,
    }
    out.flush()
}

const fn event_type(event: &Event) -> &'static str {
    if event.now.is_some() { "PUT" } else { "DELETE" }
}
