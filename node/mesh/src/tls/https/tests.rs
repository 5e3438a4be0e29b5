//! Who is let in over HTTPS, and what the others are told.

use futures_util::FutureExt as _;
use quorate_proto::error::chain;
use rustls::{ClientConfig, sign::SingleCertAndKey, version::TLS13};
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::*;
use crate::{
    ClusterAuthority, Credentials, Identity, UserIdentity,
    pki::certificate::ANY_NODE,
    testing::{Chance, Node, Start, Still, authority, days, identity, wall, within},
    tls::{self, Wall},
};

fn ada(authority: &ClusterAuthority, day: i64) -> Credentials {
    UserIdentity::issue(authority, "ada", days(day), &Chance::new(5)).unwrap().credentials
}

/// Calls a node as `kubectl` does, by the name that every node has. Whom it let in, or why nobody; and what the caller heard.
async fn call(to: &Node, who: Option<&Credentials>) -> (String, String) {
    let clock = Arc::new(Wall(Arc::new(Still::default())));
    let builder = ClientConfig::builder_with_details(tls::provider(), clock)
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(tls::roots(&to.authorities).unwrap());
    let mut config = match who {
        Some(who) => {
            let key = SingleCertAndKey::from(tls::certified_key(who).unwrap());
            builder.with_client_cert_resolver(Arc::new(key))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec!["h2".into(), "http/1.1".into()];
    let (connector, name) = (TlsConnector::from(Arc::new(config)), ServerName::try_from(ANY_NODE).unwrap());
    let (near, far) = tokio::io::duplex(1 << 14);
    let serve = async {
        match to.mesh.https().accept(far).await {
            Ok((user, mut stream)) => {
                stream.write_all(b"hello").await.unwrap();
                stream.shutdown().await.unwrap();
                user.name
            }
            Err(error) => chain(&error),
        }
    };
    let ask = async {
        let mut heard = String::new();
        let asked = async { connector.connect(name, near).await?.read_to_string(&mut heard).await };
        match asked.await {
            Ok(_) => heard,
            Err(error) => format!("{error:?}"),
        }
    };
    Box::pin(within(async { tokio::join!(serve, ask) })).await
}

#[tokio::test]
async fn a_user_is_let_in_by_name_and_whoever_else_calls_is_told_why_not() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    assert_eq!(call(&n1, Some(&ada(&ca, 0))).await, ("ada".to_owned(), "hello".to_owned()));
    let node = identity(&ca, 2).credentials;
    assert_eq!(call(&n1, Some(&node)).await.0, "nodes do not ask over HTTPS");
    for (who, alert) in [
        (Some(ada(&authority(2), 0)), "UnknownCA"),
        (Some(ada(&ca, -400)), "CertificateExpired"),
        (None, "CertificateRequired"),
    ] {
        let (served, heard) = call(&n1, who.as_ref()).await;
        assert!(served.starts_with("the handshake failed: "), "{served}");
        assert!(heard.contains(alert), "{heard}");
    }
}

#[tokio::test]
async fn a_renewed_certificate_is_shown_from_the_next_connection_on() {
    let ca = authority(1);
    let ended = Identity::issue(&ca, NodeId(1), days(-40), &Chance::new(1)).unwrap();
    let n1 = Start::new(ended).run();
    let (_, heard) = call(&n1, Some(&ada(&ca, 0))).await;
    assert!(heard.contains("Expired"), "{heard}");
    n1.mesh.replace_identity(identity(&ca, 1)).unwrap();
    assert_eq!(call(&n1, Some(&ada(&ca, 0))).await.1, "hello");
}

#[tokio::test]
async fn a_users_connection_has_to_end_with_their_certificate_and_not_before() {
    let user = HttpsUser { name: "ada".to_owned(), not_after: wall(), clock: Arc::new(Still::default()) };
    within(user.expired()).await;
    let user = HttpsUser { not_after: days(1), ..user };
    assert_eq!(user.expired().now_or_never(), None);
}
