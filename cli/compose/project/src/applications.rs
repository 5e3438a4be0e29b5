//! The applications in `quorate status`: each Compose project, and each namespace with other workloads.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use quorate_client::session::{Filter, Session};
use quorate_compose::PROJECT_LABEL;
use quorate_objects::{
    kinds::{DAEMONSETS, DEPLOYMENTS, INGRESSES, PODS, SERVICES, STATEFULSETS},
    object::Object,
};
use quorate_policy::workload::scheduled_service::ScheduledService;
use quorate_proto::error::{ApiError, Reason};

use crate::ps;

const MAX_APPLICATIONS: usize = 12;

/// Maximum number of addresses that are shown of one application.
const MAX_ADDRESSES: usize = 2;

#[derive(Default)]
struct Application {
    has_workloads: bool,
    ready: i64,
    desired: i64,
    has_active_job: bool,
    addresses: BTreeSet<String>,
}

/// Returns a line for each application that the user may see.
pub async fn describe(session: &Session<'_>) -> Result<Vec<String>, ApiError> {
    let objects = match fetch(session, session.named_namespace.is_none()).await {
        Err(error) if error.reason == Reason::Forbidden => fetch(session, false).await?,
        objects => objects?,
    };
    Ok(lines(&objects))
}

async fn fetch(session: &Session<'_>, all_namespaces: bool) -> Result<Vec<Object>, ApiError> {
    let lists = [&DEPLOYMENTS, &STATEFULSETS, &DAEMONSETS, &INGRESSES, &SERVICES, &PODS].map(async |kind| {
        // A cluster has many pods, and the pods that publish ports of their node mostly belong to projects.
        let labels = if kind == &PODS { PROJECT_LABEL } else { "" };
        // A site without a quorum still knows what it runs.
        session
            .list(kind, &Filter { all_namespaces, labels: labels.to_owned(), stale: true, ..Filter::default() })
            .await
    });
    Ok(try_join_all(lists).await?.concat())
}

fn lines(objects: &[Object]) -> Vec<String> {
    let mut applications: BTreeMap<String, Application> = BTreeMap::new();
    for object in objects.iter().filter(|object| !object.is_terminating()) {
        let namespace = object.namespace().unwrap_or_default();
        let name = match object.label(PROJECT_LABEL) {
            Some(project) if project != namespace => format!("{namespace}/{project}"),
            _ => namespace.to_owned(),
        };
        let application = applications.entry(name).or_default();
        if [DEPLOYMENTS.kind.as_ref(), STATEFULSETS.kind.as_ref(), DAEMONSETS.kind.as_ref()].contains(&object.kind()) {
            let workload = object.as_workload();
            let desired = workload.desired_pods().unwrap_or(0);
            application.has_workloads = true;
            let neighbours = objects.iter().filter(|other| other.namespace() == object.namespace());
            application.has_active_job |= ScheduledService::of(object).is_some_and(|job| !job.is_resting(neighbours));
            application.desired += desired;
            // The surplus of one workload's update must not hide another's missing pod.
            application.ready += workload.ready_replicas().or(workload.number_available()).unwrap_or(0).min(desired);
        } else {
            application.addresses.extend(ps::addresses_of(object));
        }
    }
    let mut applications: Vec<_> = applications.into_iter().filter(|(_, it)| it.has_workloads).collect();
    if applications.is_empty() {
        return vec!["none; `quorate compose up` deploys one".to_owned()];
    }
    applications.sort_by_key(|(_, it)| it.ready == it.desired);
    let omitted = applications.split_off(MAX_APPLICATIONS.min(applications.len())).len();
    let width = applications.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut lines: Vec<String> =
        applications.iter().map(|(name, it)| format!("{name:width$}   {}", it.describe())).collect();
    lines.extend((omitted > 0).then(|| format!("and {omitted} more: run `quorate get deployments -A`")));
    lines
}

impl Application {
    fn describe(&self) -> String {
        let state = match self.desired {
            0 if self.has_active_job => "scheduled".to_owned(),
            0 => "stopped".to_owned(),
            desired => format!("{}/{desired} ready", self.ready),
        };
        let mut addresses: Vec<&str> = self.addresses.iter().map(String::as_str).collect();
        addresses.sort_by_key(|address| !address.contains("://"));
        if addresses.len() > MAX_ADDRESSES {
            addresses.splice(MAX_ADDRESSES.., ["…"]);
        }
        format!("{state:11}  {}", addresses.join(", ")).trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn applications_with_missing_pods_come_first() {
        let deployment = |namespace: &str, desired: u8, ready: u8| {
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a", "namespace": namespace},
                "spec": {"replicas": desired}, "status": {"readyReplicas": ready}})
        };
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": "a", "namespace": "shop", "labels": {PROJECT_LABEL: "shop"}},
            "spec": {"rules": [{"host": "shop.test", "http": {"paths": [{"path": "/"}]}}]}});
        let objects = [deployment("blog", 0, 0), deployment("shop", 1, 2), deployment("shop", 1, 0), ingress];
        let objects = objects.map(|object| Object::from_value(object).unwrap());
        assert_eq!(lines(&objects), ["shop   1/2 ready    http://shop.test/", "blog   stopped"]);

        let mut job = deployment("jobs", 0, 0);
        job["metadata"]["annotations"] = json!({"quorate.dev/schedule": "@daily"});
        assert_eq!(lines(&[Object::from_value(job).unwrap()]), ["jobs   scheduled"]);
    }
}
