//! `quorate backup restore`: make this machine the first node of a new cluster, from a backup file.

use std::{io, path::PathBuf, sync::Arc};

use quorate_args::{Global, Restore};
use quorate_client::{
    config::{self, Config, ConfigError},
    error::CliError,
    output::{Console, progress::Progress},
};
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_proto::{
    error::{ApiError, Reason},
    random::Random,
};
use quorate_recovery::backup::{self, RestoreReport, RestoreSource, RestoreTarget};
use quorate_remote::commands::backup::{keys, print_summary};

use super::up;

const RESTORE_FAILED: &str = "failed to restore the backup";

pub(crate) fn run(global: &Global, arguments: &Restore, console: &mut Console<'_>) -> Result<(), CliError> {
    let Restore { file, dry_run, fresh, data_dir, listen, advertise, name, key } = arguments;
    // A directory, or a location such as `sftp://nas/backups`.
    if file.is_dir() || !file.exists() && file.to_string_lossy().contains(':') {
        let because = format!("{} is no backup file, but may be a backup target", file.display());
        let hint = "`quorate restore site` rebuilds a site from its target, and `quorate compose restore` one project";
        return Err(ApiError::new(Reason::Invalid, RESTORE_FAILED, because).hint(hint).into());
    }
    let (contexts, context) = unused_context(global)?;
    let key = keys::decryption_key(file, key)?;
    let source = RestoreSource { file, key: key.as_ref() };
    let target =
        RestoreTarget { fresh: *fresh, ..RestoreTarget::new(data_dir.clone(), name.clone(), *listen, advertise) };
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    // A restore reads the file twice. It reports a file that cannot be read.
    let total = file.metadata().ok().map(|metadata| metadata.len().saturating_mul(if *dry_run { 1 } else { 2 }));
    let progress = Progress::bytes("Verifying and restoring", total);
    let on_read = |size: usize| progress.advance(size as u64);
    let save = Box::new(|founded| up::save_context(&contexts, &context, &founded));
    let restored = backup::restore(source, &target, *dry_run, &SystemClock::start(), &random, &on_read, save)?;
    drop(progress);
    print_summary(&restored.summary, console.out)?;
    print_restore_result(&restored, &target, &context, console)?;
    Ok(())
}

/// Returns the path of the config file and an unused context name for the new cluster's
/// administrator.
pub(super) fn unused_context(global: &Global) -> Result<(PathBuf, String), ApiError> {
    let to_api_error = |error: ConfigError| error.to_api_error(RESTORE_FAILED);
    let path = config::path().map_err(to_api_error)?;
    let name = global.context().unwrap_or(config::DEFAULT_CONTEXT);
    match Config::read(&path).map_err(to_api_error)?.contexts.get(name) {
        Some(other) => {
            let because = format!("context `{name}` belongs to cluster {}", other.cluster);
            Err(ApiError::new(Reason::Conflict, RESTORE_FAILED, because)
                .hint("the new cluster needs its own context: name it with --context NAME"))
        }
        None => Ok((path, name.to_owned())),
    }
}

fn print_restore_result(
    restored: &RestoreReport,
    target: &RestoreTarget,
    context: &str,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let RestoreReport { cluster, cleanup, .. } = restored;
    let out = &mut *console.out;
    writeln!(out)?;
    writeln!(out, "Nodes not restored:                       {}", cleanup.nodes)?;
    writeln!(out, "Pods to be recreated by controllers:      {}", cleanup.pods)?;
    writeln!(out, "Standalone pods to be rescheduled:        {}", cleanup.unbound)?;
    writeln!(out, "Join tokens revoked:                      {}", cleanup.tokens)?;
    match cluster {
        Some(cluster) => {
            writeln!(out, "\nnode/{} is the first node of the new cluster {cluster}", target.name)?;
            let start = format!("quorate init --data-dir {}", target.data.display());
            writeln!(console.err, "Context `{context}` holds its administrator credentials")?;
            let token = format!("quorate token create --context {context}");
            writeln!(console.err, "Start it with `{start}`, then run `{token}` to let other machines join")?;
        }
        None => writeln!(
            console.err,
            "Nothing was written. Without --dry-run, {} becomes node/{} of a new cluster",
            target.data.display(),
            target.name
        )?,
    }
    writeln!(
        console.err,
        "All workloads in the backup start with the node, including cron jobs. If the old cluster is still running, \
         stop them there first. To test the backup without running any workloads, start the node with --simulated"
    )
}

#[cfg(test)]
mod tests {
    use quorate_client::output::Escaping;
    use quorate_proto::ids::ClusterId;
    use quorate_recovery::backup::CleanupSummary;

    use super::*;

    #[test]
    fn restore_warns_about_duplicate_workloads() {
        let summary = quorate_backup::inspect(&include_bytes!("../../../tests/golden/0.1/backup")[..]).unwrap();
        let target =
            RestoreTarget { data: PathBuf::from("/data"), name: "n1".to_owned(), addresses: Vec::new(), fresh: false };
        for cluster in [None, Some(ClusterId(7))] {
            let restored = RestoreReport { summary: summary.clone(), cluster, cleanup: CleanupSummary::default() };
            let (mut out, mut err) = (Vec::new(), Vec::new());
            print_restore_result(
                &restored,
                &target,
                "restored",
                &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
            )
            .unwrap();
            let output = String::from_utf8(err).unwrap();
            assert!(
                output.contains("All workloads in the backup start with the node, including cron jobs"),
                "{output}"
            );
        }
    }
}
