//! POSIX access control lists, as Linux stores them in extended attributes and as `tar --acls` writes them.
//!
//! The reader returns a text record as an attribute that has the record's key as its name. No file system
//! stores that, so [`convert_text`] must replace it.

use crate::metadata::{Attribute, Metadata};

/// The attribute with the ACL that controls access to a file.
pub const ACCESS: &[u8] = b"system.posix_acl_access";

/// The attribute with the ACL that the new entries of a directory inherit.
pub const DEFAULT: &[u8] = b"system.posix_acl_default";

/// An ACL that has only the format's version. Setting it removes the file's ACL.
pub const EMPTY: [u8; 4] = 2_u32.to_le_bytes();

/// The prefix of the PAX records that hold ACLs as text.
pub(crate) const RECORD_PREFIX: &[u8] = b"SCHILY.acl.";

const ACCESS_RECORD: &[u8] = b"SCHILY.acl.access";
const DEFAULT_RECORD: &[u8] = b"SCHILY.acl.default";

const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// The ID of an entry that names nobody.
const NO_ID: u32 = u32::MAX;

const ENTRY_BYTES: usize = 8;

const PERMISSIONS: [(char, u16); 3] = [('r', 4), ('w', 2), ('x', 1)];

/// A user or group that a text record gives only by name, as GNU tar does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principal<'a> {
    /// The name of a user.
    User(&'a str),
    /// The name of a group.
    Group(&'a str),
}

/// Compared in field order, which is the order that the kernel requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AclEntry {
    tag: u16,
    id: u32,
    permissions: u16,
}

