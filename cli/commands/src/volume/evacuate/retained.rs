//! Temporary claims for retained volumes, because only a claim can move.
//!
//! The volume is reserved for a claim in `kube-system`, bound to it, moved, and given its earlier `claimRef`
//! back. Each step follows from the stored objects, so a repeated command continues an interrupted one.
//!
//! Invariant: from the first step to the last, the volume's `claimRef` names the temporary claim, so no other
//! claim can bind it. That claim is deleted only while the reclaim policy is `Retain`.

use std::time::Duration;

use quorate_client::{
    error::CliError,
    follower::{FollowError, Follower, Step},
    session::{Filter, Session},
};
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Propagation, Reference},
};
use quorate_storage::{
    persistent_volume,
    volume_backup::{EVERY, NEVER},
};
use serde_json::{Value, json};
use tokio::time::Instant;

/// The namespace of the temporary claims. It always exists, and no tenant can mount a claim in it.
const NAMESPACE: &str = "kube-system";

/// The annotation of a volume with the node that its temporary claim takes it from.
const EVACUATED_NODE: &str = "quorate.dev/evacuated-node";

/// The annotation of such a volume with its earlier `claimRef` as JSON, which is `null` if it was available.
const EARLIER_CLAIM: &str = "quorate.dev/earlier-claim";

/// Interval between two steps.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The next thing to do for one volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Reserve,
    CreateClaim,
    /// Its temporary claim is ready for the move.
    Move,
    DeleteClaim,
    Restore,
    /// It needs no temporary claim.
    Nothing,
    /// The deletion of a claim would delete its data.
    Refuse,
    /// A controller must act first. Holds the present state.
    Wait(&'static str),
}

/// Lists the volumes on a node that have no claim of their own, and those that have just moved from it. Warns and
/// returns `None` if the user may not list volumes, which neither command otherwise needs.
pub(crate) async fn list(session: &mut Session<'_>, node: &str) -> Result<Option<Vec<Object>>, CliError> {
    let mut volumes = match session.list(&PERSISTENTVOLUMES, &Filter::default()).await {
        Err(error) if error.reason == Reason::Forbidden => {
            session.warn(&[format!("retained volumes, if any, stay on node/{node}: {}", error.because)])?;
            return Ok(None);
        }
        listed => listed?,
    };
    volumes.retain(|volume| {
        if has_temporary_claim(volume) {
            is_on(volume, node) || volume.annotation(EVACUATED_NODE) == Some(node)
        } else {
            is_on(volume, node) && is_unclaimed(volume)
        }
    });
    Ok(Some(volumes))
}

/// Binds the volumes that are on the node to temporary claims, and releases those that have moved. Returns
/// whether any has such a claim afterwards.
pub(super) async fn reconcile(
    session: &Session<'_>,
    volumes: &[Object],
    node: &str,
    deadline: Option<Instant>,
) -> Result<bool, CliError> {
    let mut has_claims = false;
    for volume in volumes {
        let name = volume.name();
        let poll = async || -> Result<_, CliError> {
            match Box::pin(advance(session, name, node)).await {
                // The volume has changed since it was read, or a concurrent command has created the claim.
                Err(error) if matches!(error.reason, Reason::Conflict | Reason::AlreadyExists) => {
                    Ok(Step::Unknown(error))
                }
                advanced => Ok(advanced?),
            }
        };
        let follower = Follower { interval: |_| POLL_INTERVAL, ..Follower::until(deadline) };
        has_claims |= follower.follow(poll).await.map_err(|error| match error {
            FollowError::TimedOut(because) => {
                let error = ApiError::new(Reason::Timeout, format!("timed out waiting for pv/{name}"), because);
                error.hint("run the command again to continue").into()
            }
            error => error.into_error(&format!("pv/{name}")),
        })?;
    }
    Ok(has_claims)
}

/// Takes one step. Its result at the end is whether the volume has a temporary claim.
async fn advance(session: &Session<'_>, name: &str, node: &str) -> Result<Step<bool>, ApiError> {
    let what = format!("failed to move pv/{name}");
    let Some(volume) = session.find(&PERSISTENTVOLUMES, name).await? else { return Ok(Step::Done(false)) };
    // The claim is read second, so that its absence proves a deletion.
    let reference = volume.as_volume().claim_ref();
    let claim = match reference.namespace().zip(reference.name()) {
        Some((namespace, name)) => session.find_by_reference(claim_reference(namespace, name)).await?,
        None => None,
    };
    match next_action(&volume, claim.as_ref(), node) {
        Action::Move => return Ok(Step::Done(true)),
        Action::Nothing => return Ok(Step::Done(false)),
        Action::Wait(state) => return Ok(Step::Pending(state.to_owned())),
        Action::Refuse => {
            let because = "it has no claim of its own, and its reclaim policy is not Retain";
            let hint = "set its `persistentVolumeReclaimPolicy` to Retain, and run the command again";
            return Err(ApiError::new(Reason::Invalid, what, because).hint(hint));
        }
        Action::Reserve => session.replace(&reserved(&volume, node)).await?,
        Action::CreateClaim => {
            session.create(&temporary_claim(&volume)).await?;
        }
        Action::DeleteClaim => {
            let object = claim_reference(NAMESPACE, &claim_name(&volume));
            session.delete(object, None, Propagation::Background).await?;
        }
        Action::Restore => {
            let restored = restored(&volume).map_err(|error| {
                ApiError::new(Reason::Invalid, what, format!("its annotation `{EARLIER_CLAIM}` is invalid: {error}"))
            })?;
            session.replace(&restored).await?;
        }
    }
    Ok(Step::Pending("its temporary claim is being created or deleted".to_owned()))
}

