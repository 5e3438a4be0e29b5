//! `quorate get`: objects, as tables, JSON, YAML, names, or what a template or the names of fields pick out of them.
//!
//! Tables are made by the node that answers, from the registry of kinds; here they are only joined, arranged and aligned.
//!
//! Invariant: what was found is shown even if something else was not; then the exit code tells.

mod sort;

use std::io;

use quorate_objects::{
    kinds::{KINDS, Kind},
    object::Object,
    patch::MANAGED,
};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{Answer, Shape, Table},
};
use serde_json::{Value, json};

use self::sort::Arrangement;
use crate::{
    args::{Get, Output},
    error::Failure,
    output::{self, Aligned, TableStyle, jsonpath::JsonPath},
    resource::targets::{self, Target},
    session::{Filter, Session},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Get) -> Result<(), Failure> {
    let targets = targets::parse(&arguments.what)?;
    let filter = Filter { stale: arguments.stale, ..Filter::from(arguments.selectors) };
    if targets.iter().any(|target| target.name.is_some()) && filter.all_namespaces {
        return Err(Failure::usage(
            "nothing was asked",
            "a name is only known within a namespace, and -A means all of them",
            "leave out -A or the names",
        ));
    }
    let headed = !arguments.no_headers;
    if arguments.watch {
        return watch(session, &targets, &filter, &arguments.output, headed).await;
    }
    let (sort_by, labels, columns) = (arguments.sort_by, arguments.show_labels, arguments.label_columns);
    let arrangement = Arrangement { sort_by, labels, columns };
    let shown = match &arguments.output {
        Output::Table => tables(session, &targets, &filter, &arrangement, (false, headed)).await,
        Output::Wide => tables(session, &targets, &filter, &arrangement, (true, headed)).await,
        output => whole(session, &targets, &filter, &arrangement, (output, headed)).await,
    };
    let is_missing = |refusal: &Refusal| refusal.reason == Reason::NotFound;
    match shown {
        Err(Failure::Refused(refusals)) if arguments.ignore_not_found && refusals.iter().all(is_missing) => Ok(()),
        shown => shown,
    }
}

fn kinds(targets: &[Target]) -> Vec<&'static Kind> {
    KINDS.iter().copied().filter(|kind| targets.iter().any(|target| target.kind == *kind)).collect()
}

fn not_found(kind: &Kind, name: &str) -> Refusal {
    Refusal::new(
        Reason::NotFound,
        format!("{} was not found", output::qualified_name(kind, name)),
        format!("there is no {} `{name}` here", kind.singular),
    )
}

async fn tables(
    session: &mut Session<'_>,
    targets: &[Target],
    filter: &Filter,
    arrangement: &Arrangement,
    (wide, headed): (bool, bool),
) -> Result<(), Failure> {
    let several = kinds(targets).len() > 1;
    let (mut found, refusals) =
        session.show(async |session| find_tables(session, targets, filter, arrangement).await).await?;
    found.retain(|(_, table)| !table.rows.is_empty());
    for (index, (kind, table)) in found.iter().enumerate() {
        if index > 0 {
            writeln!(session.console.out)?;
        }
        let style =
            TableStyle { namespaces: filter.all_namespaces && kind.namespaced, wide, kind: several.then_some(*kind) };
        let rows = table.rows.iter().map(|row| style.cells(&table.columns, row));
        let lines: Vec<_> = headed.then(|| style.headings(&table.columns)).into_iter().chain(rows).collect();
        Aligned::default().print(&lines, session.console.out)?;
    }
    if found.is_empty() && refusals.is_empty() {
        nothing(session, targets, filter)?;
    }
    Failure::if_any(refusals)
}

