//! Tests of registration, with plugins on real sockets.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::{
    handshake::{GET_INFO, NOTIFY_STATUS, PluginInfo, RegistrationStatus},
    *,
};
use crate::grpc::{self, Reply, Service, Status};

const WAIT: Duration = Duration::from_secs(30);

/// Reports its calls, and refuses the plugin `flaky` once.
struct Recorder {
    events: mpsc::UnboundedSender<String>,
    has_refused: AtomicBool,
}

#[async_trait]
impl Handler for Recorder {
    async fn register(&self, plugin: &Plugin) -> Result<(), Refusal> {
        assert_eq!(plugin.endpoint, plugin.socket);
        assert_eq!(plugin.versions, ["1.0.0"]);
        if plugin.name == "hanging" {
            std::future::pending::<()>().await;
        }
        if plugin.name == "flaky" && !self.has_refused.swap(true, Ordering::Relaxed) {
            return Err(Refusal("not ready".to_owned()));
        }
        self.events.send(format!("register {}", plugin.name)).unwrap();
        Ok(())
    }

    async fn deregister(&self, plugin: &Plugin) {
        self.events.send(format!("deregister {}", plugin.name)).unwrap();
    }
}

struct Registrar {
    info: PluginInfo,
    events: mpsc::UnboundedSender<String>,
}

#[async_trait]
impl Service for Registrar {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        if method == GET_INFO {
            return Ok(grpc::reply(&self.info));
        }
        assert_eq!(method, NOTIFY_STATUS);
        let status: RegistrationStatus = grpc::decode(request)?;
        let outcome = if status.plugin_registered { "accepted" } else { status.error.as_str() };
        self.events.send(format!("{}: {outcome}", self.info.name)).unwrap();
        Ok(grpc::reply(&()))
    }
}

struct Registry {
    // The tasks are declared first, so that they are aborted before the rest is dropped.
    watcher: JoinSet<io::Error>,
    plugins: JoinSet<!>,
    sender: mpsc::UnboundedSender<String>,
    events: mpsc::UnboundedReceiver<String>,
    directory: tempfile::TempDir,
}

impl Registry {
    fn new() -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let directory = tempfile::tempdir().unwrap();
        Self { watcher: JoinSet::new(), plugins: JoinSet::new(), sender, events, directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn start_watcher(&mut self) {
        let recorder: Arc<dyn Handler> =
            Arc::new(Recorder { events: self.sender.clone(), has_refused: AtomicBool::new(false) });
        self.watcher.spawn(watch(self.directory.path().to_owned(), BTreeMap::from([(CSI_PLUGIN, recorder)])));
    }

    fn start_plugin(&mut self, socket: &str, plugin_type: &str, name: &str) {
        let socket = self.path(socket);
        fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let info = PluginInfo {
            plugin_type: plugin_type.to_owned(),
            name: name.to_owned(),
            endpoint: String::new(),
            supported_versions: vec!["1.0.0".to_owned()],
        };
        let registrar = Arc::new(Registrar { info, events: self.sender.clone() });
        self.plugins.spawn(grpc::serve(grpc::bind(&socket).unwrap(), registrar));
    }

    async fn expect(&mut self, expected: &[&str]) {
        for event in expected {
            assert_eq!(timeout(WAIT, self.events.recv()).await.unwrap().unwrap(), *event);
        }
    }
}

#[tokio::test]
async fn plugins_follow_their_sockets() {
    let mut registry = Registry::new();
    registry.start_plugin("a.sock", CSI_PLUGIN, "early");
    registry.start_plugin(".hidden.sock", CSI_PLUGIN, "hidden");
    registry.start_plugin("hanging.sock", CSI_PLUGIN, "hanging");
    drop(grpc::bind(&registry.path("stale.sock")).unwrap());
    fs::write(registry.path("file"), "").unwrap();
    registry.start_watcher();
    registry.expect(&["register early", "early: accepted"]).await;

    registry.start_plugin("vendor/b.sock", CSI_PLUGIN, "nested");
    registry.expect(&["register nested", "nested: accepted"]).await;

    fs::remove_file(registry.path("a.sock")).unwrap();
    registry.start_plugin("a.sock", CSI_PLUGIN, "successor");
    registry.expect(&["deregister early", "register successor", "successor: accepted"]).await;

    fs::remove_dir_all(registry.path("vendor")).unwrap();
    registry.expect(&["deregister nested"]).await;
}

#[tokio::test]
async fn refused_plugin_is_told_why_and_tried_again() {
    let mut registry = Registry::new();
    registry.start_watcher();
    registry.start_plugin("a.sock", CSI_PLUGIN, "flaky");
    registry.expect(&["flaky: not ready", "register flaky", "flaky: accepted"]).await;
    registry.start_plugin("b.sock", "DRAPlugin", "other");
    registry.expect(&["other: the node supports the plugin types CSIPlugin, not `DRAPlugin`"]).await;
}

#[tokio::test]
async fn watch_returns_if_the_directory_is_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = timeout(WAIT, watch(file.path().to_owned(), BTreeMap::new())).await.unwrap();
    assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
}
