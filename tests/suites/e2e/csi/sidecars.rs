//! Stand-ins for the test driver's provisioner, attacher and resizer, which use only the public API.
//!
//! A volume's handle is the name of its claim. `tests/src/csi_driver/node.rs` describes the storage.
//!
//! Like most storage systems, this one attaches a volume to every node that asks. Only the cluster
//! keeps a second writer away.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_tests::e2e::output::CommandOutput;
use serde_json::{Value, json};

use super::api::{ATTACHMENTS, Api, CLAIMS, VOLUMES, text};

pub(super) const DRIVER: &str = "disk.csi.test";

/// The driver's topology key.
const RACK: &str = "topology.disk.csi.test/rack";

const ATTACHER_FINALIZER: &str = "external-attacher/disk-csi-test";

pub(super) struct Sidecars {
    api: Api,
    /// The directory with a subdirectory for each volume.
    volumes: PathBuf,
    /// The loop devices of block volumes, by the name of their VolumeAttachment.
    devices: BTreeMap<String, File>,
    /// By handle, what the attacher has done, such as `attach n1` and `detach n1`.
    pub(super) history: BTreeMap<String, Vec<String>>,
}

impl Sidecars {
    pub(super) fn new(api: Api, storage: &Path) -> Self {
        let volumes = storage.join("volumes");
        fs::create_dir_all(&volumes).unwrap();
        Self { api, volumes, devices: BTreeMap::new(), history: BTreeMap::new() }
    }

    /// Takes the next step for every object. A step whose request fails is repeated in the next pass.
    pub(super) fn reconcile(&mut self) -> Result<(), String> {
        let volumes = self.api.list(VOLUMES)?;
        let attachments = self.api.list(ATTACHMENTS)?;
        for claim in self.api.list(CLAIMS)? {
            if claim["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"] != DRIVER {
                continue;
            }
            if claim["status"]["phase"] == "Bound" {
                self.resize(&claim)?;
            } else if find(&volumes, &volume_name(&claim)).is_none() && !is_terminating(&claim) {
                self.provision(&claim)?;
            }
        }
        for attachment in attachments.iter().filter(|attachment| attachment["spec"]["attacher"] == DRIVER) {
            let Some(volume) = find(&volumes, source_name(attachment)) else { continue };
            if is_terminating(attachment) {
                self.detach(attachment, volume)?;
            } else if attachment["status"]["attached"] != true {
                self.attach(attachment, volume)?;
            }
        }
        for volume in &volumes {
            let is_attached = attachments.iter().any(|attachment| source_name(attachment) == name(volume));
            if volume["status"]["phase"] == "Released" && !is_attached && !is_terminating(volume) {
                self.delete(volume)?;
            }
        }
        Ok(())
    }

