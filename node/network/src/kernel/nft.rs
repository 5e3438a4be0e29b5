//! Runs the `nft` program.

use crate::{
    error::NetworkError,
    proxy::kernel::command,
    ruleset::{TABLE, TRANSLATE_CHAIN},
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
pub(crate) async fn is_installed() -> bool {
    let listed = run(&["--terse", "list", "chain", "ip", TABLE, TRANSLATE_CHAIN], "").await;
    listed.is_ok_and(|chain| chain.contains("vmap"))
}

/// Removes Quorate's table. Idempotent.
pub(crate) async fn remove_table() -> Result<(), NetworkError> {
    match apply(&format!("add table ip {TABLE}\ndelete table ip {TABLE}\n")).await {
        Err(NetworkError::NftMissing) => Ok(()),
        removed => removed,
    }
}

async fn run(arguments: &[&str], input: &str) -> Result<String, NetworkError> {
    command::run(("nft", arguments), input).await.map_err(|error| match error {
        error if error.is_program_missing() => NetworkError::NftMissing,
        error => error.into(),
    })
}