/// Decides for a volume and the claim that its `claimRef` names.
fn next_action(volume: &Object, claim: Option<&Object>, node: &str) -> Action {
    let is_bound = claim.is_some_and(|claim| persistent_volume::is_bound_to(volume, claim));
    let is_temporary = has_temporary_claim(volume);
    // The phase lags behind a binding.
    let must_move = is_on(volume, node) && is_unclaimed(volume) && !is_bound;
    if !is_temporary && !must_move {
        return Action::Nothing;
    }
    if volume.as_volume().reclaim_policy() != Some("Retain") {
        return Action::Refuse;
    }
    if !is_temporary {
        return Action::Reserve;
    }
    if claim.is_some_and(Object::is_terminating) {
        return Action::Wait("its temporary claim is being deleted");
    }
    if !is_bound && volume.as_storage().phase() == Some("Bound") {
        return Action::Wait("it has not been released from its temporary claim");
    }
    // The claim of another node's evacuation is replaced, so that a repetition of this one finds the volume.
    let needs_claim = is_on(volume, node) && volume.annotation(EVACUATED_NODE) == Some(node);
    let names_deleted_claim = !is_bound && volume.as_volume().claim_ref().uid().is_some();
    match claim {
        Some(_) if !needs_claim => Action::DeleteClaim,
        None if !needs_claim => Action::Restore,
        _ if names_deleted_claim => Action::Reserve,
        None => Action::CreateClaim,
        Some(claim) if is_bound && claim.as_storage().phase() == Some("Bound") => Action::Move,
        Some(_) => Action::Wait("its temporary claim is not bound"),
    }
}

/// Returns whether a node has a volume that is neither deleted nor lost.
fn is_on(volume: &Object, node: &str) -> bool {
    let has_data = !volume.is_terminating() && volume.as_storage().phase() != Some("Failed");
    has_data && persistent_volume::is_provisioned(volume) && persistent_volume::node_name(volume) == Some(node)
}

fn is_unclaimed(volume: &Object) -> bool {
    matches!(volume.as_storage().phase(), Some("Released" | "Available"))
}

/// Returns whether a volume's `claimRef` names its temporary claim. The annotations alone may be outdated.
pub(crate) fn has_temporary_claim(volume: &Object) -> bool {
    let reference = volume.as_volume().claim_ref();
    reference.namespace() == Some(NAMESPACE) && reference.name() == Some(claim_name(volume).as_str())
}

fn claim_name(volume: &Object) -> String {
    format!("retained-{}", volume.name())
}

fn claim_reference(namespace: &str, name: &str) -> Reference {
    let kind = PERSISTENTVOLUMECLAIMS.request_name();
    Reference { kind, namespace: Some(namespace.to_owned()), name: name.to_owned() }
}

/// Returns the volume with a `claimRef` that has no UID, which reserves it for the claim of that name.
fn reserved(volume: &Object, node: &str) -> Object {
    let mut next = volume.clone();
    if !has_temporary_claim(volume) {
        let earlier = volume.as_volume().claim_ref_json().unwrap_or(&Value::Null);
        next.set(&["metadata", "annotations", EARLIER_CLAIM], earlier.to_string());
    }
    next.set(&["metadata", "annotations", EVACUATED_NODE], node);
    next.set_claim_ref(json!({"namespace": NAMESPACE, "name": claim_name(volume)}));
    next
}

/// Returns the volume as it was before [`reserved`].
fn restored(volume: &Object) -> Result<Object, serde_json::Error> {
    // A missing annotation is an error too, because a volume without a `claimRef` is open to every claim.
    let earlier: Value = serde_json::from_str(volume.annotation(EARLIER_CLAIM).unwrap_or_default())?;
    let mut next = volume.clone();
    if earlier.is_null() {
        next.unset(&["spec", "claimRef"]);
    } else {
        next.set_claim_ref(earlier);
    }
    for annotation in [EARLIER_CLAIM, EVACUATED_NODE] {
        next.unset(&["metadata", "annotations", annotation]);
    }
    Ok(next)
}

