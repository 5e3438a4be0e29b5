//! The startup task that makes the runtime discard interrupted and damaged images.
//!
//! It runs in the background, because verifying images can take minutes. Pods need not wait for it:
//! the runtime checks an image itself before it reports the image as present.

use std::{sync::Arc, time::Duration};

use quorate_proto::limits::backoff::Backoff;
use quorate_runtime::{RUNTIME_RETRY_DELAY, Runtime};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};
use tokio_util::sync::CancellationToken;

/// Retries the recovery until it succeeds, and then cancels `recovered`.
pub(crate) struct ImageRecovery {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) recovered: CancellationToken,
}

impl Task for ImageRecovery {
    /// After a power cut, it may read whole images.
    const STALL_TIMEOUT: Duration = Duration::from_mins(30);
    const RETRY: Backoff = Backoff::fixed(RUNTIME_RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        self.runtime.recover().await.map_err(TaskError::new)?;
        self.recovered.cancel();
        Ok(Next::Done)
    }
}
