//! Work that is done while the pods of some claims are frozen.

use std::time::Duration;

use quorate_agent::VolumeUserError;
use tokio::time::timeout;

use super::{Step, StepError};

/// Runs `work` while the pods of `claims` are frozen. Returns its result and how long they were frozen, or
/// `None` if the freeze has reached `limit` first.
pub(crate) async fn while_frozen<T>(
    step: &Step,
    claims: &[String],
    limit: Duration,
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<Option<(T, Duration)>, StepError> {
    let frozen = step.host.agent.freeze(step.namespace(), claims, limit).await?;
    let outcome = timeout(limit, work).await;
    // If the pods ran too early, that is also the cause of a failure of the work.
    let frozen_for = match frozen.thaw().await {
        Err(VolumeUserError::FreezeExpired { .. }) => return Ok(None),
        thawed => thawed?,
    };
    let Ok(result) = outcome else { return Ok(None) };
    Ok(Some((result?, frozen_for)))
}
