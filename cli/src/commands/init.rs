//! `quorate init` and `quorate join --service`: make this machine a node that runs as a service.
//!
//! The command writes the node's identity itself, saves its flags in the config file, starts the
//! service and waits until the node is Ready. Every step is idempotent, so an interrupted command
//! can be repeated.
//!
//! Invariant: a machine that is a node stays in its cluster unless `--fresh` is given.

use std::{fs, path::Path, sync::Arc, time::Duration};

use nix::unistd::geteuid;
use quorate_args::{FlagValues, Global, Init, Join, socket_url};
use quorate_client::{
    administration,
    client::Client,
    config::Config,
    error::CliError,
    follower,
    local_node::{self, Health},
    output::{self, Console, progress::Progress},
    passphrase,
    session::Session,
    transport,
};
use quorate_commands::address::AddressChange;
use quorate_fs::if_exists;
use quorate_host::clock::SystemClock;
use quorate_node::daemon::{
    Engine, Settings,
    autolock::is_sealed,
    runtime::{self, Basis, Selection},
    setup::{self, StoredNode},
};
use quorate_proto::{
    clock::Clock as _,
    error::{ApiError, Reason},
    rpc::cluster::NodeRole,
};
use quorate_remote::commands::{context, provision::adopt_keys, site_file::SiteFile};
use tokio::time::{Instant, sleep};

use super::{autolock, up};
use crate::service::{
    config_file::{ConfigFile, DATA_DIR, KUBELET_DIR, PASSPHRASE_FILE},
    systemd::{self, JOURNAL_HINT, Systemd},
};

const INIT_FAILED: &str = "failed to initialize this machine";
const JOIN_FAILED: &str = "failed to join the cluster";

/// The key with which `install.sh` has verified this version, if it has installed it.
const RELEASE_KEY_FILE: &str = concat!("/etc/quorate/release-key-", env!("CARGO_PKG_VERSION"), ".pub");

/// Lifetime and number of uses of the token that `quorate init` prints.
const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
const TOKEN_USES: u32 = 10;

/// Interval between checks while waiting for the node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout for the locked service to verify the passphrase.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(30);

const NEXT_STEPS: &str = "\
Next steps:
  quorate status                         see how the cluster is doing
  quorate compose up                     deploy a Compose file
  quorate apply -f FILE                  run a workload
  quorate kubeconfig --merge             connect kubectl
  quorate doctor                         check this machine";

const NON_MEMBER_NEXT_STEPS: &str = "\
Root on this machine cannot administer the cluster. Next steps:
  quorate doctor                         check this machine
  quorate nodes                          on a member or with a context: list the nodes";

/// Runs `quorate init`.
pub(crate) async fn init(
    global: &Global,
    contexts: &Path,
    arguments: Init,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let site = arguments.site.as_deref().map(SiteFile::read).transpose()?;
    let address = AddressChange::new(arguments.cluster_address.as_deref(), None)?;
    let plan = Plan::new(INIT_FAILED, arguments.flags.explicit, false).await?;
    if let Some(StoredNode { name, cluster, left: true, .. }) = &plan.existing {
        let error = ApiError::new(Reason::Conflict, INIT_FAILED, format!("node {name} has left cluster {cluster}"));
        let hint = "run `quorate reset` first, or rejoin with `quorate join --service --fresh TOKEN`";
        return Err(error.hint(hint).into());
    }
    let release_key = if_exists(fs::read_to_string(RELEASE_KEY_FILE))
        .map_err(|error| ApiError::new(Reason::Invalid, INIT_FAILED, format!("{RELEASE_KEY_FILE}: {error}")))?;
    let mut created = false;
    if !plan.keeps_running {
        let save = |credentials| {
            created = true;
            up::save_current_context(contexts, global.context(), &credentials)
        };
        plan.with_service_stopped(setup::bootstrap(plan.settings.clone(), Box::new(save))).await?;
    }
    let node = plan.stored_node()?;
    match created {
        true => writeln!(console.out, "Created cluster {}.", node.cluster)?,
        false => print_already_member(&node, console)?,
    }
    plan.start(arguments.timeout, console).await?;
    if let Some(key) = release_key.filter(|_| node.role == NodeRole::Member) {
        adopt_keys(&plan.client(global)?, &key, console).await?;
    }
    if site.is_some() || arguments.cluster_address.is_some() {
        let mut session = Session {
            client: plan.client(global)?,
            named_namespace: None,
            default_namespace: "default".to_owned(),
            clock: Arc::new(SystemClock::start()),
            console: Console { out: console.out, err: console.err },
        };
        Box::pin(address.apply(&mut session)).await?;
        if let Some(site) = site {
            Box::pin(site.apply(&mut session)).await?;
        }
    }
    // With a site file, nobody reads the output of a first boot but its log, where a join token does not belong.
    if created && !arguments.no_token && arguments.site.is_none() {
        print_join_command(&plan.client(global)?, console).await?;
    }
    if node.role == NodeRole::Member {
        writeln!(console.out, "`quorate token create` prints a new join token.")?;
    }
    Ok(print_next_steps(&node, console)?)
}

