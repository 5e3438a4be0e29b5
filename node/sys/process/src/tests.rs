//! Tests with real processes.

use std::{
    env,
    io::{self, Read as _, Write as _},
    process::Stdio,
    time::Duration,
};

use nix::unistd::getpgrp;
use tokio::{io::AsyncReadExt as _, sync::Notify};

use crate::{Program, ProgramError};

const SHORT: Duration = Duration::from_millis(50);

fn shell(script: &str) -> Program {
    Program::new("sh").args(["-c", script])
}

#[tokio::test]
async fn output_and_time_are_bounded_and_failures_are_described() {
    assert_eq!(Program::new("seq").arg("100000").max_output(4096).run().await.unwrap().stdout.len(), 4096);
    assert_eq!(Program::new("cat").input("a").run().await.unwrap().stdout, "a");
    assert_eq!(Program::new("false").accept(&[1]).no_timeout().run().await.unwrap().code, 1);
    for (program, expected) in [
        (Program::new("cat").arg("/missing"), "`cat` failed (exit status: 1): cat: /missing"),
        (Program::new("mkfs.missing"), "the node has no program `mkfs.missing`"),
        (Program::new("/dev/null/missing"), "the node has no program `/dev/null/missing`"),
        (Program::new("/etc/passwd"), "failed to run `/etc/passwd`: Permission denied"),
        (Program::new("sleep").arg("3600").timeout(SHORT), "did not finish"),
    ] {
        let error = program.run().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn blocking_run_bounds_its_output_and_explains_a_failure() {
    let long = shell("head -c 1000000 /dev/zero | tr '\\0' x").max_output(2048);
    assert_eq!(long.run_blocking().unwrap().stdout.len(), 2048);
    let error = Program::new("cat").arg("/missing").run_blocking().unwrap_err().plain_message();
    assert!(error.starts_with("cat failed (exit status: 1): cat: /missing"), "{error}");
    let error = shell("echo broken >&2; exit 3").run_blocking().unwrap_err();
    assert_eq!(error.into_cause().to_string(), "broken (exit status: 3)");
    let error = Program::new("mkfs.missing").run_blocking().unwrap_err();
    assert_eq!(error.into_cause().kind(), io::ErrorKind::NotFound);
}

#[tokio::test]
async fn blocking_run_works_on_the_thread_of_a_runtime() {
    assert_eq!(Program::new("echo").arg("$HOME; a").run_blocking().unwrap().stdout, "$HOME; a\n");
}

#[test]
fn program_that_hangs_or_never_stops_writing_times_out() {
    for program in [shell("sleep 600"), shell("yes"), shell("exec sleep 600").share_process_group()] {
        let outcome = program.timeout(SHORT).run_blocking();
        assert!(matches!(outcome, Err(ProgramError::Timeout { .. })), "{outcome:?}");
    }
}

#[test]
fn long_stderr_keeps_its_start_and_end() {
    let stderr = shell("seq 100000 >&2").run_blocking().unwrap().stderr;
    assert_eq!(stderr.len(), 4096);
    assert!(stderr.starts_with("1\n2\n") && stderr.ends_with("\n100000\n"), "{stderr}");
}

#[test]
fn long_input_is_written_while_output_is_read_and_may_stay_unread() {
    let input = "x".repeat(1 << 20);
    assert_eq!(Program::new("cat").input(&input).run_blocking().unwrap().stdout, input);
    Program::new("true").input(&input).run_blocking().unwrap();
}

#[test]
fn reader_may_stop_early_and_yields_to_a_failure() {
    let first_byte = |output: &mut dyn io::Read| output.read(&mut [0]).unwrap();
    assert_eq!(Program::new("seq").arg("100000").read_blocking(first_byte).unwrap(), 1);
    let failed = shell("echo a; exit 1").read_blocking(first_byte);
    assert!(matches!(failed, Err(ProgramError::Failed { .. })), "{failed:?}");
    let missing = Program::new("mkfs.missing").read_blocking(first_byte);
    assert!(matches!(missing, Err(ProgramError::Missing { .. })), "{missing:?}");
    let hung = shell("sleep 600").timeout(SHORT).read_blocking(first_byte);
    assert!(matches!(hung, Err(ProgramError::Timeout { .. })), "{hung:?}");
}

#[tokio::test]
async fn deadline_also_ends_the_programs_children() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("lock");
    // The child of `flock` inherits the lock, and holds it for as long as it runs.
    let holder = Program::new("flock").arg(&lock).args(["sleep", "60"]).timeout(Duration::from_millis(500));
    assert!(matches!(holder.run().await, Err(ProgramError::Timeout { .. })));
    Program::new("flock").args(["--wait", "20"]).arg(&lock).arg("true").run().await.unwrap();
}

#[tokio::test]
async fn run_returns_although_a_process_survives_the_kill() {
    // `cat` leaves the group, and keeps standard error open until its input ends.
    let (input, _held_open) = io::pipe().unwrap();
    let program = shell("setsid sh -c 'echo started; exec cat'; true").stdin(input);
    // From the first line on, the clock skips to each deadline.
    let skip_waits = |_: &str| {
        tokio::time::pause();
        false
    };
    assert!(matches!(program.run_lines(skip_waits).await, Err(ProgramError::Timeout { .. })));
}

#[tokio::test]
async fn lines_are_split_and_bounded() {
    let mut lines = Vec::new();
    let collect = |line: &str| {
        lines.push(line.to_owned());
        true
    };
    Program::new("cat").input("a\r\nlonger\rb").max_output(4).run_lines(collect).await.unwrap();
    assert_eq!(lines, ["a", "long", "b"]);
}

#[tokio::test]
async fn cancelled_program_that_ignores_sigint_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("lock");
    let stubborn = shell("trap '' INT; echo started; sleep 600")
        .shared_lock(Some(lock.clone()))
        .low_priority()
        .grace(Duration::from_millis(100));
    let started = Notify::new();
    let mut running = Box::pin(stubborn.run_lines(|_| {
        started.notify_one();
        true
    }));
    tokio::select! {
        exit = &mut running => panic!("{exit:?}"),
        () = started.notified() => {}
    }
    Program::new("flock").arg("--nonblock").arg(&lock).arg("true").run().await.unwrap_err();
    drop(running);
    Program::new("flock").args(["--wait", "20"]).arg(&lock).arg("true").run().await.unwrap();
}

