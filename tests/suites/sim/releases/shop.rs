//! The simulated project, and the commands of its users.
//!
//! It has a database that stops first, a web service with a domain that starts first, a worker and a task. Each version has
//! images of its own, whose tag is its number.

use std::{path::Path, sync::Arc, time::Duration};

use futures_util::future::LocalBoxFuture;
use quorate_apiserver::Credential;
use quorate_args::Verb;
use quorate_client::{
    error::CliError,
    output::{Console, Escaping},
    session::Session,
};
use quorate_commands::resource::compose::LocalFiles;
use quorate_compose::{Options, RecordedFiles};
use quorate_compose_project::{
    image_update::RunningRelease,
    run_without_files,
    unattended::{self, Commit},
};
use quorate_objects::compose::{POPULATED, PROJECT_LABEL, project::Identity};
use quorate_proto::{
    kv::txn::Document,
    rpc::{
        Reference, Request,
        volume::{SecretDocument, TargetCredentials, TargetSettings, VolumeRequest},
    },
};
use quorate_runtime::simulated::Behaviour;
use quorate_tests::sim::{Sim, volumes::NAMESPACE};
use serde_json::json;

pub(super) const PROJECT: &str = "shop";
pub(super) const CLAIM: &str = "data";

/// The user who may write everything of the project except its routes.
pub(super) const GUEST: &str = "guest";

/// The time that a slow version's services need to start.
const SLOW_START: Duration = Duration::from_secs(20);

/// The time for a version's services to become ready.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(80);

/// The digit with which the digest of a crashing image starts.
pub(super) const CRASHING_DIGEST: &str = "@sha256:b";

/// How a version behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quality {
    Good,
    /// Its database starts late, and the web service waits for that.
    SlowDatabase,
    /// Its web service becomes ready after the command has given up.
    SlowWeb,
    CrashingWeb,
    CrashingDatabase,
    /// Pod Security refuses its web service.
    Forbidden,
    /// It has another domain, and the guest deploys it.
    OfGuest,
}

/// One state of the project's files.
#[derive(Debug, Clone, Copy)]
pub(super) struct Version {
    pub(super) number: usize,
    pub(super) quality: Quality,
    /// The name of the web service.
    pub(super) web: &'static str,
    /// Whether it has `on-failure: rollback-with-data`.
    pub(super) returns_on_failure: bool,
}

/// What a command has printed, and whether it has succeeded.
pub(super) struct Outcome {
    pub(super) output: String,
    pub(super) is_success: bool,
}

/// A user's command.
#[derive(Debug, Clone)]
pub(super) enum Action {
    Up(Version),
    /// A new image of the worker, with this digest.
    ImageUpdate(String),
    /// The arguments of any other command of `quorate compose`.
    Other(String),
}

/// Returns the port on which a version's web service listens.
pub(super) const fn port(number: usize) -> usize {
    8000 + number % 3
}

/// Returns the name and the version in an image's reference.
pub(super) fn parse_image(reference: &str) -> Option<(&str, usize)> {
    let (name, tag) = reference.split('@').next()?.rsplit('/').next()?.split_once(':')?;
    Some((name, tag.parse().ok()?))
}

impl Version {
    /// Makes its images behave as its quality says.
    pub(super) fn publish(self, sim: &Sim) {
        let slow = Behaviour { start: SLOW_START, ..Behaviour::default() };
        let exiting = |code| Behaviour { exits: Some((Duration::from_millis(600), code)), ..Behaviour::default() };
        let set = |name: &str, behaviour: &Behaviour| sim.set_behaviour(&format!("{name}:{}", self.number), behaviour);
        set("seed", &exiting(0));
        match self.quality {
            Quality::SlowDatabase => set("db", &slow),
            Quality::SlowWeb => set("web", &slow),
            Quality::CrashingWeb => set("web", &Behaviour { probe_failure: Some("refused".to_owned()), ..exiting(1) }),
            Quality::CrashingDatabase => set("db", &exiting(1)),
            Quality::Good | Quality::Forbidden | Quality::OfGuest => {}
        }
    }

    fn options(self) -> Options {
        let Self { number, quality, web, returns_on_failure } = self;
        let domain = if quality == Quality::OfGuest { "guest.home.arpa" } else { "shop.home.arpa" };
        let capabilities = Vec::from_iter((quality == Quality::Forbidden).then_some("SYS_ADMIN"));
        let mut file = json!({
            "services": {
                "db": {"image": format!("db:{number}"), "restart": "always", "volumes": [format!("{CLAIM}:/data")]},
                web: {
                    "image": format!("web:{number}"), "restart": "always", "depends_on": ["db"], "env_file": "web.env",
                    "cap_add": capabilities, "x-quorate": {"domain": domain, "port": port(number)},
                },
                "worker": {"image": format!("worker:{number}"), "restart": "always"},
                "seed": {"image": format!("seed:{number}"), "restart": "no", "depends_on": ["db"]},
            },
            "volumes": {CLAIM: {}},
        });
        if returns_on_failure {
            file["x-quorate"] = json!({"on-failure": "rollback-with-data"});
        }
        let mut files = RecordedFiles::default();
        files.write(Path::new("/shop/compose.yaml"), format!("{file:#}").as_bytes());
        files.write(Path::new("/shop/web.env"), format!("VERSION={number}\n").as_bytes());
        Options {
            files: vec!["/shop/compose.yaml".into()],
            working_directory: "/shop".into(),
            recorded_files: Some(Arc::new(files)),
            ..Options::default()
        }
    }
}

