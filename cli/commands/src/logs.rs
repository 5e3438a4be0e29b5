//! `quorate logs`: print container logs.
//!
//! A single log is passed through unchanged, because it may be binary. Several logs are interleaved
//! only at line boundaries.

mod follow;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{self, LocalBoxFuture},
    stream::{self, BoxStream},
};
use quorate_args::Logs;
use quorate_client::{
    client::unexpected,
    error::CliError,
    session::{Filter, Session},
};
use quorate_objects::{accessors::Container, kinds::PODS};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{self, Response},
};

use crate::resource::pod_selection;

/// Default number of lines per pod when selecting by label, as in `kubectl`.
const SELECTOR_TAIL_LINES: i64 = 10;

/// Maximum length in bytes of a line that is buffered unsplit when logs are interleaved.
const MAX_LINE_BYTES: usize = 64 << 10;

/// A stream of log bytes.
type LogStream = BoxStream<'static, Result<Bytes, ApiError>>;

/// The container whose log is read.
#[derive(Debug, Clone)]
pub struct LogSource {
    /// The pod's name, in the session's namespace.
    pub pod: String,
    /// `None` only if the pod has no containers.
    pub container: Option<String>,
    /// Replaces the prefix of `kubectl`.
    pub prefix: Option<String>,
}

pub(crate) async fn run(session: &mut Session<'_>, mut arguments: Logs) -> Result<(), CliError> {
    arguments.container = arguments.container.or(arguments.inline.take());
    arguments.prefix |= arguments.all_pods;
    let sources = sources(session, &arguments).await?;
    print_sources(session, &arguments, &sources).await
}

/// Prints the logs of the given containers. The arguments that select pods are not used.
pub fn print_sources<'a>(
    session: &'a mut Session<'_>,
    arguments: &'a Logs,
    sources: &'a [LogSource],
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let many = sources.len() > 1;
        if arguments.follow && sources.len() > arguments.max_log_requests {
            let because =
                format!("following {} containers exceeds the limit of {}", sources.len(), arguments.max_log_requests);
            return Err(CliError::usage("failed to read logs", because, "use --max-log-requests to raise the limit"));
        }
        if arguments.follow && many {
            let all = future::join_all(sources.iter().map(|source| open(session, arguments, source))).await;
            let (mut logs, mut errors) = (Vec::new(), Vec::new());
            for (source, opened) in sources.iter().zip(all) {
                match opened {
                    Ok(log) => logs.push(prefixed_lines(log, prefix(arguments, source))),
                    Err(error) => errors.push(error),
                }
            }
            print(session, stream::select_all(logs).boxed(), &mut errors).await?;
            return CliError::if_any(errors);
        }
        let mut errors = Vec::new();
        for source in sources {
            let log = match open(session, arguments, source).await {
                Ok(log) => log,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            let log = if many || arguments.prefix { prefixed_lines(log, prefix(arguments, source)) } else { log };
            print(session, log, &mut errors).await?;
        }
        CliError::if_any(errors)
    })
}

/// Resolves the arguments to the containers whose logs are read.
async fn sources(session: &mut Session<'_>, arguments: &Logs) -> Result<Vec<LogSource>, CliError> {
    let pods = match (&arguments.selector, &arguments.pod) {
        (Some(labels), _) => {
            let pods = session.list(&PODS, &Filter::labelled(labels.as_str())).await?;
            if pods.is_empty() {
                session.print_no_resources(true)?;
            }
            pods
        }
        (None, Some(word)) => {
            let target = pod_selection::target(word)?;
            let name = target.name.clone().unwrap_or_default();
            match (target.kind == &PODS, &arguments.container) {
                // The container is named, so the pod need not be fetched.
                (true, Some(named)) => {
                    return Ok(vec![LogSource { pod: name, container: Some(named.clone()), prefix: None }]);
                }
                (true, None) => vec![pod_selection::get_pod(session, &name).await?],
                (false, _) => {
                    let summary = |what: &str| format!("failed to read the logs of {what}");
                    match arguments.all_pods {
                        true => pod_selection::list_pods(session, &target, summary).await?,
                        false => vec![pod_selection::select_pod(session, &target, summary).await?],
                    }
                }
            }
        }
        (None, None) => Vec::new(),
    };
    let mut sources = Vec::new();
    for pod in &pods {
        let containers: Vec<_> = if arguments.all_containers {
            let all = pod.as_pod().spec().all_containers().filter_map(Container::name);
            all.map(|name| Some(name.to_owned())).collect()
        } else {
            vec![pod_selection::select_container(session, pod, arguments.container.clone())?]
        };
        sources.extend(containers.into_iter().map(|container| LogSource {
            pod: pod.name().to_owned(),
            container,
            prefix: None,
        }));
    }
    Ok(sources)
}

