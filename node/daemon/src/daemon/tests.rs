//! Tests of `up` and `join` on data directories with missing or corrupt files.
//!
//! The shutdown token is cancelled in advance, so no component starts.

use std::{cell::Cell, collections::BTreeMap, fs, path::Path};

use quorate_options::voters::MAX_VOTERS;
use quorate_proto::join_token::{Secret, TokenId, TokenKind};

use super::*;

/// The expected outcome for a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedOutcome {
    /// A new node, which bootstraps or joins a cluster.
    New,
    /// The existing node resumes.
    Same,
    /// The start fails with an explanation, and the directory is unchanged.
    Rejected,
}

/// The parts of a node, each with a file that represents it. They are the columns of [`TABLE`].
const PARTS: [(&str, &str); 4] = [
    ("node.json", "node.json"),
    ("cluster.key", "cluster.key"),
    ("identity.pem", "identity.pem"),
    ("store", "store/mark"),
];

/// `+` is intact, `-` missing, `x` corrupt, and `.` any of these. The first matching row applies.
const TABLE: [(&str, ExpectedOutcome); 3] = [
    ("----", ExpectedOutcome::New),
    // With a missing or corrupt store, the node is fenced and then replicates from its peers.
    ("+++.", ExpectedOutcome::Same),
    ("....", ExpectedOutcome::Rejected),
];

pub(super) fn settings(data: &Path) -> Settings {
    Settings {
        data: data.to_owned(),
        kubelet_dir: data.join("kubelet"),
        allow_upgrades: true,
        allowed_unsafe_sysctls: Vec::new(),
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: Vec::new(),
        tls_names: Vec::new(),
        pod_network: PodNetworkMode::default(),
        peers: Vec::new(),
        name: Some("n1".to_owned()),
        engine: Engine::Simulated,
        service_range: "10.213.0.0/16".parse().unwrap(),
        pod_range: "10.214.0.0/16".parse().unwrap(),
        ipv6: None,
        zone: "cluster.local".to_owned(),
        max_voters: MAX_VOTERS,
        socket: data.join("api.sock"),
        frontend: None,
        view_filter: None,
        ingress_arguments: Vec::new(),
        owns_process: false,
        witness: false,
        autolock: false,
        passphrase: None,
    }
}

pub(super) fn stopped() -> CancellationToken {
    let stopped = CancellationToken::new();
    stopped.cancel();
    stopped
}

/// Runs `quorate up` and returns whether it bootstrapped a cluster.
async fn try_start(data: &Path) -> Result<bool, ApiError> {
    let bootstrapped = Cell::new(false);
    let on_bootstrap = |_| {
        bootstrapped.set(true);
        Ok(())
    };
    up(settings(data), Box::new(on_bootstrap), stopped()).await.map(|()| bootstrapped.get())
}

/// Creates the data directory of a node that has run before, and returns a token for its cluster.
pub(super) async fn existing_node(data: &Path) -> String {
    assert_eq!(try_start(data).await, Ok(true));
    let data_dir = DataDir::open(data).unwrap();
    let record = data_dir.record().unwrap().unwrap();
    data_dir.save_record(&NodeRecord { founding: None, has_store: true, ..record }).unwrap();
    fs::create_dir(data_dir.store()).unwrap();
    fs::write(data_dir.store().join("mark"), "how far it had come").unwrap();
    let pin = Identity::load(data).unwrap().pins().unwrap()[0];
    let (id, secret) = (TokenId([1; 5]), Secret([7; 16]));
    Token { kind: TokenKind::Node, pin, id, secret, addresses: Vec::new() }.reveal()
}

/// Copies a node's directory, leaving each part in the given state.
fn copy(from: &Path, to: &Path, states: [char; 4]) {
    fs::create_dir(to).unwrap();
    for ((_, file), state) in PARTS.into_iter().zip(states).filter(|(_, state)| *state != '-') {
        fs::create_dir_all(to.join(file).parent().unwrap()).unwrap();
        fs::copy(from.join(file), to.join(file)).unwrap();
        if state == 'x' {
            let intact = fs::read(from.join(file)).unwrap();
            fs::write(to.join(file), &intact[..intact.len() / 2]).unwrap();
        }
    }
}

/// Returns the contents of a data directory, except for the lock file.
fn dir_contents(data: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    let paths = entries(data).chain(entries(&data.join("store"))).filter(|path| !path.ends_with("lock"));
    paths.map(|path| (path.clone(), fs::read(path).ok())).collect()
}

