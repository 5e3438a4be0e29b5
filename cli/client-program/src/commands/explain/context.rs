//! Cluster snapshot and output tree for `quorate explain why`.
//!
//! Each line is indented below the line that it explains.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::OnceLock,
};

use quorate_client::output::{escape, object_name};
use quorate_commands::{events, resource::targets::Target};
use quorate_objects::{
    accessors::Condition,
    diagnosis::{Finding, Inspector},
    kinds::{EVENTS, INGRESSES, Kind, NAMESPACES, NETWORKPOLICIES, NODES, PODS, SERVICES},
    meta::age,
    node_fault::NodeFault,
    object::Object,
    snapshot::Snapshot,
};
use quorate_problems::{
    Warnings, deletion,
    ingress::{Backend, Route, follow, routes},
    replication, scope,
    service::selected_pods,
};
use quorate_proto::{
    clock::Timestamp,
    kv::txn::Txn,
    rpc::problem::{Problem, Subject},
};

use super::{ingress, listening::PortTests, network_policy, node, pod, service, workload};

/// Maximum number of warning events shown per object, newest first.
const MAX_WARNINGS: usize = 2;

/// The faults with which a node's self-test reports traffic that does not arrive.
const NETWORK_FAULTS: [NodeFault; 4] = [
    NodeFault::PublishedPortsUnreachable,
    NodeFault::ServicesUnreachable,
    NodeFault::PodTrafficBlocked,
    NodeFault::PeersUnreachable,
];

/// A snapshot of all objects that an explanation may refer to.
pub(super) struct ExplainContext {
    pub(super) objects: Snapshot,
    pub(super) now: Timestamp,
    /// The pod that `--from` names.
    pub(super) client: Option<Object>,
    /// The leader's latest reasons why the object is pending.
    pub(super) leader_reasons: Vec<String>,
    /// The problems that the cluster reports. Fetched only for Services, claims and the built-in Ingress class.
    pub(super) reported_problems: Vec<Problem>,
    /// The tests of the ports to which the object leads.
    pub(super) port_tests: PortTests,
    /// The kinds that could not be fetched.
    unreadable: Vec<Kind>,
    /// What could not be checked, by cause.
    unchecked: BTreeMap<String, BTreeSet<String>>,
    /// Derived from `objects` on first use, when all of them have been added.
    warnings: OnceLock<Warnings>,
}

/// The output text, in which each cause is indented below its effect.
#[derive(Debug, Default)]
pub(super) struct Explanation(String);

impl Explanation {
    pub(super) fn line(&mut self, depth: usize, text: &str) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "{}{}", "  ".repeat(depth), escape::line(text.trim_end()));
    }

    /// Appends the cause of a finding, and its hint below it.
    pub(super) fn finding(&mut self, depth: usize, finding: &Finding) {
        self.line(depth, &finding.cause);
        self.hint(depth + 1, finding);
    }

    /// Appends the hint of a finding whose cause has been described.
    pub(super) fn hint(&mut self, depth: usize, finding: &Finding) {
        if let Some(hint) = &finding.hint {
            self.line(depth, &format!("hint: {hint}"));
        }
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.0.push_str(&other.0);
    }
}

