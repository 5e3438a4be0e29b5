//! Authorization of key-value requests by namespace.
//!
//! A request needs its permission in the namespace of every key and range that it names. Keys without
//! a namespace, and ranges that leave one, need it in the whole cluster. A lease belongs to the
//! namespaces of its attached keys. Until it has any, only its random ID protects it.
//!
//! Invariant: a user is shown no lease that has a key which that user may not read.

use std::collections::BTreeSet;

use quorate_objects::{kinds::ROLEBINDINGS, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{key::Key, lease::LeaseId},
    rpc::kv::{KvRequest, KvRequestError, Subject, range_namespace},
};

use crate::{
    access::request_attributes::GROUP,
    authorization::rbac,
    backend::{Attributes, UserInfo},
    handlers::Shared,
};

impl Shared {
    /// Checks that `user` has `permission` for every subject of a request.
    pub(in crate::handlers) async fn authorize_keys(
        &self,
        user: &UserInfo,
        permission: &Attributes,
        request: &KvRequest,
    ) -> Result<(), ApiError> {
        if rbac::is_allowed(user, permission, &self.access.snapshot()) {
            return Ok(());
        }
        let invalid =
            |error: KvRequestError| ApiError::new(Reason::Invalid, "the request was rejected", error.to_string());
        let (mut namespaces, mut leases) = (BTreeSet::new(), BTreeSet::new());
        for subject in request.subjects().map_err(invalid)? {
            match subject {
                Subject::Key(key) => namespaces.insert(key.namespace()),
                Subject::Range(range) => namespaces.insert(range_namespace(range)),
                Subject::Lease(lease) => leases.insert(lease),
            };
        }
        if namespaces.is_empty() {
            self.access.decide(|snapshot| check_anywhere(user, permission, snapshot)).await?;
        }
        self.access.decide(|snapshot| check_in(&namespaces, user, permission, snapshot)).await?;
        for lease in leases {
            let Some(lease) = self.store.lease(lease).await? else { continue };
            let namespaces = lease.keys.iter().map(Key::namespace).collect();
            self.access.decide(|snapshot| check_in(&namespaces, user, permission, snapshot)).await?;
        }
        Ok(())
    }

    /// Lists the leases that `user` may see.
    pub(in crate::handlers) async fn visible_leases(&self, user: &UserInfo) -> Result<Vec<LeaseId>, ApiError> {
        let leases = self.store.leases().await?;
        let (permission, snapshot) = (Attributes::new("get", GROUP, "keys"), self.access.snapshot());
        if rbac::is_allowed(user, &permission, &snapshot) {
            return Ok(leases);
        }
        let mut visible = Vec::new();
        for lease in leases {
            let keys = self.store.attached_keys(lease)?;
            let namespaces = keys.iter().map(Key::namespace).collect();
            if !keys.is_empty() && check_in(&namespaces, user, &permission, &snapshot).is_ok() {
                visible.push(lease);
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(visible)
    }
}

/// Checks a permission in each namespace. `None` stands for the whole cluster.
fn check_in(
    namespaces: &BTreeSet<Option<&str>>,
    user: &UserInfo,
    permission: &Attributes,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    namespaces
        .iter()
        .try_for_each(|namespace| rbac::check(user, &permission.clone().on(namespace.unwrap_or(""), ""), snapshot))
}

/// Checks that a user has a permission in the whole cluster or in at least one namespace.
fn check_anywhere(user: &UserInfo, permission: &Attributes, snapshot: &Snapshot) -> Result<(), ApiError> {
    let bindings = snapshot.list(&ROLEBINDINGS).filter(|binding| rbac::binds(&binding.object, user));
    let mut namespaces = bindings.filter_map(|binding| binding.object.namespace());
    if namespaces.any(|namespace| rbac::is_allowed(user, &permission.clone().on(namespace, ""), snapshot)) {
        return Ok(());
    }
    rbac::check(user, permission, snapshot)
}
