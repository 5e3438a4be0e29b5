//! `quorate edit`: opens objects in the user's editor, and has the cluster take what was changed there.
//!
//! Invariant: only what was changed in the text changes, and never over what somebody else has made of it meanwhile. A text that was refused
//! is opened again with the reason, and kept if nothing better comes of it.

use std::{fs, io, path::Path, process::ExitStatus};

use quorate_objects::{
    kinds::Kind,
    manifest,
    object::Object,
    patch::{MANAGED, difference},
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read,
};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

use crate::{
    args::Edit,
    error::Failure,
    output::{self, qualified_name},
    resource::targets,
    session::{Changed, Session},
    terminal,
};

/// What stands above the text of an object.
const ABOVE: &str = "\
# Change the object below, save it, and leave the editor. These lines do not count, and an empty file changes nothing.
# If the object is refused, it is opened here again with the reason.
#
";

/// The user's editor: what a shell runs, without the file.
pub(crate) struct Editor(String);

impl Editor {
    /// The one that the environment names, as for `kubectl`.
    pub(crate) fn of_process() -> Self {
        let mut named = ["KUBE_EDITOR", "EDITOR"].into_iter().filter_map(|name| std::env::var(name).ok());
        Self(named.find(|editor| !editor.trim().is_empty()).unwrap_or_else(|| "vi".to_owned()))
    }

