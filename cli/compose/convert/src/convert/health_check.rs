//! A service's health check: its `healthcheck` merged with its image's `HEALTHCHECK`, as probes.

use quorate_objects::compose::UNHEALTHY_AFTER;
use quorate_proto::rpc::image_config::HealthCheck;
use serde_json::{Value, json};

use super::{
    build::image_config,
    context::{Context, escape},
    environment::{CommandKind, Environment},
    graph::Member,
    pod::Pod,
};
use crate::{
    diagnostic::Result,
    node::{self, Node},
    units,
};

/// Docker's default interval and timeout, in seconds.
const DEFAULT_SECONDS: u32 = 30;

/// Docker's default number of failures that make a container unhealthy.
const DEFAULT_RETRIES: u32 = 3;

/// Interval in seconds between health checks until the first succeeds.
const START_INTERVAL: u32 = 2;

/// A failure threshold that a startup probe does not reach. Compose never restarts an unhealthy
/// container.
pub(super) const UNLIMITED_FAILURES: u32 = 1_000_000;

/// The time in seconds that a failing check is assumed to take. Docker's interval begins when a check ends.
const CHECK_SECONDS: u64 = 1;

/// The `test` of a health check.
enum Test {
    Command(Vec<String>),
    Disabled,
    /// The image's test applies.
    Inherited,
}

impl Test {
    /// Parses Docker's list form. Returns `None` if it is malformed.
    fn parse(words: &[&str]) -> Option<Self> {
        let command = match words {
            [] => return Some(Self::Inherited),
            ["NONE", ..] => return Some(Self::Disabled),
            ["CMD", command @ ..] if !command.is_empty() => command.to_vec(),
            ["CMD-SHELL", script @ ..] if !script.is_empty() => [["/bin/sh", "-c"].as_slice(), script].concat(),
            _ => return None,
        };
        Some(Self::Command(command.into_iter().map(str::to_owned).collect()))
    }

    fn of_service(check: &Node) -> Result<Self> {
        if check.flag("disable")? {
            return Ok(Self::Disabled);
        }
        let Some(test) = check.get("test") else { return Ok(Self::Inherited) };
        let words = match &test.value {
            node::Value::Scalar(_) => vec!["CMD-SHELL", test.text()?],
            _ => check.texts_of("test")?,
        };
        Self::parse(&words)
            .ok_or_else(|| test.problem("must be a string, or a list of `CMD` or `CMD-SHELL` and a command"))
    }

    /// Docker runs no check for a test of an unknown type.
    fn of_image(check: &HealthCheck) -> Self {
        let words: Vec<&str> = check.test.iter().map(String::as_str).collect();
        Self::parse(&words).unwrap_or(Self::Disabled)
    }
}

/// Returns whether a service asks for a health check. A task often turns off that of its image.
pub(super) fn is_requested(service: &Node) -> Result<bool> {
    let test = service.get("healthcheck").map(Test::of_service).transpose()?;
    Ok(test.is_some_and(|test| !matches!(test, Test::Disabled)))
}

/// Adds a readiness probe, and a startup probe that checks more often. As in Docker, each setting
/// that the service omits or sets to zero is taken from the image.
pub(super) fn apply(
    context: &mut Context<'_>,
    pod: &mut Pod,
    container: &mut Value,
    environment: &mut Environment<'_>,
    member: &Member<'_>,
) -> Result<()> {
    let own = member.node.get("healthcheck");
    let image = image_config(context, member)?;
    let inherited = image.and_then(|image| image.health_check.clone()).unwrap_or_default();
    let test = match own.map_or(Ok(Test::Inherited), Test::of_service)? {
        Test::Inherited => Test::of_image(&inherited),
        test => test,
    };
    let Test::Command(command) = test else {
        if let Some(own) = own {
            own.mark_read();
            if image.is_none() && matches!(test, Test::Inherited) {
                let warning = own.problem("has no `test`, and only `quorate compose up` reads the image's HEALTHCHECK");
                context.manifest_warnings.push(warning);
            }
        }
        return Ok(());
    };

    let setting = |key: &str| own.and_then(|own| own.get(key));
    let command = match setting("test") {
        Some(test) => environment.conceal(context, test, &command, CommandKind::Probe),
        None => command.iter().map(|word| escape(word)).collect(),
    };
    let seconds = |key: &str| setting(key).map_or(Ok(0), units::seconds);
    let interval = first_set([seconds("interval")?, to_seconds(inherited.interval_millis)], DEFAULT_SECONDS);
    let timeout = first_set([seconds("timeout")?, to_seconds(inherited.timeout_millis)], DEFAULT_SECONDS);
    let own_retries = setting("retries").map_or(Ok(0), Node::number::<u16>)?;
    let retries = first_set([own_retries.into(), inherited.retries.min(UNLIMITED_FAILURES)], DEFAULT_RETRIES);
    let start_interval = first_set([seconds("start_interval")?], START_INTERVAL.min(interval));
    let start_period = match (seconds("start_period")?, image.and_then(|image| image.health_check.as_ref())) {
        (0, Some(check)) => check.start_period_millis.map(to_seconds),
        (own, _) => Some(own),
    };
    // An image that release 0.3 has recorded has no start period, so a slow start cannot be told from a failure.
    if let Some(start_period) = start_period {
        let failing = u64::from(retries) * (u64::from(interval) + CHECK_SECONDS);
        // The startup probe may notice a success one period later than Docker.
        record_unhealthy_after(pod, &member.label, u64::from(start_period) + failing + u64::from(start_interval));
    }

    let probe = |period: u32, failures: u32| json!({"exec": {"command": command}, "periodSeconds": period, "timeoutSeconds": timeout, "failureThreshold": failures});
    container["startupProbe"] = probe(start_interval, UNLIMITED_FAILURES);
    container["readinessProbe"] = probe(interval, retries);
    Ok(())
}

fn record_unhealthy_after(pod: &mut Pod, container: &str, seconds: u64) {
    let annotation = &mut pod.metadata["annotations"][UNHEALTHY_AFTER];
    let entries = match annotation.as_str() {
        Some(others) => format!("{others},{container}={seconds}"),
        None => format!("{container}={seconds}"),
    };
    *annotation = json!(entries);
}

/// Returns the first value that is not zero.
fn first_set(values: impl IntoIterator<Item = u32>, default: u32) -> u32 {
    values.into_iter().find(|value| *value > 0).unwrap_or(default)
}

/// Rounds up to seconds, within the range of a probe's fields.
fn to_seconds(millis: u64) -> u32 {
    i32::try_from(millis.div_ceil(1000)).unwrap_or(i32::MAX).unsigned_abs()
}
