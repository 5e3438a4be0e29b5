//! Tests of the Ingress controller's TLS, with real handshakes on loopback.

use quorate_proto::{
    clock::Timestamp,
    testing::{FakeClock, SeededRandom},
};
use rustls::{SupportedProtocolVersion, sign::CertifiedKey, version};
use tokio::{io::AsyncReadExt as _, net::TcpListener};

use super::*;
use crate::{
    testing::{openssl::Openssl, with_timeout},
    tls::{client_authorities::ClientCertificateError, outbound::connect_outbound},
};

/// A time within the lifetime of the certificates that [`Openssl`] creates.
const NOW: &str = "2100-01-01T00:00:00Z";

fn ingress_tls(time: &str) -> IngressTls {
    IngressTls::new(Arc::new(FakeClock::new(time.parse().unwrap())), &SeededRandom::new(1)).unwrap()
}

/// Returns the client's and the server's end of a connection.
async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client, listener.accept().await.unwrap().0)
}

/// Performs a handshake in which the client presents `identity`, and returns the server's result.
async fn present(
    tls: &IngressTls,
    authorities: &ClientAuthorities,
    identity: Option<CertifiedKey>,
    version: &'static SupportedProtocolVersion,
) -> io::Result<Option<ClientCertificate>> {
    let provider = Arc::new(ring_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(NoVerification(provider)));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![HTTP_1_0.into()];
    let (near, far) = socket_pair().await;
    let client = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("shop.test").unwrap(), near);
    let server = async { tls.accept(ClientHello::read(far).await?, None, Some(authorities)).await };
    let (_client, accepted) = Box::pin(with_timeout(async { tokio::join!(Box::pin(client), Box::pin(server)) })).await;
    accepted.map(|(_, peer)| peer)
}

#[test]
fn byte_order_marks_and_white_space_are_ignored() {
    let pair = WebCertificate::self_signed(NOW.parse().unwrap(), &SeededRandom::new(1)).unwrap();
    let pasted = |text: &str| format!("\u{feff}{}", text.replace('\n', "\t\r\n  "));
    ingress_tls(NOW).load(pasted(&pair.chain).as_bytes(), pasted(&pair.key).as_bytes()).unwrap();
}

#[tokio::test]
async fn certificate_is_selected_by_server_name() {
    let clock = Arc::new(FakeClock::new(NOW.parse().unwrap()));
    let random = SeededRandom::new(1);
    let authority = WebCertificate::authority(clock.wall(), &random).unwrap();
    let leaf = authority.issue(&["shop.test".to_owned()].into(), clock.wall(), &random).unwrap();
    let tls = ingress_tls(NOW);
    assert!(tls.load(leaf.chain.as_bytes(), authority.key.as_bytes()).is_err(), "the key must match");
    let certificate = tls.load(leaf.chain.as_bytes(), leaf.key.as_bytes()).unwrap();
    let bundle = Some(authority.chain.as_bytes());
    for (name, bundle, succeeds) in [("shop.test", bundle, true), ("a.test", bundle, false), ("a.test", None, true)] {
        let (near, far) = socket_pair().await;
        let server = async {
            let hello = ClientHello::read(far).await?;
            let selected = (hello.server_name().as_deref() == Some("shop.test")).then_some(&certificate);
            tls.accept(hello, selected, None).await
        };
        let client = connect_outbound(near, name.to_owned(), bundle, None, clock.clone());
        assert_eq!(tokio::join!(Box::pin(client), Box::pin(server)).0.is_ok(), succeeds, "{name}");
    }
}

#[tokio::test]
async fn version_1_certificate_and_abrupt_close_work_for_a_backend() {
    let openssl = Openssl::new();
    openssl.version_1("old", "/CN=old", "");
    let tls = ingress_tls(NOW);
    let certificate = tls.load(&openssl.read("old.crt"), &openssl.read("old.key")).unwrap();
    let (near, far) = socket_pair().await;
    let server = async {
        let hello = ClientHello::read(far).await.unwrap();
        let (mut stream, _) = tls.accept(hello, Some(&certificate), None).await.unwrap();
        stream.write_all(b"page").await.unwrap();
        stream.flush().await.unwrap();
    };
    let client = async {
        let mut text = String::new();
        tls.connect(near, "old", false).await.unwrap().read_to_string(&mut text).await.unwrap();
        text
    };
    assert_eq!(tokio::join!(Box::pin(client), Box::pin(server)).0, "page");
}

#[tokio::test]
async fn plain_http_gets_an_explanation() {
    let (mut near, far) = socket_pair().await;
    near.write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n").await.unwrap();
    near.shutdown().await.unwrap();
    assert!(Box::pin(ClientHello::read(far)).await.is_err());
    let mut response = String::new();
    near.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("expects HTTPS"), "{response}");
}

