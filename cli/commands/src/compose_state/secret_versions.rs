//! The versions of the Secrets that a service's pods use: its variables, env files and copied files.
//!
//! Invariant: new contents get a new name. The pods that still serve, `rollout undo` and the automatic rollback
//! therefore find the Secrets as they were. The name has a random suffix, because a digest would let a viewer guess
//! a password.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use quorate_client::session::Session;
use quorate_compose::{ONE_OFF_LABEL, Service};
use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, Kind, PODS, REPLICASETS, SECRETS},
    object::Object,
};
use quorate_policy::workload::rollout;
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Value, json};

use super::inventory::{self, WORKLOAD_KINDS, service_of};

/// The kinds besides workloads that can need a Secret.
const USER_KINDS: &[&Kind] = &[&PODS, &REPLICASETS, &CONTROLLERREVISIONS];

/// The Secrets of a project, and the objects that refer to them.
#[derive(Debug, Default)]
pub struct SecretVersions {
    secrets: Vec<Object>,
    workloads: Vec<Object>,
    /// Pods, and the revisions of workloads.
    users: Vec<Object>,
    /// The end of new names.
    pub suffix: String,
}

impl SecretVersions {
    /// Reads the Secrets of a project in the session's namespace. The kinds that the user may not list count as absent.
    pub async fn read(session: &Session<'_>, project: &str) -> Result<Self, ApiError> {
        let list = async |kind: &&Kind| match inventory::list(session, project, &[kind]).await {
            Err(error) if error.reason == Reason::Forbidden => Ok(Vec::new()),
            listed => listed,
        };
        let suffix = session.client.request_id().to_string()[..8].to_owned();
        let secrets = list(&&SECRETS).await?;
        if secrets.is_empty() {
            return Ok(Self { suffix, ..Self::default() });
        }
        let workloads = try_join_all(WORKLOAD_KINDS.iter().map(list)).await?.concat();
        let users = try_join_all(USER_KINDS.iter().map(list)).await?.concat();
        Ok(Self { secrets, workloads, users, suffix })
    }

    /// Gives each Secret of a service's pods the name of the version with its contents, or else a name that is free.
    /// With `is_one_off`, a new Secret belongs to a single pod, and has [`ONE_OFF_LABEL`].
    pub fn name(&self, service: &mut Service, is_one_off: bool) {
        let referenced = references(&service.workload.object["spec"]["template"]);
        let deployed = self.workloads.iter().find(|workload| service_of(workload) == Some(&service.name));
        let in_use = deployed.map(|workload| references(rollout::template(workload))).unwrap_or_default();
        // One version must not stand for two Secrets.
        let mut taken = referenced.clone();
        for secret in service.resources.iter_mut().map(|resource| &mut resource.object) {
            let given = secret["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            if secret["kind"] != *SECRETS.kind || !referenced.contains(&given) {
                continue;
            }
            let equal = self.versions(&service.name, &given).filter(|stored| has_contents(stored, secret));
            let available = equal.map(Object::name).filter(|name| *name == given || !taken.contains(*name));
            let name = match available.max_by_key(|name| (in_use.contains(*name), *name == given)) {
                Some(name) => name.to_owned(),
                None if !is_one_off && !self.contains(&given) => continue,
                None => {
                    if is_one_off {
                        secret["metadata"]["labels"][ONE_OFF_LABEL] = json!(service.name);
                    }
                    format!("{given}-{}", self.suffix)
                }
            };
            visit_references(&mut service.workload.object["spec"]["template"], &mut |reference| {
                if *reference == given {
                    *reference = json!(name);
                }
            });
            secret["metadata"]["name"] = json!(name);
            taken.insert(name);
        }
    }

    /// Iterates over the stored versions of a service's Secret.
    fn versions<'a>(&'a self, service: &'a str, name: &'a str) -> impl Iterator<Item = &'a Object> {
        self.secrets.iter().filter(move |stored| {
            let is_version = stored.name().strip_prefix(name).is_some_and(|end| end.is_empty() || end.starts_with('-'));
            is_version && service_of(stored) == Some(service) && stored.label(ONE_OFF_LABEL).is_none()
        })
    }

    /// Returns the number of Secrets of these services that the cluster lacks.
    #[must_use]
    pub fn count_new<'a>(&self, services: impl Iterator<Item = &'a Service>) -> usize {
        let objects = services.flat_map(|service| &service.resources).map(|resource| &resource.object);
        let names = objects.filter(|it| it["kind"] == *SECRETS.kind).filter_map(|it| it["metadata"]["name"].as_str());
        names.filter(|name| !self.contains(name)).count()
    }

    /// Returns the stored versions of the Secrets of `service` that nothing needs once it is written as `named`.
    pub(super) fn superseded(&self, service: &Service, named: &Service) -> Vec<Object> {
        let needed = &self.needed() | &references(&named.workload.object["spec"]["template"]);
        let secrets = references(&service.workload.object["spec"]["template"]);
        let versions = secrets.iter().flat_map(|secret| self.versions(&service.name, secret));
        versions.filter(|stored| !needed.contains(stored.name())).cloned().collect()
    }

    /// Returns whether a Secret is the project's.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.secrets.iter().any(|stored| stored.name() == name)
    }

    /// Returns the names of the Secrets that a pod or a kept revision needs, but no workload.
    #[must_use]
    pub fn earlier(&self) -> BTreeSet<String> {
        &referenced_by(&self.users) - &referenced_by(&self.workloads)
    }

    /// Returns the names of all Secrets that are needed.
    #[must_use]
    pub fn needed(&self) -> BTreeSet<String> {
        &referenced_by(&self.users) | &referenced_by(&self.workloads)
    }
}

