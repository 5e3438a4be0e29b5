//! User management: registration, revocation and certificate renewal.
//!
//! A User object holds a user's groups and the credential ID of the user's certificates. Revocation
//! removes the ID and keeps the object, because an administrator's certificate is valid while no
//! object has its name.
//!
//! Invariant: a user and the binding of the user's role are created and removed in one transaction.
//! That transaction also restricts the pods of the namespaces in which the user may run some.

mod signer;

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    identity::{self, BUILT_IN, MASTERS, ROOT},
    kinds::{CLUSTERROLEBINDINGS, CLUSTERROLES, Kind, NAMESPACES, ROLEBINDINGS, USERS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_policy::{
    default_policy::reference,
    security_settings::SecuritySettings,
    tenants::{self, BaselineConflict},
};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{MAX_OPERATIONS, Outcome, Txn},
    },
    rpc::{
        Response, Table, TableColumn, TableRow,
        user::{NewUser, UserRequest},
    },
};
use serde_json::{Value, json};

use crate::{
    access::authentication::{credential_id, registered_user, unauthorized},
    authorization::{escalation, rbac},
    backend::{Attributes, Caller, Credential, UserInfo},
    errors::{contention_error, truncate},
    handlers::{Shared, idempotency::attempt_id},
    printers::columns::or_none,
};

/// Maximum number of attempts of a transaction that conflicts with concurrent writes.
const MAX_ATTEMPTS: u32 = 16;

/// Maximum length of a group name in bytes.
const MAX_GROUP_LENGTH: usize = 253;

impl Shared {
    /// Handles an authorized user management request.
    pub(super) async fn manage_users(&self, caller: &Caller, request: UserRequest) -> Result<Response, ApiError> {
        match request {
            UserRequest::Add(user) => {
                let what = format!("failed to add user `{}`", truncate(&user.name));
                let certify = |id: &str| self.cluster.certify(&user.name, Some(id), &user.signing_request, None);
                let id = self.new_credential_id();
                // Issuing validates the name. The certificate is useless until the object is stored.
                let issued = certify(&id)?;
                let plan = |snapshot: &Snapshot| self.plan_add(&what, &caller.user(), &user, &id, snapshot);
                self.commit(&what, user.request, plan).await?;
                let stored_id = added_credential_id(&user, &self.objects.latest()).ok_or_else(|| {
                    ApiError::new(Reason::Conflict, what.as_str(), "the user was added, but has been revoked since")
                        .hint("add the user again")
                })?;
                // A retry needs a certificate for the ID that its first attempt stored.
                let (leaf, authority) = if stored_id == id { issued } else { certify(&stored_id)? };
                Ok(Response::Certified { leaf, authority })
            }
            UserRequest::List => {
                Ok(Response::Table(list(&*self.objects.snapshot(ReadConsistency::Linearizable).await?)))
            }
            UserRequest::Revoke { request, name } => {
                let what = format!("failed to revoke user `{}`", truncate(&name));
                self.commit(&what, request, |snapshot| self.plan_revoke(&what, &name, snapshot)).await?;
                Ok(Response::Done)
            }
        }
    }

    /// Issues a certificate that is equivalent to the caller's credential, and is revoked with it.
    pub(super) async fn renew_certificate(
        &self,
        caller: &Caller,
        signing_request: &[u8],
    ) -> Result<Response, ApiError> {
        let credential = match caller {
            Caller::User(user) => &user.credential,
            Caller::Node { .. } => &Credential::Anonymous,
        };
        let (name, id) = match credential {
            Credential::Administrator(name) => (name, None),
            Credential::Registered { name, id } => (name, Some(id.clone())),
            Credential::Local(name) => (name, self.local_credential_id(name).await?),
            Credential::Anonymous | Credential::Token(_) | Credential::IdToken(_) | Credential::Recorded(_) => {
                return Err(unauthorized("only a client certificate can be renewed"));
            }
        };
        let (leaf, authority) = self.cluster.certify(name, id.as_deref(), signing_request, None)?;
        Ok(Response::Certified { leaf, authority })
    }