async fn open(session: &Session<'_>, arguments: &Logs, source: &LogSource) -> Result<LogStream, ApiError> {
    let log = open_unlimited(session, arguments, source).await.map_err(|error| match &source.container {
        // The node names the pod, which a user of Compose does not know.
        Some(service) if session.console.out.is_for_compose() && error.reason == Reason::Unavailable => {
            ApiError::new(error.reason, format!("failed to read the logs of service {service}"), error.because)
                .hint("`quorate status` shows the state of the nodes")
        }
        _ => error,
    })?;
    Ok(if arguments.limit_bytes == 0 { log } else { take_bytes(log, arguments.limit_bytes) })
}

/// Truncates a log after `limit` bytes, even if the container keeps writing.
fn take_bytes(log: LogStream, limit: usize) -> LogStream {
    let chunks = stream::unfold((log, limit), |(mut log, left)| async move {
        let chunk = if left == 0 { None } else { log.next().await };
        let chunk = chunk?.map(|bytes| bytes.slice(..bytes.len().min(left)));
        let taken = chunk.as_ref().map_or(0, Bytes::len);
        Some((chunk, (log, left - taken)))
    });
    chunks.boxed()
}

async fn open_unlimited(session: &Session<'_>, arguments: &Logs, source: &LogSource) -> Result<LogStream, ApiError> {
    let default = arguments.selector.as_ref().map_or(-1, |_| SELECTOR_TAIL_LINES);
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
        return Ok(follow::follow_log(&session.client, Arc::clone(&session.clock), logs, arguments.since_time));
    }
    let request = logs.request(arguments.since_time);
    let responses = session.client.stream(&request).await?;
    let data =
        responses.try_take_while(|response| future::ready(Ok(response != &Response::End))).and_then(move |response| {
            future::ready(match response {
                Response::Data(bytes) => Ok(bytes),
                response => Err(unexpected(&request, &response)),
            })
        });
    Ok(data.boxed())
}

/// Returns the source's own prefix or `[pod/web-1/app] `, or an empty string without `--prefix`.
fn prefix(arguments: &Logs, source: &LogSource) -> String {
    let container = source.container.as_ref().map(|name| format!("/{name}")).unwrap_or_default();
    match &source.prefix {
        _ if !arguments.prefix => String::new(),
        Some(own) => own.clone(),
        None => format!("[pod/{}{container}] ", source.pod),
    }
}

/// Splits a log into complete lines and prefixes each.
fn prefixed_lines(log: LogStream, prefix: String) -> LogStream {
    let mut rest = BytesMut::new();
    let ended = stream::once(future::ready(Ok(None)));
    let complete = log.map_ok(Some).chain(ended).map_ok(move |bytes| {
        let mut complete = BytesMut::new();
        let mut line = |text: &[u8]| {
            complete.extend_from_slice(prefix.as_bytes());
            complete.extend_from_slice(text);
            if text.last() != Some(&b'\n') {
                complete.extend_from_slice(b"\n");
            }
        };
        rest.extend_from_slice(bytes.as_deref().unwrap_or_default());
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            line(&rest.split_to(end + 1));
        }
        if rest.len() > MAX_LINE_BYTES || bytes.is_none() && !rest.is_empty() {
            line(&rest.split());
        }
        complete.freeze()
    });
    complete.boxed()
}

/// Prints logs until they end. An error in one log does not stop the others.
async fn print(session: &mut Session<'_>, mut log: LogStream, errors: &mut Vec<ApiError>) -> Result<(), CliError> {
    while let Some(bytes) = log.next().await {
        match bytes {
            Ok(bytes) => {
                session.console.out.raw().write_all(&bytes)?;
                session.console.out.flush()?;
            }
            Err(error) => errors.push(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
