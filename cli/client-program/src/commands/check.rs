//! `quorate check`: offline manifest validation, with a report of how each field is handled.
//!
//! The checks are those that a cluster of the same version runs. Checks that need cluster state,
//! such as name conflicts or whether a namespace exists, are skipped. A custom resource is checked
//! against its CustomResourceDefinition if that is among the manifests.

use std::io::Read;

use quorate_apiserver::offline as check;
use quorate_args::Check;
use quorate_client::{error::CliError, output::Console};
use quorate_commands::resource::manifests;
use quorate_manifest::manifest::ManifestReport;
use quorate_objects::{kinds::NAMESPACES, object::Object};
use quorate_proto::error::{ApiError, Reason};

pub(crate) fn run(arguments: &Check, stdin: &mut dyn Read, console: &mut Console<'_>) -> Result<(), CliError> {
    let objects = manifests::survey(&arguments.files, stdin, console.err)?;
    let parsed = objects.iter().filter_map(|surveyed| surveyed.object.as_ref());
    let registry = check::registry(parsed.clone());
    let namespaces: Vec<&Object> = parsed.filter(|object| object.kind() == NAMESPACES.kind).collect();
    let mut refused = 0;
    for object in &objects {
        let report = check_object(object, &namespaces, &registry, arguments.all);
        refused += usize::from(report.error_count > 0);
        console.out.write_all(report.text.as_bytes())?;
    }
    match refused {
        0 => Ok(()),
        _ => {
            let what = format!("{refused} of {} objects failed validation", objects.len());
            Err(ApiError::new(Reason::Invalid, what, "see the lines marked `refused`").into())
        }
    }
}

/// The validation report for one object.
struct CheckReport {
    text: String,
    error_count: usize,
}

/// Renders a header, one line per notable field, and a summary. Applies the policy of the object's
/// namespace if that is among the checked manifests.
fn check_object(
    object: &ManifestReport,
    namespaces: &[&Object],
    registry: &check::ResourceRegistry,
    all: bool,
) -> CheckReport {
    let survey = &object.survey;
    let mut lines: Vec<(u64, String)> = Vec::new();
    let mut line = |path, label: &str, message: &str| {
        let location = object.locate(path);
        lines.push((location.line, format!("  {location}: {label}: {message}")));
    };
    for path in survey.honoured.iter().filter(|_| all) {
        line(path, "honoured", &format!("`{path}`"));
    }
    for path in survey.dropped.iter().filter(|_| all) {
        line(path, "server", &format!("`{path}` is managed by the cluster, so this value is ignored"));
    }
    for warning in &survey.warnings {
        line(&warning.path, "warned", &warning.message);
    }
    for problem in &survey.errors {
        line(&problem.path, "refused", &with_hint(&problem.message, problem.hint.as_deref()));
    }
    lines.sort_by_key(|(line, _)| *line);
    // Cross-field validation runs only if every individual field is valid.
    let (mut validation_errors, mut warnings) = (Vec::new(), Vec::new());
    if let Some(parsed) = object.object.as_ref().filter(|_| survey.errors.is_empty()) {
        let name = parsed.namespace().unwrap_or("default");
        let namespace = namespaces.iter().copied().find(|namespace| namespace.name() == name);
        validation_errors = check::errors(parsed, namespace, registry);
        if validation_errors.is_empty() {
            warnings = check::warnings(parsed, namespace, registry);
        }
    }
    let name = object.name.as_deref().unwrap_or("invalid object");
    let mut text = format!("{}: {name}\n", object.origin);
    for (_, line) in &lines {
        text.push_str(line);
        text.push('\n');
    }
    for warning in &warnings {
        text.push_str(&format!("  {}: warned: {warning}\n", object.origin));
    }
    for problem in &validation_errors {
        let message = with_hint(&problem.message, problem.hint.as_deref());
        text.push_str(&format!("  {}: refused: {message}\n", object.origin));
    }
    let error_count = survey.errors.len() + validation_errors.len();
    let fields = if survey.honoured.len() == 1 { "field" } else { "fields" };
    text.push_str(&format!(
        "  {} {fields} honoured, {} warned about, {error_count} refused\n",
        survey.honoured.len(),
        survey.warnings.len() + warnings.len()
    ));
    CheckReport { text, error_count }
}

fn with_hint(message: &str, hint: Option<&str>) -> String {
    hint.map_or_else(|| message.to_owned(), |hint| format!("{message} ({hint})"))
}

#[cfg(test)]
mod tests {
    use quorate_args::Files;
    use quorate_client::output::Escaping;

    use super::*;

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
    - {containerPort: 80, protocol: QUIC}
  terminationGracePeriodSeconds: 5
";

