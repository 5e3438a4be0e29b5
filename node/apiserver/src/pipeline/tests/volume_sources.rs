//! Tests for the validation of `nfs` volumes and of the medium of `emptyDir` volumes.

use serde_json::json;

use crate::testing::{TestCluster, pod};

#[test]
fn nfs_export_and_empty_dir_medium_are_validated() {
    let nfs = |server: &str, path: &str| json!({"name": "data", "nfs": {"server": server, "path": path}});
    let empty_dir = |medium: &str| json!({"name": "data", "emptyDir": {"medium": medium}});
    let cases = [
        (nfs("nas.example.com.", "/media"), None),
        (nfs("fd00::1", "/"), None),
        (nfs("-o", "/media"), Some("nfs.server")),
        (nfs("nas", "media"), Some("nfs.path")),
        (empty_dir("HugePages"), None),
        (empty_dir("HugePages-2Mi"), None),
        (empty_dir("HugePages-large"), Some("emptyDir.medium")),
        (empty_dir("memory"), Some("emptyDir.medium")),
    ];
    let mut world = TestCluster::new();
    for (index, (volume, invalid_field)) in cases.into_iter().enumerate() {
        let mut manifest = pod(&format!("web-{index}"));
        manifest["spec"]["volumes"] = json!([volume]);
        let problem = world.apply(&manifest).err().map(|error| error.because);
        let field = problem.as_deref().and_then(|problem| problem.split('`').nth(1));
        let expected = invalid_field.map(|field| format!("spec.volumes[0].{field}"));
        assert_eq!(field, expected.as_deref(), "{problem:?}");
    }
}