#[tokio::test]
async fn only_intact_node_resumes_and_only_empty_dir_is_new() {
    let directory = tempfile::tempdir().unwrap();
    let intact = directory.path().join("whole");
    let token = existing_node(&intact).await;
    for number in 0..81 {
        let states = [27, 9, 3, 1].map(|weight| ['+', '-', 'x'][number / weight % 3]);
        let fits = |row: &str| row.chars().zip(states).all(|(pattern, state)| pattern == '.' || pattern == state);
        let expected = TABLE.into_iter().find(|(row, _)| fits(row)).unwrap().1;
        for verb in ["up", "join"] {
            let data = directory.path().join(format!("{verb}-{number}"));
            copy(&intact, &data, states);
            let before = dir_contents(&data);
            let result = match verb {
                "up" => try_start(&data).await,
                _ => join(settings(&data), &token, false, stopped()).await.map(|()| false),
            };
            let case = format!("{verb} {states:?}: {result:?}");
            assert_eq!(dir_contents(&data) == before, (expected, verb) != (ExpectedOutcome::New, "up"), "{case}");
            match (expected, result) {
                (ExpectedOutcome::New, Ok(bootstrapped)) => assert!(bootstrapped, "{case}"),
                // The token has no addresses, but the join was attempted.
                (ExpectedOutcome::New, Err(error)) => assert!(error.because.contains("no member address"), "{case}"),
                (ExpectedOutcome::Same, result) => assert_eq!(result, Ok(false), "{case}"),
                (ExpectedOutcome::Rejected, result) => {
                    let error = result.unwrap_err();
                    assert!(error.hint.is_some_and(|hint| hint.contains("--fresh")), "{case}");
                    for ((part, _), state) in PARTS.into_iter().zip(states).take(3) {
                        let reports = |flaw: &str| error.because.contains(&format!("{part} is {flaw}"));
                        assert_eq!([reports("missing"), reports("corrupt")], [state == '-', state == 'x'], "{case}");
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn missing_store_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    existing_node(&data).await;
    fs::remove_dir_all(data.join("store")).unwrap();
    let daemon = Daemon::prepare(settings(&data)).unwrap();
    let record = daemon.load_record().unwrap().unwrap();
    assert!(
        crate::daemon::degraded::corrupt_store::missing_store(&daemon, &record).unwrap().ends_with("store is missing")
    );
}

#[tokio::test]
async fn interrupted_bootstrap_is_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    assert_eq!(try_start(data).await, Ok(true));
    assert_eq!(try_start(data).await, Ok(false), "the bootstrap completed");
    for missing in [&["identity.pem"][..], &["cluster.key", "identity.pem"]] {
        for file in missing {
            fs::remove_file(data.join(file)).unwrap();
        }
        assert_eq!(try_start(data).await, Ok(true), "without {missing:?}");
    }
    // Once a store exists, it may contain data.
    fs::create_dir(data.join("store")).unwrap();
    fs::remove_file(data.join("identity.pem")).unwrap();
    assert!(try_start(data).await.unwrap_err().because.contains("identity.pem is missing"));
}

#[tokio::test]
async fn bootstrap_is_undone_if_credentials_cannot_be_saved() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    let taken = |_| Err(ApiError::new(Reason::Conflict, NOT_BOOTSTRAPPED, "the context is another's"));
    assert_eq!(up(settings(data), Box::new(taken), stopped()).await.unwrap_err().because, "the context is another's");
    assert_eq!(dir_contents(data), BTreeMap::new());
    assert_eq!(try_start(data).await, Ok(true), "the failed bootstrap must leave no trace");
}

#[tokio::test]
async fn invalid_node_name_fails_the_bootstrap() {
    let directory = tempfile::tempdir().unwrap();
    let named = Settings { name: Some("My_PC".to_owned()), ..settings(directory.path()) };
    let error = up(named, Box::new(|_| Ok(())), stopped()).await.unwrap_err();
    assert_eq!(error.what, NOT_BOOTSTRAPPED);
    assert!(error.because.starts_with("invalid node name `My_PC`"), "{error}");
}

#[tokio::test]
async fn departed_node_drops_secrets_and_allows_new_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let token = existing_node(&data).await;
    let data_dir = DataDir::open(&data).unwrap();
    let record = data_dir.record().unwrap().unwrap();
    data_dir.save_record(&NodeRecord { left: true, ..record }).unwrap();
    drop(data_dir);
    let error = try_start(&data).await.unwrap_err().to_string();
    assert!(error.contains("has left cluster") && error.contains("data/node.json first"), "{error}");
    assert_eq!(data_dir::existing_files(&data), ["node.json"]);
    let error = join(settings(&data), &token, false, stopped()).await.unwrap_err().to_string();
    assert!(error.contains("has left cluster"), "{error}");
    fs::remove_file(data.join("node.json")).unwrap();
    assert_eq!(try_start(&data).await, Ok(true));
}

#[test]
fn different_name_yields_rename_hint() {
    let hint = rename_hint(Some("web1"), "n2").unwrap();
    assert!(hint.contains("`quorate leave n2`") && hint.contains("--fresh --name web1`"), "{hint}");
    assert_eq!([rename_hint(Some("n2"), "n2"), rename_hint(None, "n2")], [None, None]);
}

#[test]
fn hints_never_suggest_moving_the_data_directory() {
    let path = PathBuf::from("/data/node.json");
    let damaged = data_dir::DataDirError::Corrupt { path, because: "checksum mismatch".to_owned() };
    for error in [damaged.to_api_error(NOT_STARTED), startup_error(&damaged)] {
        let hint = error.hint.unwrap();
        assert!(hint.contains("join TOKEN --fresh") && !hint.contains("aside"), "{hint}");
    }
}