#[test]
fn isolated_environment_has_only_the_path_the_locale_and_the_calls_variables() {
    let output = Program::new("env").env("A", "1").isolate_env().run_blocking().unwrap().stdout;
    let variables: Vec<_> = output.lines().collect();
    let ["A=1", "LC_ALL=C", path] = variables[..] else { panic!("{output}") };
    assert!(path.starts_with(&format!("PATH={}:", env::var("PATH").unwrap())) && path.contains(":/usr/sbin:"));
}

#[test]
fn only_a_foreground_program_keeps_the_path_and_the_process_group() {
    let report = || shell("echo \"$PATH\"; cut -d ' ' -f 5 /proc/self/stat").stdout(Stdio::piped());
    let own = [env::var("PATH").unwrap(), getpgrp().to_string()];
    let foreground = report().foreground().run_blocking().unwrap().stdout;
    assert_eq!(foreground.lines().collect::<Vec<_>>(), own);
    let default = report().run_blocking().unwrap().stdout;
    assert!(default.lines().zip(&own).all(|(child, own)| child != own), "{default}");
}

#[test]
fn wrapper_gets_the_whole_command_line() {
    let mut program = Program::new("restic").arg("backup");
    program.prepend_args(&["--option", "a"]);
    program.wrap("echo", &["first"]);
    assert_eq!(program.run_blocking().unwrap().stdout, "first restic --option a backup\n");
}

#[tokio::test]
async fn spawned_child_is_killed_with_its_handle() {
    let mut child = Program::new("sleep").arg("3600").stdout(Stdio::piped()).spawn().unwrap();
    let mut output = child.stdout.take().unwrap();
    drop(child);
    assert_eq!(output.read(&mut [0]).await.unwrap(), 0);
}

#[test]
fn detached_child_outlives_its_handle() {
    let mut child = Program::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn_detached().unwrap();
    let (mut input, mut output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    drop(child);
    input.write_all(b"a").unwrap();
    assert_eq!(output.read(&mut [0]).unwrap(), 1);
}

#[tokio::test]
async fn idle_timeout_ends_only_a_program_that_does_nothing_but_print() {
    let shell = |script: &str| Program::new("bash").args(["-c", script]).idle_timeout(Duration::from_secs(5));
    // `read` waits without starting a process, which would count as work.
    let printing = shell("exec 3<> <(:); while :; do echo retrying the request once more >&2; read -t 1 -u 3; done");
    let copying = shell("for second in 1 2 3 4 5 6 7 8; do head -c 1000 /dev/zero >/dev/null; sleep 1; done");
    let (printing, copying) = tokio::join!(printing.run(), copying.run());
    assert!(matches!(printing, Err(ProgramError::Timeout { stderr, .. }) if stderr.contains("retrying")));
    assert_eq!(copying.unwrap().code, 0);
}
