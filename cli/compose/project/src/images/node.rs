//! The requests that make a node find or pull an image.

use std::time::Duration;

use quorate_client::{
    client::{is_retryable, unexpected},
    output::progress::Progress,
    session::Session,
};
use quorate_commands::image::{in_namespace, wait_for_result};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        image::{ImageAction, ImageQuery, ImageRequest, ImageResponse},
        image_config::ImageDescription,
    },
};
use tokio::time::sleep;

use super::ImageFailure;

/// Maximum number of attempts while the cluster is unavailable or busy.
const MAX_ATTEMPTS: usize = 5;
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Describes the image that is loaded under a name, or else present on a node.
pub(super) async fn find(session: &Session<'_>, name: &str) -> Result<ImageDescription, ImageFailure> {
    Box::pin(resolve(session, name, false)).await
}

/// Pulls an image from its registry onto a node, and describes it.
pub(super) async fn pull(session: &Session<'_>, name: &str) -> Result<ImageDescription, ImageFailure> {
    Box::pin(resolve(session, name, true)).await
}

/// Finds or pulls an image on one node.
pub(super) async fn resolve_on(
    session: &Session<'_>,
    node: &str,
    name: &str,
    pull: bool,
) -> Result<ImageDescription, ImageFailure> {
    let action = ImageAction::ResolveOn { node: node.to_owned(), name: name.to_owned(), pull };
    Box::pin(send(session, name, in_namespace(session.namespace(), action))).await
}

async fn resolve(session: &Session<'_>, name: &str, pull: bool) -> Result<ImageDescription, ImageFailure> {
    let query = ImageQuery { namespace: session.namespace().to_owned(), name: name.to_owned(), pull };
    send(session, name, Request::Image(ImageRequest::Resolve(query))).await
}

async fn send(session: &Session<'_>, name: &str, request: Request) -> Result<ImageDescription, ImageFailure> {
    let progress = Progress::spinner(&format!("Resolving {name}"));
    let report = |bytes: u64| progress.set_message(&format!("{} MiB received", bytes >> 20));
    let mut attempt = 1;
    let response = loop {
        match wait_for_result(&session.client, &request, report).await {
            Err(error) if is_transient(&error) && attempt < MAX_ATTEMPTS => sleep(RETRY_DELAY).await,
            result => break result.map_err(classify)?,
        }
        attempt += 1;
    };
    let ImageResponse::Resolved(document) = response else {
        return Err(ImageFailure::Other(unexpected(&request, &Response::Image(response)).into()));
    };
    serde_json::from_slice(&document.0).map_err(|error| {
        let what = format!("failed to resolve image {name}");
        ImageFailure::Other(ApiError::new(Reason::Internal, what, error.to_string()).into())
    })
}

fn is_transient(error: &ApiError) -> bool {
    is_retryable(error) || error.reason == Reason::TooManyRequests
}

fn classify(error: ApiError) -> ImageFailure {
    match error.reason {
        Reason::NotFound => ImageFailure::Unobtainable(error),
        Reason::Forbidden => ImageFailure::Forbidden(error),
        _ => ImageFailure::Other(error.into()),
    }
}
