//! The record of a project: a ConfigMap with what Docker would remember on its machine, such as the
//! image that each tag referred to and the place of each bind mount.
//!
//! The record lacks the project's label, so pruning and `down` keep it.

use quorate_client::session::Session;
use quorate_compose::{RECORD_LABEL, dns_label};
use quorate_objects::{kinds::CONFIGMAPS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Propagation,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

/// Returns the name of a project's record.
pub fn name(project: &str) -> String {
    dns_label(&format!("compose-record-{project}"))
}

/// Returns one entry of the record, or its default if the project has none.
pub async fn read<T: DeserializeOwned + Default>(
    session: &Session<'_>,
    project: &str,
    key: &str,
) -> Result<T, ApiError> {
    let Some(record) = session.find(&CONFIGMAPS, &name(project)).await? else { return Ok(T::default()) };
    let Some(text) = record.text(&["data", key]) else { return Ok(T::default()) };
    serde_json::from_str(text).map_err(|error| {
        let what = format!("failed to read the record of project {project}");
        let because = format!("the key `{key}` of configmap/{} is invalid: {error}", record.name());
        ApiError::new(Reason::Invalid, what, because).hint("correct or remove that key")
    })
}

/// Replaces one entry of the record, and creates the record if necessary.
pub async fn write<T: Serialize>(session: &Session<'_>, project: &str, key: &str, value: &T) -> Result<(), ApiError> {
    let text = serde_json::to_string(value).map_err(|error| {
        ApiError::new(Reason::Internal, format!("failed to write the record of project {project}"), error.to_string())
    })?;
    let patch = json!({"data": {key: text}});
    match session.patch(&CONFIGMAPS, &name(project), &patch, false).await {
        Err(error) if error.reason == Reason::NotFound => {}
        patched => return patched.map(drop),
    }
    let metadata = json!({"name": name(project), "namespace": session.namespace(), "labels": {RECORD_LABEL: project}});
    let record = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": patch["data"]});
    session.create(&record).await.map(drop)
}

/// Removes all entries of the record but `keys`.
pub async fn retain(session: &Session<'_>, project: &str, keys: &[&str]) -> Result<(), ApiError> {
    let only_keys = |record: &Object| {
        let mut changed = record.clone();
        for other in record.strings(&["data"]).into_keys().filter(|other| !keys.contains(other)) {
            changed.unset(&["data", other]);
        }
        Ok(changed)
    };
    session.edit(&CONFIGMAPS, &name(project), false, only_keys).await.map(drop)
}

/// Deletes the record, unless the project has none.
pub async fn delete(session: &Session<'_>, project: &str) -> Result<(), ApiError> {
    session.delete_if_exists(&CONFIGMAPS, &name(project), None, Propagation::Background).await
}
