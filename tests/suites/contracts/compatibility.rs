//! Golden tests for wire and storage compatibility: what any release has stored, and what the last
//! release sends, must still decode, and must encode identically.
//!
//! `tests/golden/<release>/` has one line per value, with its name and its bytes (wire format) or
//! its text (tokens, documents). Stored values stay under the release that introduced them, and the
//! [`WIRE_FILES`] move on with each release. A mismatch means that this build would misread stored
//! data or a node of the last release. Add a variant at the end of the enum, or a new version, instead.
//!
//! `UPDATE=1` never changes a line. It adds those of new values to `tests/golden-unreleased/`.
//!
//! Invariant: every variant of every enum that is sent or stored has a line.

mod images;
mod login;
mod requests;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fmt, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quorate_manifest::manifest;
use quorate_objects::object::Object;
use quorate_proto::{
    codec::{self, cap},
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId, RequestId},
    join_token::{Secret, Token, TokenId, TokenKind},
    kv::{
        conditional_txn::{
            Comparison, ConditionalTxn, ConditionalTxnResult, Operation, OperationResult, Operator, Target,
        },
        key::Key,
        lease::{Lease, LeaseCheckpoint, LeaseId},
        query::{Page, Query, ReadConsistency, Row, Select},
        range::KeyRange,
        txn::{
            Change, Command, CommandOutcome, CommandRejection, Compare, Document, Outcome, Revision, Txn, Versioned,
            Write,
        },
        watch::{Delivery, Event, Update, WatchFrom, WatchSpec},
    },
    rpc::{
        ChangeKind, ClusterStatus, EventKind, Logs, Member, OutputFormat, Propagation, Reference, Request, Response,
        Selection, StatusUpdate, Table, TableColumn, TableRow, TokenInfo,
        cluster::NodeRole,
        handshake::{Epoch, Hello, PeerInfo},
        image::{ImageAction, ImageQuery, ImageRequest, ImageResponse, LoadedImage, TemplateImage},
        kv::{KvRequest, KvResponse},
        storage::{CsiDriverReport, ExpansionStep, SpaceReport},
        streaming::{Connect, Input, StreamKind, TerminalSize},
        write::{DeleteOptions, Patch, PatchType, Preconditions, WriteOperation, WriteRequest},
    },
};
use serde::{Serialize, de::DeserializeOwned};

/// The files whose values are only sent, and never stored.
const WIRE_FILES: [&str; 7] =
    ["answer.txt", "connect.txt", "hello.txt", "images.txt", "login.txt", "request.txt", "volumes.txt"];

