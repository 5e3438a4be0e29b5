//! What the `quorate` command does with its command line.
//!
//! Answers go to stdout, talk goes to stderr; `failure.rs` has the exit codes.
//!
//! Invariant: every message says what, because of what, and what to do next, and has a snapshot test.

use std::{
    io::{self, Read, Write as _},
    path::Path,
    process::ExitCode,
    sync::Arc,
};

use quorate_node::clock::SystemClock;
use quorate_proto::error::Refusal;

use crate::{
    args::{self, Arguments, Cluster, Explain, Get, Global, Output, Selectors, Verb},
    client::{
        cert_renewal, discovery,
        endpoints::{self, Chosen},
        transport::{self, unix},
    },
    commands::{
        apply::{self, Way},
        attach, backup, check, context, copy, cordon, create, delete, describe, diff, drain, edit, events, exec,
        explain, get, image, kinds, kubeconfig, kv, label, leave, logs, patch, port_forward, recover, rollout, scale,
        set, status, taint, token, top, up, wait,
    },
    config::{self, Config},
    dev,
    error::Failure,
    output::Console,
    session::Session,
    terminal::Keyboard,
};

/// Does what this process was started for.
#[must_use]
pub fn run() -> ExitCode {
    let arguments = match args::read(std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(error) => {
            // Help and version are answers; everything else is wrong usage. Nothing is left to do if neither can be printed.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    match obey(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.is_broken_pipe() && !matches!(failure, Failure::Exit(_)) {
                let _ = writeln!(io::stderr(), "{failure}");
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

fn obey(arguments: Arguments) -> Result<(), Failure> {
    let (mut out, mut err) = (io::stdout().lock(), io::stderr());
    let console = Console { out: &mut out, err: &mut err };
    match arguments.verb {
        Verb::Up(up) => up::up(&arguments.global, up),
        Verb::Join(join) => up::join(join),
        Verb::DevInit(init) => Ok(dev::init::run(&init)?),
        verb => block_on(client_verb(arguments.global, verb, console)),
    }
}

/// Runs what a client does. Whoever reads what we print may take its time, and we wait for that: the connections to the cluster have a
/// thread of their own, or they would be lost meanwhile.
fn block_on(future: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(future)
}

async fn client_verb(global: Global, verb: Verb, mut console: Console<'_>) -> Result<(), Failure> {
    let path = config::path().map_err(|error| error.refusal("contexts were not read"))?;
    if let Verb::Backup(verb) = &verb
        && let Some(done) = backup::offline(&global, verb, &mut console)
    {
        return done;
    }
    match verb {
        Verb::Check(arguments) => return check::run(&arguments, &mut io::stdin(), &mut console),
        Verb::Explain(Explain { field: Some(field), .. }) => return explain::field::run(&field, &mut console),
        Verb::Kinds => return kinds::run(&mut console),
        Verb::Context(arguments) => return context::run(&global, &path, arguments, &mut console).await,
        Verb::Kubeconfig => return kubeconfig::run(&global, &path, &io::stdout(), &mut console),
        Verb::Dev(arguments) => return dev::run(arguments, &path, &mut console).await,
        Verb::Cluster(Cluster::Recover(arguments)) => return recover::recover(&arguments, &mut console).await,
        _ => {}
    }

    let config = Config::read(&path).map_err(|error| error.refusal("no cluster was asked"))?;
    let chosen = endpoints::choose(&global, &config, Path::new(unix::SOCKET).exists())?;
    let mut session = session(&global, &chosen, console)?;
    let (client, wall) = (session.client.clone(), session.clock.wall());
    let learn = async {
        let (learnt, renewed) = tokio::join!(
            discovery::learn(&client, &path, chosen.name),
            cert_renewal::renew(&client, &path, &chosen, wall)
        );
        let learnt = learnt.map_err(|error| error.refusal("where the nodes are was not written down"));
        let renewed = renewed.map_err(|error| error.refusal("the context's certificate was not renewed"));
        for refusal in [learnt, renewed].into_iter().filter_map(Result::err) {
            // Nothing is left to do if it cannot be said either.
            let _ = writeln!(io::stderr(), "{refusal}");
        }
    };
    discovery::learning(learn, client_command(&mut session, verb, &mut io::stdin())).await
}

/// A verb that asks the cluster. The others are refused here.
pub(crate) async fn client_command(session: &mut Session<'_>, verb: Verb, stdin: &mut dyn Read) -> Result<(), Failure> {
    match verb {
        Verb::Apply(arguments) => apply::run(session, Way::Apply, arguments, stdin).await,
        Verb::Create(arguments) => create::run(session, arguments, stdin).await,
        Verb::Replace(arguments) => apply::run(session, Way::Replace, arguments, stdin).await,
        Verb::Diff(files) => diff::run(session, files, stdin).await,
        Verb::Get(arguments) => get::run(session, arguments).await,
        Verb::Describe(arguments) => describe::run(session, arguments).await,
        Verb::Explain(arguments) => explain::run(session, arguments).await,
        Verb::Delete(arguments) => delete::run(session, arguments, stdin).await,
        Verb::Wait(arguments) => wait::run(session, arguments).await,
        Verb::Scale(arguments) => scale::run(session, arguments).await,
        Verb::Edit(arguments) => edit::run(session, arguments, &edit::Editor::of_process()).await,
        Verb::Patch(arguments) => patch::run(session, arguments).await,
        Verb::Set(verb) => set::run(session, verb).await,
        Verb::Rollout(verb) => rollout::run(session, verb).await,
        Verb::Logs(arguments) => logs::run(session, arguments).await,
        Verb::Exec(arguments) => exec::run(session, arguments, Keyboard::of_process()?).await,
        Verb::Attach(arguments) => attach::run(session, arguments, Keyboard::of_process()?).await,
        Verb::Cp(arguments) => copy::run(session, arguments).await,
        Verb::PortForward(arguments) => port_forward::run(session, arguments).await,
        Verb::Top(arguments) => top::run(session, arguments).await,
        Verb::Cordon(nodes) => cordon::cordon(session, nodes).await,
        Verb::Uncordon(nodes) => cordon::uncordon(session, nodes).await,
        Verb::Drain(arguments) => drain::run(session, arguments).await,
        Verb::Label(arguments) => label::run(session, label::Map::Labels, arguments).await,
        Verb::Annotate(arguments) => label::run(session, label::Map::Annotations, arguments).await,
        Verb::Taint(arguments) => taint::run(session, arguments).await,
        Verb::Events(arguments) => events::run(session, arguments).await,
        Verb::Nodes(arguments) => get::run(session, nodes(arguments.output, arguments.watch)).await,
        Verb::Status { output } | Verb::Cluster(Cluster::Status { output }) => status::run(session, output).await,
        Verb::Leave(arguments) => leave::run(session, arguments).await,
        Verb::Token(arguments) => token::run(session, arguments).await,
        Verb::Backup(verb) => backup::run(session, verb).await,
        Verb::Image(verb) => image::run(session, verb, stdin).await,
        Verb::Kv(verb) => kv::run(session, verb, stdin).await,
        Verb::Up(_)
        | Verb::Join(_)
        | Verb::DevInit(_)
        | Verb::Check(_)
        | Verb::Kinds
        | Verb::Context(_)
        | Verb::Kubeconfig
        | Verb::Dev(_)
        | Verb::Cluster(_) => {
            let because = "this command asks no cluster";
            Err(Failure::usage("nothing was done", because, "run it as a program of its own"))
        }
    }
}

/// `quorate nodes` is `quorate get nodes -o wide`.
fn nodes(output: Output, watch: bool) -> Get {
    let selectors = Selectors { all_namespaces: false, selector: String::new(), field_selector: String::new() };
    Get {
        what: vec!["nodes".to_owned()],
        selectors,
        output,
        no_headers: false,
        sort_by: None,
        show_labels: false,
        label_columns: Vec::new(),
        ignore_not_found: false,
        watch,
        stale: false,
    }
}

/// What verbs work with, for the context that is meant.
fn session<'a>(global: &Global, chosen: &Chosen<'_>, console: Console<'a>) -> Result<Session<'a>, Refusal> {
    let namespace = chosen.context.and_then(|context| context.namespace.clone());
    Ok(Session {
        client: transport::client(chosen.context, &chosen.endpoints, global.request_timeout)?,
        named_namespace: global.namespace.clone(),
        default_namespace: namespace.unwrap_or_else(|| "default".to_owned()),
        clock: Arc::new(SystemClock::start()),
        console,
    })
}