impl ExplainContext {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            objects: Snapshot::default(),
            now,
            client: None,
            leader_reasons: Vec::new(),
            reported_problems: Vec::new(),
            port_tests: PortTests::default(),
            unreadable: Vec::new(),
            unchecked: BTreeMap::new(),
            warnings: OnceLock::new(),
        }
    }

    /// Records that the objects of a kind could not be fetched, so that none counts as missing.
    pub(super) fn mark_unreadable(&mut self, kind: &Kind, because: &str) {
        self.unreadable.push(kind.clone());
        self.mark_unchecked(&kind.plural, because);
    }

    /// Records something that the explanation leaves out.
    pub(super) fn mark_unchecked(&mut self, what: &str, because: &str) {
        self.unchecked.entry(because.to_owned()).or_default().insert(what.to_owned());
    }

    /// Returns the nodes' problems that stand in the way of requests, and those with one of `other_reasons`.
    /// They are only warnings, because other nodes may still serve the object.
    pub(super) fn node_findings(&self, other_reasons: &[&'static str]) -> Vec<Finding> {
        let reasons = || NETWORK_FAULTS.map(NodeFault::condition_type).into_iter().chain(other_reasons.iter().copied());
        let mut findings = Vec::new();
        for problem in &self.reported_problems {
            let cause = || format!("node/{}: {}", problem.object.name, problem.cause);
            findings.extend(
                reasons().find(|reason| *reason == problem.reason).map(|reason| Finding::warning(reason, cause())),
            );
        }
        findings
    }

    /// Appends the problems of a claim's replication. The claim is in the namespace of `object`.
    pub(super) fn append_replication(&self, object: &Object, claim: &str, depth: usize, explanation: &mut Explanation) {
        let is_own = |problem: &&Problem| replication::is_about(problem, object.namespace(), claim);
        for problem in self.reported_problems.iter().filter(is_own) {
            explanation.line(depth, &format!("pvc/{claim}: {}", problem.cause));
            if let Some(hint) = &problem.hint {
                explanation.line(depth + 1, &format!("hint: {hint}"));
            }
        }
    }

    /// Appends what `quorate problems` lists for the object, its pods and its service, so that the two agree.
    fn append_problems(&self, object: &Object, explanation: &mut Explanation) {
        let service = scope::of_object(&self.objects, object);
        let pods = self.pods_behind(object);
        for problem in &self.reported_problems {
            let Subject { kind, namespace, name } = &problem.object;
            let is_own = kind == object.kind() && name == object.name();
            let is_of_pod = *kind == PODS.kind && pods.iter().any(|pod| pod.name() == name);
            let is_of_service = service.service.is_some()
                && object.kind() != PODS.kind
                && (&problem.scope.project, &problem.scope.service) == (&service.project, &service.service);
            if namespace.as_deref() != object.namespace() || !(is_own || is_of_pod || is_of_service) {
                continue;
            }
            // The checks that the explanation has run itself need no second line.
            if !explanation.0.contains(&problem.cause) {
                let subject = problem.scope.describe(&problem.object);
                explanation.line(1, &format!("problem {} of {subject}: {}", problem.reason, problem.cause));
            }
            if let Some(hint) = problem.hint.as_ref().filter(|hint| !explanation.0.contains(*hint))
                && !hint.contains("quorate explain why")
            {
                explanation.line(2, &format!("hint: {hint}"));
            }
        }
    }

    /// Returns the pods to which a Service or an Ingress leads.
    fn pods_behind(&self, object: &Object) -> Vec<&Object> {
        let inspector = self.inspector();
        if object.kind() == SERVICES.kind {
            return selected_pods(inspector, object);
        }
        let routes = if object.kind() == INGRESSES.kind { routes(object) } else { Vec::new() };
        let pods_of = |route: &Route<'_>| match follow(inspector, object, route) {
            Backend::Service { service, .. } => selected_pods(inspector, service),
            Backend::Broken(_) | Backend::Unknown => Vec::new(),
        };
        routes.iter().flat_map(pods_of).collect()
    }

    pub(super) fn add_port_tests(&mut self, tests: PortTests) {
        for obstacle in &tests.obstacles {
            self.mark_unchecked("whether a process listens on the target port", obstacle);
        }
        self.port_tests = tests;
    }

    /// Returns whether everything could be checked.
    pub(super) fn is_complete(&self) -> bool {
        self.unchecked.is_empty()
    }

    pub(super) fn inspector(&self) -> Inspector<'_> {
        Inspector::for_user(&self.objects, self.now, &self.unreadable)
    }

    pub(super) fn warnings(&self) -> &Warnings {
        self.warnings.get_or_init(|| Warnings::collect(&self.objects, self.now))
    }

    /// Adds an object. One without a valid store key comes from a newer version and is skipped,
    /// because no known kind refers to it.
    pub(super) fn add(&mut self, kind: &Kind, object: &Object) {
        if let Ok(key) = kind.key(object.namespace(), object.name())
            && let Err(error) = self.objects.commit(&Txn::new().put(key, object.to_document()))
        {
            tracing::debug!(?error, "failed to add object to the explanation context");
        }
    }

    /// Renders the full explanation of an object.
    pub(super) fn explain(&self, object: &Object) -> String {
        let mut explanation = Explanation::default();
        match Kind::from_type_meta(object.api_version(), object.kind()) {
            Some(kind) if kind == &PODS => pod::explain(self, object, 0, &mut explanation),
            Some(kind) if kind == &NODES => node::explain(self, object, 0, &mut explanation),
            Some(kind) if kind == &SERVICES => service::explain(self, object, &mut explanation),
            Some(kind) if kind == &INGRESSES => ingress::explain(self, object, &mut explanation),
            _ => workload::explain(self, object, 0, &mut explanation),
        }
        self.append_problems(object, &mut explanation);
        if object.is_terminating() {
            for holder in deletion::holders(self.inspector(), object) {
                explanation.line(1, &holder);
            }
        }
        // A verdict from only some of the policies, pods or labels could be wrong.
        if [&NETWORKPOLICIES, &PODS, &NAMESPACES].into_iter().all(|kind| self.inspector().knows(kind)) {
            network_policy::explain(&self.objects, object, self.client.as_ref(), &mut explanation);
        }
        // The leader's latest decision may not be reflected in any object yet.
        for reason in &self.leader_reasons {
            if !explanation.0.contains(reason) {
                explanation.line(1, &format!("leader: {reason}"));
            }
        }
        for (because, subjects) in &self.unchecked {
            let subjects: Vec<&str> = subjects.iter().map(String::as_str).collect();
            explanation.line(1, &format!("not checked: {} ({because})", subjects.join(", ")));
        }
        explanation.0
    }

    /// Formats the time elapsed since `time`.
    pub(super) fn ago(&self, time: Option<&str>) -> String {
        format!("{} ago", age::since(time, self.now))
    }

    /// Appends the most recent warning events of an object.
    pub(super) fn append_warnings(&self, object: &Object, depth: usize, explanation: &mut Explanation) {
        let Some(kind) = Kind::from_type_meta(object.api_version(), object.kind()) else { return };
        let target = Target { kind, name: Some(object.name().to_owned()) };
        let about = |event: &&Object| {
            event.text(&["type"]) == Some("Warning")
                && event.namespace().unwrap_or("default") == object.namespace().unwrap_or("default")
                && events::is_about(event, &target)
                && event.text(&["involvedObject", "uid"]).is_none_or(|uid| uid.is_empty() || uid == object.uid())
        };
        let mut warnings: Vec<Object> =
            self.objects.list(&EVENTS).map(|stored| &stored.object).filter(about).cloned().collect();
        events::sort_oldest_first(&mut warnings);
        for event in warnings.iter().rev().take(MAX_WARNINGS) {
            let text = |field: &str| event.text(&[field]).unwrap_or_default();
            explanation.line(
                depth,
                &format!("{}: {}: {}", events::format_age(event, self.now), text("reason"), text("message")),
            );
        }
    }
}

/// Returns a condition's message, or its reason if it has no message.
pub(super) fn condition_message(condition: Condition<'_>) -> &str {
    [condition.message(), condition.reason()]
        .into_iter()
        .flatten()
        .find(|text| !text.is_empty())
        .unwrap_or("no reason given")
}

/// Describes a terminating object and the finalizers that block its deletion.
pub(super) fn termination_summary(context: &ExplainContext, object: &Object) -> Option<String> {
    let since = age::since(Some(object.deletion_timestamp()?), context.now);
    let finalizers = object.finalizers();
    let blocked_by =
        if finalizers.is_empty() { String::new() } else { format!(", blocked by {}", finalizers.join(", ")) };
    Some(format!("{} has been terminating for {since}{blocked_by}", object_name(object)))
}