    /// Returns the credential ID for a certificate that the local socket issues. If such
    /// certificates have been revoked, registers a new ID, so that root on a node is never locked out.
    async fn local_credential_id(&self, name: &str) -> Result<Option<String>, ApiError> {
        let snapshot = self.objects.latest();
        let Some(stored) = snapshot.find(&USERS, None, name) else { return Ok(None) };
        if let Some(id) = credential_id(&stored.object) {
            return Ok(Some(id.to_owned()));
        }
        let (what, request) = ("failed to issue a certificate", self.random.request_id());
        let id = self.new_credential_id();
        let spec = json!({"credentialID": id, "groups": [MASTERS]});
        self.commit(what, request, |snapshot| self.put_user(what, name, &spec, snapshot)).await?;
        Ok(Some(id))
    }

    /// Draws a credential ID. If a client could choose it, it could revive revoked certificates.
    fn new_credential_id(&self) -> String {
        format!("{:032x}", self.random.id())
    }

    fn plan_add(
        &self,
        what: &str,
        caller: &UserInfo,
        user: &NewUser,
        id: &str,
        snapshot: &Snapshot,
    ) -> Result<Txn, ApiError> {
        let NewUser { request, name, groups, role, namespace, .. } = user;
        let refuse = |reason, because: String| Err(ApiError::new(reason, what, because));
        if groups.iter().any(|group| group.is_empty() || group.len() > MAX_GROUP_LENGTH) {
            return refuse(Reason::Invalid, format!("a group name must have 1 to {MAX_GROUP_LENGTH} bytes"));
        }
        if name == ROOT {
            return refuse(Reason::Invalid, "the name is reserved for certificates from a node's socket".to_owned());
        }
        // The certificate carries all permissions that are bound to this name and these groups.
        for (resource, subject) in groups.iter().map(|group| ("groups", group)).chain([("users", name)]) {
            rbac::check(caller, &Attributes::new("impersonate", "", resource).on("", subject), snapshot)?;
        }
        if added_credential_id(user, snapshot).is_some() {
            return Ok(Txn::new());
        }
        let stored = snapshot.find(&USERS, None, name);
        match stored.map(|stored| credential_id(&stored.object)) {
            Some(None) => {}
            None if !BUILT_IN.contains(&name.as_str()) => {}
            _ => {
                return refuse(Reason::AlreadyExists, "the user already exists".to_owned()).map_err(|error| {
                    error.hint(format!("to replace the user's certificate, run `quorate user revoke {name}` first"))
                });
            }
        }
        let mut spec = json!({"credentialID": id, "groups": groups, "request": request});
        let Some(role) = role else {
            return confine(what, user, None, snapshot, self.put_user(what, name, &spec, snapshot)?);
        };
        let kind = if namespace.is_some() { &ROLEBINDINGS } else { &CLUSTERROLEBINDINGS };
        spec["binding"] = json!(kind.key(namespace.as_deref(), &binding_name(name)).ok());
        let mut txn = self.put_user(what, name, &spec, snapshot)?;
        if snapshot.find(&CLUSTERROLES, None, role).is_none() {
            return refuse(Reason::NotFound, format!("clusterrole `{}` not found", truncate(role)))
                .map_err(|error| error.hint("`quorate get clusterroles` lists the roles"));
        }
        let mut binding = self.new_object(what, kind, &binding_name(name))?;
        if let Some(namespace) = namespace {
            let found = snapshot.find(&NAMESPACES, None, namespace).filter(|found| !found.object.is_terminating());
            let Some(found) = found else {
                return refuse(Reason::NotFound, format!("namespace `{}` not found", truncate(namespace)));
            };
            txn = txn.expect(found.key.clone(), Some(found.modified));
            binding.set(&["metadata", "namespace"], namespace.as_str());
        }
        binding.set(&["roleRef"], reference(&CLUSTERROLES.kind, role));
        binding.set(&["subjects"], vec![reference("User", name)]);
        let create =
            Attributes::new("create", &kind.group, &kind.plural).on(namespace.as_deref().unwrap_or_default(), "");
        rbac::check(caller, &create, snapshot)?;
        escalation::check(caller, &binding, snapshot)?;
        confine(what, user, Some(&binding), snapshot, put(what, kind, &binding, snapshot, txn)?)
    }

