//! `quorate logs`: prints what pods wrote.
//!
//! Invariant: of one log alone, bytes are passed on as they come, unchanged, since a log is not always text; several logs are mixed only
//! at the ends of lines.

mod follow;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt as _, TryStreamExt as _, future,
    stream::{self, BoxStream},
};
use quorate_objects::{kinds::PODS, pod::default_container};
use quorate_proto::{
    error::Refusal,
    rpc::{self, Answer},
};

use crate::{
    args::Logs,
    client::unexpected,
    error::Failure,
    resource::pod_selection,
    session::{Filter, Session},
};

/// How many lines of each pod are shown if pods are selected by label and nothing else is said, as with `kubectl`.
const TAIL: i64 = 10;

/// The longest line that is kept whole, in bytes, when several logs are mixed.
const LONGEST_LINE: usize = 64 << 10;

/// Bytes of logs, as they come.
type Log = BoxStream<'static, Result<Bytes, Refusal>>;

/// One container's log.
#[derive(Debug, Clone)]
struct Source {
    pod: String,
    /// `None` only if the pod has none.
    container: Option<String>,
}

pub(crate) async fn run(session: &mut Session<'_>, mut arguments: Logs) -> Result<(), Failure> {
    arguments.container = arguments.container.or(arguments.inline.take());
    arguments.prefix |= arguments.all_pods;
    let sources = sources(session, &arguments).await?;
    let many = sources.len() > 1;
    if arguments.follow && sources.len() > arguments.max_log_requests {
        let because = format!(
            "{} containers would be followed at once, the limit is {}",
            sources.len(),
            arguments.max_log_requests
        );
        return Err(Failure::usage("no log was read", because, "--max-log-requests raises the limit"));
    }
    if arguments.follow && many {
        let all = future::join_all(sources.iter().map(|source| open(session, &arguments, source))).await;
        let (mut logs, mut refusals) = (Vec::new(), Vec::new());
        for (source, opened) in sources.iter().zip(all) {
            match opened {
                Ok(log) => logs.push(lines(log, prefix(&arguments, source))),
                Err(refusal) => refusals.push(refusal),
            }
        }
        print(session, stream::select_all(logs).boxed(), &mut refusals).await?;
        return Failure::if_any(refusals);
    }
    let mut refusals = Vec::new();
    for source in &sources {
        let log = match open(session, &arguments, source).await {
            Ok(log) => log,
            Err(refusal) => {
                refusals.push(refusal);
                continue;
            }
        };
        let log = if many || arguments.prefix { lines(log, prefix(&arguments, source)) } else { log };
        print(session, log, &mut refusals).await?;
    }
    Failure::if_any(refusals)
}

/// Which logs are meant.
async fn sources(session: &mut Session<'_>, arguments: &Logs) -> Result<Vec<Source>, Failure> {
    let pods = match (&arguments.selector, &arguments.pod) {
        (Some(labels), _) => {
            let filter = Filter { labels: labels.clone(), ..Filter::default() };
            let (_, pods) = session.list(&PODS, &filter).await?;
            if pods.is_empty() {
                session.note_nothing(true)?;
            }
            pods
        }
        (None, Some(word)) => {
            let target = pod_selection::target(word)?;
            let name = target.name.clone().unwrap_or_default();
            match (target.kind == &PODS, &arguments.container) {
                // What else the pod has need not be known.
                (true, Some(named)) => return Ok(vec![Source { pod: name, container: Some(named.clone()) }]),
                (true, None) => vec![pod_selection::known(session, &name).await?],
                (false, _) => {
                    let undone = |what: &str| format!("no log of {what} was read");
                    match arguments.all_pods {
                        true => pod_selection::all_of(session, &target, undone).await?,
                        false => vec![pod_selection::one_of(session, &target, undone).await?],
                    }
                }
            }
        }
        (None, None) => Vec::new(),
    };
    let mut sources = Vec::new();
    for pod in &pods {
        let containers: Vec<_> = if arguments.all_containers {
            let all =
                ["initContainers", "containers"].into_iter().flat_map(|list| default_container::listed(pod, list));
            all.map(|name| Some(name.to_owned())).collect()
        } else {
            vec![pod_selection::container(session, pod, arguments.container.clone())?]
        };
        sources.extend(containers.into_iter().map(|container| Source { pod: pod.name().to_owned(), container }));
    }
    Ok(sources)
}

