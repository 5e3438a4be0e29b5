//! `quorate init HOST...`: make machines a cluster, over SSH.
//!
//! The machines run the same `install.sh`, `init` and `join` as a user would. Each of these can be repeated, so this
//! command keeps no state of its own.
//!
//! Invariants:
//! - Until all machines have passed their checks, they get only a temporary directory.
//! - The cluster is that of the first machine. No node of another one is changed.
//! - A join token travels only through pipes, and is revoked when its connection ends.

mod flags;
mod machine;
mod package_source;
mod plan;
pub mod steps;

use std::{
    cell::RefCell,
    io::{self, IsTerminal as _},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use quorate_args::{
    Global, Init,
    ssh_host::{SshEndpoint, SshHost},
};
use quorate_client::{
    administration,
    config::{Config, Context},
    confirmation, discovery,
    error::CliError,
    exported_context::ExportedContext,
    follower::{self, Follower, Step},
    interrupt::InterruptNote,
    output::{self, Console, progress::Progress},
    session::Session,
};
use quorate_commands::address::AddressChange;
use quorate_host::clock::SystemClock;
use quorate_proto::error::{ApiError, Reason};

pub use self::plan::{Finding, NodeReport, Report};
use self::{flags::Flags, machine::Machine, package_source::PackageSource, plan::Checked};
use super::site_file::SiteFile;
pub use super::upgrade::trust::adopt_keys;
use crate::context_client::context_client;

const FAILED: &str = "failed to set up the machines";

/// The number of machines through which a context can fall back to SSH.
const MAX_SSH_ENDPOINTS: usize = 3;

const ONE_MACHINE: &str =
    "One machine tolerates no loss. To add others, repeat this command with their names at its end.";

const TWO_MACHINES: &str = "Two machines tolerate no loss, because neither can tell a dead partner from a broken link. \
    A third vote decides that. Repeat this command with a third machine, or with `--witness HOST`: a witness runs no \
    containers and reads no secrets, so any small machine will do.";

const EFFECT_ON_APPLICATIONS: &str = "Services without data then start on another machine. Those with data are down \
    until theirs is back, unless their Compose file has `x-quorate: {standby: true}`.";

const NEXT_STEPS: &str = "
Next steps:
  quorate compose up                     deploy the Compose file in this directory
  quorate backup setup sftp://…          back up everything
  quorate status                         see how it is doing";

/// The lines of progress, which the machines print side by side.
struct Log<'a, 'b>(RefCell<&'a mut Console<'b>>);

impl Log<'_, '_> {
    fn line(&self, machine: &Machine, text: &str) -> io::Result<()> {
        writeln!(self.0.borrow_mut().err, "{}: {text}", machine.host)
    }

    /// Asks whether new machines should join the current context's cluster. If so, returns one of its members.
    fn ask_for_member(&self, name: &str, context: &Context, first: &Machine) -> Result<Option<SshHost>, CliError> {
        let question = format!("You have the cluster \"{name}\". Add {} to it?", first.host);
        let ask = |question: &str| confirmation::ask(question, &mut io::stdin().lock(), &mut self.0.borrow_mut());
        if !ask(&question)? {
            // Enter and Ctrl-D must change nothing.
            let hint = "answer one of the two questions with y";
            let unconfirmed = CliError::usage(FAILED, "it was not confirmed; no machine was changed", hint);
            return if ask("Create a second cluster, and switch to it?")? { Ok(None) } else { Err(unconfirmed) };
        }
        let member = context.endpoints.iter().find_map(|endpoint| SshEndpoint::parse(endpoint));
        let hint = format!("name one of its machines first, as in `quorate init USER@MEMBER {}`", first.host);
        let unknown =
            || CliError::usage(FAILED, format!("context \"{name}\" has no SSH login; no machine was changed"), hint);
        member.map(|member| Some(member.host)).ok_or_else(unknown)
    }
}

/// Runs `quorate init` with hosts. `contexts` is the user's config file.
pub(crate) async fn run(
    global: &Global,
    contexts: &Path,
    arguments: Init,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let flags = Flags::new(&arguments)?;
    let site = arguments.site.as_deref().map(SiteFile::read).transpose()?;
    let address = AddressChange::new(arguments.cluster_address.as_deref(), None)?;
    let config = Config::read(contexts).map_err(|error| error.to_api_error(FAILED))?;
    let package_source = PackageSource::locate(arguments.from.as_deref(), contexts)?;
    let _note = InterruptNote::set("run the same command again to continue".to_owned());

    let (mut results, mut password) = (Vec::new(), None);
    // One at a time, because `ssh` and sudo may prompt.
    for host in arguments.hosts.iter().chain(&arguments.witness) {
        let is_witness = Some(host) == arguments.witness.as_ref();
        results.push(Box::pin(Machine::connect(host, is_witness, &mut password, console.err)).await);
    }
    let mut machines = all(results)?;
    let current = config.current.as_ref().and_then(|name| config.contexts.get_key_value(name));
    let current =
        current.filter(|_| global.context().is_none() && console.err.is_terminal() && io::stdin().is_terminal());
    let log = Log(RefCell::new(&mut *console));
    let result = Box::pin(async {
        let mut checked = check_all(&mut machines, &flags, &package_source, &log).await?;
        if let Some((name, context)) = current.filter(|_| checked.iter().all(|machine| machine.report.node.is_none()))
            && let Some(member) = log.ask_for_member(name, context, &machines[0])?
        {
            machines.insert(0, Machine::connect(&member, false, &mut password, &mut output::console::stderr()).await?);
            checked = check_all(&mut machines, &flags, &package_source, &log).await?;
        }
        set_up(global, contexts, &mut machines, &checked, &flags, &log).await
    })
    .await;
    let count = machines.len();
    join_all(machines.into_iter().map(Machine::disconnect)).await;
    let (name, context) = result?;

    let mut session = Session {
        client: context_client(global, contexts, &name, &context, &context.endpoints)?,
        named_namespace: None,
        default_namespace: "default".to_owned(),
        clock: Arc::new(SystemClock::start()),
        console: Console { out: console.out, err: console.err },
    };
    let expects_tolerance = count >= 3 && arguments.flags.parsed.max_voters >= 3;
    let verdict = Box::pin(wait_for_tolerance(&session, expects_tolerance, arguments.timeout)).await?;
    // The context was saved when the cluster had only its first node.
    let discovered = discovery::discover_endpoints(&session.client, contexts, Some(&name)).await;
    discovered.map_err(|error| error.to_api_error(FAILED))?;
    writeln!(
        session.console.out,
        "Cluster {} is ready, and its context \"{name}\" is the current one.",
        context.cluster
    )?;
    writeln!(session.console.out, "{verdict}")?;
    // The first machine has no key of its own if it got this version in another way.
    if let Some(key) = &package_source.trusted_key {
        adopt_keys(&session.client, key, &mut session.console).await?;
    }
    Box::pin(address.apply(&mut session)).await?;
    if let Some(site) = site {
        Box::pin(site.apply(&mut session)).await?;
    }
    Ok(output::lines(NEXT_STEPS, session.console.out)?)
}

/// Returns all values, or all errors.
fn all<T>(results: Vec<Result<T, CliError>>) -> Result<Vec<T>, CliError> {
    let (mut values, mut errors) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(CliError::Api(more)) => errors.extend(more),
            Err(error) => return Err(error),
        }
    }
    // A fault of the package source is the same for each machine.
    errors.dedup();
    CliError::if_any(errors).map(|()| values)
}

