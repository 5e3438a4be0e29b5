//! Claim records: the revisions at which objects began to request their hosts, ports and addresses.
//!
//! Apart from MetalLB's, a record grants nothing. It only dates the requests of one Ingress, one Service
//! or the built-in Ingress controller, and every node derives the owners from those dates. Records are not
//! served, so no client can write one. `docs/decisions/0022-claim-records.md` gives the reasons.
//!
//! Invariant: a new claim dates from the revision that stores it, so the store's order decides between
//! concurrent claims.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{CLAIMRECORDS, INGRESSES},
    object::{Object, ObjectError},
    snapshot::{Claimable, Snapshot, Stored},
};
use quorate_proto::kv::{
    key::{Key, KeyError},
    txn::{Revision, Txn},
};
use serde_json::{Map, Value, json};
use thiserror::Error;

/// The name of the record with the ports of the built-in Ingress controller.
const INGRESS_CONTROLLER: &str = "ingress-controller";

/// The name of the record by which MetalLB has all `LoadBalancer` Services without a class.
const METALLB: &str = "metallb";

/// One object's request for a host, a port or an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The revision at which the request began. The earliest claim wins.
    pub since: Revision,
    /// Whether the claim is legacy: made under a release without records, which shared every host.
    pub is_legacy: bool,
    /// Whether the Ingress has added no path to the host since it made a legacy claim.
    pub has_legacy_routes: bool,
    /// Whether the owner of a legacy claim has ever listed its guests. Removing the list must not
    /// admit the other legacy claims again.
    pub has_listed_guests: bool,
}

/// The claims of one record, by the name of their [`Claimable`].
pub(crate) type Claims = BTreeMap<String, Claim>;

/// A failure to build a record.
#[derive(Debug, Error)]
pub enum RecordError {
    /// The claimant's name makes no valid key.
    #[error("failed to name the claim record: {0}")]
    Name(#[from] KeyError),
    /// The record is not a valid object.
    #[error("failed to build the claim record: {0}")]
    Object(#[from] ObjectError),
    /// The write does not apply to the snapshot from which it was planned.
    #[error("failed to preview the write of {0}")]
    Preview(Key),
}

impl Claim {
    /// A claim that no record has yet. It ranks behind all others.
    pub const UNRECORDED: Self =
        Self { since: Revision(u64::MAX), is_legacy: false, has_legacy_routes: false, has_listed_guests: false };

    fn from_entry(entry: &Value, record: &Stored) -> Self {
        Self {
            // The writer cannot know the revision of its own transaction, so it leaves the field out.
            since: entry["since"].as_u64().map_or(record.modified, Revision),
            is_legacy: entry["legacy"] == true,
            has_legacy_routes: entry["legacyRoutes"] == true,
            has_listed_guests: entry["listedGuests"] == true,
        }
    }

    fn to_entry(self) -> Value {
        let mut entry = Map::new();
        if self != Self::UNRECORDED {
            entry.insert("since".to_owned(), self.since.0.into());
        }
        let flags = [
            ("legacy", self.is_legacy),
            ("legacyRoutes", self.has_legacy_routes),
            ("listedGuests", self.has_listed_guests),
        ];
        for (name, is_set) in flags {
            if is_set {
                entry.insert(name.to_owned(), true.into());
            }
        }
        Value::Object(entry)
    }
}

/// Returns the claim of an object to something that it requests.
#[must_use]
pub fn claim_of(snapshot: &Snapshot, claimant: &Stored, item: Claimable<'_>) -> Claim {
    let Some(record) = record_of(snapshot, claimant) else {
        // No older release claimed the alias of a redirect, so its Ingress's age must not take it from its owner.
        let aliases = claimant.object.www_aliases();
        if item.host().is_some_and(|host| aliases.binary_search_by(|alias| alias.as_str().cmp(host)).is_ok()) {
            return Claim::UNRECORDED;
        }
        // An older release wrote the object, and ranked it by its age.
        return Claim { since: claimant.created, is_legacy: true, has_legacy_routes: true, has_listed_guests: false };
    };
    let name = item.to_string();
    let entry = record.object.at(&["spec", "claims", name.as_str()]);
    entry.map_or(Claim::UNRECORDED, |entry| Claim::from_entry(entry, record))
}

/// Returns the record of an Ingress or a Service. One that an earlier object of that name has left
/// behind does not count.
#[must_use]
pub fn record_of<'a>(snapshot: &'a Snapshot, claimant: &Stored) -> Option<&'a Stored> {
    let record: &Stored = snapshot.find(&CLAIMRECORDS, None, &record_name(&claimant.key))?;
    (record.object.text(&["spec", "claimant", "uid"]) == Some(claimant.object.uid())).then_some(record)
}