    fn plan_revoke(&self, what: &str, name: &str, snapshot: &Snapshot) -> Result<Txn, ApiError> {
        match snapshot.find(&USERS, None, name) {
            Some(stored) if credential_id(&stored.object).is_none() => return Ok(unbind(name, snapshot, Txn::new())),
            None if !BUILT_IN.contains(&name) => {
                let hint = match SecuritySettings::read(snapshot).oidc {
                    Some(_) => {
                        "`quorate user list` lists the users with certificates; disable a user of single sign-on at \
                         the identity provider, and delete the user's bindings"
                    }
                    None => "`quorate user list` lists the users",
                };
                return Err(ApiError::new(Reason::NotFound, what, "user not found").hint(hint));
            }
            _ => {}
        }
        Ok(unbind(name, snapshot, self.put_user(what, name, &json!({}), snapshot)?))
    }

    /// Plans the creation or replacement of a User object.
    fn put_user(&self, what: &str, name: &str, spec: &Value, snapshot: &Snapshot) -> Result<Txn, ApiError> {
        let mut user = self.new_object(what, &USERS, name)?;
        user.set(&["spec"], spec.clone());
        put(what, &USERS, &user, snapshot, Txn::new())
    }

    fn new_object(&self, what: &str, kind: &Kind, name: &str) -> Result<Object, ApiError> {
        let metadata = json!({"name": name, "uid": self.random.uid(), "creationTimestamp": rfc3339(self.clock.wall())});
        Object::from_value(json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata}))
            .map_err(|error| ApiError::new(Reason::Invalid, what, error.to_string()))
    }

    /// Plans and proposes a transaction, replanning while it conflicts. Returns once this node's
    /// snapshot contains it.
    pub(super) async fn commit(
        &self,
        what: &str,
        request: RequestId,
        plan: impl Fn(&Snapshot) -> Result<Txn, ApiError>,
    ) -> Result<(), ApiError> {
        let mut attempt = 0;
        loop {
            let txn = plan(&*self.objects.snapshot(ReadConsistency::Linearizable).await?)?;
            if txn.writes.is_empty() {
                return Ok(());
            }
            match self.objects.propose(attempt_id(request, attempt), txn).await? {
                Outcome::Applied(revision) => {
                    return self.objects.snapshot(ReadConsistency::AtLeast(revision)).await.map(drop);
                }
                Outcome::Stale(_) if attempt + 1 < MAX_ATTEMPTS => attempt += 1,
                Outcome::Stale(key) => return Err(contention_error(what, &key, MAX_ATTEMPTS)),
            }
        }
    }
}

/// Adds the level `baseline` for the namespaces without a level in which a new user may run pods, through the new
/// binding or an existing one.
fn confine(
    what: &str,
    user: &NewUser,
    new: Option<&Object>,
    snapshot: &Snapshot,
    mut txn: Txn,
) -> Result<Txn, ApiError> {
    let identity = UserInfo::new(user.name.as_str(), user.groups.iter().map(String::as_str));
    if identity.is_administrator() {
        return Ok(txn);
    }
    let existing = snapshot.list(&CLUSTERROLEBINDINGS).chain(snapshot.list(&ROLEBINDINGS));
    let bindings = existing.map(|stored| &stored.object).filter(|binding| rbac::binds(binding, &identity)).chain(new);
    let scopes: BTreeSet<Option<&str>> =
        bindings.filter(|binding| tenants::makes_tenants(binding, snapshot)).map(Object::namespace).collect();
    for namespace in snapshot.list(&NAMESPACES).map(|stored| &stored.object) {
        let name = namespace.name();
        let is_reached = scopes.contains(&None) || scopes.contains(&Some(name));
        if !is_reached || !tenants::lacks_level(namespace, snapshot) {
            continue;
        }
        let confined = tenants::with_baseline(namespace, snapshot).map_err(|obstacle| {
            let because = format!(
                "the user could run privileged pods in namespace {name}, and so read every key; the namespace cannot \
                 get the level `baseline`, because {obstacle}"
            );
            ApiError::new(Reason::Conflict, what, because).hint(BaselineConflict::hint(name))
        })?;
        // The leader labels the namespaces for which the transaction has no room.
        if txn.operations() < MAX_OPERATIONS / 2 {
            txn = put(what, &NAMESPACES, &confined, snapshot, txn)?;
        }
    }
    Ok(txn)
}

