//! The decision whether the leader may write the Secret that an Ingress names for its certificate (pure).
//!
//! It precedes the order, because a certificate that cannot be stored still counts against rate limits.

use std::collections::BTreeMap;

use quorate_ingress::certificates::CertificateRequest;
use quorate_objects::{
    kinds::SECRETS,
    object::{Object, ObjectError},
    snapshot::Snapshot,
};
use quorate_policy::{
    admission::{RefusedWrite, admit_writes, check_replacement},
    inventory::{self, Location},
};
use quorate_proto::kv::{key::KeyError, txn::Txn};
use serde_json::json;
use thiserror::Error;

/// The annotation of the Secrets that the certificate controller writes. Its value identifies the issuer.
pub(crate) const ISSUED_BY: &str = "quorate.dev/issued-by";

pub(crate) const TLS_TYPE: &str = "kubernetes.io/tls";
/// The Secret with the Ingress CA. Users may create it to supply their own.
pub const AUTHORITY_SECRET: &str = "quorate-ingress-ca";

/// The reason why a certificate cannot be stored.
#[derive(Debug, Error)]
pub enum SecretRefusal {
    /// Someone else has written the Secret.
    #[error("the Secret {0} was not created by `quorate.dev/tls` and is not replaced; delete it or use another name")]
    Foreign(String),
    /// The name is that of one of the cluster's own Secrets.
    #[error("the Secret {0} is reserved for the cluster; choose another `secretName`")]
    Reserved(String),
    /// The Secret has another type.
    #[error("the Secret {0} has a type that holds no certificate; delete it or use another name")]
    OtherType(String),
    /// Admission refuses the Secret.
    #[error("the Secret {secret} is not issued: {refusal}")]
    Admission {
        /// The name of the Secret.
        secret: String,
        /// The cause.
        refusal: RefusedWrite,
    },
    /// The Secret's name is invalid.
    #[error("the Secret's name is invalid ({0}); correct `secretName`")]
    Name(#[from] KeyError),
    /// The Secret cannot be built.
    #[error("the Secret is invalid: {0}")]
    Object(#[from] ObjectError),
}

/// Checks the Secrets of requested certificates against one snapshot.
pub struct SecretChecker<'a> {
    snapshot: &'a Snapshot,
    /// Whether each namespace admits one more Secret. Finding out counts the usage of all its quotas.
    room: BTreeMap<String, Result<(), RefusedWrite>>,
}

impl<'a> SecretChecker<'a> {
    /// Creates a checker for one snapshot.
    pub const fn new(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, room: BTreeMap::new() }
    }

    /// Checks a request as if it were the only one. A renewal needs no room in a quota.
    pub fn check(&mut self, request: &CertificateRequest) -> Result<(), SecretRefusal> {
        let CertificateRequest { namespace, secret: name, .. } = request;
        let key = SECRETS.key(Some(namespace), name)?;
        let secret = format!("{namespace}/{name}");
        // Some of these have `ISSUED_BY` too, such as the CA that signs for all namespaces.
        let mut objects = inventory::entries().filter(|entry| entry.location == Location::Object);
        if objects.any(|entry| entry.key == secret && entry.kinds.contains(&&SECRETS)) {
            return Err(SecretRefusal::Reserved(secret));
        }
        let verdict = match self.snapshot.get(&key).map(|stored| &stored.object) {
            Some(stored) if stored.annotation(ISSUED_BY).is_none() => return Err(SecretRefusal::Foreign(secret)),
            Some(stored) if !matches!(stored.text(&["type"]), None | Some(TLS_TYPE | "Opaque")) => {
                return Err(SecretRefusal::OtherType(secret));
            }
            Some(stored) => check_replacement(&key, stored),
            None => {
                let metadata = json!({"name": name, "namespace": namespace});
                let empty = Object::from_value(json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}))?;
                let snapshot = self.snapshot;
                let admit = || admit_writes(Txn::new().create(key, empty.to_document()), snapshot).map(drop);
                self.room.entry(namespace.clone()).or_insert_with(admit).clone()
            }
        };
        verdict.map_err(|refusal| SecretRefusal::Admission { secret, refusal })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_objects::kinds::Kind;
    use serde_json::Value;

    use super::*;

    /// Returns the refusal of the Secret `name` in `kube-system`, which is empty if there is none.
    fn refusal(name: &str, objects: &[&Value]) -> String {
        let mut snapshot = Snapshot::default();
        for value in objects {
            let object = Object::from_value((*value).clone()).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        let request = CertificateRequest {
            namespace: "kube-system".to_owned(),
            secret: name.to_owned(),
            hosts: BTreeSet::new(),
            ingresses: Vec::new(),
        };
        SecretChecker::new(&snapshot).check(&request).err().map(|refusal| refusal.to_string()).unwrap_or_default()
    }

    fn issued(name: &str) -> Value {
        let metadata = json!({"name": name, "namespace": "kube-system", "annotations": {ISSUED_BY: "self-signed"}});
        json!({"apiVersion": "v1", "kind": "Secret", "type": TLS_TYPE, "metadata": metadata})
    }

    #[test]
    fn full_quota_refuses_a_new_secret_but_no_renewal() {
        let quota = json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few", "namespace": "kube-system"},
            "spec": {"hard": {"secrets": "1"}},
        });
        assert_eq!(refusal("old", &[&quota]), "");
        assert_eq!(refusal("old", &[&quota, &issued("old")]), "");
        assert!(refusal("new", &[&quota, &issued("old")]).contains("exceeded quota: few"));
    }

    #[test]
    fn secrets_of_the_cluster_are_neither_created_nor_replaced() {
        let names = ["notifications", "notification-state", "ingress-ca", "acme-account"];
        for name in names.map(|name| format!("quorate-{name}")) {
            assert!(refusal(&name, &[]).contains("is reserved"), "{name}");
            assert!(refusal(&name, &[&issued(&name)]).contains("is reserved"), "{name}");
        }
    }

    #[test]
    fn immutable_secret_and_token_are_not_replaced() {
        let mut frozen = issued("web");
        frozen["immutable"] = json!(true);
        assert!(refusal("web", &[&frozen]).contains("immutable"));
        let mut token = issued("web");
        token["type"] = json!("kubernetes.io/service-account-token");
        assert!(refusal("web", &[&token]).contains("holds no certificate"));
    }
}
