//! The file that tells users without access to the socket which node this machine is.
//!
//! It stays when the daemon stops, because the machine is still that node.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use quorate_fs::if_exists;
use quorate_proto::rpc::nodes::NodeMarker;

/// Writes the marker next to the socket, or removes that of an earlier node if `marker` is `None`.
pub(super) fn update(socket: &Path, marker: Option<&NodeMarker>) -> io::Result<()> {
    let path = socket.with_file_name(NodeMarker::FILE_NAME);
    let Some(marker) = marker else {
        return if_exists(fs::remove_file(path)).map(drop);
    };
    // A reader must never see a partial file.
    let temporary = path.with_extension("new");
    fs::write(&temporary, serde_json::to_vec(marker)?)?;
    fs::set_permissions(&temporary, Permissions::from_mode(0o644))?;
    fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::ClusterId;

    use super::*;

    #[test]
    fn marker_is_readable_by_all_and_is_removed_by_a_node_without_pods() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let path = directory.path().join(NodeMarker::FILE_NAME);
        let marker = NodeMarker { cluster: ClusterId(7), name: "n1".to_owned() };
        update(&socket, Some(&marker)).unwrap();
        assert_eq!(serde_json::from_slice::<NodeMarker>(&fs::read(&path).unwrap()).unwrap(), marker);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
        update(&socket, None).unwrap();
        assert!(!path.exists());
        update(&socket, None).unwrap();
    }
}
