//! `quorate site restore` and `quorate restore site`: rebuild a site from its backup target, with this machine as its
//! first node.
//!
//! The command restores the store and leaves a plan in the data directory, from which the daemon
//! restores the volumes and images. It then only starts the node and follows that work.
//!
//! Invariant: a repeated command continues the restore that it began, even with `--fresh`.

mod choice;
mod follow;
mod report;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_args::{Global, Node, site::SiteRestoreArgs};
use quorate_client::{
    error::CliError,
    output::{Console, progress::Progress, short_backup_id},
    session::Session,
};
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_node::daemon::setup;
use quorate_operations::site::{
    catalog::SiteBackup,
    offline::{DownloadedSite, SiteTarget},
    plan::{RestoreOptions, SitePlan},
};
use quorate_proto::{
    clock::Clock as _,
    error::{ApiError, Reason},
    random::Random,
};
use quorate_recovery::{
    backup::{self, RestoreTarget, SiteSource},
    site_plan,
};
use quorate_remote::commands::backup::print_summary;

use super::target;
use crate::{
    commands::{
        init::{self, Plan as ServicePlan},
        restore_backup::unused_context,
        up,
    },
    service::{config_file::ConfigFile, systemd},
};

const RESTORE_FAILED: &str = "failed to restore the site";

/// Time for the node to become Ready, as in `quorate init`.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// What the command restores from.
enum Source<'a> {
    /// The plan of a restore that it has begun earlier.
    Saved(Box<SitePlan>),
    Backup(&'a SiteBackup),
}

pub(crate) async fn run(
    global: &Global,
    contexts: &Path,
    arguments: SiteRestoreArgs,
    mut console: Console<'_>,
) -> Result<(), CliError> {
    let is_service = !arguments.no_start && !arguments.dry_run;
    let node = first_node(&arguments, is_service)?;
    let target = target::read(&arguments.target, RESTORE_FAILED)?;
    target.check_outside(&node.data)?;
    let progress = Progress::spinner("Reading the backup target");
    let backups = target.backups().await?;
    drop(progress);
    let now = SystemClock::start().wall();
    let is_continued =
        |plan: &SitePlan| plan.location == *target.location() && choice::is_continued(plan, &arguments, &backups, now);
    let begun = saved_plan(&node.data)?.filter(is_continued);
    // A refusal comes before the service is prepared.
    let source = match begun {
        Some(plan) => Source::Saved(Box::new(plan)),
        None => Source::Backup(choice::select(&backups, &arguments, now, &mut console)?),
    };
    let mut service = None;
    if is_service {
        let discards_node = arguments.fresh && matches!(source, Source::Backup(_));
        service = Some(ServicePlan::new(RESTORE_FAILED, arguments.node.explicit.clone(), discards_node).await?);
    }

    let mut plan = match source {
        Source::Saved(plan) => {
            writeln!(console.out, "Continuing the restore of site backup {}.", short_backup_id(&plan.backup))?;
            *plan
        }
        Source::Backup(selected) => {
            report::print_choice(selected, now, &mut console)?;
            let options = RestoreOptions {
                backup: selected,
                is_point_in_time: arguments.snapshot.is_some(),
                minimum_nodes: arguments.nodes,
                resumes_schedules: arguments.resume_schedules,
                now: now.as_second(),
            };
            let store =
                StoreRestore { target: &target, node: &node, service: service.as_ref(), dry_run: arguments.dry_run };
            Box::pin(store.run(global, &backups, &options, &mut console)).await?
        }
    };
    report::print_plan(&plan, &mut console)?;
    let Some(service) = service else {
        report::print_next_steps(&node, arguments.dry_run, &mut console)?;
        return Ok(report::print_warnings(&plan, &mut console)?);
    };

    Box::pin(start(&service, global, contexts, &mut console)).await?;
    let client = service.client(global)?;
    init::print_join_command(&client, &mut console).await?;
    let mut session = Session {
        client,
        named_namespace: None,
        default_namespace: "default".to_owned(),
        clock: Arc::new(SystemClock::start()),
        console,
    };
    let followed = Box::pin(follow::run(&mut session, &mut plan, arguments.wait)).await;
    report::print_warnings(&plan, &mut session.console)?;
    followed?;
    if !arguments.wait.no_wait {
        site_plan::remove(&node.data)?;
    }
    Ok(())
}

