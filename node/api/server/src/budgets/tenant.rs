//! Tenants: the groups of identities between which budgets are shared.
//!
//! Invariant: the editor of a namespace cannot create a tenant. Its service accounts and their tokens are
//! one tenant, and impersonation does not change the tenant.

use std::{fmt, sync::Arc};

use quorate_objects::identity::parse_service_account_user;
use quorate_proto::ids::NodeId;

use crate::backend::{Caller, User, UserInfo};

/// The identities whose use of a budget counts together. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenant {
    /// A member of `system:masters`.
    Administrator(Arc<str>),
    /// A node of this cluster.
    Node(NodeId),
    /// Any other user.
    User(Arc<str>),
    /// All service accounts of a namespace.
    Namespace(Arc<str>),
    /// The holders of a tenant's revoked credentials, who must not use the share of its valid ones.
    Revoked(Arc<Tenant>),
}

impl Tenant {
    /// Returns the tenant of an authenticated identity, which is not an impersonated one.
    #[must_use]
    pub fn from_identity(user: &UserInfo) -> Self {
        if user.is_administrator() {
            return Self::Administrator(user.username.as_str().into());
        }
        let tenant = match parse_service_account_user(&user.username) {
            Some((namespace, _)) => Self::Namespace(namespace.into()),
            None => Self::User(user.username.as_str().into()),
        };
        // Authentication adds a group to every identity that it accepts.
        if user.groups.is_empty() { Self::Revoked(Arc::new(tenant)) } else { tenant }
    }

    /// Returns the tenant that a caller's requests count for.
    #[must_use]
    pub fn from_caller(caller: &Caller) -> Self {
        match caller {
            Caller::User(user) => Self::from_user(user),
            Caller::Node { id, .. } => Self::Node(*id),
        }
    }

    pub(crate) fn from_user(user: &User) -> Self {
        Self::from_identity(user.impersonator.as_ref().unwrap_or(&user.info))
    }

    /// Returns whether the tenant may use the reserves.
    #[must_use]
    pub const fn is_privileged(&self) -> bool {
        matches!(self, Self::Administrator(_) | Self::Node(_))
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator(name) => write!(formatter, "administrator `{name}`"),
            Self::Node(id) => write!(formatter, "node {id}"),
            Self::User(name) => write!(formatter, "user `{name}`"),
            Self::Namespace(name) => write!(formatter, "namespace `{name}`"),
            Self::Revoked(tenant) => write!(formatter, "a revoked credential of {tenant}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Credential;

    fn identity(name: &str) -> UserInfo {
        UserInfo::new(name, ["dev"])
    }

    #[test]
    fn service_accounts_of_a_namespace_are_one_tenant() {
        let revoked = UserInfo { groups: Vec::new(), ..identity("system:serviceaccount:shop:web") };
        for (user, expected, is_privileged) in [
            (identity("system:serviceaccount:shop:web"), "namespace `shop`", false),
            (identity("system:serviceaccount:shop:db"), "namespace `shop`", false),
            (identity("shop"), "user `shop`", false),
            (UserInfo::administrator("root"), "administrator `root`", true),
            (revoked, "a revoked credential of namespace `shop`", false),
        ] {
            let tenant = Tenant::from_identity(&user);
            assert_eq!((tenant.to_string().as_str(), tenant.is_privileged()), (expected, is_privileged));
        }
    }

    #[test]
    fn impersonator_counts_as_itself() {
        let mut user = User::new(UserInfo::administrator("root"), Credential::Anonymous, None);
        user.impersonator = Some(Arc::new(identity("ada")));
        assert_eq!(Tenant::from_user(&user), Tenant::User("ada".into()));
    }
}