/// Runs `quorate join --service`.
pub(crate) async fn join(
    global: &Global,
    contexts: &Path,
    arguments: Join,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let Join { token, fresh, witness, node, timeout, .. } = arguments;
    let mut plan = Plan::new(JOIN_FAILED, node.explicit, fresh).await?;
    plan.settings.witness = witness;
    if plan.keeps_running {
        setup::check_token(&plan.settings.data, &token)?;
    } else {
        let _progress = Progress::spinner("Joining the cluster");
        plan.with_service_stopped(setup::enroll(plan.settings.clone(), &token, fresh)).await?;
    }
    let node = plan.stored_node()?;
    match &plan.existing {
        None => writeln!(console.out, "Joined cluster {}.", node.cluster)?,
        Some(_) => print_already_member(&node, console)?,
    }
    plan.start(timeout, console).await?;
    // A node that exists but did not run may come from an interrupted join.
    if !plan.keeps_running && node.role == NodeRole::Member {
        select_cluster(&plan.client(global)?, contexts, &node, console).await?;
    }
    Ok(print_next_steps(&node, console)?)
}

/// Creates a join token, and prints the command that adds a machine with it.
pub(super) async fn print_join_command(client: &Client, console: &mut Console<'_>) -> Result<(), CliError> {
    let token = administration::create_token(client, TOKEN_LIFETIME, TOKEN_USES).await?;
    writeln!(console.out, "\nTo add a machine, install Quorate on it and run as root:\n")?;
    writeln!(console.out, "  quorate join --service {token}\n")?;
    writeln!(console.out, "The token admits {TOKEN_USES} machines within an hour.")?;
    Ok(())
}

fn print_next_steps(node: &StoredNode, console: &mut Console<'_>) -> std::io::Result<()> {
    match node.role {
        NodeRole::Member => output::lines(&format!("\n{NEXT_STEPS}"), console.out),
        role => output::lines(&format!("\nNode {} is a {role}. {NON_MEMBER_NEXT_STEPS}", node.name), console.out),
    }
}

fn print_already_member(node: &StoredNode, console: &mut Console<'_>) -> std::io::Result<()> {
    writeln!(console.out, "This machine is already node {} of cluster {}.", node.name, node.cluster)
}

/// Makes root's commands reach the joined cluster. Without contexts, they use the local socket.
/// Otherwise the current context may belong to the machine's previous cluster.
async fn select_cluster(
    client: &Client,
    contexts: &Path,
    node: &StoredNode,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let what = "failed to select the cluster's context";
    let cluster = node.cluster.to_string();
    let config = Config::read(contexts).map_err(|error| error.to_api_error(what))?;
    if config.contexts.is_empty() || config.select(None).is_ok_and(|(_, current)| current.cluster == cluster) {
        return Ok(());
    }
    context::renew(client, contexts, None, SystemClock::start().wall(), console).await?;
    let selected = Config::update(contexts, |config| {
        let name = config.contexts.iter().find(|(_, context)| context.cluster == cluster)?.0.clone();
        config.current = Some(name.clone());
        Some(name)
    });
    if let Some(name) = selected.map_err(|error| error.to_api_error(what))? {
        writeln!(console.out, "Switched to context \"{name}\".")?;
    }
    Ok(())
}

/// Fails unless the process runs as root.
pub(super) fn require_root(what: &str) -> Result<(), ApiError> {
    if geteuid().is_root() {
        return Ok(());
    }
    Err(ApiError::new(Reason::Forbidden, what, "the command requires root").hint("run it with sudo"))
}

