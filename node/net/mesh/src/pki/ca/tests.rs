//! Tests for certificate issuance and for the request fields that the CA ignores.

use quorate_proto::{kv::txn::Revision, testing::SeededRandom};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::*;
use crate::{
    pki::certificate::{Leaf, read_leaf},
    testing::{authority, days, wall},
};

const NODE: NodeId = NodeId(7);

fn overreaching_request(key: &KeyPair) -> Vec<u8> {
    let mut requested = CertificateParams::new(vec!["admin.example.org".to_owned()]).unwrap();
    requested.subject_alt_names.push(uri_name("spiffe://other/node/1".to_owned()).unwrap());
    requested.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    requested.serialize_request(key).unwrap().der().to_vec()
}

#[test]
fn only_public_key_is_taken_from_request() {
    let authority = authority(1);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let leaf = authority
        .issue_node(&overreaching_request(&key), (NODE, NodeRole::Member), wall(), &SeededRandom::new(1))
        .unwrap();
    let (_, certificate) = X509Certificate::from_der(&leaf).unwrap();
    assert!(!certificate.is_ca());
    assert_eq!(certificate.tbs_certificate.subject_pki.raw, key.subject_public_key_info());
    let names = certificate.subject_alternative_name().unwrap().unwrap();
    let names: Vec<String> = names.value.general_names.iter().map(ToString::to_string).collect();
    let (cluster, node) = (authority.cluster(), NODE);
    assert_eq!(
        names,
        [
            format!("URI(spiffe://{cluster}/node/{node})"),
            format!("DNSName({node}.node.{cluster}.internal)"),
            "DNSName(join.quorate.internal)".to_owned(),
        ]
    );
}

#[test]
fn node_certificate_is_valid_from_epoch_for_30_days() {
    let key = PrivateKey::generate().unwrap();
    let leaf = authority(1)
        .issue_node(&key.signing_request().unwrap(), (NODE, NodeRole::Member), wall(), &SeededRandom::new(1))
        .unwrap();
    let (_, certificate) = X509Certificate::from_der(&leaf).unwrap();
    assert_eq!(certificate.validity().not_before.timestamp(), 0);
    assert_eq!(certificate.validity().not_after.timestamp(), days(30).as_second());
    let named = Leaf {
        cluster: ClusterId(1),
        subject: Subject::Node(NODE),
        role: NodeRole::Member,
        registered_at: None,
        not_after: days(30),
    };
    assert_eq!(read_leaf(&leaf).unwrap(), named);
}

#[test]
fn node_certificate_states_when_the_node_was_registered() {
    let request = PrivateKey::generate().unwrap().signing_request().unwrap();
    for (epoch, revision) in [(0, 0), (0, 42), (u64::MAX, u64::MAX)] {
        let registered_at = RegisteredAt { epoch, revision: Revision(revision) };
        let leaf = authority(1)
            .issue_registered_node(&request, (NODE, NodeRole::Witness), registered_at, wall(), &SeededRandom::new(1))
            .unwrap();
        let read = read_leaf(&leaf).unwrap();
        assert_eq!(read.registered_at, Some(registered_at));
        assert_eq!((read.subject, read.role), (Subject::Node(NODE), NodeRole::Witness));
    }
}

#[test]
fn user_certificate_is_client_only() {
    let key = PrivateKey::generate().unwrap();
    let leaf = authority(1)
        .issue_user(&key.signing_request().unwrap(), "ada@example.org", wall(), &SeededRandom::new(1))
        .unwrap();
    let (_, certificate) = X509Certificate::from_der(&leaf).unwrap();
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.client_auth && !usage.server_auth && !usage.any);
    assert_eq!(read_leaf(&leaf).unwrap().subject, Subject::User("ada@example.org".to_owned()));
}

#[test]
fn path_like_user_names_are_rejected() {
    let request = PrivateKey::generate().unwrap().signing_request().unwrap();
    let long = "a".repeat(65);
    for name in ["", "a/b", "node/7", "..", "a b", "a%2fb", "ä", &long] {
        let refused = authority(1).issue_user(&request, name, wall(), &SeededRandom::new(1));
        assert!(matches!(refused, Err(IdentityError::UserName(_))), "{name}");
    }
}

