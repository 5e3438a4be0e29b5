//! The deployed services of a project in start order, and their selection by name.
//!
//! The order comes from the files. Without them, as with `-p` in another directory, it comes from the record.

use std::collections::BTreeSet;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS, service_of},
    resource::compose::LocalFiles,
};
use quorate_compose::{Dependency, Diagnostic, Options, Outline, dns_label};
use quorate_objects::object::Object;
use quorate_proto::error::{ApiError, Reason};

use crate::{definitions::Definitions, replicas::STATE_HINT};

/// A service that has a workload in the cluster.
#[derive(Debug, Clone)]
pub(crate) struct DeployedService {
    /// The value of the service label.
    pub(crate) name: String,
    /// The name for messages: the one in the files, or else `name`.
    pub(crate) display_name: String,
    pub(crate) workload: Object,
    pub(crate) dependencies: Vec<Dependency>,
}

/// The names of deployed services.
pub(crate) type Selection = BTreeSet<String>;

/// A project in the cluster.
pub(crate) struct DeployedProject {
    /// Each service follows its dependencies.
    pub(crate) services: Vec<DeployedService>,
    /// The names of all services in the files.
    defined: Vec<String>,
    /// The services that the files enable. `None` without files, when a command concerns all services.
    enabled: Option<Selection>,
}

/// Returns the structure of a project with the services of all profiles.
pub(crate) fn full_outline(options: &Options) -> Result<Outline, Diagnostic> {
    let options = Options { profiles: vec!["*".to_owned()], ..options.clone() };
    quorate_compose::outline(&options, &LocalFiles)
}

/// Returns the names of the containers in a workload's pods, which are those of its services.
pub(crate) fn container_names(workload: &Object) -> Vec<&str> {
    workload.as_workload().pod_spec().containers().filter_map(|container| container.name()).collect()
}

impl DeployedProject {
    pub(crate) async fn load(session: &mut Session<'_>, options: &Options, project: &str) -> Result<Self, CliError> {
        let workloads = inventory::list(session, project, WORKLOAD_KINDS).await?;
        let definitions = Definitions::read(session, project).await?;
        let (mut outline, mut enabled) = (Vec::new(), None);
        if definitions.given_files(options).is_some() {
            match full_outline(options) {
                Ok(full) => outline = full.services,
                Err(error) => {
                    writeln!(session.console.err, "note: following the last `up` in place of the files: {error}")?;
                }
            }
            enabled = quorate_compose::declarations(options, &LocalFiles).ok().map(|declared| declared.enabled);
        }
        let mut services = Vec::new();
        for workload in workloads.into_iter().filter(|workload| !workload.is_terminating()) {
            let Some(name) = service_of(&workload).map(str::to_owned) else { continue };
            let defined = outline.iter().find(|service| dns_label(&service.name) == name);
            let dependencies = defined.map_or_else(|| definitions.dependencies(&name), |it| it.dependencies.clone());
            let display_name = defined.map_or(&name, |service| &service.name).clone();
            services.push(DeployedService { name, display_name, workload, dependencies });
        }
        let defined = outline.into_iter().map(|service| service.name).collect();
        Ok(Self { services: in_start_order(services), defined, enabled })
    }

    /// Returns the deployed service whose pods have the container of this Compose service.
    pub(crate) fn find(&self, name: &str) -> Option<&DeployedService> {
        let container = dns_label(name);
        self.services.iter().find(|service| container_names(&service.workload).contains(&container.as_str()))
    }

    /// Resolves the names from the command line, or selects the enabled services if there are none. Skips a
    /// service that is defined but not deployed, as Docker Compose does.
    pub(crate) fn select(
        &self,
        session: &mut Session<'_>,
        names: &[String],
        what: &str,
    ) -> Result<Selection, CliError> {
        if names.is_empty() {
            let deployed = self.services.iter().map(|service| service.name.clone());
            return Ok(deployed.filter(|name| self.enabled.as_ref().is_none_or(|it| it.contains(name))).collect());
        }
        let mut selection = Selection::new();
        for name in names {
            let Some(service) = self.find(name) else {
                if self.defined.contains(name) {
                    continue;
                }
                let because = format!("the project has no service `{name}`");
                return Err(ApiError::new(Reason::NotFound, what, because).hint(STATE_HINT).into());
            };
            let members = container_names(&service.workload);
            if selection.insert(service.name.clone()) && members.len() > 1 {
                writeln!(session.console.err, "note: {} share a pod, so this affects all of them", members.join(", "))?;
            }
        }
        Ok(selection)
    }

    /// Adds the direct and indirect dependencies to a selection.
    pub(crate) fn with_dependencies(&self, mut selection: Selection) -> Selection {
        for service in self.services.iter().rev() {
            if selection.contains(&service.name) {
                selection.extend(service.dependencies.iter().map(|dependency| dependency.service.clone()));
            }
        }
        selection
    }

    /// Adds the services that restart with a selected one.
    pub(crate) fn with_restarting_dependents(&self, mut selection: Selection) -> Selection {
        for service in &self.services {
            if service.dependencies.iter().any(|it| it.restarts_dependent && selection.contains(&it.service)) {
                selection.insert(service.name.clone());
            }
        }
        selection
    }

    /// Returns the selected services in start order.
    pub(crate) fn selected(&self, selection: &Selection) -> Vec<&DeployedService> {
        self.services.iter().filter(|service| selection.contains(&service.name)).collect()
    }
}

/// Sorts services so that each follows its dependencies. Different files can leave a cycle, which is broken anywhere.
fn in_start_order(mut pending: Vec<DeployedService>) -> Vec<DeployedService> {
    let mut ordered = Vec::new();
    while !pending.is_empty() {
        let names: Selection = pending.iter().map(|service| service.name.clone()).collect();
        let is_pending = |dependency: &Dependency| names.contains(&dependency.service);
        let first = pending.iter().position(|service| !service.dependencies.iter().any(is_pending));
        let mut next = pending.remove(first.unwrap_or_default());
        next.dependencies.retain(|dependency| !is_pending(dependency));
        ordered.push(next);
    }
    ordered
}

#[cfg(test)]
mod tests {
    use quorate_compose::Condition;
    use serde_json::json;

    use super::*;

    /// Returns a service with at most one dependency, given with its `restart` flag.
    fn service(name: &str, dependency: Option<(&str, bool)>) -> DeployedService {
        let spec = json!({"template": {"spec": {"containers": [{"name": name}, {"name": format!("{name}-helper")}]}}});
        let workload = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec});
        let dependency = dependency.map(|(service, restarts_dependent)| Dependency {
            service: service.to_owned(),
            condition: Condition::Started,
            is_required: true,
            restarts_dependent,
        });
        let workload = Object::from_value(workload).unwrap();
        DeployedService {
            name: name.to_owned(),
            display_name: name.to_owned(),
            workload,
            dependencies: dependency.into_iter().collect(),
        }
    }

    #[test]
    fn selection_follows_dependencies_in_both_directions() {
        let services =
            vec![service("db", None), service("app", Some(("db", true))), service("web", Some(("app", false)))];
        let project = DeployedProject { services, defined: Vec::new(), enabled: None };
        let only = |name: &str| Selection::from([name.to_owned()]);
        assert_eq!(Vec::from_iter(project.with_dependencies(only("web"))), ["app", "db", "web"]);
        assert_eq!(Vec::from_iter(project.with_restarting_dependents(only("db"))), ["app", "db"]);
        assert_eq!(project.find("app_helper").unwrap().name, "app");
    }
}
