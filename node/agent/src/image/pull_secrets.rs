//! Registry credentials from a pod's `imagePullSecrets` (pure).
//!
//! Supports both formats that `docker login` has used: `kubernetes.io/dockerconfigjson` and
//! `kubernetes.io/dockercfg`. Entries match images as in the kubelet
//! (`pkg/credentialprovider/keyring.go`): `registry.example.com`, `*.example.com` or
//! `registry.example.com/team`, longest path first.
//!
//! Invariant: credentials are sent only to a registry that their entry matches.

use data_encoding::BASE64;
use quorate_objects::{k8s::api::core::v1::Secret, kinds::SECRETS, snapshot::Snapshot};
use quorate_proto::rpc::image::ImageName;
use serde_json::Value;

use crate::{pod::BoundPod, runtime::Credentials};

/// The supported Secret types, each with the data key that holds its content.
const SECRET_TYPES: [(&str, &str); 2] =
    [("kubernetes.io/dockerconfigjson", ".dockerconfigjson"), ("kubernetes.io/dockercfg", ".dockercfg")];
/// Host names of Docker Hub, the default registry.
const DOCKER_HUB_HOSTS: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];
/// The server address of Docker Hub that every engine version recognises.
const DOCKER_HUB_ADDRESS: &str = "https://index.docker.io/v1/";

/// The result of looking up credentials for an image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PullCredentials {
    /// Matching credentials, in the order in which to try them.
    pub(crate) credentials: Vec<Credentials>,
    /// One message for each referenced Secret that is missing or invalid.
    pub(crate) warnings: Vec<String>,
}

/// Returns the credentials for `image` from the pod's `imagePullSecrets`.
pub(crate) fn find(bound: &BoundPod, snapshot: &Snapshot, image: &ImageName) -> PullCredentials {
    let (mut found, mut warnings) = (Vec::new(), Vec::new());
    for name in bound.spec.image_pull_secrets.iter().flatten().map(|reference| &reference.name) {
        let secret = snapshot.find(&SECRETS, Some(&bound.reference.namespace), name);
        match secret.map(|stored| stored.object.view::<Secret>()) {
            None => warnings.push(format!("secret `{name}` not found")),
            Some(Err(error)) => warnings.push(format!("failed to decode secret `{name}`: {error}")),
            Some(Ok(secret)) => {
                match entries(&secret) {
                    Ok(entries) => found.extend(entries.iter().filter_map(|(registry, entry)| {
                        Some((match_len(registry, image)?, credentials(image, entry)?))
                    })),
                    Err(why) => warnings.push(format!("secret `{name}` {why}")),
                }
            }
        }
    }
    found.sort_by_key(|(depth, _)| std::cmp::Reverse(*depth));
    PullCredentials { credentials: found.into_iter().map(|(_, credentials)| credentials).collect(), warnings }
}

/// Returns a Secret's entries, keyed by registry.
fn entries(secret: &Secret) -> Result<serde_json::Map<String, Value>, String> {
    let kind = secret.type_.as_deref().unwrap_or("Opaque");
    let (_, key) = SECRET_TYPES
        .into_iter()
        .find(|(known, _)| *known == kind)
        .ok_or_else(|| format!("has type {kind}, expected {}", SECRET_TYPES[0].0))?;
    let content = secret.data.as_ref().and_then(|data| data.get(key)).ok_or_else(|| format!("has no key `{key}`"))?;
    let content: Value =
        serde_json::from_slice(&content.0).map_err(|error| format!("has invalid JSON in `{key}`: {error}"))?;
    let entries = if key == SECRET_TYPES[0].1 { content.get("auths") } else { Some(&content) };
    entries.and_then(Value::as_object).cloned().ok_or_else(|| format!("lists no registry in `{key}`"))
}

