//! What a client asked for, and the nginx variables that describe it.

use std::{borrow::Cow, net::IpAddr};

use hyper::{
    HeaderMap, Method, StatusCode, Uri,
    header::{HOST, HeaderValue},
    http::uri::Authority,
};
use quorate_routing::ingress::{Template, Variable};
use url::form_urlencoded::byte_serialize;

/// The host and port that a request names.
pub(crate) struct RequestedHost {
    pub authority: Authority,
    /// The same text as a header value.
    pub header: HeaderValue,
}

impl RequestedHost {
    /// Returns the host of a request, which an HTTP/1.0 client may omit. The request target overrides
    /// `Host` (RFC 9112, section 3.2.2).
    pub(crate) fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Option<Self>, StatusCode> {
        let mut lines = headers.get_all(HOST).iter();
        let line = lines.next();
        if lines.next().is_some() {
            return Err(StatusCode::BAD_REQUEST);
        }
        let host = match (uri.authority(), line) {
            (Some(authority), _) => {
                let header = HeaderValue::from_str(authority.as_str()).map_err(|_| StatusCode::BAD_REQUEST)?;
                Self { authority: authority.clone(), header }
            }
            (None, Some(line)) => {
                let authority = Authority::try_from(line.as_bytes()).map_err(|_| StatusCode::BAD_REQUEST)?;
                Self { authority, header: line.clone() }
            }
            (None, None) => return Ok(None),
        };
        if host.authority.as_str().contains('@') { Err(StatusCode::BAD_REQUEST) } else { Ok(Some(host)) }
    }

    /// Returns the name that rules are matched against: in lower case, without a port or a final dot.
    pub(crate) fn name(&self) -> Cow<'_, str> {
        let name = self.authority.host().trim_end_matches('.');
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) { name.to_ascii_lowercase().into() } else { name.into() }
    }
}

/// A request as its client sent it. Behind a trusted proxy, that is the proxy's client.
pub(crate) struct RequestFacts<'a> {
    pub client: IpAddr,
    pub is_https: bool,
    /// In lower case, without a port.
    pub host: &'a str,
    /// The host and port as sent.
    pub http_host: &'a str,
    pub method: &'a Method,
    /// The request target as sent.
    pub uri: &'a Uri,
    /// The normalized path.
    pub path: &'a str,
    pub request_id: &'a HeaderValue,
}

impl RequestFacts<'_> {
    /// Appends the value of a variable. A group has none, because only a route knows its groups.
    pub(crate) fn push_variable(&self, variable: Variable, text: &mut String) {
        match variable {
            Variable::Scheme => text.push_str(self.scheme()),
            Variable::Host => text.push_str(self.host),
            Variable::HttpHost => text.push_str(self.http_host),
            Variable::RequestUri => text.push_str(&self.request_uri()),
            Variable::EscapedRequestUri => text.extend(byte_serialize(self.request_uri().as_bytes())),
            // Unlike in nginx, reserved characters stay escaped, so the path cannot end a URL or a header.
            Variable::Uri => text.push_str(self.path),
            Variable::Args => text.push_str(self.query()),
            Variable::IsArgs => text.push_str(if self.query().is_empty() { "" } else { "?" }),
            Variable::RequestMethod => text.push_str(self.method.as_str()),
            Variable::RemoteAddr => text.push_str(&self.client.to_string()),
            Variable::RequestId => text.push_str(self.request_id.to_str().unwrap_or_default()),
            Variable::Group(_) => {}
        }
    }

    /// Replaces the variables of a template.
    pub(crate) fn expand(&self, template: &Template) -> String {
        template.expand(|variable, text| self.push_variable(variable, text))
    }

    /// Returns the absolute URL of the request.
    pub(crate) fn url(&self) -> String {
        format!("{}://{}{}", self.scheme(), self.http_host, self.request_uri())
    }

    /// Returns the path and the query as sent.
    pub(crate) fn request_uri(&self) -> String {
        match self.uri.query() {
            Some(query) => format!("{}?{query}", self.uri.path()),
            None => self.uri.path().to_owned(),
        }
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    fn query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_describe_the_request() {
        let uri = Uri::from_static("https://Shop.test:8443/x/../a%2Fb?q=1&r=2");
        let request_id = HeaderValue::from_static("id-1");
        let facts = RequestFacts {
            client: IpAddr::from([192, 0, 2, 7]),
            is_https: true,
            host: "shop.test",
            http_host: "Shop.test:8443",
            method: &Method::POST,
            uri: &uri,
            path: "/a%2Fb",
            request_id: &request_id,
        };
        assert_eq!(facts.url(), "https://Shop.test:8443/x/../a%2Fb?q=1&r=2");
        for (template, expected) in [
            ("$scheme://$host$uri$is_args$args", "https://shop.test/a%2Fb?q=1&r=2"),
            ("$http_host$request_uri", "Shop.test:8443/x/../a%2Fb?q=1&r=2"),
            ("rd=$escaped_request_uri", "rd=%2Fx%2F..%2Fa%252Fb%3Fq%3D1%26r%3D2"),
            ("$request_method,$remote_addr,$request_id", "POST,192.0.2.7,id-1"),
        ] {
            assert_eq!(facts.expand(&Template::parse(template).unwrap()), expected);
        }
    }
}
