//! `quorate set`: update container images, environment variables and resources.
//!
//! If a named container does not exist, the object is left unchanged.

use std::collections::BTreeSet;

use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Value, json};

use super::{label, patch::write_each};
use crate::{
    args::{DryRunArgs, ResourceAmount, Set, SetEnv, SetImage, SetResources},
    error::CliError,
    output::qualified_name,
    session::Session,
};

/// Paths of the pod spec in cron jobs, other workloads and pods.
const POD_SPEC_PATHS: [&[&str]; 3] =
    [&["spec", "jobTemplate", "spec", "template", "spec"], &["spec", "template", "spec"], &["spec"]];

/// The wildcard that matches all containers.
const ALL_CONTAINERS: &str = "*";

pub(crate) async fn run(session: &mut Session<'_>, verb: Set) -> Result<(), CliError> {
    match verb {
        Set::Image(SetImage { words, trial }) => {
            let (images, what): (Vec<String>, Vec<String>) = words.into_iter().partition(|word| word.contains('='));
            let images: Vec<(&str, &str)> = images.iter().filter_map(|word| word.split_once('=')).collect();
            if images.is_empty() || what.is_empty() {
                let hint = "use KIND/NAME, followed by CONTAINER=IMAGE, or *=IMAGE for all containers";
                return Err(CliError::usage(
                    "failed to set images",
                    "an object and at least one image are required",
                    hint,
                ));
            }
            let selected: Vec<&str> = images.iter().map(|(container, _)| *container).collect();
            let change = |container: &mut Value| {
                let image =
                    images.iter().find(|(selected, _)| *selected == ALL_CONTAINERS || container["name"] == *selected);
                if let (Some((_, image)), Some(own)) = (image, container.get_mut("image")) {
                    *own = (*image).into();
                }
            };
            update_each(session, &what, &selected, ["image", "image updated"], &trial, change).await
        }
        Set::Env(SetEnv { words, container, trial }) => {
            let (changes, what): (Vec<String>, Vec<String>) =
                words.into_iter().partition(|word| label::is_change(word));
            if changes.is_empty() || what.is_empty() {
                let hint = "use KIND/NAME, followed by NAME=VALUE to set or NAME- to remove";
                return Err(CliError::usage(
                    "failed to set environment variables",
                    "an object and at least one variable are required",
                    hint,
                ));
            }
            let changes: Vec<(String, Value)> = changes.iter().map(|word| label::parse_change(word)).collect();
            let change = |own: &mut Value| {
                let mut variables = own["env"].as_array().cloned().unwrap_or_default();
                for (name, value) in &changes {
                    let index = variables.iter().position(|variable| variable["name"] == name.as_str());
                    let variable = json!({"name": name, "value": value});
                    match (index, value.is_null()) {
                        (Some(index), true) => drop(variables.remove(index)),
                        (Some(index), false) => variables[index] = variable,
                        (None, true) => {}
                        (None, false) => variables.push(variable),
                    }
                }
                if !variables.is_empty() || own["env"].is_array() {
                    own["env"] = variables.into();
                }
            };
            update_each(session, &what, &[&container], ["environment", "env updated"], &trial, change).await
        }
        Set::Resources(SetResources { what, container, limits, requests, trial }) => {
            if limits.is_empty() && requests.is_empty() {
                let hint = "use --limits or --requests, as in --requests=cpu=100m,memory=256Mi";
                return Err(CliError::usage("failed to set resources", "no limits or requests were specified", hint));
            }
            let change = |own: &mut Value| {
                for (part, amounts) in [("limits", &limits), ("requests", &requests)] {
                    for ResourceAmount { resource, quantity } in amounts {
                        own["resources"][part][resource] = quantity.as_str().into();
                    }
                }
            };
            update_each(session, &what, &[&container], ["resources", "resource requirements updated"], &trial, change)
                .await
        }
    }
}

/// Applies `change` to the `selected` containers of each object. `wording` holds the name of the
/// setting for errors, and the result to print.
async fn update_each(
    session: &mut Session<'_>,
    what: &[String],
    selected: &[&str],
    wording: [&str; 2],
    trial: &DryRunArgs,
    change: impl Fn(&mut Value),
) -> Result<(), CliError> {
    let [setting, done] = wording;
    let changed = |_: &Kind, title: &str, object: &Object| {
        update_containers(object, selected, &change).map_err(|(because, hint)| {
            ApiError::new(Reason::Invalid, format!("failed to update the {setting} of {title}"), because).hint(hint)
        })
    };
    let edit = async |session: &Session<'_>, kind: &Kind, name: &str| {
        let title = qualified_name(kind, name);
        session.edit(kind, name, trial.dry_run, |object| changed(kind, &title, object)).await
    };
    write_each(session, what, "update", [done, "unchanged"], trial, edit).await
}

/// Returns the object with its containers changed, or an error's cause and hint.
fn update_containers(
    object: &Object,
    selected: &[&str],
    change: impl Fn(&mut Value),
) -> Result<Object, (String, String)> {
    let mut changed = object.clone();
    let mut known = BTreeSet::new();
    for path in
        POD_SPEC_PATHS.iter().flat_map(|pod| ["initContainers", "containers"].map(|list| [*pod, &[list]].concat()))
    {
        let mut containers = object.items(&path).to_vec();
        for container in &mut containers {
            let name = container["name"].as_str().unwrap_or_default().to_owned();
            if selected.iter().any(|selected| *selected == ALL_CONTAINERS || *selected == name) {
                change(container);
            }
            known.insert(name);
        }
        if !containers.is_empty() {
            changed.set(&path, containers);
        }
    }
    match selected
        .iter()
        .find(|selected| known.is_empty() || **selected != ALL_CONTAINERS && !known.contains(**selected))
    {
        None => Ok(changed),
        Some(missing) => {
            let hint = match known.is_empty() {
                true => "only pods and workloads have containers".to_owned(),
                false => format!("available containers: {}", known.into_iter().collect::<Vec<_>>().join(", ")),
            };
            Err((format!("container `{missing}` was not found"), hint))
        }
    }
}
