//! One DNS exchange with an upstream server: UDP first, and TCP if the response is truncated.
//!
//! Each UDP query has a random ID and a random source port. hickory ignores a datagram unless its
//! source, ID and question match the query (RFC 5452). EDNS options apply to one hop only, so none
//! of the client's are sent.

use std::{net::SocketAddr, time::Duration};

use hickory_net::{
    NetError,
    runtime::TokioRuntimeProvider,
    udp::UdpClientStream,
    xfer::{DnsRequestSender as _, FirstAnswer as _},
};
use hickory_proto::{
    op::{DnsRequest, DnsRequestOptions, DnsResponse, Edns, Message, Query, ResponseCode},
    rr::{DNSClass, LowerName, RecordType},
};
use tokio::{io::AsyncReadExt as _, net::TcpStream};

use crate::{
    framing,
    message::{DnssecFlags, MAX_UDP_PAYLOAD},
};

/// Timeout for a UDP query, including hickory's retransmissions.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts of a client's query that determine the upstream response. It is also the cache key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct UpstreamQuery {
    pub(super) name: LowerName,
    pub(super) kind: RecordType,
    pub(super) flags: DnssecFlags,
}

impl UpstreamQuery {
    /// Builds the query message, with a new random ID.
    fn to_message(&self, with_edns: bool) -> Message {
        let mut message = Message::query();
        message.add_query(Query::query(self.name.clone().into(), self.kind));
        message.metadata.recursion_desired = true;
        message.metadata.checking_disabled = self.flags.checking_disabled;
        // Always request the AD bit, so that one cached response serves clients with and without it.
        message.metadata.authentic_data = true;
        if with_edns {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_UDP_PAYLOAD).set_dnssec_ok(self.flags.dnssec_ok);
            message.set_edns(edns);
        }
        message
    }
}

/// Sends a query to `server` and returns its complete response, with any response code. The caller
/// must limit the total time.
pub(super) async fn exchange(server: SocketAddr, query: &UpstreamQuery) -> Result<DnsResponse, NetError> {
    let mut with_edns = true;
    let mut response = match over_udp(server, query.to_message(with_edns)).await {
        Err(NetError::Timeout) => over_udp(server, query.to_message(with_edns)).await?,
        result => result?,
    };
    // The server does not implement EDNS (RFC 6891 §7).
    if response.response_code == ResponseCode::FormErr && response.edns.is_none() {
        with_edns = false;
        response = over_udp(server, query.to_message(with_edns)).await?;
    }
    if response.truncation {
        response = over_tcp(server, &query.to_message(with_edns)).await?;
    }
    if response.all_sections().any(|record| record.dns_class != DNSClass::IN) {
        return Err("the response contains a record of another class than the query".into());
    }
    Ok(response)
}

async fn over_udp(server: SocketAddr, query: Message) -> Result<DnsResponse, NetError> {
    let client = UdpClientStream::builder(server, TokioRuntimeProvider::default());
    let mut client = client.with_timeout(Some(ATTEMPT_TIMEOUT)).build();
    client.send_message(DnsRequest::new(query, DnsRequestOptions::default())).first_answer().await
}

async fn over_tcp(server: SocketAddr, query: &Message) -> Result<DnsResponse, NetError> {
    let bytes = query.to_vec()?;
    let mut stream = TcpStream::connect(server).await?;
    framing::write(&mut stream, &bytes).await?;
    let mut buffer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut buffer).await?;
    let response = DnsResponse::from_buffer(buffer)?;
    if response.id != query.id || response.queries != query.queries {
        return Err("the ID or question of the TCP response does not match the query".into());
    }
    if response.truncation {
        return Err(NetError::Truncated);
    }
    Ok(response)
}
