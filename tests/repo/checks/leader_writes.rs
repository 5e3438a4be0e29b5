//! Check that a leader task reaches the store through admission, unless it is listed here.

use std::collections::BTreeSet;

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, strip_comment};

const LEADER: &str = "node/cluster/leader/src/";

/// The calls that write to the store without admission.
const DIRECT_WRITES: [&str; 3] = [".propose(", ".commit(", ".apply_decision("];

/// The files that may make those calls, by their path after [`LEADER`], each with the reason.
const EXEMPT: [(&str, &str); 14] = [
    ("tasks.rs", "it defines these calls, and creates the built-in classes"),
    ("tasks/api_services.rs", "APIServices are cluster-scoped"),
    ("tasks/certificate_signer.rs", "CertificateSigningRequests are cluster-scoped"),
    ("tasks/controllers.rs", "the controller manager has admitted its decisions"),
    ("tasks/ingress_certificates.rs", "it records events and removes an annotation"),
    ("tasks/ingress_certificates/failure.rs", "it records events and a bounded annotation"),
    ("tasks/keys.rs", "it encrypts the same data again"),
    ("tasks/notifications/state.rs", "the Secret is the cluster's own"),
    ("tasks/pod_admission.rs", "the controller manager has admitted the pods, and their review does so again"),
    ("tasks/rebalance.rs", "it only evicts pods"),
    ("tasks/scheduling.rs", "the scheduler has admitted its decisions"),
    ("tasks/tenant_writes.rs", "it calls admission"),
    ("tasks/upgrade.rs", "the state of an upgrade is cluster-scoped"),
    ("voters.rs", "Nodes are cluster-scoped"),
];

#[test]
fn leader_writes_for_tenants_only_through_admission() {
    let sources = files(".rs");
    let mut writers = BTreeSet::new();
    for (path, _, line) in non_test_lines(&sources) {
        if let Some(file) = path.strip_prefix(LEADER)
            && DIRECT_WRITES.iter().any(|call| strip_comment(line).contains(call))
        {
            writers.insert(file);
        }
    }
    let exempt = BTreeSet::from(EXEMPT.map(|(file, _)| file));
    let full_path = |file: &&str| format!("{LEADER}{file}");
    let unlisted: Vec<String> = writers.difference(&exempt).map(full_path).collect();
    assert_no_violations("use `commit_for_tenant`, or list the file with the reason", &unlisted);
    let obsolete: Vec<String> = exempt.difference(&writers).map(full_path).collect();
    assert_no_violations("these files no longer need their exemption", &obsolete);
}
