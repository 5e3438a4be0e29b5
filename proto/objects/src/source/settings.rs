//! What a source deploys. These are stored formats, so fields can only be added.
//!
//! The types that hold credentials have no `Debug`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{object::Object, secret::secret_value};

/// The key of the Secret with the [`Settings`] in JSON.
pub const SETTINGS_KEY: &str = "settings";

/// The settings of a source.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Settings {
    /// It deploys the commits of a branch.
    Repository(Box<Repository>),
    /// It looks for new images of a Compose project.
    Images(ImageWatch),
}

/// A followed branch.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Repository {
    /// The address, without a password.
    pub url: String,
    /// The branch.
    pub branch: String,
    /// The directory to deploy, relative to the repository's root.
    pub path: String,
    /// The time between polls.
    pub interval_seconds: u64,
    /// The time for the services of a commit to become ready.
    pub wait_seconds: u64,
    /// The times at which it is polled, if not all.
    pub window: Option<String>,
    /// The site's variables, which override those of `.env`.
    pub variables: BTreeMap<String, String>,
    /// The password for HTTPS.
    pub token: Option<String>,
    /// The roots for HTTPS in PEM, if not those of the node.
    pub ca: Option<String>,
    /// The private key for SSH.
    pub ssh_key: Option<String>,
    /// The server's keys for SSH.
    pub known_hosts: Option<String>,
    /// The public keys of which one must have signed a commit.
    pub signers: Option<String>,
}

/// The services of a project that have `x-quorate.update`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageWatch {
    /// Identifies an unverified release that the author has deployed with Quorate 0.5, apart from the digests of its
    /// images. It is empty in later settings.
    pub release_digest: String,
    /// The policy of each container.
    pub policies: BTreeMap<String, UpdatePolicy>,
}

/// What follows a new image behind a tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UpdatePolicy {
    /// It is announced.
    Notify,
    /// It is deployed at these times.
    Schedule(String),
}

impl Settings {
    /// Reads the settings in a Secret.
    ///
    /// # Errors
    /// Fails if the Secret has no settings, or has settings that only a later version of Quorate can read.
    pub fn read(secret: &Object) -> serde_json::Result<Self> {
        serde_json::from_slice(&secret_value(secret, SETTINGS_KEY).unwrap_or_default())
    }
}
