//! The connection of a source to a pool, with the steps of which rounds consist.

use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use quorate_objects::{compose::release::RELEASE, kinds::PERSISTENTVOLUMECLAIMS, record::cluster_id};
use quorate_standby::protocol::{
    Findings, PoolRequest, PoolState, Round, Scope, SourceReply, SourceRequest, SourceSettings, Volume,
};
use quorate_storage::{
    in_place::InPlace,
    standby::{Standby, StandbyVolume},
};
use quorate_volume::{error::VolumeError, layout::disk_identity::Purpose};

use super::{
    SessionError,
    link::{Body, Link},
    notes_directory,
};
use crate::{
    VolumeHost,
    standby_state::{pool::PoolProcess, process::Process},
};

/// The pool that a copier fills.
pub(super) enum Destination<'a> {
    Remote(Link<'a>),
    /// A pool on this node, which was the primary before a move.
    Local(Box<PoolProcess>),
}

pub(super) struct Copier<'a> {
    source: Process,
    destination: Destination<'a>,
    /// The pool's last round.
    pub(super) round: Option<Round>,
    /// The size in bytes of the segments that have been sent since the last round.
    pub(super) pending_bytes: u64,
}

/// Describes the data of a standby's volumes as of now.
pub(super) fn present_round(host: &VolumeHost, standby: &Standby) -> Round {
    let snapshot = host.snapshot();
    let claims = standby.claims(&snapshot);
    Round {
        cluster: cluster_id(&snapshot).map(|id| id.to_string()).unwrap_or_default(),
        term: standby.term,
        time: host.clock.wall().as_millisecond(),
        volumes: standby.volumes.iter().map(|volume| volume.volume.clone()).collect(),
        release: claims.iter().find_map(|claim| claim.object.annotation(RELEASE)).map(str::to_owned),
        operation: None,
    }
}

/// Checks that the disks of a standby's volumes are mounted.
pub(super) async fn check_disks(host: &VolumeHost, standby: &Standby) -> Result<(), VolumeError> {
    for claim in standby.claims(&host.snapshot()) {
        Box::pin(host.layout().check_identity(&claim.object, Purpose::Use)).await?;
    }
    Ok(())
}

async fn locate(host: &VolumeHost, volume: &StandbyVolume) -> Result<Volume, VolumeError> {
    let (name, layout) = (volume.volume.clone(), host.layout());
    match &volume.in_place {
        Some(place) => Ok(Volume { name, directory: layout.resolve(place).await?, files: place.files.clone() }),
        None => Ok(Volume { directory: layout.existing(&name).await?, name, files: None }),
    }
}

/// Describes a volume that is left out as one without files, so that it fails over with its owner and its mode.
async fn locate_root(host: &VolumeHost, namespace: &str, claim: &str) -> Option<Volume> {
    let snapshot = host.snapshot();
    let stored = &snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), claim)?.object;
    let (volume, in_place) = (stored.as_claim().bound_volume()?.to_owned(), InPlace::of(stored).ok()?);
    let located = locate(host, &StandbyVolume { claim: claim.to_owned(), volume, in_place, marker: None }).await;
    let located = located.inspect_err(|error| tracing::info!(%error, claim, "failed to find an excluded volume"));
    Some(Volume { files: Some(Vec::new()), ..located.ok()? })
}

impl<'a> Copier<'a> {
    /// Tells a new source what the pool has. The source and the pool then each read all their data once.
    pub(super) async fn start(
        host: &VolumeHost,
        standby: &Standby,
        destination: Destination<'a>,
    ) -> Result<Self, SessionError> {
        Box::pin(check_disks(host, standby)).await?;
        let mut volumes = Vec::new();
        for volume in &standby.volumes {
            volumes.push(Box::pin(locate(host, volume)).await?);
        }
        for claim in &standby.left_out {
            volumes.extend(Box::pin(locate_root(host, &standby.namespace, claim)).await);
        }
        let source = Process::source(&notes_directory(host).join(&standby.name))?;
        let mut copier = Self { source, destination, round: None, pending_bytes: 0 };
        let seed = host.random.number();
        copier.round = copier.ask_pool(PoolRequest::Open { seed }).await?.round;
        loop {
            let part = copier.ask_pool(PoolRequest::Describe).await?.description;
            if part.is_empty() {
                break;
            }
            copier.ask_source(SourceRequest::Describe(part)).await?;
        }
        let settings = SourceSettings {
            volumes,
            origin: format!("{} {}", standby.primary.uid, standby.term),
            seed,
            tracks_writes: host.tracks_writes(),
            is_restored: copier.round.as_ref().is_none_or(|round| round.term < standby.restored_in),
        };
        copier.ask_source(SourceRequest::Start(settings)).await?;
        Ok(copier)
    }

