//! `quorate set`: changes what is changed most often.
//!
//! Invariant: a container that is not there is refused before any other is changed.

use std::collections::BTreeSet;

use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::error::{Reason, Refusal};
use serde_json::{Value, json};

use super::{label, patch::edit_each};
use crate::{
    args::{Amount, Set, SetEnv, SetImage, SetResources, Trial},
    error::Failure,
    session::Session,
};

/// Where objects say what their pods, or they themselves, are made of.
const PODS: [&[&str]; 3] =
    [&["spec", "jobTemplate", "spec", "template", "spec"], &["spec", "template", "spec"], &["spec"]];

/// Stands for all containers.
const ALL: &str = "*";

pub(crate) async fn run(session: &mut Session<'_>, verb: Set) -> Result<(), Failure> {
    match verb {
        Set::Image(SetImage { words, trial }) => {
            let (images, what): (Vec<String>, Vec<String>) = words.into_iter().partition(|word| word.contains('='));
            let images: Vec<(&str, &str)> = images.iter().filter_map(|word| word.split_once('=')).collect();
            if images.is_empty() || what.is_empty() {
                let hint = "write KIND/NAME, then CONTAINER=IMAGE, or *=IMAGE for all containers";
                return Err(Failure::usage("no image was set", "it takes an object and images", hint));
            }
            let wanted: Vec<&str> = images.iter().map(|(container, _)| *container).collect();
            let change = |container: &mut Value| {
                let image = images.iter().find(|(wanted, _)| *wanted == ALL || container["name"] == *wanted);
                if let (Some((_, image)), Some(own)) = (image, container.get_mut("image")) {
                    *own = (*image).into();
                }
            };
            each(session, &what, &wanted, ["image", "image updated"], &trial, change).await
        }
        Set::Env(SetEnv { words, container, trial }) => {
            let (changes, what): (Vec<String>, Vec<String>) =
                words.into_iter().partition(|word| label::is_change(word));
            if changes.is_empty() || what.is_empty() {
                let hint = "write KIND/NAME, then NAME=VALUE to set and NAME- to remove";
                return Err(Failure::usage("no variable was set", "it takes an object and variables", hint));
            }
            let changes: Vec<(String, Value)> = changes.iter().map(|word| label::change(word)).collect();
            let change = |own: &mut Value| {
                let mut variables = own["env"].as_array().cloned().unwrap_or_default();
                for (name, value) in &changes {
                    let place = variables.iter().position(|variable| variable["name"] == name.as_str());
                    let variable = json!({"name": name, "value": value});
                    match (place, value.is_null()) {
                        (Some(place), true) => drop(variables.remove(place)),
                        (Some(place), false) => variables[place] = variable,
                        (None, true) => {}
                        (None, false) => variables.push(variable),
                    }
                }
                if !variables.is_empty() || own["env"].is_array() {
                    own["env"] = variables.into();
                }
            };
            each(session, &what, &[&container], ["variable", "env updated"], &trial, change).await
        }
        Set::Resources(SetResources { what, container, limits, requests, trial }) => {
            if limits.is_empty() && requests.is_empty() {
                let hint = "write --limits or --requests: --requests=cpu=100m,memory=256Mi";
                return Err(Failure::usage("no resource was set", "no amount was named", hint));
            }
            let change = |own: &mut Value| {
                for (part, amounts) in [("limits", &limits), ("requests", &requests)] {
                    for Amount { resource, quantity } in amounts {
                        own["resources"][part][resource] = quantity.as_str().into();
                    }
                }
            };
            each(session, &what, &[&container], ["resource", "resource requirements updated"], &trial, change).await
        }
    }
}

/// Changes those containers of objects that are `wanted`. `told` says what none of them got if that fails, and what became of an object.
async fn each(
    session: &mut Session<'_>,
    what: &[String],
    wanted: &[&str],
    told: [&str; 2],
    trial: &Trial,
    change: impl Fn(&mut Value),
) -> Result<(), Failure> {
    let [thing, done] = told;
    let changed = |_: &Kind, title: &str, object: &Object| {
        with(object, wanted, &change).map_err(|(because, hint)| {
            Refusal::new(Reason::Invalid, format!("{title} got no other {thing}"), because).hint(hint)
        })
    };
    edit_each(session, what, "changed", [done, "unchanged"], trial, changed).await
}

/// The object with other containers; or why not, and what to do.
fn with(object: &Object, wanted: &[&str], change: impl Fn(&mut Value)) -> Result<Object, (String, String)> {
    let mut changed = object.clone();
    let mut known = BTreeSet::new();
    for path in PODS.iter().flat_map(|pod| ["initContainers", "containers"].map(|list| [*pod, &[list]].concat())) {
        let mut containers = object.items(&path).to_vec();
        for container in &mut containers {
            let name = container["name"].as_str().unwrap_or_default().to_owned();
            if wanted.iter().any(|wanted| *wanted == ALL || *wanted == name) {
                change(container);
            }
            known.insert(name);
        }
        if !containers.is_empty() {
            changed.set(&path, containers);
        }
    }
    match wanted.iter().find(|wanted| known.is_empty() || **wanted != ALL && !known.contains(**wanted)) {
        None => Ok(changed),
        Some(missing) => {
            let hint = match known.is_empty() {
                true => "pods have containers, and what makes pods".to_owned(),
                false => format!("it has {}", known.into_iter().collect::<Vec<_>>().join(", ")),
            };
            Err((format!("it has no container `{missing}`"), hint))
        }
    }
}
