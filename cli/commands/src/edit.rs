//! `quorate edit`: edit objects in the user's editor and apply the changes.
//!
//! Only the fields changed in the editor are patched, and a concurrent change to the same fields is
//! a conflict. A rejected edit is reopened with the error. If the user does not fix it, the file is
//! preserved.

use std::{fs, io, path::Path, process::ExitStatus};

use quorate_args::Edit;
use quorate_client::{
    error::CliError,
    output::{self, qualified_name},
    session::{Session, WriteResult},
    terminal,
};
use quorate_manifest::manifest;
use quorate_objects::{kinds::Kind, object::Object};
use quorate_process::Program;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};
use quorate_schema::patch::{MANAGED_FIELDS, difference};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

use crate::resource::targets;

/// The comment at the top of the edited file.
const FILE_HEADER: &str = "# Edit the object below, then save and exit. These lines are ignored, and an empty file aborts the edit.\n# If the object is rejected, this file is reopened with the error.\n#\n";

/// The user's editor, as a shell command without the file argument.
pub(crate) struct Editor(String);

impl Editor {
    /// Uses `KUBE_EDITOR` or `EDITOR`, as `kubectl` does.
    pub(crate) fn from_env() -> Self {
        let mut named = ["KUBE_EDITOR", "EDITOR"].into_iter().filter_map(|name| std::env::var(name).ok());
        Self(named.find(|editor| !editor.trim().is_empty()).unwrap_or_else(|| "vi".to_owned()))
    }

