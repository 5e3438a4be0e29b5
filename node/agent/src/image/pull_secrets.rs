//! Registry credentials from a pod's `imagePullSecrets` (pure).
//!
//! Supports both formats that `docker login` has used: `kubernetes.io/dockerconfigjson` and
//! `kubernetes.io/dockercfg`. Entries match images as in the kubelet
//! (`pkg/credentialprovider/keyring.go`): `registry.example.com`, `*.example.com` or
//! `registry.example.com/team`, longest path first.
//!
//! Invariant: credentials are sent only to a registry that their entry matches.

use std::cmp::Reverse;

use data_encoding::BASE64;
use quorate_objects::{
    identity::DEFAULT_SERVICE_ACCOUNT,
    k8s::api::core::v1::Secret,
    kinds::{SECRETS, SERVICEACCOUNTS},
    snapshot::Snapshot,
};
use quorate_proto::rpc::image::ImageName;
use quorate_runtime::{
    Credentials,
    go_json::field,
    registry_pattern::{DOCKER_HUB_HOSTS, match_len},
};
use serde_json::{Map, Value};
use thiserror::Error;

use crate::pod::BoundPod;

/// A Secret type that holds registry credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SecretFormat {
    type_: &'static str,
    /// The data key that holds the content.
    key: &'static str,
}

/// The format of `~/.docker/config.json`, which has the entries under `auths`.
const CONFIG_JSON: SecretFormat = SecretFormat { type_: "kubernetes.io/dockerconfigjson", key: ".dockerconfigjson" };
/// The format of the older `~/.dockercfg`, which consists of the entries.
const LEGACY_CONFIG: SecretFormat = SecretFormat { type_: "kubernetes.io/dockercfg", key: ".dockercfg" };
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