/// Adds the creation or replacement of an object to a transaction.
fn put(what: &str, kind: &Kind, object: &Object, snapshot: &Snapshot, txn: Txn) -> Result<Txn, ApiError> {
    let key = kind.key(object.namespace(), object.name());
    let key = key.map_err(|error| ApiError::new(Reason::Invalid, what, error.to_string()))?;
    Ok(match snapshot.get(&key) {
        Some(stored) => txn.update(key, stored.modified, object.to_document()),
        None => txn.create(key, object.to_document()),
    })
}

/// Returns a user's credential ID if an attempt of this request has stored it.
fn added_credential_id(user: &NewUser, snapshot: &Snapshot) -> Option<String> {
    let stored = &snapshot.find(&USERS, None, &user.name)?.object;
    let added_by: RequestId = stored.text(&["spec", "request"])?.parse().ok()?;
    credential_id(stored).filter(|_| added_by == user.request).map(str::to_owned)
}

/// Adds the deletion of the bindings that `user add` has made for a user, also of those that a restore has brought back.
fn unbind(user: &str, snapshot: &Snapshot, txn: Txn) -> Txn {
    let recorded = snapshot.find(&USERS, None, user).and_then(|user| user.object.text(&["spec", "binding"]));
    let mut keys: BTreeSet<Key> = recorded.and_then(|key| Key::parse(key).ok()).into_iter().collect();
    let name = binding_name(user);
    let bindings = snapshot.list(&CLUSTERROLEBINDINGS).chain(snapshot.list(&ROLEBINDINGS));
    let namesakes = bindings.filter(|stored| stored.key.name() == name);
    keys.extend(namesakes.take(MAX_OPERATIONS / 2).map(|stored| stored.key.clone()));
    // Deleted without a compare, so that a user who may edit a binding cannot delay the revocation.
    keys.into_iter().fold(txn, Txn::delete)
}

fn binding_name(user: &str) -> String {
    format!("quorate:user:{user}")
}

/// Lists the users with their groups, and the roles that are bound to their names.
fn list(snapshot: &Snapshot) -> Table {
    let mut users: BTreeMap<&str, _> = BUILT_IN.map(|name| (name, Some(UserInfo::administrator(name)))).into();
    for user in snapshot.list(&USERS).map(|stored| &stored.object) {
        users.insert(user.name(), credential_id(user).map(|_| registered_user(user)));
    }
    let row = |(name, user): (&str, Option<UserInfo>)| {
        let by_name = UserInfo { username: name.to_owned(), ..UserInfo::default() };
        let bindings = snapshot.list(&CLUSTERROLEBINDINGS).chain(snapshot.list(&ROLEBINDINGS));
        let roles = bindings.map(|stored| &stored.object).filter(|binding| rbac::binds(binding, &by_name));
        let roles = roles.map(|binding| {
            let role = binding.text(&["roleRef", "name"]).unwrap_or_default();
            binding.namespace().map_or_else(|| role.to_owned(), |namespace| format!("{namespace}/{role}"))
        });
        let status = if user.is_some() { "Active" } else { "Revoked" };
        let groups = user.into_iter().flat_map(|user| user.groups).filter(|group| group != identity::AUTHENTICATED);
        let cells = vec![name.to_owned(), status.to_owned(), join(groups), join(roles)];
        TableRow { namespace: String::new(), name: name.to_owned(), cells }
    };
    let columns = ["NAME", "STATUS", "GROUPS", "ROLES"].map(|name| TableColumn { name: name.to_owned(), wide: false });
    Table { columns: columns.into(), rows: users.into_iter().map(row).collect() }
}

fn join(items: impl Iterator<Item = String>) -> String {
    or_none(items.collect::<Vec<_>>().join(","))
}
