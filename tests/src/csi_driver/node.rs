//! The test driver's Node service. Its storage system is a directory that all hosts share:
//!
//! | Path | Contents |
//! |---|---|
//! | `volumes/ID/data` | The files of a volume, which are bind-mounted |
//! | `volumes/ID/size` | Its size in bytes. It is reported, but not enforced. |
//! | `volumes/ID/inline` | Marks a volume that ends with its pod |
//! | `calls.log` | The calls on all nodes and their failures, one JSON object per line |
//!
//! A block volume is a device that the attacher has set up, and whose number is in the publish context.

use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use nix::{
    mount::{MsFlags, mount, umount},
    sys::stat::{Mode, SFlag, mknod},
};
use quorate_fs::mount_table;
use quorate_plugins::{
    csi::{
        self, NodeExpandVolumeRequest, NodeExpandVolumeResponse, NodeGetCapabilitiesResponse, NodeGetInfoResponse,
        NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeServiceCapability,
        NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, Topology, VolumeCapability,
        VolumeUsage,
        node_service_capability::{self, Rpc, rpc},
        volume_capability::AccessType,
        volume_usage::Unit,
    },
    grpc::{Code, Reply, Service, Status, decode, reply},
};
use serde_json::{Value, json};
use tokio::time::sleep;

type Outcome = Result<Reply, Box<dyn Error + Send + Sync>>;

/// The device file of a block volume, in its staging directory.
const DEVICE_FILE: &str = "device";

const INLINE_SIZE: i64 = 1 << 20;

/// Interval at which a call that hangs looks for its file.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The driver on one node.
pub(crate) struct NodeService {
    pub(crate) name: String,
    pub(crate) node: String,
    pub(crate) storage: PathBuf,
}

#[async_trait]
impl Service for NodeService {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        let outcome = match method {
            csi::NODE_GET_INFO => Ok(reply(&self.info())),
            csi::NODE_GET_CAPABILITIES => Ok(reply(&capabilities())),
            csi::NODE_STAGE_VOLUME => self.stage(&decode(request)?),
            csi::NODE_UNSTAGE_VOLUME => self.unstage(&decode(request)?),
            csi::NODE_PUBLISH_VOLUME => {
                let request: NodePublishVolumeRequest = decode(request)?;
                self.publish(&request).await
            }
            csi::NODE_UNPUBLISH_VOLUME => self.unpublish(&decode(request)?),
            csi::NODE_GET_VOLUME_STATS => self.measure(&decode(request)?),
            csi::NODE_EXPAND_VOLUME => self.expand(&decode(request)?),
            _ => return Err(Status::new(Code::Unimplemented, method)),
        };
        outcome.map_err(|error| {
            let message = match self.log(json!({"method": method, "error": error.to_string()})) {
                Ok(()) => error.to_string(),
                Err(log_error) => format!("{error}; failed to log that: {log_error}"),
            };
            Status::new(Code::Internal, message)
        })
    }
}

impl NodeService {
    fn info(&self) -> NodeGetInfoResponse {
        let segments = BTreeMap::from([(format!("topology.{}/rack", self.name), "first".to_owned())]);
        NodeGetInfoResponse {
            node_id: self.node.clone(),
            max_volumes_per_node: 16,
            accessible_topology: Some(Topology { segments }),
        }
    }

    fn stage(&self, request: &NodeStageVolumeRequest) -> Outcome {
        let NodeStageVolumeRequest { volume_id, staging_target_path, publish_context, secrets, .. } = request;
        self.log(json!({"method": "NodeStageVolume", "volume": volume_id, "secrets": secrets}))?;
        if publish_context.get("node") != Some(&self.node) {
            return Err(format!("the volume is not attached to this node: {publish_context:?}").into());
        }
        let staging = Path::new(staging_target_path);
        if is_block(request.volume_capability.as_ref()) {
            let number: u64 = publish_context.get("device").ok_or("the publish context has no device")?.parse()?;
            let device = staging.join(DEVICE_FILE);
            if !device.try_exists()? {
                mknod(&device, SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, number)?;
            }
        } else {
            bind(&self.volume(volume_id).join("data"), staging)?;
        }
        Ok(reply(&()))
    }

    fn unstage(&self, request: &NodeUnstageVolumeRequest) -> Outcome {
        self.log(json!({"method": "NodeUnstageVolume", "volume": request.volume_id}))?;
        let staging = Path::new(&request.staging_target_path);
        unbind(staging)?;
        let device = staging.join(DEVICE_FILE);
        if device.try_exists()? {
            fs::remove_file(device)?;
        }
        Ok(reply(&()))
    }

