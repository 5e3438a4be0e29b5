//! The transfer of an image's layers: several downloads run while the lower layers are unpacked.

use std::{
    cell::Cell,
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate_image::{
    config::ImageConfig,
    manifest::{Descriptor, Document, Manifest},
    store::{Image, Lease, PartialBlob, StoreError},
};

use crate::{download::Download, error::PullError, protocol::Progress, registry::Session};

const MAX_CONCURRENT_DOWNLOADS: usize = 3;
/// How often a pull checks whether another one has finished with their common layers.
const CLAIM_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of a pull, which its threads share.
#[derive(Clone, Default)]
pub(crate) struct Tracker(Arc<Mutex<Progress>>);

impl Tracker {
    pub(crate) fn get(&self) -> Progress {
        *self.lock()
    }

    fn set_missing(&self, manifest: &Manifest, missing: &[Descriptor]) {
        let distinct: BTreeSet<_> = manifest.layers.iter().map(|layer| layer.digest).collect();
        let mut progress = self.lock();
        progress.layers = distinct.len();
        progress.complete = distinct.len() - missing.len();
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.lock()
    }
}

/// What the registry says about an image.
pub(crate) struct Description {
    pub(crate) manifest: Manifest,
    pub(crate) config: ImageConfig,
    /// The indexes and the manifest through which the image was found.
    pub(crate) documents: Vec<Document>,
}

/// Downloads the layers that the store lacks, and commits the image. This cancels the session.
pub(crate) fn transfer(
    session: &Session,
    lease: &Lease<'_>,
    image: &Description,
    tracker: &Tracker,
) -> Result<Image, PullError> {
    tracker.set_missing(&image.manifest, &lease.missing_blobs(&image.manifest, &image.config)?);
    await_other_pulls(session, lease, &image.config)?;
    let missing = lease.missing_blobs(&image.manifest, &image.config)?;
    tracker.set_missing(&image.manifest, &missing);
    lease.check_space(&session.registry, &missing, |bytes| tracker.lock().required_space = bytes)?;

    let next = AtomicUsize::new(0);
    let (sender, results) = mpsc::channel();
    let committed = thread::scope(|scope| {
        for _ in 0..MAX_CONCURRENT_DOWNLOADS.min(missing.len()) {
            let (sender, next, missing) = (sender.clone(), &next, &missing);
            scope.spawn(move || {
                // Lowest first, which is the order of unpacking.
                while let Some(blob) = missing.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let result = download(session, lease, image, blob, tracker).map(|()| blob.digest);
                    let has_failed = result.is_err();
                    if sender.send(result).is_err() || has_failed {
                        break;
                    }
                }
            });
        }
        drop(sender);

        let mut pending: BTreeSet<_> = missing.iter().map(|blob| blob.digest).collect();
        let mut failure = None;
        let mut await_blob = |digest| {
            while pending.contains(&digest) {
                match results.recv() {
                    Ok(Ok(arrived)) => _ = pending.remove(&arrived),
                    Ok(Err(error)) => {
                        failure = Some(error);
                        return false;
                    }
                    Err(mpsc::RecvError) => return false,
                }
            }
            true
        };
        let committed = lease.commit_while_receiving(&image.manifest, &image.config, &image.documents, &mut await_blob);
        // Downloads still run after a failure, or if another pull has stored their layers.
        session.cancel();
        failure.map_or_else(|| committed.map_err(PullError::from), Err)
    })?;
    lease.discard_downloads(&session.registry, &image.manifest)?;
    Ok(committed)
}

/// Waits while another pull fetches some of the same layers, but only for a limited time.
fn await_other_pulls(session: &Session, lease: &Lease<'_>, config: &ImageConfig) -> Result<(), PullError> {
    let mut waited = Duration::ZERO;
    while !lease.claim_layers(config)? && waited < session.timeouts.shared_layers {
        session.sleep(CLAIM_INTERVAL)?;
        waited += CLAIM_INTERVAL;
    }
    Ok(())
}

fn download(
    session: &Session,
    lease: &Lease<'_>,
    image: &Description,
    blob: &Descriptor,
    tracker: &Tracker,
) -> Result<(), PullError> {
    let counted = Cell::new(0);
    let count_up_to =
        |length: u64| tracker.lock().bytes += length.saturating_sub(counted.replace(length.max(counted.get())));
    let mut is_retry = false;
    loop {
        let partial = take_over_download(session, lease, blob, &count_up_to)?;
        let offset = partial.length;
        // The pull that had the download may have stored the layer, and removed the download.
        if offset == 0 && !lease.missing_blobs(&image.manifest, &image.config)?.contains(blob) {
            break;
        }
        let position = Cell::new(offset);
        let on_bytes = |count: u64| {
            position.set(position.get() + count);
            count_up_to(position.get());
        };
        let mut download = Download::new(session, blob, offset, &on_bytes);
        let added = lease.finish_download(partial, blob, &mut download);
        download.finish()?;
        match added {
            Ok(()) => break,
            // A power cut may have damaged the part that was kept. It has been discarded.
            Err(StoreError::DigestMismatch { .. } | StoreError::SizeMismatch(_)) if offset > 0 && !is_retry => {
                is_retry = true;
            }
            Err(error) => return Err(error.into()),
        }
    }
    tracker.lock().complete += 1;
    Ok(())
}

/// Waits while another pull downloads the blob from the same registry. That pull ends if it makes no
/// progress. `on_length` gets the number of bytes that have arrived.
fn take_over_download(
    session: &Session,
    lease: &Lease<'_>,
    blob: &Descriptor,
    on_length: &dyn Fn(u64),
) -> Result<PartialBlob, PullError> {
    loop {
        let partial = lease.resume_download(&session.registry, blob)?;
        on_length(lease.downloaded_bytes(&session.registry, blob)?);
        match partial {
            Some(partial) => return Ok(partial),
            None => session.sleep(CLAIM_INTERVAL)?,
        }
    }
}
