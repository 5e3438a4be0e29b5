//! Partial parsing of stored documents.
//!
//! Every member indexes every version of every object, and building the JSON tree would be most of
//! that work. A summary has only the fields from which the indexes and the field cache are derived.
//!
//! Invariant: both are the same for the summary as for the whole object. Debug builds check this.

use std::fmt;

use quorate_proto::kv::txn::Document;
use serde::de::{Deserialize as _, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use self::Projection::{All, Each, Only};
use super::{Object, ObjectError, field_cache::DISPLACED_UNTIL, www_alias::WWW_REDIRECT};

/// The parts of a JSON value to keep.
#[derive(Clone, Copy)]
enum Projection {
    All,
    /// These fields of a map.
    Only(&'static [(&'static str, Projection)]),
    /// The same part of each item of a list.
    Each(&'static Projection),
}

const SUMMARY: Projection = Only(&[
    ("apiVersion", All),
    ("eventTime", All),
    ("firstTimestamp", All),
    ("kind", All),
    ("lastTimestamp", All),
    ("metadata", METADATA),
    ("series", All),
    ("spec", SPEC),
    ("status", STATUS),
]);

const METADATA: Projection = Only(&[
    (
        "annotations",
        Only(&[
            (DISPLACED_UNTIL, All),
            (WWW_REDIRECT, All),
            ("metallb.io/loadBalancerIPs", All),
            ("metallb.universe.tf/loadBalancerIPs", All),
        ]),
    ),
    ("creationTimestamp", All),
    ("deletionGracePeriodSeconds", All),
    ("deletionTimestamp", All),
    ("finalizers", All),
    ("labels", All),
    ("name", All),
    ("namespace", All),
    ("ownerReferences", All),
    ("resourceVersion", All),
    ("selfLink", All),
    ("uid", All),
]);

const SPEC: Projection = Only(&[
    ("clusterIP", All),
    ("containers", CONTAINERS),
    ("csi", Only(&[("driver", All), ("volumeHandle", All)])),
    ("defaultBackend", All),
    ("externalIPs", All),
    ("fc", All),
    ("flexVolume", Only(&[("driver", All)])),
    ("hostNetwork", All),
    ("hostname", All),
    ("initContainers", CONTAINERS),
    ("iscsi", All),
    ("loadBalancerClass", All),
    ("loadBalancerIP", All),
    ("nodeName", All),
    ("podCIDR", All),
    ("ports", All),
    ("providerID", All),
    ("resourceClaims", Each(&Only(&[]))),
    ("rules", Each(&Only(&[("host", All)]))),
    ("source", Only(&[("persistentVolumeName", All)])),
    ("subdomain", All),
    ("taints", All),
    ("tls", All),
    ("type", All),
    ("volumes", Each(&Only(&[("ephemeral", Only(&[])), ("name", All), ("persistentVolumeClaim", All)]))),
]);

const CONTAINERS: Projection = Each(&Only(&[("ports", All), ("restartPolicy", All)]));

const STATUS: Projection = Only(&[
    ("addresses", All),
    ("conditions", Each(&Only(&[("lastTransitionTime", All), ("status", All), ("type", All)]))),
    ("loadBalancer", All),
    ("nodeInfo", Only(&[("architecture", All), ("containerRuntimeVersion", All)])),
    ("phase", All),
    ("podIP", All),
    ("reason", All),
    ("volumesAttached", All),
    ("volumesInUse", All),
]);

impl Object {
    /// Parses the summary of a document. Parses all of it if a field has an unexpected type, as it may
    /// in a custom resource.
    pub(crate) fn summary_of(document: &Document) -> Result<Self, ObjectError> {
        let summary = str::from_utf8(&document.0).ok().and_then(|text| {
            let mut parser = serde_json::Deserializer::from_str(text);
            SUMMARY.deserialize(&mut parser).ok().filter(|_| parser.end().is_ok())
        });
        summary.map_or_else(|| Self::from_document(document), Self::from_value)
    }
}

impl<'de> DeserializeSeed<'de> for Projection {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self {
            All => Value::deserialize(deserializer),
            Only(fields) => deserializer.deserialize_map(Fields(fields)),
            Each(item) => deserializer.deserialize_seq(Items(*item)),
        }
    }
}

struct Fields(&'static [(&'static str, Projection)]);

impl<'de> Visitor<'de> for Fields {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(name) = map.next_key::<&str>()? {
            match self.0.iter().find(|(known, _)| *known == name) {
                Some((_, part)) => _ = kept.insert(name.to_owned(), map.next_value_seed(*part)?),
                None => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(kept.into())
    }
}

struct Items(Projection);

impl<'de> Visitor<'de> for Items {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| list.next_element_seed(self.0).transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::run_mutations;

    use super::*;

    const POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a","ownerReferences":[{"uid":"u"}]},
        "spec":{"containers":[{"image":"web","ports":[{"containerPort":80,"name":"http"}]}],"nodeName":"n1"},
        "status":{"conditions":[{"status":"True","type":"Ready"}],"podIP":"10.214.1.2"}}"#;

    #[test]
    fn summary_skips_other_fields_unless_a_type_is_unexpected() {
        let has_image = |text: String| Object::summary_of(&Document(text.into())).unwrap().to_string().contains("web");
        assert!(!has_image(POD.to_owned()));
        assert!(has_image(POD.replace("nodeName", "volumes")));
    }

    #[test]
    fn summary_of_a_mutated_document_agrees_with_a_full_parse() {
        let check = |bytes: &[u8]| {
            let document = Document(bytes.to_vec().into());
            let (summary, whole) = (Object::summary_of(&document).ok(), Object::from_document(&document).ok());
            assert_eq!(summary.as_ref().map(Object::cached), whole.as_ref().map(Object::cached));
        };
        run_mutations(check, vec![POD.into()]);
    }
}