async fn open(session: &Session<'_>, arguments: &Logs, source: &Source) -> Result<Log, Refusal> {
    let log = unlimited(session, arguments, source).await?;
    Ok(if arguments.limit_bytes == 0 { log } else { beginning(log, arguments.limit_bytes) })
}

/// The first bytes of a log. It ends with the last of them, although the container may go on.
fn beginning(log: Log, limit: usize) -> Log {
    let pieces = stream::unfold((log, limit), |(mut log, left)| async move {
        let piece = if left == 0 { None } else { log.next().await };
        let piece = piece?.map(|bytes| bytes.slice(..bytes.len().min(left)));
        let told = piece.as_ref().map_or(0, Bytes::len);
        Some((piece, (log, left - told)))
    });
    pieces.boxed()
}

async fn unlimited(session: &Session<'_>, arguments: &Logs, source: &Source) -> Result<Log, Refusal> {
    let default = arguments.selector.as_ref().map_or(-1, |_| TAIL);
    let logs = rpc::Logs {
        namespace: session.namespace().to_owned(),
        pod: source.pod.clone(),
        container: source.container.clone(),
        follow: arguments.follow,
        previous: arguments.previous,
        tail: u32::try_from(arguments.tail.unwrap_or(default)).ok(),
        since_seconds: arguments.since.map(|since| u32::try_from(since.as_secs().max(1)).unwrap_or(u32::MAX)),
        timestamps: arguments.timestamps,
        forwarded: false,
    };
    if logs.follow {
        return Ok(follow::followed(&session.client, Arc::clone(&session.clock), logs, arguments.since_time));
    }
    let request = logs.request(arguments.since_time);
    let answers = session.client.follow(&request).await?;
    let data = answers.try_take_while(|answer| future::ready(Ok(answer != &Answer::End))).and_then(move |answer| {
        future::ready(match answer {
            Answer::Data(bytes) => Ok(bytes),
            answer => Err(unexpected(&request, &answer)),
        })
    });
    Ok(data.boxed())
}

/// `[pod/web-1/app] `, as `kubectl` writes it, if it is asked for.
fn prefix(arguments: &Logs, source: &Source) -> String {
    let container = source.container.as_ref().map(|name| format!("/{name}")).unwrap_or_default();
    if arguments.prefix { format!("[pod/{}{container}] ", source.pod) } else { String::new() }
}

/// The same log in whole lines, each behind a prefix.
fn lines(log: Log, prefix: String) -> Log {
    let mut rest = BytesMut::new();
    let ended = stream::once(future::ready(Ok(None)));
    let whole = log.map_ok(Some).chain(ended).map_ok(move |bytes| {
        let mut whole = BytesMut::new();
        let mut line = |text: &[u8]| {
            whole.extend_from_slice(prefix.as_bytes());
            whole.extend_from_slice(text);
            if text.last() != Some(&b'\n') {
                whole.extend_from_slice(b"\n");
            }
        };
        rest.extend_from_slice(bytes.as_deref().unwrap_or_default());
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            line(&rest.split_to(end + 1));
        }
        if rest.len() > LONGEST_LINE || bytes.is_none() && !rest.is_empty() {
            line(&rest.split());
        }
        whole.freeze()
    });
    whole.boxed()
}

/// Prints logs to their ends; one that breaks off does not end the others.
async fn print(session: &mut Session<'_>, mut log: Log, refusals: &mut Vec<Refusal>) -> Result<(), Failure> {
    while let Some(bytes) = log.next().await {
        match bytes {
            Ok(bytes) => {
                session.console.out.write_all(&bytes)?;
                session.console.out.flush()?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