fn temporary_claim(volume: &Object) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        // A schedule would put a tenant's data into the repository of this namespace.
        "metadata": {"name": claim_name(volume), "namespace": NAMESPACE, "annotations": {EVERY: NEVER}},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": volume.as_volume().capacity()},
            "storageClassName": volume.as_storage().class_name(),
            "volumeName": volume.name(),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(volume: &mut Object, node: &str) {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node, "uid": node}});
        persistent_volume::assign(volume, &Object::from_value(node).unwrap());
    }

    /// Returns a volume on `n1` that is released from the claim `shop/data`, or else available.
    fn retained(is_released: bool) -> Object {
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v"},
            "spec": {"capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Retain"}});
        let mut volume = Object::from_value(volume).unwrap();
        if is_released {
            volume.set_claim_ref(json!({"namespace": "shop", "name": "data", "uid": "old"}));
        }
        place(&mut volume, "n1");
        settle(&mut volume, None);
        volume
    }

    /// Binds and sets the phases, as the controllers do.
    fn settle(volume: &mut Object, claim: Option<&mut Object>) {
        let mut phase = if volume.as_volume().claim_ref().uid().is_some() { "Released" } else { "Available" };
        if let Some(claim) = claim {
            volume.set(&["spec", "claimRef", "uid"], claim.uid());
            claim.set(&["status", "phase"], "Bound");
            phase = "Bound";
        }
        volume.set(&["status", "phase"], phase);
    }

    /// Evacuates `node` to `n3`, and returns the actions.
    fn evacuate(volume: &mut Object, mut claim: Option<Object>, node: &str) -> Vec<Action> {
        let mut actions = Vec::new();
        loop {
            let action = next_action(volume, claim.as_ref(), node);
            match action {
                Action::Reserve => *volume = reserved(volume, node),
                Action::CreateClaim => claim = Some(claim_of(volume)),
                Action::Move => place(volume, "n3"),
                Action::DeleteClaim => claim = None,
                Action::Restore => *volume = restored(volume).unwrap(),
                Action::Nothing | Action::Refuse | Action::Wait(_) => return actions,
            }
            assert!(action == Action::Restore || has_temporary_claim(volume), "{action:?}");
            settle(volume, claim.as_mut());
            actions.push(action);
            assert!(actions.len() < 10, "{actions:?}");
        }
    }

    fn claim_of(volume: &Object) -> Object {
        let mut claim = Object::from_value(temporary_claim(volume)).unwrap();
        claim.set(&["metadata", "uid"], "temporary");
        claim
    }

    /// Returns a released volume of `n1` as an interrupted command leaves it, and its temporary claim.
    fn interrupted() -> (Object, Object) {
        let mut volume = reserved(&retained(true), "n1");
        let mut claim = claim_of(&volume);
        settle(&mut volume, Some(&mut claim));
        (volume, claim)
    }

    fn moved(is_released: bool) -> Object {
        let mut volume = retained(is_released);
        place(&mut volume, "n3");
        volume
    }

    #[test]
    fn volume_moves_and_is_otherwise_as_before() {
        for is_released in [true, false] {
            let mut volume = retained(is_released);
            let expected = [Action::Reserve, Action::CreateClaim, Action::Move, Action::DeleteClaim, Action::Restore];
            assert_eq!(evacuate(&mut volume, None, "n1"), expected);
            assert_eq!(volume.into_value(), moved(is_released).into_value());
        }
    }

    #[test]
    fn deleted_temporary_claim_is_created_again() {
        let (mut volume, _) = interrupted();
        assert!(matches!(next_action(&volume, None, "n1"), Action::Wait(_)));
        settle(&mut volume, None);
        assert_eq!(evacuate(&mut volume, None, "n1").len(), 5);
        assert_eq!(volume.into_value(), moved(true).into_value());
    }

    #[test]
    fn evacuation_of_the_next_node_takes_over_an_interrupted_one() {
        let (mut volume, claim) = interrupted();
        place(&mut volume, "n2");
        assert_eq!(evacuate(&mut volume, Some(claim), "n2").len(), 7);
        assert_eq!(volume.into_value(), moved(true).into_value());
    }

    #[test]
    fn temporary_claim_is_neither_created_nor_deleted_without_retain() {
        let (mut bound, claim) = interrupted();
        place(&mut bound, "n2");
        for (mut volume, claim) in [(retained(false), None), (bound, Some(claim))] {
            volume.set(&["spec", "persistentVolumeReclaimPolicy"], "Delete");
            assert_eq!(next_action(&volume, claim.as_ref(), "n1"), Action::Refuse);
        }
    }

    #[test]
    fn volume_that_a_claim_has_just_bound_is_left_to_it() {
        let claim = |uid: &str| {
            let metadata = json!({"namespace": "shop", "name": "data", "uid": uid});
            Object::from_value(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}))
        };
        assert_eq!(next_action(&retained(true), Some(&claim("old").unwrap()), "n1"), Action::Nothing);
        assert_eq!(next_action(&retained(true), Some(&claim("successor").unwrap()), "n1"), Action::Reserve);
    }
}
