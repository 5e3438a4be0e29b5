//! What `up` and `join` make of a data directory, whatever is missing or damaged in it. They are told to stop before they start anything.

use std::{cell::Cell, collections::BTreeMap, fs, path::Path};

use quorate_proto::join_token::{Secret, TokenId, TokenKind};

use super::*;
use crate::cluster_config::MAX_VOTERS;

/// What a directory becomes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Becomes {
    /// A new node: of a cluster that it founds, or of the one that it joins.
    New,
    /// The node that it was.
    Same,
    /// Nothing else than it was, and its owner is told why.
    Refused,
}

/// The parts of a node, each with a file that is there if it is: the columns of the table.
const PARTS: [(&str, &str); 4] = [
    ("node.json", "node.json"),
    ("cluster.key", "cluster.key"),
    ("identity.pem", "identity.pem"),
    ("store", "store/mark"),
];

/// `+` is whole, `-` missing, `x` damaged, and `.` any of these. The first row that fits counts.
const TABLE: [(&str, Becomes); 3] = [
    ("----", Becomes::New),
    // Without its store, or with a damaged one, it is fenced, and filled anew by its peers.
    ("+++.", Becomes::Same),
    ("....", Becomes::Refused),
];

pub(super) fn settings(data: &Path) -> Settings {
    Settings {
        data: data.to_owned(),
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: Vec::new(),
        peers: Vec::new(),
        name: Some("n1".to_owned()),
        engine: Engine::Simulated,
        service_range: "10.213.0.0/16".parse().unwrap(),
        pod_range: "10.214.0.0/16".parse().unwrap(),
        zone: "cluster.local".to_owned(),
        max_voters: MAX_VOTERS,
        socket: data.join("api.sock"),
    }
}

pub(super) fn stopped() -> CancellationToken {
    let stopped = CancellationToken::new();
    stopped.cancel();
    stopped
}

/// `quorate up`; whether it founded a cluster.
async fn starts(data: &Path) -> Result<bool, Refusal> {
    let founded = Cell::new(false);
    let found = |_| {
        founded.set(true);
        Ok(())
    };
    up(settings(data), found, stopped()).await.map(|()| founded.get())
}

/// A node that has run before, and a token of its cluster.
pub(super) async fn lived(data: &Path) -> String {
    assert_eq!(starts(data).await, Ok(true));
    let home = Home::open(data).unwrap();
    let record = home.record().unwrap().unwrap();
    home.remember(&Record { founding: None, has_store: true, ..record }).unwrap();
    fs::create_dir(home.store()).unwrap();
    fs::write(home.store().join("mark"), "how far it had come").unwrap();
    let pin = Identity::load(data).unwrap().pins().unwrap()[0];
    let (id, secret) = (TokenId([1; 5]), Secret([7; 16]));
    Token { kind: TokenKind::Node, pin, id, secret, addresses: Vec::new() }.reveal()
}

/// Copies a node, each part of it in the state that is told.
fn copy(from: &Path, to: &Path, states: [char; 4]) {
    fs::create_dir(to).unwrap();
    for ((_, file), state) in PARTS.into_iter().zip(states).filter(|(_, state)| *state != '-') {
        fs::create_dir_all(to.join(file).parent().unwrap()).unwrap();
        fs::copy(from.join(file), to.join(file)).unwrap();
        if state == 'x' {
            let whole = fs::read(from.join(file)).unwrap();
            fs::write(to.join(file), &whole[..whole.len() / 2]).unwrap();
        }
    }
}

/// All that a directory holds, but for the lock.
fn held(data: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    let paths = entries(data).chain(entries(&data.join("store"))).filter(|path| !path.ends_with("lock"));
    paths.map(|path| (path.clone(), fs::read(path).ok())).collect()
}

