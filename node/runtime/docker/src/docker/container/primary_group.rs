//! `supplementalGroupsPolicy: Strict`.
//!
//! The engine adds the groups from an image's `/etc/group` unless it is given a primary group. For a user
//! without one, the agent therefore looks up the group that the engine would have chosen.

use std::io::Read as _;

use bollard::models::ContainerCreateBody;
use futures_util::StreamExt as _;
use quorate_runtime::{Runtime as _, RuntimeError};
use quorate_tar::{Dialect, Kind, Reader};

use crate::docker::{Docker, QUERY_TIMEOUT, timeout};

const PASSWD: &str = "/etc/passwd";

/// Maximum size in bytes of the archive that contains the file.
const MAX_ARCHIVE: usize = 1 << 20;

impl Docker {
    /// Adds the primary group to the user of the request that creates the container `name`.
    pub(crate) async fn set_primary_group(
        &self,
        name: &str,
        body: &mut ContainerCreateBody,
    ) -> Result<(), RuntimeError> {
        let configured = match &body.user {
            Some(user) => user.clone(),
            None => self.image_user(body.image.as_deref().unwrap_or_default()).await?,
        };
        let (user, group) = configured.split_once(':').unwrap_or((configured.as_str(), ""));
        if !group.is_empty() {
            return Ok(());
        }
        let user = if user.is_empty() { "0" } else { user };
        // The engine reads files only from a container. This one never starts: the caller replaces it.
        let id = self.create_or_replace(name, body.clone()).await?;
        let passwd = tokio::time::timeout(QUERY_TIMEOUT, self.read_passwd(&id)).await;
        let passwd = passwd.map_err(|_| timeout("reading the users of an image", QUERY_TIMEOUT))??;
        body.user = Some(format!("{user}:{}", primary_group(&passwd, user)));
        Ok(())
    }

    /// Returns a container's `/etc/passwd`, or an empty string if it has none.
    async fn read_passwd(&self, id: &str) -> Result<String, RuntimeError> {
        let mut archive = Vec::new();
        let mut parts = self.download_with_engine(id, PASSWD).await?;
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => archive.extend_from_slice(&part),
                Err(RuntimeError::NotFound(_)) => return Ok(String::new()),
                Err(error) => return Err(error),
            }
            if archive.len() > MAX_ARCHIVE {
                return Err(unreadable());
            }
        }
        regular_file(&archive).ok_or_else(unreadable)
    }
}

fn unreadable() -> RuntimeError {
    RuntimeError::Rejected(format!(
        "cannot apply `supplementalGroupsPolicy: Strict`: {PASSWD} is not a regular file of less than 1 MiB; set \
         `runAsGroup`"
    ))
}

/// Returns the text of an archive's first entry, if that is a regular file.
fn regular_file(archive: &[u8]) -> Option<String> {
    let mut reader = Reader::new(archive, Dialect::Go);
    let entry = reader.next_entry().ok()??;
    if !matches!(entry.kind, Kind::File { .. }) || reader.has_holes() {
        return None;
    }
    let mut content = Vec::new();
    reader.read_to_end(&mut content).ok()?;
    Some(String::from_utf8_lossy(&content).into_owned())
}

/// Returns the group of a user, which is a name or an ID. As in the engine, an unknown ID gets group 0.
fn primary_group(passwd: &str, user: &str) -> u32 {
    for line in passwd.lines() {
        let fields: Vec<&str> = line.trim().split(':').collect();
        if let [name, _password, uid, gid, ..] = fields[..]
            && (name == user || uid == user)
        {
            return gid.parse().unwrap_or_default();
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_found_by_name_or_id() {
        let passwd = "# users\nroot:x:0:0::/root:/bin/sh\n\nweb:x:1000:50::/:\r\nalias:x:1000:60";
        assert_eq!(["0", "web", "1000", "alias", "7"].map(|user| primary_group(passwd, user)), [0, 50, 50, 60, 0]);
    }
}
