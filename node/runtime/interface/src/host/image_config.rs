//! The instructions of an image that a Compose project depends on (pure).

use quorate_proto::rpc::image_config::{HealthCheck, ImageConfig};
use serde_json::Value;

const NANOS_PER_MILLI: u64 = 1_000_000;

/// Extracts the instructions from the `config` object of an image's configuration.
pub fn convert(config: &Value) -> ImageConfig {
    let check = &config["Healthcheck"];
    ImageConfig {
        volumes: sorted_keys(&config["Volumes"]),
        exposed_ports: sorted_keys(&config["ExposedPorts"]),
        health_check: check.is_object().then(|| health_check(check)),
    }
}

/// The keys of a JSON object are always sorted.
fn sorted_keys(set: &Value) -> Vec<String> {
    set.as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect()
}

fn health_check(check: &Value) -> HealthCheck {
    let millis = |field: &str| check[field].as_u64().unwrap_or_default().div_ceil(NANOS_PER_MILLI);
    HealthCheck {
        test: check["Test"].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect(),
        interval_millis: millis("Interval"),
        timeout_millis: millis("Timeout"),
        start_period_millis: Some(millis("StartPeriod")),
        retries: check["Retries"].as_u64().and_then(|retries| u32::try_from(retries).ok()).unwrap_or_default(),
    }
}
