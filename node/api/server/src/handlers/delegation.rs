//! Delegation of a user's rights to a source of `quorate follow`.
//!
//! Invariant: only this request makes a user an author. No write of an object does, so an administrator who applies,
//! restores or rolls back another user's objects lends no rights to them.

use quorate_objects::{
    record::{Record, RecordType as _},
    snapshot::Snapshot,
    source::{Author, Grant, MAX_PER_NAMESPACE},
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Txn,
    rpc::{Delegation, Response},
};

use crate::{
    backend::{Caller, Credential},
    handlers::Shared,
};

const FAILED: &str = "failed to act on the user's behalf";

impl Shared {
    /// Handles an authorized request.
    pub(super) async fn delegate(&self, caller: &Caller, delegation: Delegation) -> Result<Response, ApiError> {
        let author = author(caller).ok_or_else(|| {
            let because =
                "the user has no certificate, and an identity provider does not report that it disables a user";
            ApiError::new(Reason::Invalid, FAILED, because).hint("use a context from `quorate user add`")
        })?;
        let grant = Grant { delegation, author };
        if self.cluster.status().await?.simulated {
            return Err(ApiError::new(Reason::Invalid, FAILED, "a simulated cluster runs no programs"));
        }
        self.commit(FAILED, self.random.request_id(), |snapshot| plan(&grant, snapshot)).await?;
        Ok(Response::Done)
    }
}

/// Returns the caller as an author, if the cluster would learn that the caller has been revoked.
pub(super) fn author(caller: &Caller) -> Option<Author> {
    let credential = match caller {
        Caller::User(user) if user.impersonator.is_none() => user.credential.clone(),
        _ => Credential::Anonymous,
    };
    match credential {
        Credential::Local(name) => Some(Author::Local { name }),
        Credential::Administrator(name) => Some(Author::Administrator { name }),
        Credential::Registered { name, id } => Some(Author::Registered { name, id }),
        Credential::Anonymous | Credential::Token(_) | Credential::IdToken(_) | Credential::Recorded(_) => None,
    }
}

fn plan(grant: &Grant, snapshot: &Snapshot) -> Result<Txn, ApiError> {
    if grant.secret(snapshot).is_none() {
        let because = "another command has changed the source meanwhile";
        return Err(ApiError::new(Reason::Conflict, FAILED, because).hint("run the command again"));
    }
    let Delegation { namespace, source, .. } = &grant.delegation;
    let existing = Grant::find(snapshot, namespace, source)?;
    if existing.as_ref() == Some(grant) {
        return Ok(Txn::new());
    }
    let others = Grant::list(snapshot).flatten().filter(|(_, other)| other.delegation.namespace == *namespace);
    if existing.is_none() && others.count() >= MAX_PER_NAMESPACE {
        let because = format!("the namespace has reached the limit of {MAX_PER_NAMESPACE} sources");
        return Err(ApiError::new(Reason::TooLarge, FAILED, because).hint("remove one with `quorate follow remove`"));
    }
    Record::write(grant, snapshot, Txn::new())
        .map_err(|error| ApiError::new(Reason::Invalid, FAILED, format!("{}: {error}", grant.name())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{ObjectStore as _, access::tests::Fixture};

    fn put_secret(fixture: &Fixture, generation: i64) {
        let metadata = json!({"namespace": "shop", "name": "quorate-source-web", "uid": "a", "generation": generation});
        fixture.put(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}));
    }

    fn delegate(fixture: &Fixture, caller: &Caller, generation: i64) -> Result<Grant, Reason> {
        let delegation = Delegation { namespace: "shop".into(), source: "web".into(), uid: "a".into(), generation };
        let grant = Grant { delegation, author: author(caller).unwrap() };
        fixture.store.commit(&plan(&grant, &fixture.store.latest()).map_err(|error| error.reason)?);
        Ok(Grant::find(&fixture.store.latest(), "shop", "web").unwrap().unwrap())
    }

    #[tokio::test]
    async fn grant_covers_only_the_settings_that_its_author_has_seen() {
        let fixture = Fixture::new();
        let editor = fixture.caller_with_role("ann", "edit", Some("shop")).await;
        put_secret(&fixture, 1);
        let grant = delegate(&fixture, &editor, 1).unwrap();
        assert!(grant.secret(&fixture.store.latest()).is_some());

        put_secret(&fixture, 2);
        assert!(grant.secret(&fixture.store.latest()).is_none());
        assert_eq!(delegate(&fixture, &editor, 1), Err(Reason::Conflict));
    }

    #[tokio::test]
    async fn author_ends_with_a_revocation_even_if_the_name_returns() {
        let fixture = Fixture::new();
        let editor = fixture.caller_with_role("ann", "edit", Some("shop")).await;
        put_secret(&fixture, 1);
        let grant = delegate(&fixture, &editor, 1).unwrap();
        assert_eq!(fixture.api.access().authenticate_author(&grant).await.unwrap().user().username, "ann");

        fixture.revoke("ann").await.unwrap();
        fixture.add_user("ann", "edit", Some("shop")).await;
        let refusal = fixture.api.access().authenticate_author(&grant).await.unwrap_err();
        assert_eq!(refusal.reason, Reason::Unauthorized);
    }
}