/// Returns the directory of each release, oldest first.
fn release_directories() -> Vec<PathBuf> {
    let unreleased_minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    (1..unreleased_minor).map(|minor| Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/0.{minor}"))).collect()
}

#[test]
fn only_the_last_release_has_wire_files() {
    let directories = release_directories();
    for name in WIRE_FILES {
        let holders: Vec<_> = directories.iter().filter(|directory| directory.join(name).exists()).collect();
        assert_eq!(holders, [directories.last().unwrap()], "{name}");
    }
}

/// A golden file of `name value` lines, and the names compared so far.
struct Golden {
    /// The file of the unreleased lines.
    path: PathBuf,
    /// The names of the released lines.
    released: BTreeSet<String>,
    /// The released and the unreleased lines.
    lines: BTreeMap<String, String>,
    compared: BTreeSet<String>,
}

impl Golden {
    fn open(name: &str) -> Self {
        let read = |path: &Path| -> BTreeMap<String, String> {
            let text = fs::read_to_string(path).unwrap_or_default();
            text.lines()
                .filter_map(|line| line.split_once(' '))
                .map(|(name, value)| (name.into(), value.into()))
                .collect()
        };
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let path = root.join("golden-unreleased").join(name);
        let mut lines = read(&path);
        let released: BTreeMap<_, _> =
            release_directories().iter().flat_map(|directory| read(&directory.join(name))).collect();
        let names = released.keys().cloned().collect();
        lines.extend(released);
        Self { path, released: names, lines, compared: BTreeSet::new() }
    }

    /// Returns the golden value for `name`. With `UPDATE` set, a missing value is initialised to
    /// `current`.
    fn line(&mut self, name: &str, current: &str) -> String {
        assert!(self.compared.insert(name.to_owned()), "{name} is compared twice");
        if env::var_os("UPDATE").is_some() {
            self.lines.entry(name.to_owned()).or_insert_with(|| current.to_owned());
        }
        self.lines.get(name).unwrap_or_else(|| panic!("{name} has no golden line: run with UPDATE=1")).clone()
    }

    /// Checks that the values encode to their golden lines and decode from them.
    fn wire<T: Serialize + DeserializeOwned + PartialEq + fmt::Debug>(
        &mut self,
        type_name: &str,
        values: &[(&str, T)],
    ) {
        for (name, value) in values {
            let name = format!("{type_name}/{name}");
            let current = codec::encode(value, cap::APPEND).unwrap();
            let golden = self.line(&name, &hex(&current));
            assert_eq!(hex(&current), golden, "{name} no longer encodes as it was released");
            let read: T = codec::decode(&unhex(&golden), cap::APPEND).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(&read, value, "{name} no longer decodes as it was released");
        }
    }

    /// Like [`Golden::wire`], and also checks that the values cover every variant of the enum.
    fn variants<T: Serialize + DeserializeOwned + PartialEq + fmt::Debug>(
        &mut self,
        type_name: &str,
        values: &[(&str, T)],
    ) {
        self.wire(type_name, values);
        let numbers: BTreeSet<u8> =
            values.iter().map(|(_, value)| codec::encode(value, cap::APPEND).unwrap()[1]).collect();
        let next = u8::try_from(numbers.len()).unwrap();
        assert_eq!(numbers, (0..next).collect(), "{type_name} has a variant without a golden line");
        let error = codec::decode::<T>(&[codec::VERSION, next], cap::APPEND).unwrap_err();
        let unknown = error.to_string().contains("expected variant index");
        assert!(unknown, "{type_name} has a variant {next} without a golden line: {error}");
    }

    /// Checks that every line was compared, and saves new lines if `UPDATE` is set.
    fn close(self) {
        let unused: Vec<_> = self.lines.keys().filter(|name| !self.compared.contains(*name)).collect();
        assert!(unused.is_empty(), "unused golden lines: {unused:?}");
        let unreleased = self.lines.iter().filter(|(name, _)| !self.released.contains(*name));
        let text: String = unreleased.map(|(name, value)| format!("{name} {value}\n")).collect();
        if env::var_os("UPDATE").is_some() && !text.is_empty() {
            fs::create_dir_all(self.path.parent().unwrap()).unwrap();
            fs::write(&self.path, text).unwrap();
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn key(name: &str) -> Key {
    Key::new("apps", "deployments", Some("shop"), name).unwrap()
}

fn document(text: &'static str) -> Document {
    Document(Bytes::from_static(text.as_bytes()))
}

fn reference() -> Reference {
    Reference { kind: "deploy".into(), namespace: Some("shop".into()), name: "web".into() }
}

fn selection(read: ReadConsistency, format: OutputFormat) -> Selection {
    Selection {
        kind: "pods".into(),
        namespace: None,
        labels: "app=web".into(),
        fields: "spec.nodeName=n1".into(),
        format,
        read,
    }
}

const REQUEST: RequestId = RequestId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);

#[test]
fn log_entry_encoding_is_stable() {
    let mut golden = Golden::open("log.txt");
    let txn = Txn::new()
        .create(key("new"), document("{\"a\":1}"))
        .update(key("web"), Revision(300), document("{}"))
        .remove(key("old"), Revision(70_000))
        .put(key("any"), document("{}"))
        .delete(key("none"));
    let (lease, revision, granted) = (lease(), Revision(300), Some(70_000));
    let checkpoint = LeaseCheckpoint { lease, seen: 70_000, remaining_millis: Some(300) };
    golden.variants(
        "command",
        &[
            ("apply", Command::Apply { request: REQUEST, txn }),
            ("branch", Command::Conditional { request: REQUEST, branch: branch() }),
            ("compact", Command::Compact { request: REQUEST, revision }),
            ("grant", Command::Grant { request: REQUEST, lease, ttl_seconds: 300 }),
            ("revoke", Command::Revoke { request: REQUEST, lease, granted }),
            ("checkpoint", Command::Checkpoint { request: REQUEST, term: 3, leases: vec![checkpoint] }),
        ],
    );
    golden.variants("write", &[("put", Write::Put(key("web"), document("{}"))), ("delete", Write::Delete(key("web")))]);
    golden.variants("outcome", &[("applied", Outcome::Applied(Revision(1))), ("stale", Outcome::Stale(key("web")))]);
    golden.wire(
        "compare",
        &[
            ("absent", Compare { key: key("web"), seen: None }),
            ("seen", Compare { key: key("web"), seen: Some(Revision(u64::MAX)) }),
        ],
    );
    let versioned = Versioned { document: document("{}"), created: Revision(2), modified: Revision(300) };
    golden.wire(
        "change",
        &[
            ("written", Change { revision: Revision(300), key: key("web"), now: Some(versioned) }),
            ("deleted", Change { revision: Revision(301), key: key("web"), now: None }),
        ],
    );
    golden.close();
}

fn lease() -> LeaseId {
    LeaseId::new(0x0123_4567_89ab_cdef).unwrap()
}

fn row(document: Option<Document>) -> Row {
    Row { key: key("web"), created: Revision(2), modified: Revision(300), version: 7, lease: Some(lease()), document }
}

/// Builds a transaction that uses every target, operator and operation.
fn branch() -> ConditionalTxn {
    let inner = ConditionalTxn::new().when_all(
        KeyRange::prefix("/apps/").unwrap(),
        Operator::Greater,
        Target::Value(document("{}")),
    );
    ConditionalTxn::new()
        .when(&key("web"), Operator::Equal, Target::Modified(Revision(300)))
        .when(&key("web"), Operator::Less, Target::Lease(None))
        .when(&key("new"), Operator::NotEqual, Target::Version(7))
        .when(&key("old"), Operator::Equal, Target::Created(Revision(2)))
        .then(Operation::Put { key: key("web"), document: document("{}"), lease: Some(lease()), previous: true })
        .then(Operation::Query(Query::new(KeyRange::all()).at(Revision(1)).limit(10).select(Select::Keys)))
        .otherwise(Operation::delete(KeyRange::key(&key("old"))))
        .otherwise(Operation::Nested(inner))
}

#[test]
fn conditional_txn_encoding_is_stable() {
    let mut golden = Golden::open("branch.txt");
    let document = document("{}");
    golden.variants(
        "operator",
        &[
            ("equal", Operator::Equal),
            ("not-equal", Operator::NotEqual),
            ("less", Operator::Less),
            ("greater", Operator::Greater),
        ],
    );
    golden.variants(
        "target",
        &[
            ("value", Target::Value(document.clone())),
            ("version", Target::Version(7)),
            ("created", Target::Created(Revision(2))),
            ("modified", Target::Modified(Revision(300))),
            ("lease", Target::Lease(Some(lease()))),
        ],
    );
    let range = KeyRange::between("/a", "/b").unwrap();
    golden.wire(
        "comparison",
        &[("version", Comparison { range: range.clone(), operator: Operator::Less, target: Target::Version(7) })],
    );
    golden.variants(
        "operation",
        &[
            ("put", Operation::Put { key: key("web"), document, lease: Some(lease()), previous: true }),
            ("delete", Operation::Delete { range: range.clone(), previous: true }),
            ("query", Operation::Query(Query::new(range))),
            ("branch", Operation::Nested(branch())),
        ],
    );
    golden.variants(
        "operation-result",
        &[
            ("put", OperationResult::Put(Some(row(None)))),
            ("deleted", OperationResult::Deleted { count: 1, previous: vec![row(None)] }),
            ("found", OperationResult::Found(page())),
            ("branch", OperationResult::Nested { succeeded: false, results: vec![OperationResult::Put(None)] }),
        ],
    );
    let branched = |results| ConditionalTxnResult { revision: Revision(300), succeeded: true, results };
    golden
        .wire("branched", &[("whole", branched(Some(vec![OperationResult::Put(None)]))), ("not-kept", branched(None))]);
    golden.variants(
        "command-outcome",
        &[
            ("applied", CommandOutcome::Applied(Revision(1))),
            ("stale", CommandOutcome::Stale(key("web"))),
            ("branched", CommandOutcome::Conditional(branched(None))),
            ("compacted", CommandOutcome::Compacted(Revision(300))),
            ("granted", CommandOutcome::Granted),
            ("revoked", CommandOutcome::Revoked(Revision(300))),
            ("refused", CommandOutcome::Rejected(CommandRejection::TooManyDeleted)),
        ],
    );
    golden.variants(
        "command-refusal",
        &[
            ("compacted", CommandRejection::Compacted { oldest: Revision(300) }),
            ("future-revision", CommandRejection::FutureRevision { requested: Revision(300), current: Revision(7) }),
            ("no-such-lease", CommandRejection::NoSuchLease(lease())),
            ("lease-exists", CommandRejection::LeaseExists(lease())),
            ("lease-full", CommandRejection::LeaseFull(lease())),
            ("too-many-deleted", CommandRejection::TooManyDeleted),
        ],
    );
    golden.close();
}

fn page() -> Page {
    Page { revision: Revision(300), rows: vec![row(Some(document("{}")))], more: true, count: 1 }
}

#[test]
fn query_and_watch_encoding_is_stable() {
    let mut golden = Golden::open("query.txt");
    golden.wire(
        "range",
        &[
            ("all", KeyRange::all()),
            ("key", KeyRange::key(&key("web"))),
            ("prefix", KeyRange::prefix("/apps/").unwrap()),
        ],
    );
    golden.variants("select", &[("rows", Select::Rows), ("keys", Select::Keys), ("count", Select::Count)]);
    golden.wire("query", &[("old", Query::new(KeyRange::all()).at(Revision(300)).limit(10).select(Select::Count))]);
    golden.wire("page", &[("more", page())]);
    golden.variants("watch-from", &[("now", WatchFrom::Now), ("after", WatchFrom::After(Revision(300)))]);
    let spec = WatchSpec {
        no_deletes: true,
        previous: true,
        progress_millis: Some(1000),
        ..WatchSpec::new(KeyRange::all(), WatchFrom::Now)
    };
    golden.wire("watch", &[("filtered", spec)]);
    let put = Event { key: key("web"), now: Some(row(Some(document("{}")))), before: None };
    let delete = Event { key: key("web"), now: None, before: Some(row(None)) };
    let update = Update { revision: Revision(300), events: vec![put, delete] };
    golden
        .variants("delivery", &[("update", Delivery::Update(update)), ("progress", Delivery::Progress(Revision(300)))]);
    let shown = Lease { id: lease(), ttl_seconds: 300, remaining_millis: 70_000, keys: vec![key("web")] };
    golden.wire("lease", &[("granted", shown)]);
    golden.close();
}

#[test]
fn request_encoding_is_stable() {
    let mut golden = Golden::open("request.txt");
    golden.variants(
        "read",
        &[
            ("linearizable", ReadConsistency::Linearizable),
            ("stale", ReadConsistency::Stale),
            ("at-least", ReadConsistency::AtLeast(Revision(42))),
        ],
    );
    golden.variants(
        "shape",
        &[("objects", OutputFormat::Objects), ("table", OutputFormat::Table), ("both", OutputFormat::Both)],
    );
    golden.variants("fact", &status_updates());
    golden.variants(
        "expansion-step",
        &[
            ("started", ExpansionStep::Started),
            ("finished", ExpansionStep::Finished),
            ("failed", ExpansionStep::Failed { message: "m".into(), is_final: true }),
        ],
    );
    golden.variants("store-request", &store_requests());
    golden.variants("image-request", &image_requests());
    golden.variants(
        "patch-type",
        &[
            ("merge", PatchType::Merge),
            ("strategic", PatchType::Strategic),
            ("json", PatchType::Json),
            ("apply", PatchType::Apply { force: true }),
        ],
    );
    golden.variants("write-operation", &requests::write_operations());
    golden.variants("cluster-request", &requests::cluster_requests());
    golden.variants("upgrade-request", &requests::upgrade_requests());
    golden.variants(
        "node-role",
        &[NodeRole::Member, NodeRole::Worker, NodeRole::Witness].map(|role| (role.name(), role)),
    );
    golden.variants("request", &requests::requests());
    golden.close();
}

fn status_updates() -> [(&'static str, StatusUpdate); 12] {
    let (namespace, name, uid) = ("shop".to_owned(), "web-1".to_owned(), "u-1".to_owned());
    let status = document("{\"phase\":\"Running\"}");
    let source = Some("docker.io/library/web@sha256:1b".to_owned());
    let image = TemplateImage { name: "web:1".into(), id: "sha256:0a".into(), source };
    [
        (
            "pod",
            StatusUpdate::Pod {
                namespace: namespace.clone(),
                name: name.clone(),
                uid: uid.clone(),
                status: status.clone(),
            },
        ),
        ("gone", StatusUpdate::PodTerminated { namespace: namespace.clone(), name: name.clone(), uid: uid.clone() }),
        ("node", StatusUpdate::Node { status }),
        ("event", StatusUpdate::Event { event: document("{\"reason\":\"Started\"}") }),
        ("removed", StatusUpdate::VolumeRemoved { volume: "pvc-1".to_owned(), uid: "u-1".to_owned() }),
        ("image", StatusUpdate::Image { namespace, name, uid, container: "app".into(), image: image.clone() }),
        (
            "image-replaced",
            StatusUpdate::ImageReplaced {
                namespace: "shop".into(),
                name: "web-1".into(),
                uid: "u-1".into(),
                container: "app".into(),
                image: Box::new(TemplateImage { id: "sha256:2c".into(), ..image.clone() }),
                gone: Box::new(image),
            },
        ),
        (
            "csi-drivers",
            StatusUpdate::CsiDrivers {
                drivers: vec![CsiDriverReport {
                    name: "d".into(),
                    node_id: "n".into(),
                    topology: BTreeMap::from([("k".into(), "v".into())]),
                    max_volumes: Some(8),
                }],
            },
        ),
        (
            "claim-expansion",
            StatusUpdate::ClaimExpansion {
                namespace: "shop".into(),
                claim: "c".into(),
                uid: "u-1".into(),
                capacity: 9,
                step: ExpansionStep::Finished,
            },
        ),
        ("dra-driver-removed", StatusUpdate::DraDriverRemoved { driver: "d".into() }),
        ("volume-space-free", StatusUpdate::VolumeSpace(SpaceReport::Free { bytes: 9 })),
        (
            "volume-space-used",
            StatusUpdate::VolumeSpace(SpaceReport::Used { volume: "v".into(), uid: "u-1".into(), bytes: Some(9) }),
        ),
    ]
}

fn logs() -> Logs {
    Logs {
        namespace: "shop".into(),
        pod: "web-1".into(),
        container: Some("web".into()),
        follow: true,
        previous: false,
        tail: Some(10),
        since_seconds: None,
        timestamps: true,
        forwarded: false,
    }
}

fn image_requests() -> [(&'static str, ImageRequest); 7] {
    let (request, upload, id) = (REQUEST, RequestId(7), "sha256:0a".to_owned());
    [
        ("upload", ImageRequest::Upload { upload, offset: 300, part: Bytes::from_static(b"part") }),
        ("load", ImageRequest::Load { request, upload, size: 300 }),
        ("fetch", ImageRequest::Fetch { node: "n2".into(), id }),
        ("list", ImageRequest::List),
        ("remove", ImageRequest::Remove { request, name: "web:1".into() }),
        ("resolve", ImageRequest::Resolve(ImageQuery { namespace: "shop".into(), name: "web:1".into(), pull: true })),
        ("in-namespace", ImageRequest::InNamespace { namespace: "shop".into(), action: ImageAction::List }),
    ]
}

fn image_responses() -> [(&'static str, ImageResponse); 6] {
    let name = "docker.io/library/web:1".to_owned();
    let images = vec![LoadedImage { name, id: "sha256:0a".into(), nodes: vec!["n1".into()] }];
    [
        ("received", ImageResponse::Received(300)),
        ("working", ImageResponse::Working(300)),
        ("loaded", ImageResponse::Loaded(images.clone())),
        ("images", ImageResponse::Images(images)),
        ("done", ImageResponse::Done),
        ("resolved", ImageResponse::Resolved(document("{}"))),
    ]
}

#[test]
fn pod_stream_encoding_is_stable() {
    let mut golden = Golden::open("connect.txt");
    let exec = StreamKind::Exec { command: vec!["cat".into(), "-n".into()], stdin: true, tty: false };
    let options = Box::new(quorate_proto::rpc::streaming::ExecOptions {
        user: Some("app".into()),
        working_directory: Some("/srv".into()),
        environment: vec!["A=1".into()],
        is_detached: true,
    });
    golden.variants(
        "purpose",
        &[
            ("exec", exec),
            ("attach", StreamKind::Attach { stdin: true }),
            ("read", StreamKind::Read { path: "/etc/hosts".into() }),
            ("write", StreamKind::Write { path: "/tmp".into() }),
            ("port", StreamKind::Port(8080)),
            ("exec-with", StreamKind::ExecWith { command: vec!["id".into()], stdin: true, tty: false, options }),
            ("attach-and-start", StreamKind::AttachAndStart { stdin: true }),
        ],
    );
    golden.variants(
        "input",
        &[
            ("data", Input::Data(Bytes::from_static(b"hello\n"))),
            ("end", Input::End),
            ("resize", Input::Resize(TerminalSize { columns: 300, rows: 24 })),
        ],
    );
    golden.close();
}

fn store_requests() -> [(&'static str, KvRequest); 6] {
    let range = KeyRange::prefix("/kv/bench/_/").unwrap();
    let grant = Command::Grant { request: REQUEST, lease: lease(), ttl_seconds: 300 };
    [
        ("query", KvRequest::Query { read: ReadConsistency::Stale, query: Query::new(range.clone()) }),
        ("execute", KvRequest::Execute(grant)),
        ("watch", KvRequest::Watch(WatchSpec::new(range, WatchFrom::After(Revision(42))))),
        ("keep-alive", KvRequest::KeepAlive(lease())),
        ("time-to-live", KvRequest::TimeToLive(lease())),
        ("leases", KvRequest::Leases),
    ]
}

fn store_responses() -> [(&'static str, KvResponse); 10] {
    let oldest = Revision(300);
    let shown = Lease { id: lease(), ttl_seconds: 300, remaining_millis: 70_000, keys: vec![key("web")] };
    [
        ("page", KvResponse::Page(page())),
        ("outcome", KvResponse::Outcome(CommandOutcome::Applied(Revision(42)))),
        ("watching", KvResponse::WatchCreated(Revision(42))),
        ("watched", KvResponse::WatchChunk { bytes: Bytes::from_static(b"delivery"), more: true }),
        ("compacted", KvResponse::Compacted { oldest }),
        ("future-revision", KvResponse::FutureRevision { requested: Revision(300), current: Revision(42) }),
        ("cancelled", KvResponse::Cancelled { after: Revision(42), because: "the store has stopped".into() }),
        ("kept", KvResponse::Renewed(Some(300))),
        ("lease", KvResponse::Lease { lease: Some(shown), more: true }),
        ("leases", KvResponse::Leases { leases: vec![lease()], more: true }),
    ]
}

#[test]
fn response_encoding_is_stable() {
    let mut golden = Golden::open("answer.txt");
    golden.variants(
        "reason",
        &[
            ("bad-request", Reason::BadRequest),
            ("invalid", Reason::Invalid),
            ("not-found", Reason::NotFound),
            ("already-exists", Reason::AlreadyExists),
            ("conflict", Reason::Conflict),
            ("forbidden", Reason::Forbidden),
            ("unauthorized", Reason::Unauthorized),
            ("too-large", Reason::TooLarge),
            ("too-many-requests", Reason::TooManyRequests),
            ("expired", Reason::Expired),
            ("unavailable", Reason::Unavailable),
            ("timeout", Reason::Timeout),
            ("internal", Reason::Internal),
            ("storage-full", Reason::StorageFull),
        ],
    );
    golden.variants(
        "event-kind",
        &[("added", EventKind::Added), ("modified", EventKind::Modified), ("deleted", EventKind::Deleted)],
    );
    golden.variants(
        "change-kind",
        &[
            ("created", ChangeKind::Created),
            ("configured", ChangeKind::Configured),
            ("unchanged", ChangeKind::Unchanged),
            ("deleted", ChangeKind::Deleted),
        ],
    );
    golden.variants("store-answer", &store_responses());
    golden.variants("image-answer", &image_responses());
    golden.variants("answer", &responses());
    golden.close();
}

fn responses() -> Vec<(&'static str, Response)> {
    let error =
        ApiError::new(Reason::Invalid, "deployment.apps/web was not applied", "`spec` is missing").hint("add it");
    let table = Table {
        columns: vec![TableColumn { name: "NAME".into(), wide: false }, TableColumn { name: "IP".into(), wide: true }],
        rows: vec![TableRow {
            namespace: "shop".into(),
            name: "web".into(),
            cells: vec!["web".into(), "10.214.3.7".into()],
        }],
    };
    let status = ClusterStatus {
        cluster: ClusterId(1),
        node: NodeId(2),
        node_name: "n1".into(),
        leader: Some(NodeId(3)),
        revision: Revision(42),
        simulated: false,
        members: vec![Member { id: NodeId(2), name: Some("n1".into()), voter: true }],
    };
    let token = TokenInfo { id: "aebagbaf".into(), uses_left: 1, expires: "2027-01-15T08:00:00Z".into() };
    vec![
        ("refused", Response::Error(error)),
        ("done", Response::Done),
        ("objects", Response::Objects { revision: Revision(42), objects: vec![document("{}")] }),
        ("table", Response::Table(table)),
        ("event", Response::Event { kind: EventKind::Modified, object: document("{}") }),
        (
            "changed",
            Response::Changed {
                change: ChangeKind::Created,
                object: document("{}"),
                warnings: vec!["`immutable: true` is stored but not honoured: it can still be changed".into()],
            },
        ),
        ("data", Response::Data(Bytes::from_static(b"hello\n"))),
        ("end", Response::End),
        ("status", Response::Status(status)),
        ("token", Response::Token("QRT1.n".into())),
        ("tokens", Response::Tokens(vec![token])),
        ("bookmark", Response::Bookmark(Revision(42))),
        ("endpoints", Response::Endpoints(vec!["10.99.0.1:7443".into()])),
        ("overview", Response::Overview(document("{}"))),
        ("store", Response::Store(KvResponse::Renewed(None))),
        ("stderr", Response::Stderr(Bytes::from_static(b"oh\n"))),
        ("exited", Response::Exited(-300)),
        ("usage", Response::Usage(document("{}"))),
        ("reasons", Response::Reasons(vec!["it is suspended".into()])),
        ("image", Response::Image(ImageResponse::Done)),
        (
            "certified",
            Response::Certified { leaf: Bytes::from_static(b"leaf"), authority: Bytes::from_static(b"authority") },
        ),
        ("continue", Response::Continue { last: key("web"), remaining: Some(300) }),
        ("upgrade", Response::Upgrade(document("{}"))),
        ("uploaded", Response::Uploaded(300)),
        ("problems", Response::Problems(document("{}"))),
        ("volume", Response::Volume(document("{}"))),
    ]
}

#[test]
fn handshake_encoding_is_stable() {
    let mut golden = Golden::open("hello.txt");
    let address = |text: &str| text.parse::<SocketAddr>().unwrap();
    let introduction = PeerInfo {
        cluster: ClusterId(1),
        node: NodeId(u128::MAX),
        incarnation: 7,
        dial: 300,
        build: "0.1.0".into(),
        addresses: vec![address("10.0.0.1:7443"), address("[fd00::1]:7443")],
        seen: address("192.0.2.1:40000"),
        wall: 1_800_000_000,
    };
    let epoch = Epoch::default().successor(NodeId(0x0a));
    let later = Hello::V2 { epoch, introduction: introduction.clone() };
    golden.variants("hello", &[("v1", Hello::V1(introduction)), ("v2", later)]);
    golden.close();
}

#[test]
fn frame_is_length_version_and_body() {
    let frame = codec::frame(&Request::Status, cap::CONTROL).unwrap();
    assert_eq!(hex(&frame), "00000002010a");
    let length = codec::length([0, 0, 0, 2], cap::CONTROL).unwrap();
    assert_eq!(codec::decode::<Request>(&frame[codec::HEADER..][..length], cap::CONTROL).unwrap(), Request::Status);
}

#[test]
fn token_format_is_stable() {
    let mut golden = Golden::open("token.txt");
    let token = |kind, addresses: &[&str]| Token {
        kind,
        pin: std::array::from_fn(|index| u8::try_from(index).unwrap()),
        id: TokenId([1, 2, 3, 4, 5]),
        secret: Secret(*b"golden, not used"),
        addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
    };
    for (name, token) in [
        ("node", token(TokenKind::Node, &["10.0.0.1:7443", "[fd00::1]:7443", "n1.example.org:7443"])),
        ("user", token(TokenKind::User, &[])),
    ] {
        let text = golden.line(name, &token.reveal());
        assert_eq!(token.reveal(), text, "a {name} token no longer encodes as it was released");
        assert_eq!(text.parse::<Token>().unwrap(), token, "a {name} token no longer decodes as it was released");
    }
    golden.close();
}

#[test]
fn stored_documents_round_trip_unchanged() {
    let mut golden = Golden::open("documents.txt");
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/objects.yaml")).unwrap();
    for found in manifest::read(&text, "tests/golden/objects.yaml").unwrap() {
        let name = format!("{}/{}", found.object.kind(), found.object.name());
        let current = found.object.to_document();
        let stored = golden.line(&name, std::str::from_utf8(&current.0).unwrap());
        let read = Object::from_document(&Document(stored.clone().into())).unwrap();
        assert_eq!(read, found.object, "{name} no longer decodes as it was released");
        assert_eq!(read.to_document().0, stored, "{name} no longer encodes as it was released");
    }
    golden.close();
}
