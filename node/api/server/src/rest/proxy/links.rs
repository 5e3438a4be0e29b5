//! Rewrites the absolute paths in a proxied response, so that a browser stays behind the proxy.

use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{
    Response,
    header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue, LOCATION},
};
use quorate_http::http1::Body;
use regex::bytes::{Captures, Regex};

use super::unavailable;
use crate::{
    budgets::{Resource, TenantBudgets},
    rest::status::HttpError,
};

/// Size beyond which a page is passed on unchanged, in bytes.
const MAX_PAGE: usize = 4 << 20;

/// The step in which a page is counted, in bytes. Its chunks can be as small as one byte.
const PERMIT_SIZE: usize = 16 << 10;

/// The start of a link attribute whose value is an absolute path.
static LINK: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r#"(?i-u)(\s(?:href|src|action)\s*=\s*["'])(/[^/])"#).ok());

/// Puts `prefix` in front of the absolute paths in the `Location` header and in an HTML body.
pub(super) async fn rewrite(
    response: Response<Body>,
    prefix: &str,
    budgets: &TenantBudgets,
) -> Result<Response<Body>, HttpError> {
    let (mut head, mut body) = response.into_parts();
    let location = head.headers.get(LOCATION).and_then(|location| location.to_str().ok());
    let path = location.filter(|location| location.starts_with('/') && !location.starts_with("//"));
    if let Some(Ok(location)) = path.map(|path| HeaderValue::try_from(format!("{prefix}{path}"))) {
        head.headers.insert(LOCATION, location);
    }
    let is_html = head.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
    if !is_html || head.headers.contains_key(CONTENT_ENCODING) {
        return Ok(Response::from_parts(head, body));
    }
    let mut page = Vec::new();
    // A pod can keep its page incomplete, so the page counts as an unread response while it arrives.
    let mut permits = Vec::new();
    while let Some(chunk) = body.try_next().await.map_err(|error| unavailable(&error))? {
        page.extend_from_slice(&chunk);
        while permits.len() < page.len() / PERMIT_SIZE {
            permits.push(budgets.try_acquire(Resource::UnreadResponses, PERMIT_SIZE)?);
        }
        if page.len() > MAX_PAGE {
            return Ok(Response::from_parts(head, stream::iter([Ok(Bytes::from(page))]).chain(body).boxed()));
        }
    }
    Ok(Response::from_parts(head, stream::iter([Ok(prefix_links(page, prefix))]).boxed()))
}

fn prefix_links(page: Vec<u8>, prefix: &str) -> Bytes {
    let Some(link) = &*LINK else { return page.into() };
    let replace = |found: &Captures<'_>| [&found[1], prefix.as_bytes(), &found[2]].concat();
    link.replace_all(&page, replace).into_owned().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_paths_get_the_prefix() {
        let page = r#"<a href="/a"><img SRC='/'><a href="b"><a href="//example.com/c"> href=/d"#;
        let expected = r#"<a href="/p/a"><img SRC='/p/'><a href="b"><a href="//example.com/c"> href=/d"#;
        assert_eq!(prefix_links(page.into(), "/p"), expected);
    }
}
