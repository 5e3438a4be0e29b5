//! `quorate events`: list or watch events.
//!
//! Events are sorted by their last occurrence, so the most recent one is at the bottom.

use quorate_args::Events;
use quorate_client::{
    error::CliError,
    output::{self, TableWriter},
    session::{Filter, Session},
};
use quorate_objects::{kinds::EVENTS, meta::age, object::Object};
use quorate_proto::{
    clock::Timestamp,
    rpc::{EventKind, OutputFormat, Response},
};

use crate::resource::targets::{self, Target};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Events) -> Result<(), CliError> {
    let of = arguments.of.as_deref().map(targets::parse_one).transpose()?;
    let filter = Filter { all_namespaces: arguments.all_namespaces, ..Filter::default() };
    let is_selected = |event: &Object| {
        let is_of_type = |wanted: &String| event.text(&["type"]).is_some_and(|kind| kind.eq_ignore_ascii_case(wanted));
        of.as_ref().is_none_or(|of| is_about(event, of))
            && (arguments.types.is_empty() || arguments.types.iter().any(is_of_type))
    };
    let mut aligned = TableWriter::default();
    let headings = ["LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"].map(str::to_owned);
    let with_namespace = |event: Option<&Object>, cells: Vec<String>| -> Vec<String> {
        let namespace = event.map_or("NAMESPACE", |event| event.namespace().unwrap_or_default());
        filter.all_namespaces.then(|| namespace.to_owned()).into_iter().chain(cells).collect()
    };

    if arguments.watch {
        let selection = session.selection(&EVENTS, &filter, OutputFormat::Objects);
        let (mut watcher, mut next) = session.watch(selection).await?;
        aligned.print(&[with_namespace(None, headings.to_vec())], session.console.out)?;
        while let Some(update) = next? {
            let mut events = Vec::new();
            for response in session.changes(update)? {
                match response {
                    Response::Event { kind: EventKind::Deleted, .. } => {}
                    Response::Event { object, .. } => events.push(output::decode_object(&object)?),
                    response => return Err(watcher.unexpected(&response).into()),
                }
            }
            events.retain(is_selected);
            sort_oldest_first(&mut events);
            let now = session.clock.wall();
            let rows: Vec<_> = events.iter().map(|event| with_namespace(Some(event), cells(event, now))).collect();
            aligned.print(&rows, session.console.out)?;
            next = watcher.next().await;
        }
        return Ok(());
    }

    let mut events = session.query_for_display(async |session| session.list(&EVENTS, &filter).await).await??;
    events.retain(is_selected);
    if events.is_empty() {
        match filter.all_namespaces {
            true => writeln!(session.console.err, "No events found")?,
            false => {
                let namespace = session.namespace().to_owned();
                writeln!(session.console.err, "No events found in {namespace} namespace.")?;
            }
        }
        return Ok(());
    }
    sort_oldest_first(&mut events);
    let now = session.clock.wall();
    let rows = events.iter().map(|event| with_namespace(Some(event), cells(event, now)));
    let rows: Vec<_> = std::iter::once(with_namespace(None, headings.to_vec())).chain(rows).collect();
    aligned.print(&rows, session.console.out)?;
    Ok(())
}

/// Returns whether an event's involved object matches `target`.
pub fn is_about(event: &Object, target: &Target) -> bool {
    event.text(&["involvedObject", "kind"]) == Some(&*target.kind.kind)
        && target.name.as_deref().is_none_or(|name| event.text(&["involvedObject", "name"]) == Some(name))
}

/// Sorts events by their last occurrence.
pub fn sort_oldest_first(events: &mut [Object]) {
    events.sort_by(|one, two| last_seen(one).cmp(&last_seen(two)).then_with(|| one.name().cmp(two.name())));
}

fn last_seen(event: &Object) -> Option<&str> {
    event.text(&["lastTimestamp"]).or_else(|| event.text(&["eventTime"])).or_else(|| event.creation_timestamp())
}

/// Formats an event's age and count, as in `5s (x3 over 2m)`.
pub fn format_age(event: &Object, now: Timestamp) -> String {
    let last = age::since(last_seen(event), now);
    match event.at(&["count"]).and_then(serde_json::Value::as_i64) {
        Some(count) if count > 1 => {
            format!("{last} (x{count} over {})", age::since(event.text(&["firstTimestamp"]), now))
        }
        _ => last,
    }
}

fn cells(event: &Object, now: Timestamp) -> Vec<String> {
    let text = |path: &[&str]| event.text(path).unwrap_or_default();
    let object = format!("{}/{}", text(&["involvedObject", "kind"]).to_lowercase(), text(&["involvedObject", "name"]));
    vec![
        format_age(event, now),
        text(&["type"]).to_owned(),
        text(&["reason"]).to_owned(),
        object,
        text(&["message"]).trim_end().to_owned(),
    ]
}
