//! Lists and watches over HTTP.
//!
//! Invariant: a watch that resumes from the version of a list, a bookmark or any change event misses
//! no later event, or ends with status 410. Only a resume within a shared revision repeats events.

use std::{future, io, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use quorate_objects::kinds::Kind;
use quorate_proto::{
    kv::txn::Revision,
    rpc::{Request, Response, Selection},
};

use crate::rest::{
    conversion,
    handler::{RemainingResponses, RestHandler},
    negotiation::ResponseFormat,
    response::{self, JSON, Reply},
    server::Backend,
    status::HttpError,
    verbs::{get::Watch, list::ListEncoder, watch::WatchEncoder},
};

/// A watch whose response is being sent.
struct OpenWatch {
    backend: Arc<dyn Backend>,
    kind: Kind,
    selection: Selection,
    responses: RemainingResponses,
    encoder: WatchEncoder,
}

impl RestHandler {
    /// Streams the responses to a list request.
    pub(super) async fn stream_list(
        &self,
        kind: &Kind,
        form: ResponseFormat,
        selection: &Selection,
        first: Response,
        mut rest: RemainingResponses,
    ) -> Reply {
        // The first frame of objects has the list's revision.
        let mut head = vec![first];
        while matches!(head.last(), Some(Response::Continue { .. } | Response::Table(_))) {
            let Some(next) = rest.next().await else { break };
            head.push(next);
        }
        let is_shared = match head.last() {
            Some(Response::Objects { revision, .. }) => {
                self.backend.api().is_shared_revision(selection, *revision).await
            }
            _ => false,
        };
        let list_kind = self.backend.registry().kinds().list_kind(kind);
        let mut encoder = ListEncoder::new(kind, list_kind, form, is_shared);
        let kind = kind.clone();
        let chunks = stream::iter(head)
            .chain(rest)
            .filter_map(move |response| future::ready(encoder.encode(conversion::convert_response(&kind, response))));
        response::streamed(JSON, chunks)
    }

    /// Starts a watch and streams its events.
    pub(super) async fn stream_watch(
        &self,
        kind: &Kind,
        form: ResponseFormat,
        watch: Watch,
    ) -> Result<Reply, HttpError> {
        let selection = watch.selection;
        let mut encoder = WatchEncoder::new(kind, form, watch.bookmarks, watch.send_initial_events);
        let mut after = if watch.starts_now { Some(self.latest_revision(&selection).await?) } else { watch.after };
        if let Some(revision) = after {
            let must_replay = match watch.may_lack_events {
                true => self.backend.api().must_replay(&self.user, &selection, revision).await,
                false => Ok(false),
            };
            match must_replay {
                Ok(false) => encoder.resume(None),
                Ok(true) => {
                    encoder.resume(Some(revision));
                    after = Some(Revision(revision.0.saturating_sub(1)));
                }
                // Clients expect an expired watch as an event, not as the status of the response.
                Err(error) => {
                    let event = encoder.encode(Response::Error(error));
                    return Ok(response::streamed(JSON, stream::iter(event.map(Ok))));
                }
            }
        }
        let (first, rest) = self.call(&Request::WatchFrom { selection: selection.clone(), after }).await?;
        let responses = stream::iter([first]).chain(rest).boxed();
        let open = OpenWatch { backend: Arc::clone(&self.backend), kind: kind.clone(), selection, responses, encoder };
        Ok(response::streamed(JSON, open.into_chunks().take_until(self.stream_deadline(watch.timeout_seconds))))
    }

    /// Returns the revision at which a list of the selection would be served.
    async fn latest_revision(&self, selection: &Selection) -> Result<Revision, HttpError> {
        // Use a watch, which is the verb that the user is authorized for. Its first bookmark follows
        // the existing objects.
        let (first, rest) = self.call(&Request::WatchFrom { selection: selection.clone(), after: None }).await?;
        let mut responses = stream::iter([first]).chain(rest);
        while let Some(response) = responses.next().await {
            match response {
                Response::Bookmark(revision) => return Ok(revision),
                Response::Error(error) => return Err(error.into()),
                _ => {}
            }
        }
        Err(HttpError::unexpected())
    }
}

impl OpenWatch {
    fn into_chunks(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        stream::unfold(Box::new(self), |mut watch| async move {
            let chunk = watch.next_chunk().await?;
            Some((Ok(chunk), watch))
        })
    }

    /// Returns the next lines to send, or `None` at the end of the watch.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            let response = self.responses.next().await?;
            if let Response::Bookmark(revision) = response
                && self.encoder.in_initial_events()
            {
                // Boxed because the future would otherwise be part of every idle watch.
                let is_shared = Box::pin(self.backend.api().is_shared_revision(&self.selection, revision)).await;
                if is_shared {
                    self.encoder.mark_start_as_shared();
                }
            }
            if let Some(chunk) = self.encoder.encode(conversion::convert_response(&self.kind, response)) {
                return Some(chunk);
            }
        }
    }
}

#[cfg(test)]
mod tests;