/// Fails if `requested` differs from the configured data directory and that contains a node. A
/// machine has one service, which would otherwise abandon that node.
pub(super) fn require_same_data_dir(what: &str, file: &ConfigFile, requested: &Path) -> Result<(), ApiError> {
    let configured = file.resolve(&FlagValues::new())?.node.data_dir;
    let is_same = configured == requested || configured.canonicalize().ok() == requested.canonicalize().ok();
    if is_same || !quorate_node::daemon::contains_node(&configured) {
        return Ok(());
    }
    let because = format!("this machine already has a node in {}", configured.display());
    Err(ApiError::new(Reason::Conflict, what, because)
        .hint("omit --data-dir, or remove that node first with `quorate reset`"))
}

/// A validated setup. Creating it changes nothing on the machine.
pub(super) struct Plan {
    systemd: Systemd,
    /// The config file with the command's flags.
    file: ConfigFile,
    pub(super) settings: Settings,
    /// The unit to install, if the machine has none.
    local_units: Option<systemd::LocalUnits>,
    /// The node that the machine keeps.
    existing: Option<StoredNode>,
    was_running: bool,
    /// Whether the service already runs that node.
    pub(super) keeps_running: bool,
}

impl Plan {
    pub(super) async fn new(what: &'static str, mut explicit: FlagValues, fresh: bool) -> Result<Self, CliError> {
        let conflict = |because: String, hint: String| ApiError::new(Reason::Conflict, what, because).hint(hint);
        require_root(what)?;
        if !systemd::is_booted() {
            let hint = "run the node in the foreground with `quorate up` or `quorate join TOKEN`";
            return Err(ApiError::new(Reason::Invalid, what, "this machine does not run systemd").hint(hint).into());
        }
        for key in [DATA_DIR, KUBELET_DIR] {
            for path in explicit.get_mut(key).into_iter().flatten() {
                *path = std::path::absolute(&*path)?.into();
            }
        }
        // Standard input is not a source that the service could use, so it is not saved.
        let reads_stdin = explicit.get(PASSPHRASE_FILE).is_some_and(|paths| *paths == [passphrase::STDIN]);
        if reads_stdin {
            explicit.remove(PASSPHRASE_FILE);
        }
        for path in explicit.get_mut(PASSPHRASE_FILE).into_iter().flatten() {
            *path = std::path::absolute(&*path)?.into();
        }
        let current = ConfigFile::read(None)?;
        let flags = current.with_flags(&explicit)?.resolve(&explicit)?;
        let saved = current.flags_to_save(&explicit, flags.node.containers.runtime.map(up::runtime_kind));
        let file = current.with_flags(&saved)?;
        up::parse_log_filter(&flags.node.log)?;
        let mut node_flags = flags.node.clone();
        if reads_stdin {
            node_flags.autolock_passphrase_file = Some(passphrase::STDIN.into());
        }
        let mut settings = up::bootstrap_settings(flags)?;
        require_same_data_dir(what, &current, &settings.data)?;

        let systemd = Systemd { what };
        systemd.reload().await?;
        let unit = systemd.state().await?;
        if unit.runs_other_command {
            let because = format!("{} does not run `quorate daemon`, so it would ignore the config file", unit.path);
            let hint = "run `systemctl disable --now quorate` and delete the unit and its drop-ins; then run this \
                command again with the unit's flags, which keeps an existing node";
            return Err(conflict(because, hint.to_owned()).into());
        }
        let local_units = (!unit.is_installed).then(|| systemd.render_local_units()).transpose()?;
        let existing = if fresh { None } else { setup::stored_node(&settings.data, what)? };
        let keeps_running = unit.is_running && existing.as_ref().is_some_and(|node| !node.left);
        let runs_pods = existing.as_ref().is_some_and(|node| node.role != NodeRole::Witness);
        if let Engine::Host(requested) = &settings.engine
            && keeps_running
            && runs_pods
            && runtime::select(requested, &settings.data, what)?.basis == Basis::Switch
        {
            let because = "this machine is a running node with the other container runtime".to_owned();
            let hint = "drain the node, stop its pods and the daemon by sending SIGUSR1 to it, and run this command \
                again; see docs/reference/nodes.md";
            return Err(conflict(because, hint.to_owned()).into());
        }
        let changed = current.changed_keys(&saved);
        if keeps_running && !changed.is_empty() {
            let because =
                format!("this machine is already a running node with another value of {}", changed.join(", "));
            let hint = format!("edit {}, then run `systemctl restart quorate`", current.path().display());
            return Err(conflict(because, hint).into());
        }
        if !keeps_running {
            settings.passphrase = autolock::daemon_passphrase(&node_flags, fresh)?;
        }
        Ok(Self { systemd, file, settings, local_units, existing, was_running: unit.is_running, keeps_running })
    }