#[tokio::test]
async fn client_certificates_are_verified_after_the_handshake() {
    let openssl = Openssl::new();
    let signed = "-CA ca.crt -CAkey ca.key";
    let is_authority = "-addext basicConstraints=critical,CA:TRUE";
    let is_client = "-addext extendedKeyUsage=clientAuth";
    openssl.certificate("ca", "/CN=ca", is_authority);
    openssl.certificate("other", "/CN=ca", is_authority);
    openssl.certificate("middle", "/CN=middle", &format!("{is_authority} {signed}"));
    openssl.certificate("ada", "/O=Caf\u{e9},Inc/CN=ada/emailAddress=a@b", &format!("-utf8 {is_client} {signed}"));
    openssl.certificate("deep", "/CN=deep", &format!("{is_client} -CA middle.crt -CAkey middle.key"));
    openssl.certificate("foreign", "/CN=foreign", &format!("{is_client} -CA other.crt -CAkey other.key"));
    openssl.certificate("server", "/CN=server", &format!("-addext extendedKeyUsage=serverAuth {signed}"));
    openssl.certificate("revoked", "/CN=revoked", &format!("{is_client} {signed}"));
    let flagged = format!("{is_authority} {signed}");
    openssl.certificate("flagged-server", "/CN=a", &format!("{flagged} -addext extendedKeyUsage=serverAuth"));
    openssl.certificate("flagged-critical", "/CN=b", &format!("{flagged} -addext 1.2.3.4=critical,ASN1:NULL"));
    openssl.version_1("old", "/CN=old", signed);
    openssl.version_1("old-foreign", "/CN=old", "-CA other.crt -CAkey other.key");
    openssl.write("ca.cnf", "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n");
    openssl.write("index", "");
    openssl.run("ca -config ca.cnf -cert ca.crt -keyfile ca.key -revoke revoked.crt");
    openssl.run("ca -config ca.cnf -cert ca.crt -keyfile ca.key -gencrl -crldays 1 -out ca.crl");
    let bundle = openssl.read("ca.crt");
    assert!(ClientAuthorities::from_pem(b"", None).is_err());
    assert!(ClientAuthorities::from_pem(&bundle, Some(bundle.as_slice())).is_err());
    let authorities = ClientAuthorities::from_pem(&bundle, Some(openssl.read("ca.crl").as_slice())).unwrap();
    let identity = |names: &str| {
        let chain: Vec<u8> = names.split(' ').flat_map(|name| openssl.read(&format!("{name}.crt"))).collect();
        key_pair::load(&chain, &openssl.read(&format!("{}.key", names.split(' ').next().unwrap()))).unwrap()
    };
    let tls = ingress_tls(NOW);
    for version in [&version::TLS12, &version::TLS13] {
        assert!(present(&tls, &authorities, None, version).await.unwrap().is_none());
        for (names, depth, failure) in [
            ("ada", 0, None),
            ("old", 0, None),
            ("ca", 0, None),
            ("middle", 0, None),
            ("other", 0, Some(ClientCertificateError::UnknownIssuer)),
            ("flagged-server", 0, Some(ClientCertificateError::Invalid)),
            ("flagged-critical", 0, Some(ClientCertificateError::Invalid)),
            ("deep middle ca", 1, None),
            ("deep", 0, Some(ClientCertificateError::UnknownIssuer)),
            ("foreign", 0, Some(ClientCertificateError::UnknownIssuer)),
            ("old-foreign", 0, Some(ClientCertificateError::UnknownIssuer)),
            ("server", 0, Some(ClientCertificateError::Invalid)),
            ("revoked", 0, Some(ClientCertificateError::Revoked)),
        ] {
            let peer = present(&tls, &authorities, Some(identity(names)), version).await.unwrap().unwrap();
            assert_eq!((peer.depth, peer.failure), (depth, failure), "{names}");
        }
        let wrong_key = CertifiedKey::new(identity("ada").cert, identity("foreign").key);
        assert!(present(&tls, &authorities, Some(wrong_key), version).await.is_err());
    }

    let peer = present(&tls, &authorities, Some(identity("ada")), &version::TLS13).await.unwrap().unwrap();
    assert_eq!(peer.subject, r"emailAddress=a@b,CN=ada,O=Caf\C3\A9\,Inc");
    assert_eq!(peer.issuer, "CN=ca");
    assert_eq!(peer.pem.as_bytes(), openssl.read("ada.crt"));
    let later = ingress_tls("2300-01-01T00:00:00Z");
    for name in ["ada", "old"] {
        let peer = present(&later, &authorities, Some(identity(name)), &version::TLS13).await.unwrap().unwrap();
        assert_eq!(peer.failure, Some(ClientCertificateError::Lifetime), "{name}");
    }
}

#[test]
fn expired_authority_vouches_for_nobody_but_spares_the_rest_of_its_bundle() {
    let openssl = Openssl::new();
    let is_authority = "-addext basicConstraints=critical,CA:TRUE";
    openssl.certificate("current", "/CN=current", is_authority);
    openssl.certificate("expired", "/CN=expired", &format!("{is_authority} -days 1"));
    let now: Timestamp = NOW.parse().unwrap();
    assert!(ClientAuthorities::from_pem(&openssl.read("expired.crt"), None).unwrap().not_after() < now);
    let bundle = [openssl.read("expired.crt"), openssl.read("current.crt")].concat();
    let authorities = ClientAuthorities::from_pem(&bundle, None).unwrap();
    assert!(authorities.not_after() > now);
    let time = ingress_tls(NOW).server.clock.current_time().unwrap();
    for (issuer, failure) in [("current", None), ("expired", Some(ClientCertificateError::Lifetime))] {
        let options = format!("-addext extendedKeyUsage=clientAuth -CA {issuer}.crt -CAkey {issuer}.key");
        openssl.certificate("ada", "/CN=ada", &options);
        let chain = key_pair::load(&openssl.read("ada.crt"), &openssl.read("ada.key")).unwrap().cert;
        assert_eq!(authorities.verify(&chain, time).unwrap().failure, failure, "{issuer}");
    }
}
