//! The collection of operations into segments.

use std::{io, mem};

use bytes::Bytes;
use serde::Serialize;

use crate::{blocks::BLOCK, error::StandbyError, frames, protocol::MAX_SEGMENT};

pub(super) struct Output<'a> {
    send: &'a mut dyn FnMut(Bytes) -> io::Result<()>,
    segment: Vec<u8>,
    /// The most disk space that the segment takes in the pool.
    weight: usize,
    is_empty: bool,
}

impl<'a> Output<'a> {
    pub(super) fn new(send: &'a mut dyn FnMut(Bytes) -> io::Result<()>) -> Self {
        Self { send, segment: Vec::new(), weight: 0, is_empty: true }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.is_empty
    }

    pub(super) fn send(&mut self, item: &impl Serialize) -> Result<(), StandbyError> {
        let frame = frames::encode_all([item]).map_err(StandbyError::Pipe)?;
        // A small file takes a block, and consists of at least two operations.
        let weight = frame.len() + BLOCK / 2;
        if self.weight + weight > MAX_SEGMENT {
            self.flush()?;
        }
        self.segment.extend(frame);
        self.weight += weight;
        self.is_empty = false;
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Result<(), StandbyError> {
        if mem::take(&mut self.weight) == 0 {
            return Ok(());
        }
        (self.send)(mem::take(&mut self.segment).into()).map_err(StandbyError::Pipe)
    }
}
