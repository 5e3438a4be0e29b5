//! Forwarding tests against a mock upstream server on loopback.

use std::{net::Ipv4Addr, sync::Arc};

use hickory_proto::{
    op::Edns,
    rr::{
        DNSClass, RData, Record,
        rdata::{CNAME, NS, NULL, SOA, SRV, opt::EdnsOption},
    },
};
use parking_lot::Mutex;
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use super::*;
use crate::{
    Transport, framing,
    responder::tests::{build_query, over_tcp, over_udp, start_with_zone},
};

/// Returns `host` in the zone `example.com`.
pub(super) fn name(host: &str) -> Name {
    Name::from_ascii(format!("{host}.example.com.")).unwrap()
}

pub(super) fn address(host: &str, ttl: u32) -> Record {
    Record::from_rdata(name(host), ttl, RData::A(Ipv4Addr::new(192, 0, 2, 1).into()))
}

pub(super) fn alias(host: &str, target: &str) -> Record {
    Record::from_rdata(name(host), 300, RData::CNAME(CNAME(name(target))))
}

pub(super) fn soa(minimum: u32) -> Record {
    let data = SOA::new(name("ns"), name("admin"), 1, 3600, 600, 86_400, minimum);
    Record::from_rdata(name("ns").base_name(), 3600, RData::SOA(data))
}

/// Returns an RRSIG record, which the forwarder must treat as opaque.
fn signature(host: &str) -> Record {
    Record::from_rdata(name(host), 300, RData::Unknown { code: RecordType::RRSIG, rdata: NULL::with(vec![0xc0; 80]) })
}

fn query(host: &str, kind: RecordType) -> Message {
    let mut message = build_query(&name(host).to_ascii());
    message.queries[0].query_type = kind;
    message
}

fn with_dnssec_ok(mut query: Message) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(1232).set_dnssec_ok(true);
    query.set_edns(edns);
    query
}

fn has_dnssec_ok(message: &Message) -> bool {
    message.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok)
}

/// An upstream server on UDP and TCP that records its queries.
struct MockUpstream {
    address: SocketAddr,
    queries: Arc<Mutex<Vec<(Transport, Message)>>>,
    _running: DropGuard,
}

impl MockUpstream {
    /// Starts a server whose responses are the queries as modified by `edit`.
    async fn start(edit: impl Fn(&mut Message) + Send + Sync + 'static) -> Self {
        Self::start_raw(move |mut response, _| {
            edit(&mut response);
            vec![response]
        })
        .await
    }

    /// Starts a server that sends all messages that `respond` derives from an empty response.
    async fn start_raw(respond: impl Fn(Message, Transport) -> Vec<Message> + Send + Sync + 'static) -> Self {
        let (udp, tcp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (udp, tcp);
            }
        };
        let (address, queries) = (udp.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let received = Arc::clone(&queries);
        let handle = move |bytes: &[u8], transport| -> Vec<Vec<u8>> {
            let query = Message::from_vec(bytes).unwrap();
            received.lock().push((transport, query.clone()));
            let mut response = query.into_response();
            response.metadata.authentic_data = false;
            respond(response, transport).iter().map(|message| message.to_vec().unwrap()).collect()
        };
        let shutdown = CancellationToken::new();
        TaskTracker::new().spawn(shutdown.clone().run_until_cancelled_owned(async move {
            let mut buffer = [0; 512];
            loop {
                tokio::select! {
                    Ok((length, client)) = udp.recv_from(&mut buffer) => {
                        for response in handle(&buffer[..length], Transport::Udp) {
                            udp.send_to(&response, client).await.unwrap();
                        }
                    }
                    Ok((mut stream, _)) = tcp.accept() => {
                        let query = framing::read(&mut stream).await.unwrap().unwrap();
                        for response in handle(&query, Transport::Tcp) {
                            framing::write(&mut stream, &response).await.unwrap();
                        }
                    }
                }
            }
        }));
        Self { address, queries, _running: shutdown.drop_guard() }
    }

    /// Returns the queries received, without retransmissions.
    fn queries(&self) -> Vec<(Transport, Message)> {
        let mut queries = self.queries.lock().clone();
        queries.dedup();
        queries
    }
}

