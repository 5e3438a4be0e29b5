//! The decision which certificates of one issuer are due (pure).

use std::{collections::BTreeSet, time::Duration};

use quorate_control::Reasons;
use quorate_ingress::{
    certificates::{CertificateRequest, requests},
    renewal::{Advice, RenewalSchedule},
};
use quorate_mesh::{NamedCertificate, WebCertificate, WebCertificateInfo, renewal_id};
use quorate_objects::{
    kinds::{INGRESSES, SECRETS},
    object::Object,
    secret::secret_value,
    snapshot::{Snapshot, covering_wildcard},
};
use quorate_proto::{
    clock::Timestamp,
    kv::{key::Key, txn::Txn},
};
use quorate_routing::{
    ingress::Issuer,
    issuance_failure::{self, IssuanceFailure},
    network_settings::NetworkSettings,
};

use super::issuance::{issuer_id, settings_id};
use crate::certificate_secret::{ISSUED_BY, SecretChecker};

/// How far the clock of an ACME server may be ahead of the cluster's. Not every CA backdates.
const ACME_CLOCK_SKEW_SECONDS: i64 = 300;

/// A certificate to issue.
pub(super) struct DueCertificate {
    pub request: CertificateRequest,
    /// See [`IssuanceFailure::inputs`].
    pub inputs: String,
    /// The ARI identifier of the certificate that this one replaces.
    pub replaces: Option<String>,
    /// The failed attempts with the same inputs.
    pub failure: Option<IssuanceFailure>,
}

/// The work for one issuer.
#[derive(Default)]
pub(super) struct Plan {
    pub due: Vec<DueCertificate>,
    /// The requests whose Secret must not be written.
    pub blocked: Vec<CertificateRequest>,
    /// Time until the next renewal, or `None` if no certificate is current.
    pub next_renewal: Option<Duration>,
    /// The ARI identifiers of the valid certificates.
    pub renewal_ids: BTreeSet<String>,
    /// Transactions that remove the failures of certificates that are no longer due.
    pub cleanups: Vec<Txn>,
    /// Why Ingresses cannot have a certificate at all.
    pub reasons: Reasons,
}

impl Plan {
    /// Finds the certificates that are missing, invalid, due for renewal, or have other hosts or
    /// another issuer.
    pub(super) fn new(snapshot: &Snapshot, issuer: Issuer, schedule: &RenewalSchedule, wall: Timestamp) -> Self {
        let (requests, refused) = requests(snapshot, issuer);
        let id = issuer_id(snapshot, issuer);
        let settings = settings_id(snapshot, issuer);
        let mut plan = Self { reasons: refused.into(), ..Self::default() };
        // The Ingresses and Secret names whose recorded failure stays.
        let mut unresolved = BTreeSet::new();
        let mut secrets = SecretChecker::new(snapshot);
        for request in requests {
            let Some(oldest_ingress) = request.ingresses.first().cloned() else { continue };
            if let Err(refusal) = secrets.check(&request) {
                plan.reasons.extend(request.ingresses.iter().map(|ingress| (ingress.clone(), refusal.to_string())));
                plan.blocked.push(request);
                continue;
            }
            let secret =
                snapshot.find(&SECRETS, Some(&request.namespace), &request.secret).map(|stored| &stored.object);
            let secret = secret.filter(|secret| secret.annotation(ISSUED_BY) == Some(id.as_str()));
            let value = |key: &str| secret.and_then(|secret| secret_value(secret, key)).unwrap_or_default();
            let chain = value("tls.crt");
            let current_id = if issuer == Issuer::Acme { renewal_id(&chain) } else { None };
            if let Some(current) = valid_now(&chain, &value("tls.key"), issuer, &request.hosts, wall) {
                plan.renewal_ids.extend(current_id.clone());
                let advice = current_id.as_deref().map_or(Advice::Unavailable, |id| schedule.advice(id));
                // A new leader decides once it knows what its predecessor knew.
                let Some(renew_at) = renewal_time(&current, advice) else {
                    unresolved.insert((oldest_ingress, request.secret));
                    continue;
                };
                if wall < renew_at {
                    let delay = renew_at.duration_since(wall).unsigned_abs();
                    plan.next_renewal = Some(plan.next_renewal.map_or(delay, |earlier| earlier.min(delay)));
                    continue;
                }
            }
            let inputs = format!("{:08x}", crc32fast::hash(format!("{settings} {:?}", request.hosts).as_bytes()));
            let failures = snapshot.get(&oldest_ingress).map(|stored| issuance_failure::read(&stored.object));
            let failure = failures.unwrap_or_default().remove(&request.secret);
            let failure = failure.filter(|failure| failure.inputs == inputs);
            unresolved.insert((oldest_ingress, request.secret.clone()));
            plan.due.push(DueCertificate { request, inputs, replaces: current_id, failure });
        }
        plan.cleanups = cleanups(snapshot, issuer, &unresolved);
        plan
    }
}

