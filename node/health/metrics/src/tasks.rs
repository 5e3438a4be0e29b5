//! The metrics of the node's background tasks.

use quorate_proto::task_health::TaskHealth;

use super::exposition::{Exposition, labels};

/// Adds the metrics of `tasks`. Error texts are left out, because each would create a series.
/// Manual: metrics/daemon; rows: metrics
pub(super) fn add(metrics: &mut Exposition, tasks: &[TaskHealth]) {
    let mut last_successes = Vec::new();
    let mut errors = Vec::new();
    let mut failing = Vec::new();
    for task in tasks {
        let labels = labels([("task", task.name)]);
        errors.push((labels.clone(), task.error_count as f64));
        if !task.is_running && task.failing_for.is_none() {
            // An ageing timestamp would make a former leader's task look stuck.
            continue;
        }
        if let Some(time) = task.last_success {
            last_successes.push((labels.clone(), time.as_second() as f64));
        }
        failing.push((labels, f64::from(task.failing_for.is_some())));
    }
    metrics.add(
        "quorate_task_last_success_timestamp_seconds",
        "Unix time of the last successful pass of a running background task",
        last_successes,
    );
    metrics.add("quorate_task_errors_total", "Failed passes of a background task", errors);
    metrics.add("quorate_task_failing", "Whether the last pass of a background task failed", failing);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_proto::clock::Timestamp;

    use super::*;

    fn failing(name: &'static str) -> TaskHealth {
        let failing_for = Some(Duration::ZERO);
        TaskHealth { name, is_running: true, failing_for, last_success: None, error_count: 1, last_error: None }
    }

    #[test]
    fn task_that_ended_with_a_permanent_failure_is_failing() {
        let mut metrics = Exposition::default();
        add(&mut metrics, &[TaskHealth { is_running: false, ..failing("pod_tunnel") }]);
        let text = metrics.encode().unwrap();
        assert!(text.contains(r#"quorate_task_failing{task="pod_tunnel"} 1.0"#), "{text}");
    }

    #[test]
    fn ended_task_keeps_only_its_error_count() {
        let last_success = Some(Timestamp::from_second(1_800_000_000).unwrap());
        let recovered = TaskHealth { failing_for: None, last_success, ..failing("recovered") };
        let ended = TaskHealth { name: "ended", is_running: false, ..recovered.clone() };
        let mut metrics = Exposition::default();
        add(&mut metrics, &[recovered, failing("failing"), ended]);
        let text = metrics.encode().unwrap();
        let mut samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        samples.sort_unstable();
        let expected = [
            r#"quorate_task_errors_total{task="ended"} 1.0"#,
            r#"quorate_task_errors_total{task="failing"} 1.0"#,
            r#"quorate_task_errors_total{task="recovered"} 1.0"#,
            r#"quorate_task_failing{task="failing"} 1.0"#,
            r#"quorate_task_failing{task="recovered"} 0.0"#,
            r#"quorate_task_last_success_timestamp_seconds{task="recovered"} 1800000000.0"#,
        ];
        assert_eq!(samples, expected);
    }
}