/// Returns the node that the flags describe. A service also has those of its config file.
fn first_node(arguments: &SiteRestoreArgs, is_service: bool) -> Result<RestoreTarget, CliError> {
    let flags: Node = if is_service {
        if !systemd::is_booted() {
            let error = ApiError::new(Reason::Invalid, RESTORE_FAILED, "this machine does not run systemd");
            return Err(error.hint("add --no-start, and then run the node with `quorate up`").into());
        }
        init::require_root(RESTORE_FAILED)?;
        let explicit = &arguments.node.explicit;
        ConfigFile::read(None)?.with_flags(explicit)?.resolve(explicit)?.node
    } else {
        arguments.node.parsed.clone()
    };
    let data: PathBuf = std::path::absolute(&flags.data_dir)?;
    Ok(RestoreTarget { fresh: arguments.fresh, ..RestoreTarget::new(data, flags.name, flags.listen, &flags.advertise) })
}

/// Returns the plan with which the node in `data` was restored, if it has one.
fn saved_plan(data: &Path) -> Result<Option<SitePlan>, ApiError> {
    // A node whose record is unreadable cannot continue. Only `--fresh` gets past it, which replaces it.
    match setup::stored_node(data, RESTORE_FAILED) {
        Ok(Some(node)) if !node.left => site_plan::read(data, node.cluster),
        Ok(_) | Err(_) => Ok(None),
    }
}

/// The restore of the store into the data directory.
struct StoreRestore<'a> {
    target: &'a SiteTarget,
    node: &'a RestoreTarget,
    /// The service, which may be running the node that `--fresh` discards.
    service: Option<&'a ServicePlan>,
    dry_run: bool,
}

impl StoreRestore<'_> {
    async fn run(
        &self,
        global: &Global,
        backups: &[SiteBackup],
        options: &RestoreOptions<'_>,
        console: &mut Console<'_>,
    ) -> Result<SitePlan, CliError> {
        backup::ensure_unused(self.node)?;
        let (contexts, context) = unused_context(global)?;
        let random: Arc<dyn Random> = Arc::new(SystemRandom);
        let progress = Progress::bytes("Downloading the objects", None);
        let on_read = |size: usize| progress.advance(size as u64);
        let DownloadedSite { contents, plan } =
            self.target.download(backups, options, &*random, &on_read, backup::load_objects).await?;
        drop(progress);

        let progress = Progress::spinner("Restoring the objects");
        let source = SiteSource { contents: &contents, plan: &plan, credentials: self.target.credentials() };
        let mut restored = None;
        let restore = async {
            let save = |founded| up::save_context(&contexts, &context, &founded);
            let clock = SystemClock::start();
            restored = Some(backup::restore_site(source, self.node, self.dry_run, &clock, &random, Box::new(save))?);
            Ok::<(), ApiError>(())
        };
        match self.service {
            Some(service) => service.with_service_stopped(restore).await?,
            None => restore.await?,
        }
        drop(progress);
        if let Some(restored) = restored {
            print_summary(&restored.summary, console.out)?;
            if let Some(cluster) = restored.cluster {
                writeln!(console.out, "\nCreated cluster {cluster}. Context `{context}` holds its credentials.")?;
            }
        }
        Ok(plan)
    }
}

/// Starts the restored node as a service, and waits until it is Ready.
async fn start(
    service: &ServicePlan,
    global: &Global,
    contexts: &Path,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    if !service.keeps_running {
        // This keeps the restored node. It applies `--autolock`, and saves the context if an interruption
        // has prevented that.
        let save = |credentials| up::save_current_context(contexts, global.context(), &credentials);
        service.with_service_stopped(setup::bootstrap(service.settings.clone(), Box::new(save))).await?;
    }
    service.start(START_TIMEOUT, console).await
}
