//! A change that comes again is not refused for what its first try did.
//!
//! Whoever has something deleted and hears no answer asks again, and by then it is gone. The state does not tell who did that. The store
//! does, which keeps what became of a request.
//!
//! Invariant: nothing is changed here. Of a request that was never proposed, the store notes that it did nothing.

use quorate_objects::{
    kinds::{Kind, NODES},
    object::Object,
};
use quorate_proto::{
    error::Refusal,
    ids::RequestId,
    kv::{
        key::Key,
        query::Read,
        txn::{Outcome, Revision, Txn},
    },
    rpc::{
        Answer, ChangeKind, Reference, Request,
        image::{ImageAnswer, ImageRequest},
    },
};

use crate::{
    backend::Desired,
    handlers::{TRIES, changed},
};

/// A change of something that must be there, and may be gone when it is done.
pub(crate) struct Change {
    request: RequestId,
    what: What,
}

enum What {
    Object(ChangeKind, Reference),
    Token,
    Image,
}

impl Change {
    /// The change that a request asks for, if it is one of these.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let (request, what) = match request {
            Request::Delete { request, object, .. } | Request::Evict { request, object, dry_run: false, .. } => {
                (request, What::Object(ChangeKind::Deleted, object.clone()))
            }
            Request::Patch { request, object, dry_run: false, .. } | Request::Scale { request, object, .. } => {
                (request, What::Object(ChangeKind::Configured, object.clone()))
            }
            Request::Leave { request, node } => {
                let node = Reference { kind: NODES.qualified(), namespace: None, name: node.clone() };
                (request, What::Object(ChangeKind::Configured, node))
            }
            Request::RevokeToken { request, .. } => (request, What::Token),
            Request::Image(ImageRequest::Remove { request, .. }) => (request, What::Image),
            _ => return None,
        };
        Some(Self { request: *request, what })
    }

    /// What an earlier try was answered, if one was done and what it was about can still be read.
    ///
    /// # Errors
    /// As [`Desired::propose`].
    pub(crate) async fn answer(&self, desired: &dyn Desired) -> Result<Option<Answer>, Refusal> {
        let Some(revision) = self.done(desired).await? else { return Ok(None) };
        let (change, Reference { kind, namespace, name }) = match &self.what {
            What::Object(change, reference) => (*change, reference),
            What::Token => return Ok(Some(Answer::Done)),
            What::Image => return Ok(Some(Answer::Image(ImageAnswer::Done))),
        };
        desired.snapshot(Read::AtLeast(revision)).await?;
        let key = Kind::named(kind).and_then(|kind| kind.key(namespace.as_deref(), name).ok());
        let held = |at: u64| key.as_ref().and_then(|key| desired.at(key, Revision(at)).ok().flatten());
        // What was deleted is answered as it last was.
        let left = held(revision.0).or_else(|| held(revision.0.saturating_sub(1)));
        let object = left.and_then(|left| Object::from_document(&left.document).ok());
        Ok(object.map(|object| changed(change, object, Some(revision), Vec::new())))
    }

    /// The revision at which an earlier try was done.
    async fn done(&self, desired: &dyn Desired) -> Result<Option<Revision>, Refusal> {
        // There is never anything under this key: a transaction that expects something there does nothing.
        let Ok(nothing) = Key::new("", "requests", None, "none") else { return Ok(None) };
        for attempt in 0..=TRIES {
            let id = RequestId(self.request.0.wrapping_add(attempt));
            match desired.propose(id, Txn::new().expect(nothing.clone(), Some(Revision(0)))).await? {
                Outcome::Applied(revision) => return Ok(Some(revision)),
                Outcome::Stale(key) if key == nothing => return Ok(None),
                // It was decided anew then, under the next id.
                Outcome::Stale(_) => {}
            }
        }
        Ok(None)
    }
}
