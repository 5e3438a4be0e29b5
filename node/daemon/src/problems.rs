//! The complete list of problems (pure): those of objects and certificates, and those that only the
//! [`ClusterHealth`] shows.

mod authority_expiry;
mod tls_settings;

use quorate_mesh::WebCertificateInfo;
use quorate_objects::{
    backstop::{self, Component},
    diagnosis::Finding,
    kinds::NODES,
    meta::age::human_duration,
    node_fault::NodeFault,
    object::Object,
    snapshot::Snapshot,
    upgrade::Upgrade,
};
use quorate_problems::{
    CLUSTER_KIND, NO_QUORUM, OBJECTS_UNCHECKED,
    certificate::{self, Certificate, CertificateError},
    scope,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::{
        cluster_status::{ClusterHealth, NodeAlarm, TaskStatus},
        problem::{Problem, Subject},
    },
};
use quorate_routing::address_conflict::cluster_address;

/// The node is [more than one release apart](upgrades.md#one-release-at-a-time) from the responding one, which refuses
/// its connections.
/// Manual: problems/nodes
pub(crate) const UNSUPPORTED_RELEASE: &str = "UnsupportedRelease";

/// The member and the responding node have [each committed writes that the other lacks](recovery.md#two-histories).
/// Manual: problems/nodes
pub(crate) const TWO_HISTORIES: &str = "TwoHistories";

const CHOOSE_A_HISTORY: &str = "both are kept until you choose: stop Quorate on all members, run `quorate cluster recover` \
    without --compare on a node with the history to keep, start it, and run `quorate join TOKEN --fresh` on the others; see \
    docs/reference/recovery.md";

/// The name of the background task that sends a node's heartbeats to the leader.
pub(crate) const HEARTBEAT_TASK: &str = "heartbeat";

/// Returns everything that is wrong now, for all namespaces and without a limit.
pub(crate) fn current(snapshot: &Snapshot, health: &ClusterHealth, now: Timestamp) -> Vec<Problem> {
    let cluster = Subject { kind: CLUSTER_KIND.to_owned(), namespace: None, name: health.cluster.to_string() };
    let checked = backstop::run_pass(Component::Problems, || check_objects(snapshot, now));
    let mut found = checked.unwrap_or_else(|| explain_unchecked(snapshot, &cluster, &health.answered));
    for finding in check_cluster(snapshot, health).into_iter().chain(authority_expiry::find(snapshot, now)) {
        found.push(finding.into_problem(cluster.clone()));
    }
    for (node, alarm) in &health.disk_alarms {
        // The node is short of disk space for the store.
        // Manual: problems/nodes
        let finding = Finding::error("StoreDiskLow", alarm).hint("free space on the disk of the node's data directory");
        found.push(finding.into_problem(node_subject(node)));
    }
    for alarm in &health.node_alarms {
        let subject = node_subject(&alarm.node);
        let finding = if let Some(hint) = hint_for_silent_node(&alarm.reason) {
            // The node has responded, so its missing heartbeats are not due to power or the network.
            let is_replaced = |reason: &str| reason == "NodeNotReady" || reason == alarm.reason;
            found.retain(|problem| problem.object != subject || !is_replaced(&problem.reason));
            Finding::error("Alarm", &alarm.message).hint(hint)
        } else if alarm.reason == NodeFault::MembersRelayed.condition_type() {
            Finding::warning("Alarm", &alarm.message).hint(NodeFault::MembersRelayed.hint())
        } else {
            Finding::warning("Alarm", &alarm.message)
        };
        found.push(Problem { reason: alarm.reason.clone(), ..finding.into_problem(subject) });
    }
    // Heartbeats go to the leader, so their failure would only repeat a lost quorum.
    let has_quorum = check_quorum(health).is_none();
    let tasks = health.tasks.iter().filter(|task| has_quorum || task.name != HEARTBEAT_TASK);
    // Every task that writes would repeat a disk failure.
    let tasks = tasks.filter(|task| disk_failure(health, &task.node).is_none());
    found.extend(tasks.filter_map(check_task));
    quorate_problems::sort(&mut found);
    found
}

/// Returns the hint for an alarm, if its reason explains why a node counts as unreachable.
fn hint_for_silent_node(reason: &str) -> Option<&'static str> {
    if reason == UNSUPPORTED_RELEASE {
        return Some("the node's containers keep running; see `Upgrading by hand` in docs/guides/upgrade.md");
    }
    if reason == TWO_HISTORIES {
        return Some(CHOOSE_A_HISTORY);
    }
    let faults = [NodeFault::DiskFailed, NodeFault::StateOutdated];
    faults.into_iter().find(|fault| fault.condition_type() == reason).map(NodeFault::hint)
}

