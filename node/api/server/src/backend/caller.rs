//! The identity of a request's sender.
//!
//! Invariant: outside this crate, a user [`Caller`] can be obtained only by authentication or for
//! the local socket, and cannot be marked as authorized.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use quorate_objects::{
    compose::project::{Identity, OperationRun},
    identity::{AUTHENTICATED, MASTERS, token::Claims},
    source::Author,
};
use quorate_proto::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::IdToken;

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// A person or a program.
    User(Arc<User>),
    /// A node of this cluster.
    Node {
        /// The node ID from the certificate.
        id: NodeId,
        /// The node name, if known. Used only in messages, because authorization uses the ID.
        name: Option<String>,
    },
}

/// An authenticated user and the context of one of the user's requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The identity that the request acts as.
    pub(crate) info: Arc<UserInfo>,
    /// The credential that the client presented.
    pub(crate) credential: Credential,
    /// The authenticated identity, if `info` is impersonated.
    pub(crate) impersonator: Option<Arc<UserInfo>>,
    /// The client's address.
    pub(crate) source: Option<IpAddr>,
    /// The request as the user made it, once it is authorized. The reads and writes that implement
    /// it are not authorized again.
    pub(crate) authorized: Option<Attributes>,
    /// The name of the created object, which a create request does not have in its path.
    pub(crate) created: OnceLock<String>,
    /// The operation on a Compose project that makes the request for the user.
    pub(crate) operation: Option<Arc<OperationRun>>,
}

/// A user's name and groups. Serializes as the `UserInfo` of `authentication.k8s.io/v1`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserInfo {
    /// The name that RBAC subjects refer to.
    pub username: String,
    /// Distinguishes users that had the same name at different times.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The user's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Additional facts, such as the pod that a token is bound to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

/// A proof of identity whose signature has been verified. It may have been revoked.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    /// No credential.
    Anonymous,
    /// Access to the node's Unix socket, which cannot be revoked.
    Local(String),
    /// An administrator's certificate. It is valid while no User object has its name.
    Administrator(String),
    /// A registered user's certificate. It is valid while the User object has its ID.
    Registered {
        /// The user name.
        name: String,
        /// The credential ID in the certificate.
        id: String,
    },
    /// A service account token.
    Token(Arc<Claims>),
    /// An ID token of the cluster's identity provider.
    IdToken(Arc<IdToken>),
    /// The identity that a token had proved when its user asked for an operation on a Compose project.
    Recorded(Arc<Identity>),
}

impl From<Author> for Credential {
    fn from(author: Author) -> Self {
        match author {
            Author::Local { name } => Self::Local(name),
            Author::Administrator { name } => Self::Administrator(name),
            Author::Registered { name, id } => Self::Registered { name, id },
        }
    }
}

/// The API group of Quorate's own resources.
pub(crate) const GROUP: &str = "quorate.dev";

/// The attributes of a request that authorization decides on. Unused attributes are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Attributes {
    /// The API verb, or the lowercase HTTP method of a non-resource request.
    pub verb: String,
    /// The API group.
    pub group: String,
    /// The plural resource name.
    pub resource: String,
    /// The subresource.
    pub subresource: String,
    /// The namespace. Empty for cluster scope and for all namespaces.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The URL path of a non-resource request.
    #[serde(skip)]
    pub path: Option<String>,
}

impl Caller {
    /// Returns an administrator who is connected to the node's Unix socket.
    #[must_use]
    pub fn local(name: &str) -> Self {
        User::new(UserInfo::administrator(name), Credential::Local(name.to_owned()), None).into()
    }

    /// Returns a caller without credentials or permissions.
    pub(crate) fn anonymous() -> Self {
        User::new(UserInfo::default(), Credential::Anonymous, None).into()
    }

    /// Returns the identity that the request acts as.
    #[must_use]
    pub fn user(&self) -> Arc<UserInfo> {
        match self {
            Self::User(user) => Arc::clone(&user.info),
            Self::Node { id, name } => {
                let name = name.clone().unwrap_or_else(|| id.to_string());
                Arc::new(UserInfo::new(format!("system:node:{name}"), ["system:nodes"]))
            }
        }
    }

    /// Returns the same caller for a further request, which must be authorized on its own.
    pub(crate) fn unauthorized(&self) -> Self {
        match self {
            Self::User(user) => User { authorized: None, created: OnceLock::new(), ..User::clone(user) }.into(),
            Self::Node { .. } => self.clone(),
        }
    }

    /// Returns the operation on a Compose project that makes the request.
    pub(crate) fn operation(&self) -> Option<&OperationRun> {
        match self {
            Self::User(user) => user.operation.as_deref(),
            Self::Node { .. } => None,
        }
    }

    /// Returns the attributes with which a user's request was authorized.
    pub(crate) fn authorized(&self) -> Option<&Attributes> {
        match self {
            Self::User(user) => user.authorized.as_ref(),
            Self::Node { .. } => None,
        }
    }
}

impl From<User> for Caller {
    fn from(user: User) -> Self {
        Self::User(Arc::new(user))
    }
}

impl User {
    pub(crate) fn new(info: UserInfo, credential: Credential, source: Option<IpAddr>) -> Self {
        Self {
            info: Arc::new(info),
            credential,
            impersonator: None,
            source,
            authorized: None,
            created: OnceLock::new(),
            operation: None,
        }
    }
}

impl UserInfo {
    /// Creates a user in `groups` and in `system:authenticated`.
    pub fn new(username: impl Into<String>, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let groups = groups.into_iter().map(Into::into).chain([AUTHENTICATED.to_owned()]).collect();
        Self { username: username.into(), groups, ..Self::default() }
    }

    pub(crate) fn administrator(name: &str) -> Self {
        Self::new(name, [MASTERS])
    }

    /// Returns whether the user is in `system:masters`, which bypasses RBAC.
    #[must_use]
    pub fn is_administrator(&self) -> bool {
        self.is_in(MASTERS)
    }

    pub(crate) fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|member_of| member_of == group)
    }
}

impl Attributes {
    /// Creates the attributes of a cluster-wide request. `resource` may include a subresource, as
    /// in `pods/log`.
    #[must_use]
    pub fn new(verb: &str, group: &str, resource: &str) -> Self {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let [verb, group, resource, subresource] = [verb, group, resource, subresource].map(str::to_owned);
        Self { verb, group, resource, subresource, ..Self::default() }
    }

    /// Creates the attributes of a request for a non-resource URL.
    #[must_use]
    pub fn non_resource(verb: &str, path: &str) -> Self {
        Self { verb: verb.to_owned(), path: Some(path.to_owned()), ..Self::default() }
    }

    /// Sets the namespace and the name.
    #[must_use]
    pub fn on(self, namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned(), ..self }
    }

    /// Returns the resource with its subresource, as RBAC rules write it.
    pub(crate) fn full_resource(&self) -> String {
        match self.subresource.as_str() {
            "" => self.resource.clone(),
            subresource => format!("{}/{subresource}", self.resource),
        }
    }
}
