//! Repository checks that the compiler cannot enforce: dependency direction, crate purity, module
//! headers, and the existence of paths that are named in text.
//!
//! Every check lists all violations with file and line, and fails if it finds nothing to check.

use std::{collections::BTreeSet, fs, process::Command};

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, root, strip_comment};
use toml::Table;

/// The workspace crates that each crate may depend on, by directory. The tests crate may depend on
/// all.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("proto/objects", &["proto"]),
    ("proto/schema", &["proto", "proto/objects"]),
    ("proto/manifest", &["proto", "proto/objects", "proto/schema"]),
    ("proto/routing", &["proto", "proto/objects"]),
    ("proto/storage", &["proto", "proto/objects"]),
    ("proto/policy", &["proto", "proto/objects", "proto/schema", "proto/storage"]),
    ("proto/problems", &["proto", "proto/objects", "proto/routing", "proto/storage", "proto/policy"]),
    ("raft", &["proto", "node/sys/task", "raft/format"]),
    ("raft/format", &["proto"]),
    ("node/net/mesh", &["proto", "node/sys/task", "node/sys/fs"]),
    ("dns", &["proto", "node/sys/task", "proto/objects", "proto/routing"]),
    ("node/api/cel", &["proto/objects"]),
    (
        "node/control",
        &["proto", "proto/objects", "proto/schema", "proto/routing", "proto/storage", "proto/policy", "node/api/cel"],
    ),
    ("node/options", &["proto"]),
    ("node/sys/host", &["proto"]),
    ("node/sys/offload", &[]),
    ("node/sys/task", &["proto"]),
    ("node/sys/fs", &[]),
    ("node/sys/process", &[]),
    ("node/sys/http", &[]),
    ("node/sys/age", &[]),
    ("node/sys/tar", &["node/sys/fs"]),
    ("node/plugins", &["proto", "node/sys/offload", "node/sys/http"]),
    (
        "node/storage/volume",
        &[
            "proto",
            "proto/objects",
            "proto/storage",
            "node/sys/fs",
            "node/sys/process",
            "node/sys/offload",
            "node/storage/standby",
        ],
    ),
    ("node/storage/backup", &["proto", "proto/objects", "node/sys/age", "raft/format"]),
    ("node/storage/drbd", &["proto/storage"]),
    ("node/storage/standby", &["proto", "node/sys/fs", "node/sys/host", "node/sys/process"]),
    ("node/runtime/image", &["node/sys/fs", "node/sys/tar"]),
    (
        "node/runtime/pull",
        &["proto", "node/sys/fs", "node/runtime/image", "node/sys/http", "node/sys/process", "node/sys/tar"],
    ),
    ("node/runtime/oci", &["proto/objects"]),
    ("node/runtime/monitor", &["node/sys/fs", "node/sys/process"]),
    (
        "node/runtime/interface",
        &[
            "proto",
            "proto/objects",
            "proto/manifest",
            "node/sys/fs",
            "node/storage/volume",
            "node/sys/process",
            "node/sys/offload",
            "node/sys/http",
            "node/sys/tar",
            "node/runtime/image",
        ],
    ),
    (
        "node/runtime/docker",
        &[
            "proto",
            "proto/objects",
            "node/sys/fs",
            "node/sys/http",
            "node/sys/tar",
            "node/runtime/image",
            "node/runtime/oci",
            "node/runtime/interface",
        ],
    ),
    (
        "node/runtime/native",
        &[
            "proto",
            "proto/objects",
            "node/sys/fs",
            "node/sys/tar",
            "node/runtime/image",
            "node/runtime/monitor",
            "node/runtime/oci",
            "node/runtime/pull",
            "node/runtime/interface",
            "node/sys/process",
        ],
    ),
    (
        "node/agent",
        &[
            "proto",
            "node/sys/task",
            "proto/objects",
            "proto/storage",
            "proto/policy",
            "node/sys/offload",
            "node/plugins",
            "node/sys/fs",
            "node/storage/volume",
            "node/runtime/interface",
            "node/runtime/docker",
            "node/runtime/native",
            "node/sys/process",
        ],
    ),
    (
        "node/net/network",
        &[
            "proto",
            "node/sys/task",
            "proto/objects",
            "proto/routing",
            "proto/storage",
            "node/sys/fs",
            "node/sys/process",
        ],
    ),
    ("node/net/ingress", &["proto", "proto/objects", "proto/routing", "node/sys/offload", "node/sys/http"]),
    (
        "node/api/server",
        &[
            "proto",
            "proto/objects",
            "proto/schema",
            "proto/manifest",
            "proto/routing",
            "proto/storage",
            "proto/policy",
            "proto/problems",
            "node/api/cel",
            "node/sys/offload",
            "node/sys/http",
        ],
    ),
    ("node/net/peer", &["proto"]),
    (
        "node/storage/operations",
        &[
            "proto",
            "node/sys/task",
            "proto/objects",
            "proto/storage",
            "node/agent",
            "node/net/peer",
            "node/net/network",
            "node/api/server",
            "node/sys/fs",
            "node/sys/offload",
            "node/storage/volume",
            "node/storage/drbd",
            "node/storage/standby",
            "node/runtime/interface",
            "node/sys/process",
        ],
    ),
    ("node/launcher", &["proto", "node/sys/host", "node/sys/fs", "node/sys/process", "node/sys/tar"]),
    (
        "node/upgrade",
        &[
            "proto",
            "node/sys/task",
            "proto/objects",
            "node/sys/fs",
            "node/launcher",
            "node/net/peer",
            "node/api/server",
        ],
    ),
    (
        "node/cluster/keys",
        &[
            "node/cluster/state",
            "node/net/mesh",
            "node/sys/host",
            "node/sys/offload",
            "proto",
            "proto/objects",
            "proto/storage",
        ],
    ),
    (
        "node/cluster/leader",
        &[
            "node/api/server",
            "node/cluster/keys",
            "node/cluster/membership",
            "node/cluster/recovery",
            "node/cluster/state",
            "node/control",
            "node/health/backstop",
            "node/health/metrics",
            "node/net/ingress",
            "node/net/mesh",
            "node/net/peer",
            "node/options",
            "node/runtime/distribution",
            "node/storage/operations",
            "node/sys/http",
            "node/sys/offload",
            "node/sys/task",
            "node/upgrade",
            "proto",
            "proto/objects",
            "proto/policy",
            "proto/problems",
            "proto/routing",
            "proto/storage",
            "raft",
        ],
    ),
    (
        "node/cluster/membership",
        &[
            "node/api/server",
            "node/cluster/keys",
            "node/cluster/state",
            "node/net/mesh",
            "node/net/network",
            "node/net/peer",
            "node/options",
            "node/sys/task",
            "proto",
            "proto/objects",
            "proto/routing",
            "proto/storage",
            "raft",
        ],
    ),
    (
        "node/cluster/recovery",
        &[
            "node/api/server",
            "node/cluster/keys",
            "node/cluster/membership",
            "node/cluster/state",
            "node/net/mesh",
            "node/options",
            "node/storage/backup",
            "node/storage/operations",
            "node/storage/volume",
            "node/sys/fs",
            "node/sys/host",
            "node/sys/task",
            "node/upgrade",
            "proto",
            "proto/objects",
            "proto/storage",
            "raft",
        ],
    ),
    (
        "node/cluster/state",
        &[
            "node/net/mesh",
            "node/options",
            "node/storage/backup",
            "node/sys/age",
            "node/sys/fs",
            "node/sys/offload",
            "proto",
            "proto/objects",
            "proto/routing",
            "raft",
        ],
    ),
    (
        "node/cluster/time",
        &[
            "node/cluster/state",
            "node/net/mesh",
            "node/net/peer",
            "node/sys/fs",
            "node/sys/offload",
            "node/sys/task",
            "proto",
            "proto/objects",
            "raft",
        ],
    ),
    (
        "node/cluster/worker-sync",
        &[
            "node/cluster/keys",
            "node/cluster/membership",
            "node/cluster/state",
            "node/health/backstop",
            "node/net/ingress",
            "node/net/peer",
            "node/sys/offload",
            "node/sys/task",
            "proto",
            "proto/objects",
            "proto/routing",
            "proto/storage",
        ],
    ),
    (
        "node/health/backstop",
        &[
            "node/agent",
            "node/cluster/state",
            "node/launcher",
            "node/sys/fs",
            "node/sys/host",
            "node/sys/task",
            "proto",
            "proto/objects",
        ],
    ),
    (
        "node/health/metrics",
        &[
            "dns",
            "node/agent",
            "node/api/server",
            "node/cluster/keys",
            "node/cluster/membership",
            "node/cluster/state",
            "node/control",
            "node/net/ingress",
            "node/net/mesh",
            "node/net/network",
            "node/net/peer",
            "node/runtime/interface",
            "node/storage/operations",
            "node/storage/volume",
            "node/sys/fs",
            "node/sys/offload",
            "node/sys/task",
            "proto",
            "proto/objects",
            "proto/routing",
            "proto/storage",
            "raft",
        ],
    ),
    (
        "node/health/self-test",
        &[
            "node/agent",
            "node/cluster/membership",
            "node/cluster/state",
            "node/net/network",
            "node/net/peer",
            "node/runtime/interface",
            "node/sys/fs",
            "node/sys/offload",
            "node/sys/process",
            "node/sys/task",
            "proto",
            "proto/objects",
            "proto/problems",
            "proto/routing",
            "proto/storage",
        ],
    ),
    (
        "node/runtime/distribution",
        &[
            "node/agent",
            "node/api/server",
            "node/cluster/membership",
            "node/cluster/state",
            "node/control",
            "node/net/peer",
            "node/runtime/interface",
            "node/storage/operations",
            "node/sys/offload",
            "proto",
            "proto/objects",
        ],
    ),
    (
        "node/api/audit-log",
        &[
            "node/api/server",
            "node/cluster/state",
            "node/sys/fs",
            "node/sys/offload",
            "node/sys/task",
            "proto",
            "proto/objects",
            "proto/policy",
        ],
    ),
    ("tests/repo", &[]),
    (
        "node/daemon",
        &[
            "dns",
            "node/agent",
            "node/api/audit-log",
            "node/api/server",
            "node/cluster/keys",
            "node/cluster/leader",
            "node/cluster/membership",
            "node/cluster/recovery",
            "node/cluster/state",
            "node/cluster/time",
            "node/cluster/worker-sync",
            "node/control",
            "node/health/backstop",
            "node/health/metrics",
            "node/health/self-test",
            "node/launcher",
            "node/net/ingress",
            "node/net/mesh",
            "node/net/network",
            "node/net/peer",
            "node/options",
            "node/runtime/distribution",
            "node/runtime/docker",
            "node/runtime/interface",
            "node/runtime/native",
            "node/storage/backup",
            "node/storage/operations",
            "node/storage/volume",
            "node/sys/age",
            "node/sys/fs",
            "node/sys/host",
            "node/sys/http",
            "node/sys/offload",
            "node/sys/process",
            "node/sys/tar",
            "node/sys/task",
            "node/upgrade",
            "proto",
            "proto/objects",
            "proto/policy",
            "proto/problems",
            "proto/routing",
            "proto/storage",
            "raft",
        ],
    ),
    ("node/api/dashboard", &["proto", "node/api/server", "node/sys/http"]),
    ("cli/compose/convert", &["proto", "proto/objects", "proto/policy", "proto/routing", "proto/storage"]),
    (
        "cli/follow",
        &[
            "proto",
            "proto/manifest",
            "proto/objects",
            "proto/policy",
            "proto/problems",
            "node/storage/backup",
            "node/sys/http",
            "node/sys/process",
            "cli/args",
            "cli/client",
            "cli/commands",
            "cli/compose/convert",
            "cli/compose/project",
        ],
    ),
    (
        "cli",
        &[
            "node/storage/backup",
            "cli/args",
            "cli/client",
            "cli/commands",
            "cli/compose/project",
            "cli/dev",
            "cli/follow",
            "cli/client-program",
            "node/cluster/leader",
            "node/cluster/membership",
            "node/cluster/recovery",
            "node/daemon",
            "node/launcher",
            "node/net/mesh",
            "node/options",
            "node/runtime/pull",
            "node/storage/operations",
            "node/storage/standby",
            "node/storage/volume",
            "node/sys/fs",
            "node/sys/host",
            "node/sys/process",
            "proto",
            "proto/objects",
            "proto/storage",
        ],
    ),
    (
        "cli/client-program",
        &[
            "cli/args",
            "cli/client",
            "cli/commands",
            "cli/compose/convert",
            "cli/compose/project",
            "cli/follow",
            "node/api/dashboard",
            "node/api/server",
            "node/control",
            "node/launcher",
            "node/net/mesh",
            "node/options",
            "node/storage/backup",
            "node/sys/fs",
            "node/sys/host",
            "node/sys/http",
            "node/sys/process",
            "proto",
            "proto/manifest",
            "proto/objects",
            "proto/policy",
            "proto/problems",
            "proto/routing",
            "proto/schema",
            "proto/storage",
        ],
    ),
    (
        "cli/args",
        &[
            "proto",
            "proto/manifest",
            "proto/objects",
            "proto/storage",
            "node/api/server",
            "node/net/mesh",
            "node/options",
            "node/sys/age",
            "node/sys/host",
        ],
    ),
    (
        "cli/client",
        &[
            "proto",
            "proto/objects",
            "proto/schema",
            "node/net/mesh",
            "node/sys/fs",
            "node/sys/host",
            "node/sys/process",
            "cli/args",
        ],
    ),
    (
        "cli/commands",
        &[
            "proto/problems",
            "proto",
            "proto/manifest",
            "proto/objects",
            "proto/policy",
            "proto/routing",
            "proto/schema",
            "proto/storage",
            "node/net/mesh",
            "node/sys/fs",
            "node/sys/tar",
            "cli/args",
            "cli/client",
            "cli/compose/convert",
            "node/sys/process",
        ],
    ),
    (
        "cli/dev",
        &[
            "proto",
            "proto/objects",
            "node/options",
            "node/sys/fs",
            "node/sys/host",
            "cli/args",
            "cli/client",
            "node/sys/process",
        ],
    ),
    (
        "cli/compose/project",
        &[
            "proto",
            "proto/manifest",
            "proto/objects",
            "proto/policy",
            "proto/problems",
            "proto/schema",
            "proto/storage",
            "node/runtime/image",
            "node/net/mesh",
            "node/sys/host",
            "cli/args",
            "cli/client",
            "cli/commands",
            "cli/compose/convert",
            "node/sys/process",
            "node/sys/tar",
        ],
    ),
    (
        "tests/bench",
        &[
            "proto",
            "proto/objects",
            "node/options",
            "node/sys/host",
            "node/control",
            "node/net/mesh",
            "node/daemon",
            "tests",
        ],
    ),
    (REPO_CRATE, &[]),
    (FEATURES_CRATE, &[]),
];

