//! Pulls in a real process, which is this test binary, from servers on loopback.

mod addresses;
mod faults;
mod image;
mod logins;
mod mock;
mod real_registry;

use std::{
    collections::BTreeSet,
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::mpsc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_image::{platform::Platform, store::Store};
use quorate_tar::layer::Limits;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use self::{
    image::{Image, Layer, digest_of},
    mock::{Ending, Reply, Server},
};
use crate::{Cause, Failure, Login, Progress, REGISTRIES_FILE, Request, Timeouts};

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "the process of other tests' pulls"]
fn pull_process() {
    crate::serve(fs::OpenOptions::new().write(true).open("/proc/self/fd/3").unwrap()).unwrap();
}

/// A store, the settings of its pulls, and their program.
struct Node {
    directory: TempDir,
    store: Store,
    logins: Vec<Login>,
    timeouts: Timeouts,
    /// The reports of all pulls.
    progress: Mutex<Vec<Progress>>,
}

impl Node {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let store = Store::open(&directory.path().join("store"), Platform::linux("amd64"), Limits::default()).unwrap();
        let timeouts = Timeouts { retry: Duration::from_millis(1), ..Timeouts::default() };
        let node = Self { directory, store, logins: Vec::new(), timeouts, progress: Mutex::default() };
        node.set_prefix("");
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes the program. `prefix` is a command that runs the rest of its line, such as `env A=1`.
    fn set_prefix(&self, prefix: &str) {
        let binary = env::current_exe().unwrap().display().to_string();
        let unset = quorate_http::proxy_environment::VARIABLES.as_flattened().join(" ");
        // The test harness prints to the standard output, so the reports take another descriptor.
        let command = format!("exec {prefix} '{binary}' --ignored --exact tests::pull_process 3>&1 >/dev/null");
        fs::write(self.path("program"), format!("#!/bin/sh\nunset {unset}\n{command}\n")).unwrap();
        fs::set_permissions(self.path("program"), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn configure(&self, settings: &str) {
        fs::write(self.path(REGISTRIES_FILE), settings).unwrap();
    }

    fn add_login(&mut self, username: &str, password: &str) {
        self.logins.push(Login { username: username.to_owned(), password: password.to_owned() });
    }

    fn request(&self, reference: &str) -> Request {
        Request {
            reference: reference.to_owned(),
            logins: self.logins.clone(),
            store: self.store.root().to_owned(),
            architecture: "amd64".to_owned(),
            registries: self.path(REGISTRIES_FILE),
            certificates: self.path("certs.d"),
            timeouts: self.timeouts,
        }
    }

    async fn run(&self, request: &Request, cancel: &CancellationToken) -> Result<String, Failure> {
        let record = |progress| self.progress.lock().push(progress);
        tokio::time::timeout(DEADLINE, crate::run(&self.path("program"), request, cancel, &record)).await.unwrap()
    }

    async fn pull(&self, reference: &str) -> Result<String, Failure> {
        self.run(&self.request(reference), &CancellationToken::new()).await
    }

    /// Checks that a pull fails in this way, and leaves nothing behind.
    async fn fails(&self, reference: &str, cause: Cause, text: &str) {
        let before = ["images", "layers", "names"].map(|name| self.count(name));
        let failure = self.pull(reference).await.unwrap_err();
        assert!(failure.cause == cause && failure.message.contains(text), "expected {cause:?}, {text:?}: {failure:?}");
        assert!(failure.message.len() < 1000, "{failure}");
        assert_eq!(["images", "layers", "names"].map(|name| self.count(name)), before);
        assert_eq!(self.count("leases"), 0);
    }

    fn count(&self, directory: &str) -> usize {
        fs::read_dir(self.store.root().join(directory)).unwrap().count()
    }

    fn last_progress(&self) -> Progress {
        // The estimate depends on the machine's disk.
        Progress { required_space: 0, ..self.progress.lock().last().copied().unwrap_or_default() }
    }

    /// Checks that each layer of an image holds the file of [`Layer::named`].
    #[track_caller]
    fn assert_files(&self, reference: &str, files: &[&str]) {
        let directories = self.store.lower_directories(&self.store.find(reference).unwrap().unwrap()).paths();
        assert_eq!(directories.len(), files.len());
        for (directory, name) in directories.iter().rev().zip(files) {
            assert_eq!(fs::read_to_string(directory.join(name)).unwrap(), *name);
        }
    }

    /// Returns whether a running pull has unpacked a layer with this file.
    fn has_unpacked(&self, name: &str) -> bool {
        let list = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let leases = list(&self.store.root().join("leases"));
        leases.flat_map(|lease| list(&lease)).any(|staged| staged.join("fs").join(name).exists())
    }
}

async fn wait_until(mut condition: impl FnMut() -> bool) {
    let holds = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, holds).await.unwrap();
}

/// Starts a registry that stalls in the middle of the first request for the layer with this file.
fn stalling_registry(files: &[&str], stalled: &str) -> Server {
    let digest = Layer::named(stalled).digest();
    Server::registry(&Image::with_files(files), move |call, reply| {
        if call.path.ends_with(&digest) && call.repeats == 0 { reply.ending(Ending::Stalled(700)) } else { reply }
    })
}

#[tokio::test]
async fn only_missing_layers_are_fetched_and_an_unchanged_tag_needs_no_manifest() {
    let node = Node::new();
    let old = Server::registry(&Image::with_files(&["base", "old"]), |_, reply| reply);
    node.pull(&old.image_name()).await.unwrap();
    assert_eq!(node.last_progress(), Progress { bytes: 4096, layers: 2, complete: 2, required_space: 0 });

    let image = Image::with_files(&["base", "new", "new"]);
    let new = Server::registry(&image, |_, reply| reply);
    let source = node.pull(&new.image_name()).await.unwrap();
    assert_eq!(source, format!("{}/shop/web@{}", new.address, digest_of(&image.manifest)));
    assert_eq!(node.last_progress(), Progress { bytes: 2048, layers: 2, complete: 2, required_space: 0 });
    node.assert_files(&new.image_name(), &["base", "new", "new"]);

    assert_eq!(node.pull(&new.image_name()).await.unwrap(), source);
    assert_eq!(new.calls("/blobs/").len(), 2, "the config and one layer");
    assert_eq!(new.calls("/manifests/").iter().map(|call| &call.method).collect::<Vec<_>>(), ["GET", "HEAD"]);
}

#[tokio::test]
async fn concurrent_pulls_fetch_a_shared_layer_once() {
    let node = Node::new();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let base = Layer::named("base").digest();
    let held = base.clone();
    let web = Server::registry(&Image::with_files(&["base", "web"]), move |call, reply| {
        if call.path.ends_with(&held) {
            released.lock().recv().unwrap();
        }
        reply
    });
    let api = Server::registry(&Image::with_files(&["base", "api"]), |_, reply| reply);
    let (web_name, api_name) = (web.image_name(), api.image_name());

    let second = async {
        wait_until(|| !web.calls(&base).is_empty()).await;
        let release_first = async {
            wait_until(|| !api.calls("/blobs/").is_empty()).await;
            release.send(()).unwrap();
        };
        tokio::join!(node.pull(&api_name), release_first).0
    };
    let (first, second) = tokio::join!(node.pull(&web_name), second);
    first.and(second).unwrap();
    assert!(api.calls(&base).is_empty());
    node.assert_files(&web_name, &["base", "web"]);
    node.assert_files(&api_name, &["base", "api"]);
}

#[tokio::test]
async fn stalled_pull_delays_another_only_for_a_while() {
    let mut node = Node::new();
    node.timeouts.shared_layers = Duration::from_millis(200);
    let slow = stalling_registry(&["base", "slow"], "base");
    let fast = Server::registry(&Image::with_files(&["base", "fast"]), |_, reply| reply);
    let second = async {
        wait_until(|| node.last_progress().bytes > 0).await;
        node.pull(&fast.image_name()).await.unwrap();
    };
    let slow_name = slow.image_name();
    tokio::select! {
        result = node.pull(&slow_name) => panic!("the stalled pull ended: {result:?}"),
        () = second => node.assert_files(&fast.image_name(), &["base", "fast"]),
    }
}

#[tokio::test]
async fn lower_layers_are_unpacked_during_a_download_and_a_kill_leaves_no_image() {
    let node = Node::new();
    let registry = stalling_registry(&["base", "top"], "top");
    let request = node.request(&registry.image_name());
    let cancel = CancellationToken::new();
    let kill = async {
        wait_until(|| node.has_unpacked("base")).await;
        // Only the first request stalls, and it must not be that of the next pull.
        wait_until(|| !registry.calls(&Layer::named("top").digest()).is_empty()).await;
        assert_eq!(node.store.collect(BTreeSet::new).unwrap().leases, 0, "a running pull is not garbage");
        cancel.cancel();
    };
    let (result, ()) = tokio::join!(node.run(&request, &cancel), kill);
    assert_eq!(result.unwrap_err().cause, Cause::Aborted);
    assert_eq!(node.store.list().unwrap(), []);

    // The claim of the dead process does not delay the next pull.
    node.pull(&registry.image_name()).await.unwrap();
    assert_eq!(node.store.collect(BTreeSet::new).unwrap().leases, 1);
    node.assert_files(&registry.image_name(), &["base", "top"]);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
async fn process_ends_with_the_daemon() {
    use std::{
        io::Write as _,
        process::{Command, Stdio},
    };
    let node = Node::new();
    let registry = stalling_registry(&["base", "top"], "top");
    let mut command = Command::new(node.path("program"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{}", serde_json::to_string(&node.request(&registry.image_name())).unwrap()).unwrap();
    wait_until(|| node.has_unpacked("base")).await;
    drop(input);
    wait_until(|| child.try_wait().unwrap().is_some()).await;
    assert!(child.wait().unwrap().success());
    assert_eq!(node.store.list().unwrap(), []);
}

#[tokio::test]
async fn crash_of_the_process_is_reported_with_its_output() {
    let node = Node::new();
    node.set_prefix("sh -c 'read request; echo out of luck >&2; exit 3'");
    node.fails("127.0.0.1:1/web:1", Cause::Aborted, "out of luck").await;
}

#[tokio::test]
async fn mirrors_come_first_and_get_no_login() {
    let image = Image::with_files(&["base", "top"]);
    let origin = Server::registry(&image, |_, reply| reply);
    let locked = Server::start(|_| Reply::new(401, "").header("WWW-Authenticate", "Basic realm=\"mirror\""));
    let top = Layer::named("top").digest();
    let partial =
        Server::registry(
            &image,
            move |call, reply| {
                if call.path.contains(&top) { Reply::error(404, "BLOB_UNKNOWN") } else { reply }
            },
        );
    let complete = Server::registry(&image, |_, reply| reply);
    let node_with = |mirrors: &[String]| {
        let mut node = Node::new();
        node.add_login("user", "secret");
        node.configure(&format!("[{:?}]\nmirrors = {mirrors:?}", origin.address));
        node
    };

    let node = node_with(&[locked.address.clone(), format!("http://{}/cache", complete.address)]);
    let source = node.pull(&origin.image_name()).await.unwrap();
    assert_eq!(source, format!("{}/shop/web@{}", origin.address, digest_of(&image.manifest)));
    assert!(origin.calls("").is_empty());
    assert_eq!(complete.calls("/manifests/")[0].path, format!("/v2/cache/shop/web/manifests/1?ns={}", origin.address));
    assert!(!locked.calls("/manifests/").is_empty());
    assert!(locked.calls("").iter().all(|call| call.header("authorization").is_none()));

    let node = node_with(std::slice::from_ref(&partial.address));
    node.pull(&origin.image_name()).await.unwrap();
    node.assert_files(&origin.image_name(), &["base", "top"]);

    let node = Node::new();
    node.configure(&format!("[\"127.0.0.1:1\"]\nmirrors = [{:?}]", locked.address));
    let expected = format!("; mirror {}: authentication is required", locked.address);
    node.fails("127.0.0.1:1/web:1", Cause::Unreachable, &expected).await;
}

#[tokio::test]
async fn invalid_settings_fail_the_pull() {
    let node = Node::new();
    let registry = Server::registry(&Image::with_files(&["a"]), |_, reply| reply);
    node.configure("[\"a.example\"]\nmirror = 1");
    node.fails(&registry.image_name(), Cause::Other, "registries.toml:2: unknown field `mirror`").await;
    node.configure("");
    node.set_prefix("env SSL_CERT_FILE=/dev/null SSL_CERT_DIR=/nonexistent");
    node.fails(&registry.image_name(), Cause::Other, "install the package `ca-certificates`").await;
    assert!(registry.calls("").is_empty());
}
