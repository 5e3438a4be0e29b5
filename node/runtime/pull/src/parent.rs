//! The daemon's side of a pull: it starts the process, follows its reports and ends it.

use std::{env, io, path::Path, process::Stdio, time::Duration};

use futures_util::future::BoxFuture;
use quorate_http::proxy_environment;
use quorate_process::Program;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::Child,
};
use tokio_util::sync::CancellationToken;

use crate::{
    excerpt::excerpt,
    protocol::{Cause, Failure, Progress, Report, Request},
};

/// The hidden command that calls [`crate::serve`].
const COMMAND: &str = "pull-image";
/// The variables that name the machine's root certificates.
const CERTIFICATE_VARIABLES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
/// The process has its own timeouts for the network, but is silent while it unpacks and syncs.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const MAX_STDERR_BYTES: u64 = 4096;

/// Pulls an image in a process of `program`, and returns its repository digest. The process has
/// ended when this returns. It is killed by `cancel`, or if the future is dropped.
///
/// Boxed, so that it is compiled here and not by the caller.
///
/// # Errors
/// Fails if the pull fails or is cancelled.
pub fn run<'a>(
    program: &'a Path,
    request: &'a Request,
    cancel: &'a CancellationToken,
    on_progress: &'a (dyn Fn(Progress) + Sync),
) -> BoxFuture<'a, Result<String, Failure>> {
    Box::pin(async move {
        let mut child = start(program).map_err(|error| Failure {
            cause: Cause::Other,
            message: format!("failed to start {} for the pull: {error}", program.display()),
        })?;
        let followed = cancel.run_until_cancelled(follow(&mut child, request, on_progress)).await;
        let ending = end(&mut child).await.unwrap_or_else(|error| error.to_string());
        let message = match followed {
            Some(Ok(result)) => return result,
            Some(Err(error)) => format!("the process of the pull failed: {error} ({ending})"),
            None => "the pull was cancelled".to_owned(),
        };
        Err(Failure { cause: Cause::Aborted, message })
    })
}

fn start(program: &Path) -> io::Result<Child> {
    let mut command = Program::new(program).arg0("quorate").arg(COMMAND).isolate_env();
    for name in proxy_environment::VARIABLES.as_flattened().iter().chain(&CERTIFICATE_VARIABLES) {
        command = command.envs(env::var_os(name).map(|value| (name, value)));
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).share_process_group().spawn()
}

/// Sends the request, and reads reports up to the result.
async fn follow(
    child: &mut Child,
    request: &Request,
    on_progress: &(dyn Fn(Progress) + Sync),
) -> io::Result<Result<String, Failure>> {
    let (Some(input), Some(output)) = (&mut child.stdin, &mut child.stdout) else {
        return Err(io::Error::other("it has no pipes"));
    };
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    // The pipe stays open: the process takes its end for the death of the daemon.
    input.write_all(&line).await?;

    let mut lines = BufReader::new(output).lines();
    loop {
        let Ok(line) = tokio::time::timeout(IDLE_TIMEOUT, lines.next_line()).await else {
            return Err(io::Error::other(format!("it made no progress for {} s", IDLE_TIMEOUT.as_secs())));
        };
        let line = line?.ok_or_else(|| io::Error::other("it ended without a result"))?;
        match serde_json::from_str(&line)? {
            Report::Progress(progress) => on_progress(progress),
            Report::MirrorFailed(error) => tracing::warn!(image = request.reference, error, "skipping a mirror"),
            Report::Pulled(source) => return Ok(Ok(source)),
            Report::Failed(failure) => return Ok(Err(failure)),
        }
    }
}

/// Kills the process, waits for it, and describes how it ended.
async fn end(child: &mut Child) -> io::Result<String> {
    child.start_kill()?;
    let status = child.wait().await?;
    let mut stderr = Vec::new();
    if let Some(pipe) = child.stderr.take() {
        pipe.take(MAX_STDERR_BYTES).read_to_end(&mut stderr).await?;
    }
    let stderr = excerpt(&String::from_utf8_lossy(&stderr));
    Ok(if stderr.is_empty() { status.to_string() } else { format!("{status}: {stderr}") })
}