/// Returns the alarm that the disk of `node` has failed, if there is one.
pub(crate) fn disk_failure<'a>(health: &'a ClusterHealth, node: &str) -> Option<&'a NodeAlarm> {
    let reason = NodeFault::DiskFailed.condition_type();
    health.node_alarms.iter().find(|alarm| alarm.node == node && alarm.reason == reason)
}

fn check_objects(snapshot: &Snapshot, now: Timestamp) -> Vec<Problem> {
    let mut found = quorate_problems::find(snapshot, now);
    for mut problem in
        certificate::find(snapshot, now, read_certificate).into_iter().chain(tls_settings::find(snapshot, now))
    {
        scope::assign(snapshot, &mut problem);
        found.push(problem);
    }
    found
}

/// Returns the problems that stand for those of the objects while safe mode pauses their check.
fn explain_unchecked(snapshot: &Snapshot, cluster: &Subject, own_node: &str) -> Vec<Problem> {
    let cause = format!("{own_node} is in safe mode, and looks for no problems of workloads, volumes or other nodes");
    let unchecked = Finding::error(OBJECTS_UNCHECKED, cause).hint("ask another node, or wait until safe mode ends");
    let mut found = vec![unchecked.into_problem(cluster.clone())];
    // The Node's condition has the same text, but the Node is among the unchecked objects.
    if let Some(notice) = backstop::notices(snapshot).safe_mode {
        let fault = NodeFault::SafeMode;
        let finding = Finding::error(fault.condition_type(), notice).hint(fault.hint());
        found.push(finding.into_problem(node_subject(own_node)));
    }
    found
}

fn read_certificate(secret: &Object) -> Result<Certificate, CertificateError> {
    let (chain, key) = certificate::key_pair(secret)?;
    let WebCertificateInfo { hosts, not_before, not_after, .. } =
        WebCertificateInfo::of_key_pair(&chain, &key).map_err(|error| CertificateError::Rejected(Box::new(error)))?;
    Ok(Certificate { hosts, not_before, not_after })
}

fn node_subject(name: &str) -> Subject {
    Subject { kind: NODES.kind.to_string(), namespace: None, name: name.to_owned() }
}

fn check_cluster(snapshot: &Snapshot, health: &ClusterHealth) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_quorum(health));
    if let Ok(Some(upgrade)) = Upgrade::read(snapshot)
        && upgrade.reason.is_some()
        && let Some(summary) = upgrade.summary()
    {
        // An [upgrade](upgrades.md#when-a-node-fails) has stopped before it was complete.
        // Manual: problems/cluster
        findings.push(Finding::warning("UpgradeStopped", summary).hint("run `quorate upgrade status`"));
    }
    if let Some(Err(conflict)) = cluster_address(snapshot) {
        // No node holds the cluster's [floating address](services.md#choice-of-the-node), for example because another
        // device answers at it.
        // Manual: problems/cluster
        let finding = Finding::error("AddressUnavailable", format!("no node holds the cluster's address: {conflict}"));
        findings.push(finding.hint("free that address, or choose another with `quorate address`"));
    }
    findings
}

fn check_quorum(health: &ClusterHealth) -> Option<Finding> {
    let cause = match &health.problem {
        Some(problem) => problem.as_str(),
        None if health.has_deserted_leader() => "the leader cannot reach a majority of the voters",
        None => return None,
    };
    let has_alarm = |reason: &str| health.node_alarms.iter().any(|alarm| alarm.reason == reason);
    let remedy = match disk_failure(health, &health.answered) {
        Some(_) => "repair its disk, or ask another member",
        // The other members are alive, so a recovery would split the cluster.
        None if has_alarm(TWO_HISTORIES) => CHOOSE_A_HISTORY,
        None if has_alarm(UNSUPPORTED_RELEASE) => {
            "give the members the same release, as the problem UnsupportedRelease says"
        }
        None => "start or reconnect the other members; if they are lost for good, run `quorate cluster recover`",
    };
    let hint = format!("{} cannot confirm the cluster's state: {remedy}", health.answered);
    Some(Finding::error(NO_QUORUM, cause).hint(hint))
}

fn check_task(task: &TaskStatus) -> Option<Problem> {
    let seconds = task.persistent_failure_seconds()?;
    let duration = human_duration(i64::try_from(seconds).unwrap_or(i64::MAX));
    let cause = format!("its task {} has been failing for {duration}: {}", task.name, task.last_error.as_deref()?);
    // A [background task](#background-tasks) of a member is failing. The reason is the name of the task, followed by
    // the word "Failing", as in `ScheduledBackupFailing`.
    // Manual: problems/nodes; grace: {MIN_FAILING_SECONDS:seconds}
    let problem = Finding::warning("Failing", cause).into_problem(node_subject(&task.node));
    // Each task of a node is a problem of its own, so it needs a reason of its own.
    Some(Problem { reason: format!("{}{}", upper_camel_case(&task.name), problem.reason), ..problem })
}

