//! A problem of the cluster: the object that it concerns, its cause, and the remedy.
//!
//! It is sent as JSON so that fields can be added.

use serde::{Deserialize, Serialize};

use crate::limits::fair_queue::in_turns;

/// Something that is wrong now, and that does not resolve without a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// The object that has the problem.
    pub object: Subject,
    /// The type of the problem, in upper camel case, such as `NodeNotReady`. Together with
    /// [`Self::object`] and [`Self::scope`], it identifies the problem for as long as it lasts.
    pub reason: String,
    /// The part of an application that is affected.
    #[serde(flatten)]
    pub scope: Scope,
    /// The effect on the cluster's users.
    pub severity: Severity,
    /// The cause, as a sentence without a full stop. Its numbers can change while the problem lasts.
    pub cause: String,
    /// The remedy, if one is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The time at which the problem began in RFC 3339 format, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
}

/// The part of an application to which a problem belongs. Unlike its object, it outlasts pods and releases.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scope {
    /// The Compose project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The project's service, or the name of a workload that is in no project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The port, if the problem concerns only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The host of an Ingress, if the problem concerns only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

impl Scope {
    /// Returns the name by which people know the object of a problem, as in `service/web` or `deployment/web`.
    #[must_use]
    pub fn name(&self, object: &Subject) -> String {
        match (&self.project, &self.service, object.kind.as_str()) {
            (Some(_), _, "PersistentVolumeClaim") => format!("volume/{}", object.name),
            (Some(_), Some(service), _) => format!("service/{service}"),
            (Some(project), None, _) => format!("project/{project}"),
            (None, ..) => format!("{}/{}", object.kind.to_lowercase(), object.name),
        }
    }

    /// Returns [`Self::name`] with its place, as in `service/web of project blog in shop, port 8080`.
    #[must_use]
    pub fn describe(&self, object: &Subject) -> String {
        let mut text = self.name(object);
        // Most projects have a namespace of the same name.
        if let Some(project) = self.project.as_ref().filter(|_| self.project != object.namespace)
            && !text.starts_with("project/")
        {
            text = format!("{text} of project {project}");
        }
        if let Some(namespace) = &object.namespace {
            text = format!("{text} in {namespace}");
        }
        match (self.port, &self.host) {
            (Some(port), _) => format!("{text}, port {port}"),
            (None, Some(host)) => format!("{text}, host {host}"),
            (None, None) => text,
        }
    }
}

/// The object of a problem. A problem of the whole cluster has the kind `Cluster`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The namespace, unless the kind is cluster-scoped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name.
    pub name: String,
}

impl Subject {
    /// Returns whether this is the cluster or a node. A tenant can cause the problems of any other object.
    #[must_use]
    pub fn is_cluster_or_node(&self) -> bool {
        self.namespace.is_none() && matches!(self.kind.as_str(), "Cluster" | "Node")
    }
}

/// Returns up to `limit` problems, in their order. Those of the cluster and of nodes are chosen first, and the
/// namespaces share the remaining places equally.
#[must_use]
pub fn select_fairly<'a>(problems: &[&'a Problem], limit: usize) -> Vec<&'a Problem> {
    let (first, others): (Vec<usize>, Vec<usize>) =
        (0..problems.len()).partition(|index| problems[*index].object.is_cluster_or_node());
    let others = in_turns(others, |index| problems[*index].object.namespace.as_deref());
    let mut chosen: Vec<usize> = first.into_iter().chain(others).take(limit).collect();
    chosen.sort_unstable();
    chosen.into_iter().map(|index| problems[index]).collect()
}

/// The effect of a problem. The more severe one sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Everything works, but with less redundancy or not for long.
    Warning,
}

/// An administrator's statement that a problem is deliberate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// The administrator's reason.
    pub because: String,
    /// Its end in RFC 3339 format, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
}

/// A problem with its silence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilencedProblem {
    /// The object that has the problem.
    pub object: Subject,
    /// See [`Problem::reason`].
    pub reason: String,
    /// See [`Problem::scope`].
    #[serde(flatten)]
    pub scope: Scope,
    /// The key of the silence in its ConfigMap.
    #[serde(default)]
    pub key: String,
    /// The silence.
    pub silence: Silence,
}

/// The problems that a user may see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProblemList {
    /// The problems. Those of the cluster and of nodes come first, because they often cause the rest.
    pub problems: Vec<Problem>,
    /// The number of further problems that exceed the limit of the list.
    pub omitted: usize,
    /// What was not checked and why, one phrase each.
    pub unchecked: Vec<String>,
    /// The problems that an administrator has silenced, which are not among `problems`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silenced: Vec<SilencedProblem>,
}
