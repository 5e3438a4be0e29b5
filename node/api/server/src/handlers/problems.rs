//! The list of problems, reduced to what its reader may see.
//!
//! Invariant: the response does not depend on the problems that the user may not see, not even in
//! its counts.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{EVENTS, INGRESSES, Kind, NODES, PODS, SERVICES},
    snapshot::Snapshot,
};
use quorate_offload::offload_if;
use quorate_problems::{
    CLUSTER_KIND, NO_QUORUM, OBJECTS_UNCHECKED, deletion::DELETION_STUCK, silence, workload::CONTROLLERS,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{
        Response,
        problem::{Problem, ProblemList, SilencedProblem, Subject, select_fairly},
    },
};

use super::Shared;
use crate::{
    authorization::rbac,
    backend::{Attributes, Caller, GROUP, UserInfo},
};

/// Maximum number of problems in a response, which must fit in one frame.
const MAX_LISTED: usize = 400;
const MAX_SILENCED: usize = 100;

/// Number of problems that can be authorized in about a millisecond.
const FEW_PROBLEMS: usize = 16;

impl Shared {
    /// Lists the problems of one namespace or of all, together with those of the cluster.
    pub(super) async fn list_problems(&self, caller: &Caller, namespace: Option<&str>) -> Result<Response, ApiError> {
        let problems = self.cluster.problems().await?;
        // The local state, so that the list is also available without a quorum.
        let snapshot = self.objects.latest();
        let user = caller.user();
        let cluster = self.settings.cluster.to_string();
        let list = offload_if(problems.len() > FEW_PROBLEMS, || {
            Reader::new(&user, &snapshot, &cluster).select(&problems, namespace, self.clock.wall())
        });
        let encoded = serde_json::to_vec(&list)
            .map_err(|error| ApiError::new(Reason::Internal, "failed to encode the problems", error.to_string()))?;
        Ok(Response::Problems(Document(encoded.into())))
    }
}

/// A user's permissions, as far as they concern problems.
struct Reader<'a> {
    user: &'a UserInfo,
    snapshot: &'a Snapshot,
    /// The name in the subject of the cluster's own problems.
    cluster: &'a str,
    may_see_status: bool,
    /// The results of [`Self::may_list`], by the key prefix of the kind in the namespace.
    decisions: BTreeMap<String, bool>,
}

impl<'a> Reader<'a> {
    fn new(user: &'a UserInfo, snapshot: &'a Snapshot, cluster: &'a str) -> Self {
        let may_see_status = rbac::is_allowed(user, &Attributes::new("get", GROUP, "clusters/status"), snapshot);
        Self { user, snapshot, cluster, may_see_status, decisions: BTreeMap::new() }
    }

    fn select(&mut self, problems: &[Problem], namespace: Option<&str>, now: Timestamp) -> ProblemList {
        let silences = silence::current(self.snapshot, now);
        let (mut visible, mut silenced) = (Vec::new(), Vec::new());
        for problem in problems {
            let own_namespace = problem.object.namespace.as_deref();
            let is_requested = namespace.is_none() || own_namespace.is_none() || own_namespace == namespace;
            if is_requested && self.may_see(problem) {
                match silences.iter().find(|entry| entry.covers(problem)) {
                    Some(entry) => silenced.push(SilencedProblem {
                        object: problem.object.clone(),
                        reason: problem.reason.clone(),
                        scope: problem.scope.clone(),
                        key: entry.key.clone(),
                        silence: entry.terms.silence.clone(),
                    }),
                    None => visible.push(problem),
                }
            }
        }
        silenced.truncate(MAX_SILENCED);
        let listed = select_fairly(&visible, MAX_LISTED);
        let mut list = ProblemList {
            omitted: visible.len() - listed.len(),
            problems: listed.into_iter().map(|problem| self.redact(problem)).collect(),
            unchecked: Vec::new(),
            silenced,
        };
        if problems.iter().any(|problem| problem.reason == NO_QUORUM) {
            list.unchecked.push("changes since the responding node lost its quorum".to_owned());
        }
        if problems.iter().any(|problem| problem.reason == OBJECTS_UNCHECKED) {
            list.unchecked.push("the objects, because the responding node is in safe mode".to_owned());
        }
        if !self.may_see_status {
            list.unchecked
                .push("the nodes and the cluster's health, because you may not get clusters/status".to_owned());
        }
        let mut main_kinds = CONTROLLERS.into_iter().chain([&PODS, &SERVICES, &INGRESSES]);
        if !main_kinds.all(|kind| self.may_list(kind, namespace)) {
            list.unchecked.push("the objects that you may not list".to_owned());
        }
        list
    }

