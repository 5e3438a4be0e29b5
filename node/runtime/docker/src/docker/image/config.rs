//! Conversion of an image's configuration from the engine's format (pure).

use bollard::models;
use quorate_proto::rpc::image_config::ImageConfig;
use quorate_runtime::host::image_config;

/// Extracts the instructions that a Compose project depends on.
pub(super) fn convert(config: models::ImageConfig) -> ImageConfig {
    // The model serializes to the image's own format, and has no value that JSON lacks.
    image_config::convert(&serde_json::to_value(config).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::image_config::HealthCheck;
    use serde_json::json;

    use super::*;

    #[test]
    fn sets_are_sorted_and_invalid_numbers_select_the_default() {
        let inspected = json!({
            "Volumes": {"/logs": {}, "/data": {}},
            "ExposedPorts": {"80/tcp": {}, "53/udp": {}},
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 1_500_000_000, "Timeout": -1, "Retries": -1},
        });
        let config = convert(serde_json::from_value(inspected).unwrap());
        assert_eq!(config.volumes, ["/data", "/logs"]);
        assert_eq!(config.exposed_ports, ["53/udp", "80/tcp"]);
        let test = vec!["CMD".to_owned(), "true".to_owned()];
        let check = HealthCheck { test, interval_millis: 1500, start_period_millis: Some(0), ..HealthCheck::default() };
        assert_eq!(config.health_check, Some(check));
    }
}