    async fn ask_pool(&mut self, request: PoolRequest) -> Result<PoolState, SessionError> {
        match &mut self.destination {
            Destination::Remote(link) => Box::pin(link.send(Body::Pool(request))).await,
            Destination::Local(pool) => Box::pin(pool.ask(request)).await,
        }
    }

    /// Exchanges a request with the source, and passes its segments to the pool.
    pub(super) async fn ask_source(&mut self, request: SourceRequest) -> Result<Findings, SessionError> {
        self.source.send(&request).await?;
        self.finish(matches!(request, SourceRequest::Compare { .. })).await
    }

    async fn finish(&mut self, is_comparison: bool) -> Result<Findings, SessionError> {
        loop {
            match self.receive().await? {
                Break(findings) => return Ok(findings),
                Continue(segment) if !is_comparison => self.append(segment).await?,
                Continue(segment) => {
                    if self.ask_pool(PoolRequest::Compare(segment)).await?.differs {
                        return Err(SessionError::Differs);
                    }
                }
            }
        }
    }

    /// Returns the end of the source's reply, or else its next segment.
    async fn receive(&mut self) -> Result<ControlFlow<Findings, Bytes>, SessionError> {
        match self.source.receive().await? {
            SourceReply::Segment(segment) => Ok(Continue(segment)),
            SourceReply::Done(findings) => Ok(Break(findings)),
            SourceReply::Failed(because) => Err(SessionError::Child(because)),
        }
    }

    pub(super) async fn append(&mut self, segment: Bytes) -> Result<(), SessionError> {
        self.pending_bytes += segment.len() as u64;
        self.ask_pool(PoolRequest::Append(segment)).await.map(drop)
    }

    /// Sends what has changed.
    pub(super) async fn pass(&mut self, scope: Scope) -> Result<Findings, SessionError> {
        unless_differing(self.ask_source(SourceRequest::Pass(scope)).await?)
    }

    /// Starts a pass that waits for no network, and keeps its segments in `held`. Returns `None` once they exceed
    /// `limit` bytes. The caller must then append the held segments, and call [`Self::finish_pass`].
    pub(super) async fn hold_pass(
        &mut self,
        scope: Scope,
        held: &mut Vec<Bytes>,
        limit: usize,
    ) -> Result<Option<Findings>, SessionError> {
        self.source.send(&SourceRequest::Pass(scope)).await?;
        while held.iter().map(Bytes::len).sum::<usize>() <= limit {
            match self.receive().await? {
                Break(findings) => return unless_differing(findings).map(Some),
                Continue(segment) => held.push(segment),
            }
        }
        Ok(None)
    }

    pub(super) async fn finish_pass(&mut self) -> Result<Findings, SessionError> {
        unless_differing(self.finish(false).await?)
    }

    /// Commits the segments that have been sent. If nothing has changed, only the copy's time is updated.
    pub(super) async fn commit(&mut self, round: Round) -> Result<(), SessionError> {
        let is_same = self.round.as_ref().is_some_and(|last| *last == Round { time: last.time, ..round.clone() });
        match &mut self.destination {
            Destination::Remote(link) if is_same && self.pending_bytes == 0 => {
                link.send(Body::Unchanged(round.time)).await?
            }
            _ => self.ask_pool(PoolRequest::Commit(round.clone())).await?,
        };
        if std::mem::take(&mut self.pending_bytes) > 0 || !is_same {
            self.ask_source(SourceRequest::Committed).await?;
        }
        self.round = Some(round);
        Ok(())
    }
}

pub(super) fn unless_differing(findings: Findings) -> Result<Findings, SessionError> {
    if findings.differs { Err(SessionError::Differs) } else { Ok(findings) }
}