    fn may_see(&mut self, problem: &Problem) -> bool {
        // These tell every reader that the rest of the list is out of date or incomplete.
        if problem.reason == NO_QUORUM || problem.reason == OBJECTS_UNCHECKED {
            return true;
        }
        let Subject { kind, namespace, name } = &problem.object;
        let is_cluster = kind == CLUSTER_KIND && name == self.cluster;
        if namespace.is_none() && (is_cluster || *kind == NODES.kind) {
            return self.may_see_status;
        }
        // A subject has no API group, so the user needs access to every kind that it can mean.
        let snapshot = self.snapshot;
        let served = snapshot.kinds().served();
        let candidates: Vec<&Kind> =
            served.filter(|known| known.kind == *kind && known.namespaced == namespace.is_some()).collect();
        !candidates.is_empty() && candidates.into_iter().all(|known| self.may_list(known, namespace.as_deref()))
    }

    /// Removes a cause that quotes objects which the user may not list.
    fn redact(&mut self, problem: &Problem) -> Problem {
        let namespace = problem.object.namespace.as_deref();
        let Some(hidden) = quoted_kinds(problem).into_iter().find(|kind| !self.may_list(kind, namespace)) else {
            return problem.clone();
        };
        let cause = format!("{}; the details need the permission to list {}", problem.reason, hidden.plural);
        Problem { cause, hint: None, ..problem.clone() }
    }

    fn may_list(&mut self, kind: &Kind, namespace: Option<&str>) -> bool {
        let (user, snapshot) = (self.user, self.snapshot);
        *self.decisions.entry(kind.prefix(namespace)).or_insert_with(|| {
            let attributes = Attributes::new("list", &kind.group, &kind.plural).on(namespace.unwrap_or_default(), "");
            rbac::is_allowed(user, &attributes, snapshot)
        })
    }
}

