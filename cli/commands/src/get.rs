//! `quorate get`: print objects as tables, JSON, YAML, names, JSONPath output or custom columns.
//!
//! The responding node renders the tables from the kind registry. The CLI only merges, sorts and
//! aligns them. If some objects are missing, the others are still printed, and the exit code
//! reports the failure.

mod sort;

use std::io;

use quorate_args::{Get, Output};
use quorate_client::{
    error::CliError,
    output::{self, TableStyle, TableWriter},
    session::{Filter, Session},
};
use quorate_objects::{
    kinds::{KINDS, Kind},
    meta::jsonpath::JsonPath,
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{OutputFormat, Response, Table},
};
use quorate_schema::patch::MANAGED_FIELDS;
use serde_json::{Value, json};

use self::sort::ListOptions;
use crate::resource::targets::{self, Target};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Get) -> Result<(), CliError> {
    let targets = targets::resolve(session, &arguments.what).await?;
    let filter = Filter { stale: arguments.stale, ..Filter::from(arguments.selectors) };
    if targets.iter().any(|target| target.name.is_some()) && filter.all_namespaces {
        return Err(CliError::usage(
            "failed to get objects",
            "an object cannot be retrieved by name across all namespaces",
            "omit either -A or the names",
        ));
    }
    let show_headers = !arguments.no_headers;
    if arguments.watch {
        return watch(session, &targets, &filter, &arguments.output, show_headers).await;
    }
    let (sort_by, labels, columns) = (arguments.sort_by, arguments.show_labels, arguments.label_columns);
    let options = ListOptions { sort_by, labels, columns };
    let shown = match &arguments.output {
        Output::Table => print_tables(session, &targets, &filter, &options, (false, show_headers)).await,
        Output::Wide => print_tables(session, &targets, &filter, &options, (true, show_headers)).await,
        output => print_objects(session, &targets, &filter, &options, (output, show_headers)).await,
    };
    let is_missing = |error: &ApiError| error.reason == Reason::NotFound;
    match shown {
        Err(CliError::Api(errors)) if arguments.ignore_not_found && errors.iter().all(is_missing) => Ok(()),
        shown => shown,
    }
}

fn kinds(targets: &[Target]) -> Vec<&'static Kind> {
    let mut kinds: Vec<_> = targets.iter().map(|target| target.kind).collect();
    // Custom kinds follow the built-in ones.
    kinds.sort_by_key(|kind| {
        (KINDS.iter().position(|builtin| builtin == kind).unwrap_or(KINDS.len()), kind.request_name())
    });
    kinds.dedup();
    kinds
}

fn not_found(kind: &Kind, name: &str) -> ApiError {
    ApiError::new(
        Reason::NotFound,
        format!("{} was not found", output::qualified_name(kind, name)),
        format!("{} `{name}` does not exist", kind.singular),
    )
}

async fn print_tables(
    session: &mut Session<'_>,
    targets: &[Target],
    filter: &Filter,
    options: &ListOptions,
    (wide, show_headers): (bool, bool),
) -> Result<(), CliError> {
    let several = kinds(targets).len() > 1;
    let (mut found, errors) =
        session.query_for_display(async |session| find_tables(session, targets, filter, options).await).await?;
    found.retain(|(_, table)| !table.rows.is_empty());
    for (index, (kind, table)) in found.iter().enumerate() {
        if index > 0 {
            writeln!(session.console.out)?;
        }
        let style =
            TableStyle { namespaces: filter.all_namespaces && kind.namespaced, wide, kind: several.then_some(*kind) };
        let rows = table.rows.iter().map(|row| style.cells(&table.columns, row));
        let lines: Vec<_> = show_headers.then(|| style.headings(&table.columns)).into_iter().chain(rows).collect();
        TableWriter::default().print(&lines, session.console.out)?;
    }
    if found.is_empty() && errors.is_empty() {
        print_no_resources(session, targets, filter)?;
        let is_in_namespace = !filter.all_namespaces && targets.iter().any(|target| target.kind.namespaced);
        // A script that polls has no use for it.
        if is_in_namespace
            && show_headers
            && let Some(hint) = Box::pin(crate::namespace_hint::find(session)).await
        {
            writeln!(session.console.err, "hint: {hint}")?;
        }
    }
    CliError::if_any(errors)
}

