//! The backups and clones for which the deletion of a claim waits.
//!
//! Invariant: a claim stays while a clone that is not being deleted lacks its data, also if the copy has failed or
//! cannot start. The claim has the only copy until then.

use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object, snapshot::Snapshot};

use super::{
    Operation,
    create::{ClaimData, CreateError, Hold, claim_data},
};
use crate::persistent_volume::clone_source;

/// Returns what must happen before a terminating claim is deleted, as a clause that follows "when" or "until".
#[must_use]
pub fn pending_reader(snapshot: &Snapshot, claim: &Object) -> Option<String> {
    let has_or_awaits_data = match claim_data(snapshot, claim) {
        // An unreadable record does not show that the data is lost.
        Ok(ClaimData::Present { .. }) | Err(CreateError::Record(_)) => true,
        // An unfinished clone ties its own clones to the claim that has the data.
        Ok(ClaimData::Unfilled(_) | ClaimData::Unbound(_)) => awaited_source(claim).is_some(),
        Ok(ClaimData::Lost(_)) | Err(_) => false,
    };
    if !has_or_awaits_data {
        return None;
    }
    if let Some((_, operation)) = Operation::readable(snapshot).find(|(_, operation)| operation.will_read(claim.uid()))
    {
        return Some(format!("operation {} has read it", operation.id));
    }
    let clone = waiting_clone(snapshot, claim)?;
    Some(format!("its clone {} has the data, or is deleted", clone.name()))
}

/// Returns a claim that waits for the data of `source`, directly or through clones that are being deleted.
fn waiting_clone<'a>(snapshot: &'a Snapshot, source: &'a Object) -> Option<&'a Object> {
    let claims = snapshot.list_in(&PERSISTENTVOLUMECLAIMS, source.namespace()?);
    // Each claim is taken out once, so claims that name each other end the search too.
    let mut unvisited: Vec<&Object> = claims.map(|stored| &stored.object).collect();
    let mut sources = vec![source.name()];
    while let Some(name) = sources.pop() {
        for clone in unvisited.extract_if(.., |claim| awaited_source(claim) == Some(name)) {
            if !clone.is_terminating() {
                return Some(clone);
            }
            sources.push(clone.name());
        }
    }
    None
}

/// Returns the name of the claim whose data a clone has yet to get.
fn awaited_source(claim: &Object) -> Option<&str> {
    let is_waiting = match Hold::of(claim) {
        Some(hold) => hold == Hold::Uncloned,
        // Its operation has not been created, perhaps because its class is misspelt.
        None => claim.as_claim().bound_volume().is_none(),
    };
    clone_source(claim).filter(|_| is_waiting)
}
