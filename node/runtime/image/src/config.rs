//! Image configs: the defaults of a container, and the identity of the layers.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};

use crate::{
    digest::Digest,
    document::{self, DocumentError, MAX_LAYERS},
    go_json,
    platform::LINUX,
};

/// A parsed image config. A setting that the image lacks is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageConfig {
    /// The image ID, which is the digest of `raw`.
    pub id: Digest,
    /// The architecture, such as `amd64`.
    pub architecture: String,
    /// The user and optional group, by name or number.
    pub user: String,
    /// Environment variables as `NAME=value`, in order.
    pub env: Vec<String>,
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// The arguments that follow the entrypoint.
    pub cmd: Vec<String>,
    /// The working directory.
    pub working_dir: String,
    /// The signal that stops the container, by name or number.
    pub stop_signal: String,
    /// The paths that the image declares as volumes, sorted. They are not validated.
    pub volumes: Vec<String>,
    /// The digests of the uncompressed layers, lowest first.
    pub diff_ids: Vec<Digest>,
    /// The config as it was received.
    pub raw: Vec<u8>,
}

/// Builders write `null` for what is unset, so every optional field is an `Option`.
#[derive(Deserialize)]
struct RawConfig {
    architecture: Option<String>,
    os: Option<String>,
    config: Option<RawDefaults>,
    rootfs: RawRootFs,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawDefaults {
    user: Option<String>,
    env: Option<Vec<String>>,
    entrypoint: Option<RawCommand>,
    cmd: Option<RawCommand>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
}

/// The Docker Engine takes a string for a list of one.
#[derive(Deserialize)]
#[serde(untagged, expecting = "`Entrypoint` and `Cmd` must be lists of strings")]
enum RawCommand {
    Program(String),
    List(Vec<String>),
}

impl RawCommand {
    fn into_list(self) -> Vec<String> {
        match self {
            Self::Program(program) => vec![program],
            Self::List(list) => list,
        }
    }
}

#[derive(Deserialize)]
struct RawRootFs {
    diff_ids: Option<Vec<Digest>>,
}

impl ImageConfig {
    /// Parses a config.
    ///
    /// # Errors
    /// Fails if it is malformed, exceeds a limit, or is not for Linux.
    pub fn parse(raw: Vec<u8>) -> Result<Self, DocumentError> {
        let parsed: RawConfig = document::parse_as_go("image config", &raw)?;
        let os = parsed.os.unwrap_or_default();
        if !os.is_empty() && os != LINUX {
            return Err(DocumentError::OperatingSystem(document::excerpt(&os)));
        }
        let diff_ids = parsed.rootfs.diff_ids.unwrap_or_default();
        if diff_ids.len() > MAX_LAYERS {
            return Err(DocumentError::TooManyLayers(diff_ids.len()));
        }
        let defaults = parsed.config.unwrap_or_default();
        // `ENTRYPOINT [""]` clears that of the base image.
        let entrypoint = defaults.entrypoint.map(RawCommand::into_list).filter(|list| *list != [""]);
        Ok(Self {
            id: Digest::of(&raw),
            architecture: document::excerpt(&parsed.architecture.unwrap_or_default()),
            user: defaults.user.unwrap_or_default(),
            env: defaults.env.unwrap_or_default(),
            entrypoint: entrypoint.unwrap_or_default(),
            cmd: defaults.cmd.map(RawCommand::into_list).unwrap_or_default(),
            working_dir: defaults.working_dir.unwrap_or_default(),
            stop_signal: defaults.stop_signal.unwrap_or_default(),
            volumes: defaults.volumes.unwrap_or_default().into_keys().collect(),
            diff_ids,
            raw,
        })
    }

    /// Returns the object `config`, with its keys in their usual spelling.
    #[must_use]
    pub fn defaults(&self) -> serde_json::Value {
        // `raw` has been parsed before.
        go_json::parse(&self.raw).map(|document| document["config"].clone()).unwrap_or_default()
    }

    /// Returns the chain IDs of the layers, lowest first. A chain ID identifies a layer together
    /// with all layers below it.
    #[must_use]
    pub fn chain_ids(&self) -> Vec<Digest> {
        let mut chain_ids: Vec<Digest> = Vec::new();
        for diff_id in &self.diff_ids {
            let chain_id = match chain_ids.last() {
                Some(parent) => Digest::of(format!("{parent} {diff_id}").as_bytes()),
                None => *diff_id,
            };
            chain_ids.push(chain_id);
        }
        chain_ids
    }

    /// Checks that a manifest with this many layers can belong to the config.
    pub(crate) fn check_layer_count(&self, manifest: usize) -> Result<(), DocumentError> {
        if manifest != self.diff_ids.len() {
            return Err(DocumentError::LayerCount { manifest, config: self.diff_ids.len() });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn config_is_read_as_docker_reads_it() {
        let raw = r#"{"RootFS": {}, "Config": {"user": "7", "ENV": ["A=1"], "EntryPoint": [""], "cmd": "/a b"}}"#;
        let config = ImageConfig::parse(raw.into()).unwrap();
        assert_eq!((config.user.as_str(), config.env), ("7", vec!["A=1".to_owned()]));
        assert_eq!((config.entrypoint, config.cmd), (Vec::new(), vec!["/a b".to_owned()]));
    }

    fn parse(config: &serde_json::Value) -> Result<ImageConfig, DocumentError> {
        ImageConfig::parse(config.to_string().into_bytes())
    }

    #[test]
    fn reads_container_defaults() {
        let defaults = json!({
            "User": "web:web", "Env": ["A=1"], "Entrypoint": ["/web"], "Cmd": null, "WorkingDir": "/srv",
            "StopSignal": "SIGQUIT", "Volumes": {"/data": {}},
        });
        let config = parse(&json!({"architecture": "arm64", "config": defaults, "rootfs": {}})).unwrap();
        assert_eq!(config.architecture, "arm64");
        assert_eq!(config.user, "web:web");
        assert_eq!(config.env, ["A=1"]);
        assert_eq!(config.entrypoint, ["/web"]);
        assert!(config.cmd.is_empty());
        assert_eq!(config.working_dir, "/srv");
        assert_eq!(config.stop_signal, "SIGQUIT");
        assert_eq!(config.volumes, ["/data"]);
    }

    #[test]
    fn rejects_other_systems_and_too_many_layers() {
        let error = parse(&json!({"os": "windows", "rootfs": {}})).unwrap_err();
        assert!(matches!(error, DocumentError::OperatingSystem(_)), "{error}");
        let error = parse(&json!({"rootfs": {"diff_ids": vec![Digest::of(b""); MAX_LAYERS + 1]}})).unwrap_err();
        assert!(error.to_string().contains("the limit is 128"), "{error}");
    }
}