/// The crate that unifies the features of third-party crates. It uses none of its dependencies.
const FEATURES_CRATE: &str = "tests/cargo-features";

/// The crate of these checks. It must build in seconds, so it does not depend on [`FEATURES_CRATE`].
const REPO_CRATE: &str = "tests/repo";

/// Crates that perform no I/O.
const PURE_CRATES: &[&str] = &[
    "proto",
    "proto/objects",
    "proto/schema",
    "proto/manifest",
    "proto/routing",
    "proto/storage",
    "proto/policy",
    "proto/problems",
    "node/api/cel",
    "node/control",
    "node/storage/drbd",
];

/// Crates that a pure crate must not depend on, even transitively: runtimes, networking, storage
/// and system randomness.
const IMPURE_CRATES: &[&str] = &[
    "async-std",
    "bollard",
    "futures-executor",
    "getrandom",
    "hickory-server",
    "hyper",
    "mio",
    "openraft",
    "quinn",
    "rocksdb",
    "rustls",
    "signal-hook",
    "smol",
    "socket2",
    "tempfile",
    "tokio",
];

/// Strings that must not appear in a pure crate outside its tests.
const IMPURE_WORDS: &[&str] = &[
    "std::fs",
    "std::process",
    "std::thread",
    "std::env",
    "std::io::std",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "async fn",
    "async move",
    ".await",
];

