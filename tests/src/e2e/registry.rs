//! A registry of the test process, behind a link that can drop its connections. It listens on the
//! loopback address of each host, which needs no settings with either runtime.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use parking_lot::Mutex;
use quorate_runtime::archive;
use serde_json::{Value, json};

use super::netns::Netns;

/// The name of the registry's only repository.
pub const REPOSITORY: &str = "127.0.0.1:5099/app";

const MEDIA_TYPE: &str = "application/vnd.oci.image";
const CHUNK_BYTES: usize = 64 << 10;

/// An uncompressed layer that is being built.
pub struct Layer(tar::Builder<Vec<u8>>);

impl Default for Layer {
    fn default() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }
}

impl Layer {
    /// Returns a layer with the machine's static `/bin/busybox`.
    ///
    /// # Panics
    /// If that is not installed.
    #[must_use]
    pub fn busybox() -> Self {
        let mut layer = Self::default();
        layer.add("busybox", header(tar::EntryType::Regular, 0o755), &fs::read("/bin/busybox").unwrap());
        layer
    }

    /// Adds an entry. `content` is the target of a link.
    ///
    /// # Panics
    /// If the path is not relative.
    pub fn add(&mut self, path: &str, mut header: tar::Header, content: &[u8]) {
        if matches!(header.entry_type(), tar::EntryType::Symlink | tar::EntryType::Link) {
            self.0.append_link(&mut header, path, str::from_utf8(content).unwrap()).unwrap();
        } else {
            header.set_size(content.len() as u64);
            self.0.append_data(&mut header, path, content).unwrap();
        }
    }
}

/// Returns the header of an entry that belongs to root.
#[must_use]
pub fn header(kind: tar::EntryType, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header
}

/// A registry, which runs until the process ends.
pub struct Registry {
    /// Blobs and manifests by digest, and manifests by tag.
    content: Mutex<BTreeMap<String, Arc<Vec<u8>>>>,
    /// The link drops the connection that sends a multiple of this many bytes.
    drop_interval: u64,
    sent: AtomicU64,
}

impl Registry {
    /// Starts a registry on each of the hosts. `drop_interval` is in bytes.
    ///
    /// # Panics
    /// If a host does not exist or already has one.
    #[must_use]
    pub fn start(hosts: &[&str], drop_interval: Option<u64>) -> Arc<Self> {
        let drop_interval = drop_interval.unwrap_or(u64::MAX);
        let registry = Arc::new(Self { content: Mutex::default(), drop_interval, sent: AtomicU64::new(0) });
        for host in hosts {
            let listener = Netns::host(host).enter(|| TcpListener::bind("127.0.0.1:5099").unwrap());
            let registry = Arc::clone(&registry);
            thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let registry = Arc::clone(&registry);
                    // A client may hang up at any time, so errors are expected.
                    thread::spawn(move || registry.serve(stream));
                }
            });
        }
        registry
    }

    /// Adds an image. `defaults` is the object `config` of its configuration. Returns the size of its layers.
    ///
    /// # Panics
    /// Never, because the layers are in memory.
    pub fn push(&self, tag: &str, defaults: &Value, layers: Vec<Layer>) -> u64 {
        let layers = layers.into_iter().map(|layer| self.put("layer.v1.tar", layer.0.into_inner().unwrap()));
        let layers: Vec<Value> = layers.collect();
        let diff_ids: Vec<&Value> = layers.iter().map(|layer| &layer["digest"]).collect();
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
        let config = json!({"architecture": architecture, "os": "linux", "config": defaults, "rootfs": rootfs});
        let config = self.put("config.v1+json", config.to_string().into_bytes());
        let media_type = format!("{MEDIA_TYPE}.manifest.v1+json");
        let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers});
        let manifest = manifest.to_string().into_bytes();
        self.put("manifest.v1+json", manifest.clone());
        self.content.lock().insert(tag.to_owned(), Arc::new(manifest));
        layers.iter().filter_map(|layer| layer["size"].as_u64()).sum()
    }

    /// Returns the bytes of all bodies that have been sent.
    pub fn sent_bytes(&self) -> u64 {
        self.sent.load(Ordering::SeqCst)
    }

    /// Stores a blob and returns its descriptor.
    fn put(&self, kind: &str, blob: Vec<u8>) -> Value {
        let digest = archive::id(&blob);
        let descriptor = json!({"mediaType": format!("{MEDIA_TYPE}.{kind}"), "digest": digest, "size": blob.len()});
        self.content.lock().insert(digest, Arc::new(blob));
        descriptor
    }

    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        // A runtime tries TLS first, and must get an answer that is not TLS.
        let mut first = [0];
        stream.peek(&mut first)?;
        if !first[0].is_ascii_uppercase() {
            return stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).map(|line| line.to_lowercase()).collect();
        let path = head[0].split(' ').nth(1).unwrap_or_default();
        let name = path.rsplit('/').next().unwrap_or_default();
        let Some(body) = self.content.lock().get(name).cloned() else {
            let status = if name.is_empty() { "200 OK" } else { "404 Not Found" };
            return write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{{}}");
        };
        let range = head.iter().find_map(|line| line.strip_prefix("range: bytes=")?.split('-').next()?.parse().ok());
        let offset: usize = range.unwrap_or(0);
        let status = match range {
            Some(_) => {
                format!("206 Partial Content\r\nContent-Range: bytes {offset}-{}/{}", body.len() - 1, body.len())
            }
            None => "200 OK".to_owned(),
        };
        let length = body.len() - offset;
        write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n")?;
        if path.contains("/manifests/") {
            let digest = archive::id(&body);
            write!(stream, "Content-Type: {MEDIA_TYPE}.manifest.v1+json\r\nDocker-Content-Digest: {digest}\r\n")?;
        }
        stream.write_all(b"\r\n")?;
        if head[0].starts_with("head ") {
            return Ok(());
        }
        for chunk in body[offset..].chunks(CHUNK_BYTES) {
            let before = self.sent.fetch_add(chunk.len() as u64, Ordering::SeqCst);
            // The chunk is lost on the link.
            if (before + chunk.len() as u64) / self.drop_interval > before / self.drop_interval {
                return Ok(());
            }
            stream.write_all(chunk)?;
        }
        Ok(())
    }
}

/// Pushes the image `large`, which sleeps, with four layers of `layer_bytes` each. Returns its size.
pub fn push_large_image(registry: &Registry, layer_bytes: usize) -> u64 {
    let mut layers = vec![Layer::busybox()];
    for number in 0..4 {
        let mut layer = Layer::default();
        layer.add(&format!("part{number}"), header(tar::EntryType::Regular, 0o644), &vec![1; layer_bytes]);
        layers.push(layer);
    }
    registry.push("large", &json!({"Cmd": ["/busybox", "sleep", "9999"]}), layers)
}

/// Returns a DaemonSet `large` of the image of [`push_large_image`].
#[must_use]
pub fn large_daemon_set() -> String {
    let labels = json!({"app": "large"});
    let containers = json!([{"name": "main", "image": format!("{REPOSITORY}:large")}]);
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"terminationGracePeriodSeconds": 1, "containers": containers}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "large"}, "spec": spec}).to_string()
}
