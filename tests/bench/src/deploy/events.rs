//! Waits for what happens to containers, as the engines tell it.
//!
//! Invariant: when something happened is what its engine says, not when we read it.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{BoxStream, SelectAll, select_all},
};
use quorate_node::clock::SystemClock;
use quorate_proto::clock::{Clock as _, Timestamp};
use quorate_tests::{e2e::engines::Event, stores::Failure};
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, LinesCodec};

use crate::engine::Engine;

/// How long containers may take to run. Swarm needs a minute to notice that its leader is lost.
const PATIENCE: Duration = Duration::from_secs(300);

/// The longest event, in bytes.
const LONGEST: usize = 1 << 20;

/// A time on the clock of this machine, which is the engines' too.
pub(crate) type Moment = Duration;

/// This moment.
pub(crate) fn now() -> Moment {
    moment(SystemClock::start().wall())
}

/// The same on another scale.
pub(crate) fn moment(time: Timestamp) -> Moment {
    Duration::from_nanos(u64::try_from(time.as_nanosecond()).unwrap_or_default())
}

/// The containers of a workload that run, and since when.
#[derive(Debug, Default)]
struct Running(BTreeMap<String, Moment>);

impl Running {
    fn note(&mut self, event: &Event) {
        match event.action.as_str() {
            "start" if !event.holder => drop(self.0.insert(event.id.clone(), event.at)),
            "die" => drop(self.0.remove(&event.id)),
            _ => {}
        }
    }

    /// When the last of them was started, if there are so many.
    fn all(&self, count: usize) -> Option<Moment> {
        self.0.values().max().copied().filter(|_| self.0.len() >= count)
    }
}

/// What happens from now on, on some hosts.
pub(crate) struct Events {
    stream: SelectAll<BoxStream<'static, Result<Event, Failure>>>,
    /// All that was told so far.
    pub(crate) seen: Vec<Event>,
}

impl Events {
    /// Begins to listen.
    pub(crate) async fn of(hosts: &[&str]) -> Result<Self, Failure> {
        let (begun, mut streams) = (now(), Vec::new());
        for host in hosts {
            // What happens before the engine has noted us is told all the same.
            let path = format!("/events?since={}.{:09}", begun.as_secs(), begun.subsec_nanos());
            let stream = Engine::of(host).request("GET", &path, &Value::Null).await?;
            let mut lines = FramedRead::new(stream, LinesCodec::new_with_max_length(LONGEST));
            while !lines.next().await.ok_or("an engine tells no events")??.is_empty() {}
            let events = lines.map_err(Failure::from).try_filter_map(async |line| Event::read(&line));
            streams.push(events.boxed());
        }
        Ok(Self { stream: select_all(streams), seen: Vec::new() })
    }

    /// Waits until so many containers of a workload run; when the last of them was started.
    pub(crate) async fn until_run(&mut self, workload: &str, count: usize) -> Result<Moment, Failure> {
        let mut running = Running::default();
        let last = async {
            loop {
                let event = self.stream.next().await.ok_or("the engines have ended")??;
                if event.is_of(workload) {
                    running.note(&event);
                }
                self.seen.push(event);
                if let Some(last) = running.all(count) {
                    return Ok::<_, Failure>(last);
                }
            }
        };
        let last = timeout(PATIENCE, last).await;
        let late =
            || format!("{} of {count} containers of {workload} run after {} s", running.0.len(), PATIENCE.as_secs());
        last.map_err(|_| late())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Something that happened to a container of a pod; `h` holds its network.
    fn event(action: &str, id: &str, at: u64) -> Event {
        let [action, id, name, owner] = [action, id, "web", "web-7d9-x2x"].map(str::to_owned);
        Event { at: Duration::from_nanos(at), action, holder: id == "h", id, name, owner }
    }

    #[test]
    fn all_run_when_the_last_one_was_started_and_none_has_ended_since() {
        let mut running = Running::default();
        for happened in [event("start", "h", 1), event("create", "a", 2), event("start", "a", 3)] {
            running.note(&happened);
        }
        assert_eq!((running.all(1), running.all(2)), (Some(Duration::from_nanos(3)), None));
        for happened in [event("die", "a", 4), event("start", "b", 6), event("start", "c", 5)] {
            running.note(&happened);
        }
        assert_eq!((running.all(2), running.all(3)), (Some(Duration::from_nanos(6)), None));
    }
}
