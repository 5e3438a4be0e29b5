//! Lists and watches over HTTP.
//!
//! Invariant: a watch that resumes from the version of a list, a bookmark or any change event misses
//! no later event, or ends with status 410. Only a watch from a shared revision repeats events.

use std::future;

use futures_util::{StreamExt as _, stream};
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
    status::HttpError,
    verbs::{get::Watch, list::ListEncoder, watch::WatchEncoder},
};

impl RestHandler {
    /// Streams the responses to a list request.
    pub(super) fn stream_list(
        &self,
        kind: &Kind,
        form: ResponseFormat,
        first: Response,
        rest: RemainingResponses,
    ) -> Reply {
        let list_kind = self.backend.registry().kinds().list_kind(kind);
        let mut encoder = ListEncoder::new(kind, list_kind, form);
        let kind = kind.clone();
        let chunks = stream::iter([first])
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
        if self.is_headlamp {
            encoder.separate_events();
        }
        let mut after = if watch.starts_now { Some(self.latest_revision(&selection).await?) } else { watch.after };
        if let Some(revision) = after {
            // A watch that starts now has no events to catch up on.
            let must_replay = match watch.after {
                Some(_) => self.backend.api().must_replay(&self.user, &selection, revision).await,
                None => Ok(false),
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
        let (first, rest) = self.call(&Request::WatchFrom { selection, after }).await?;
        let kind = kind.clone();
        let lines = stream::iter([first]).chain(rest).filter_map(move |response| {
            future::ready(encoder.encode(conversion::convert_response(&kind, response)).map(Ok))
        });
        Ok(response::streamed(JSON, lines.take_until(self.stream_deadline(watch.timeout_seconds))))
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

#[cfg(test)]
mod tests;
