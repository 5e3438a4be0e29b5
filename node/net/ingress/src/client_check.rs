//! Client certificates at the level of a request.
//!
//! The handshake accepts any certificate or none, and records the result. The decision is made here,
//! because a connection may carry requests for other hosts than the one of its handshake.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use hyper::{
    HeaderMap, StatusCode,
    header::{CONNECTION, HeaderName, HeaderValue},
};
use quorate_proto::clock::Timestamp;
use quorate_routing::ingress::{ClientCertificates, Pattern, PatternError, VerifyClient};
use thiserror::Error;
use url::form_urlencoded::byte_serialize;

use crate::{
    local_response::LocalResponse,
    tls::{ClientVerifier, PeerCertificate, TlsSession},
};

/// An `auth-tls-match-cn` that does not compile.
#[derive(Debug, Error)]
#[error("its `auth-tls-match-cn` is not a supported regular expression: {0}")]
pub(crate) struct InvalidSubjectPattern(PatternError);

/// The requirements of a host on its clients' certificates.
pub(crate) struct ClientCheck {
    settings: ClientCertificates,
    verifier: ClientVerifier,
    subject_pattern: Option<Pattern>,
}

impl ClientCheck {
    pub(crate) fn new(settings: &ClientCertificates, verifier: ClientVerifier) -> Result<Self, InvalidSubjectPattern> {
        let subject_pattern = settings.match_cn.as_deref().map(Pattern::unanchored).transpose();
        Ok(Self {
            settings: settings.clone(),
            verifier,
            subject_pattern: subject_pattern.map_err(InvalidSubjectPattern)?,
        })
    }

    /// Returns the verifier that handshakes for the host must use.
    pub(crate) const fn verifier(&self) -> &ClientVerifier {
        &self.verifier
    }

    /// Checks the connection of a request for `host`, and describes its certificate in the `ssl-client-*`
    /// headers. A connection without TLS has no session, and counts as one without a certificate.
    pub(crate) fn apply(
        &self,
        session: Option<&TlsSession>,
        host: &str,
        now: Timestamp,
        headers: &mut HeaderMap,
    ) -> Result<(), LocalResponse> {
        if session.is_some_and(|session| !self.is_own_session(session, host)) {
            // The client needs a new handshake. hyper omits the header in HTTP/2.
            let mut response = LocalResponse::from(StatusCode::MISDIRECTED_REQUEST);
            response.headers.push((CONNECTION, HeaderValue::from_static("close")));
            return Err(response);
        }
        let peer = session.and_then(|session| session.peer.as_ref());
        if let Some(failure) = self.failure(peer, now) {
            return Err(self.refusal(failure));
        }
        let subject = peer.map_or("", |peer| peer.subject.as_str());
        if let Some(pattern) = &self.subject_pattern
            && crate::matching::run([pattern], subject, || pattern.is_match(subject)) != Ok(true)
        {
            return Err(StatusCode::FORBIDDEN.into());
        }
        self.set_headers(peer, headers)
    }

    /// Returns whether the handshake was for `host`, and used the current CAs and revocation lists.
    fn is_own_session(&self, session: &TlsSession, host: &str) -> bool {
        let server_name = session.server_name.as_deref().unwrap_or_default().trim_end_matches('.');
        let has_verifier = session.client_verifier.as_ref().is_some_and(|used| Arc::ptr_eq(used, &self.verifier));
        // A client that connects to an address sends no server name.
        let is_address = || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        has_verifier && (server_name.eq_ignore_ascii_case(host) || (server_name.is_empty() && is_address()))
    }

    /// Returns the reason why a client's certificate, or the lack of one, is refused.
    fn failure<'a>(&self, peer: Option<&'a PeerCertificate>, now: Timestamp) -> Option<&'a str> {
        let Some(peer) = peer else {
            return (self.settings.verify == VerifyClient::On).then_some("none was sent");
        };
        if let Some(failure) = &peer.failure {
            return Some(failure);
        }
        if peer.depth > usize::from(self.settings.depth) {
            return Some("its chain is longer than `auth-tls-verify-depth` allows");
        }
        // A connection can outlive its certificate.
        (peer.not_after < now).then_some("it has expired")
    }

    fn refusal(&self, failure: &str) -> LocalResponse {
        if let Some(page) = &self.settings.error_page {
            return LocalResponse::redirect(StatusCode::FOUND, page);
        }
        let body = format!("this host requires a valid client certificate: {failure}\n");
        LocalResponse { body: Some(Bytes::from(body)), ..LocalResponse::from(StatusCode::BAD_REQUEST) }
    }

    fn set_headers(&self, peer: Option<&PeerCertificate>, headers: &mut HeaderMap) -> Result<(), LocalResponse> {
        let forged: Vec<HeaderName> = headers.keys().filter(|name| is_certificate_header(name)).cloned().collect();
        for name in forged {
            headers.remove(name);
        }
        let mut set = |name: &'static str, value: &str| -> Result<(), LocalResponse> {
            let value = HeaderValue::from_bytes(value.as_bytes());
            headers.insert(name, value.map_err(|_| self.refusal("its names contain control characters"))?);
            Ok(())
        };
        let Some(peer) = peer else { return set("ssl-client-verify", "NONE") };
        set("ssl-client-verify", "SUCCESS")?;
        set("ssl-client-subject-dn", &peer.subject)?;
        set("ssl-client-issuer-dn", &peer.issuer)?;
        if self.settings.pass_certificate {
            // Form encoding writes a space as `+`, which a percent decoder would keep.
            let escaped = byte_serialize(peer.pem.as_bytes()).collect::<String>().replace('+', "%20");
            set("ssl-client-cert", &escaped)?;
        }
        Ok(())
    }
}