    /// Opens a file, and waits until the editor has ended.
    async fn open(&self, file: &Path) -> io::Result<ExitStatus> {
        // Ctrl-C is a key of many editors. From now on it does not end us, who would leave the editor without its terminal.
        let _is_listened_to = signal(SignalKind::interrupt())?;
        // There may be arguments, and quotes around them. The shell gives way to the editor, or it would be ended by that key.
        Command::new("sh").arg("-c").arg(format!("exec {} \"$1\"", self.0)).arg("sh").arg(file).status().await
    }
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Edit, editor: &Editor) -> Result<(), Failure> {
    let mut refusals = Vec::new();
    for target in targets::parse(&arguments.what)? {
        let (kind, name) = target.one("edited")?;
        match edit(session, kind, &name, editor).await {
            Ok(Some(changed)) => {
                session.warn(&changed.warnings)?;
                writeln!(session.console.out, "{} edited", qualified_name(kind, &name))?;
            }
            Ok(None) => writeln!(session.console.err, "Edit cancelled, no changes made.")?,
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

/// Opens an object until the cluster takes what was made of it; `None` if nothing was.
async fn edit(session: &Session<'_>, kind: &Kind, name: &str, editor: &Editor) -> Result<Option<Changed>, Refusal> {
    let title = qualified_name(kind, name);
    let failed = |error: io::Error| refusal(Reason::Internal, &title, error.to_string());
    let mut object = session.get(kind, name, Read::Linearizable).await?;
    object.unset(&MANAGED);
    let mut text = output::yaml_text(&object.into_value()).map_err(failed)?;
    let before = read(&text, &title)?;
    let file = tempfile::Builder::new().prefix("quorate-edit-").suffix(".yaml").tempfile().map_err(failed)?;
    let mut refused: Option<Refusal> = None;
    loop {
        fs::write(file.path(), format!("{}{text}", above(refused.as_ref()))).map_err(failed)?;
        let ended = editor.open(file.path()).await.map_err(failed)?;
        let saved = match fs::read_to_string(file.path()) {
            Ok(saved) => saved,
            Err(error) => return Err(kept(file, failed(error))),
        };
        let saved = below_comment(&saved);
        match refused.take() {
            _ if saved.trim().is_empty() => return Ok(None),
            Some(refusal) if saved == text || !ended.success() => return Err(kept(file, refusal)),
            None if !ended.success() => {
                let because = format!("the editor `{}` failed: {ended}", editor.0);
                return Err(refusal(Reason::BadRequest, &title, because).hint("the variable EDITOR names another"));
            }
            _ => saved.clone_into(&mut text),
        }
        let done = match read(&text, &title) {
            Ok(after) => tokio::select! {
                biased;
                done = change(session, kind, name, &before, &after) => done,
                Ok(_) = terminal::told_to_end() => {
                    Err(refusal(Reason::Timeout, &title, "it was interrupted before the cluster had answered"))
                }
            },
            Err(refusal) => Err(refusal),
        };
        match done {
            Err(refusal) if may_be_corrected(&refusal) => refused = Some(refusal),
            Err(refusal) => return Err(kept(file, refusal)),
            Ok(changed) => return Ok(changed),
        }
    }
}

fn refusal(reason: Reason, title: &str, because: impl Into<String>) -> Refusal {
    Refusal::new(reason, format!("{title} was not edited"), because)
}

/// Whether another text may be taken where this one was not.
const fn may_be_corrected(refusal: &Refusal) -> bool {
    matches!(refusal.reason, Reason::BadRequest | Reason::Invalid | Reason::Forbidden | Reason::TooLarge)
}

/// A refusal that ends the edit: it says where the text is that was refused.
fn kept(file: NamedTempFile, refusal: Refusal) -> Refusal {
    let Ok(path) = file.into_temp_path().keep() else { return refusal };
    let place = format!("your text is in {}", path.display());
    let hint = refusal.hint.as_ref().map_or_else(|| place.clone(), |hint| format!("{hint}; {place}"));
    refusal.hint(hint)
}

/// The lines above an object's text, with why it was refused, if it was.
fn above(refused: Option<&Refusal>) -> String {
    let reason = refused.map(ToString::to_string).unwrap_or_default();
    let reason: String = reason.lines().map(|line| format!("# {line}\n")).collect();
    format!("{ABOVE}{reason}")
}

fn below_comment(mut text: &str) -> &str {
    while text.starts_with('#') {
        text = text.split_once('\n').map_or("", |(_, below)| below);
    }
    text
}

/// Reads an object. What is wrong with its text has the line at which it stands when it is opened again.
fn read(text: &str, title: &str) -> Result<Object, Refusal> {
    let value = |lines_above: usize| {
        let whole = format!("{}{text}", "\n".repeat(lines_above));
        manifest::value(&whole, title).map_err(|error| error.refusal("edited"))
    };
    let value = value(0).or_else(|refusal| value(above(Some(&refusal)).lines().count()))?;
    let mut object = Object::from_value(value).map_err(|error| refusal(Reason::Invalid, title, error.to_string()))?;
    object.unset(&["metadata", "resourceVersion"]);
    Ok(object)
}

/// Has the cluster change what differs between two texts of an object; `None` if nothing does.
async fn change(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
    before: &Object,
    after: &Object,
) -> Result<Option<Changed>, Refusal> {
    let [from, to] = [before, after].map(|object| Value::Object(object.as_map().clone()));
    let (changes, replaced) = (difference(&from, &to), difference(&to, &from));
    if changes == json!({}) {
        return Ok(None);
    }
    let changed = session.edit(kind, name, false, |now| {
        let mut seen = now.clone();
        seen.merge(&replaced);
        if seen != *now {
            let because = "somebody else has changed the same since it was opened";
            return Err(refusal(Reason::Conflict, &qualified_name(kind, name), because).hint("edit it again"));
        }
        let mut wanted = now.clone();
        wanted.merge(&changes);
        Ok(wanted)
    });
    changed.await.map(Some)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_proto::rpc::{Answer, ChangeKind, Request};

    use super::*;
    use crate::{
        args::{Arguments, Verb},
        client::tests::Recorded,
        commands::tests::{Answers, changed},
        session::tests::{objects, run as run_in},
    };

    fn web(replicas: u32, paused: bool) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "resourceVersion": "7"},
            "spec": {"replicas": replicas, "paused": paused}})
    }

    fn there() -> Result<Vec<Answer>, Refusal> {
        Ok(vec![objects(&[web(1, false)])])
    }

    /// What is printed when the deployment is edited by a command that is given the file, and what the cluster was asked to change.
    async fn edited(editor: &str, answers: Answers) -> (String, Vec<Value>) {
        let recorded = Recorded::new(answers);
        let Verb::Edit(arguments) = Arguments::try_parse_from(["quorate", "edit", "deploy/web"]).unwrap().verb else {
            panic!("another verb")
        };
        let editor = Editor(editor.to_owned());
        let printed = run_in(&recorded, async |session| run(session, arguments, &editor).await).await;
        let patches = recorded.requests().into_iter().filter_map(|request| match request {
            Request::Patch { patch, .. } => serde_json::from_slice(&patch.0).ok(),
            _ => None,
        });
        (printed, patches.collect())
    }

    /// The text that a refusal says it kept, which is removed.
    fn kept_text(printed: &str) -> String {
        let path = printed.split("your text is in ").nth(1).unwrap().lines().next().unwrap();
        let text = fs::read_to_string(path).unwrap();
        fs::remove_file(path).unwrap();
        text
    }

    #[tokio::test]
    async fn what_is_changed_in_the_editor_is_changed_and_nothing_else() {
        // Somebody else has paused it meanwhile.
        let answers = vec![there(), Ok(vec![objects(&[web(1, true)])]), changed(ChangeKind::Configured, &web(3, true))];
        let (printed, patches) = edited("sed -i 's/replicas: 1/replicas: 3/'", answers).await;
        assert_eq!(printed, "deployment.apps/web edited\n");
        assert_eq!(patches, [json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 3}})]);
    }

    #[tokio::test]
    async fn an_object_that_was_not_changed_is_not_sent() {
        for editor in ["true", "sed -i d"] {
            let (printed, patches) = edited(editor, vec![there()]).await;
            assert_eq!(
                (printed.as_str(), patches.len()),
                ("[stderr] Edit cancelled, no changes made.\n", 0),
                "{editor}"
            );
        }
        let (printed, _) = edited("false", vec![there()]).await;
        assert_eq!(
            printed,
            "error: deployment.apps/web was not edited\n  because: the editor `false` failed: exit status: 1\n  \
             hint: the variable EDITOR names another\n[exit code 1]\n"
        );
    }

    #[tokio::test]
    async fn what_is_refused_is_opened_again_with_the_reason() {
        let refused =
            Refusal::new(Reason::Invalid, "deployment.apps/web was not patched", "`spec.replicas` is below 0");
        let answers = vec![
            there(),
            there(),
            Ok(vec![Answer::Refused(refused)]),
            there(),
            changed(ChangeKind::Configured, &web(2, false)),
        ];
        // The second time it finds what it was told above its own text.
        let editor = r#"sh -c '
            if grep -q "^#   because: .spec.replicas. is below 0$" "$1"
            then sed -i "s/replicas: -1/replicas: 2/" "$1"
            else sed -i "s/replicas: 1/replicas: -1/" "$1"
            fi' sh"#;
        let (printed, patches) = edited(editor, answers).await;
        assert_eq!(printed, "deployment.apps/web edited\n");
        let replicas: Vec<_> = patches.iter().map(|patch| patch["spec"]["replicas"].clone()).collect();
        assert_eq!(replicas, [json!(-1), json!(2)]);
    }

    #[tokio::test]
    async fn a_text_that_stays_wrong_is_kept_and_its_line_is_the_one_in_the_file() {
        let editor = r#"sh -c 'grep -q "kind: Other" "$1" || echo "kind: Other" >>"$1"' sh"#;
        let (printed, patches) = edited(editor, vec![there()]).await;
        let text = kept_text(&printed);
        let line = text.lines().position(|line| line == "kind: Other").unwrap() + 1;
        let because = format!("\n  because: deployment.apps/web:{line}: `kind` stands here twice\n");
        assert!(printed.contains(&because) && printed.ends_with("\n[exit code 1]\n"), "{printed}");
        assert!(patches.is_empty());
    }

    #[tokio::test]
    async fn what_somebody_else_has_changed_too_is_not_written_over() {
        let answers = vec![there(), Ok(vec![objects(&[web(5, false)])])];
        let (printed, patches) = edited("sed -i 's/replicas: 1/replicas: 3/'", answers).await;
        assert!(printed.contains("\n  because: somebody else has changed the same since it was opened\n"), "{printed}");
        assert!(kept_text(&printed).contains("replicas: 3") && patches.is_empty());
    }
}