    fn run_check(manifest: &str, all: bool) -> (String, u8) {
        let arguments = Check { files: Files { filename: vec!["-".into()], recursive: false }, all };
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let result = run(
            &arguments,
            &mut manifest.as_bytes(),
            &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
        );
        let (message, code) = match result {
            Ok(()) => (String::new(), 0),
            Err(failure) => (format!("{failure}\n"), failure.exit_code()),
        };
        (String::from_utf8([out, err, message.into_bytes()].concat()).unwrap(), code)
    }

    #[test]
    fn rejected_field_is_reported_with_line_and_exit_code() {
        let (report, code) = run_check(POD, false);
        insta::assert_snapshot!(report);
        assert_eq!(code, 1);
    }

    #[test]
    fn all_flag_lists_every_field() {
        let (report, code) = run_check(&POD.replace(", protocol: QUIC", ""), true);
        insta::assert_snapshot!(report);
        assert_eq!(code, 0);
    }

    #[test]
    fn all_flag_lists_server_managed_fields() {
        let (report, code) =
            run_check(&format!("{POD}status: {{phase: Running}}\n").replace(", protocol: QUIC", ""), true);
        let dropped = "  stdin:12: server: `status` is managed by the cluster, so this value is ignored\n";
        assert!(report.contains(dropped) && code == 0, "{report}");
    }

    #[test]
    fn generate_name_is_accepted() {
        let (report, code) = run_check("apiVersion: v1\nkind: ConfigMap\nmetadata: {generateName: run-}\n", false);
        assert!(report.starts_with("stdin:1: configmap/run-\n") && code == 0, "{report}");
        assert!(report.contains("warned: `metadata.generateName` works with `quorate create`, but not"), "{report}");
    }

    #[test]
    fn object_that_only_the_cluster_creates_must_exist() {
        let volume = "apiVersion: v1\nkind: PersistentVolume\nmetadata: {name: archive}\n";
        let (report, code) = run_check(volume, false);
        assert!(report.contains("`spec.accessModes` is required") && code == 1, "{report}");
        for update in [
            volume.replace("archive", "archive, finalizers: [quorate.dev/data]"),
            volume.replace("PersistentVolume", "Node"),
        ] {
            let (report, code) = run_check(&update, false);
            assert!(report.contains("so it must already exist") && code == 0, "{report}");
        }
    }

    #[test]
    fn size_limit_applies_to_each_object_of_a_bundle() {
        let config_map = |index: usize, size: usize| {
            format!(
                "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c{index}}}\ndata:\n  a: {}\n",
                "x".repeat(size)
            )
        };
        let bundle: String = (0..105).map(|index| config_map(index, 200 << 10)).collect();
        assert!(bundle.len() > 20 << 20);
        let (report, code) = run_check(&(bundle + &config_map(105, 300 << 10)), false);
        assert!(report.contains("  stdin:632: refused: `metadata.annotations` is "), "{report}");
        assert!(report.contains("1 of 106 objects failed validation") && code == 1, "{report}");
    }

    #[test]
    fn older_served_api_version_is_accepted() {
        let manifest = "\
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 3, targetCPUUtilizationPercentage: 50}
";
        let (report, code) = run_check(manifest, false);
        assert!(report.starts_with("stdin:1: horizontalpodautoscaler.autoscaling/web\n") && code == 0, "{report}");
    }

    #[test]
    fn cross_field_errors_are_reported() {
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
        let (report, code) = run_check(deployment, false);
        insta::assert_snapshot!(report);
        assert_eq!(code, 1);
    }

    #[test]
    fn pod_security_of_checked_namespace_is_enforced() {
        let namespace = "\
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {pod-security.kubernetes.io/enforce: baseline}}
";
        let spec = "{hostPID: true, containers: [{name: web, image: web}]}";
        let pod = format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: web, namespace: shop}}\nspec: {spec}\n");
        let (report, code) = run_check(&format!("{namespace}---\n{pod}"), false);
        let violation = "PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
        assert!(report.contains(&format!("  stdin:5: refused: violates {violation}\n")) && code == 1, "{report}");

        let job = format!(
            "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: web, namespace: shop}}\nspec: {{template: {{spec: {}}}}}\n",
            spec.replace("{hostPID", "{restartPolicy: Never, hostPID")
        );
        let (report, code) = run_check(&format!("{namespace}---\n{job}"), false);
        assert!(report.contains(&format!("  stdin:5: warned: would violate {violation}\n")) && code == 0, "{report}");
        assert_eq!(run_check(&pod, false).1, 0, "no policy applies without the namespace");
    }

    #[test]
    fn invalid_objects_and_yaml_are_reported() {
        let (report, code) =
            run_check("kind: Pod\n---\napiVersion: example.org/v1\nkind: Shop\nmetadata: {name: a}\n", false);
        insta::assert_snapshot!(
            report
                .replace(&quorate_objects::kinds::Registry::builtin().list_served(|kind| &kind.kind), "[served kinds]")
        );
        assert_eq!(code, 1);
        assert_eq!(run_check("a: b: c\n", false).1, 1);
    }
}
