//! What happens to containers, as the engines themselves tell it.
//!
//! Invariant: the hosts share this machine's clock, so that what happened on several of them has one order. An engine remembers its last 256
//! events: who asks does so soon after.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

use std::{
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use serde_json::Value;

use super::{
    cluster::{HOSTS, PATIENCE},
    machine::STATE,
    wait::clock,
};
use crate::stores::Failure;

/// Something that happened to a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// When, since 1970.
    pub at: Duration,
    /// What happened, as Docker calls it: `start`, `die`.
    pub action: String,
    /// The container's id.
    pub id: String,
    /// The container's name.
    pub name: String,
    /// The pod, or the Swarm service, that it belongs to; empty if it is neither's.
    pub owner: String,
    /// Whether it only holds a pod's network.
    pub holder: bool,
}

impl Event {
    /// Reads a line of an engine's; `None` if it is not about a container.
    ///
    /// # Errors
    /// If it is no event.
    pub fn read(line: &str) -> Result<Option<Self>, Failure> {
        let event: Value = serde_json::from_str(line)?;
        if event["Type"] != "container" {
            return Ok(None);
        }
        let attributes = &event["Actor"]["Attributes"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let [service, pod] = ["com.docker.swarm.service.name", "io.kubernetes.pod.name"].map(|name| &attributes[name]);
        Ok(Some(Self {
            at: Duration::from_nanos(event["timeNano"].as_u64().ok_or("an event without a time")?),
            action: text(&event["Action"]),
            id: text(&event["Actor"]["ID"]),
            name: text(&attributes["name"]),
            owner: text(if service.is_null() { pod } else { service }),
            holder: attributes["io.kubernetes.container.name"] == "POD",
        }))
    }

    /// Whether it is about a container of a Swarm service of this name, or of a pod that something of this name made.
    #[must_use]
    pub fn is_of(&self, workload: &str) -> bool {
        self.owner.strip_prefix(workload).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    }
}

/// When the containers of an app's pods began and ended since a time of [`clock`], on all hosts, in order. Those that only hold a pod's network
/// do not count.
///
/// # Panics
/// If an engine does not tell.
#[must_use]
pub fn told(app: &str, since: Duration) -> Vec<Event> {
    let sockets = HOSTS.map(|host| Path::new(STATE).join(host).join("docker.sock"));
    let mut events: Vec<Event> = Vec::new();
    // A host that is yet to be made has no engine.
    for socket in sockets.iter().filter(|socket| socket.exists()) {
        events.extend(ask(socket, since).lines().filter_map(|line| Event::read(line).unwrap()));
    }
    events.retain(|event| event.is_of(app) && !event.holder && ["start", "die"].contains(&event.action.as_str()));
    events.sort_by_key(|event| event.at);
    events
}

/// All that an engine tells since then: an event a line (`GET /events` of the Docker Engine API).
fn ask(socket: &Path, since: Duration) -> String {
    let [since, until] = [since, clock()].map(|time| format!("{}.{:09}", time.as_secs(), time.subsec_nanos()));
    let request = format!("GET /events?since={since}&until={until} HTTP/1.0\r\nHost: docker\r\n\r\n");
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, events) = answer.split_once("\r\n\r\n").unwrap();
    assert_eq!(head.split(' ').nth(1), Some("200"), "{answer}");
    events.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(labels: &str) -> Event {
        let line = format!(
            r#"{{"Type":"container","Action":"start","Actor":{{"ID":"1f","Attributes":{{"name":"c",{labels}}}}},"timeNano":1}}"#
        );
        Event::read(&line).unwrap().unwrap()
    }

    #[test]
    fn containers_of_pods_and_of_services_are_known_by_their_labels() {
        let pod = event(r#""io.kubernetes.pod.name":"web-7d9-x2x","io.kubernetes.container.name":"web""#);
        let holder = event(r#""io.kubernetes.pod.name":"web-7d9-x2x","io.kubernetes.container.name":"POD""#);
        let task = event(r#""com.docker.swarm.service.name":"web""#);
        assert_eq!([&pod, &holder, &task].map(|event| event.holder), [false, true, false]);
        for event in [pod, holder, task] {
            assert!(event.is_of("web") && !event.is_of("we"), "{event:?}");
        }
        assert!(!event(r#""image":"web""#).is_of("web"));
        assert_eq!(Event::read(r#"{"Type":"network","Action":"create"}"#).unwrap(), None);
    }
}
