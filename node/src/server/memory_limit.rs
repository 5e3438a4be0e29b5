//! Receives requests, and bounds what large ones take of the memory: a client may have 256 of them under way, and there are many clients.
//!
//! Whoever asks while there is no room is refused, and asks again or asks another node. Nobody waits for room: what waits stays in its connection,
//! and would keep the rest of those from coming that have room already.
//!
//! Invariant: a large request has room before any memory is taken for it, until it is answered. Small ones need none.

use std::{sync::Arc, time::Duration};

use quorate_proto::{
    codec::{self, WireError, cap},
    error::{Reason, Refusal},
    rpc::Request,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::peer::{self, LinkError, Reader};

/// Requests of so many bytes need room.
const LARGE: usize = 16 << 10;

/// The room of all large requests, in bytes. Some take several times as much while they are decided on.
const ROOM: usize = 32 << 20;

/// How long a large request may take to come: it has room meanwhile.
const ARRIVAL: Duration = Duration::from_secs(60);

/// The room of a large request, until this is dropped.
pub(crate) type Room = Option<OwnedSemaphorePermit>;

/// Receives requests. Clones have their room together.
#[derive(Debug, Clone)]
pub(crate) struct Receiving(Arc<Semaphore>);

impl Default for Receiving {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ROOM)))
    }
}

impl Receiving {
    /// Receives a request, or says why it is refused.
    ///
    /// # Errors
    /// If the stream broke.
    pub(crate) async fn receive(&self, reader: &mut Reader) -> Result<Result<(Request, Room), Refusal>, LinkError> {
        let length = match peer::receive_length(reader, cap::API).await {
            Err(LinkError::Malformed(error)) => return Ok(Err(not_understood(&error))),
            length => length?,
        };
        let (bytes, room) = if length < LARGE {
            (peer::receive_body(reader, length).await?, None)
        } else {
            let Some(room) = self.room(length) else {
                peer::skip_body(reader, length).await?;
                return Ok(Err(no_room()));
            };
            let body = timeout(ARRIVAL, peer::receive_body(reader, length)).await;
            (body.map_err(|late| LinkError::Broken(late.into()))??, Some(room))
        };
        Ok(match codec::decode(&bytes, cap::API) {
            Ok(request) => Ok((request, room)),
            Err(error) => Err(not_understood(&error)),
        })
    }

    fn room(&self, length: usize) -> Room {
        Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(length).ok()?).ok()
    }
}

fn not_understood(error: &WireError) -> Refusal {
    if let WireError::TooLarge { .. } = error {
        return Refusal::new(Reason::TooLarge, "the request was not done", error.to_string())
            .hint("make it smaller, or split it");
    }
    Refusal::new(Reason::BadRequest, "the request was not understood", error.to_string())
        .hint("client and node may be of different versions")
}

fn no_room() -> Refusal {
    let because = format!("this node is busy with other large ones, which may have {} MiB together", ROOM >> 20);
    Refusal::new(Reason::Unavailable, "the request was not done", because).hint("try again, or ask another node")
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use quorate_proto::{ids::RequestId, kv::txn::Document};

    use super::*;

    /// Receives a request, and nothing behind it.
    async fn received(receiving: &Receiving, request: &Request) -> Result<(Request, Room), Refusal> {
        let mut reader: Reader = Box::new(Cursor::new(codec::frame(request, cap::API).unwrap()));
        let received = receiving.receive(&mut reader).await.unwrap();
        assert!(matches!(peer::receive_length(&mut reader, cap::API).await, Err(LinkError::Ended)));
        received
    }

    #[tokio::test]
    async fn large_requests_have_so_much_room_together_and_small_ones_need_none() {
        let receiving = Receiving::default();
        let object = Document(vec![b'x'; 1 << 20].into());
        let large = Request::Create { request: RequestId(1), object, dry_run: false };
        let mut under_way = Vec::new();
        let refusal = loop {
            match received(&receiving, &large).await {
                Ok(received) => under_way.push(received),
                Err(refusal) => break refusal,
            }
        };
        assert_eq!((under_way.len(), refusal.reason), (31, Reason::Unavailable));
        assert_eq!(refusal.because, "this node is busy with other large ones, which may have 32 MiB together");
        assert!(matches!(received(&receiving, &Request::Status).await, Ok((Request::Status, None))));
        drop(under_way.pop());
        assert!(received(&receiving, &large).await.is_ok());
    }

    #[tokio::test]
    async fn one_that_is_too_large_is_refused_for_that_by_its_length_alone() {
        let length = u32::try_from(cap::API).unwrap() + 1;
        let mut reader: Reader = Box::new(Cursor::new(length.to_be_bytes()));
        let refusal = Receiving::default().receive(&mut reader).await.unwrap().unwrap_err();
        let because = "a frame of 1638401 bytes is beyond the limit of 1638400";
        assert_eq!((refusal.reason, refusal.because.as_str()), (Reason::TooLarge, because));
    }
}
