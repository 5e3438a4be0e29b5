//! Problems of the TLS settings that only the Ingress controller's own parsers can find (pure): the
//! ACME Secrets, refused certificate requests, and the CAs of client certificates.

use quorate_ingress::{
    acme::{DnsSettings, ExternalAccount},
    certificates::requests,
};
use quorate_leader::certificate_secret::SecretChecker;
use quorate_mesh::ClientAuthorities;
use quorate_objects::{
    diagnosis::Finding,
    kinds::{CONFIGMAPS, INGRESSES, SECRETS},
    object::Object,
    secret::secret_value,
    settings::NAMESPACE,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    error::chain,
    rpc::problem::{Problem, Subject},
};
use quorate_routing::{
    ingress::{Issuer, Options, builtin_ingresses},
    issuance_failure::REFUSAL_REASON,
    network_settings::{self, NetworkSettings},
};

/// Returns the problems, in no particular order.
pub(super) fn find(snapshot: &Snapshot, now: Timestamp) -> Vec<Problem> {
    let mut found = Vec::new();
    for finding in check_acme_secrets(snapshot) {
        let kind = CONFIGMAPS.kind.to_string();
        let subject = Subject { kind, namespace: Some(NAMESPACE.to_owned()), name: network_settings::NAME.to_owned() };
        found.push(finding.into_problem(subject));
    }
    let mut secrets = SecretChecker::new(snapshot);
    for issuer in [Issuer::Acme, Issuer::ClusterCa] {
        let (requests, mut refused) = requests(snapshot, issuer);
        for request in requests {
            if let Err(refusal) = secrets.check(&request) {
                refused.extend(request.ingresses.into_iter().map(|ingress| (ingress, refusal.to_string())));
            }
        }
        for (key, cause) in refused {
            let finding = Finding::warning(REFUSAL_REASON, cause);
            found.push(finding.into_problem(ingress_subject(key.namespace(), key.name())));
        }
    }
    for ingress in builtin_ingresses(snapshot) {
        if let Some(finding) = check_client_authorities(snapshot, ingress, now) {
            found.push(finding.into_problem(ingress_subject(ingress.namespace(), ingress.name())));
        }
    }
    found
}

fn ingress_subject(namespace: Option<&str>, name: &str) -> Subject {
    Subject { kind: INGRESSES.kind.to_string(), namespace: namespace.map(str::to_owned), name: name.to_owned() }
}

/// Finds faults that would otherwise show only at the next order, which may be months away.
fn check_acme_secrets(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(error) = DnsSettings::read(snapshot).first_error() {
        // The Secret that the setting `acme-dns-secret` names is missing or invalid.
        // Manual: problems/other
        findings.push(Finding::error("AcmeDnsInvalid", chain(&error)));
    }
    if let Some(name) = &NetworkSettings::read(snapshot).acme_eab_secret
        && let Err(error) = ExternalAccount::read(snapshot, name)
    {
        // The Secret that the setting `acme-eab-secret` names is missing or invalid.
        // Manual: problems/other
        findings.push(Finding::error("AcmeBindingInvalid", chain(&error)));
    }
    findings
}

/// Checks the contents of the Secret of `auth-tls-secret`. A missing one is `ClientCaMissing`.
fn check_client_authorities(snapshot: &Snapshot, ingress: &Object, now: Timestamp) -> Option<Finding> {
    // Parsing all annotations can compile regular expressions.
    ingress.annotation("nginx.ingress.kubernetes.io/auth-tls-secret")?;
    let name = Options::parse(ingress).ok()?.client_certificates?.secret;
    let secret = &snapshot.find(&SECRETS, ingress.namespace(), &name)?.object;
    let bundle = secret_value(secret, "ca.crt")?;
    let cause = match ClientAuthorities::from_pem(&bundle, secret_value(secret, "ca.crl").as_deref()) {
        Ok(authorities) if now <= authorities.not_after() => return None,
        Ok(authorities) => {
            let end = authorities.not_after();
            format!("all client certificates are rejected, because the CA in the Secret `{name}` expired at {end}")
        }
        Err(error) => format!("all requests are rejected, because the Secret `{name}` is invalid: {error}"),
    };
    // The CA certificate or the revocation list with which the Ingress verifies client certificates is malformed, or
    // that CA has expired.
    // Manual: problems/ingresses
    Some(Finding::error("ClientCaInvalid", cause).hint("correct `ca.crt` or `ca.crl` in the Secret"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use data_encoding::BASE64;
    use quorate_mesh::WebCertificate;
    use quorate_objects::kinds::Kind;
    use quorate_proto::{kv::txn::Txn, testing::SeededRandom};
    use quorate_routing::ingress::builtin_class;
    use serde_json::{Value, json};

    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// Returns the reason and the cause of each problem, one on each line.
    fn problems(objects: &[Value], now: Timestamp) -> String {
        let mut snapshot = Snapshot::default();
        for value in objects.iter().cloned().chain([builtin_class()]) {
            let object = Object::from_value(value).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        let line = |problem: &Problem| format!("{}: {}", problem.reason, problem.cause);
        find(&snapshot, now).iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn secret(entries: &[(&str, &str)]) -> Value {
        let metadata = json!({"name": "input", "namespace": NAMESPACE});
        let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {}});
        for (key, value) in entries {
            secret["data"][*key] = json!(BASE64.encode(value.as_bytes()));
        }
        secret
    }

    fn ingress(annotation: &str, value: &str) -> Value {
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": {"rules": [{"host": "*.shop.test"}]},
            "metadata": {"name": "shop", "namespace": NAMESPACE, "annotations": {annotation: value}},
        })
    }

    #[test]
    fn faults_of_the_acme_secrets_show_without_an_ingress() {
        let settings = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": network_settings::NAME, "namespace": NAMESPACE},
            "data": {"acme-dns-secret": "input", "acme-eab-secret": "input"},
        });
        let found = problems(&[settings, secret(&[("shop.test", "provider: rfc2136")])], NOW);
        assert!(found.starts_with("AcmeDnsInvalid: the entry `shop.test`"), "{found}");
        assert!(found.contains("`server` is missing"), "{found}");
        assert!(found.contains("AcmeBindingInvalid") && found.contains("`key-id`"), "{found}");
    }

    #[test]
    fn wildcard_without_dns_is_refused_only_by_acme() {
        let found = problems(&[ingress("quorate.dev/tls", "acme")], NOW);
        assert!(found.starts_with(REFUSAL_REASON) && found.contains("needs DNS-01"), "{found}");
        assert_eq!(problems(&[ingress("quorate.dev/tls", "cluster-ca")], NOW), "");
    }

    #[test]
    fn client_authority_must_be_readable_and_current() {
        let chain = WebCertificate::authority(NOW, &SeededRandom::new(1)).unwrap().chain;
        let check = |entries: &[(&str, &str)], now: Timestamp| {
            problems(&[ingress("nginx.ingress.kubernetes.io/auth-tls-secret", "input"), secret(entries)], now)
        };
        let bundle = ("ca.crt", chain.as_str());
        assert_eq!(check(&[bundle], NOW), "");
        assert!(check(&[bundle], NOW + Duration::from_secs(4000 * 86_400)).contains("expired at"));
        assert!(check(&[("ca.crt", &chain[..100])], NOW).contains("the CA bundle must"));
        assert!(check(&[bundle, ("ca.crl", "none")], NOW).contains("the revocation list must"));
    }
}
