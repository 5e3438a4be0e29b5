//! Container events from the hosts' Docker engines.
//!
//! The hosts share this machine's clock, so events from different hosts are totally ordered. An
//! engine retains only its last 256 events, so callers must query it promptly.

use std::{
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use serde_json::Value;

use super::{
    cluster::{HOSTS, WAIT_TIMEOUT},
    machine::DEV_STATE_DIR,
    wait::unix_now,
};
use crate::error::BoxError;

/// A Docker container event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEvent {
    /// Time since the Unix epoch.
    pub at: Duration,
    /// Docker's name for the action, such as `start` or `die`.
    pub action: String,
    /// The container's id.
    pub id: String,
    /// The container's name.
    pub name: String,
    /// The pod or Swarm service that owns the container, or empty if there is none.
    pub owner: String,
    /// Whether the container is a pod sandbox.
    pub is_sandbox: bool,
}

impl ContainerEvent {
    /// Parses one line of the event stream. Returns `None` if it is not a container event.
    ///
    /// # Errors
    /// If the line is not a valid event.
    pub fn parse(line: &str) -> Result<Option<Self>, BoxError> {
        let event: Value = serde_json::from_str(line)?;
        if event["Type"] != "container" {
            return Ok(None);
        }
        let attributes = &event["Actor"]["Attributes"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let [service, pod] = ["com.docker.swarm.service.name", "io.kubernetes.pod.name"].map(|name| &attributes[name]);
        Ok(Some(Self {
            at: Duration::from_nanos(event["timeNano"].as_u64().ok_or("event has no timestamp")?),
            action: text(&event["Action"]),
            id: text(&event["Actor"]["ID"]),
            name: text(&attributes["name"]),
            owner: text(if service.is_null() { pod } else { service }),
            is_sandbox: attributes["io.kubernetes.container.name"] == "POD",
        }))
    }

    /// Returns whether the container belongs to the Swarm service `workload`, or to a pod of the
    /// workload with that name.
    #[must_use]
    pub fn belongs_to(&self, workload: &str) -> bool {
        self.owner.strip_prefix(workload).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    }
}

/// Returns the start and exit events of an app's containers on all hosts, in order. `since` is a
/// time from [`unix_now`]. Sandboxes are excluded.
///
/// # Panics
/// If an engine does not respond.
#[must_use]
pub fn container_events(app: &str, since: Duration) -> Vec<ContainerEvent> {
    let sockets = HOSTS.map(|host| Path::new(DEV_STATE_DIR).join(host).join("docker.sock"));
    let mut events: Vec<ContainerEvent> = Vec::new();
    assert!(sockets.iter().any(|socket| socket.exists()), "this test needs hosts with a Docker Engine");
    // A host that has not been created yet has no engine.
    for socket in sockets.iter().filter(|socket| socket.exists()) {
        events.extend(fetch_events(socket, since).lines().filter_map(|line| ContainerEvent::parse(line).unwrap()));
    }
    events.retain(|event| {
        event.belongs_to(app) && !event.is_sandbox && ["start", "die"].contains(&event.action.as_str())
    });
    events.sort_by_key(|event| event.at);
    events
}

/// Fetches an engine's events since `since`, one per line (`GET /events` in the Docker Engine API).
fn fetch_events(socket: &Path, since: Duration) -> String {
    let [since, until] = [since, unix_now()].map(|time| format!("{}.{:09}", time.as_secs(), time.subsec_nanos()));
    let request = format!("GET /events?since={since}&until={until} HTTP/1.0\r\nHost: docker\r\n\r\n");
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, events) = response.split_once("\r\n\r\n").unwrap();
    assert_eq!(head.split(' ').nth(1), Some("200"), "{response}");
    events.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(labels: &str) -> ContainerEvent {
        let line = format!(
            r#"{{"Type":"container","Action":"start","Actor":{{"ID":"1f","Attributes":{{"name":"c",{labels}}}}},"timeNano":1}}"#
        );
        ContainerEvent::parse(&line).unwrap().unwrap()
    }

    #[test]
    fn owner_is_derived_from_container_labels() {
        let pod = event(r#""io.kubernetes.pod.name":"web-7d9-x2x","io.kubernetes.container.name":"web""#);
        let sandbox = event(r#""io.kubernetes.pod.name":"web-7d9-x2x","io.kubernetes.container.name":"POD""#);
        let task = event(r#""com.docker.swarm.service.name":"web""#);
        assert_eq!([&pod, &sandbox, &task].map(|event| event.is_sandbox), [false, true, false]);
        for event in [pod, sandbox, task] {
            assert!(event.belongs_to("web") && !event.belongs_to("we"), "{event:?}");
        }
        assert!(!event(r#""image":"web""#).belongs_to("web"));
        assert_eq!(ContainerEvent::parse(r#"{"Type":"network","Action":"create"}"#).unwrap(), None);
    }
}
