//! Reads the node's `hosts` and `resolv.conf` files, from which pods inherit entries.

use std::{fs, io, path::Path};

use quorate_fs::if_exists;

use super::{blocking, etc_hosts, resolv_conf};
use crate::{RuntimeError, SandboxSpec};

/// Returns a sandbox's spec with the entries that it inherits from the node's files.
pub async fn with_node_settings(sandbox: &SandboxSpec) -> Result<SandboxSpec, RuntimeError> {
    let mut sandbox = sandbox.clone();
    if let Some(dns) = sandbox.dns.as_mut().filter(|dns| dns.inherit_from_node) {
        resolv_conf::merge_node_config(dns, &read(resolv_conf::FILE).await?, sandbox.host_network);
    }
    if let Some(dns) = sandbox.dns.as_mut().filter(|dns| dns.append_node_searches) {
        resolv_conf::add_searches(dns, &read(resolv_conf::FILE).await?);
    }
    if sandbox.host_network && !sandbox.hosts.is_empty() {
        // A runtime copies the node's hosts entries only for pods that specify none.
        let node = read(etc_hosts::FILE).await?;
        sandbox.hosts.splice(..0, etc_hosts::entries(&node));
    }
    Ok(sandbox)
}

/// Reads one of the node's name resolution files. Returns an empty string if it does not exist.
pub(crate) async fn read(file: &'static str) -> Result<String, RuntimeError> {
    blocking(move || {
        read_lossy(Path::new(file)).map_err(|error| RuntimeError::host(format!("failed to read {file}"), error))
    })
    .await
}

/// Reads a hand-edited file lossily, so that a comment in another encoding does not block pods.
pub fn read_lossy(file: &Path) -> io::Result<String> {
    let written = if_exists(fs::read(file))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&written).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::etc_hosts;

    #[test]
    fn hosts_file_with_non_utf8_comment_is_parsed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"127.0.1.1 n1 # caf\xe9\n").unwrap();
        let node = read_lossy(file.path()).unwrap();
        assert_eq!(etc_hosts::entries(&node).collect::<Vec<_>>(), [("n1".to_owned(), "127.0.1.1".to_owned())]);
    }
}