/// Fetches the tables. Also returns an error for each target that failed.
async fn find_tables(
    session: &Session<'_>,
    targets: &[Target],
    filter: &Filter,
    options: &ListOptions,
) -> (Vec<(&'static Kind, Table)>, Vec<ApiError>) {
    let mut found: Vec<(&'static Kind, Table)> = Vec::new();
    let mut errors = Vec::new();
    for target in targets {
        let filter = target.name.as_deref().map_or_else(|| filter.clone(), |name| filter.named(name));
        match (session.table(target.kind, &filter).await, &target.name) {
            (Ok(table), Some(name)) if table.rows.is_empty() => errors.push(not_found(target.kind, name)),
            (Ok(table), _) => match found.last_mut().filter(|(kind, _)| *kind == target.kind) {
                Some((_, merged)) => merged.rows.extend(table.rows),
                None => found.push((target.kind, table)),
            },
            (Err(error), _) => errors.push(error),
        }
    }
    let filter = match targets {
        [Target { name: Some(name), .. }] => &filter.named(name),
        _ => filter,
    };
    for (kind, table) in &mut found {
        errors.extend(options.apply_to_table(session, kind, filter, table).await.err());
    }
    (found, errors)
}

/// Prints the `No resources found` notice.
pub(crate) fn print_no_resources(session: &mut Session<'_>, targets: &[Target], filter: &Filter) -> io::Result<()> {
    session.print_no_resources(!filter.all_namespaces && targets.iter().any(|target| target.kind.namespaced))
}

async fn print_objects(
    session: &mut Session<'_>,
    targets: &[Target],
    filter: &Filter,
    options: &ListOptions,
    (output, show_headers): (&Output, bool),
) -> Result<(), CliError> {
    let (found, errors) = session.query_for_display(async |session| find(session, targets, filter).await).await?;
    let mut found: Vec<_> = found.into_iter().map(|(_, object)| object).collect();
    options.sort_objects(&mut found);
    let one = matches!(targets, [Target { name: Some(_), .. }]);
    match output {
        _ if found.is_empty() && !errors.is_empty() => {}
        Output::Columns(columns) => {
            let headings = show_headers.then(|| headings(columns)).into_iter();
            let lines: Vec<_> = headings.chain(found.into_iter().map(|object| cells(columns, object))).collect();
            TableWriter::default().print(&lines, session.console.out)?;
        }
        output => print(session, found, one, output)?,
    }
    CliError::if_any(errors)
}

fn headings(columns: &[(String, JsonPath)]) -> Vec<String> {
    columns.iter().map(|(heading, _)| heading.clone()).collect()
}

/// Returns an object's values for the custom columns.
fn cells(columns: &[(String, JsonPath)], object: Object) -> Vec<String> {
    let object = object.into_value();
    columns.iter().map(|(_, field)| field.cell(&object)).collect()
}

/// Prints objects in full or through a JSONPath template. `one` means that a single object was
/// requested by name.
pub(crate) fn print(
    session: &mut Session<'_>,
    mut found: Vec<Object>,
    one: bool,
    output: &Output,
) -> Result<(), CliError> {
    if *output == Output::Name {
        for object in &found {
            writeln!(session.console.out, "{}", output::object_name(object))?;
        }
        return Ok(());
    }
    // As in `kubectl`, hide `managedFields`: it is longer than the object and meant for programs.
    if !matches!(output, Output::Template(_)) {
        found.iter_mut().for_each(|object| object.unset(&MANAGED_FIELDS));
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
        Output::Template(template) => {
            let picked = template.render(&value).map_err(|because| {
                ApiError::new(Reason::NotFound, "failed to evaluate the JSONPath template", because.to_string())
                    .hint("`-o json` shows the full result")
            })?;
            // A template has no escapes that a program could undo, so a program gets the exact text.
            let out = &mut *session.console.out;
            if out.is_terminal() {
                out.write_all(picked.as_bytes())?;
            } else {
                out.raw().write_all(picked.as_bytes())?;
            }
            Ok(out.flush()?)
        }
        _ => output::json(&value, session.console.out),
    }
}

/// Fetches the objects. Also returns an error for each target that failed.
pub(crate) async fn find(
    session: &Session<'_>,
    targets: &[Target],
    filter: &Filter,
) -> (Vec<(&'static Kind, Object)>, Vec<ApiError>) {
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for target in targets {
        let response = match &target.name {
            Some(name) => session.get(target.kind, name, filter.consistency()).await.map(|object| vec![object]),
            None => session.list(target.kind, filter).await,
        };
        match response {
            Ok(objects) => found.extend(objects.into_iter().map(|object| (target.kind, object))),
            Err(error) => errors.push(error),
        }
    }
    (found, errors)
}

/// Prints the current objects and then every change, until the watch ends.
async fn watch(
    session: &mut Session<'_>,
    targets: &[Target],
    filter: &Filter,
    output: &Output,
    show_headers: bool,
) -> Result<(), CliError> {
    let [target] = targets else {
        return Err(CliError::usage(
            "failed to start the watch",
            "only one kind, or one object, can be watched at a time",
            "specify one kind, and filter with -l or --field-selector",
        ));
    };
    let filter = target.name.as_deref().map_or_else(|| filter.clone(), |name| filter.named(name));
    let as_table = matches!(output, Output::Table | Output::Wide);
    let shape = if as_table { OutputFormat::Table } else { OutputFormat::Objects };
    let selection = session.selection(target.kind, &filter, shape);
    let (mut watcher, mut next) = session.watch(selection).await?;

    let style = TableStyle {
        namespaces: filter.all_namespaces && target.kind.namespaced,
        wide: *output == Output::Wide,
        kind: None,
    };
    let (mut aligned, mut columns) = (TableWriter::default(), Vec::new());
    if let (Output::Columns(named), true) = (output, show_headers) {
        aligned.print(&[headings(named)], session.console.out)?;
    }
    while let Some(update) = next? {
        let mut lines = Vec::new();
        for response in session.changes(update)? {
            match response {
                Response::Table(table) => {
                    if columns.is_empty() && !table.columns.is_empty() {
                        columns = table.columns;
                        lines.extend(show_headers.then(|| style.headings(&columns)));
                    }
                    lines.extend(table.rows.iter().map(|row| style.cells(&columns, row)));
                }
                Response::Event { object, .. } => match output {
                    Output::Columns(named) => lines.push(cells(named, output::decode_object(&object)?)),
                    _ => print(session, vec![output::decode_object(&object)?], true, output)?,
                },
                response => return Err(watcher.unexpected(&response).into()),
            }
        }
        aligned.print(&lines, session.console.out)?;
        next = watcher.next().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_args::{Arguments, Verb};
    use quorate_client::testing::{MockTransport, document, not_found, objects, run as run_in, table};
    use quorate_proto::rpc::EventKind;

    use super::*;

    const PODS: &[&str] = &["NAME", "READY", "STATUS", "RESTARTS", "AGE", "+IP", "+NODE"];
    const WEB_1: &[&str] = &["web-1", "1/1", "Running", "0", "5m", "10.214.1.2", "n1"];
    const WEB_2: &[&str] = &["web-2-with-a-long-name", "0/1", "ContainerCreating", "0", "5s", "<none>", "n2"];

    async fn run_command(line: &str, responses: impl IntoIterator<Item = Result<Vec<Response>, ApiError>>) -> String {
        let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Verb::Get(get) = arguments.verb else { panic!("unexpected verb") };
        let printed = run_in(&MockTransport::new(responses), async |session| run(session, get).await).await;
        format!("$ {line}\n{printed}")
    }

    #[tokio::test(start_paused = true)]
    async fn tables_match_kubectl_output() {
        let namespaces = ["default", "shop"]
            .map(|name| serde_json::json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}));
        let pods = || Ok(vec![table(PODS, &[WEB_1]), table(&[], &[WEB_2]), Response::End]);
        let services = || Ok(vec![table(&["NAME", "TYPE"], &[&["web", "ClusterIP"]]), Response::End]);
        let empty = || Ok(vec![table(PODS, &[]), Response::End]);
        insta::assert_snapshot!(
            [
                run_command("quorate get pods", [pods()]).await,
                run_command("quorate get pods -o wide", [pods()]).await,
                run_command("quorate get pods -A", [pods()]).await,
                run_command("quorate get pods,svc", [pods(), services()]).await,
                run_command("quorate get pods", [empty(), Ok(vec![objects(&namespaces), Response::End])]).await,
                run_command("quorate get pods -A", [empty()]).await,
                run_command("quorate get nodes", [empty()]).await,
                run_command("quorate get pods -w", [pods()]).await,
            ]
            .join("\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn missing_objects_are_reported_after_found_ones() {
        let found = Ok(vec![table(PODS, &[WEB_1]), Response::End]);
        let empty = Ok(vec![table(PODS, &[]), Response::End]);
        insta::assert_snapshot!(
            [
                run_command("quorate get pod web-1 web-9", [found, empty]).await,
                run_command("quorate get pod web-9 -o yaml", [Ok(vec![Response::Error(not_found("pod/web-9"))])]).await,
                run_command("quorate get pod web-9 -A", []).await,
                run_command("quorate get pod,svc -w", []).await,
            ]
            .join("\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn prints_objects_as_yaml_json_or_name() {
        let web =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "resourceVersion": "7"}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
        let event = Response::Event { kind: EventKind::Added, object: document(&pod) };
        insta::assert_snapshot!(
            [
                run_command("quorate get deploy web -o yaml", [Ok(vec![objects(std::slice::from_ref(&web))])]).await,
                run_command(
                    "quorate get deploy -o json",
                    [Ok(vec![objects(std::slice::from_ref(&web)), Response::End])]
                )
                .await,
                run_command(
                    "quorate get deploy/web pod/a -o name",
                    [Ok(vec![objects(&[web])]), Ok(vec![objects(&[pod])])]
                )
                .await,
                run_command("quorate get pods -w -o name", [Ok(vec![event, Response::End])]).await,
            ]
            .join("\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn scripting_flags_print_only_the_requested_output() {
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "status": {"podIP": "10.214.1.2"}});
        for (line, responses, expected) in [
            ("quorate get pod a -o jsonpath={.status.podIP}", vec![objects(std::slice::from_ref(&pod))], "10.214.1.2"),
            ("quorate get pods -o jsonpath={.items[*].metadata.name}", vec![objects(&[pod]), Response::End], "a"),
            (
                "quorate get pods -o jsonpath={.items[0].metadata.name}",
                vec![Response::End],
                "error: failed to evaluate the JSONPath template\n  because: index [0] is out of bounds for a list of length 0\n  hint: `-o json` shows the full result\n[exit code 1]\n",
            ),
            (
                "quorate get pods --no-headers",
                vec![table(PODS, &[WEB_1]), Response::End],
                "web-1   1/1   Running   0     5m\n",
            ),
            ("quorate get pod web-9 --ignore-not-found", vec![table(PODS, &[]), Response::End], ""),
        ] {
            assert_eq!(run_command(line, [Ok(responses)]).await, format!("$ {line}\n{expected}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sorts_by_field_and_shows_label_columns() {
        let web = |name: &str, restarts: u32| {
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default",
                "labels": {"app": "web", "nr": restarts.to_string()}}, "status": {"restarts": restarts}})
        };
        let new = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "c", "namespace": "default"}});
        let list = || Ok(vec![objects(&[web("a", 10), web("b", 9), new.clone()]), Response::End]);
        let rows = || Ok(vec![table(&["NAME"], &[&["a"], &["b"], &["c"]]), Response::End]);
        for (flags, responses, expected) in [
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
            assert_eq!(run_command(&line, responses).await, format!("$ {line}\n{expected}"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_quorum_is_exit_code_3() {
        let error =
            ApiError::new(Reason::Unavailable, "failed to read pods", "there is no leader: 1 of 3 voters is reachable")
                .hint("start the other nodes; `--stale` shows what this node has");
        let responses = vec![Ok(vec![Response::Error(error)]); 20];
        insta::assert_snapshot!(run_command("quorate get pods", responses).await);
    }
}