#[test]
fn wrong_algorithm_or_bad_request_is_rejected() {
    let authority = authority(1);
    let issue = |request: &[u8]| authority.issue_node(request, (NODE, NodeRole::Member), wall(), &SeededRandom::new(1));
    let other = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    assert!(matches!(issue(&overreaching_request(&other)), Err(IdentityError::Algorithm)));
    let mut unsigned = overreaching_request(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
    let last = unsigned.len() - 1;
    unsigned[last] ^= 1;
    assert!(matches!(issue(&unsigned), Err(IdentityError::Certificate(_))));
    assert!(matches!(issue(&[0; MAX_REQUEST + 1]), Err(IdentityError::TooLarge { .. })));
}

#[test]
fn ca_loads_from_parts_only_with_matching_key() {
    let (ours, theirs) = (authority(1), authority(2));
    let back = ClusterAuthority::from_parts(ours.certificate().clone(), ours.key().clone()).unwrap();
    assert_eq!((back.cluster(), back.pin().unwrap()), (ClusterId(1), ours.pin().unwrap()));
    let mixed = ClusterAuthority::from_parts(ours.certificate().clone(), theirs.key().clone());
    assert!(matches!(mixed, Err(IdentityError::KeyMismatch)));
}

#[test]
fn registered_user_never_has_the_administrator_form() {
    let (ca, request) = (authority(1), PrivateKey::generate().unwrap().signing_request().unwrap());
    let issue = |name, id| ca.issue_registered_user(&request, (name, id), None, wall(), &SeededRandom::new(1));
    let subject = read_leaf(&issue("ada", "0f").unwrap()).unwrap().subject;
    assert_eq!(subject.to_string(), "registered/ada/0f", "release 0.1 accepts only `node/` and `user/`");
    assert!(issue("../user/ada", "0f").is_err() && issue("ada", "").is_err());
}

#[test]
fn serving_certificate_identifies_no_caller() {
    let issue = |name: &str| authority(1).issue_serving(&[name.to_owned()], wall(), &SeededRandom::new(1));
    for name in ["10.0.0.1", "fd00::1", "api.example.org", "*.example.org"] {
        assert!(read_leaf(&issue(name).unwrap().leaf).is_err(), "{name}");
    }
    assert_eq!(issue("a b").unwrap_err().to_string(), "`a b` is neither a DNS name nor an IP address");
}

#[test]
fn token_signer_refuses_to_sign_a_certificate() {
    let ca = authority(1);
    let signer = ca.token_signer().unwrap();
    assert_eq!(signer.sign(b"eyJhbGciOiJFUzI1NiJ9.e30").unwrap().len(), 64);
    assert!(signer.sign(ca.certificate()).is_err());
}

#[test]
fn bridge_lets_the_old_ca_verify_the_new_one_but_not_the_reverse() {
    use crate::pki::{identity::Identity, verify};
    let (old, random) = (authority(1), SeededRandom::new(5));
    let (new, bridge) = old.successor(wall(), &random).unwrap();
    let is_trusted = |issuer: &ClusterAuthority, trusted: &[Bytes]| {
        let mut credentials = Identity::issue(issuer, NODE, wall(), &random).unwrap().credentials;
        credentials.authorities.push(bridge.clone());
        let chain = verify::certified_key(&credentials).unwrap().cert.clone();
        let verifier = verify::client_verifier(verify::roots(trusted).unwrap()).unwrap();
        verifier.verify_client_cert(&chain[0], &chain[1..], verify::unix_time(wall()).unwrap()).is_ok()
    };
    assert!(is_trusted(&new, std::slice::from_ref(old.certificate())));
    assert!(is_trusted(&new, std::slice::from_ref(new.certificate())));
    assert!(!is_trusted(&old, &[new.certificate().clone(), bridge.clone()]));
    let (newest, second_bridge) = new.successor(wall(), &random).unwrap();
    assert!(!is_trusted(&new, &[newest.certificate().clone(), second_bridge, bridge.clone()]), "a bridge is no root");
}

#[test]
fn server_certificates_have_a_subject_but_no_common_name() {
    let (authority, random) = (authority(1), SeededRandom::new(1));
    let request = PrivateKey::generate().unwrap().signing_request().unwrap();
    let of_node = authority.issue_node(&request, (NODE, NodeRole::Worker), wall(), &random).unwrap();
    let serving = authority.issue_serving(&["example.org".to_owned()], wall(), &random).unwrap().leaf;
    for (leaf, expected) in [(of_node, format!("OU=quorate node {NODE}")), (serving, "OU=quorate server".to_owned())] {
        let (_, certificate) = X509Certificate::from_der(&leaf).unwrap();
        assert_eq!(certificate.subject().to_string(), expected);
    }
}
