//! The Secret in which one leader stores the [`State`] of notifications for the next.

use data_encoding::BASE64;
use quorate_apiserver::notification_settings::NAMESPACE;
use quorate_objects::{kinds::SECRETS, object::Object, snapshot::Snapshot};
use quorate_problems::notification_state::{DATA_KEY, STATE_NAME, State};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason, chain},
    kv::txn::{Outcome, Revision, Txn},
};
use serde_json::json;

use crate::tasks::LeaderTasks;

const WRITE_FAILED: &str = "failed to store the state of notifications";

/// The Secret, as this node has last read or written it.
pub(super) struct StoredState {
    secret: Option<Object>,
    revision: Option<Revision>,
    state: State,
}

impl StoredState {
    /// Reads the Secret. A damaged one counts as empty, so the open problems are sent again.
    pub(super) fn read(snapshot: &Snapshot) -> Self {
        let stored = snapshot.find(&SECRETS, Some(NAMESPACE), STATE_NAME);
        Self {
            secret: stored.map(|stored| stored.object.clone()),
            revision: stored.map(|stored| stored.modified),
            state: stored.and_then(|stored| State::parse(&stored.object)).unwrap_or_default(),
        }
    }

    pub(super) const fn state(&self) -> &State {
        &self.state
    }

    /// Writes `state` if it differs. The write fails if another leader has written meanwhile.
    pub(super) async fn save(&mut self, leader: &LeaderTasks, state: &State) -> Result<(), ApiError> {
        if *state == self.state {
            return Ok(());
        }
        let mut secret = match &self.secret {
            Some(secret) => secret.clone(),
            None => new_secret(leader)?,
        };
        let generation = secret.generation() + 1;
        secret.set(&["metadata", "generation"], generation);
        secret.set(&["data"], json!({DATA_KEY: BASE64.encode(json!(state).to_string().as_bytes())}));
        let key = SECRETS.key(Some(NAMESPACE), STATE_NAME).map_err(|error| internal(&error))?;
        let txn = Txn::new().expect(key.clone(), self.revision).put(key, secret.to_document());
        let revision = propose(leader, txn).await?;
        *self = Self { secret: Some(secret), revision: Some(revision), state: state.clone() };
        Ok(())
    }

    /// Deletes the Secret if it exists.
    pub(super) async fn remove(self, leader: &LeaderTasks) -> Result<(), ApiError> {
        let Some(revision) = self.revision else { return Ok(()) };
        let key = SECRETS.key(Some(NAMESPACE), STATE_NAME).map_err(|error| internal(&error))?;
        propose(leader, Txn::new().remove(key, revision)).await?;
        Ok(())
    }
}

fn new_secret(leader: &LeaderTasks) -> Result<Object, ApiError> {
    let metadata = json!({
        "name": STATE_NAME, "namespace": NAMESPACE, "generation": 0,
        "uid": leader.random.uid(), "creationTimestamp": rfc3339(leader.clock.wall()),
    });
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "metadata": metadata});
    Object::from_value(secret).map_err(|error| internal(&error))
}

async fn propose(leader: &LeaderTasks, txn: Txn) -> Result<Revision, ApiError> {
    match leader.objects.propose(leader.random.request_id(), txn).await? {
        Outcome::Applied(revision) => Ok(revision),
        Outcome::Stale(key) => Err(ApiError::new(Reason::Conflict, WRITE_FAILED, format!("{key} changed meanwhile"))),
    }
}

fn internal(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Reason::Internal, WRITE_FAILED, chain(error))
}