#[tokio::test]
async fn srv_behind_cname_keeps_all_sections() {
    let service = Record::from_rdata(name("_db._tcp.eu"), 300, RData::SRV(SRV::new(0, 5, 5432, name("db"))));
    let sections = (
        vec![alias("_db._tcp", "_db._tcp.eu"), service],
        vec![Record::from_rdata(name("eu"), 300, RData::NS(NS(name("ns"))))],
        vec![address("db", 300), address("ns", 300)],
    );
    let expected = sections.clone();
    let upstream = MockUpstream::start(move |response| {
        (response.answers, response.authorities, response.additionals) = sections.clone();
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    for host in ["_db._tcp", "_DB._tcp"] {
        let response = over_udp(&responder, &query(host, RecordType::SRV)).await;
        assert!(response.queries[0].name.eq_case(&name(host)));
        assert_eq!((response.answers, response.authorities, response.additionals), expected);
    }
    assert_eq!(upstream.queries().len(), 1, "the second response comes from the cache");
}

#[tokio::test]
async fn negative_response_keeps_cname_and_proof() {
    for code in [ResponseCode::NXDomain, ResponseCode::NoError] {
        let upstream = MockUpstream::start(move |response| {
            response.metadata.response_code = code;
            (response.answers, response.authorities) = (vec![alias("www", "gone")], vec![soa(60), signature("gone")]);
        })
        .await;
        let (responder, _guard) = start_with_zone(&[upstream.address]);
        let response = over_udp(&responder, &with_dnssec_ok(query("www", RecordType::A))).await;
        assert_eq!(response.metadata.response_code, code);
        assert_eq!(response.answers, [alias("www", "gone")]);
        assert_eq!(response.authorities, [soa(60), signature("gone")]);
    }
}

/// Responds like a validating resolver for a signed zone.
fn validate(response: &mut Message) {
    response.metadata.authentic_data = !response.metadata.checking_disabled;
    response.answers.push(address("web", 300));
    if has_dnssec_ok(response) {
        response.answers.push(signature("web"));
    }
}

#[tokio::test]
async fn dnssec_bits_are_forwarded_and_cached_separately() {
    let upstream = MockUpstream::start(validate).await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    // The query's DO, AD and CD bits, and the expected AD bit of the response.
    for (dnssec_ok, authentic_data, checking_disabled, authentic) in [
        (false, false, false, false),
        (false, true, false, true),
        (true, false, false, true),
        (true, true, true, false),
    ] {
        let mut request = query("web", RecordType::A);
        (request.metadata.authentic_data, request.metadata.checking_disabled) = (authentic_data, checking_disabled);
        let response = over_udp(&responder, &if dnssec_ok { with_dnssec_ok(request) } else { request }).await;
        assert_eq!(
            (has_dnssec_ok(&response), response.metadata.authentic_data, response.metadata.checking_disabled),
            (dnssec_ok, authentic, checking_disabled)
        );
        assert_eq!(response.answers.contains(&signature("web")), dnssec_ok);
    }
    assert_eq!(upstream.queries().len(), 3);
    assert!(upstream.queries().iter().all(|(_, query)| query.metadata.authentic_data));
}

#[tokio::test]
async fn external_name_service_gets_sections_but_no_ad_bit() {
    let upstream = MockUpstream::start(|response| {
        validate(response);
        response.additionals.push(address("ns", 300));
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    let response = over_udp(&responder, &with_dnssec_ok(build_query("out.shop.svc.cluster.local."))).await;
    assert_eq!((response.answers.len(), response.additionals.len()), (3, 1));
    assert!(!response.metadata.authentic_data, "the cluster's CNAME record is not signed");
}

#[tokio::test]
async fn client_id_and_edns_options_are_not_forwarded() {
    let upstream = MockUpstream::start(validate).await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    for host in ["a", "b", "c"] {
        let mut request = with_dnssec_ok(query(host, RecordType::A));
        let edns = request.edns.as_mut().unwrap().set_max_payload(4096);
        edns.options_mut().insert(EdnsOption::Unknown(10, vec![7; 8]));
        assert_eq!(over_udp(&responder, &request).await.metadata.id, 99);
    }
    assert!(upstream.queries().iter().any(|(_, query)| query.metadata.id != 99));
    for (_, query) in upstream.queries() {
        let edns = query.edns.unwrap();
        assert_eq!((edns.max_payload(), edns.options().as_ref().len()), (1232, 0));
    }
}

#[tokio::test]
async fn truncated_upstream_response_is_fetched_over_tcp() {
    let upstream = MockUpstream::start_raw(|mut response, transport| {
        response.metadata.truncation = transport == Transport::Udp;
        response.answers = vec![address("many", 300); if transport == Transport::Udp { 1 } else { 400 }];
        vec![response]
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    let request = query("many", RecordType::A);
    assert!(over_udp(&responder, &request).await.metadata.truncation);
    let complete = over_tcp(&responder, &[request]).await.remove(0);
    assert_eq!((complete.metadata.truncation, complete.answers.len()), (false, 400));
    assert_eq!(upstream.queries().iter().filter(|(transport, _)| *transport == Transport::Tcp).count(), 1);
}

#[tokio::test]
async fn upstream_without_edns_is_queried_without_it() {
    let upstream = MockUpstream::start(|response| match response.edns.take() {
        Some(_) => response.metadata.response_code = ResponseCode::FormErr,
        None => response.answers.push(address("web", 300)),
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    assert_eq!(over_udp(&responder, &query("web", RecordType::A)).await.answers, [address("web", 300)]);
}

#[tokio::test]
async fn error_code_is_returned_only_if_every_upstream_fails() {
    let working = MockUpstream::start(validate).await;
    for (sent, returned) in [
        (ResponseCode::Refused, ResponseCode::Refused),
        (ResponseCode::NotImp, ResponseCode::NotImp),
        (ResponseCode::ServFail, ResponseCode::ServFail),
        (ResponseCode::BADCOOKIE, ResponseCode::ServFail),
    ] {
        let failing = MockUpstream::start(move |response| response.metadata.response_code = sent).await;
        let (responder, _guard) = start_with_zone(&[failing.address]);
        let request = query("web", RecordType::A);
        assert_eq!(over_udp(&responder, &request).await.metadata.response_code, returned);
        responder.set_upstreams(&[failing.address, working.address]);
        assert_eq!(over_udp(&responder, &request).await.answers, [address("web", 300)]);
    }
}

/// Returns copies of a response with a wrong ID and with a wrong question.
fn mismatched(response: &Message) -> Vec<Message> {
    let (mut wrong_id, mut wrong_question) = (response.clone(), response.clone());
    wrong_id.metadata.id ^= 1;
    wrong_question.queries[0].name = name("other");
    vec![wrong_id, wrong_question]
}

#[tokio::test]
async fn mismatched_udp_responses_are_ignored() {
    let upstream = MockUpstream::start_raw(|mut response, _| {
        let mut responses = mismatched(&response);
        response.answers.push(address("web", 300));
        responses.push(response);
        responses
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    assert_eq!(over_udp(&responder, &query("web", RecordType::A)).await.answers, [address("web", 300)]);
}

#[tokio::test]
async fn invalid_tcp_response_gets_servfail() {
    for case in 0..4 {
        let upstream = MockUpstream::start_raw(move |mut response, transport| {
            response.answers.push(address("web", 300));
            let mut invalid = mismatched(&response);
            let mut wrong_class = response.clone();
            wrong_class.answers[0].dns_class = DNSClass::CH;
            response.metadata.truncation = true;
            invalid.extend([wrong_class, response.clone()]);
            vec![if transport == Transport::Udp { response } else { invalid.remove(case) }]
        })
        .await;
        let (responder, _guard) = start_with_zone(&[upstream.address]);
        let response = over_udp(&responder, &query("web", RecordType::A)).await;
        assert_eq!(response.metadata.response_code, ResponseCode::ServFail, "case {case}");
    }
}

#[tokio::test]
async fn special_use_names_are_not_forwarded() {
    let upstream = MockUpstream::start(validate).await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    for (name, kind, code, answer) in [
        ("app.localhost.", RecordType::A, ResponseCode::NoError, Some("127.0.0.1")),
        ("localhost.", RecordType::AAAA, ResponseCode::NoError, Some("::1")),
        ("localhost.", RecordType::MX, ResponseCode::NoError, None),
        ("1.0.0.127.in-addr.arpa.", RecordType::PTR, ResponseCode::NoError, Some("localhost.")),
        ("web.invalid.", RecordType::A, ResponseCode::NXDomain, None),
        ("web.onion.", RecordType::A, ResponseCode::NXDomain, None),
    ] {
        let mut request = build_query(name);
        request.queries[0].query_type = kind;
        let response = over_udp(&responder, &request).await;
        let data = response.answers.first().map(|record| record.data.to_string());
        assert_eq!((response.metadata.response_code, data.as_deref()), (code, answer), "{name}");
    }
    assert_eq!(upstream.queries(), []);
}

#[tokio::test]
async fn cluster_name_with_a_search_domain_is_not_forwarded() {
    let upstream = MockUpstream::start(|_| {}).await;
    for upstreams in [vec![upstream.address], Vec::new()] {
        let (responder, _guard) = start_with_zone(&upstreams);
        for name in ["web.shop.svc.cluster.local.lan.", "10-214-0-2.shop.POD.Cluster.local.corp.example."] {
            let response = over_udp(&responder, &build_query(name)).await;
            assert_eq!(response.metadata.response_code, ResponseCode::NXDomain, "{name}");
        }
    }
    assert!(upstream.queries().is_empty());
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    for name in ["cluster.local.example.com.", "web.svc.cluster.example.com."] {
        let response = over_udp(&responder, &build_query(name)).await;
        assert_eq!(response.metadata.response_code, ResponseCode::NoError, "{name}");
    }
}

#[tokio::test]
async fn probe_tells_a_failing_name_from_a_failing_server() {
    let upstream = MockUpstream::start(|response| {
        if response.queries[0].name == name("nas") {
            response.answers = vec![address("nas", 60)];
        } else {
            response.metadata.response_code = ResponseCode::ServFail;
        }
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    let forwarder = responder.upstream().unwrap();
    over_udp(&responder, &query("web", RecordType::A)).await;
    let activity = forwarder.take_activity();
    assert!(activity.has_failed && !activity.has_answered);
    assert!(!forwarder.probe().await);

    over_udp(&responder, &query("nas", RecordType::A)).await;
    let activity = forwarder.take_activity();
    assert!(activity.has_answered && !activity.has_failed);
    assert!(forwarder.probe().await);
}

#[tokio::test]
async fn server_that_refuses_every_query_has_not_answered() {
    let upstream = MockUpstream::start(|response| response.metadata.response_code = ResponseCode::Refused).await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    let forwarder = responder.upstream().unwrap();
    over_udp(&responder, &query("web", RecordType::A)).await;
    let activity = forwarder.take_activity();
    assert!(activity.has_failed && !activity.has_answered);
    assert!(!forwarder.probe().await);
}

#[tokio::test]
async fn server_that_denies_every_name_that_it_knew_has_not_answered() {
    let has_uplink = Arc::new(AtomicBool::new(true));
    let upstream = MockUpstream::start({
        let has_uplink = Arc::clone(&has_uplink);
        move |response| {
            if response.queries[0].name == name("web") && has_uplink.load(Ordering::Relaxed) {
                response.answers = vec![address("web", 60)];
            } else {
                response.metadata.response_code = ResponseCode::NXDomain;
            }
        }
    })
    .await;
    let (responder, _guard) = start_with_zone(&[upstream.address]);
    let forwarder = responder.upstream().unwrap();
    over_udp(&responder, &query("web", RecordType::A)).await;
    assert!(forwarder.take_activity().has_answered);
    over_udp(&responder, &query("absent", RecordType::A)).await;
    let activity = forwarder.take_activity();
    assert!(activity.has_failed && !activity.has_answered);
    assert!(forwarder.probe().await);

    has_uplink.store(false, Ordering::Relaxed);
    assert!(!forwarder.probe().await);
}
