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
    kv::{key::Key, lease::LeaseId, txn::Command},
    rpc::kv::{KvRequest, KvRequestError, Subject, range_namespace},
};

use crate::{
    authorization::rbac,
    backend::{Attributes, GROUP, StoreUsage, UserInfo},
    handlers::Shared,
};

/// Maximum usage of the store up to which a user who has the keys of single namespaces can store a value or get a
/// lease. The rest stays free for the cluster's objects and leases.
/// Manual: limits/kv; value: {bytes:bytes} of files, and {leases} leases
const TENANT_LIMIT: StoreUsage = StoreUsage { bytes: 2 << 30, leases: 50_000 };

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
        match request {
            KvRequest::Execute(_) => check_room(request, self.store.usage()?),
            _ => Ok(()),
        }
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

/// Refuses a request that would add to a store in which [`TENANT_LIMIT`] is reached.
fn check_room(request: &KvRequest, usage: StoreUsage) -> Result<(), ApiError> {
    let is_grant = matches!(request, KvRequest::Execute(Command::Grant { .. }));
    let limit = if is_grant && usage.leases >= TENANT_LIMIT.leases {
        format!("{} leases", TENANT_LIMIT.leases)
    } else if usage.bytes >= TENANT_LIMIT.bytes && request.stores_value() {
        format!("{} GiB", TENANT_LIMIT.bytes >> 30)
    } else {
        return Ok(());
    };
    let because = format!("the store has reached {limit}, which is the limit for users of single namespaces");
    let hint = "delete keys and revoke leases, or ask an administrator for a ClusterRoleBinding";
    Err(ApiError::new(Reason::Forbidden, "the write was rejected", because).hint(hint))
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

#[cfg(test)]
mod tests {
    use quorate_proto::{
        ids::RequestId,
        kv::txn::{Document, Txn},
    };

    use super::*;

    #[test]
    fn full_store_refuses_only_what_would_add_to_it() {
        let (key, request) = (Key::parse("/kv/b/shop/a").unwrap(), RequestId(1));
        let commands = [
            Command::Apply { request, txn: Txn::new().put(key.clone(), Document("x".into())) },
            Command::Apply { request, txn: Txn::new().delete(key) },
            Command::Grant { request, lease: LeaseId::new(4).unwrap(), ttl_seconds: 9 },
        ];
        let accepted = |usage| commands.clone().map(|command| check_room(&KvRequest::Execute(command), usage).is_ok());
        assert_eq!(accepted(StoreUsage::default()), [true, true, true]);
        assert_eq!(accepted(StoreUsage { leases: 0, ..TENANT_LIMIT }), [false, true, true]);
        assert_eq!(accepted(StoreUsage { bytes: 0, ..TENANT_LIMIT }), [true, true, false]);
    }
}