/// Returns the names of the Secrets that pods, workloads or their revisions refer to.
pub fn referenced_by(objects: &[Object]) -> BTreeSet<String> {
    let spec = |object| match Object::kind(object) == PODS.kind {
        true => object.at(&["spec"]).unwrap_or(&Value::Null),
        false => rollout::template(object),
    };
    objects.iter().map(spec).flat_map(references).collect()
}

fn has_contents(stored: &Object, desired: &Value) -> bool {
    !stored.is_terminating() && stored.at(&["data"]) == desired.get("data")
}

fn references(pod: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    visit_references(&mut pod.clone(), &mut |name| names.extend(name.as_str().map(str::to_owned)));
    names
}

/// Calls `visit` with each name of a Secret in the variables and the volumes of a pod.
fn visit_references(value: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit_references(item, visit)),
        Value::Object(fields) => {
            for (key, field) in fields {
                let name = match key.as_str() {
                    "secretKeyRef" | "secretRef" => "name",
                    "secret" => "secretName",
                    _ => {
                        visit_references(field, visit);
                        continue;
                    }
                };
                field.get_mut(name).into_iter().for_each(&mut *visit);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_compose::Options;

    use super::*;
    use crate::resource::compose;

    /// Converts a service whose variable, env file and mounted file all say `value`.
    fn service(value: &str) -> Service {
        let directory = tempfile::tempdir().unwrap();
        let web = "{image: web, environment: [MODE], env_file: app.env, volumes: ['./app.conf:/app.conf:ro']}";
        let text = format!("{{name: shop, services: {{web: {web}}}}}");
        fs::write(directory.path().join("compose.yaml"), text).unwrap();
        for file in [".env", "app.conf"] {
            fs::write(directory.path().join(file), format!("MODE={value}")).unwrap();
        }
        fs::write(directory.path().join("app.env"), format!("LEVEL={value}")).unwrap();
        let options = Options { working_directory: directory.path().to_owned(), ..Options::default() };
        quorate_compose::convert(&options, &compose::LocalFiles).unwrap().services.remove(0)
    }

    /// Names a service's Secrets and stores them, and returns their names.
    fn deploy(versions: &mut SecretVersions, value: &str, suffix: &str, is_one_off: bool) -> Vec<String> {
        let mut service = service(value);
        versions.suffix = suffix.to_owned();
        versions.name(&mut service, is_one_off);
        let objects = service.resources.iter().map(|resource| Object::from_value(resource.object.clone()).unwrap());
        let secrets: Vec<Object> = objects.filter(|object| object.kind() == SECRETS.kind).collect();
        let names = references(&service.workload.object["spec"]["template"]);
        assert_eq!(names, secrets.iter().map(|secret| secret.name().to_owned()).collect());
        versions.secrets.extend(secrets);
        Vec::from_iter(names)
    }

    #[test]
    fn new_contents_get_a_new_name_and_earlier_ones_their_old() {
        let mut versions = SecretVersions::default();
        let first = deploy(&mut versions, "good", "1", false);
        assert_eq!(first, ["web-app-conf", "web-env", "web-variables"]);
        let second = deploy(&mut versions, "bad", "2", false);
        assert_eq!(second, ["web-app-conf-2", "web-env-2", "web-variables-2"]);
        assert_eq!(deploy(&mut versions, "bad", "3", false), second);
        assert_eq!(deploy(&mut versions, "good", "4", false), first);
    }

    #[test]
    fn runs_share_no_new_version() {
        let mut versions = SecretVersions::default();
        assert_eq!(deploy(&mut versions, "ann", "1", true)[2], "web-variables-1");
        assert_eq!(deploy(&mut versions, "ann", "2", true)[2], "web-variables-2");
        assert_eq!(deploy(&mut versions, "ann", "3", false)[2], "web-variables");
        assert_eq!(deploy(&mut versions, "ann", "4", true)[2], "web-variables");
    }
}
