//! Lists that are read only if they may be as long as they are.
//!
//! An element that takes one byte of a frame may take a hundred in memory: what is beyond a limit would take that, too, before anybody
//! could say so. A list says first how long it is, and is refused by that alone.
//!
//! Invariant: nothing of a list is read, and no memory taken for it, before its length was looked at.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, SeqAccess, Visitor, value::SeqAccessDeserializer},
};

/// Reads a list, unless its length is refused.
pub(crate) fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>, E: fmt::Display>(
    deserializer: D,
    check: fn(usize) -> Result<(), E>,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(List { check, elements: PhantomData })
}

/// Reads a list of at most so many elements, which are more than anybody honest sends.
pub(crate) fn at_most<'de, const MOST: usize, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    list(deserializer, |length| {
        if length > MOST { Err(format!("a list of {length} elements is beyond the limit of {MOST}")) } else { Ok(()) }
    })
}

struct List<T, E> {
    check: fn(usize) -> Result<(), E>,
    elements: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>, E: fmt::Display> Visitor<'de> for List<T, E> {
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
            Answer, ChangeKind, ClusterStatus, Request, Table, TableRow,
            image::{ImageAnswer, LoadedImage},
            kv::StoreAnswer,
        },
    };

    /// What is said of a value if its last list, which is empty and has so many bytes behind it, claims to have a million elements.
    fn claimed<T: Serialize + DeserializeOwned + fmt::Debug>(value: &T, behind: usize) -> String {
        let whole = codec::encode(value, cap::API).unwrap();
        let before = &whole[..whole.len() - behind - 1];
        let claims = [before, &[252], &1_000_000_u32.to_le_bytes()].concat();
        codec::decode::<T>(&claims, cap::API).unwrap_err().to_string()
    }

    #[test]
    fn a_list_that_claims_to_be_longer_than_any_honest_one_is_refused_before_any_of_it_is_read() {
        let (revision, text, object) = (Revision(1), String::new, Document(Bytes::new()));
        let table = |rows| Answer::Table(Table { columns: Vec::new(), rows });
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
            (claimed(&Request::Report { request: RequestId(1), facts: Vec::new() }, 0), 10_000),
            (claimed(&Answer::Objects { revision, objects: Vec::new() }, 0), 10_000),
            (claimed(&Answer::Changed { change: ChangeKind::Created, object, warnings: Vec::new() }, 0), 100_000),
            (claimed(&Answer::Tokens(Vec::new()), 0), 100_000),
            (claimed(&Answer::Endpoints(Vec::new()), 0), 10_000),
            (claimed(&Answer::Reasons(Vec::new()), 0), 10_000),
            (claimed(&table(Vec::new()), 1), 50),
            (claimed(&table(Vec::new()), 0), 5_000),
            (claimed(&table(vec![row]), 0), 50),
            (claimed(&status, 0), 10_000),
            (claimed(&ImageAnswer::Loaded(Vec::new()), 0), 50_000),
            (claimed(&ImageAnswer::Images(Vec::new()), 0), 50_000),
            (claimed(&image, 0), 10_000),
            (claimed(&Page::default(), 2), 20_000),
            (claimed(&Update { revision, events: Vec::new() }, 0), 100_000),
            (claimed(&Lease { id, ttl_seconds: 1, remaining_millis: 1, keys: Vec::new() }, 0), 20_000),
            (claimed(&StoreAnswer::Leases { leases: Vec::new(), more: false }, 1), 200_000),
            (claimed(&OperationResult::Deleted { count: 0, previous: Vec::new() }, 0), 20_000),
        ];
        for (said, limit) in claims {
            let expected = format!("malformed: a list of 1000000 elements is beyond the limit of {limit}");
            assert_eq!(said, expected);
        }
    }

    #[test]
    fn a_list_as_long_as_its_limit_is_read() {
        let longest = Answer::Reasons(vec![String::new(); 10_000]);
        let sent = codec::encode(&longest, cap::API).unwrap();
        assert_eq!(codec::decode::<Answer>(&sent, cap::API).unwrap(), longest);
    }
}