/// Returns whether a certificate that has just been issued would be issued again.
pub(super) fn is_due_at_once(
    certificate: &WebCertificate,
    issuer: Issuer,
    hosts: &BTreeSet<String>,
    wall: Timestamp,
) -> bool {
    let valid = valid_now(certificate.chain.as_bytes(), certificate.key.as_bytes(), issuer, hosts, wall);
    valid.is_none_or(|valid| valid.renew_at <= wall)
}

/// Reads a certificate, if it fits its key and the hosts and is within its lifetime.
fn valid_now(
    chain: &[u8],
    key: &[u8],
    issuer: Issuer,
    hosts: &BTreeSet<String>,
    wall: Timestamp,
) -> Option<WebCertificateInfo> {
    NamedCertificate::from_pem(chain, key).ok()?;
    let info = WebCertificateInfo::parse(chain)?;
    let skew = if issuer == Issuer::Acme { ACME_CLOCK_SKEW_SECONDS } else { 0 };
    let has_begun = info.not_before.as_second() <= wall.as_second() + skew;
    (has_begun && wall < info.not_after && without_covered(&info.hosts) == without_covered(hosts)).then_some(info)
}

/// Returns the time of a certificate's renewal, or `None` until the CA has been asked.
fn renewal_time(certificate: &WebCertificateInfo, advice: Advice) -> Option<Timestamp> {
    match advice {
        Advice::Unknown => None,
        Advice::Unavailable => Some(certificate.renew_at),
        Advice::RenewAt(advised) => {
            // Whatever the CA advises, a sixth of the lifetime must remain for retries.
            let latest = certificate.renew_at.as_second().midpoint(certificate.not_after.as_second());
            Some(advised.min(Timestamp::from_second(latest).unwrap_or(certificate.renew_at)))
        }
    }
}

fn cleanups(snapshot: &Snapshot, issuer: Issuer, unresolved: &BTreeSet<(Key, String)>) -> Vec<Txn> {
    let settings = NetworkSettings::read(snapshot);
    // One of the loops must also clean up after an Ingress that has stopped requesting certificates.
    let is_responsible = |ingress: &Object| Issuer::serving(ingress, &settings).unwrap_or(Issuer::ClusterCa) == issuer;
    let mut cleanups = Vec::new();
    for stored in snapshot.list(&INGRESSES) {
        if stored.object.annotation(issuance_failure::ANNOTATION).is_none() || !is_responsible(&stored.object) {
            continue;
        }
        let mut failures = issuance_failure::read(&stored.object);
        let recorded = failures.len();
        failures.retain(|secret, _| unresolved.contains(&(stored.key.clone(), secret.clone())));
        if failures.is_empty() || failures.len() < recorded {
            let mut ingress = stored.object.clone();
            issuance_failure::write(&mut ingress, &failures);
            cleanups.push(Txn::new().update(stored.key.clone(), stored.modified, ingress.to_document()));
        }
    }
    cleanups
}