/// A referenced Secret, or an entry in it, that cannot be used.
#[derive(Debug, Error)]
enum PullSecretError {
    #[error("secret `{secret}` not found")]
    NotFound { secret: String },
    #[error("failed to decode secret `{secret}`: {source}")]
    Malformed { secret: String, source: serde_json::Error },
    #[error("secret `{secret}` has type {found}, expected {}", CONFIG_JSON.type_)]
    WrongType { secret: String, found: String },
    #[error("secret `{secret}` has no key `{key}`")]
    MissingKey { secret: String, key: &'static str },
    #[error("secret `{secret}` has invalid JSON in `{key}`: {source}")]
    InvalidJson { secret: String, key: &'static str, source: serde_json::Error },
    #[error("secret `{secret}` lists no registry in `{key}`")]
    NoRegistries { secret: String, key: &'static str },
    #[error("secret `{secret}` has an invalid `auth` for {registry}: expected `username:password` in base64")]
    InvalidAuth { secret: String, registry: String },
}

/// The credentials of an entry that matches the image.
struct Candidate {
    /// The length of the repository prefix in the entry's key.
    prefix_len: usize,
    credentials: Credentials,
}

/// Returns the credentials for `image` from the pod's `imagePullSecrets`.
pub(crate) fn find(bound: &BoundPod, snapshot: &Snapshot, image: &ImageName) -> PullCredentials {
    let secrets = bound.spec.image_pull_secrets.iter().flatten().map(|reference| reference.name.as_str());
    from_secrets(&bound.reference.namespace, secrets, snapshot, image)
}

/// Returns the credentials for `image` that a pod inherits from the namespace's default service account.
pub(crate) fn of_default_account(namespace: &str, snapshot: &Snapshot, image: &ImageName) -> PullCredentials {
    let account = snapshot.find(&SERVICEACCOUNTS, Some(namespace), DEFAULT_SERVICE_ACCOUNT);
    let references = account.map(|stored| stored.object.items(&["imagePullSecrets"])).unwrap_or_default();
    let secrets = references.iter().filter_map(|reference| reference["name"].as_str());
    from_secrets(namespace, secrets, snapshot, image)
}

fn from_secrets<'a>(
    namespace: &str,
    secrets: impl Iterator<Item = &'a str>,
    snapshot: &Snapshot,
    image: &ImageName,
) -> PullCredentials {
    let mut candidates = Vec::new();
    // An unusable Secret does not fail the pull: another one may match, or the image may be public.
    let mut errors = Vec::new();
    for secret in secrets {
        let entries = match entries(snapshot, namespace, secret) {
            Ok(entries) => entries,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        for (registry, entry) in entries {
            let Some(prefix_len) = match_len(&registry, image.registry(), image.repository()) else { continue };
            match credentials(image, &entry) {
                Entry::Valid(credentials) => candidates.push(Candidate { prefix_len, credentials }),
                Entry::Empty => {}
                Entry::InvalidAuth => {
                    errors.push(PullSecretError::InvalidAuth { secret: secret.to_owned(), registry });
                }
            }
        }
    }
    // The sort is stable, so equally specific entries keep the order of `imagePullSecrets`.
    candidates.sort_by_key(|candidate| Reverse(candidate.prefix_len));
    PullCredentials {
        credentials: candidates.into_iter().map(|candidate| candidate.credentials).collect(),
        warnings: errors.iter().map(ToString::to_string).collect(),
    }
}

/// Returns a Secret's entries, keyed by registry.
fn entries(snapshot: &Snapshot, namespace: &str, name: &str) -> Result<Map<String, Value>, PullSecretError> {
    let secret = name.to_owned();
    let Some(stored) = snapshot.find(&SECRETS, Some(namespace), name) else {
        return Err(PullSecretError::NotFound { secret });
    };
    let decoded: Secret =
        stored.object.view().map_err(|source| PullSecretError::Malformed { secret: secret.clone(), source })?;
    let type_ = decoded.type_.as_deref().unwrap_or("Opaque");
    let Some(format) = [CONFIG_JSON, LEGACY_CONFIG].into_iter().find(|format| format.type_ == type_) else {
        return Err(PullSecretError::WrongType { secret, found: type_.to_owned() });
    };
    let key = format.key;
    let Some(content) = decoded.data.as_ref().and_then(|data| data.get(key)) else {
        return Err(PullSecretError::MissingKey { secret, key });
    };
    let content: Value = serde_json::from_slice(&content.0).map_err(|source| PullSecretError::InvalidJson {
        secret: secret.clone(),
        key,
        source,
    })?;
    let entries = if format == CONFIG_JSON { field(&content, "auths") } else { Some(&content) };
    entries.and_then(Value::as_object).cloned().ok_or(PullSecretError::NoRegistries { secret, key })
}

/// The content of a Secret's entry for one registry.
enum Entry {
    Valid(Credentials),
    /// `docker login` writes an empty entry if it keeps the password in a credential store.
    Empty,
    InvalidAuth,
}

/// Returns an entry's credentials, addressed to the image's registry. The entry's own key may be a
/// pattern, which the containerd image store would reject.
fn credentials(image: &ImageName, entry: &Value) -> Entry {
    let registry = if DOCKER_HUB_HOSTS.contains(&image.registry()) { DOCKER_HUB_ADDRESS } else { image.registry() };
    let valid = |username: &str, password: &str| {
        Entry::Valid(Credentials {
            registry: registry.to_owned(),
            username: username.to_owned(),
            password: password.to_owned(),
        })
    };
    let text = |name: &str| field(entry, name)?.as_str().filter(|text| !text.is_empty());
    if let (Some(username), Some(password)) = (text("username"), text("password")) {
        return valid(username, password);
    }
    let Some(auth) = text("auth") else { return Entry::Empty };
    let Ok(decoded) = BASE64.decode(auth.as_bytes()) else { return Entry::InvalidAuth };
    let Ok(decoded) = String::from_utf8(decoded) else { return Entry::InvalidAuth };
    // Only the password can contain a colon.
    match decoded.split_once(':') {
        Some((username, password)) => valid(username, password),
        None => Entry::InvalidAuth,
    }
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
    fn keys_match_in_any_letter_case() {
        let config = json!({"Auths": {"r.example": {"Username": "a", "PASSWORD": "1"}}});
        assert_eq!(users(&[("login", CONFIG_JSON.type_, CONFIG_JSON.key, config)], "r.example/app"), ["a:1"]);
    }

    #[test]
    fn both_secret_types_match_their_registry() {
        let secrets = [
            (
                "new",
                CONFIG_JSON.type_,
                CONFIG_JSON.key,
                json!({"auths": {
                    "r.example:5000": {"username": "a", "password": "1"},
                    "https://index.docker.io/v1/": {"auth": BASE64.encode(b"hub:2:3")},
                    "*.example.com": {"username": "any", "password": "4"},
                    "r.example.com/team": {"username": "team", "password": "5"},
                }}),
            ),
            (
                "old",
                LEGACY_CONFIG.type_,
                LEGACY_CONFIG.key,
                json!({"r.example:5000": {"username": "b", "password": "6"}}),
            ),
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
            let found = lookup(&[("pull", CONFIG_JSON.type_, CONFIG_JSON.key, content)], image);
            assert_eq!(found.credentials[0].registry, address);
        }
    }

    #[test]
    fn invalid_auth_of_matching_entry_produces_warning() {
        let content = json!({"auths": {"r.example": {"auth": "not base64"}, "s.example": {}}});
        let secrets = [("pull", CONFIG_JSON.type_, CONFIG_JSON.key, content)];
        let expected = "secret `pull` has an invalid `auth` for r.example: expected `username:password` in base64";
        assert_eq!(lookup(&secrets, "r.example/web").warnings, [expected]);
        assert_eq!(lookup(&secrets, "s.example/web"), PullCredentials::default());
    }

    #[test]
    fn unusable_secret_produces_warning() {
        let secrets = [
            ("opaque", "Opaque", ".dockerconfigjson", json!({})),
            ("empty", CONFIG_JSON.type_, "other", json!({})),
            ("vague", CONFIG_JSON.type_, CONFIG_JSON.key, json!({"r.example": {}})),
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

    #[test]
    fn default_account_names_secrets_of_its_own_namespace_only() {
        let metadata = json!({"name": "default", "namespace": "shop"});
        let account = json!({
            "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata, "imagePullSecrets": [{"name": "lost"}],
        });
        let key = SERVICEACCOUNTS.key(Some("shop"), "default").unwrap();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().put(key, Object::from_value(account).unwrap().to_document())).unwrap();
        let image = "web".parse().unwrap();
        assert_eq!(of_default_account("shop", &snapshot, &image).warnings, ["secret `lost` not found"]);
        assert_eq!(of_default_account("lab", &snapshot, &image), PullCredentials::default());
    }
}
