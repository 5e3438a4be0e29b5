//! The instructions of an image that Docker honours and Kubernetes ignores.
//!
//! It is sent as JSON so that fields can be added.

use serde::{Deserialize, Serialize};

/// The image that a name refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageDescription {
    /// The image ID on the node that answered.
    pub id: String,
    /// The engine's digest reference for the image. The containerd image store also has one for an
    /// image that no registry serves.
    pub source: Option<String>,
    /// Whether a user has loaded the image under this name.
    pub is_loaded: bool,
    /// The image's instructions.
    pub config: ImageConfig,
}

/// The parts of an image's configuration that a Compose project depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageConfig {
    /// The paths of the `VOLUME` instructions, sorted.
    pub volumes: Vec<String>,
    /// The ports of the `EXPOSE` instructions, such as `5432/tcp`, sorted.
    pub exposed_ports: Vec<String>,
    /// The `HEALTHCHECK` instruction.
    pub health_check: Option<HealthCheck>,
}

/// The `HEALTHCHECK` of an image. As in Docker, a zero selects the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HealthCheck {
    /// `CMD` or `CMD-SHELL` followed by the command, or `NONE`.
    pub test: Vec<String>,
    /// The time between checks.
    pub interval_millis: u64,
    /// The time after which a check has failed.
    pub timeout_millis: u64,
    /// The number of consecutive failures that make the container unhealthy.
    pub retries: u32,
    /// The time after the start in which failures do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_period_millis: Option<u64>,
}