/// Returns the length of the repository prefix that `registry` matches, or `None` if it does not
/// match the image.
fn match_len(registry: &str, image: &ImageName) -> Option<usize> {
    let registry = registry.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let (host, path) = registry.split_once('/').unwrap_or((registry, ""));
    let path = if matches!(path, "v1" | "v2") { "" } else { path };
    let same_host = if DOCKER_HUB_HOSTS.contains(&host) {
        DOCKER_HUB_HOSTS.contains(&image.registry())
    } else {
        host_matches(host, image.registry())
    };
    (same_host && image.repository().starts_with(path)).then_some(path.len())
}

/// Returns whether `host` matches `pattern`, which may contain one `*` in each label.
fn host_matches(pattern: &str, host: &str) -> bool {
    let (patterns, parts) = (pattern.split('.'), host.split('.'));
    patterns.clone().count() == parts.clone().count()
        && patterns.zip(parts).all(|(pattern, part)| match pattern.split_once('*') {
            Some((start, end)) => {
                part.len() >= start.len() + end.len() && part.starts_with(start) && part.ends_with(end)
            }
            None => pattern == part,
        })
}

/// Returns an entry's credentials, addressed to the image's registry. The entry's own key may be a
/// pattern, which the containerd image store would reject.
fn credentials(image: &ImageName, entry: &Value) -> Option<Credentials> {
    let text = |field: &str| entry.get(field).and_then(Value::as_str).filter(|text| !text.is_empty());
    let given = text("username").zip(text("password")).map(|(name, password)| (name.to_owned(), password.to_owned()));
    let (username, password) = given.or_else(|| {
        let both = String::from_utf8(BASE64.decode(text("auth")?.as_bytes()).ok()?).ok()?;
        both.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
    })?;
    let registry = if DOCKER_HUB_HOSTS.contains(&image.registry()) { DOCKER_HUB_ADDRESS } else { image.registry() };
    Some(Credentials { registry: registry.to_owned(), username, password })
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;
    use crate::pod::tests::bound;

    fn lookup(secrets: &[(&str, &str, &str, Value)], image: &str) -> PullCredentials {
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
        lookup(secrets, image)
            .credentials
            .into_iter()
            .map(|found| format!("{}:{}", found.username, found.password))
            .collect()
    }

    #[test]
    fn both_secret_types_match_their_registry() {
        let (json_type, cfg_type) = (SECRET_TYPES[0], SECRET_TYPES[1]);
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
    fn credentials_are_addressed_to_image_registry() {
        for (key, image, address) in [
            ("*.example.com", "r.example.com/web", "r.example.com"),
            ("https://r.example:5000/team", "r.example:5000/team/web", "r.example:5000"),
            ("docker.io", "web", DOCKER_HUB_ADDRESS),
        ] {
            let content = json!({"auths": {key: {"username": "a", "password": "1"}}});
            let found = lookup(&[("pull", SECRET_TYPES[0].0, SECRET_TYPES[0].1, content)], image);
            assert_eq!(found.credentials[0].registry, address);
        }
    }

    #[test]
    fn unusable_secret_produces_warning() {
        let secrets = [
            ("opaque", "Opaque", ".dockerconfigjson", json!({})),
            ("empty", SECRET_TYPES[0].0, "other", json!({})),
            ("vague", SECRET_TYPES[0].0, SECRET_TYPES[0].1, json!({"r.example": {}})),
        ];
        assert_eq!(
            lookup(&secrets, "web").warnings,
            [
                "secret `opaque` has type Opaque, expected kubernetes.io/dockerconfigjson",
                "secret `empty` has no key `.dockerconfigjson`",
                "secret `vague` lists no registry in `.dockerconfigjson`",
            ]
        );
        let pod = bound("web", json!({"containers": [], "imagePullSecrets": [{"name": "lost"}]}));
        let found = find(&pod, &Snapshot::default(), &"web".parse().unwrap());
        assert_eq!(found.warnings, ["secret `lost` not found"]);
    }
}
