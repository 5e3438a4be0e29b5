//! Which images of an engine are this cluster's to remove (pure).
//!
//! Other people use the engine too, and an engine does not tell who brought an image. So each image that this cluster brings gets one
//! more tag, which says for which name it came. It also keeps `docker image prune` from an image whose name has moved on.
//!
//! The mark of an image that came in an archive tells an id that the engine does not know it by, and is how it is found by that.
//!
//! Invariant: an image with a name that this cluster did not bring is nobody's to remove but theirs who gave it that.

use quorate_proto::{ids::ClusterId, rpc::image::ImageName};

use crate::runtime::{Held, MARKS};

/// How much of an image's id the mark of a name repeats: so that the same name may mark several images.
const SHORT: usize = 16;

/// What marks images that a cluster brought under a name.
fn prefix(cluster: ClusterId, name: &str) -> (String, String) {
    let hash = |text: &str| format!("{:08x}", crc32fast::hash(text.as_bytes()));
    let parsed = name.parse::<ImageName>().ok();
    let repository = parsed.as_ref().map(|name| format!("{}/{}", name.registry(), name.repository()));
    let repository = format!("{}-{}", hash(&cluster.to_string()), hash(&repository.unwrap_or_default()));
    let whole = parsed.as_ref().map(ToString::to_string).unwrap_or_default();
    let exact = format!("{repository}-{}", hash(&whole));
    (repository, exact)
}

/// The tag that marks an image as brought by this cluster, under a name or under none.
pub(crate) fn tag(cluster: ClusterId, name: &str, id: &str) -> String {
    let digest = id.trim_start_matches("sha256:");
    let told = if name.is_empty() { digest } else { digest.get(..SHORT).unwrap_or(digest) };
    format!("{}-{told}", prefix(cluster, name).1)
}

/// By which name an image is found that this cluster brought under none, and that its engine may know by another id.
pub(crate) fn alias(cluster: ClusterId, id: &str) -> String {
    format!("{MARKS}:{}", tag(cluster, "", id))
}

/// The tag that an image gets which this cluster brings; `None` if it was there `before` as somebody else's.
pub(crate) fn due(before: &[Held], cluster: ClusterId, name: &str, id: &str) -> Option<String> {
    let is_theirs = before.iter().any(|held| held.id == id && !held.ours);
    (!is_theirs).then(|| tag(cluster, name, id))
}

/// An image by its tags and digests as the engine lists them; its size is not looked at.
pub(crate) fn held(id: String, tags: &[String], digests: &[String], used: bool, cluster: ClusterId) -> Held {
    let real = |name: &&String| !name.contains("<none>");
    let mark = |name: &str| Some(name.strip_prefix(MARKS)?.strip_prefix(':')?.to_owned());
    let marks: Vec<String> = tags.iter().filter_map(|name| mark(name)).collect();
    let tags: Vec<&String> = tags.iter().filter(real).filter(|name| mark(name).is_none()).collect();
    // Containerd's store has a digest for every name, also for our marks; Docker 25 tells it in full.
    let of_mark = |name: &&String| {
        let name = name.trim_start_matches("docker.io/");
        name.strip_prefix(MARKS).is_some_and(|rest| rest.starts_with('@'))
    };
    let digests: Vec<&String> = digests.iter().filter(real).filter(|name| !of_mark(name)).collect();
    let marked = |prefix: &str| marks.iter().any(|mark| mark.starts_with(prefix));
    let cluster_part = prefix(cluster, "").0.split('-').next().unwrap_or_default().to_owned();
    let ours = !marks.is_empty()
        && marks.iter().all(|mark| mark.starts_with(&cluster_part))
        && tags.iter().all(|name| marked(&prefix(cluster, name).1))
        // An engine keeps the digest of a tag that has moved on.
        && digests.iter().all(|name| marked(&prefix(cluster, name).0));
    let marks = marks.iter().map(|mark| format!("{MARKS}:{mark}"));
    // The marks last: what is removed half is still known as ours.
    let names = tags.into_iter().chain(digests).cloned().chain(marks).collect();
    Held { id, names, ours, used, size: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: ClusterId = ClusterId(1);
    const ID: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn ours(tags: &[String], digests: &[&str]) -> bool {
        let digests: Vec<String> = digests.iter().map(|digest| (*digest).to_owned()).collect();
        held(ID.to_owned(), tags, &digests, false, OURS).ours
    }

    fn mark(cluster: ClusterId, name: &str) -> String {
        format!("{MARKS}:{}", tag(cluster, name, ID))
    }

    #[test]
    fn what_was_brought_is_ours_until_somebody_else_names_it() {
        let digest = format!("web@sha256:{}", "0a".repeat(32));
        let web = "web:1".to_owned();
        assert!(ours(&[web.clone(), mark(OURS, "web:1")], &[&digest]));
        assert!(ours(&[mark(OURS, "web:1")], &[&digest]), "its tag has moved on");
        assert!(ours(&[mark(OURS, "")], &[]), "it came from another node");
        for digest in [format!("{MARKS}@{ID}"), format!("docker.io/{MARKS}@{ID}")] {
            assert!(ours(&[mark(OURS, "")], &[&digest]), "as containerd's store tells it: {digest}");
        }
        assert!(!ours(&[web.clone(), "mine:1".to_owned(), mark(OURS, "web:1")], &[&digest]));
        assert!(!ours(&[web, "web:mine".to_owned(), mark(OURS, "web:1")], &[&digest]));
    }

    #[test]
    fn what_was_there_before_and_what_another_cluster_brought_is_not_ours() {
        let web = "web:1".to_owned();
        assert!(!ours(std::slice::from_ref(&web), &[]));
        assert!(!ours(&["<none>:<none>".to_owned()], &["<none>@<none>"]));
        assert!(!ours(&[web.clone(), mark(ClusterId(2), "web:1")], &[]));
        assert!(!ours(&[web, mark(OURS, "web:1"), mark(ClusterId(2), "web:1")], &[]));
    }

    #[test]
    fn a_mark_is_a_tag_that_engines_take() {
        assert_eq!(mark(OURS, "web:1").parse::<ImageName>().unwrap().registry(), "docker.io");
    }
}
