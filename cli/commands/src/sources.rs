//! The objects of the sources of `quorate follow`: setting one up, removing it, and recording its progress.

use data_encoding::BASE64;
use quorate_client::session::{Filter, Session};
use quorate_objects::{
    kinds::{CONFIGMAPS, Kind, SECRETS},
    object::Object,
    source::{self, LABEL, ORIGIN_KEY, SETTINGS_KEY, STATUS_KEY, Settings, State, Status},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{ChangeKind, Delegation, Propagation, Request},
};
use serde_json::{Value, json};

/// Lists the ConfigMaps of sources.
pub async fn list(session: &Session<'_>, all_namespaces: bool) -> Result<Vec<Object>, ApiError> {
    session.list(&CONFIGMAPS, &Filter { all_namespaces, ..Filter::labelled(LABEL) }).await
}

/// Stores the settings of a source, and gives it the user's rights. Returns whether the settings have changed.
pub async fn register(session: &Session<'_>, name: &str, settings: &Settings, origin: &str) -> Result<bool, ApiError> {
    let data = json!({SETTINGS_KEY: BASE64.encode(json!(settings).to_string().as_bytes())});
    let (change, secret) = write(session, &SECRETS, name, data).await?;
    let delegation = Delegation {
        namespace: session.namespace().to_owned(),
        source: name.to_owned(),
        uid: secret.uid().to_owned(),
        generation: secret.generation(),
    };
    if let Err(error) = session.client.request(Request::Delegate(delegation)).await {
        if change == ChangeKind::Created {
            session.delete_if_exists(&SECRETS, secret.name(), None, Propagation::Background).await?;
        }
        return Err(error);
    }
    write(session, &CONFIGMAPS, name, json!({ORIGIN_KEY: origin})).await?;
    Ok(change != ChangeKind::Unchanged)
}

/// Merges `data` into one of a source's objects, and creates the object if necessary.
async fn write(
    session: &Session<'_>,
    kind: &Kind,
    source: &str,
    data: Value,
) -> Result<(ChangeKind, Object), ApiError> {
    let name = source::object_name(source);
    let metadata = json!({"name": name, "namespace": session.namespace(), "labels": {LABEL: "true"}});
    let manifest = json!({"apiVersion": "v1", "kind": kind.kind, "metadata": metadata, "data": data});
    merge(session, kind, &manifest).await
}

/// Merges a manifest into its object, and creates the object if necessary.
pub async fn merge(session: &Session<'_>, kind: &Kind, manifest: &Value) -> Result<(ChangeKind, Object), ApiError> {
    match session.patch(kind, manifest["metadata"]["name"].as_str().unwrap_or_default(), manifest, false).await {
        Err(error) if error.reason == Reason::NotFound => Ok((ChangeKind::Created, session.create(manifest).await?)),
        patched => patched.map(|written| (written.change, written.object)),
    }
}

/// Removes a source, which ends its run. What it has deployed stays.
pub async fn remove(session: &Session<'_>, name: &str) -> Result<(), ApiError> {
    for kind in [&SECRETS, &CONFIGMAPS] {
        session.delete_if_exists(kind, &source::object_name(name), None, Propagation::Background).await?;
    }
    Ok(())
}

/// Sets keys of a source's ConfigMap.
pub async fn set(session: &Session<'_>, name: &str, data: Value) -> Result<(), ApiError> {
    session.patch(&CONFIGMAPS, &source::object_name(name), &json!({"data": data}), false).await.map(drop)
}

/// Decodes a source's ConfigMap.
pub fn state(config_map: &Object) -> Result<State, ApiError> {
    State::read(config_map).map_err(|error| {
        let because = format!("configmap/{} is invalid: {error}", config_map.name());
        ApiError::new(Reason::Invalid, "failed to read the source", because).hint("remove its key `status`")
    })
}

/// The state of a source during one of its runs.
pub struct Tracker {
    /// The source's name.
    pub name: String,
    /// The state, with the changes that [`Self::save`] will write.
    pub state: State,
    saved: Status,
}

impl Tracker {
    /// Starts from a source's ConfigMap.
    pub fn new(name: &str, config_map: &Object) -> Result<Self, ApiError> {
        let state = state(config_map)?;
        Ok(Self { name: name.to_owned(), saved: state.status.clone(), state })
    }

    /// Writes the status, unless it is unchanged.
    pub async fn save(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        if self.state.status != self.saved {
            set(session, &self.name, json!({STATUS_KEY: json!(self.state.status).to_string()})).await?;
            self.saved.clone_from(&self.state.status);
        }
        Ok(())
    }
}
