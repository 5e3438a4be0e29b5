//! Time that Docker itself spends creating and starting containers (pure).
//!
//! In `debug` mode, the engine logs when a request arrives. The matching event shows when it
//! completed. Only the time from the request onwards counts as engine time, and lookups do not
//! count.

use std::time::Duration;

use quorate_tests::e2e::engines::ContainerEvent;

use crate::events::{UnixTime, unix_time};

/// One container creation or start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EngineStep {
    /// Description, such as `container started`.
    pub(crate) label: &'static str,
    /// Time at which the request reached the engine.
    pub(crate) requested: UnixTime,
    /// Time at which the request completed.
    pub(crate) completed: UnixTime,
}

/// Returns the engine's steps for a workload, ordered by request time.
pub(crate) fn steps(workload: &str, events: &[ContainerEvent], log: &str) -> Vec<EngineStep> {
    let requests: Vec<_> = log.lines().filter_map(parse_request).collect();
    let mut steps: Vec<_> = events
        .iter()
        .filter(|event| event.belongs_to(workload))
        .filter_map(|event| {
            let (label, suffix) = match (event.action.as_str(), event.is_sandbox) {
                ("create", true) => ("sandbox created", format!("name={}", event.name)),
                ("create", false) => ("container created", format!("name={}", event.name)),
                ("start", true) => ("sandbox started", format!("/containers/{}/start", event.id)),
                ("start", false) => ("container started", format!("/containers/{}/start", event.id)),
                _ => return None,
            };
            let matches_path = |path: &str| path.split(['?', '&']).any(|part| part.ends_with(&suffix));
            let (requested, _) = requests.iter().find(|(_, path)| matches_path(path))?;
            Some(EngineStep { label, requested: *requested, completed: event.at })
        })
        .collect();
    steps.sort_by_key(|step| step.requested);
    steps
}

/// Returns the total time of all steps, counting overlaps once.
pub(crate) fn total_time(steps: &[EngineStep]) -> Duration {
    let (mut all, mut until) = (Duration::ZERO, Duration::ZERO);
    for step in steps {
        all += step.completed.saturating_sub(step.requested.max(until));
        until = until.max(step.completed);
    }
    all
}

/// Parses the arrival time and path of a request from a line like `time="2026-…Z" level=debug
/// msg="Calling POST /…"`.
fn parse_request(line: &str) -> Option<(UnixTime, &str)> {
    let (time, rest) = line.strip_prefix("time=\"")?.split_once('"')?;
    let path = rest.split_once("msg=\"Calling POST ")?.1.strip_suffix('"')?;
    Some((unix_time(time.parse().ok()?), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_spans_from_request_to_event() {
        let at = |millis| unix_time("2026-12-18T16:00:00Z".parse().unwrap()) + Duration::from_millis(millis);
        let event = |action: &str, at| ContainerEvent {
            action: action.to_owned(),
            id: "1f".to_owned(),
            name: "quorate_web_web-1".to_owned(),
            owner: "web-1".to_owned(),
            is_sandbox: false,
            at,
        };
        let events = [event("create", at(130)), event("start", at(400))];
        let log = r#"time="2026-12-18T16:00:00.100000000Z" level=debug msg="Calling POST /containers/create?name=quorate_web_web-1&platform="
time="2026-12-18T16:00:00.120000000Z" level=debug msg="container mounted via layerStore"
time="2026-12-18T16:00:00.150000000Z" level=debug msg="Calling POST /containers/1f/start""#;
        let found = steps("web", &events, log);
        let step =
            |label, requested, completed| EngineStep { label, requested: at(requested), completed: at(completed) };
        assert_eq!(found, [step("container created", 100, 130), step("container started", 150, 400)]);
        assert_eq!(total_time(&found), Duration::from_millis(280));
        assert_eq!(total_time(&[step("", 0, 100), step("", 50, 80), step("", 90, 120)]), Duration::from_millis(120));
        assert_eq!(steps("other", &events, log), []);
    }
}
