//! What to do about a running container that is to use more or less than it was made with (pure).
//!
//! Invariant: a container that may use what it is to use is left alone; it is restarted only if its `resizePolicy` says so.

pub(crate) mod deferred;

use quorate_objects::k8s::api::core::v1::Container;

use crate::pod::cgroup_limits::Limits;

/// What is to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resize {
    /// Nothing: it is as it should be.
    Done,
    /// It goes on, with other limits.
    Live(Limits),
    /// It is started again with them.
    Restart,
}

/// Compares what a container may use with what it is to use.
pub(crate) fn of(container: &Container, now: Limits, wanted: Limits) -> Resize {
    let cpu = (now.cpu_shares, now.cpu_quota) != (wanted.cpu_shares, wanted.cpu_quota);
    let memory = now.memory != wanted.memory;
    let restarts = |resource: &str| {
        let mut policies = container.resize_policy.iter().flatten();
        policies.any(|policy| policy.resource_name == resource && policy.restart_policy == "RestartContainer")
    };
    match (cpu, memory) {
        (false, false) => Resize::Done,
        _ if cpu && restarts("cpu") || memory && restarts("memory") => Resize::Restart,
        _ => Resize::Live(wanted),
    }
}

/// Whether a container that goes on is to have less memory than it may use now.
pub(crate) fn takes_memory(now: Limits, wanted: Limits) -> bool {
    wanted.memory.is_some_and(|wanted| now.memory.is_none_or(|now| wanted < now))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_changes_decides_whether_a_container_is_restarted() {
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "NotRequired"}, {"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let container: Container = serde_json::from_value(json!({"name": "c", "resizePolicy": policy})).unwrap();
        let now = Limits { cpu_shares: 512, cpu_quota: Some(50_000), memory: Some(1 << 26), oom_score: -997 };
        assert_eq!(
            of(&container, now, Limits { oom_score: 3, ..now }),
            Resize::Done,
            "that is kept until it is restarted"
        );
        let more_cpu = Limits { cpu_quota: Some(60_000), ..now };
        assert_eq!(of(&container, now, more_cpu), Resize::Live(more_cpu));
        assert_eq!(of(&container, now, Limits { memory: Some(1 << 27), ..more_cpu }), Resize::Restart);
    }

    #[test]
    fn a_first_limit_takes_memory_as_a_lower_one_does() {
        let limits = |memory| Limits { memory, ..Limits::default() };
        let takes = |now, wanted| takes_memory(limits(now), limits(wanted));
        assert!(takes(Some(2), Some(1)) && takes(None, Some(1)));
        assert!(!takes(Some(1), Some(2)) && !takes(Some(1), Some(1)) && !takes(None, None));
    }
}
