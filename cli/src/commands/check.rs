//! `quorate check`: says of manifests what is done with each of their fields, and what is wrong with them, without a cluster.
//!
//! Invariant: what is refused here is what a cluster of this version refuses for the same reason; what a cluster alone can know (whether a
//! name is taken, whether a namespace exists) is not asked.

use std::io::Read;

use quorate_node::check;
use quorate_objects::{kinds::NAMESPACES, manifest::Surveyed, object::Object};
use quorate_proto::error::{Reason, Refusal};

use crate::{args::Check, error::Failure, output::Console, resource::manifests};

pub(crate) fn run(arguments: &Check, stdin: &mut dyn Read, console: &mut Console<'_>) -> Result<(), Failure> {
    let objects = manifests::survey(&arguments.files, stdin)?;
    let whole = objects.iter().filter_map(|surveyed| surveyed.object.as_ref());
    let namespaces: Vec<&Object> = whole.filter(|object| object.kind() == NAMESPACES.kind).collect();
    let mut refused = 0;
    for object in &objects {
        let told = told(object, &namespaces, arguments.all);
        refused += usize::from(told.refused > 0);
        console.out.write_all(told.text.as_bytes())?;
    }
    match refused {
        0 => Ok(()),
        _ => {
            let what = format!("{refused} of {} objects would not be applied", objects.len());
            Err(Refusal::new(Reason::Invalid, what, "each line that says refused is a reason").into())
        }
    }
}

/// What is told of an object.
struct Told {
    text: String,
    refused: usize,
}

/// A line for the object, one for each field there is something to say of, and a sum. Its namespace is heeded if that is checked too.
fn told(object: &Surveyed, namespaces: &[&Object], all: bool) -> Told {
    let survey = &object.survey;
    let mut lines: Vec<(u64, String)> = Vec::new();
    let mut line = |path, label: &str, message: &str| {
        let place = object.locate(path);
        lines.push((place.line, format!("  {place}: {label}: {message}")));
    };
    for path in survey.honoured.iter().filter(|_| all) {
        line(path, "honoured", &format!("`{path}`"));
    }
    for path in survey.dropped.iter().filter(|_| all) {
        line(path, "server", &format!("`{path}` is written by the cluster, and what stands here is dropped"));
    }
    for warning in &survey.warnings {
        line(&warning.path, "warned", &warning.message);
    }
    for problem in &survey.problems {
        line(&problem.path, "refused", &with_hint(&problem.message, problem.hint.as_deref()));
    }
    lines.sort_by_key(|(line, _)| *line);
    // Whether fields make sense together is asked when there are no others.
    let (mut senseless, mut warnings) = (Vec::new(), Vec::new());
    if let Some(whole) = object.object.as_ref().filter(|_| survey.problems.is_empty()) {
        let name = whole.namespace().unwrap_or("default");
        let namespace = namespaces.iter().copied().find(|namespace| namespace.name() == name);
        senseless = check::problems(whole, namespace);
        if senseless.is_empty() {
            warnings = check::warnings(whole, namespace);
        }
    }
    let name = object.name.as_deref().unwrap_or("no object");
    let mut text = format!("{}: {name}\n", object.origin);
    for (_, line) in &lines {
        text.push_str(line);
        text.push('\n');
    }
    for warning in &warnings {
        text.push_str(&format!("  {}: warned: {warning}\n", object.origin));
    }
    for problem in &senseless {
        let message = with_hint(&problem.message, problem.hint.as_deref());
        text.push_str(&format!("  {}: refused: {message}\n", object.origin));
    }
    let refused = survey.problems.len() + senseless.len();
    let fields = if survey.honoured.len() == 1 { "field" } else { "fields" };
    text.push_str(&format!(
        "  {} {fields} honoured, {} warned about, {refused} refused\n",
        survey.honoured.len(),
        survey.warnings.len() + warnings.len()
    ));
    Told { text, refused }
}

