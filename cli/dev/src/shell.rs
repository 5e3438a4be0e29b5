//! Execution of external programs such as `ip`, `iptables` and `dockerd`.
//!
//! A failure is reported with the program's stderr. Stdin is `/dev/null`, so no program can block
//! on input.

use std::{
    ffi::OsStr,
    fs::{self, OpenOptions},
    path::Path,
};

use quorate_process::{Program, ProgramError};
use quorate_proto::error::{ApiError, Reason};

/// Runs a program and returns its stdout. `what` is the error summary if it fails.
pub(crate) async fn run<Word: AsRef<OsStr>>(what: &str, program: &str, words: &[Word]) -> Result<String, ApiError> {
    let stderr = match Program::new(program).args(words).share_process_group().no_timeout().run().await {
        Ok(exit) => return Ok(exit.stdout),
        Err(ProgramError::Failed { stderr, .. }) => stderr,
        Err(error) => {
            let because = format!("failed to start `{program}`: {}", error.into_cause());
            let hint = "run tools/install to install missing programs";
            return Err(ApiError::new(Reason::Internal, what, because).hint(hint));
        }
    };
    let words: Vec<_> = words.iter().map(|word| word.as_ref().to_string_lossy()).collect();
    let stderr = stderr.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("; ");
    let because = format!("`{program} {}` failed: {}", words.join(" "), stderr.trim());
    Err(ApiError::new(Reason::Internal, what, because))
}

/// Runs `ip` with space-separated arguments.
pub(crate) async fn ip(what: &str, words: &str) -> Result<String, ApiError> {
    run(what, "ip", &words.split(' ').collect::<Vec<_>>()).await
}

/// Starts a detached program in its own session and appends its output to `log`.
pub(crate) fn start(what: &str, words: &[String], environment: &[(&str, &str)], log: &Path) -> Result<(), ApiError> {
    let failed = |error: std::io::Error| {
        ApiError::new(Reason::Internal, what, format!("failed to start `{}`: {error}", words.join(" ")))
    };
    if let Some(directory) = log.parent() {
        fs::create_dir_all(directory).map_err(failed)?;
    }
    let log = OpenOptions::new().create(true).append(true).open(log).map_err(failed)?;
    Program::new("setsid")
        .args(words)
        .envs(environment.iter().copied())
        // `setsid` would fork if it led a process group.
        .share_process_group()
        .stdout(log.try_clone().map_err(failed)?)
        .stderr(log)
        .spawn_detached()
        .map_err(failed)?;
    Ok(())
}

/// Formats the last lines of a log for an error message.
pub(crate) fn tail(log: &Path) -> String {
    let text = match fs::read(log) {
        Ok(text) => text,
        // The process has not got as far as creating it.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return format!("failed to read its log {}: {error}", log.display()),
    };
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(5)..];
    if last.is_empty() { "its log is empty".to_owned() } else { format!("its log ends with:\n{}", last.join("\n")) }
}