async fn check_all(
    machines: &mut [Machine],
    flags: &Flags,
    package_source: &PackageSource,
    log: &Log<'_, '_>,
) -> Result<Vec<Checked>, CliError> {
    let checked = Box::pin(check(machines, flags, package_source, log)).await;
    if checked.is_err() {
        writeln!(log.0.borrow_mut().err, "No machine was changed.")?;
    }
    checked
}

/// Changes the machines. Returns the saved context and its name.
async fn set_up(
    global: &Global,
    contexts: &Path,
    machines: &mut [Machine],
    checked: &[Checked],
    flags: &Flags,
    log: &Log<'_, '_>,
) -> Result<(String, Context), CliError> {
    let progress = Progress::spinner("Installing");
    let installations = machines.iter_mut().zip(checked).map(async |(machine, checked)| {
        // A node changes its version only through `quorate upgrade`.
        let may_install = checked.report.node.is_none() || !machine.has_program;
        if let Some(package) = machine.package.clone().filter(|_| may_install) {
            log.line(machine, &format!("installing {package}"))?;
            Box::pin(machine.install()).await?;
        }
        Ok(())
    });
    all(join_all(installations).await)?;
    drop(progress);

    let mut saved = None;
    for (machine, own) in machines.iter().zip(checked) {
        let _progress = Progress::spinner(&format!("Starting {}", machine.host));
        let advertised = plan::addresses_to_advertise(own, checked);
        let outcome = match &own.report.node {
            Some(node) if node.is_running => "is already running",
            Some(_) => {
                // `init` keeps a node that exists.
                machine.quorate(&flags.for_init(&advertised, false)).await?;
                "has started"
            }
            None if machine.host == machines[0].host => {
                machine.quorate(&flags.for_init(&advertised, true)).await?;
                "has created the cluster"
            }
            None => {
                let arguments = flags.for_join(&advertised, machine.is_witness);
                let is_token_revoked = Box::pin(machine.join(&machines[0], &arguments)).await?;
                if !is_token_revoked {
                    log.line(&machines[0], "warning: a join token was not revoked; see `quorate token list`")?;
                }
                if machine.is_witness { "has joined as a witness" } else { "has joined" }
            }
        };
        log.line(machine, &format!("node {} {outcome}", own.report.name))?;
        if saved.is_none() {
            saved = Some(Box::pin(save_context(global, contexts, machine, checked)).await?);
        }
    }
    saved.ok_or_else(|| CliError::usage(FAILED, "no machine is named", "name one"))
}

