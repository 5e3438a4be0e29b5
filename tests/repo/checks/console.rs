//! Check that text reaches the terminal only through the console, which escapes it.

use std::collections::BTreeSet;

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, strip_comment};

/// The ways around the console. Clippy bans the printing macros.
const BYPASSES: [&str; 9] = [
    ".raw()",
    "stdout()",
    "stderr()",
    "io::stdout",
    "io::stderr",
    "ProgressBar",
    "\"/dev/tty\"",
    "\"/dev/stdout\"",
    "\"/dev/stderr\"",
];

/// The calls that open the console's own streams.
const ESCAPING_STREAMS: [&str; 2] = ["console::stdout()", "console::stderr()"];

/// The console itself, the monitor, whose streams are never a terminal, and code that is not shipped.
const UNCHECKED: [&str; 5] = [
    "cli/client/src/output/console.rs",
    "cli/client/src/output/progress.rs",
    "node/runtime/monitor/program/",
    "node/api/dashboard/build.rs",
    "tests/",
];

/// The files that go around the console, each with the number of lines that do so and the reason.
const EXEMPT: &[(&str, usize, &str)] = &[
    ("cli/client/src/terminal.rs", 1, "it asks whether the stream is a terminal"),
    ("cli/client/src/terminal/remote_io.rs", 2, "the output of `exec` and `attach`"),
    ("cli/commands/src/get.rs", 1, "JSONPath results for programs"),
    ("cli/commands/src/kv/get.rs", 1, "values"),
    ("cli/commands/src/kv/print.rs", 1, "values"),
    ("cli/commands/src/logs.rs", 1, "containers' logs"),
    ("cli/commands/src/volume/export.rs", 2, "an archive, which it refuses to write to a terminal"),
    ("cli/compose/project/src/build.rs", 1, "the output of the user's own `docker build`"),
    ("cli/client-program/src/commands/backup.rs", 1, "a backup"),
    ("cli/src/commands/confined.rs", 1, "a pipe to the daemon"),
    ("cli/src/commands/pull_image.rs", 1, "a pipe to the daemon"),
    ("node/storage/standby/src/child.rs", 1, "a pipe to the daemon"),
    ("cli/src/commands/up.rs", 1, "the log, whose fields are escaped"),
    ("cli/client-program/src/commands/context.rs", 1, "it restricts the file's permissions"),
    ("cli/client-program/src/commands/user.rs", 1, "it restricts the file's permissions"),
    (
        "cli/client-program/src/dispatch.rs",
        2,
        "`kubeconfig` restricts the file's permissions, and `relay` writes datagrams",
    ),
    ("node/daemon/src/local/ingress/log.rs", 1, "the proxy has escaped its log lines"),
    ("node/runtime/interface/src/host/copy/child.rs", 1, "a pipe to the daemon"),
    ("node/storage/volume/src/rsync.rs", 1, "a pipe to rsync"),
];

#[test]
fn output_bypasses_the_console_only_where_listed() {
    let sources = files(".rs");
    let mut bypasses = Vec::new();
    for (path, _, line) in non_test_lines(&sources) {
        if UNCHECKED.iter().any(|prefix| path.starts_with(prefix)) {
            continue;
        }
        let code = ESCAPING_STREAMS.iter().fold(strip_comment(line).to_owned(), |code, call| code.replace(call, ""));
        if BYPASSES.iter().any(|bypass| code.contains(bypass)) {
            bypasses.push(path);
        }
    }
    let exempt_paths = EXEMPT.iter().map(|(path, ..)| *path);
    let paths: BTreeSet<&str> = bypasses.iter().copied().chain(exempt_paths).collect();
    let mut violations = Vec::new();
    for path in paths {
        let found = bypasses.iter().filter(|other| **other == path).count();
        let listed = EXEMPT.iter().find(|(other, ..)| *other == path).map_or(0, |(_, count, _)| *count);
        if found != listed {
            violations.push(format!("{path}: {found} lines bypass the console, and {listed} are listed"));
        }
    }
    assert_no_violations("print through `Console`, or list the file with the reason", &violations);
}