/// Gives the cluster a backup target, the guest's role, the level `baseline`, and the project's claim.
pub(super) async fn prepare(sim: &Sim) {
    let credentials = TargetCredentials { password: "secret".to_owned(), ..TargetCredentials::default() };
    let credentials = SecretDocument(Document(json!(credentials).to_string().into()));
    let target = Some(TargetSettings { location: "/mnt/backups".to_owned(), credentials });
    sim.request(Request::Volume(VolumeRequest::SetTarget { request: sim.request_id(), target })).await.unwrap();

    let (rbac, metadata) = ("rbac.authorization.k8s.io", json!({"name": GUEST, "namespace": NAMESPACE}));
    let rules = json!([
        {"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "watch"]},
        {"apiGroups": ["", "apps", "batch", "quorate.dev"], "resources": ["*"], "verbs": ["*"]},
        {"apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["*"]},
    ]);
    let level = json!({"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "baseline"}});
    let claim = json!({"name": CLAIM, "namespace": NAMESPACE, "labels": {PROJECT_LABEL: PROJECT}});
    for object in [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": level}),
        json!({"apiVersion": format!("{rbac}/v1"), "kind": "Role", "metadata": metadata, "rules": rules}),
        json!({
            "apiVersion": format!("{rbac}/v1"), "kind": "RoleBinding", "metadata": metadata,
            "roleRef": {"apiGroup": rbac, "kind": "Role", "name": GUEST},
            "subjects": [{"apiGroup": rbac, "kind": "User", "name": GUEST}],
        }),
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": claim,
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        }),
    ] {
        sim.apply(object).await.unwrap();
    }
    // The simulated runtime has no files with which a new claim could be populated.
    let patch = Document(json!({"metadata": {"annotations": {POPULATED: "true"}}}).to_string().into());
    let object = Reference { kind: "pvc".to_owned(), namespace: Some(NAMESPACE.to_owned()), name: CLAIM.to_owned() };
    sim.request(Request::Patch { request: sim.request_id(), object, patch, dry_run: false }).await.unwrap();
}

/// Returns a user's command through one member. Dropping it loses the client.
pub(super) fn command(sim: &Sim, member: &str, user: &str, action: Action) -> LocalBoxFuture<'static, Outcome> {
    let (username, groups) = (user.to_owned(), vec!["system:authenticated".to_owned()]);
    let credential = match user {
        GUEST => Credential::Recorded(Arc::new(Identity { username, uid: String::new(), groups, extra: [].into() })),
        _ => Credential::Local(username),
    };
    let (client, clock) = (sim.client(member, credential), sim.clock());
    Box::pin(async move {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut session = Session {
            client,
            named_namespace: Some(NAMESPACE.to_owned()),
            default_namespace: NAMESPACE.to_owned(),
            clock,
            console: Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
        };
        let result = run(&mut session, action).await;
        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let output = format!("{}{}{error}", String::from_utf8_lossy(&err), String::from_utf8_lossy(&out));
        Outcome { output, is_success: result.is_ok() }
    })
}

async fn run(session: &mut Session<'_>, action: Action) -> Result<(), CliError> {
    match action {
        Action::Up(version) => {
            let wait_timeout = if version.quality == Quality::SlowWeb { SLOW_START / 2 } else { WAIT_TIMEOUT };
            let (id, options) = (format!("{:040}", version.number), version.options());
            let mut commit = Commit { id, options, wait_timeout, directories: Default::default() };
            commit.open(session, PROJECT, &LocalFiles).await?;
            let operation = commit.ask(session, "").await?;
            watch(session, &operation).await
        }
        Action::ImageUpdate(digest) => {
            let Some(release) = RunningRelease::read(session, PROJECT).await? else { return Ok(()) };
            let name = release.images()["worker"].split('@').next().unwrap().to_owned();
            let mut updates = [("worker".to_owned(), format!("{name}{digest}"))].into();
            session.warn(&Vec::from_iter(release.hold_back(&mut updates)))?;
            if updates.is_empty() {
                return Ok(());
            }
            let operation = release.ask(session, &updates, "").await?;
            watch(session, &operation).await
        }
        Action::Other(arguments) => {
            let line = format!("quorate compose -p {PROJECT} {arguments}");
            let Verb::Compose(arguments) = quorate_args::parse(line.split_whitespace()).unwrap().verb else {
                unreachable!()
            };
            run_without_files(session, arguments).await
        }
    }
}

async fn watch(session: &mut Session<'_>, operation: &str) -> Result<(), CliError> {
    unattended::watch(session, PROJECT, operation).await?;
    CliError::if_any(unattended::report(session, PROJECT, operation).await?.unwrap_or_default().errors)
}

/// Returns the digest of a new image for the worker of any version, and makes that behave as it should.
pub(super) fn publish_worker(sim: &Sim, versions: &[Version], number: u64, crashes: bool) -> String {
    let digest = format!("{}{number:063x}", if crashes { CRASHING_DIGEST } else { "@sha256:a" });
    let behaviour = Behaviour { exits: crashes.then_some((Duration::from_millis(600), 1)), ..Behaviour::default() };
    versions.iter().for_each(|it| sim.set_behaviour(&format!("worker:{}{digest}", it.number), &behaviour));
    digest
}
