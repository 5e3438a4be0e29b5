//! `quorate compose top`: list the processes of a project's containers.
//!
//! Nodes have no request for this, so a shell in the container reads `/proc`. More images have a shell than `ps`. The
//! IDs are therefore those inside the container, while Docker shows those on the host.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_args::compose::{ComposeTop, ContainerState};
use quorate_client::{error::CliError, output, session::Session};
use quorate_commands::resource::pod_selection;
use quorate_compose::Options;
use quorate_objects::object::Object;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::{Response, streaming::StreamKind},
};

use crate::ps;

/// Prints the machine's uptime, and then for each process but the shell its user, its `stat`, a tab and its command
/// line.
const SCRIPT: &str = r#"read -r uptime rest </proc/uptime || exit
echo "${uptime%.*}"
for process in /proc/[0-9]*; do
  [ "$process" != "/proc/$$" ] && read -r stat <"$process/stat" || continue
  while read -r key uid rest; do [ "$key" = Uid: ] && break; done <"$process/status"
  printf '%s %s\t' "$uid" "$stat"
  tr '\000\n\t' '   ' <"$process/cmdline"
  echo
done 2>/dev/null
exit 0"#;

const HEADINGS: [&str; 10] = ["SERVICE", "#", "UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"];

/// The unit of the times in `/proc/PID/stat` (`USER_HZ`).
const TICKS_PER_SECOND: u64 = 100;

/// The major device number of pseudo-terminals.
const PTS_MAJOR: u64 = 136;

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);

const MAX_OUTPUT_BYTES: usize = 16 << 20;

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeTop,
) -> Result<(), CliError> {
    let mut entries = ps::list(session, options, project, &arguments.services).await?;
    for entry in entries.iter().filter(|entry| entry.state == ContainerState::Paused) {
        writeln!(session.console.err, "note: {} is paused, so its processes cannot be listed", entry.service)?;
    }
    entries.retain(|entry| entry.state == ContainerState::Running && !entry.is_one_off);
    let mut rows = Vec::new();
    // One container without a shell must not hide the processes of the others.
    let mut errors = Vec::new();
    for (position, entry) in entries.iter().enumerate() {
        let Some(pod) = &entry.pod else { continue };
        let replica = entries[..=position].iter().filter(|other| other.service == entry.service).count();
        let what = format!("failed to list the processes of service {}", entry.service);
        let script = Box::pin(run_script(session, pod, &entry.container, &what));
        match tokio::time::timeout(SCRIPT_TIMEOUT, script).await {
            Ok(Ok(text)) => {
                for cells in parse(&text, session.clock.wall()) {
                    rows.push([vec![entry.service.clone(), replica.to_string()], cells].concat());
                }
            }
            Ok(Err(error)) => errors.push(error),
            Err(_) => {
                let because = format!("its shell did not finish within {} s", SCRIPT_TIMEOUT.as_secs());
                errors.push(ApiError::new(Reason::Timeout, what, because));
            }
        }
    }
    if !rows.is_empty() {
        output::table(&HEADINGS, rows, session.console.out)?;
    }
    CliError::if_any(errors)
}

/// Returns the output of [`SCRIPT`]. `what` is the summary of an error.
async fn run_script(session: &Session<'_>, pod: &Object, container: &str, what: &str) -> Result<String, ApiError> {
    let failed = |reason: Reason, because: &str| {
        let hint = "`top` needs the right to exec and `/bin/sh` in the image; otherwise run `ps` on the pod's node";
        ApiError::new(reason, what, because).hint(hint)
    };
    let command = ["/bin/sh", "-c", SCRIPT].map(str::to_owned).to_vec();
    let purpose = StreamKind::Exec { command, stdin: false, tty: false };
    let connect = pod_selection::connect_request(session, pod, Some(container.to_owned()), purpose);
    // Dropping the sender would end the command.
    let (_sender, mut responses) = session.client.connect(connect).await?;
    let mut bytes = Vec::new();
    while let Some(response) = responses.next().await {
        match response.map_err(|error| failed(error.reason, &error.because))? {
            Response::Data(data) | Response::Stderr(data) => bytes.extend_from_slice(&data),
            Response::Exited(0) => return Ok(String::from_utf8_lossy(&bytes).into_owned()),
            _ => break,
        }
        if bytes.len() > MAX_OUTPUT_BYTES {
            let because = format!("the list exceeds the limit of {} MiB", MAX_OUTPUT_BYTES >> 20);
            return Err(ApiError::new(Reason::Conflict, what, because));
        }
    }
    let text = String::from_utf8_lossy(&bytes);
    Err(failed(Reason::Conflict, &format!("its shell failed: {}", text.lines().last().unwrap_or("no message"))))
}

/// Returns the cells from `UID` on, ordered by PID. Omits a process that ended while it was read.
fn parse(text: &str, now: Timestamp) -> Vec<Vec<String>> {
    let uptime = text.lines().find_map(|line| line.parse().ok()).unwrap_or_default();
    let mut processes: Vec<_> = text.lines().filter_map(|line| parse_process(line, uptime, now)).collect();
    processes.sort();
    processes.into_iter().map(|(_, cells)| cells).collect()
}

/// Returns the PID and the cells of a process. `uptime` is the machine's, in seconds.
fn parse_process(line: &str, uptime: u64, now: Timestamp) -> Option<(u32, Vec<String>)> {
    let (status, command_line) = line.rsplit_once('\t')?;
    let (uid, stat) = status.split_once(' ')?;
    // The program's name can contain spaces and parentheses.
    let (pid, rest) = stat.split_once(" (")?;
    let (program, rest) = rest.rsplit_once(") ")?;
    // proc(5) counts the fields from 1, and the first two have been removed.
    let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
    let parent = field(4)?;
    let device = field(7)?;
    let cpu_seconds = field(14)?.saturating_add(field(15)?) / TICKS_PER_SECOND;
    let age = uptime.saturating_sub(field(22)? / TICKS_PER_SECOND);

    let cpu_percent = cpu_seconds.saturating_mul(100).checked_div(age).unwrap_or_default();
    let started = now.checked_sub(Duration::from_secs(age)).ok()?;
    let started = started.strftime(if age < 24 * 3600 { "%H:%M" } else { "%b%d" }).to_string();
    let terminal = if device >> 8 == PTS_MAJOR { format!("pts/{}", device & 0xff) } else { "?".to_owned() };
    let time = format!("{:02}:{:02}:{:02}", cpu_seconds / 3600, cpu_seconds / 60 % 60, cpu_seconds % 60);
    let command = if command_line.is_empty() { format!("[{program}]") } else { command_line.trim_end().to_owned() };
    let cells = vec![
        uid.to_owned(),
        pid.to_owned(),
        parent.to_string(),
        cpu_percent.to_string(),
        started,
        terminal,
        time,
        command,
    ];
    Some((pid.parse().ok()?, cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_read_from_their_stat() {
        let text = "1000\n\
            33 10 (a) b) S 1 1 1 34817 -1 0 0 0 0 0 6000 1500 0 0 20 0 1 0 70000 1\t\n\
            0 2 (sh) S 0 1 1 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 100000 1\tsh -c serve \n\
            0 3 (ended\n";
        let rows = parse(text, Timestamp::from_second(3600).unwrap());
        let rows: Vec<String> = rows.iter().map(|cells| cells.join("|")).collect();
        assert_eq!(rows, ["0|2|0|0|01:00|?|00:00:00|sh -c serve", "33|10|1|25|00:55|pts/1|00:01:15|[a) b]"]);
    }
}
