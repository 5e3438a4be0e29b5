//! The tips for a command line that was not understood.
//!
//! Invariant: similarity alone never suggests a command that is destructive or hidden.

use std::ffi::OsString;

use clap::{
    Command, CommandFactory as _,
    error::{ContextKind, ContextValue, Error, ErrorKind},
};

use crate::{node::NODE_TIP, verb::Arguments};

/// Unsupported `kubectl` and `docker` commands, with the suggested alternative for each.
const SUGGESTIONS: &[(&[&str], &str)] = &[
    (
        &["run"],
        "create a pod, then run a shell in it:\n    echo '{apiVersion: v1, kind: Pod, metadata: {name: tmp}, spec: {containers: [{name: tmp, image: busybox, command: [sleep, 1h]}]}}' | quorate create -f -\n    quorate exec -it tmp -- sh",
    ),
    (
        &["expose"],
        "create a service that selects the pods by label:\n    echo '{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}' | quorate create -f -",
    ),
    (
        &["autoscale"],
        "create a HorizontalPodAutoscaler:\n    echo '{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, minReplicas: 2, maxReplicas: 9, metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 80}}}]}}' | quorate create -f -",
    ),
    (
        &["deployment", "deploy"],
        "quorate compose up deploys a Compose file; for a single Deployment:\n    echo '{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: \
         web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: nginx}]}}}}' | \
         quorate create -f -",
    ),
    (
        &["service", "svc"],
        "quorate get services lists services; create one from a manifest:\n    echo '{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}' | quorate create -f -",
    ),
    (
        &["ps", "ls", "container"],
        "quorate compose ps lists the containers of a project, and quorate get pods -A those of all",
    ),
    (&["restart"], "quorate compose restart, or quorate rollout restart deploy/web"),
    (&["pull"], "quorate compose pull; quorate image load takes the archive of docker save"),
    (&["push", "load"], "docker save IMAGE | quorate image load -"),
    (&["update"], "quorate compose up deploys changes, and quorate upgrade updates Quorate itself"),
    (&["network"], "the services of a project reach each other by name; quorate get services -A lists them"),
    (&["system", "prune"], "nodes delete unused images by themselves; quorate status shows their free space"),
    (&["inspect"], "quorate describe pod/web, or quorate get pod/web -o yaml"),
    (
        &["rm", "remove"],
        "see quorate compose --help for the services of a project, and quorate delete --help for objects",
    ),
    (&["debug"], "quorate exec -it web -- sh, or kubectl debug node/n1"),
    (&["stack"], "quorate compose -f stack.yaml up"),
    (&["-k", "--kustomize", "kustomize"], "kustomize build DIRECTORY | quorate apply -f -"),
    (&["cluster-info"], "quorate status"),
    (&["api-versions"], "quorate kinds"),
    (&["current-context", "view"], "quorate context list"),
    (&["selector", "serviceaccount", "subject"], "quorate edit deploy/web, or quorate patch"),
];

/// The commands that delete or replace something.
const DESTRUCTIVE: &[&str] = &[
    "delete",
    "delete-context",
    "demote",
    "down",
    "drain",
    "kill",
    "leave",
    "promote",
    "recover",
    "remove",
    "replace",
    "reset",
    "restore",
    "revoke",
    "rm",
];

/// A word that stands in the place of a subcommand.
pub(crate) struct UnknownCommand<'a> {
    pub(crate) word: &'a str,
    pub(crate) position: usize,
    /// The command that lacks it.
    pub(crate) parent: Command,
}

impl<'a> UnknownCommand<'a> {
    pub(crate) fn of(error: &'a Error, words: &[OsString]) -> Option<Self> {
        let word = error_context(error, ContextKind::InvalidSubcommand)?;
        // The same word may be a flag's value, so the first start of the line that has this error tells its place.
        let is_rejected = |position: &usize| {
            let error = Arguments::command().try_get_matches_from(&words[..=*position]).err();
            error.is_some_and(|error| error.kind() == ErrorKind::InvalidSubcommand)
        };
        let position = (1..words.len()).filter(|position| words[*position] == word).find(is_rejected)?;
        let mut parent = Arguments::command();
        for earlier in &words[1..position] {
            if let Some(subcommand) = parent.find_subcommand(earlier).cloned() {
                parent = subcommand;
            }
        }
        Some(Self { word, position, parent })
    }