    /// Opens a file and waits for the editor to exit.
    async fn open(&self, file: &Path) -> io::Result<ExitStatus> {
        // Many editors use Ctrl-C. Handle SIGINT from here on, so that this process does not exit
        // and leave the editor without its terminal.
        let _sigint_guard = signal(SignalKind::interrupt())?;
        // The command may contain quoted arguments, so a shell runs it. `exec` replaces the shell,
        // which Ctrl-C would otherwise kill.
        let editor = Program::new("sh").arg("-c").arg(format!("exec {} \"$1\"", self.0)).arg("sh").arg(file);
        editor.foreground().spawn()?.wait().await
    }
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Edit, editor: &Editor) -> Result<(), CliError> {
    let mut errors = Vec::new();
    for target in targets::resolve(session, &arguments.what).await? {
        let (kind, name) = target.require_name("edit")?;
        match edit(session, kind, &name, editor).await {
            Ok(Some(changed)) => {
                session.warn(&changed.warnings)?;
                writeln!(session.console.out, "{} edited", qualified_name(kind, &name))?;
            }
            Ok(None) => writeln!(session.console.err, "Edit cancelled, no changes made.")?,
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}

/// Reopens the editor until the cluster accepts the edit. Returns `None` if nothing was changed.
async fn edit(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
    editor: &Editor,
) -> Result<Option<WriteResult>, ApiError> {
    let title = qualified_name(kind, name);
    let failed = |error: io::Error| edit_error(Reason::Internal, &title, error.to_string());
    let mut object = session.get(kind, name, ReadConsistency::Linearizable).await?;
    object.unset(&MANAGED_FIELDS);
    let mut text = output::yaml_text(&object.into_value()).map_err(failed)?;
    let before = read(&text, &title)?;
    let file = tempfile::Builder::new().prefix("quorate-edit-").suffix(".yaml").tempfile().map_err(failed)?;
    let mut last_error: Option<ApiError> = None;
    loop {
        fs::write(file.path(), format!("{}{text}", render_header(last_error.as_ref()))).map_err(failed)?;
        let status = editor.open(file.path()).await.map_err(failed)?;
        let saved = match fs::read_to_string(file.path()) {
            Ok(saved) => saved,
            Err(error) => return Err(preserve_file(file, failed(error))),
        };
        let saved = strip_header(&saved);
        match last_error.take() {
            _ if saved.trim().is_empty() => return Ok(None),
            Some(api_error) if saved == text || !status.success() => return Err(preserve_file(file, api_error)),
            None if !status.success() => {
                let because = format!("the editor `{}` failed: {status}", editor.0);
                return Err(edit_error(Reason::BadRequest, &title, because).hint("set EDITOR to use another editor"));
            }
            _ => saved.clone_into(&mut text),
        }
        let done = match read(&text, &title) {
            Ok(after) => tokio::select! {
                biased;
                done = apply_edit(session, kind, name, &before, &after) => done,
                Ok(_) = terminal::wait_for_termination_signal() => {
                    Err(edit_error(Reason::Timeout, &title, "interrupted before the cluster responded"))
                }
            },
            Err(api_error) => Err(api_error),
        };
        match done {
            Err(api_error) if is_correctable(&api_error) => last_error = Some(api_error),
            Err(api_error) => return Err(preserve_file(file, api_error)),
            Ok(changed) => return Ok(changed),
        }
    }
}

fn edit_error(reason: Reason, title: &str, because: impl Into<String>) -> ApiError {
    ApiError::new(reason, format!("failed to edit {title}"), because)
}

/// Returns whether the user can fix the error by editing again.
const fn is_correctable(error: &ApiError) -> bool {
    matches!(error.reason, Reason::BadRequest | Reason::Invalid | Reason::Forbidden | Reason::TooLarge)
}

/// Preserves the edited file and adds its path to the hint of a final error.
fn preserve_file(file: NamedTempFile, error: ApiError) -> ApiError {
    let Ok(path) = file.into_temp_path().keep() else { return error };
    let notice = format!("your changes were saved to {}", path.display());
    let hint = error.hint.as_ref().map_or_else(|| notice.clone(), |hint| format!("{hint}; {notice}"));
    error.hint(hint)
}

/// Renders the file header, including the previous error if there was one.
fn render_header(last_error: Option<&ApiError>) -> String {
    let reason = last_error.map(ToString::to_string).unwrap_or_default();
    let reason: String = reason.lines().map(|line| format!("# {}\n", output::escape::line(line))).collect();
    format!("{FILE_HEADER}{reason}")
}

fn strip_header(mut text: &str) -> &str {
    while text.starts_with('#') {
        text = text.split_once('\n').map_or("", |(_, below)| below);
    }
    text
}

/// Parses the edited text. Line numbers in errors refer to the file as it will be reopened.
fn read(text: &str, title: &str) -> Result<Object, ApiError> {
    let value = |lines_above: usize| {
        let padded = format!("{}{text}", "\n".repeat(lines_above));
        manifest::parse_value(&padded, title)
            .map_err(|error| ApiError { what: format!("failed to edit {title}"), ..error.to_api_error("edit") })
    };
    let value = value(0).or_else(|api_error| value(render_header(Some(&api_error)).lines().count()))?;
    let mut object =
        Object::from_value(value).map_err(|error| edit_error(Reason::Invalid, title, error.to_string()))?;
    object.unset(&["metadata", "resourceVersion"]);
    Ok(object)
}

/// Patches the object with the difference between two versions. Returns `None` if they are equal.
async fn apply_edit(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
    before: &Object,
    after: &Object,
) -> Result<Option<WriteResult>, ApiError> {
    let [from, to] = [before, after].map(|object| Value::Object(object.as_map().clone()));
    let (changes, replaced) = (difference(&from, &to), difference(&to, &from));
    if changes == json!({}) {
        return Ok(None);
    }
    let changed = session.edit(kind, name, false, |now| {
        let mut seen = now.clone();
        seen.merge(&replaced);
        if seen != *now {
            let because = "the same fields were modified after the editor was opened";
            return Err(
                edit_error(Reason::Conflict, &qualified_name(kind, name), because).hint("edit the latest version")
            );
        }
        let mut desired = now.clone();
        desired.merge(&changes);
        Ok(desired)
    });
    changed.await.map(Some)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_args::{Arguments, Verb};
    use quorate_client::testing::{MockTransport, changed, objects, run as run_in};
    use quorate_proto::rpc::{
        ChangeKind, Response,
        write::{Patch, PatchType, WriteOperation},
    };

    use super::*;
    use crate::tests::ScriptedResponses;

    fn web(replicas: u32, paused: bool) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "resourceVersion": "7"},
            "spec": {"replicas": replicas, "paused": paused}})
    }

    fn live_object() -> Result<Vec<Response>, ApiError> {
        Ok(vec![objects(&[web(1, false)])])
    }

    /// Edits the deployment with `editor` as the editor command. Returns the output and the patches
    /// sent.
    async fn run_edit(editor: &str, responses: ScriptedResponses) -> (String, Vec<Value>) {
        let transport = MockTransport::new(responses);
        let Verb::Edit(arguments) = Arguments::try_parse_from(["quorate", "edit", "deploy/web"]).unwrap().verb else {
            panic!("unexpected verb")
        };
        let editor = Editor(editor.to_owned());
        let printed = run_in(&transport, async |session| run(session, arguments, &editor).await).await;
        let patches = transport.writes().into_iter().filter_map(|operation| match operation {
            WriteOperation::Patch(_, Patch { patch_type: PatchType::Merge, body, .. }) => {
                serde_json::from_slice(&body.0).ok()
            }
            _ => None,
        });
        (printed, patches.collect())
    }

    /// Reads and removes the preserved file that the error names.
    fn take_preserved_file(printed: &str) -> String {
        let path = printed.split("your changes were saved to ").nth(1).unwrap().lines().next().unwrap();
        let text = fs::read_to_string(path).unwrap();
        fs::remove_file(path).unwrap();
        text
    }

    #[tokio::test]
    async fn only_edited_fields_are_patched() {
        // Another client has paused the deployment in the meantime.
        let responses =
            vec![live_object(), Ok(vec![objects(&[web(1, true)])]), changed(ChangeKind::Configured, &web(3, true))];
        let (printed, patches) = run_edit("sed -i 's/replicas: 1/replicas: 3/'", responses).await;
        assert_eq!(printed, "deployment.apps/web edited\n");
        assert_eq!(patches, [json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 3}})]);
    }

    #[tokio::test]
    async fn unchanged_object_is_not_sent() {
        for editor in ["true", "sed -i d"] {
            let (printed, patches) = run_edit(editor, vec![live_object()]).await;
            assert_eq!(
                (printed.as_str(), patches.len()),
                ("[stderr] Edit cancelled, no changes made.\n", 0),
                "{editor}"
            );
        }
        let (printed, _) = run_edit("false", vec![live_object()]).await;
        assert_eq!(
            printed,
            "error: failed to edit deployment.apps/web\n  because: the editor `false` failed: exit status: 1\n  hint: set EDITOR to use another editor\n[exit code 1]\n"
        );
    }

    #[tokio::test]
    async fn rejected_edit_is_reopened_with_the_error() {
        let last_error =
            ApiError::new(Reason::Invalid, "failed to patch deployment.apps/web", "`spec.replicas` is below 0");
        let responses = vec![
            live_object(),
            live_object(),
            Ok(vec![Response::Error(last_error)]),
            live_object(),
            changed(ChangeKind::Configured, &web(2, false)),
        ];
        // On the second run, the editor finds the error in the file header.
        let editor = r#"sh -c '
            if grep -q "^#   because: .spec.replicas. is below 0$" "$1"
            then sed -i "s/replicas: -1/replicas: 2/" "$1"
            else sed -i "s/replicas: 1/replicas: -1/" "$1"
            fi' sh"#;
        let (printed, patches) = run_edit(editor, responses).await;
        assert_eq!(printed, "deployment.apps/web edited\n");
        let replicas: Vec<_> = patches.iter().map(|patch| patch["spec"]["replicas"].clone()).collect();
        assert_eq!(replicas, [json!(-1), json!(2)]);
    }

    #[tokio::test]
    async fn uncorrected_edit_is_preserved_with_matching_line_number() {
        let editor = r#"sh -c 'grep -q "kind: Other" "$1" || echo "kind: Other" >>"$1"' sh"#;
        let (printed, patches) = run_edit(editor, vec![live_object()]).await;
        let text = take_preserved_file(&printed);
        let line = text.lines().position(|line| line == "kind: Other").unwrap() + 1;
        let because = format!("\n  because: deployment.apps/web:{line}: duplicate key `kind`\n");
        assert!(printed.contains(&because) && printed.ends_with("\n[exit code 1]\n"), "{printed}");
        assert!(patches.is_empty());
    }

    #[tokio::test]
    async fn concurrent_change_to_same_field_conflicts() {
        let responses = vec![live_object(), Ok(vec![objects(&[web(5, false)])])];
        let (printed, patches) = run_edit("sed -i 's/replicas: 1/replicas: 3/'", responses).await;
        assert!(
            printed.contains("\n  because: the same fields were modified after the editor was opened\n"),
            "{printed}"
        );
        assert!(take_preserved_file(&printed).contains("replicas: 3") && patches.is_empty());
    }
}