#[tokio::test]
async fn only_a_whole_node_goes_on_and_only_where_there_was_none_is_one_made() {
    let directory = tempfile::tempdir().unwrap();
    let whole = directory.path().join("whole");
    let token = lived(&whole).await;
    for number in 0..81 {
        let states = [27, 9, 3, 1].map(|place| ['+', '-', 'x'][number / place % 3]);
        let fits = |row: &str| row.chars().zip(states).all(|(wanted, state)| wanted == '.' || wanted == state);
        let becomes = TABLE.into_iter().find(|(row, _)| fits(row)).unwrap().1;
        for verb in ["up", "join"] {
            let data = directory.path().join(format!("{verb}-{number}"));
            copy(&whole, &data, states);
            let before = held(&data);
            let said = match verb {
                "up" => starts(&data).await,
                _ => join(settings(&data), &token, false, stopped()).await.map(|()| false),
            };
            let case = format!("{verb} {states:?}: {said:?}");
            assert_eq!(held(&data) == before, (becomes, verb) != (Becomes::New, "up"), "{case}");
            match (becomes, said) {
                (Becomes::New, Ok(founded)) => assert!(founded, "{case}"),
                // The token leads nowhere, but it was tried.
                (Becomes::New, Err(refusal)) => assert!(refusal.because.contains("no member's address"), "{case}"),
                (Becomes::Same, said) => assert_eq!(said, Ok(false), "{case}"),
                (Becomes::Refused, said) => {
                    let refusal = said.unwrap_err();
                    assert!(refusal.hint.is_some_and(|hint| hint.contains("--fresh")), "{case}");
                    for ((part, _), state) in PARTS.into_iter().zip(states).take(3) {
                        let told = |flaw: &str| refusal.because.contains(&format!("{part} is {flaw}"));
                        assert_eq!([told("missing"), told("damaged")], [state == '-', state == 'x'], "{case}");
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn a_store_that_is_gone_is_missed() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    lived(&data).await;
    fs::remove_dir_all(data.join("store")).unwrap();
    let daemon = Daemon::prepare(settings(&data)).unwrap();
    let record = daemon.remembered().unwrap().unwrap();
    assert!(crate::daemon::degraded::corrupt_store::lost(&daemon, &record).unwrap().ends_with("store is missing"));
}

#[tokio::test]
async fn a_cluster_whose_founding_was_cut_short_is_founded_anew() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    assert_eq!(starts(data).await, Ok(true));
    assert_eq!(starts(data).await, Ok(false), "it was founded to the end");
    for missing in [&["identity.pem"][..], &["cluster.key", "identity.pem"]] {
        for file in missing {
            fs::remove_file(data.join(file)).unwrap();
        }
        assert_eq!(starts(data).await, Ok(true), "without {missing:?}");
    }
    // From then on it may hold something.
    fs::create_dir(data.join("store")).unwrap();
    fs::remove_file(data.join("identity.pem")).unwrap();
    assert!(starts(data).await.unwrap_err().because.contains("identity.pem is missing"));
}

#[tokio::test]
async fn a_cluster_is_not_founded_if_nobody_gets_a_way_into_it() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    let taken = |_| Err(Refusal::new(Reason::Conflict, NOT_FOUNDED, "the context is another's"));
    assert_eq!(up(settings(data), taken, stopped()).await.unwrap_err().because, "the context is another's");
    assert_eq!(held(data), BTreeMap::new());
    assert_eq!(starts(data).await, Ok(true), "as if nothing had been tried");
}

#[tokio::test]
async fn a_name_that_no_node_can_have_is_refused_for_what_was_asked() {
    let directory = tempfile::tempdir().unwrap();
    let named = Settings { name: Some("My_PC".to_owned()), ..settings(directory.path()) };
    let refusal = up(named, |_| Ok(()), stopped()).await.unwrap_err();
    assert_eq!(refusal.what, NOT_FOUNDED);
    assert!(refusal.because.starts_with("`My_PC` is no node name"), "{refusal}");
}

#[tokio::test]
async fn a_node_that_has_left_keeps_no_secrets_and_makes_room_for_another_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let token = lived(&data).await;
    let home = Home::open(&data).unwrap();
    let record = home.record().unwrap().unwrap();
    home.remember(&Record { left: true, ..record }).unwrap();
    drop(home);
    let refusal = starts(&data).await.unwrap_err().to_string();
    assert!(refusal.contains("has left cluster") && refusal.contains("data/node.json first"), "{refusal}");
    assert_eq!(data_dir::parts(&data), ["node.json"]);
    let refusal = join(settings(&data), &token, false, stopped()).await.unwrap_err().to_string();
    assert!(refusal.contains("has left cluster"), "{refusal}");
    fs::remove_file(data.join("node.json")).unwrap();
    assert_eq!(starts(&data).await, Ok(true));
}

#[test]
fn a_node_that_is_given_another_name_says_how_it_would_get_it() {
    let hint = other_name(Some("web1"), "n2").unwrap();
    assert!(hint.contains("`quorate leave n2`") && hint.contains("--fresh --name web1`"), "{hint}");
    assert_eq!([other_name(Some("n2"), "n2"), other_name(None, "n2")], [None, None]);
}

#[test]
fn nobody_is_told_to_set_a_directory_aside_below_which_volumes_may_be_mounted() {
    let path = PathBuf::from("/data/node.json");
    let damaged = data_dir::HomeError::Damaged { path, because: "its checksum does not fit".to_owned() };
    for refusal in [damaged.refusal(NOT_STARTED), not_started(&damaged)] {
        let hint = refusal.hint.unwrap();
        assert!(hint.contains("join TOKEN --fresh") && !hint.contains("aside"), "{hint}");
    }
}