/// Third-party crates that are hidden behind an interface, each with the only paths that may use it.
const CONFINED_CRATES: &[(&str, &[&str])] = &[
    ("openraft", &["raft/"]),
    ("rocksdb", &["raft/"]),
    ("quinn", &["node/net/mesh/"]),
    ("rustls", &["node/net/mesh/", "node/runtime/pull/src/tls"]),
    ("rcgen", &["node/net/mesh/"]),
    ("bollard", &["node/runtime/docker/"]),
    ("bincode", &["proto/src/codec.rs"]),
];

/// Mechanisms that have one owner in production code: the words that reveal a use, and the only paths
/// that may have them. Tests may use them anywhere, as an independent peer or to forge input.
const OWNED_MECHANISMS: &[(&[&str], &[&str])] = &[
    (
        &["client::conn", "client::legacy", "h2::client", "http1::handshake", "http2::handshake"],
        &["node/sys/http/", "node/net/ingress/src/upstream"],
    ),
    (&["tar::"], &["node/sys/tar/"]),
];

/// Maximum number of lines in a production source file. About 400 are easy to read.
const MAX_LINES: usize = 700;

/// Panicking macros, which are allowed only in tests. Clippy covers `unwrap` and `expect`.
const BANNED_CALLS: &[&str] = &["panic!(", "unimplemented!(", "todo!("];

