//! The redirects that annotations ask for.

use hyper::StatusCode;
use quorate_routing::ingress::{Redirect, Variable};

use crate::{local_response::LocalResponse, request_facts::RequestFacts};

/// Redirects to the `app-root` of the requested host.
pub(crate) fn to_app_root(root: &str, request: &RequestFacts<'_>) -> LocalResponse {
    // An HTTP/1.0 client may name no host.
    if request.http_host.is_empty() {
        return LocalResponse::redirect(StatusCode::FOUND, root);
    }
    LocalResponse::redirect(StatusCode::FOUND, &format!("{}://{}{root}", request.scheme(), request.http_host))
}

/// Redirects to a configured location. `groups` are those of the rule's regular expression.
pub(crate) fn to_location(redirect: &Redirect, groups: &[&str], request: &RequestFacts<'_>) -> LocalResponse {
    let Ok(status) = StatusCode::from_u16(redirect.status) else { return StatusCode::INTERNAL_SERVER_ERROR.into() };
    let location = redirect.location.expand(|variable, text| match variable {
        Variable::Group(index) => text.push_str(groups.get(usize::from(index)).copied().unwrap_or_default()),
        other => request.push_variable(other, text),
    });
    LocalResponse::redirect(status, &location)
}

/// Redirects to another host, with the scheme, the port and the request target that the client used.
pub(crate) fn to_host(host: &str, request: &RequestFacts<'_>) -> LocalResponse {
    let port = request.http_host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
    LocalResponse::redirect(StatusCode::PERMANENT_REDIRECT, &format!("{}://{host}{port}{target}", request.scheme()))
}