/// Returns whether a backend may take a header for the proxy's description of a client certificate.
/// CGI does not distinguish `_` from `-`.
fn is_certificate_header(name: &HeaderName) -> bool {
    name.as_str().starts_with("ssl") && name.as_str().replace('_', "-").starts_with("ssl-client-")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "shop.test";
    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    fn settings(verify: VerifyClient) -> ClientCertificates {
        ClientCertificates {
            secret: "ca".to_owned(),
            verify,
            depth: 1,
            error_page: None,
            pass_certificate: true,
            match_cn: None,
        }
    }

    fn check(settings: &ClientCertificates) -> ClientCheck {
        ClientCheck::new(settings, Arc::new("authorities")).unwrap()
    }

    fn certificate() -> PeerCertificate {
        PeerCertificate {
            subject: "CN=ada,O=Shop".to_owned(),
            issuer: "CN=Shop CA".to_owned(),
            pem: "-----BEGIN CERTIFICATE-----\na+b=\n".to_owned(),
            depth: 1,
            not_after: NOW,
            failure: None,
        }
    }

    fn session(check: &ClientCheck, peer: Option<PeerCertificate>) -> TlsSession {
        TlsSession { server_name: Some(HOST.to_owned()), client_verifier: Some(Arc::clone(check.verifier())), peer }
    }

    /// Returns the headers for the backend, or the status of the refusal. The client sends its own description.
    fn outcome(check: &ClientCheck, session: Option<&TlsSession>) -> Result<HeaderMap, u16> {
        let mut headers = HeaderMap::new();
        headers.insert("ssl-client-subject-dn", HeaderValue::from_static("CN=root"));
        headers.insert("ssl_client_verify", HeaderValue::from_static("SUCCESS"));
        check.apply(session, HOST, NOW, &mut headers).map_err(|refusal| refusal.status.as_u16())?;
        Ok(headers)
    }

    #[test]
    fn backend_gets_only_the_verified_identity() {
        let check = check(&settings(VerifyClient::Optional));
        let headers = outcome(&check, Some(&session(&check, Some(certificate())))).unwrap();
        assert_eq!(headers.len(), 4);
        assert_eq!(headers["ssl-client-verify"], "SUCCESS");
        assert_eq!(headers["ssl-client-subject-dn"], "CN=ada,O=Shop");
        assert_eq!(headers["ssl-client-issuer-dn"], "CN=Shop CA");
        assert_eq!(headers["ssl-client-cert"], "-----BEGIN%20CERTIFICATE-----%0Aa%2Bb%3D%0A");
        for session in [None, Some(session(&check, None))] {
            let headers = outcome(&check, session.as_ref()).unwrap();
            assert_eq!(headers.len(), 1);
            assert_eq!(headers["ssl-client-verify"], "NONE");
        }
    }

    #[test]
    fn invalid_certificate_is_refused_even_if_optional() {
        let check = check(&settings(VerifyClient::Optional));
        for peer in [
            PeerCertificate { failure: Some("it is revoked".to_owned()), ..certificate() },
            PeerCertificate { depth: 2, ..certificate() },
            PeerCertificate { not_after: Timestamp::UNIX_EPOCH, ..certificate() },
        ] {
            assert_eq!(outcome(&check, Some(&session(&check, Some(peer)))), Err(400));
        }
    }

    #[test]
    fn required_certificate_cannot_be_avoided() {
        let required = check(&settings(VerifyClient::On));
        assert_eq!(outcome(&required, Some(&session(&required, None))), Err(400));
        assert_eq!(outcome(&required, None), Err(400), "plain HTTP");

        let valid = || session(&required, Some(certificate()));
        let other_authorities = check(&settings(VerifyClient::On));
        for session in [
            TlsSession { server_name: Some("blog.test".to_owned()), ..valid() },
            TlsSession { server_name: None, ..valid() },
            TlsSession { client_verifier: None, ..valid() },
            session(&other_authorities, Some(certificate())),
        ] {
            assert_eq!(outcome(&required, Some(&session)), Err(421));
        }

        let error_page = Some("https://help.test/".to_owned());
        assert_eq!(outcome(&check(&ClientCertificates { error_page, ..settings(VerifyClient::On) }), None), Err(302));
    }

    #[test]
    fn client_of_an_address_needs_no_server_name() {
        let check = check(&settings(VerifyClient::On));
        let session = TlsSession { server_name: None, ..session(&check, Some(certificate())) };
        for host in ["192.0.2.1", "[2001:db8::1]"] {
            assert!(check.apply(Some(&session), host, NOW, &mut HeaderMap::new()).is_ok(), "{host}");
        }
    }

    #[test]
    fn subject_must_match() {
        for (pattern, expected) in [("CN=(ada|bob),", None), ("CN=bob", Some(403))] {
            let match_cn = Some(pattern.to_owned());
            let check = check(&ClientCertificates { match_cn, ..settings(VerifyClient::Optional) });
            assert_eq!(outcome(&check, Some(&session(&check, Some(certificate())))).err(), expected);
            assert_eq!(outcome(&check, None), Err(403));
        }
    }
}
