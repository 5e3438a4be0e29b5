//! The loads of the API benchmark. Each runs against either server.

use std::{cell::Cell, time::Duration};

use futures_util::future::try_join_all;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use quorate_bench::measure::machine;
use quorate_tests::error::BoxError;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{client::Connection, servers::Server};

/// Number of changes whose delivery to all watchers is timed.
const WATCHED_CHANGES: u32 = 20;

/// Number of watches on one HTTP/2 connection, which is the server's limit.
const STREAMS_PER_CONNECTION: usize = 250;

/// The cost of some operations.
pub(crate) struct Measurement {
    pub(crate) operations: usize,
    pub(crate) elapsed: Duration,
    /// CPU time of all the server's processes.
    pub(crate) cpu: Duration,
}

/// Returns the path of a namespace's ConfigMaps.
pub(crate) fn config_maps(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/configmaps")
}

pub(crate) async fn create_namespace(server: &Server, name: &str) -> Result<(), BoxError> {
    let namespace = json!({"metadata": {"name": name}}).to_string();
    server.connect(0).await?.call("POST", "/api/v1/namespaces", namespace).await.map(drop)
}

/// Sends `count` requests from concurrent clients. `request` returns the path and body of each.
pub(crate) async fn requests(
    server: &Server,
    (clients, count): (usize, usize),
    method: &str,
    request: impl Fn(usize) -> (String, String),
) -> Result<Measurement, BoxError> {
    let connections = try_join_all((0..clients).map(|client| server.connect(client))).await?;
    let next = Cell::new(0);
    let client = async |mut connection: Connection| {
        while next.get() < count {
            let (path, body) = request(next.replace(next.get() + 1));
            connection.call(method, &path, body).await?;
        }
        Ok::<_, BoxError>(())
    };
    measure(server, count, async { try_join_all(connections.into_iter().map(client)).await.map(drop) }).await
}

/// Creates a namespace with the ConfigMaps `c0`, `c1` and so on. Each has 1 KiB of data, and one in
/// a thousand has the label `group=0`.
pub(crate) async fn create(
    server: &Server,
    namespace: &str,
    (clients, count): (usize, usize),
) -> Result<Measurement, BoxError> {
    create_namespace(server, namespace).await?;
    let value = "x".repeat(1024);
    requests(server, (clients, count), "POST", |number| {
        let metadata = json!({"name": format!("c{number}"), "labels": {"group": (number % 1000).to_string()}});
        (config_maps(namespace), json!({"metadata": metadata, "data": {"value": value}}).to_string())
    })
    .await
}

/// Changes an object repeatedly, each time waiting until the last watcher has the event.
pub(crate) async fn fan_out(server: &Server, namespace: &str, watchers: usize) -> Result<Measurement, BoxError> {
    let (mut writer, mut watches) = (server.connect(0).await?, Vec::new());
    let path = watch_path(&mut writer, namespace).await?;
    for _ in 0..watchers {
        let mut connection = server.connect(0).await?;
        watches.push((connection.start("GET", &path, String::new()).await?, connection));
    }
    let changes = async {
        for change in 0..WATCHED_CHANGES {
            let patch = json!({"data": {"change": format!("{path} {change}")}}).to_string();
            writer.call("PATCH", &format!("{}/c0", config_maps(namespace)), patch).await?;
            for (events, _) in &mut watches {
                next_event(events).await?;
            }
        }
        Ok(())
    };
    measure(server, WATCHED_CHANGES as usize, changes).await
}

/// Holds watches on Quorate's first node and delivers one change to all. Returns the growth of the
/// node's resident memory in bytes.
pub(crate) async fn hold_watches(server: &Server, namespace: &str, watchers: usize) -> Result<u64, BoxError> {
    let (mut writer, mut watches, mut connections) = (server.connect(0).await?, Vec::new(), Vec::new());
    let (path, node) = (watch_path(&mut writer, namespace).await?, &server.pids()[..1]);
    let before = machine::resident(node)?;
    while watches.len() < watchers {
        let mut connection = Connection::open_http2(server.ports[0], &server.identity).await?;
        for _ in 0..STREAMS_PER_CONNECTION.min(watchers - watches.len()) {
            watches.push(connection.start("GET", &path, String::new()).await?);
        }
        connections.push(connection);
    }
    let patch = json!({"data": {"change": path}}).to_string();
    writer.call("PATCH", &format!("{}/c0", config_maps(namespace)), patch).await?;
    for events in &mut watches {
        next_event(events).await?;
    }
    Ok(machine::resident(node)?.saturating_sub(before))
}

/// Returns the path of a watch that starts now.
async fn watch_path(connection: &mut Connection, namespace: &str) -> Result<String, BoxError> {
    let list = connection.call("GET", &format!("{}?limit=1", config_maps(namespace)), String::new()).await?;
    let list: Value = serde_json::from_slice(&list)?;
    let version = list["metadata"]["resourceVersion"].as_str().ok_or("the list has no resource version")?;
    Ok(format!("{}?watch=true&resourceVersion={version}", config_maps(namespace)))
}

async fn next_event(events: &mut Incoming) -> Result<(), BoxError> {
    while !events.frame().await.ok_or("a watch ended")??.data_ref().is_some_and(|data| data.ends_with(b"\n")) {}
    Ok(())
}

async fn measure(
    server: &Server,
    operations: usize,
    work: impl Future<Output = Result<(), BoxError>>,
) -> Result<Measurement, BoxError> {
    let (before, started) = (machine::process_usage(&server.pids())?.cpu, Instant::now());
    work.await?;
    let elapsed = started.elapsed();
    Ok(Measurement { operations, elapsed, cpu: machine::process_usage(&server.pids())?.cpu - before })
}
