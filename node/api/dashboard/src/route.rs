//! The dashboard's routes. All other paths belong to the REST API.

use hyper::{Method, Request, header::ACCEPT};

/// The path of the cluster's health.
pub(crate) const HEALTH_PATH: &str = "/dashboard/health";

/// The handler of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// A browser has requested the root, and is redirected.
    Redirect,
    /// An embedded file.
    Asset(String),
    SignIn,
    SignOut,
    /// Whether the cluster offers single sign-on.
    DescribeLogin,
    StartLogin,
    PollLogin,
    Health,
    Problems,
    NodeLoss,
    /// The local volumes of one namespace, or of all.
    Volumes(Option<String>),
    Command,
    /// The REST API.
    Api,
}

impl Route {
    pub(crate) fn of<Body>(request: &Request<Body>) -> Self {
        let wants_page =
            || request.headers().get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
        match (request.method(), request.uri().path()) {
            (&Method::GET, "/") if wants_page() => Self::Redirect,
            (&Method::GET, "/dashboard") => Self::Redirect,
            (&Method::GET, "/dashboard/") => Self::Asset("index.html".to_owned()),
            (&Method::GET, HEALTH_PATH) => Self::Health,
            (&Method::GET, "/dashboard/problems") => Self::Problems,
            (&Method::GET, "/dashboard/node-loss") => Self::NodeLoss,
            (&Method::GET, "/dashboard/volumes") => Self::Volumes(namespace(request)),
            (&Method::POST, "/dashboard/session") => Self::SignIn,
            (&Method::DELETE, "/dashboard/session") => Self::SignOut,
            (&Method::GET, "/dashboard/session/sso") => Self::DescribeLogin,
            (&Method::POST, "/dashboard/session/sso") => Self::StartLogin,
            (&Method::POST, "/dashboard/session/sso/poll") => Self::PollLogin,
            (&Method::POST, "/dashboard/command") => Self::Command,
            (&Method::GET, path) => {
                path.strip_prefix("/dashboard/").map_or(Self::Api, |name| Self::Asset(name.to_owned()))
            }
            _ => Self::Api,
        }
    }
}

/// Returns the query parameter `namespace`. The name of a namespace needs no decoding.
fn namespace<Body>(request: &Request<Body>) -> Option<String> {
    let value = request.uri().query()?.split('&').find_map(|pair| pair.strip_prefix("namespace="))?;
    (!value.is_empty()).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_browsers_are_redirected_from_the_root() {
        let route = |path: &str, accept: &str| Route::of(&Request::get(path).header(ACCEPT, accept).body(()).unwrap());
        assert_eq!(route("/", "text/html,*/*"), Route::Redirect);
        assert_eq!(route("/", "application/json"), Route::Api);
        assert_eq!(route("/api/v1/pods", "text/html"), Route::Api);
        assert_eq!(route("/dashboard/main.js", "*/*"), Route::Asset("main.js".to_owned()));
    }

    #[test]
    fn volumes_are_selected_by_namespace() {
        let route = |path: &str| Route::of(&Request::get(path).body(()).unwrap());
        assert_eq!(route("/dashboard/volumes?namespace=shop"), Route::Volumes(Some("shop".to_owned())));
        assert_eq!(route("/dashboard/volumes?namespace="), Route::Volumes(None));
    }
}