    /// The attribute `waitFor` makes the call hang until the storage has a file of that name.
    async fn publish(&self, request: &NodePublishVolumeRequest) -> Outcome {
        let NodePublishVolumeRequest { volume_id, staging_target_path, volume_context, secrets, .. } = request;
        self.log(json!({
            "method": "NodePublishVolume", "volume": volume_id, "secrets": secrets, "context": volume_context,
        }))?;
        if request.readonly {
            return Err("read-only volumes are not supported".into());
        }
        if let Some(file) = volume_context.get("waitFor") {
            while !self.storage.join(file).exists() {
                sleep(POLL_INTERVAL).await;
            }
        }
        let target = Path::new(&request.target_path);
        let is_inline = volume_context.get("csi.storage.k8s.io/ephemeral").is_some_and(|flag| flag == "true");
        let source =
            if is_inline { self.create_inline(volume_id, volume_context)? } else { PathBuf::from(staging_target_path) };
        // The node creates the parent of the target, and the driver the target itself.
        if is_block(request.volume_capability.as_ref()) {
            if !target.try_exists()? {
                File::create(target)?;
            }
            bind(&source.join(DEVICE_FILE), target)?;
            return Ok(reply(&()));
        }
        if !is_inline && !is_mounted(&source)? {
            return Err(format!("the volume is not staged at {staging_target_path}").into());
        }
        if !target.try_exists()? {
            fs::create_dir(target)?;
        }
        bind(&source, target)?;
        Ok(reply(&()))
    }

    /// Creates a volume whose file `greeting` holds the attribute of that name. Returns its data.
    fn create_inline(&self, id: &str, attributes: &BTreeMap<String, String>) -> io::Result<PathBuf> {
        let volume = self.volume(id);
        let data = volume.join("data");
        fs::create_dir_all(&data)?;
        fs::write(volume.join("inline"), "")?;
        fs::write(volume.join("size"), INLINE_SIZE.to_string())?;
        fs::write(data.join("greeting"), attributes.get("greeting").map_or("", String::as_str))?;
        Ok(data)
    }

    fn unpublish(&self, request: &NodeUnpublishVolumeRequest) -> Outcome {
        self.log(json!({"method": "NodeUnpublishVolume", "volume": request.volume_id}))?;
        let target = Path::new(&request.target_path);
        unbind(target)?;
        if target.is_dir() {
            fs::remove_dir(target)?;
        } else if target.try_exists()? {
            fs::remove_file(target)?;
        }
        let volume = self.volume(&request.volume_id);
        if volume.join("inline").try_exists()? {
            fs::remove_dir_all(volume)?;
        }
        Ok(reply(&()))
    }

    /// The usage is the length of the files in the volume's top directory.
    fn measure(&self, request: &NodeGetVolumeStatsRequest) -> Outcome {
        self.log(json!({"method": "NodeGetVolumeStats", "volume": request.volume_id}))?;
        let path = Path::new(&request.volume_path);
        if !is_mounted(path)? {
            return Err(format!("no volume is mounted at {}", path.display()).into());
        }
        let total: i64 = fs::read_to_string(self.volume(&request.volume_id).join("size"))?.parse()?;
        let mut used = 0;
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                used += i64::try_from(entry?.metadata()?.len())?;
            }
        }
        let usage = VolumeUsage { available: total - used, total, used, unit: Unit::Bytes.into() };
        Ok(reply(&NodeGetVolumeStatsResponse { usage: vec![usage], volume_condition: None }))
    }

    fn expand(&self, request: &NodeExpandVolumeRequest) -> Outcome {
        let NodeExpandVolumeRequest { volume_id, volume_path, secrets, .. } = request;
        self.log(json!({"method": "NodeExpandVolume", "volume": volume_id, "secrets": secrets}))?;
        if !is_mounted(Path::new(volume_path))? {
            return Err(format!("no volume is mounted at {volume_path}").into());
        }
        let capacity_bytes = request.capacity_range.as_ref().ok_or("the request has no size")?.required_bytes;
        fs::write(self.volume(volume_id).join("size"), capacity_bytes.to_string())?;
        Ok(reply(&NodeExpandVolumeResponse { capacity_bytes }))
    }

    fn volume(&self, id: &str) -> PathBuf {
        self.storage.join("volumes").join(id)
    }

    fn log(&self, mut entry: Value) -> io::Result<()> {
        entry["node"] = json!(self.node);
        let mut file = File::options().append(true).create(true).open(self.storage.join("calls.log"))?;
        // One write, so that the lines of several nodes do not mix.
        let line = format!("{entry}\n");
        file.write_all(line.as_bytes())
    }
}

fn capabilities() -> NodeGetCapabilitiesResponse {
    let features = [rpc::Type::StageUnstageVolume, rpc::Type::GetVolumeStats, rpc::Type::ExpandVolume];
    let capabilities = features.map(|feature| NodeServiceCapability {
        r#type: Some(node_service_capability::Type::Rpc(Rpc { r#type: feature.into() })),
    });
    NodeGetCapabilitiesResponse { capabilities: capabilities.to_vec() }
}

fn is_block(capability: Option<&VolumeCapability>) -> bool {
    capability.is_some_and(|capability| matches!(capability.access_type, Some(AccessType::Block(_))))
}

fn is_mounted(path: &Path) -> io::Result<bool> {
    Ok(mount_table::read()?.iter().any(|entry| entry.mount_point == path))
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    if !is_mounted(target)? {
        mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(())
}

/// The unmount is not lazy, so it fails if a process on the host still uses the mount.
fn unbind(target: &Path) -> io::Result<()> {
    if is_mounted(target)? {
        umount(target)?;
    }
    Ok(())
}
