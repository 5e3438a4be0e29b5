//! What watches are told by the store's own verbs, as frames: encoded once for all who watch on this node.
//!
//! The store shares the bytes of an event among its watchers already. The frame around them is found again by where these bytes are.
//!
//! Invariant: bytes whose frame is remembered are kept, so that no others can be in their place.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use quorate_proto::{
    codec::{self, WireError, cap},
    rpc::{Answer, kv::StoreAnswer},
};

/// How many frames are remembered: whoever is a little behind the others still finds them.
const KEPT: usize = 64;

/// How many bytes they may have together; the newest is remembered in any case.
const WEIGHT: usize = 1 << 20;

/// The newest frames of events. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Frames(Arc<Mutex<VecDeque<Framed>>>);

struct Framed {
    told: Bytes,
    more: bool,
    frame: Bytes,
}

impl Frames {
    /// The frame of an answer.
    ///
    /// # Errors
    /// If it is beyond the cap of answers.
    pub(crate) fn of(&self, answer: &Answer) -> Result<Bytes, WireError> {
        match answer {
            // What nobody else holds is told to nobody else.
            Answer::Store(StoreAnswer::Watched { bytes, more }) if !bytes.is_unique() => {
                self.shared(answer, bytes, *more)
            }
            _ => codec::frame(answer, cap::API),
        }
    }

    fn shared(&self, answer: &Answer, told: &Bytes, more: bool) -> Result<Bytes, WireError> {
        let place = |bytes: &Bytes| (bytes.as_ptr(), bytes.len());
        // Held while the first one encodes it: the others would only do the same.
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(framed) = known.iter().find(|framed| place(&framed.told) == place(told) && framed.more == more) {
            return Ok(framed.frame.clone());
        }
        let frame = codec::frame(answer, cap::API)?;
        known.push_front(Framed { told: told.clone(), more, frame: frame.clone() });
        let mut room = WEIGHT;
        let fitting = known.iter().take(KEPT).take_while(|framed| {
            let left = room.checked_sub(framed.frame.len());
            room = left.unwrap_or(0);
            left.is_some()
        });
        let fitting = fitting.count();
        known.truncate(fitting.max(1));
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watched(told: &Bytes, more: bool) -> Answer {
        Answer::Store(StoreAnswer::Watched { bytes: told.clone(), more })
    }

    #[test]
    fn what_several_watches_are_told_is_encoded_once_and_nothing_is_taken_for_it() {
        let (frames, told) = (Frames::default(), Bytes::from(vec![7; 300]));
        let [one, other] = [(); 2].map(|()| frames.of(&watched(&told, false)).unwrap());
        assert_eq!(one.as_ptr(), other.as_ptr());
        assert_eq!(one, codec::frame(&watched(&told, false), cap::API).unwrap());
        for answer in [watched(&told, true), watched(&told.slice(1..), false), Answer::Done] {
            assert_eq!(frames.of(&answer).unwrap(), codec::frame(&answer, cap::API).unwrap());
        }
    }

    #[test]
    fn only_some_of_the_newest_are_remembered() {
        let frames = Frames::default();
        let remembered = |size| {
            for _ in 0..100 {
                let told = Bytes::from(vec![7; size]);
                frames.of(&watched(&told, false)).unwrap();
            }
            frames.0.lock().unwrap().len()
        };
        assert_eq!((remembered(10), remembered(100_000), remembered(1 << 20)), (KEPT, 10, 1));
    }
}