/// Returns the other kinds whose contents the cause of a problem may quote.
fn quoted_kinds(problem: &Problem) -> Vec<&'static Kind> {
    let kind = problem.object.kind.as_str();
    if problem.reason == DELETION_STUCK || kind == SERVICES.kind {
        vec![&PODS]
    } else if kind == INGRESSES.kind {
        vec![&SERVICES]
    } else if kind == PODS.kind || CONTROLLERS.iter().any(|controller| kind == controller.kind) {
        vec![&PODS, &EVENTS]
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::{
        diagnosis::Finding,
        kinds::{CONFIGMAPS, ROLEBINDINGS, ROLES},
        object::Object,
        settings::NAMESPACE,
    };
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn problem(kind: &str, namespace: Option<&str>, reason: &'static str) -> Problem {
        let object = Subject { kind: kind.to_owned(), namespace: namespace.map(str::to_owned), name: "x".to_owned() };
        Finding::error(reason, "the cause").into_problem(object)
    }

    /// Returns a cluster in which ada may list these resources in the namespace `shop`.
    fn granting(resources: &[&str]) -> Snapshot {
        let metadata = json!({"name": "reader", "namespace": "shop"});
        let role = json!({"apiVersion": ROLES.api_version(), "kind": "Role", "metadata": metadata,
            "rules": [{"verbs": ["list"], "apiGroups": ["", "apps"], "resources": resources}]});
        let binding = json!({"apiVersion": ROLES.api_version(), "kind": "RoleBinding", "metadata": metadata,
            "roleRef": {"apiGroup": ROLES.group, "kind": "Role", "name": "reader"},
            "subjects": [{"apiGroup": ROLES.group, "kind": "User", "name": "ada"}]});
        let mut snapshot = Snapshot::default();
        for (kind, value) in [(&ROLES, role), (&ROLEBINDINGS, binding)] {
            let document = Object::from_value(value).unwrap().to_document();
            snapshot.commit(&Txn::new().put(kind.key(Some("shop"), "reader").unwrap(), document)).unwrap();
        }
        snapshot
    }

    #[test]
    fn user_sees_only_listable_objects_and_a_lost_quorum() {
        let problems = [
            problem("Cluster", None, NO_QUORUM),
            problem("Cluster", None, "Alarm"),
            problem("Node", None, "NodeNotReady"),
            problem("Deployment", Some("lab"), "CrashLoop"),
            problem("Deployment", Some("shop"), "CrashLoop"),
            problem("Secret", Some("shop"), DELETION_STUCK),
        ];
        let ada = UserInfo::new("ada", ["staff"]);
        let select = |resources: &[&str]| Reader::new(&ada, &granting(resources), "x").select(&problems, None, NOW);

        let list = select(&["deployments", "pods", "events"]);
        assert_eq!(list.problems, [problems[0].clone(), problems[4].clone()]);
        assert_eq!((list.omitted, list.unchecked.len()), (0, 3));
        let redacted = select(&["deployments"]);
        assert_eq!(redacted.problems[1].cause, "CrashLoop; the details need the permission to list pods");
    }

    #[test]
    fn silence_hides_one_problem_until_it_ends_but_never_a_lost_quorum() {
        let problems = [
            problem("Cluster", None, NO_QUORUM),
            problem("Deployment", Some("shop"), "CrashLoop"),
            problem("Deployment", Some("shop"), "NotReady"),
        ];
        let entry = json!({"because": "planned", "until": "1970-01-02T00:00:00Z"}).to_string();
        let key = silence::key;
        let metadata = json!({"name": silence::NAME, "namespace": NAMESPACE});
        let silences = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata,
            "data": {key(&problems[0]): entry, key(&problems[1]): entry}});
        let mut snapshot = granting(&["deployments", "pods", "events"]);
        let stored_at = CONFIGMAPS.key(Some(NAMESPACE), silence::NAME).unwrap();
        snapshot.commit(&Txn::new().put(stored_at, Document(silences.to_string().into()))).unwrap();
        let ada = UserInfo::new("ada", ["staff"]);
        let select = |now| Reader::new(&ada, &snapshot, "x").select(&problems, None, now);

        let during = select(NOW);
        assert_eq!(during.problems, [problems[0].clone(), problems[2].clone()]);
        assert_eq!(during.silenced.iter().map(|entry| entry.reason.as_str()).collect::<Vec<_>>(), ["CrashLoop"]);
        assert_eq!(select("1970-01-02T00:00:00Z".parse().unwrap()).problems, problems);
    }

    #[test]
    fn every_user_learns_that_the_objects_are_unchecked() {
        let problems = [problem("Cluster", None, OBJECTS_UNCHECKED), problem("Node", None, "SafeMode")];
        let ada = UserInfo::new("ada", ["staff"]);
        let list = Reader::new(&ada, &granting(&["pods"]), "x").select(&problems, Some("shop"), NOW);
        assert_eq!(list.problems, problems[..1]);
        assert_eq!(list.unchecked[0], "the objects, because the responding node is in safe mode");
    }

    #[test]
    fn limit_applies_after_the_namespace_is_selected() {
        let mut problems = vec![problem("Pod", Some("lab"), "CrashLoop"); MAX_LISTED];
        problems.extend([problem("Node", None, "NodeNotReady"), problem("Pod", Some("shop"), "CrashLoop")]);
        let (root, snapshot) = (UserInfo::administrator("root"), Snapshot::default());

        let all = Reader::new(&root, &snapshot, "x").select(&problems, None, NOW);
        assert_eq!((all.problems.len(), all.omitted, all.unchecked.len()), (MAX_LISTED, 2, 0));
        assert_eq!(all.problems[MAX_LISTED - 2..], problems[MAX_LISTED..], "only the flooding namespace loses entries");
        let shop = Reader::new(&root, &snapshot, "x").select(&problems, Some("shop"), NOW);
        assert_eq!(shop.problems, problems[MAX_LISTED..]);
    }
}