/// The tables of what is there, and why others are not.
async fn find_tables(
    session: &Session<'_>,
    targets: &[Target],
    filter: &Filter,
    arrangement: &Arrangement,
) -> (Vec<(&'static Kind, Table)>, Vec<Refusal>) {
    let mut found: Vec<(&'static Kind, Table)> = Vec::new();
    let mut refusals = Vec::new();
    for target in targets {
        let filter = target.name.as_deref().map_or_else(|| filter.clone(), |name| filter.named(name));
        match (session.table(target.kind, &filter).await, &target.name) {
            (Ok(table), Some(name)) if table.rows.is_empty() => refusals.push(not_found(target.kind, name)),
            (Ok(table), _) => match found.last_mut().filter(|(kind, _)| *kind == target.kind) {
                Some((_, whole)) => whole.rows.extend(table.rows),
                None => found.push((target.kind, table)),
            },
            (Err(refusal), _) => refusals.push(refusal),
        }
    }
    let filter = match targets {
        [Target { name: Some(name), .. }] => &filter.named(name),
        _ => filter,
    };
    for (kind, table) in &mut found {
        refusals.extend(arrangement.of_rows(session, kind, filter, table).await.err());
    }
    (found, refusals)
}

/// Says that there is nothing.
pub(super) fn nothing(session: &mut Session<'_>, targets: &[Target], filter: &Filter) -> io::Result<()> {
    session.note_nothing(!filter.all_namespaces && targets.iter().any(|target| target.kind.namespaced))
}

async fn whole(
    session: &mut Session<'_>,
    targets: &[Target],
    filter: &Filter,
    arrangement: &Arrangement,
    (output, headed): (&Output, bool),
) -> Result<(), Failure> {
    let (found, refusals) = session.show(async |session| find(session, targets, filter).await).await?;
    let mut found: Vec<_> = found.into_iter().map(|(_, object)| object).collect();
    arrangement.of_objects(&mut found);
    let one = matches!(targets, [Target { name: Some(_), .. }]);
    match output {
        _ if found.is_empty() && !refusals.is_empty() => {}
        Output::Columns(columns) => {
            let headings = headed.then(|| headings(columns)).into_iter();
            let lines: Vec<_> = headings.chain(found.into_iter().map(|object| cells(columns, object))).collect();
            Aligned::default().print(&lines, session.console.out)?;
        }
        output => print(session, found, one, output)?,
    }
    Failure::if_any(refusals)
}

fn headings(columns: &[(String, JsonPath)]) -> Vec<String> {
    columns.iter().map(|(heading, _)| heading.clone()).collect()
}

/// What an object has in the fields that are named.
fn cells(columns: &[(String, JsonPath)], object: Object) -> Vec<String> {
    let object = object.into_value();
    columns.iter().map(|(_, field)| field.cell(&object)).collect()
}

/// Prints objects whole, or what is picked out of them. `one` was asked for by its name.
pub(super) fn print(
    session: &mut Session<'_>,
    mut found: Vec<Object>,
    one: bool,
    output: &Output,
) -> Result<(), Failure> {
    if *output == Output::Name {
        for object in &found {
            writeln!(session.console.out, "{}", output::object_name(object))?;
        }
        return Ok(());
    }
    // As with `kubectl`: who applied which field is longer than the object, and read by programs.
    if !matches!(output, Output::Picked(_)) {
        found.iter_mut().for_each(|object| object.unset(&MANAGED));
    }
    let value = match found.pop() {
        Some(object) if one => object.into_value(),
        last => {
            found.extend(last);
            let items: Vec<Value> = found.into_iter().map(Object::into_value).collect();
            json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": items})
        }
    };
    match output {
        Output::Yaml => output::yaml(&value, session.console.out),
        Output::Picked(template) => {
            let picked = template.of(&value).map_err(|because| {
                Refusal::new(Reason::NotFound, "what was asked for was not printed", because)
                    .hint("`-o json` shows all that was found")
            })?;
            write!(session.console.out, "{picked}")?;
            Ok(session.console.out.flush()?)
        }
        _ => output::json(&value, session.console.out),
    }
}

/// The objects that are there, and why others are not.
pub(super) async fn find(
    session: &Session<'_>,
    targets: &[Target],
    filter: &Filter,
) -> (Vec<(&'static Kind, Object)>, Vec<Refusal>) {
    let mut found = Vec::new();
    let mut refusals = Vec::new();
    for target in targets {
        let answer = match &target.name {
            Some(name) => session.get(target.kind, name, filter.read()).await.map(|object| vec![object]),
            None => session.list(target.kind, filter).await.map(|(_, objects)| objects),
        };
        match answer {
            Ok(objects) => found.extend(objects.into_iter().map(|object| (target.kind, object))),
            Err(refusal) => refusals.push(refusal),
        }
    }
    (found, refusals)
}

/// Shows what there is, then every change, until the watch ends.
async fn watch(
    session: &mut Session<'_>,
    targets: &[Target],
    filter: &Filter,
    output: &Output,
    headed: bool,
) -> Result<(), Failure> {
    let [target] = targets else {
        return Err(Failure::usage(
            "nothing is watched",
            "only one kind, or one object, can be watched at a time",
            "name one kind, and select with -l or --field-selector",
        ));
    };
    let filter = target.name.as_deref().map_or_else(|| filter.clone(), |name| filter.named(name));
    let as_table = matches!(output, Output::Table | Output::Wide);
    let shape = if as_table { Shape::Table } else { Shape::Objects };
    let selection = session.selection(target.kind, &filter, shape);
    let (mut watching, mut next) = session.watch(selection).await?;

    let style = TableStyle {
        namespaces: filter.all_namespaces && target.kind.namespaced,
        wide: *output == Output::Wide,
        kind: None,
    };
    let (mut aligned, mut columns) = (Aligned::default(), Vec::new());
    if let (Output::Columns(named), true) = (output, headed) {
        aligned.print(&[headings(named)], session.console.out)?;
    }
    while let Some(told) = next? {
        let mut lines = Vec::new();
        for answer in session.changes(told)? {
            match answer {
                Answer::Table(table) => {
                    if columns.is_empty() && !table.columns.is_empty() {
                        columns = table.columns;
                        lines.extend(headed.then(|| style.headings(&columns)));
                    }
                    lines.extend(table.rows.iter().map(|row| style.cells(&columns, row)));
                }
                Answer::Event { object, .. } => match output {
                    Output::Columns(named) => lines.push(cells(named, output::read(&object)?)),
                    _ => print(session, vec![output::read(&object)?], true, output)?,
                },
                answer => return Err(watching.unexpected(&answer).into()),
            }
        }
        aligned.print(&lines, session.console.out)?;
        next = watching.next().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_proto::rpc::EventKind;

    use super::*;
    use crate::{
        args::{Arguments, Verb},
        client::tests::Recorded,
        session::tests::{document, not_found, objects, run as run_in, table},
    };

    const PODS: &[&str] = &["NAME", "READY", "STATUS", "RESTARTS", "AGE", "+IP", "+NODE"];
    const WEB_1: &[&str] = &["web-1", "1/1", "Running", "0", "5m", "10.214.1.2", "n1"];
    const WEB_2: &[&str] = &["web-2-with-a-long-name", "0/1", "ContainerCreating", "0", "5s", "<none>", "n2"];

    async fn typed(line: &str, answers: impl IntoIterator<Item = Result<Vec<Answer>, Refusal>>) -> String {
        let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Verb::Get(get) = arguments.verb else { panic!("another verb") };
        let printed = run_in(&Recorded::new(answers), async |session| run(session, get).await).await;
        format!("$ {line}\n{printed}")
    }

    #[tokio::test(start_paused = true)]
    async fn tables_read_as_kubectl_prints_them() {
        let pods = || Ok(vec![table(PODS, &[WEB_1]), table(&[], &[WEB_2]), Answer::End]);
        let services = || Ok(vec![table(&["NAME", "TYPE"], &[&["web", "ClusterIP"]]), Answer::End]);
        let empty = || Ok(vec![table(PODS, &[]), Answer::End]);
        insta::assert_snapshot!(
            [
                typed("quorate get pods", [pods()]).await,
                typed("quorate get pods -o wide", [pods()]).await,
                typed("quorate get pods -A", [pods()]).await,
                typed("quorate get pods,svc", [pods(), services()]).await,
                typed("quorate get pods", [empty()]).await,
                typed("quorate get pods -A", [empty()]).await,
                typed("quorate get nodes", [empty()]).await,
                typed("quorate get pods -w", [pods()]).await,
            ]
            .join("\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_not_there_is_refused_after_what_is_there_was_shown() {
        let found = Ok(vec![table(PODS, &[WEB_1]), Answer::End]);
        let empty = Ok(vec![table(PODS, &[]), Answer::End]);
        insta::assert_snapshot!(
            [
                typed("quorate get pod web-1 web-9", [found, empty]).await,
                typed("quorate get pod web-9 -o yaml", [Ok(vec![Answer::Refused(not_found("pod/web-9"))])]).await,
                typed("quorate get pod web-9 -A", []).await,
                typed("quorate get pod,svc -w", []).await,
            ]
            .join("\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn objects_are_printed_whole_or_by_name() {
        let web =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "resourceVersion": "7"}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
        let event = Answer::Event { kind: EventKind::Added, object: document(&pod) };
        insta::assert_snapshot!(
            [
                typed("quorate get deploy web -o yaml", [Ok(vec![objects(std::slice::from_ref(&web))])]).await,
                typed("quorate get deploy -o json", [Ok(vec![objects(std::slice::from_ref(&web)), Answer::End])]).await,
                typed("quorate get deploy/web pod/a -o name", [Ok(vec![objects(&[web])]), Ok(vec![objects(&[pod])])])
                    .await,
                typed("quorate get pods -w -o name", [Ok(vec![event, Answer::End])]).await,
            ]
            .join("\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_script_gets_what_it_names_and_nothing_around_it() {
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "status": {"podIP": "10.214.1.2"}});
        for (line, answers, expected) in [
            ("quorate get pod a -o jsonpath={.status.podIP}", vec![objects(std::slice::from_ref(&pod))], "10.214.1.2"),
            ("quorate get pods -o jsonpath={.items[*].metadata.name}", vec![objects(&[pod]), Answer::End], "a"),
            (
                "quorate get pods -o jsonpath={.items[0].metadata.name}",
                vec![Answer::End],
                "error: what was asked for was not printed\n  because: there is no item [0] in a list of 0\n  \
                 hint: `-o json` shows all that was found\n[exit code 1]\n",
            ),
            (
                "quorate get pods --no-headers",
                vec![table(PODS, &[WEB_1]), Answer::End],
                "web-1   1/1   Running   0     5m\n",
            ),
            ("quorate get pod web-9 --ignore-not-found", vec![table(PODS, &[]), Answer::End], ""),
        ] {
            assert_eq!(typed(line, [Ok(answers)]).await, format!("$ {line}\n{expected}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rows_and_objects_stand_in_the_order_of_a_field_and_rows_have_their_labels() {
        let web = |name: &str, restarts: u32| {
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default",
                "labels": {"app": "web", "nr": restarts.to_string()}}, "status": {"restarts": restarts}})
        };
        let new = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "c", "namespace": "default"}});
        let list = || Ok(vec![objects(&[web("a", 10), web("b", 9), new.clone()]), Answer::End]);
        let rows = || Ok(vec![table(&["NAME"], &[&["a"], &["b"], &["c"]]), Answer::End]);
        for (flags, answers, expected) in [
            ("--sort-by=.status.restarts", vec![rows(), list()], "NAME\nc\nb\na\n"),
            ("--sort-by status.restarts -o name", vec![list()], "pod/c\npod/b\npod/a\n"),
            (
                "--show-labels",
                vec![rows(), list()],
                "NAME   LABELS\na      app=web,nr=10\nb      app=web,nr=9\nc      <none>\n",
            ),
            ("-L app,nr", vec![rows(), list()], "NAME   APP   NR\na      web   10\nb      web   9\nc            \n"),
            (
                "-o custom-columns=POD:.metadata.name,LABELS:.metadata.labels.*",
                vec![list()],
                "POD   LABELS\na     web,10\nb     web,9\nc     <none>\n",
            ),
        ] {
            let line = format!("quorate get pods {flags}");
            assert_eq!(typed(&line, answers).await, format!("$ {line}\n{expected}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_quorum_is_exit_code_3() {
        let refusal =
            Refusal::new(Reason::Unavailable, "pods were not read", "there is no leader: 1 of 3 voters is reachable")
                .hint("start the other nodes; `--stale` shows what this node has");
        let answers = vec![Ok(vec![Answer::Refused(refusal)]); 20];
        insta::assert_snapshot!(typed("quorate get pods", answers).await);
    }
}
