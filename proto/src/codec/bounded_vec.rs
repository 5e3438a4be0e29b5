//! Length-limited list deserialization.
//!
//! An element can take one byte on the wire and a hundred in memory, so checking the length after
//! decoding would allow large allocations. Lists are rejected by their length prefix instead.
//!
//! Invariant: no element is decoded or allocated before the length has been checked.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, SeqAccess, Visitor, value::SeqAccessDeserializer},
};

/// Deserializes a list if `check` accepts its length.
pub(crate) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>, E: fmt::Display>(
    deserializer: D,
    check: fn(usize) -> Result<(), E>,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(BoundedVisitor { check, elements: PhantomData })
}

/// Deserializes a list of at most `MOST` elements. Choose a limit that no well-behaved peer
/// reaches.
pub(crate) fn at_most<'de, const MOST: usize, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    list(deserializer, |length| {
        if length > MOST { Err(format!("list has {length} elements, exceeding the limit of {MOST}")) } else { Ok(()) }
    })
}

struct BoundedVisitor<T, E> {
    check: fn(usize) -> Result<(), E>,
    elements: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>, E: fmt::Display> Visitor<'de> for BoundedVisitor<T, E> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
        (self.check)(list.size_hint().unwrap_or_default()).map_err(A::Error::custom)?;
        Vec::deserialize(SeqAccessDeserializer::new(list))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde::{Serialize, de::DeserializeOwned};

    use super::*;
    use crate::{
        codec::{self, cap},
        ids::{ClusterId, NodeId, RequestId},
        kv::{
            conditional_txn::OperationResult,
            lease::{Lease, LeaseId},
            query::Page,
            txn::{Document, Revision},
            watch::Update,
        },
        rpc::{
            ChangeKind, ClusterStatus, Request, Response, Table, TableRow,
            image::{ImageResponse, LoadedImage},
            kv::KvResponse,
        },
    };

    /// Returns the decoding error after changing the length prefix of an empty list in `value` to
    /// one million. `behind` is the number of bytes after that list.
    fn forged_length_error<T: Serialize + DeserializeOwned + fmt::Debug>(value: &T, behind: usize) -> String {
        let whole = codec::encode(value, cap::API).unwrap();
        let before = &whole[..whole.len() - behind - 1];
        let claims = [before, &[252], &1_000_000_u32.to_le_bytes()].concat();
        codec::decode::<T>(&claims, cap::API).unwrap_err().to_string()
    }

    #[test]
    fn oversized_list_is_rejected_before_decoding() {
        let (revision, text, object) = (Revision(1), String::new, Document(Bytes::new()));
        let table = |rows| Response::Table(Table { columns: Vec::new(), rows });
        let row = TableRow { namespace: text(), name: text(), cells: Vec::new() };
        let image = LoadedImage { name: text(), id: text(), nodes: Vec::new() };
        let id = LeaseId::new(1).unwrap();
        let status = ClusterStatus {
            cluster: ClusterId(1),
            node: NodeId(1),
            node_name: text(),
            leader: None,
            revision,
            simulated: false,
            members: Vec::new(),
        };
        let claims = [
            (forged_length_error(&Request::Report { request: RequestId(1), updates: Vec::new() }, 0), 10_000),
            (forged_length_error(&Response::Objects { revision, objects: Vec::new() }, 0), 10_000),
            (
                forged_length_error(
                    &Response::Changed { change: ChangeKind::Created, object, warnings: Vec::new() },
                    0,
                ),
                100_000,
            ),
            (forged_length_error(&Response::Tokens(Vec::new()), 0), 100_000),
            (forged_length_error(&Response::Endpoints(Vec::new()), 0), 10_000),
            (forged_length_error(&Response::Reasons(Vec::new()), 0), 10_000),
            (forged_length_error(&table(Vec::new()), 1), 50),
            (forged_length_error(&table(Vec::new()), 0), 5_000),
            (forged_length_error(&table(vec![row]), 0), 50),
            (forged_length_error(&status, 0), 10_000),
            (forged_length_error(&ImageResponse::Loaded(Vec::new()), 0), 50_000),
            (forged_length_error(&ImageResponse::Images(Vec::new()), 0), 50_000),
            (forged_length_error(&image, 0), 10_000),
            (forged_length_error(&Page::default(), 2), 20_000),
            (forged_length_error(&Update { revision, events: Vec::new() }, 0), 100_000),
            (forged_length_error(&Lease { id, ttl_seconds: 1, remaining_millis: 1, keys: Vec::new() }, 0), 20_000),
            (forged_length_error(&KvResponse::Leases { leases: Vec::new(), more: false }, 1), 200_000),
            (forged_length_error(&OperationResult::Deleted { count: 0, previous: Vec::new() }, 0), 20_000),
        ];
        for (message, limit) in claims {
            let expected = format!("malformed: list has 1000000 elements, exceeding the limit of {limit}");
            assert_eq!(message, expected);
        }
    }

    #[test]
    fn list_at_limit_decodes() {
        let longest = Response::Reasons(vec![String::new(); 10_000]);
        let sent = codec::encode(&longest, cap::API).unwrap();
        assert_eq!(codec::decode::<Response>(&sent, cap::API).unwrap(), longest);
    }
}
