//! What a pod's `imagePullSecrets` hold for the registry of an image (pure).
//!
//! Both forms are read that `docker login` ever wrote: `kubernetes.io/dockerconfigjson` and `kubernetes.io/dockercfg`. Which entry is for
//! an image is decided as in the kubelet (`pkg/credentialprovider/keyring.go`): `registry.example.com`, `*.example.com`,
//! `registry.example.com/team`; the longest path first.
//!
//! Invariant: a secret is shown to no registry but the one it is for.

use data_encoding::BASE64;
use quorate_objects::{k8s::api::core::v1::Secret, kinds::SECRETS, snapshot::Snapshot};
use quorate_proto::rpc::image::ImageName;
use serde_json::Value;

use crate::{pod::BoundPod, runtime::Credentials};

/// The types of secrets that are read, and the key each is under.
const TYPES: [(&str, &str); 2] =
    [("kubernetes.io/dockerconfigjson", ".dockerconfigjson"), ("kubernetes.io/dockercfg", ".dockercfg")];
/// Names of the registry of images without one.
const HUB: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];

/// What there is for an image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Found {
    /// To be tried in order.
    pub(crate) credentials: Vec<Credentials>,
    /// Secrets that the pod names and that are of no use, and why.
    pub(crate) useless: Vec<String>,
}

/// Looks through the secrets that a pod names.
pub(crate) fn find(bound: &BoundPod, snapshot: &Snapshot, image: &ImageName) -> Found {
    let (mut found, mut useless) = (Vec::new(), Vec::new());
    for name in bound.spec.image_pull_secrets.iter().flatten().map(|reference| &reference.name) {
        let secret = snapshot.find(&SECRETS, Some(&bound.reference.namespace), name);
        match secret.map(|stored| stored.object.view::<Secret>()) {
            None => useless.push(format!("there is no secret `{name}`")),
            Some(Err(error)) => useless.push(format!("the secret `{name}` cannot be read: {error}")),
            Some(Ok(secret)) => {
                match entries(&secret) {
                    Ok(entries) => found.extend(entries.iter().filter_map(|(registry, entry)| {
                        Some((depth(registry, image)?, credentials(registry, entry)?))
                    })),
                    Err(why) => useless.push(format!("the secret `{name}` {why}")),
                }
            }
        }
    }
    found.sort_by_key(|(depth, _)| std::cmp::Reverse(*depth));
    Found { credentials: found.into_iter().map(|(_, credentials)| credentials).collect(), useless }
}

/// The entries of a secret, by registry.
fn entries(secret: &Secret) -> Result<serde_json::Map<String, Value>, String> {
    let kind = secret.type_.as_deref().unwrap_or("Opaque");
    let (_, key) = TYPES
        .into_iter()
        .find(|(known, _)| *known == kind)
        .ok_or_else(|| format!("is of the type {kind}, not {}", TYPES[0].0))?;
    let content = secret.data.as_ref().and_then(|data| data.get(key)).ok_or_else(|| format!("has no `{key}`"))?;
    let content: Value =
        serde_json::from_slice(&content.0).map_err(|error| format!("has no JSON in `{key}`: {error}"))?;
    let entries = if key == TYPES[0].1 { content.get("auths") } else { Some(&content) };
    entries.and_then(Value::as_object).cloned().ok_or_else(|| format!("names no registry in `{key}`"))
}

/// How much of the image's path a registry names; `None` if it is another one.
fn depth(registry: &str, image: &ImageName) -> Option<usize> {
    let registry = registry.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let (host, path) = registry.split_once('/').unwrap_or((registry, ""));
    let path = if matches!(path, "v1" | "v2") { "" } else { path };
    let same_host = if HUB.contains(&host) { HUB.contains(&image.registry()) } else { fits(host, image.registry()) };
    (same_host && image.repository().starts_with(path)).then_some(path.len())
}

