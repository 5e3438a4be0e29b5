//! The past restores of a claim, from which one can be undone.
//!
//! The node decides how long it keeps replaced data, so an entry only says that there may be some.

use quorate_objects::object::Object;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::annotation::AnnotationError;

/// The annotation of a claim with its [`PastRestore`]s in JSON, oldest first.
pub const RESTORES: &str = "quorate.dev/restores";

/// The number of days for which a node keeps the data that a restore has replaced, while it has room.
pub const UNDO_DAYS: u64 = 7;

/// Maximum number of a claim's restores that can be undone, each for [{UNDO_DAYS} days](backups.md#replaced-data).
/// Manual: limits/volumes
///
/// They are the entries of [`RESTORES`].
const MAX_ENTRIES: usize = 32;

/// A restore that has succeeded and was not undone. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PastRestore {
    /// The ID of the operation.
    pub operation: String,
    /// Its time, as a Unix timestamp.
    pub time: i64,
    /// The backup that it has restored. `None` if it has undone another restore.
    pub snapshot: Option<String>,
    /// The node on which it has replaced data. `None` if the claim had none.
    pub replaced_on: Option<String>,
}

/// Reads the past restores of a claim, oldest first.
///
/// # Errors
/// Fails if the annotation is invalid, although only the cluster writes it.
pub fn read(claim: &Object) -> Result<Vec<PastRestore>, AnnotationError> {
    let parsed = claim.annotation(RESTORES).map_or(Ok(Vec::new()), serde_json::from_str);
    parsed.map_err(|error| AnnotationError::new(RESTORES, format!("must be a list of restores: {error}")))
}

/// Returns whether a claim is known to have the data of a backup.
#[must_use]
pub fn is_restored(claim: &Object) -> bool {
    read(claim).is_ok_and(|restores| restores.iter().any(|restore| restore.snapshot.is_some()))
}

/// Adds a restore to a claim, and removes the one that it has undone.
pub fn record(claim: &mut Object, restore: PastRestore, undone: Option<&str>) {
    // The data is already replaced, so an invalid list must not hold the restore up.
    let mut restores = read(claim).unwrap_or_default();
    restores.retain(|earlier| Some(earlier.operation.as_str()) != undone);
    restores.push(restore);
    let newest = &restores[restores.len().saturating_sub(MAX_ENTRIES)..];
    claim.set(&["metadata", "annotations", RESTORES], json!(newest).to_string());
}