/// Words that mark unfinished work or carry no meaning.
const BANNED_WORDS: &[&str] = &["TODO", "FIXME", "XXX", "HACK", "helper", "helpers"];

/// File names that do not describe a responsibility.
const BANNED_FILES: &[&str] = &["util.rs", "utils.rs", "helpers.rs", "common.rs", "misc.rs", "manager.rs"];

/// Strips the comment from a line, and the string literals that start on it.
fn strip_strings_and_comment(line: &str) -> String {
    let mut code = String::new();
    let mut is_in_string = false;
    // A quote in a character literal starts no string.
    let line = line.replace("'\"'", "''");
    let mut characters = line.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_in_string = !is_in_string,
            '\\' if is_in_string => drop(characters.next()),
            _ if is_in_string => {}
            '/' if characters.peek() == Some(&'/') => break,
            _ => code.push(character),
        }
    }
    code
}

#[test]
fn code_around_string_literals_is_still_checked() {
    for (line, code) in [
        (r#"warn!(target: "a::b", "c"); // d::e"#, "warn!(target: , ); "),
        (r#"get("https://a", b::C)"#, "get(, b::C)"),
        (r#"f("a\"b::c\\", d::E)"#, "f(, d::E)"),
        (r#"f('"', a::B)"#, "f('', a::B)"),
    ] {
        assert_eq!(strip_strings_and_comment(line), code);
    }
}

/// Returns whether `word` occurs in `text` as a whole word.
fn has_word(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(at, _)| {
        let part_of_a_word = |character: char| character.is_alphanumeric() || "_-".contains(character);
        let before = text[..at].chars().next_back().is_some_and(part_of_a_word);
        let after = text[at + word.len()..].chars().next().is_some_and(part_of_a_word);
        !before && !after
    })
}

fn manifest(directory: &str) -> Table {
    fs::read_to_string(root().join(directory).join("Cargo.toml")).unwrap().parse().unwrap()
}

/// Returns the dependency names in the given sections of a manifest.
fn dependencies(manifest: &Table, sections: &[&str]) -> BTreeSet<String> {
    let tables = sections.iter().filter_map(|section| manifest.get(*section)?.as_table());
    tables.flat_map(|table| table.keys().cloned()).collect()
}

fn package(directory: &str) -> String {
    manifest(directory)["package"]["name"].as_str().unwrap().to_owned()
}

/// Returns the directories of all workspace crates except [`FEATURES_CRATE`].
fn crates_with_code() -> impl Iterator<Item = &'static str> {
    let directories = ALLOWED_DEPENDENCIES.iter().map(|(directory, _)| *directory).chain(["tests"]);
    directories.filter(|directory| *directory != FEATURES_CRATE)
}

const ALL_SECTIONS: &[&str] = &["dependencies", "dev-dependencies", "build-dependencies"];

#[test]
fn crate_dependencies_follow_the_layering() {
    let known: BTreeSet<_> = ALLOWED_DEPENDENCIES.iter().map(|(directory, _)| *directory).chain(["tests"]).collect();
    let workspace = manifest("");
    let members = workspace["workspace"]["members"].as_array().unwrap();
    let members: BTreeSet<_> = members.iter().map(|member| member.as_str().unwrap()).collect();
    assert_eq!(members, known, "every workspace member needs an entry in `ALLOWED_DEPENDENCIES`");

    let mut violations = Vec::new();
    for (directory, allowed) in ALLOWED_DEPENDENCIES {
        let allowed: BTreeSet<_> =
            allowed.iter().chain([&FEATURES_CRATE]).map(|directory| package(directory)).collect();
        for name in dependencies(&manifest(directory), ALL_SECTIONS) {
            if name.starts_with("quorate") && !allowed.contains(&name) {
                violations.push(format!("{directory}/Cargo.toml: {name}"));
            }
        }
    }
    assert_no_violations("forbidden dependency between workspace crates", &violations);
}

#[test]
fn architecture_page_lists_every_crate() {
    let page = fs::read_to_string(root().join("docs/architecture.md")).unwrap();
    let missing = crates_with_code().filter(|directory| !page.contains(&format!("| `{directory}/` |")));
    assert_no_violations("docs/architecture.md omits a crate", &Vec::from_iter(missing.map(str::to_owned)));
}

#[test]
fn crates_inherit_workspace_settings() {
    let mut violations = Vec::new();
    for directory in ALLOWED_DEPENDENCIES.iter().map(|(directory, _)| *directory).chain(["tests"]) {
        let manifest = manifest(directory);
        for (section, key) in
            [("lints", "workspace"), ("package", "version"), ("package", "edition"), ("package", "license")]
        {
            let value = manifest.get(section).and_then(|section| section.get(key));
            let inherited = value.and_then(|value| value.get("workspace").unwrap_or(value).as_bool());
            // That crate has no code, and must allow its unused dependencies.
            if inherited != Some(true) && (directory, section) != (FEATURES_CRATE, "lints") {
                violations.push(format!("{directory}/Cargo.toml: {section}.{key} is not inherited"));
            }
        }
        for section in ALL_SECTIONS {
            let table = manifest.get(*section).and_then(|section| section.as_table());
            for (name, value) in table.into_iter().flatten() {
                if value.get("workspace").and_then(|workspace| workspace.as_bool()) != Some(true) {
                    violations.push(format!("{directory}/Cargo.toml: {name} does not use the workspace version"));
                }
            }
        }
    }
    assert_no_violations("a crate does not inherit the workspace settings", &violations);
}

#[test]
fn every_crate_resolves_the_same_features() {
    let mut violations = Vec::new();
    let unified = dependencies(&manifest(FEATURES_CRATE), &["dependencies"]);
    for directory in crates_with_code().filter(|directory| *directory != REPO_CRATE) {
        let manifest = manifest(directory);
        if !dependencies(&manifest, &["dev-dependencies"]).contains(&package(FEATURES_CRATE)) {
            violations.push(format!("{directory}/Cargo.toml: {FEATURES_CRATE} is not a dev-dependency"));
        }
        let tables = ALL_SECTIONS.iter().filter_map(|section| manifest.get(*section)?.as_table());
        for (name, value) in tables.flatten().filter(|(name, _)| !name.starts_with("quorate")) {
            // This crate replaces the allocator, and only one test program may link it.
            if !unified.contains(name) && name != "allocation-counter" {
                violations.push(format!("{FEATURES_CRATE}/Cargo.toml: {name} is missing"));
            }
            if value.get("features").is_some() {
                violations.push(format!("{directory}/Cargo.toml: list the features of {name} in the workspace"));
            }
        }
    }
    assert_no_violations("`cargo test -p` would compile dependencies again", &violations);
}

/// Returns the crates that the one in `directory` is built with. The lock file cannot tell, because
/// it also lists the optional dependencies that only other crates of the workspace enable.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn transitive_dependencies(directory: &str) -> BTreeSet<String> {
    let arguments = ["tree", "--offline", "--locked", "--edges", "normal", "--prefix", "none"];
    let output = Command::new(env!("CARGO")).args(arguments).current_dir(root().join(directory)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn pure_crates_have_no_io_dependencies() {
    let mut violations = Vec::new();
    for directory in PURE_CRATES {
        let used = transitive_dependencies(directory);
        assert!(used.contains("serde"), "no dependencies found for {directory}");
        let impure = IMPURE_CRATES.iter().filter(|name| used.contains(**name));
        violations.extend(impure.map(|name| format!("{directory}: {name}")));
    }
    let sources = files(".rs");
    let is_pure = |path: &str| PURE_CRATES.iter().any(|directory| path.starts_with(&format!("{directory}/")));
    for (path, number, line) in non_test_lines(&sources).filter(|(path, ..)| is_pure(path)) {
        for word in IMPURE_WORDS.iter().filter(|word| strip_comment(line).contains(**word)) {
            violations.push(format!("{path}:{number}: {word}"));
        }
    }
    assert_no_violations("a pure crate uses I/O", &violations);
}

#[test]
fn write_pipeline_is_independent_of_transport_and_runtime() {
    let sources = files(".rs");
    let lines: Vec<_> =
        non_test_lines(&sources).filter(|(path, ..)| path.starts_with("node/api/server/src/pipeline")).collect();
    assert!(!lines.is_empty(), "the pipeline was not found");
    let mut violations = Vec::new();
    for (path, number, line) in lines {
        let banned = ["hyper", "http::", "tokio", "rest::"].iter().chain(IMPURE_WORDS);
        violations.extend(
            banned.filter(|word| strip_comment(line).contains(**word)).map(|word| format!("{path}:{number}: {word}")),
        );
    }
    assert_no_violations("the write pipeline uses I/O or a transport", &violations);
}

#[test]
fn shared_runtime_code_is_independent_of_the_engine() {
    let mut sources = files(".rs");
    sources.retain(|path, _| path.starts_with("node/runtime/interface/"));
    assert!(!sources.is_empty(), "the shared runtime code was not found");
    let mut violations = Vec::new();
    for (path, text) in &sources {
        for (number, line) in text.lines().enumerate() {
            let code = strip_strings_and_comment(line);
            let used = ["bollard", "docker"].into_iter().filter(|name| has_word(&code, name));
            violations.extend(used.map(|name| format!("{path}:{}: {name}", number + 1)));
        }
    }
    assert_no_violations("code that all runtimes share uses the Docker Engine", &violations);
}

#[test]
fn confined_crates_are_used_only_in_their_module() {
    let mut violations = Vec::new();
    for (path, text) in files(".rs") {
        for (number, line) in text.lines().enumerate() {
            // A log target such as "openraft::core" is no use of the crate.
            let code = strip_strings_and_comment(line);
            let named = |name: &str| {
                has_word(&code, name) && (code.contains(&format!("{name}::")) || code.contains(&format!("use {name}")))
            };
            for (name, allowed) in CONFINED_CRATES.iter().filter(|(name, _)| named(name)) {
                if !allowed.iter().any(|prefix| path.starts_with(prefix)) && !path.starts_with("tests/") {
                    violations.push(format!("{path}:{}: {name} may be used only in {allowed:?}", number + 1));
                }
            }
        }
    }
    for (directory, _) in ALLOWED_DEPENDENCIES.iter().filter(|(directory, _)| *directory != FEATURES_CRATE) {
        for name in dependencies(&manifest(directory), ALL_SECTIONS) {
            for (_, allowed) in CONFINED_CRATES.iter().filter(|(confined, _)| *confined == name) {
                if !allowed.iter().any(|prefix| prefix.starts_with(&format!("{directory}/"))) {
                    violations.push(format!("{directory}/Cargo.toml: {name} may be used only in {allowed:?}"));
                }
            }
        }
    }
    assert_no_violations("a confined crate is used outside its allowed path", &violations);
}

#[test]
fn mechanisms_are_used_only_by_their_owner() {
    let sources = files(".rs");
    let mut violations = Vec::new();
    for (words, owners) in OWNED_MECHANISMS {
        let mut owned_uses = 0;
        for (path, number, line) in non_test_lines(&sources) {
            let code = strip_strings_and_comment(line);
            // A word that ends with `::` is the start of a longer path.
            let is_used = |word: &&&str| code.contains(**word) && has_word(&code, word.trim_end_matches("::"));
            let Some(word) = words.iter().find(is_used) else { continue };
            if owners.iter().any(|owner| path.starts_with(owner)) {
                owned_uses += 1;
            } else {
                violations.push(format!("{path}:{number}: {word} may be used only in {owners:?}"));
            }
        }
        assert!(owned_uses > 0, "{owners:?} use none of {words:?}");
    }
    assert_no_violations("a mechanism is used outside the crate that owns it", &violations);
}

#[test]
fn sources_have_header_and_respect_size_limit() {
    let mut violations = Vec::new();
    let sources = files(".rs");
    let production: BTreeSet<_> = non_test_lines(&sources).map(|(path, ..)| path).collect();
    for (path, text) in &sources {
        let header = text.lines().next().and_then(|line| line.strip_prefix("//! ")).unwrap_or_default();
        // `x/tests.rs` is the test module of `x.rs`, which is in its own file only because of its
        // length.
        if (header.len() < 10 || header == "placeholder") && !path.ends_with("/tests.rs") {
            violations.push(format!("{path}:1: no header"));
        }
        let lines = text.lines().count();
        if lines > MAX_LINES && production.contains(path.as_str()) {
            violations.push(format!("{path}: {lines} lines, more than {MAX_LINES}"));
        }
        let name = path.rsplit('/').next().unwrap_or_default();
        if BANNED_FILES.contains(&name) {
            violations.push(format!("{path}: generic file name"));
        }
    }
    assert_no_violations("a source file violates the header, size or naming rules", &violations);
}

#[test]
fn lib_rs_has_only_modules_and_exports() {
    let mut violations = Vec::new();
    for (path, text) in files("src/lib.rs") {
        let plain: String = text.lines().map(strip_comment).filter(|line| !line.trim().starts_with("#")).collect();
        for statement in plain.split(';').map(str::trim).filter(|statement| !statement.is_empty()) {
            let words = statement.trim_start_matches("pub(crate) ").trim_start_matches("pub ");
            let is_export = words.starts_with("mod ") && !words.contains('{') || words.starts_with("use ");
            if !is_export && !words.starts_with("compile_error!") {
                let start: String = statement.chars().take(60).collect();
                violations.push(format!("{path}: {start}"));
            }
        }
    }
    assert_no_violations("a lib.rs contains more than a header, modules and exports", &violations);
}

#[test]
fn no_panics_or_banned_words_outside_tests() {
    let mut violations = Vec::new();
    let sources = files(".rs");
    for (path, number, line) in non_test_lines(&sources) {
        for call in BANNED_CALLS.iter().filter(|call| strip_comment(line).contains(**call)) {
            violations.push(format!("{path}:{number}: {call}"));
        }
        for word in BANNED_WORDS.iter().filter(|word| has_word(line, word)) {
            violations.push(format!("{path}:{number}: {word}"));
        }
        // The tests build no release, so they would miss an error in code that differs from theirs.
        if ["cfg(debug_assertions)", "cfg(not(debug_assertions))"].iter().any(|gate| line.contains(gate)) {
            violations.push(format!("{path}:{number}: use `cfg!`, which compiles the code in every profile"));
        }
        // A comment must be self-contained and not cite an issue such as `#1234`.
        let comment = line.find("//").map_or("", |at| &line[at..]);
        let digits = |(at, _): (usize, &str)| comment[at + 1..].bytes().take_while(u8::is_ascii_digit).count();
        if comment.match_indices('#').any(|found| digits(found) >= 3) {
            violations.push(format!("{path}:{number}: issue reference"));
        }
    }
    assert_no_violations("forbidden construct outside tests", &violations);
}

#[test]
fn dependencies_are_justified_and_used() {
    let text = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let section = text.split("[workspace.dependencies]").nth(1).unwrap().split("\n[").next().unwrap();
    let mut used = BTreeSet::new();
    for directory in crates_with_code() {
        used.extend(dependencies(&manifest(directory), ALL_SECTIONS));
    }
    let mut violations = Vec::new();
    let mut lines = 0;
    for line in section.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        lines += 1;
        let name = line.split([' ', '=', '.']).next().unwrap_or_default();
        let reason = line.split(" # ").nth(1).unwrap_or_default();
        if reason.len() < 4 && !line.contains("path = ") {
            violations.push(format!("Cargo.toml: {name} has no comment that explains its purpose"));
        }
        if !used.contains(name) {
            violations.push(format!("Cargo.toml: {name} is not used by any crate"));
        }
    }
    assert!(lines > 10, "the workspace dependency table was not found");
    assert_no_violations("a dependency is unexplained or unused", &violations);
}

#[test]
fn referenced_paths_exist() {
    let mut violations = Vec::new();
    let mut named = 0;
    let tops: BTreeSet<_> =
        fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    let pages = files(".md").into_iter().map(|(path, text)| (path, text, false));
    let sources = files(".rs").into_iter().map(|(path, text)| (path, text, true));
    for (path, text, is_source) in pages.chain(sources) {
        for (number, line) in text.lines().enumerate() {
            let prose = if is_source { line.find("//").map_or("", |at| &line[at..]) } else { line };
            for quoted in prose.split('`').skip(1).step_by(2) {
                let whole =
                    quoted.chars().all(|character| character.is_ascii_alphanumeric() || "_-./".contains(character));
                let top = quoted.split('/').next().unwrap_or_default();
                if !whole || !quoted.contains('/') || !tops.contains(top) {
                    continue;
                }
                named += 1;
                if !root().join(quoted).exists() {
                    violations.push(format!("{path}:{}: `{quoted}`", number + 1));
                }
            }
        }
    }
    assert!(named > 10, "no paths were found in the documentation");
    assert_no_violations("a referenced path does not exist", &violations);
}