fn upper_camel_case(snake_case: &str) -> String {
    let mut converted = String::new();
    for word in snake_case.split('_') {
        let mut letters = word.chars();
        converted.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        converted.extend(letters);
    }
    converted
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;
    use quorate_mesh::WebCertificate;
    use quorate_proto::{ids::ClusterId, testing::SeededRandom};
    use serde_json::{Value, json};

    use super::*;

    /// Returns the kind and the reason of each problem of a cluster whose health has these fields.
    fn reasons(fields: &Value) -> Vec<String> {
        let mut health = json!({"cluster": ClusterId(7), "answered": "n1", "standing": "member", "term": 1,
            "revision": 1, "simulated": false, "members": []});
        health.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let found = current(&Snapshot::default(), &serde_json::from_value(health).unwrap(), Timestamp::UNIX_EPOCH);
        found.iter().map(|problem| format!("{} {}", problem.object.kind, problem.reason)).collect()
    }

    #[test]
    fn key_must_belong_to_the_certificate() {
        let (random, now) = (SeededRandom::new(1), Timestamp::from_second(1_800_000_000).unwrap());
        let authority = WebCertificate::authority(now, &random).unwrap();
        let issued = authority.issue(&["shop.test".to_owned()].into(), now, &random).unwrap();
        let read_with = |key: &str| {
            let data =
                json!({"tls.crt": BASE64.encode(issued.chain.as_bytes()), "tls.key": BASE64.encode(key.as_bytes())});
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "data": data});
            read_certificate(&Object::from_value(secret).unwrap())
        };
        assert!(read_with(&issued.key).unwrap().hosts.contains("shop.test"));
        assert_eq!(
            read_with(&authority.key).unwrap_err().to_string(),
            quorate_mesh::KeyPairError::KeyMismatch.to_string()
        );

        // A certificate of X.509 version 1, or one for an address, has no DNS name either.
        let data = json!({
            "tls.crt": BASE64.encode(authority.chain.as_bytes()), "tls.key": BASE64.encode(authority.key.as_bytes()),
        });
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "data": data});
        assert!(read_certificate(&Object::from_value(secret).unwrap()).unwrap().hosts.is_empty());
    }

    #[test]
    fn disk_failure_replaces_the_failures_of_the_nodes_tasks() {
        let fields = json!({
            "nodeAlarms": [{"node": "n2", "reason": "DiskFailed", "message": "n2: the disk has turned read-only"}],
            "tasks": [{"node": "n2", "name": "heartbeat", "running": true, "errors": 60, "failingSeconds": 60,
                "lastError": "this node knows no leader"}],
        });
        assert_eq!(reasons(&fields), ["Node DiskFailed"]);
    }

    #[test]
    fn member_that_refuses_the_release_of_the_others_is_not_told_to_recover() {
        let health = json!({"cluster": ClusterId(7), "answered": "n1", "standing": "member", "term": 1,
            "revision": 1, "simulated": false, "members": [], "problem": "no leader",
            "nodeAlarms": [{"node": "n2", "reason": UNSUPPORTED_RELEASE, "message": "n2 runs 0.4.0"}]});
        let found = current(&Snapshot::default(), &serde_json::from_value(health).unwrap(), Timestamp::UNIX_EPOCH);
        let text = serde_json::to_string(&found).unwrap();
        assert!(text.contains("give the members the same release") && !text.contains("cluster recover"), "{text}");
    }

    #[test]
    fn health_becomes_problems_with_the_quorum_first() {
        assert!(reasons(&json!({"tolerates": 0, "tolerance": "no failure"})).is_empty());
        assert_eq!(reasons(&json!({"tolerance": "no quorum"})), ["Cluster NoQuorum"]);

        let task = |name: &str, seconds: u64| {
            json!({"node": "n2", "name": name, "running": true, "errors": 4, "failingSeconds": seconds,
                "lastError": "the disk is full"})
        };
        let fields = json!({
            "problem": "no leader",
            "alarms": ["the disk of n2 is full", "the backup is overdue"],
            "diskAlarms": {"n2": "the disk of n2 is full"},
            "nodeAlarms": [
                {"node": "n1", "reason": "BackupOverdue", "message": "the backup is overdue"},
                {"node": "n3", "reason": "ClockRejected", "message": "the clock of n3 is behind"},
            ],
            "tasks": [task("scheduled_backup", 900), task("heartbeat", 3)],
        });
        let expected = [
            "Cluster NoQuorum",
            "Node StoreDiskLow",
            "Node BackupOverdue",
            "Node ScheduledBackupFailing",
            "Node ClockRejected",
        ];
        assert_eq!(reasons(&fields), expected);

        let tasks = [task("heartbeat", 60)];
        assert_eq!(reasons(&json!({"tasks": tasks})), ["Node HeartbeatFailing"]);
        assert_eq!(reasons(&json!({"problem": "no leader", "tasks": tasks})), ["Cluster NoQuorum"]);
    }
}