    /// Runs a step that needs the data directory's lock. If it fails, a service that was running is
    /// started again.
    pub(super) async fn with_service_stopped(
        &self,
        step: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<(), CliError> {
        if self.was_running {
            self.systemd.stop().await?;
        }
        let Err(error) = step.await else { return Ok(()) };
        let restarted = if self.was_running { self.systemd.enable_and_start().await } else { Ok(()) };
        Err(CliError::Api([error].into_iter().chain(restarted.err()).collect()))
    }

    fn stored_node(&self) -> Result<StoredNode, ApiError> {
        let (what, data) = (self.systemd.what, &self.settings.data);
        let missing = || ApiError::new(Reason::Internal, what, format!("{} contains no node", data.display()));
        setup::stored_node(data, what)?.ok_or_else(missing)
    }

    pub(super) fn client(&self, global: &Global) -> Result<Client, ApiError> {
        transport::client(None, &[socket_url::format(&self.settings.socket)], global.request_timeout)
    }

    /// Saves the configuration, starts the service and waits until the node is Ready.
    pub(super) async fn start(&self, timeout: Duration, console: &mut Console<'_>) -> Result<(), CliError> {
        // This comes first, so that a refused switch leaves the config file unchanged.
        if !self.keeps_running {
            let progress = Progress::spinner("Setting up the container runtime");
            let selection = setup::settle_runtime(self.settings.clone()).await?;
            drop(progress);
            if let Some(notice) = selection.and_then(Selection::notice) {
                writeln!(console.out, "{notice}")?;
            }
        }
        self.file.write()?;
        self.systemd.install(self.local_units.as_ref(), &[&self.settings.data, &self.settings.kubelet_dir]).await?;
        let progress = Progress::spinner("Starting the node");
        self.systemd.enable_and_start().await?;
        let name = self.wait_until_ready(timeout, &progress).await?;
        drop(progress);
        let path = self.file.path().display();
        writeln!(console.out, "Node {name} is Ready. quorate.service is enabled, and its flags are in {path}.")?;
        if is_sealed(&self.settings.data) {
            writeln!(console.out, "Its keys are sealed. After a restart, a member or its passphrase must unlock it.")?;
        }
        Ok(())
    }

    async fn wait_until_ready(&self, timeout: Duration, progress: &Progress) -> Result<String, ApiError> {
        let deadline = follower::deadline(timeout);
        let mut passphrase = self.settings.passphrase.clone();
        // systemd clears the status text whenever it restarts the daemon.
        let mut last_status = String::new();
        loop {
            let health = match local_node::health(&self.settings.socket).await {
                Health::Ready(name) => return Ok(name),
                health => health,
            };
            // The service has no access to a passphrase that was typed for this command.
            if let (Health::Degraded(_), Some(typed)) = (&health, passphrase.clone()) {
                match autolock::send_passphrase(&self.settings.socket, typed, UNLOCK_TIMEOUT).await {
                    Ok(()) => passphrase = None,
                    Err(error) if error.reason == Reason::Unauthorized => return Err(error),
                    // The node may be degraded for another reason, which `health` reports.
                    Err(_) => {}
                }
            }
            let mut waiting_for = health.to_string();
            if matches!(health, Health::Unreachable(_)) {
                let unit = self.systemd.state().await?;
                if !unit.is_running {
                    let because = format!("the service stopped: {}", unit.status);
                    return Err(ApiError::new(Reason::Internal, self.systemd.what, because).hint(JOURNAL_HINT));
                }
                if !unit.status.is_empty() {
                    last_status = unit.status;
                }
                if !last_status.is_empty() {
                    waiting_for = format!("the service has not started: {last_status}");
                }
            }
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                let error = ApiError::new(Reason::Timeout, "timed out waiting for the node", waiting_for);
                return Err(error.hint(format!("the service keeps running; run `quorate doctor`, or {JOURNAL_HINT}")));
            }
            progress.set_message(&waiting_for);
            sleep(POLL_INTERVAL).await;
        }
    }
}