    fn tip(&self) -> Option<String> {
        let Self { word, parent, .. } = self;
        let is_in_compose = || parent.find_subcommand("compose")?.find_subcommand(word);
        match (parent.get_name(), *word) {
            ("node", _) => Some(NODE_TIP.to_owned()),
            ("volume", "rm" | "remove" | "delete" | "prune") => {
                Some("a volume lasts as long as its claim; quorate volume list -A lists the claims".to_owned())
            }
            ("quorate" | "create" | "set" | "context", _) => {
                suggestion(word).or_else(|| is_in_compose().map(|_| format!("quorate compose {word}")))
            }
            _ => None,
        }
    }
}

pub(crate) fn error_context(error: &Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text),
        _ => None,
    }
}

fn suggestion(word: &str) -> Option<String> {
    SUGGESTIONS.iter().find(|(words, _)| words.contains(&word)).map(|(_, tip)| (*tip).to_owned())
}

pub(crate) fn with_tip(mut error: Error, words: &[OsString]) -> Error {
    let unknown = UnknownCommand::of(&error, words);
    let tip = match (&unknown, error_context(&error, ContextKind::InvalidArg)) {
        (Some(unknown), _) => unknown.tip(),
        (None, Some(_)) if words.get(1).is_some_and(|verb| verb == "up") => {
            Some("quorate compose up deploys a Compose file; quorate up runs a node on this machine".to_owned())
        }
        (None, argument) => argument.and_then(suggestion),
    };
    let parent = unknown.map(|unknown| unknown.parent);
    let similar = error.remove(ContextKind::SuggestedSubcommand);
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if let (Some(ContextValue::Strings(mut names)), Some(parent)) = (similar, parent) {
        let is_hidden = |name: &String| parent.find_subcommand(name).is_some_and(Command::is_hide_set);
        names.retain(|name| !DESTRUCTIVE.contains(&name.as_str()) && !is_hidden(name));
        if !names.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use quorate_apiserver::offline as check;
    use quorate_manifest::manifest;

    use super::*;

    fn parse_line(line: &str) -> Result<Arguments, String> {
        crate::parse(line.split(' ')).map_err(|error| error.to_string())
    }

    #[test]
    fn similar_commands_are_neither_destructive_nor_hidden() {
        for (line, absent) in [
            ("resset", "'reset'"),
            ("leav", "'leave'"),
            ("compose dow", "'down'"),
            ("pull-imag", "'pull-image'"),
            ("volume rm x", "delete"),
        ] {
            let message = parse_line(&format!("quorate {line}")).unwrap_err();
            assert!(!message.contains(absent), "{message}");
        }
        assert!(parse_line("quorate statsu").unwrap_err().contains("'status'"));
    }

    #[test]
    fn unsupported_commands_suggest_an_alternative() {
        for (line, tip) in [
            ("quorate apply -k .", "kustomize build DIRECTORY | quorate apply -f -"),
            ("quorate run web --image=nginx", "quorate exec -it tmp -- sh"),
            ("quorate create deployment web --image=nginx", "kind: Deployment"),
            ("quorate config view", "quorate context list"),
            ("quorate ps -a", "quorate get pods"),
            ("quorate service ls", "quorate get services"),
            ("quorate node inspect n1", "quorate nodes"),
            ("quorate restart web", "quorate compose restart"),
            ("quorate rollback", "quorate compose rollback"),
            ("quorate up -d", "quorate compose up"),
            ("quorate set serviceaccount deploy/web shop", "quorate edit deploy/web"),
        ] {
            let message = parse_line(line).unwrap_err();
            assert!(message.contains("\n  tip: ") && message.contains(tip), "{message}");
        }
        assert!(!parse_line("quorate juggle").unwrap_err().contains("tip: "));
    }

    #[test]
    fn suggested_manifests_are_valid() {
        let mut found = 0;
        for text in SUGGESTIONS.iter().filter_map(|(_, tip)| tip.split('\'').nth(1)) {
            for manifest in manifest::read(text, "tip").unwrap() {
                assert!(check::errors(&manifest.object, None, check::ResourceRegistry::builtin()).is_empty(), "{text}");
                found += 1;
            }
        }
        assert_eq!(found, 5);
    }
}