/// Leaves out the hosts that one of the wildcards covers. Let's Encrypt refuses an order with both.
pub(super) fn without_covered(hosts: &BTreeSet<String>) -> BTreeSet<String> {
    let is_covered = |host: &String| covering_wildcard(host).is_some_and(|wildcard| hosts.contains(&wildcard));
    hosts.iter().filter(|host| !is_covered(host)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;
    use quorate_objects::kinds::Kind;
    use quorate_proto::{clock::Instant, testing::SeededRandom};
    use quorate_routing::ingress::builtin_class;
    use serde_json::{Value, json};

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    /// The certificate is valid from a day before this time, for 90 days.
    const ISSUED_AT: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// An Ingress for `shop.test` with its certificate.
    struct Site {
        issuer: Issuer,
        ingress: Value,
        secret: Value,
        schedule: RenewalSchedule,
    }

    impl Site {
        fn new(issuer: Issuer) -> Self {
            let random = SeededRandom::new(1);
            let authority = WebCertificate::authority(ISSUED_AT, &random).unwrap();
            let issued = authority.issue(&["shop.test".to_owned()].into(), ISSUED_AT, &random).unwrap();
            let name = if issuer == Issuer::Acme { "acme" } else { "cluster-ca" };
            let ingress = json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": {"rules": [{"host": "shop.test"}]},
                "metadata": {"name": "shop", "namespace": "default", "annotations": {"quorate.dev/tls": name}},
            });
            let annotations = json!({ISSUED_BY: issuer_id(&Snapshot::default(), issuer)});
            let data = json!({
                "tls.crt": BASE64.encode(issued.chain.as_bytes()), "tls.key": BASE64.encode(issued.key.as_bytes()),
            });
            let secret = json!({
                "apiVersion": "v1", "kind": "Secret", "data": data,
                "metadata": {"name": "shop-tls", "namespace": "default", "annotations": annotations},
            });
            let mut schedule = RenewalSchedule::default();
            schedule.record_issued(renewal_id(issued.chain.as_bytes()).unwrap(), Instant::default());
            Self { issuer, ingress, secret, schedule }
        }

        fn plan_at(&self, wall: Timestamp) -> Plan {
            let mut snapshot = Snapshot::default();
            for value in [builtin_class(), self.ingress.clone(), self.secret.clone()] {
                let object = Object::from_value(value).unwrap();
                let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
                let key = kind.key(object.namespace(), object.name()).unwrap();
                snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
            }
            Plan::new(&snapshot, self.issuer, &self.schedule, wall)
        }
    }

    #[test]
    fn certificate_is_reissued_for_age_hosts_or_issuer() {
        let mut site = Site::new(Issuer::ClusterCa);
        let fresh = site.plan_at(ISSUED_AT + DAY * 58);
        assert_eq!((fresh.due.len(), fresh.next_renewal), (0, Some(DAY)));
        assert_eq!(site.plan_at(ISSUED_AT + DAY * 59).due.len(), 1);
        site.ingress["spec"]["rules"][0]["host"] = json!("other.test");
        assert_eq!(site.plan_at(ISSUED_AT).due.len(), 1);

        let mut site = Site::new(Issuer::ClusterCa);
        site.secret["metadata"]["annotations"][ISSUED_BY] = json!("acme https://ca.test");
        assert_eq!(site.plan_at(ISSUED_AT).due.len(), 1);
    }

    #[test]
    fn certificate_that_is_not_valid_now_is_reissued() {
        for issuer in [Issuer::Acme, Issuer::ClusterCa] {
            let mut site = Site::new(issuer);
            assert!(site.plan_at(ISSUED_AT).due.is_empty());
            assert_eq!(site.plan_at(ISSUED_AT - DAY * 2).due.len(), 1, "not yet valid");
            assert_eq!(site.plan_at(ISSUED_AT + DAY * 90).due.len(), 1, "expired");
            site.secret["data"]["tls.key"] = Site::new(issuer).secret["data"]["tls.key"].clone();
            assert_eq!(site.plan_at(ISSUED_AT).due.len(), 1, "another key");
        }
    }

    #[test]
    fn secret_of_a_user_is_never_replaced() {
        let mut site = Site::new(Issuer::ClusterCa);
        site.secret["metadata"]["annotations"] = json!({});
        let plan = site.plan_at(ISSUED_AT + DAY * 100);
        assert!(plan.due.is_empty());
        assert!(plan.reasons.values().next().unwrap().contains("was not created by"));
    }

    #[test]
    fn advice_moves_the_renewal_but_leaves_time_for_retries() {
        let chain = BASE64.decode(Site::new(Issuer::Acme).secret["data"]["tls.crt"].as_str().unwrap().as_bytes());
        let certificate = WebCertificateInfo::parse(&chain.unwrap()).unwrap();
        for (advised_day, expected_day) in [(2, 2), (65, 65), (200, 74)] {
            let advice = Advice::RenewAt(ISSUED_AT + DAY * advised_day);
            assert_eq!(renewal_time(&certificate, advice), Some(ISSUED_AT + DAY * expected_day));
        }
    }

    #[test]
    fn failure_is_kept_until_its_inputs_change_or_the_certificate_is_current() {
        let mut site = Site::new(Issuer::Acme);
        let late = ISSUED_AT + DAY * 60;
        let due = site.plan_at(late).due.remove(0);
        assert!(due.replaces.is_some());
        let failure = json!({"inputs": due.inputs, "attempts": 3, "failedAt": 1, "retryAt": 2, "cause": "down"});
        let record = json!({"shop-tls": failure}).to_string();
        site.ingress["metadata"]["annotations"][issuance_failure::ANNOTATION] = json!(record);
        let failing = site.plan_at(late);
        assert_eq!(failing.due[0].failure.as_ref().unwrap().attempts, 3);
        assert!(failing.cleanups.is_empty());
        assert_eq!(site.plan_at(ISSUED_AT).cleanups.len(), 1);

        // A new leader does not know yet whether the CA has asked for an early renewal.
        site.schedule = RenewalSchedule::default();
        let undecided = site.plan_at(ISSUED_AT);
        assert!(undecided.due.is_empty() && undecided.cleanups.is_empty());
        assert_eq!(undecided.renewal_ids.len(), 1);

        site.ingress["spec"]["rules"][0]["host"] = json!("other.test");
        assert!(site.plan_at(late).due[0].failure.is_none());
    }
}
