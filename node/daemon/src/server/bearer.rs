//! Serves the QUIC streams of clients that have no certificate: the users of single sign-on.
//!
//! Invariant: a request is read only after the ID token in the stream's header has been accepted.

use std::{net::SocketAddr, time::Duration};

use futures_util::FutureExt as _;
use quorate_apiserver::UserInfo;
use quorate_mesh::Stream;
use quorate_peer::{self as peer, LinkError};
use quorate_proto::{
    codec::cap,
    error::chain,
    rpc::login::{BearerHeader, LoginResponse},
};
use tokio::time::timeout;

use super::{Services, memory_limit::decode_error, reject, respond, until_cancelled};

/// Timeout for receiving the header, which holds memory for a client that is not authenticated.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves one stream of the client at `address`.
pub(super) async fn serve(services: &Services, address: SocketAddr, stream: Stream) {
    let cancelled = stream.send.stopped();
    if let Err(error) = until_cancelled(serve_stream(services, address, stream).boxed(), cancelled).await {
        tracing::debug!(error = %chain(&error), from = %address, "stream failed");
    }
}

async fn serve_stream(services: &Services, address: SocketAddr, mut stream: Stream) -> Result<(), LinkError> {
    let received = timeout(HEADER_TIMEOUT, peer::receive::<BearerHeader>(&mut stream.receive, cap::CONTROL)).await;
    let header = match received.map_err(|late| LinkError::Broken(late.into()))? {
        Err(LinkError::Malformed(error)) => {
            let error = decode_error(&error);
            // An error has the same encoding in both types of response.
            return reject(Box::new(stream.send), Box::new(stream.receive), error).await;
        }
        header => header?,
    };
    let (access, source) = (services.api.access(), Some(address.ip()));
    let response = match header {
        BearerHeader::Request(token) => {
            let user = match access.authenticate_id_token(&token.0, source).await {
                Ok(user) => user,
                Err(error) => return reject(Box::new(stream.send), Box::new(stream.receive), error).await,
            };
            stream.mark_authenticated(&user.user().username);
            return services.serve_request(user, Some(address), Box::new(stream.send), Box::new(stream.receive)).await;
        }
        BearerHeader::DescribeLogin => services.api.login_settings(),
        BearerHeader::WhoAmI(token) => access.authenticate_id_token(&token.0, source).await.map(|caller| {
            let UserInfo { username, groups, .. } = UserInfo::clone(&caller.user());
            LoginResponse::User { name: username, groups }
        }),
    };
    respond(Box::new(stream.send), &response.unwrap_or_else(LoginResponse::Error)).await
}