/// Replaces the text records by the attributes that Linux stores. An entry whose ID `look_up` does not find is
/// left out. A record that is no valid ACL remains as it is.
pub fn convert_text(metadata: &mut Metadata, mut look_up: impl FnMut(Principal<'_>) -> Option<u32>) {
    for (name, record) in [(ACCESS, ACCESS_RECORD), (DEFAULT, DEFAULT_RECORD)] {
        let Some(text) = metadata.attribute(record) else { continue };
        // The binary form has the IDs of the machine that wrote the archive.
        if metadata.attribute(name).is_none() {
            let Some(entries) = parse(text, &mut look_up) else { continue };
            let mask = entries.iter().find(|entry| entry.tag == MASK);
            if name == ACCESS
                && let Some(mask) = mask
            {
                // The group's bits of a mode are the mask, but bsdtar writes those of the owning group.
                metadata.mode = (metadata.mode & !0o070) | (u32::from(mask.permissions) << 3);
            }
            // Without a mask, an access ACL says no more than the mode.
            if name == DEFAULT || mask.is_some() {
                metadata.attributes.push(Attribute { name: name.to_vec(), value: encode(&entries) });
            }
        }
        metadata.attributes.retain(|attribute| attribute.name != record);
    }
}

/// Parses entries of the form `user:NAME:rwx`, after which bsdtar and star write `:ID`.
fn parse(text: &[u8], look_up: &mut impl FnMut(Principal<'_>) -> Option<u32>) -> Option<Vec<AclEntry>> {
    let lines = str::from_utf8(text).ok()?.lines();
    let without_comments = lines.map(|line| line.split_once('#').map_or(line, |(entries, _)| entries));
    let mut entries = Vec::new();
    for entry in without_comments.flat_map(|line| line.split(',')).map(str::trim).filter(|entry| !entry.is_empty()) {
        let mut fields = entry.split(':');
        let (keyword, name) = (fields.next()?, fields.next()?);
        let permissions = parse_permissions(fields.next()?)?;
        let number = fields.next().unwrap_or(name).parse::<u32>().ok();
        let (tag, id) = match (keyword, name) {
            ("user", "") => (OWNER, Some(NO_ID)),
            ("group", "") => (OWNING_GROUP, Some(NO_ID)),
            ("mask", "") => (MASK, Some(NO_ID)),
            ("other", "") => (OTHER, Some(NO_ID)),
            ("user", _) => (USER, number.or_else(|| look_up(Principal::User(name)))),
            ("group", _) => (GROUP, number.or_else(|| look_up(Principal::Group(name)))),
            _ => return None,
        };
        entries.extend(id.map(|id| AclEntry { tag, id, permissions }));
    }
    entries.sort_unstable();
    is_valid(&entries).then_some(entries)
}

fn parse_permissions(letters: &str) -> Option<u16> {
    let mut permissions = 0;
    for letter in letters.chars().filter(|letter| *letter != '-') {
        let (_, bit) = PERMISSIONS.into_iter().find(|(known, _)| *known == letter)?;
        permissions |= bit;
    }
    Some(permissions)
}

/// Returns whether the kernel accepts these sorted entries.
fn is_valid(entries: &[AclEntry]) -> bool {
    let has = |tag: u16| entries.iter().any(|entry| entry.tag == tag);
    let has_duplicates = entries.windows(2).any(|pair| pair[0].tag == pair[1].tag && pair[0].id == pair[1].id);
    let lacks_id = entries.iter().any(|entry| matches!(entry.tag, USER | GROUP) && entry.id == NO_ID);
    let lacks_mask = (has(USER) || has(GROUP)) && !has(MASK);
    has(OWNER) && has(OWNING_GROUP) && has(OTHER) && !has_duplicates && !lacks_id && !lacks_mask
}

fn encode(entries: &[AclEntry]) -> Vec<u8> {
    let mut value = EMPTY.to_vec();
    for entry in entries {
        value.extend(entry.tag.to_le_bytes());
        value.extend(entry.permissions.to_le_bytes());
        value.extend(entry.id.to_le_bytes());
    }
    value
}

/// Returns the key and the text of the record for an attribute, if that is an ACL with entries.
pub(crate) fn text_record(attribute: &Attribute) -> Option<(&'static [u8], String)> {
    let key = match attribute.name.as_slice() {
        ACCESS => ACCESS_RECORD,
        DEFAULT => DEFAULT_RECORD,
        _ => return None,
    };
    let (encoded, rest) = attribute.value.strip_prefix(EMPTY.as_slice())?.as_chunks::<ENTRY_BYTES>();
    if encoded.is_empty() || !rest.is_empty() {
        return None;
    }
    let mut entries = Vec::new();
    for bytes in encoded {
        let permissions = u16::from_le_bytes([bytes[2], bytes[3]]);
        let letters = PERMISSIONS.map(|(letter, bit)| if permissions & bit == 0 { '-' } else { letter });
        let letters = String::from_iter(letters);
        let id = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]);
        entries.push(match u16::from_le_bytes([bytes[0], bytes[1]]) {
            OWNER => format!("user::{letters}"),
            USER => format!("user:{id}:{letters}"),
            OWNING_GROUP => format!("group::{letters}"),
            GROUP => format!("group:{id}:{letters}"),
            MASK => format!("mask::{letters}"),
            OTHER => format!("other::{letters}"),
            _ => return None,
        });
    }
    Some((key, entries.join(",")))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::btree_map, prelude::*, test_runner::RngSeed};

    use super::*;

    fn converted(record: &[u8], text: &str) -> Metadata {
        let attributes = vec![Attribute { name: record.to_vec(), value: text.into() }];
        let mut metadata = Metadata { mode: 0o2604, attributes, ..Metadata::default() };
        convert_text(&mut metadata, |principal| match principal {
            Principal::User("daemon") => Some(1),
            Principal::Group("adm") => Some(4),
            _ => None,
        });
        metadata
    }

    #[test]
    fn texts_of_gnu_tar_and_bsdtar_give_the_same_acl_and_mode() {
        let expected = "user::rw-,user:1:rw-,user:4321:r--,group::---,group:4:r--,mask::r--,other::r--";
        for text in [
            "user::rw-\nuser:daemon:rw-\nuser:4321:r--\ngroup::---\ngroup:adm:r--\nmask::r--\nother::r--\n",
            "user::rw-,group::---,other::r--,user:elsewhere:rw-:1,user:4321:r--,group:adm:r--:4,mask::r--",
            "user::rw\nuser:1:rw\t#effective:r\nuser:4321:r,user:unknown:rwx\ngroup::-,group:4:r,mask::r,other::r",
        ] {
            let metadata = converted(ACCESS_RECORD, text);
            let [attribute] = metadata.attributes.as_slice() else { panic!("{metadata:?}") };
            assert_eq!(text_record(attribute), Some((ACCESS_RECORD, expected.to_owned())), "{text}");
            assert_eq!(metadata.mode, 0o2644);
        }
    }

    #[test]
    fn only_a_default_acl_is_kept_without_a_mask() {
        let text = "user::rwx\ngroup::r-x\nother::r-x\n";
        assert!(converted(ACCESS_RECORD, text).attributes.is_empty());
        assert!(converted(DEFAULT_RECORD, text).attribute(DEFAULT).is_some());
    }

    #[test]
    fn invalid_text_remains() {
        for text in [
            "user::rwx",
            "user::rwx,group::r-x,other::r-x,user:1:r--",
            "user::rwx,group::r-x,other::r-x,other::---",
            "user::rwz,group::r-x,other::r-x",
            "user::rwx,group::r-x,other::r-x,mask::rwx,user:4294967295:r--",
        ] {
            let metadata = converted(ACCESS_RECORD, text);
            assert_eq!(metadata.attributes, [Attribute { name: ACCESS_RECORD.to_vec(), value: text.into() }]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_is_read_back_as_written(
            named in btree_map((any::<bool>(), 0..NO_ID), 0..8_u16, 0..20),
            bits in 0..8_u16,
        ) {
            let unnamed = [OWNER, OWNING_GROUP, MASK, OTHER].map(|tag| AclEntry { tag, id: NO_ID, permissions: bits });
            let mut entries = unnamed.to_vec();
            for ((is_user, id), permissions) in named {
                entries.push(AclEntry { tag: if is_user { USER } else { GROUP }, id, permissions });
            }
            entries.sort_unstable();
            let attribute = Attribute { name: DEFAULT.to_vec(), value: encode(&entries) };
            let (record, text) = text_record(&attribute).unwrap();
            prop_assert_eq!(converted(record, &text).attributes, vec![attribute]);
        }
    }
}
