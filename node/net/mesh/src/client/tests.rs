//! Tests for client connections and their error messages.

use quorate_proto::{
    codec::cap,
    testing::{FakeClock, SeededRandom},
};

use super::*;
use crate::testing::{TestNodeBuilder, authority, days, echo_request, identity, wall, with_timeout};

const DEAD_ENDPOINT: &str = "127.0.0.1:9";

async fn connect(endpoints: &[&str], identity: &UserIdentity) -> Result<Client, ClientError> {
    let endpoints: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    with_timeout(Client::connect(&endpoints, identity, Arc::new(FakeClock::default()))).await
}

#[tokio::test]
async fn connects_to_first_responding_member() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let ada = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(1)).unwrap();
    let client = connect(&[DEAD_ENDPOINT, &n1.address().to_string()], &ada).await.unwrap();
    let mut stream = client.open().await.unwrap();
    let response = with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
    assert_eq!(response, "client heard hi from user/ada for quorate-client/1");
    client.close().await;
}

#[tokio::test]
async fn dropping_finished_stream_sends_no_stop_sending() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let ada = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(1)).unwrap();
    let client = connect(&[&n1.address().to_string()], &ada).await.unwrap();
    let mut stream = client.open().await.unwrap();
    stream.write_frame(&"hi", cap::CONTROL).await.unwrap();
    stream.finish().unwrap();
    with_timeout(stream.read_frame::<String>(cap::CONTROL)).await.unwrap().unwrap();
    drop(stream);
    // Any pending frames for the first stream are sent with this request.
    let mut next = client.open().await.unwrap();
    with_timeout(echo_request(&mut next, "hi")).await.unwrap();
    assert_eq!(client.outbound.connection.stats().frame_tx.stop_sending, 0);
}

#[tokio::test]
async fn node_identity_can_connect_as_client() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let endpoints = [n1.address().to_string()];
    let clock = Arc::new(FakeClock::default());
    let client = with_timeout(Client::connect_as_node(&endpoints, &identity(&ca, 2), clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.unwrap().contains("from node/"));
}

#[tokio::test]
async fn client_without_certificate_verifies_the_cluster_by_pin_or_by_ca() {
    let (ca, other_ca) = (authority(1), authority(2));
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let endpoints = [n1.address().to_string()];
    let by_ca = |ca: &crate::ClusterAuthority| ClusterTrust::Authorities([ca.certificate().clone()].into());
    for trust in [ClusterTrust::Pin(ca.pin().unwrap()), by_ca(&ca)] {
        let connecting = Client::connect_as_bearer(&endpoints, &trust, Arc::new(FakeClock::default()));
        let client = Box::pin(with_timeout(connecting)).await.unwrap();
        let response = with_timeout(echo_request(&mut client.open().await.unwrap(), "hi")).await.unwrap();
        assert_eq!(response, "client heard hi from nobody for quorate-bearer/1");
    }
    for trust in [ClusterTrust::Pin(other_ca.pin().unwrap()), by_ca(&other_ca)] {
        let connecting = Client::connect_as_bearer(&endpoints, &trust, Arc::new(FakeClock::default()));
        let error = Box::pin(with_timeout(connecting)).await.unwrap_err();
        assert!(matches!(error, ClientError::OtherCluster { .. }), "{error}");
    }
}

#[tokio::test]
async fn idle_clients_without_certificate_do_not_lock_out_their_address() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let (endpoints, trust) = ([n1.address().to_string()], ClusterTrust::Pin(ca.pin().unwrap()));
    let mut idle = Vec::new();
    for _ in 0..=crate::quic::rate_limit::CONNECTIONS_PER_ADDRESS {
        let connecting = Client::connect_as_bearer(&endpoints, &trust, Arc::new(FakeClock::default()));
        let client = Box::pin(with_timeout(connecting)).await.unwrap();
        let response = with_timeout(echo_request(&mut client.open().await.unwrap(), "hi")).await.unwrap();
        assert!(response.starts_with("client heard hi"), "connection {}: {response}", idle.len());
        idle.push(client);
    }
}

#[tokio::test]
async fn unreachable_error_lists_all_attempts() {
    let ada = UserIdentity::issue(&authority(1), "ada", wall(), &SeededRandom::new(1)).unwrap();
    let error = connect(&[DEAD_ENDPOINT, "nowhere.invalid:7443"], &ada).await.unwrap_err();
    assert!(
        error.to_string().starts_with(
            "failed to connect to any cluster member (127.0.0.1:9: no response; nowhere.invalid:7443: failed to \
             resolve the host name"
        ),
        "{error}"
    );
    assert!(matches!(connect(&[], &ada).await, Err(ClientError::NoEndpoint)));
}

#[tokio::test]
async fn endpoint_of_other_cluster_is_reported() {
    let n1 = TestNodeBuilder::new(identity(&authority(2), 1)).run();
    let ada = UserIdentity::issue(&authority(1), "ada", wall(), &SeededRandom::new(1)).unwrap();
    let error = connect(&[&n1.address().to_string()], &ada).await.unwrap_err();
    assert!(
        matches!(&error, ClientError::OtherCluster { tried } if tried[0].because == "the server belongs to a different cluster")
    );
}

#[tokio::test]
async fn expired_certificate_is_rejected_with_the_reason() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let ada = UserIdentity::issue(&ca, "ada", days(-400), &SeededRandom::new(1)).unwrap();
    let client = connect(&[&n1.address().to_string()], &ada).await.unwrap();
    let refused = match client.open().await {
        Ok(mut stream) => {
            assert!(with_timeout(echo_request(&mut stream, "hi")).await.is_err());
            client.close_error().unwrap()
        }
        Err(error) => error,
    };
    assert!(matches!(refused, ClientError::Rejected { .. }), "{refused:?}");
    assert!(refused.to_string().contains("the caller's certificate has expired"), "{refused}");
}

#[test]
fn handshake_timeout_is_not_a_rejected_certificate() {
    let closed = |error_code| {
        let close = quinn::ConnectionClose { error_code, frame_type: None, reason: Vec::<u8>::new().into() };
        quinn::ConnectionError::ConnectionClosed(close)
    };
    let abandoned = closed(quinn::TransportErrorCode::APPLICATION_ERROR);
    assert!(!is_rejection(&abandoned));
    assert!(describe_close(&abandoned).starts_with("the handshake timed out"));
    assert!(!is_rejection(&closed(quinn::TransportErrorCode::PROTOCOL_VIOLATION)));
    let unknown_ca = quinn::TransportErrorCode::crypto(48);
    assert!(is_rejection(&closed(unknown_ca)));
}