async fn check(
    machines: &mut [Machine],
    flags: &Flags,
    package_source: &PackageSource,
    log: &Log<'_, '_>,
) -> Result<Vec<Checked>, CliError> {
    let _progress = Progress::spinner("Checking the machines");
    let checks = machines.iter_mut().map(async |machine| {
        if !machine.has_this_version && machine.package.is_none() {
            log.line(machine, "copying the package")?;
            Box::pin(machine.stage(package_source)).await?;
        }
        log.line(machine, "checking")?;
        Ok(Box::pin(machine.check(flags)).await?)
    });
    let checked = all(join_all(checks).await)?;
    for (machine, Checked { report, .. }) in machines.iter().zip(&checked) {
        for Finding { message, fix } in &report.warnings {
            log.line(machine, &format!("warning: {message}; {fix}"))?;
        }
    }
    CliError::if_any(plan::obstacles(&checked))?;

    let probes = machines.iter().zip(&checked).map(async |(machine, own)| {
        let targets = plan::peers(own, &checked).map(|peer| plan::own_addresses(peer, &checked));
        Ok(Box::pin(machine.probe(&own.report, targets.collect())).await?)
    });
    // Each machine keeps answering until all have their results.
    let (responders, answers): (Vec<_>, Vec<_>) = all(join_all(probes).await)?.into_iter().unzip();
    join_all(responders.into_iter().map(quorate_client::ssh::Conversation::end)).await;
    CliError::if_any(plan::blocked_links(&checked, &answers))?;
    Ok(checked)
}

/// Selects the context of the first machine's cluster, and creates it if this user has none.
async fn save_context(
    global: &Global,
    path: &Path,
    first: &Machine,
    machines: &[Checked],
) -> Result<(String, Context), CliError> {
    let line = first.quorate(&["setup-step", "context"].map(str::to_owned)).await?;
    let issued = ExportedContext::parse(line.as_bytes())
        .map_err(|error| error.to_api_error(FAILED, &first.host.to_string()))?
        .context;
    let members = machines.iter().filter(|machine| !machine.is_witness).take(MAX_SSH_ENDPOINTS);
    let through_ssh = members
        .map(|machine| SshEndpoint { host: machine.host.clone(), node: machine.report.local_address().to_string() });
    let saved = Config::update(path, |config| {
        let is_own = |name: &str, context: &Context| {
            context.cluster == issued.cluster && global.context().is_none_or(|named| named == name)
        };
        // Of several contexts for this cluster, the current one stays current.
        let own = config.contexts.iter().filter(|(name, context)| is_own(name, context));
        let known = own.min_by_key(|(name, _)| config.current.as_ref() != Some(*name));
        let name = known.map(|(name, _)| name.clone()).or(global.context().map(str::to_owned));
        let mut context = known.map_or(&issued, |(_, context)| context).clone();
        context.merge_endpoints("", &issued.endpoints);
        for endpoint in through_ssh.map(|endpoint| endpoint.to_string()) {
            if !context.endpoints.contains(&endpoint) {
                context.endpoints.push(endpoint);
            }
        }
        config.add_current(name.as_deref(), context.clone(), FAILED).map(|name| (name, context))
    });
    Ok(saved.map_err(|error| error.to_api_error(FAILED))??)
}

/// Returns what the cluster tolerates, once it is reached with the new context.
async fn wait_for_tolerance(session: &Session<'_>, is_expected: bool, limit: Duration) -> Result<String, ApiError> {
    let progress = Progress::spinner("Waiting for the nodes to vote");
    // The first request fails at once if this machine has no way to the cluster.
    administration::health(&session.client).await?;
    let poll = async || {
        let health = match administration::health(&session.client).await {
            Ok(health) => health,
            Err(error) if error.reason == Reason::Unauthorized => return Err(error),
            Err(error) => return Ok(Step::Unknown(error)),
        };
        let tolerance = health.tolerance.unwrap_or_else(|| "an unknown number of losses".to_owned());
        Ok(match (health.tolerates, health.members.len()) {
            (None | Some(0), _) if is_expected => Step::Pending(health.next.unwrap_or(tolerance)),
            (_, 1) => Step::Done(ONE_MACHINE.to_owned()),
            (_, 2) => Step::Done(TWO_MACHINES.to_owned()),
            _ => Step::Done(format!("It tolerates {tolerance}. {EFFECT_ON_APPLICATIONS}")),
        })
    };
    let follower = Follower { progress: Some(&progress), ..Follower::until(follower::deadline(limit)) };
    follower.follow(poll).await.map_err(|error| error.into_error("the cluster to tolerate a loss"))
}