    fn provision(&self, claim: &Value) -> Result<(), String> {
        let selected = claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"].as_str();
        let selected = selected.ok_or_else(|| format!("the claim has a provisioner, but no selected node: {claim}"))?;
        let node = self.api.get(&format!("/api/v1/nodes/{selected}"))?;
        let rack = node["metadata"]["labels"][RACK].as_str().ok_or("the selected node has no topology label")?;
        self.create_storage(claim);

        let secret = |name: &str| json!({"namespace": "kube-system", "name": name});
        let in_rack = json!({"matchExpressions": [{"key": RACK, "operator": "In", "values": [rack]}]});
        let spec = &claim["spec"];
        let volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": volume_name(claim), "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}},
            "spec": {
                "accessModes": spec["accessModes"],
                "capacity": spec["resources"]["requests"],
                "storageClassName": spec["storageClassName"],
                "volumeMode": spec["volumeMode"],
                "persistentVolumeReclaimPolicy": "Delete",
                "nodeAffinity": {"required": {"nodeSelectorTerms": [in_rack]}},
                "claimRef": {
                    "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                    "namespace": "default", "name": name(claim), "uid": claim["metadata"]["uid"],
                },
                "csi": {
                    "driver": DRIVER,
                    "volumeHandle": name(claim),
                    "volumeAttributes": {"pool": "fast"},
                    "nodeStageSecretRef": secret("stage"),
                    "nodePublishSecretRef": secret("publish"),
                    "nodeExpandSecretRef": secret("expand"),
                },
            },
        });
        self.api.create(VOLUMES, &volume)
    }

    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn create_storage(&self, claim: &Value) {
        let directory = self.volumes.join(name(claim));
        let mebibytes = text(&claim["spec"]["resources"]["requests"]["storage"]).strip_suffix("Mi").unwrap();
        let size = mebibytes.parse::<u64>().unwrap() << 20;
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("size"), size.to_string()).unwrap();
        if claim["spec"]["volumeMode"] == "Block" {
            File::create(directory.join("image")).unwrap().set_len(size).unwrap();
        } else if let Some(source) = claim["spec"]["dataSource"]["name"].as_str() {
            run(Command::new("cp").arg("--archive").arg(self.volumes.join(source).join("data")).arg(&directory));
        } else {
            fs::create_dir_all(directory.join("data")).unwrap();
        }
    }

    fn delete(&self, volume: &Value) -> Result<(), String> {
        let directory = self.volumes.join(handle(volume));
        if directory.exists() {
            fs::remove_dir_all(directory).unwrap();
        }
        self.api.delete(&format!("{VOLUMES}/{}", name(volume)))
    }

    /// Grows the volume, and leaves its file system to the node.
    fn resize(&self, claim: &Value) -> Result<(), String> {
        let requested = &claim["spec"]["resources"]["requests"];
        if claim["status"]["capacity"] == *requested || claim["status"]["allocatedResources"] == *requested {
            return Ok(());
        }
        self.api.patch(&format!("{VOLUMES}/{}", volume_name(claim)), &json!({"spec": {"capacity": requested}}))?;
        let status = json!({
            "allocatedResources": requested,
            "allocatedResourceStatuses": {"storage": "NodeResizePending"},
            "conditions": [{"type": "FileSystemResizePending", "status": "True"}],
        });
        self.api.patch(&format!("{CLAIMS}/{}/status", name(claim)), &json!({"status": status}))
    }

    fn attach(&mut self, attachment: &Value, volume: &Value) -> Result<(), String> {
        let path = format!("{ATTACHMENTS}/{}", name(attachment));
        self.api.patch(&path, &json!({"metadata": {"finalizers": [ATTACHER_FINALIZER]}}))?;
        let node = self.node_id(attachment)?;
        let mut metadata = json!({"node": node});
        if volume["spec"]["volumeMode"] == "Block" {
            let image = self.volumes.join(handle(volume)).join("image");
            let device = self.devices.entry(name(attachment).to_owned()).or_insert_with(|| open_loop_device(&image));
            metadata["device"] = json!(device.metadata().unwrap().rdev().to_string());
        }
        self.record(volume, format!("attach {node}"));
        let status = json!({"attached": true, "attachmentMetadata": metadata});
        self.api.patch(&format!("{path}/status"), &json!({"status": status}))
    }

    fn detach(&mut self, attachment: &Value, volume: &Value) -> Result<(), String> {
        self.devices.remove(name(attachment));
        self.record(volume, format!("detach {}", text(&attachment["spec"]["nodeName"])));
        self.api.patch(&format!("{ATTACHMENTS}/{}", name(attachment)), &json!({"metadata": {"finalizers": null}}))
    }

    /// Returns the ID that the driver has reported for an attachment's node.
    fn node_id(&self, attachment: &Value) -> Result<String, String> {
        let node = text(&attachment["spec"]["nodeName"]);
        let csi_node = self.api.get(&format!("/apis/storage.k8s.io/v1/csinodes/{node}"))?;
        let id = csi_node["spec"]["drivers"][0]["nodeID"].as_str();
        id.map(str::to_owned).ok_or_else(|| format!("the driver is not registered: {csi_node}"))
    }

    /// Adds a step to the history, unless it is a retry.
    fn record(&mut self, volume: &Value, step: String) {
        let steps = self.history.entry(handle(volume).to_owned()).or_default();
        if steps.last() != Some(&step) {
            steps.push(step);
        }
    }
}

/// Sets up a loop device that the kernel frees with its last user, so that a failed test leaks none.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn open_loop_device(image: &Path) -> File {
    let path = run(Command::new("losetup").args(["--find", "--show"]).arg(image));
    let device = File::open(path.trim()).unwrap();
    // The device is open, so this only marks it for removal.
    run(Command::new("losetup").args(["--detach", path.trim()]));
    device
}

fn run(command: &mut Command) -> String {
    CommandOutput::capture(command, b"").expect_success()
}

fn find<'a>(objects: &'a [Value], wanted: &str) -> Option<&'a Value> {
    objects.iter().find(|object| name(object) == wanted)
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn volume_name(claim: &Value) -> String {
    format!("pvc-{}", text(&claim["metadata"]["uid"]))
}

fn source_name(attachment: &Value) -> &str {
    text(&attachment["spec"]["source"]["persistentVolumeName"])
}

fn handle(volume: &Value) -> &str {
    text(&volume["spec"]["csi"]["volumeHandle"])
}
