//! The request for single files of a backup.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::BackupPath,
};
use quorate_storage::volume_backup::selection::{self, SelectError};

use super::check_namespace;
use crate::{backend::Caller, handlers::Shared};

pub(super) const NOT_READ: &str = "failed to read the backup";

/// Maximum length of a path in bytes, as in the kernel.
const MAX_PATH: usize = 4096;

impl Shared {
    /// Streams a path of one of the backups that the caller may list.
    pub(in crate::handlers) async fn read_backup(
        &self,
        caller: &Caller,
        wanted: &BackupPath,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let BackupPath { namespace, claim, path, .. } = wanted;
        check_namespace(namespace)?;
        if path.len() > MAX_PATH || path.contains('\0') || path.split('/').any(|name| name == "..") {
            let because = format!("a path has at most {MAX_PATH} bytes, and neither `..` nor a NUL");
            return Err(ApiError::new(Reason::Invalid, NOT_READ, because));
        }
        let not_found = |error: SelectError| ApiError::new(Reason::NotFound, NOT_READ, error.to_string());
        let backups = self.list_backups(caller, namespace).await?;
        let backup = selection::find(&backups, &wanted.snapshot).map_err(not_found)?;
        let missing = || not_found(SelectError::MissingClaim { id: backup.id.clone(), claim: claim.clone() });
        let volume = selection::volume_of(backup, claim).ok_or_else(missing)?;
        let resolved =
            BackupPath { snapshot: backup.id.clone(), path: format!("{}/{path}", volume.directory), ..wanted.clone() };

        let (snapshot, permit) = self.begin_repository_read(NOT_READ, caller).await?;
        let chunks = self.cluster.volumes().read_backup(&snapshot, resolved).await?;
        // The permit lasts as long as the stream.
        Ok(chunks.inspect(move |_| _ = &permit).boxed())
    }
}
