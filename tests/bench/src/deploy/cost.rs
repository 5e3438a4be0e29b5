//! How long an engine itself takes to make and to start containers, from what it logs and tells. Pure.
//!
//! With `debug` an engine logs when a request reaches it; its event tells when that was done.
//!
//! Invariant: what an engine does is counted as the engine's only from the request on; looking things up is not.

use std::time::Duration;

use quorate_tests::e2e::engines::Event;

use crate::events::{Moment, moment};

/// A container was made, or started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// `container started`
    pub(crate) what: &'static str,
    /// When the request reached the engine.
    pub(crate) asked: Moment,
    /// When it was done.
    pub(crate) done: Moment,
}

/// What the engine did for a workload, in order.
pub(crate) fn steps(workload: &str, events: &[Event], log: &str) -> Vec<Step> {
    let requests: Vec<_> = log.lines().filter_map(request).collect();
    let mut steps: Vec<_> = events
        .iter()
        .filter(|event| event.is_of(workload))
        .filter_map(|event| {
            let (what, wanted) = match (event.action.as_str(), event.holder) {
                ("create", true) => ("holder made", format!("name={}", event.name)),
                ("create", false) => ("container made", format!("name={}", event.name)),
                ("start", true) => ("holder started", format!("/containers/{}/start", event.id)),
                ("start", false) => ("container started", format!("/containers/{}/start", event.id)),
                _ => return None,
            };
            let is_wanted = |path: &str| path.split(['?', '&']).any(|part| part.ends_with(&wanted));
            let (asked, _) = requests.iter().find(|(_, path)| is_wanted(path))?;
            Some(Step { what, asked: *asked, done: event.at })
        })
        .collect();
    steps.sort_by_key(|step| step.asked);
    steps
}

/// The time of all steps together; what is done at once counts once.
pub(crate) fn together(steps: &[Step]) -> Duration {
    let (mut all, mut until) = (Duration::ZERO, Duration::ZERO);
    for step in steps {
        all += step.done.saturating_sub(step.asked.max(until));
        until = until.max(step.done);
    }
    all
}

/// When a request reached the engine, and its path, from a line like `time="2026-…Z" level=debug msg="Calling POST /…"`.
fn request(line: &str) -> Option<(Moment, &str)> {
    let (time, rest) = line.strip_prefix("time=\"")?.split_once('"')?;
    let path = rest.split_once("msg=\"Calling POST ")?.1.strip_suffix('"')?;
    Some((moment(time.parse().ok()?), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_works_from_a_request_to_the_event_that_tells_of_it() {
        let at = |millis| moment("2026-12-18T16:00:00Z".parse().unwrap()) + Duration::from_millis(millis);
        let event = |action: &str, at| Event {
            action: action.to_owned(),
            id: "1f".to_owned(),
            name: "quorate_web_web-1".to_owned(),
            owner: "web-1".to_owned(),
            holder: false,
            at,
        };
        let events = [event("create", at(130)), event("start", at(400))];
        let log = r#"time="2026-12-18T16:00:00.100000000Z" level=debug msg="Calling POST /containers/create?name=quorate_web_web-1&platform="
time="2026-12-18T16:00:00.120000000Z" level=debug msg="container mounted via layerStore"
time="2026-12-18T16:00:00.150000000Z" level=debug msg="Calling POST /containers/1f/start""#;
        let found = steps("web", &events, log);
        let step = |what, asked, done| Step { what, asked: at(asked), done: at(done) };
        assert_eq!(found, [step("container made", 100, 130), step("container started", 150, 400)]);
        assert_eq!(together(&found), Duration::from_millis(280));
        assert_eq!(together(&[step("", 0, 100), step("", 50, 80), step("", 90, 120)]), Duration::from_millis(120));
        assert_eq!(steps("other", &events, log), []);
    }
}
