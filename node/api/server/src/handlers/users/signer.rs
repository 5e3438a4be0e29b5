//! The signer `kubernetes.io/kube-apiserver-client`, which turns an approved CertificateSigningRequest
//! into a registered user.
//!
//! The request's common name is the user's name, and its organizations are the groups.
//!
//! Invariant: no request yields an administrator's certificate.

use std::time::Duration;

use data_encoding::BASE64;
use quorate_objects::{
    identity::MASTERS,
    kinds::{CERTIFICATESIGNINGREQUESTS, USERS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    kv::txn::Txn,
};
use serde_json::{Value, json};
use x509_parser::{
    certification_request::X509CertificationRequest, prelude::FromDer as _, x509::AttributeTypeAndValue,
};

use super::BUILT_IN;
use crate::{
    access::authentication::credential_id,
    handlers::{Api, Shared},
    strategy::CLIENT_SIGNER,
};

const FAILED: &str = "failed to sign the request";

/// The usages that a request may have. It must have the first.
const USAGES: [&str; 3] = ["client auth", "digital signature", "key encipherment"];

impl Api {
    /// Returns a transaction for each approved request that has no result yet.
    #[must_use]
    pub fn sign_approved_requests(&self, snapshot: &Snapshot) -> Vec<Txn> {
        let pending = snapshot.list(&CERTIFICATESIGNINGREQUESTS).filter(|stored| is_pending(&stored.object));
        pending.map(|stored| self.shared.sign_or_fail(stored, snapshot)).collect()
    }
}

impl Shared {
    fn sign_or_fail(&self, stored: &Stored, snapshot: &Snapshot) -> Txn {
        let mut request = stored.object.clone();
        let txn = match self.sign(&request, snapshot) {
            Ok((certificate, txn)) => {
                request.set(&["status", "certificate"], BASE64.encode(certificate.as_bytes()));
                txn
            }
            Err(error) => {
                let now = rfc3339(self.clock.wall());
                let failed = json!({
                    "type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": error.because,
                    "lastUpdateTime": now, "lastTransitionTime": now,
                });
                let conditions = [request.items(&["status", "conditions"]), &[failed]].concat();
                request.set(&["status", "conditions"], conditions);
                Txn::new()
            }
        };
        txn.update(stored.key.clone(), stored.modified, request.to_document())
    }

    /// Returns the certificate in PEM, and the transaction that registers its user.
    fn sign(&self, request: &Object, snapshot: &Snapshot) -> Result<(String, Txn), ApiError> {
        let usages: Vec<_> = request.items(&["spec", "usages"]).iter().filter_map(Value::as_str).collect();
        if !usages.contains(&USAGES[0]) || usages.iter().any(|usage| !USAGES.contains(usage)) {
            return Err(invalid(
                "the usages must be `client auth`, and may be `digital signature` or `key encipherment`",
            ));
        }
        let (der, name, groups) = parse(request).ok_or_else(|| invalid("`spec.request` is not a valid request"))?;
        if BUILT_IN.contains(&name.as_str()) || groups.iter().any(|group| group == MASTERS) {
            return Err(invalid("an administrator can only be added with `quorate user add`"));
        }
        let registered = snapshot.find(&USERS, None, &name).and_then(|user| Some((user, credential_id(&user.object)?)));
        let (id, txn) = match registered {
            // A renewal, which is revoked together with the user's other certificates.
            Some((user, id)) if user.object.items(&["spec", "groups"]) == groups => {
                (id.to_owned(), Txn::new().expect(user.key.clone(), Some(user.modified)))
            }
            Some(_) => return Err(invalid(&format!("user `{name}` exists with other groups; revoke the user first"))),
            None => {
                let id = self.new_credential_id();
                let txn = self.put_user(FAILED, &name, &json!({"credentialID": id, "groups": groups}), snapshot)?;
                (id, txn)
            }
        };
        // The authority limits the lifetime.
        let seconds = request.at(&["spec", "expirationSeconds"]).and_then(Value::as_u64).unwrap_or(u32::MAX.into());
        let (leaf, _) = self.cluster.certify(&name, Some(&id), &der, Some(Duration::from_secs(seconds)))?;
        Ok((pem::encode(&pem::Pem::new("CERTIFICATE", leaf)), txn))
    }
}

fn is_pending(request: &Object) -> bool {
    request.text(&["spec", "signerName"]) == Some(CLIENT_SIGNER)
        && request.is_true("Approved")
        && !(request.is_true("Denied") || request.is_true("Failed"))
        && request.text(&["status", "certificate"]).is_none()
}

/// Returns a request in DER, with its common name and its organizations.
fn parse(request: &Object) -> Option<(Vec<u8>, String, Vec<String>)> {
    let der = pem::parse(BASE64.decode(request.text(&["spec", "request"])?.as_bytes()).ok()?).ok()?.into_contents();
    let subject = X509CertificationRequest::from_der(&der).ok()?.1.certification_request_info.subject;
    let text = |attribute: &AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
    let name = subject.iter_common_name().next().and_then(text)?;
    let groups = subject.iter_organization().map(text).collect::<Option<_>>()?;
    Some((der.clone(), name, groups))
}

fn invalid(because: &str) -> ApiError {
    ApiError::new(Reason::Invalid, FAILED, because)
}
