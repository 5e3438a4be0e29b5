//! Runs the `nft` program.

use quorate_objects::dual_stack::Family;

use crate::{
    error::NetworkError,
    proxy::kernel::command,
    ruleset::{TABLE, TRANSLATE_CHAIN, keyword},
};

/// Applies a script as one transaction.
pub(crate) async fn apply(script: &str) -> Result<(), NetworkError> {
    run(&["-f", "-"], script).await.map(drop)
}

/// Checks that `nft` and the kernel accept a script, without applying it.
pub(crate) async fn check(script: &str) -> Result<(), NetworkError> {
    run(&["--check", "-f", "-"], script).await.map(drop)
}

/// Returns whether Quorate's table still has its rules. A firewall reload may flush it.
pub(crate) async fn is_installed(family: Family) -> bool {
    let listed = run(&["--terse", "list", "chain", keyword(family), TABLE, TRANSLATE_CHAIN], "").await;
    listed.is_ok_and(|chain| chain.contains("vmap"))
}

/// Removes Quorate's tables. Idempotent.
pub(crate) async fn remove_tables() -> Result<(), NetworkError> {
    let tables = match run(&["list", "tables"], "").await {
        Err(NetworkError::NftMissing) => return Ok(()),
        listed => listed?,
    };
    for table in Family::ALL.map(|family| format!("table {} {TABLE}", keyword(family))) {
        if tables.lines().any(|line| line == table) {
            apply(&format!("delete {table}\n")).await?;
        }
    }
    Ok(())
}

async fn run(arguments: &[&str], input: &str) -> Result<String, NetworkError> {
    command::run(("nft", arguments), input).await.map_err(|error| match error {
        error if error.is_program_missing() => NetworkError::NftMissing,
        error => error.into(),
    })
}