/// Returns whether the object that a record belongs to has been deleted.
#[must_use]
pub fn is_orphaned(snapshot: &Snapshot, record: &Object) -> bool {
    let Some(key) = record.text(&["spec", "claimant", "key"]) else {
        return false; // The records of the Ingress controller and MetalLB belong to no object.
    };
    let current_uid = Key::parse(key).ok().and_then(|key| snapshot.uid(&key));
    current_uid != record.text(&["spec", "claimant", "uid"])
}

/// Returns whether a key is that of a record with ports or addresses, which every node needs.
#[must_use]
pub fn is_port_record(key: &Key) -> bool {
    CLAIMRECORDS.matches_key(key) && key.name().split(':').next() != Some(&*INGRESSES.plural)
}

/// Returns the record of the built-in Ingress controller, which exists while it has an Ingress.
#[must_use]
pub fn ingress_controller_record(snapshot: &Snapshot) -> Option<&Stored> {
    let record: &Stored = snapshot.find(&CLAIMRECORDS, None, INGRESS_CONTROLLER)?;
    Some(record)
}

/// Returns the record that exists while MetalLB manages the `LoadBalancer` Services without a class.
/// Workers receive it, but not the objects from which the leader derives it.
#[must_use]
pub fn metallb_record(snapshot: &Snapshot) -> Option<&Stored> {
    let record: &Stored = snapshot.find(&CLAIMRECORDS, None, METALLB)?;
    Some(record)
}

/// Returns the transaction that writes the [`metallb_record`].
///
/// # Errors
/// Fails if the record cannot be built.
pub fn write_metallb_record(snapshot: &Snapshot) -> Result<Txn, RecordError> {
    write(Txn::new(), snapshot, METALLB, &json!({}), &Claims::new())
}

/// Returns the claims of the built-in Ingress controller.
pub(crate) fn ingress_controller_claims(snapshot: &Snapshot) -> Claims {
    let Some(record) = ingress_controller_record(snapshot) else { return Claims::new() };
    let entries = record.object.at(&["spec", "claims"]).and_then(Value::as_object).into_iter().flatten();
    entries.map(|(name, entry)| (name.clone(), Claim::from_entry(entry, record))).collect()
}

/// Adds the write of an object's record to a transaction.
pub(crate) fn write_record(
    txn: Txn,
    snapshot: &Snapshot,
    key: &Key,
    object: &Object,
    claims: &Claims,
) -> Result<Txn, RecordError> {
    let claimant = json!({"key": key.as_str(), "uid": object.uid()});
    write(txn, snapshot, &record_name(key), &claimant, claims)
}

/// Adds the write of the built-in Ingress controller's record to a transaction.
pub(crate) fn write_ingress_controller_record(
    txn: Txn,
    snapshot: &Snapshot,
    claims: &Claims,
) -> Result<Txn, RecordError> {
    write(txn, snapshot, INGRESS_CONTROLLER, &json!({}), claims)
}

fn write(txn: Txn, snapshot: &Snapshot, name: &str, claimant: &Value, claims: &Claims) -> Result<Txn, RecordError> {
    let key = CLAIMRECORDS.key(None, name)?;
    let entries: Map<String, Value> = claims.iter().map(|(name, claim)| (name.clone(), claim.to_entry())).collect();
    let record = Object::from_value(json!({
        "apiVersion": CLAIMRECORDS.api_version(),
        "kind": CLAIMRECORDS.kind,
        "metadata": {"name": name},
        "spec": {"claimant": claimant, "claims": entries},
    }))?;
    let seen = snapshot.get(&key).map(|present| present.modified);
    Ok(txn.expect(key.clone(), seen).put(key, record.to_document()))
}

fn record_name(claimant: &Key) -> String {
    format!("{}:{}:{}", claimant.resource(), claimant.namespace().unwrap_or_default(), claimant.name())
}
