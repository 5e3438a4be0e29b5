//! Sources, which deploy without a user: a followed Git repository, or the image updates of a Compose project.
//!
//! A source is a Secret with its [`Settings`] and a ConfigMap with its [`State`], both in its namespace. Its [`Grant`]
//! is out of every client's reach.

mod decrypted;
mod grant;
mod settings;
mod state;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use self::{
    decrypted::DecryptedValues,
    grant::{Author, Grant, is_grant_key},
    settings::{ImageWatch, Repository, SETTINGS_KEY, Settings, UpdatePolicy},
    state::{
        Attempt, CHECK_PREFIX, Contents, DIRECTORIES_KEY, DirectoryChoices, ImageStatus, LAST_PAUSE_KEY, LOG_KEY,
        OBJECTS_KEY, ORIGIN_KEY, PAUSED_KEY, Phase, PollFailure, PollFailureKind, ProjectMark, REQUEST_KEY, Retry,
        RunningCommit, STATUS_KEY, State, Status, running_commits, short_commit,
    },
};

/// The label of a source's ConfigMap and Secret.
pub const LABEL: &str = "quorate.dev/source";

/// The annotation of an object from a repository of manifests, with its source as `NAMESPACE/NAME`.
pub const APPLIED_BY: &str = "quorate.dev/applied-by";

/// Maximum number of sources in a namespace.
/// Manual: limits/sources
pub const MAX_PER_NAMESPACE: usize = 32;

/// The end of the name of a source that updates images. No project's name has a dot.
pub const IMAGES_SUFFIX: &str = ".images";

/// Maximum memory of a source's run, and of each of Git's processes before it.
/// Manual: limits/sources; unit: bytes
pub const MEMORY_LIMIT: u64 = 512 << 20;

const PREFIX: &str = "quorate-source-";

/// Returns the name of a source's ConfigMap and of its Secret.
#[must_use]
pub fn object_name(source: &str) -> String {
    format!("{PREFIX}{source}")
}

/// Returns the source that an object with this name belongs to.
#[must_use]
pub fn name_of(object: &str) -> Option<&str> {
    object.strip_prefix(PREFIX)
}

/// Returns why a commit is refused that has reached [`MEMORY_LIMIT`].
#[must_use]
pub fn exceeds_memory() -> String {
    format!("it needs more than the limit of {} MiB of memory", MEMORY_LIMIT >> 20)
}

/// One run of a source, as the daemon hands it to a child process.
#[derive(Serialize, Deserialize)]
pub struct Job {
    /// The source's namespace.
    pub namespace: String,
    /// The source's name.
    pub name: String,
    /// The settings that its author has vouched for.
    pub settings: Settings,
    /// The socket that serves the API with the author's rights.
    pub socket: PathBuf,
}
