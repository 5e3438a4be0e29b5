//! Reads command lines, also those of people whose fingers know `kubectl` or `docker`: flags may say `=true`, `node rm` deletes a node,
//! and for what has another name here, or is written as a manifest, the error says what to type instead.
//!
//! Invariant: what is told to be typed works.

use std::ffi::OsString;

use clap::{
    Parser as _,
    error::{ContextKind, ContextValue, Error, ErrorKind},
};

use super::Arguments;

/// What `kubectl` and `docker` take and this does not, and what to type instead.
const INSTEAD: &[(&[&str], &str)] = &[
    (
        &["run"],
        "make a pod, and run a shell in it:
    echo '{apiVersion: v1, kind: Pod, metadata: {name: tmp}, spec: {containers: [{name: tmp, image: busybox, command: [sleep, 1h]}]}}' | quorate create -f -
    quorate exec -it tmp -- sh",
    ),
    (
        &["expose"],
        "a service leads to the pods with its labels:
    echo '{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}' | quorate create -f -",
    ),
    (
        &["autoscale"],
        "an autoscaler is an object:
    echo '{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, minReplicas: 2, maxReplicas: 9, metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 80}}}]}}' | quorate create -f -",
    ),
    (
        &["deployment", "deploy"],
        "echo '{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: nginx}]}}}}' | quorate create -f -",
    ),
    (
        &["service", "svc"],
        "quorate get services shows them; a new one is a manifest:
    echo '{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}' | quorate create -f -",
    ),
    (&["ps", "ls"], "quorate get pods, with -A those of all namespaces"),
    (&["inspect"], "quorate describe pod/web, or quorate get pod/web -o yaml"),
    (&["rm"], "quorate delete deploy/web"),
    (
        &["node"],
        "quorate nodes shows them; quorate leave n3 has one leave, and quorate delete node n3 removes one that is gone for good",
    ),
    (&["debug"], "quorate exec -it web -- sh, or kubectl debug node/n1"),
    (&["stack", "compose"], "kompose convert -o web.yaml, and quorate apply -f web.yaml"),
    (&["-k", "--kustomize", "kustomize"], "kustomize build DIRECTORY | quorate apply -f -"),
    (&["cluster-info"], "quorate status"),
    (&["version"], "quorate --version, and quorate nodes for those of the nodes"),
    (&["api-versions"], "quorate kinds"),
    (&["current-context", "view"], "quorate context list"),
    (&["selector", "serviceaccount", "subject"], "quorate edit deploy/web, or quorate patch"),
];

/// Reads a command line.
///
/// # Errors
/// If it makes no sense, or if help or the version is asked for.
pub(crate) fn read(words: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Arguments, Error> {
    let mut words: Vec<OsString> = words.into_iter().map(Into::into).collect();
    loop {
        match Arguments::try_parse_from(&words) {
            Err(error) if settle(&error, &mut words) || remove_node(&error, &mut words) => {}
            read => return read.map_err(with_tip),
        }
    }
}

/// Writes a flag that says whether it is set, as `--all=true`, as one that is there or not. Whether there was one.
fn settle(error: &Error, words: &mut Vec<OsString>) -> bool {
    let (Some(flag), Some(value)) = (text(error, ContextKind::InvalidArg), text(error, ContextKind::InvalidValue))
    else {
        return false;
    };
    let written = OsString::from(format!("{flag}={value}"));
    let place = words.iter().position(|word| *word == written);
    match (error.kind(), value, place) {
        (ErrorKind::TooManyValues, "true", Some(at)) => words[at] = flag.into(),
        (ErrorKind::TooManyValues, "false", Some(at)) => drop(words.remove(at)),
        _ => return false,
    }
    true
}

/// Writes Swarm's `node rm` as `delete node`. Whether it was that.
fn remove_node(error: &Error, words: &mut [OsString]) -> bool {
    let place = words.windows(2).position(|pair| pair == ["node", "rm"]);
    let Some(at) = place.filter(|_| text(error, ContextKind::InvalidSubcommand) == Some("node")) else { return false };
    (words[at], words[at + 1]) = ("delete".into(), "node".into());
    true
}

fn with_tip(mut error: Error) -> Error {
    let word = text(&error, ContextKind::InvalidSubcommand).or_else(|| text(&error, ContextKind::InvalidArg));
    let tip = INSTEAD.iter().find(|(words, _)| word.is_some_and(|word| words.contains(&word)));
    if let Some((_, tip)) = tip {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*tip).into()]));
    }
    error
}

fn text(error: &Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::check;
    use quorate_objects::manifest;

    use super::*;
    use crate::args::Verb;

    fn said(line: &str) -> Result<Arguments, String> {
        read(line.split(' ')).map_err(|error| error.to_string())
    }

    #[test]
    fn a_flag_may_say_whether_it_is_set() {
        let line = "quorate delete pod web --ignore-not-found=true --now=false --wait=false --force=true";
        let Verb::Delete(delete) = said(line).unwrap().verb else { panic!("another verb") };
        assert!(delete.ignore_not_found && delete.force && !delete.now && !delete.wait);
        let refused = said("quorate delete pod web --now=maybe").unwrap_err();
        assert!(refused.contains("unexpected value 'maybe' for '--now'"), "{refused}");
        let Verb::Exec(exec) = said("quorate exec --tty=true web -- ls --all=true").unwrap().verb else {
            panic!("another verb")
        };
        assert_eq!((exec.tty, exec.command), (true, vec!["ls".to_owned(), "--all=true".to_owned()]));
    }

    #[test]
    fn a_node_is_removed_as_in_a_swarm() {
        let Verb::Delete(delete) = said("quorate --context shop node rm n3 n4").unwrap().verb else {
            panic!("another verb")
        };
        assert_eq!(delete.what, ["node", "n3", "n4"]);
    }

    #[test]
    fn what_only_kubectl_has_is_refused_with_what_to_type_instead() {
        for (line, tip) in [
            ("quorate apply -k .", "kustomize build DIRECTORY | quorate apply -f -"),
            ("quorate run web --image=nginx", "quorate exec -it tmp -- sh"),
            ("quorate create deployment web --image=nginx", "kind: Deployment"),
            ("quorate config view", "quorate context list"),
            ("quorate ps -a", "quorate get pods"),
            ("quorate service ls", "quorate get services"),
            ("quorate node ls", "quorate nodes"),
            ("quorate set serviceaccount deploy/web shop", "quorate edit deploy/web"),
        ] {
            let refused = said(line).unwrap_err();
            assert!(refused.contains("\n  tip: ") && refused.contains(tip), "{refused}");
        }
        assert!(!said("quorate juggle").unwrap_err().contains("tip: "));
    }

    #[test]
    fn manifests_that_are_told_to_be_typed_are_taken() {
        let mut found = 0;
        for text in INSTEAD.iter().filter_map(|(_, tip)| tip.split('\'').nth(1)) {
            for manifest in manifest::read(text, "tip").unwrap() {
                assert!(check::problems(&manifest.object, None).is_empty(), "{text}");
                found += 1;
            }
        }
        assert_eq!(found, 5);
    }
}