/// Whether a host is meant by one that may have a `*` in each of its parts.
fn fits(pattern: &str, host: &str) -> bool {
    let (patterns, parts) = (pattern.split('.'), host.split('.'));
    patterns.clone().count() == parts.clone().count()
        && patterns.zip(parts).all(|(pattern, part)| match pattern.split_once('*') {
            Some((start, end)) => {
                part.len() >= start.len() + end.len() && part.starts_with(start) && part.ends_with(end)
            }
            None => pattern == part,
        })
}

fn credentials(registry: &str, entry: &Value) -> Option<Credentials> {
    let text = |field: &str| entry.get(field).and_then(Value::as_str).filter(|text| !text.is_empty());
    let given = text("username").zip(text("password")).map(|(name, password)| (name.to_owned(), password.to_owned()));
    let (username, password) = given.or_else(|| {
        let both = String::from_utf8(BASE64.decode(text("auth")?.as_bytes()).ok()?).ok()?;
        both.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
    })?;
    Some(Credentials { registry: registry.to_owned(), username, password })
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;
    use crate::pod::tests::bound;

    fn found(secrets: &[(&str, &str, &str, Value)], image: &str) -> Found {
        let mut snapshot = Snapshot::default();
        for (name, kind, key, content) in secrets {
            let data = json!({(*key): BASE64.encode(content.to_string().as_bytes())});
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "shop"}, "type": kind, "data": data});
            let key = SECRETS.key(Some("shop"), name).unwrap();
            snapshot.commit(&Txn::new().put(key, Object::from_value(secret).unwrap().to_document())).unwrap();
        }
        let named: Vec<Value> = secrets.iter().map(|(name, ..)| json!({"name": name})).collect();
        find(&bound("web", json!({"containers": [], "imagePullSecrets": named})), &snapshot, &image.parse().unwrap())
    }

    fn users(secrets: &[(&str, &str, &str, Value)], image: &str) -> Vec<String> {
        found(secrets, image)
            .credentials
            .into_iter()
            .map(|found| format!("{}:{}", found.username, found.password))
            .collect()
    }

    #[test]
    fn both_types_of_pull_secrets_are_read_and_go_to_the_registry_they_are_for() {
        let (json_type, cfg_type) = (TYPES[0], TYPES[1]);
        let secrets = [
            (
                "new",
                json_type.0,
                json_type.1,
                json!({"auths": {
                    "r.example:5000": {"username": "a", "password": "1"},
                    "https://index.docker.io/v1/": {"auth": BASE64.encode(b"hub:2:3")},
                    "*.example.com": {"username": "any", "password": "4"},
                    "r.example.com/team": {"username": "team", "password": "5"},
                }}),
            ),
            ("old", cfg_type.0, cfg_type.1, json!({"r.example:5000": {"username": "b", "password": "6"}})),
        ];
        assert_eq!(users(&secrets, "r.example:5000/web:1"), ["a:1", "b:6"]);
        assert_eq!(users(&secrets, "web"), ["hub:2:3"]);
        assert_eq!(users(&secrets, "r.example.com/team/web"), ["team:5", "any:4"]);
        assert_eq!(users(&secrets, "r.example.com/other"), ["any:4"]);
        assert!(users(&secrets, "r.example/web").is_empty() && users(&secrets, "a.b.example.com/web").is_empty());
    }

    #[test]
    fn a_secret_that_is_of_no_use_says_why() {
        let secrets = [
            ("opaque", "Opaque", ".dockerconfigjson", json!({})),
            ("empty", TYPES[0].0, "other", json!({})),
            ("vague", TYPES[0].0, TYPES[0].1, json!({"r.example": {}})),
        ];
        assert_eq!(
            found(&secrets, "web").useless,
            [
                "the secret `opaque` is of the type Opaque, not kubernetes.io/dockerconfigjson",
                "the secret `empty` has no `.dockerconfigjson`",
                "the secret `vague` names no registry in `.dockerconfigjson`",
            ]
        );
        let pod = bound("web", json!({"containers": [], "imagePullSecrets": [{"name": "lost"}]}));
        let found = find(&pod, &Snapshot::default(), &"web".parse().unwrap());
        assert_eq!(found.useless, ["there is no secret `lost`"]);
    }
}