fn with_hint(message: &str, hint: Option<&str>) -> String {
    hint.map_or_else(|| message.to_owned(), |hint| format!("{message} ({hint})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Files;

    const POD: &str = "\
apiVersion: v1
kind: Pod
metadata:
  name: web
spec:
  containers:
  - name: web
    image: web
    ports:
    - {containerPort: 80, protocol: SCTP}
  terminationGracePeriodSeconds: 5
";

    fn checked(manifest: &str, all: bool) -> (String, u8) {
        let arguments = Check { files: Files { filename: vec!["-".into()], recursive: false }, all };
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let result = run(&arguments, &mut manifest.as_bytes(), &mut Console { out: &mut out, err: &mut err });
        let (said, code) = match result {
            Ok(()) => (String::new(), 0),
            Err(failure) => (format!("{failure}\n"), failure.exit_code()),
        };
        (String::from_utf8([out, err, said.into_bytes()].concat()).unwrap(), code)
    }

    #[test]
    fn what_is_refused_is_told_with_its_line_and_the_exit_code() {
        let (told, code) = checked(POD, false);
        insta::assert_snapshot!(told);
        assert_eq!(code, 1);
    }

    #[test]
    fn every_field_is_told_of_when_asked_for() {
        let (told, code) = checked(&POD.replace(", protocol: SCTP", ""), true);
        insta::assert_snapshot!(told);
        assert_eq!(code, 0);
    }

    #[test]
    fn of_every_field_one_is_told_too_that_the_cluster_writes() {
        let (told, code) = checked(&format!("{POD}status: {{phase: Running}}\n").replace(", protocol: SCTP", ""), true);
        let dropped = "  stdin:12: server: `status` is written by the cluster, and what stands here is dropped\n";
        assert!(told.contains(dropped) && code == 0, "{told}");
    }

    #[test]
    fn an_object_whose_name_is_only_begun_is_not_refused_for_that() {
        let (told, code) = checked("apiVersion: v1\nkind: ConfigMap\nmetadata: {generateName: run-}\n", false);
        assert!(told.starts_with("stdin:1: configmap/run-\n") && code == 0, "{told}");
    }

    #[test]
    fn an_older_version_that_a_cluster_takes_is_not_refused() {
        let manifest = "\
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 3, targetCPUUtilizationPercentage: 50}
";
        let (told, code) = checked(manifest, false);
        assert!(told.starts_with("stdin:1: horizontalpodautoscaler.autoscaling/web\n") && code == 0, "{told}");
    }

    #[test]
    fn what_only_does_not_go_together_is_refused_as_a_cluster_refuses_it() {
        let deployment = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: other}}
    spec: {containers: [{name: web, image: web}]}
";
        let (told, code) = checked(deployment, false);
        insta::assert_snapshot!(told);
        assert_eq!(code, 1);
    }

    #[test]
    fn what_a_namespace_in_the_same_files_says_of_its_pods_holds() {
        let namespace = "\
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: baseline}}
";
        let spec = "{hostPID: true, containers: [{name: web, image: web}]}";
        let pod = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: web, namespace: shop}}\nspec: {spec}\n");
        let (told, code) = checked(&format!("{namespace}---\n{pod}"), false);
        let violation = "PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
        assert!(told.contains(&format!("  stdin:5: refused: violates {violation}\n")) && code == 1, "{told}");

        let job = format!(
            "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: web, namespace: shop}}\nspec: {{template: {{spec: {}}}}}\n",
            spec.replace("{hostPID", "{restartPolicy: Never, hostPID")
        );
        let (told, code) = checked(&format!("{namespace}---\n{job}"), false);
        assert!(told.contains(&format!("  stdin:5: warned: would violate {violation}\n")) && code == 0, "{told}");
        assert_eq!(checked(&pod, false).1, 0, "what is not there says nothing");
    }

    #[test]
    fn what_is_no_object_or_no_yaml_is_told_too() {
        let (told, code) =
            checked("kind: Pod\n---\napiVersion: example.org/v1\nkind: Shop\nmetadata: {name: a}\n", false);
        insta::assert_snapshot!(told);
        assert_eq!(code, 1);
        assert_eq!(checked("a: b: c\n", false).1, 1);
    }
}
