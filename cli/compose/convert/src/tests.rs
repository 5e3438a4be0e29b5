//! Tests of loading and conversion, through the crate's public functions.

mod bind_mounts;
mod docker_socket;
mod ignored_keys;
mod images;
mod loading;
mod networking;
mod properties;
mod releases;
mod rendering;
mod replication;
mod storage;
mod traefik;
mod warning_rules;
mod workloads;

use data_encoding::BASE64;
use serde_json::Value;

use crate::{
    Options, Project, convert,
    fuzz::{DIRECTORY, MemoryFiles},
};

const SHOP: &str = include_str!("tests/shop.yaml");

fn options() -> Options {
    let environment = [("SET", "value"), ("EMPTY", ""), ("HOME", "/shop/home")];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    Options { working_directory: DIRECTORY.into(), environment, ..Options::default() }
}

fn convert_files(options: &Options, files: &[(&str, &str)]) -> Result<Project, String> {
    let files = MemoryFiles::new(files.iter().map(|(path, text)| (*path, text.as_bytes())));
    convert(options, &files).map_err(|error| error.to_string())
}

fn project(text: &str) -> Project {
    convert_files(&options(), &[("compose.yaml", text)]).unwrap()
}

fn error(text: &str) -> String {
    convert_files(&options(), &[("compose.yaml", text)]).unwrap_err()
}

/// Returns a file with the service `web`, whose keys start on line 4.
fn web(keys: &str) -> String {
    let keys: String = keys.lines().map(|line| format!("    {line}\n")).collect();
    format!("services:\n  web:\n    image: web\n{keys}")
}

fn find<'a>(project: &'a Project, kind: &str, name: &str) -> Option<&'a Value> {
    let mut objects = project.resources().map(|resource| &resource.object);
    objects.find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
}

fn object<'a>(project: &'a Project, kind: &str, name: &str) -> &'a Value {
    find(project, kind, name).unwrap_or_else(|| panic!("no {kind} {name}"))
}

fn workload<'a>(project: &'a Project, service: &str) -> &'a Value {
    &project.services.iter().find(|it| it.name == service).unwrap().workload.object
}

fn pod<'a>(project: &'a Project, service: &str) -> &'a Value {
    &workload(project, service)["spec"]["template"]["spec"]
}

fn container(project: &Project) -> &Value {
    &pod(project, "web")["containers"][0]
}

/// Returns the variables that `web` lists as `NAME=VALUE`.
fn environment(project: &Project) -> Vec<String> {
    let value = |variable: &Value| match variable.pointer("/valueFrom/secretKeyRef") {
        None => variable["value"].as_str().unwrap().to_owned(),
        Some(reference) => {
            let secret = object(project, "Secret", reference["name"].as_str().unwrap());
            let encoded = secret["data"][reference["key"].as_str().unwrap()].as_str().unwrap();
            String::from_utf8(BASE64.decode(encoded.as_bytes()).unwrap()).unwrap()
        }
    };
    let variables = container(project)["env"].as_array().unwrap().iter();
    variables.map(|it| format!("{}={}", it["name"].as_str().unwrap(), value(it))).collect()
}

fn warnings(project: &Project) -> Vec<String> {
    project.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn shop_converts_without_warnings() {
    let project = project(SHOP);
    assert_eq!(warnings(&project), [""; 0]);
    let documents = project.resources().map(|it| serde_saphyr::to_string(&it.object).unwrap());
    insta::assert_snapshot!(documents.collect::<Vec<_>>().join("---\n"));
    let lines: Vec<_> = project.manifest_warnings.iter().map(|it| it.location.as_ref().unwrap().line).collect();
    assert_eq!(lines, [19, 24, 36], "the build, the start order and the volume copy need `up`");
}
