//! How keys are printed: as etcdctl prints them, as a table, as JSON.
//!
//! Invariant: a value is printed as it is, byte for byte; only tables shorten it. In JSON, what is no text is `base64`.

use std::io::{self, Write};

use data_encoding::BASE64;
use quorate_proto::kv::{
    conditional_txn::{Branch, Operation, OperationResult},
    query::{Page, Row, Select},
    txn::Revision,
    watch::{Event, Update},
};
use serde_json::{Value, json};

use crate::{
    args::WatchOutput,
    error::Failure,
    output::{self, Aligned, Console},
};

/// How much of a value a table shows, in characters.
const WIDTH: usize = 60;

/// What is said where an answer leaves out what an operation has found.
const UNTOLD: &str = "note: what came of this was too large to be told";

/// The value; nothing if it was not asked for.
pub(super) fn value(row: &Row) -> &[u8] {
    row.document.as_ref().map(|document| &document.0[..]).unwrap_or_default()
}

/// The key, then the value if it was asked for, on lines of their own.
pub(super) fn plain(row: &Row, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", row.key)?;
    if row.document.is_some() { value_line(row, out) } else { Ok(()) }
}

/// The value, on a line of its own.
pub(super) fn value_line(row: &Row, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(value(row))?;
    writeln!(out)
}

/// A row a key.
pub(super) fn table(rows: &[Row], keys_only: bool, out: &mut dyn Write) -> io::Result<()> {
    let cells = |row: &Row| {
        let lease = row.lease.map_or_else(|| "<none>".to_owned(), |lease| lease.to_string());
        vec![row.key.to_string(), row.modified.to_string(), row.version.to_string(), lease, brief(value(row))]
    };
    let headings = ["KEY", "REVISION", "VERSION", "LEASE", "VALUE"].map(str::to_owned).to_vec();
    let mut lines: Vec<_> = std::iter::once(headings).chain(rows.iter().map(cells)).collect();
    if keys_only {
        lines.iter_mut().for_each(|line| line.truncate(4));
    }
    Aligned::default().print(&lines, out)
}

/// The beginning of a value's first line.
fn brief(value: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(value) else { return format!("<{} bytes>", value.len()) };
    let mut line: String = text.chars().take_while(|character| !character.is_control()).take(WIDTH).collect();
    if line.len() < text.trim_end().len() {
        line.push('…');
    }
    line
}

/// All of a page.
pub(super) fn json_page(page: &Page, select: Select, out: &mut dyn Write) -> Result<(), Failure> {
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

/// Which way a transaction went, in etcdctl's words, and what came of each of its operations, behind an empty line each.
pub(super) fn branch(
    branch: &Branch,
    succeeded: bool,
    results: Option<&[OperationResult]>,
    at: Revision,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let (word, done) = if succeeded { ("SUCCESS", &branch.then) } else { ("FAILURE", &branch.otherwise) };
    writeln!(console.out, "{word}")?;
    for (index, operation) in done.iter().enumerate() {
        writeln!(console.out)?;
        result(operation, results.and_then(|results| results.get(index)), at, console)?;
    }
    Ok(())
}

/// What came of an operation. There is no result if it was too large for the answer, or to be kept until it was asked for again.
pub(super) fn result(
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
                Some(OperationResult::Put(None)) if *previous => writeln!(console.err, "There was nothing before"),
                _ if *previous => writeln!(console.err, "{UNTOLD}"),
                _ => Ok(()),
            }
        }
        (Operation::Delete { previous: wanted, .. }, Some(OperationResult::Deleted { count, previous })) => {
            match *count {
                0 => writeln!(console.err, "No keys found")?,
                1 => writeln!(console.out, "1 key deleted at revision {at}")?,
                _ => writeln!(console.out, "{count} keys deleted at revision {at}")?,
            }
            previous.iter().try_for_each(|row| plain(row, console.out))?;
            match count.saturating_sub(previous.len() as u64) {
                0 => Ok(()),
                untold if *wanted => writeln!(console.err, "note: {untold} more were too large to be told"),
                _ => Ok(()),
            }
        }
        (Operation::Delete { previous, .. }, _) => {
            writeln!(console.out, "keys deleted at revision {at}")?;
            if *previous { writeln!(console.err, "{UNTOLD}") } else { Ok(()) }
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
        (Operation::Branch(within), Some(OperationResult::Branch { succeeded, results })) => {
            branch(within, *succeeded, Some(results), at, console)
        }
        (Operation::Query(_) | Operation::Branch(_), _) => writeln!(console.err, "{UNTOLD}"),
    }
}

/// What one revision did, as etcdctl prints it: what happened, what was there before if that was asked for, the key and its value.
pub(super) fn plain_update(update: &Update, out: &mut dyn Write) -> io::Result<()> {
    for event in &update.events {
        writeln!(out, "{}", kind(event))?;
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

/// What one revision did, on one line.
pub(super) fn json_update(update: &Update, out: &mut dyn Write) -> io::Result<()> {
    let events = update.events.iter().map(|event| {
        let mut shown = event.now.as_ref().map_or_else(|| json!({"key": event.key.as_str()}), json_row);
        shown["type"] = kind(event).into();
        if let Some(before) = &event.before {
            shown["previous"] = json_row(before);
        }
        shown
    });
    writeln!(out, "{}", json!({"revision": update.revision.0, "events": events.collect::<Vec<_>>()}))?;
    out.flush()
}

/// That nothing more has changed up to a revision.
pub(super) fn progress(revision: Revision, output: WatchOutput, out: &mut dyn Write) -> io::Result<()> {
    match output {
        WatchOutput::Plain => writeln!(out, "PROGRESS\n{revision}\n")?,
        WatchOutput::Json => writeln!(out, "{}", json!({"revision": revision.0, "events": []}))?,
    }
    out.flush()
}

const fn kind(event: &Event) -> &'static str {
    if event.now.is_some() { "PUT" } else { "DELETE" }
}
