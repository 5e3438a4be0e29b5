//! The key `x-quorate.schedule` of a service, which runs it at certain times.

use quorate_policy::workload::{cron_schedule::ScheduleError, scheduled_service};

use super::graph::Group;
use crate::diagnostic::Result;

const PATH: &[&str] = &["x-quorate", "schedule"];

/// Returns the schedule of a service. `has_ports` tells whether it has ports or routes.
pub(super) fn read(group: &Group<'_>, groups: &[Group<'_>], has_ports: bool) -> Result<Option<String>> {
    let Some(node) = group.members.iter().find_map(|member| member.node.at(PATH)) else { return Ok(None) };
    let text = node.text()?.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Err(error) = scheduled_service::parse(&text) {
        let error = match error {
            ScheduleError::Zone | ScheduleError::EmbeddedZone => {
                node.problem("must end with a known time zone, or have none")
            }
            _ => node.problem(error.to_string()),
        };
        return Err(error.hint("write it as in `schedule: \"0 3 * * * Europe/Berlin\"`, which is every day at 03:00"));
    }
    let service = group.node();
    let count = service.at(&["deploy", "replicas"]).or(service.get("scale"));
    let mut dependents = groups.iter().filter(|other| other.dependencies.iter().any(|it| it.service == group.name()));
    let conflict = if group.members.len() > 1 {
        "shares its network with another service".to_owned()
    } else if has_ports {
        "has ports or a domain".to_owned()
    } else if service.at(&["deploy", "mode"]).is_some() || count.map_or(Ok(1), |count| count.number::<u16>())? != 1 {
        "has a `deploy.mode` or a number of replicas".to_owned()
    } else if let Some(dependent) = dependents.next() {
        format!("is a dependency of `{}`", dependent.name())
    } else {
        return Ok(Some(text));
    };
    let error = node.problem(format!("cannot be used, because the service {conflict}"));
    Err(error.hint("give the job a service of its own, which can use the same image and volumes"))
}
