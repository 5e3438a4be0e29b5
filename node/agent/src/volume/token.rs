//! Projected service account tokens.
//!
//! A member signs them itself, so a partitioned or rebooted member starts its pods without the
//! leader. Planning decides the claims, and the mount action gets the tokens from a [`TokenSource`].
//!
//! Invariant: a token is replaced after at most 80% of its requested lifetime.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_objects::{
    identity::{
        encoded_root_ca, pod_service_account,
        token::{BoundObject, Claims, DEFAULT_LIFETIME_SECONDS, TokenKey, projected_lifetime},
    },
    k8s::api::core::v1::{ServiceAccountTokenProjection, Volume as PodVolume},
    kinds::{NODES, SERVICEACCOUNTS},
    pod::container_options,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Clock, Instant},
    error::ApiError,
    random::Random,
};
use quorate_runtime::{File, Volume, VolumeSource};

use crate::{
    pod::BoundPod,
    volume::{
        error::{MountError, VolumeError},
        projected,
    },
};

/// Maximum time between rotations, as in the kubelet.
const MAX_ROTATION_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of tokens in the volumes of a pod. Each costs a signature or a request.
const MAX_TOKENS: usize = 64;

const PRIVATE_MODE: u32 = 0o600;

/// A token that is to be signed and written into a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenFile {
    volume: String,
    path: String,
    mode: u32,
    owner: u32,
    claims: Claims,
    requested_seconds: u64,
}

/// A signed token.
#[derive(Clone)]
pub struct IssuedToken {
    /// The token.
    pub text: String,
    /// Set if this is an earlier token, because no new one could be obtained: the time to try again.
    pub retry_at: Option<Instant>,
}

/// The source of the tokens of a node's pods.
#[async_trait]
pub trait TokenSource: Send + Sync + 'static {
    /// Returns a token with these claims, for a projection's `expirationSeconds`.
    ///
    /// # Errors
    /// Fails if no token can be obtained now.
    async fn issue(&self, claims: Claims, requested_seconds: u64) -> Result<IssuedToken, ApiError>;
}

/// Signs tokens with a key that this node holds.
pub struct LocalTokenSigner {
    /// The key.
    pub key: Arc<dyn TokenKey>,
    /// The source of the issue time.
    pub clock: Arc<dyn Clock>,
    /// The source of token IDs.
    pub random: Arc<dyn Random>,
}

#[async_trait]
impl TokenSource for LocalTokenSigner {
    async fn issue(&self, claims: Claims, requested_seconds: u64) -> Result<IssuedToken, ApiError> {
        let text =
            claims.sign(&*self.key, self.random.uid(), self.clock.wall(), projected_lifetime(requested_seconds))?;
        Ok(IssuedToken { text, retry_at: None })
    }
}

/// Obtains `tokens` and adds each to its volume. Returns the earliest time to try again.
pub(crate) async fn add_tokens(
    source: &dyn TokenSource,
    tokens: Vec<TokenFile>,
    volumes: &mut [Volume],
) -> Result<Option<Instant>, ApiError> {
    let mut retry_at = None;
    for TokenFile { volume, path, mode, owner, claims, requested_seconds } in tokens {
        let token = source.issue(claims, requested_seconds).await?;
        retry_at = retry_at.or(token.retry_at);
        let source = volumes.iter_mut().find(|found| found.name == volume).map(|found| &mut found.source);
        if let Some(VolumeSource::Files { files, secret }) = source {
            files.insert(path, File { content: token.text.into(), mode, owner });
            *secret = true;
        }
    }
    Ok(retry_at)
}

/// Returns the tokens that a pod's volumes contain.
///
/// # Errors
/// Fails if the pod's service account does not exist, if a token's path is invalid, or if there are too many.
pub(crate) fn files(bound: &BoundPod, snapshot: &Snapshot, node: &str) -> Result<Vec<TokenFile>, MountError> {
    // As in the kubelet, a token is private if the pod says who reads it. An `fsGroup` adds the group's access.
    let user = common_user(bound);
    let has_group = bound.spec.security_context.as_ref().is_some_and(|security| security.fs_group.is_some());
    let is_private = user.is_some() || has_group;
    let file = |(volume, source): (&PodVolume, &ServiceAccountTokenProjection)| {
        let failed = |source| MountError { volume: volume.name.clone(), source };
        let name = pod_service_account(bound.spec.service_account_name.as_deref());
        let account = snapshot.find(&SERVICEACCOUNTS, Some(&bound.reference.namespace), name);
        let account = account.ok_or_else(|| failed(VolumeError::ServiceAccountNotFound { name: name.to_owned() }))?;
        let audiences = source.audience.iter().filter(|audience| !audience.is_empty()).cloned().collect();
        let mut claims = Claims::new(&account.object, audiences, snapshot);
        claims.binding.pod = Some(BoundObject { name: bound.reference.name.clone(), uid: bound.reference.uid.clone() });
        let node_uid = NODES.key(None, node).ok().and_then(|key| snapshot.uid(&key));
        claims.binding.node = node_uid.map(|uid| BoundObject { name: node.to_owned(), uid: uid.to_owned() });
        let requested_seconds = source.expiration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let default_mode = volume.projected.as_ref().and_then(|projected| projected.default_mode);
        Ok(TokenFile {
            volume: volume.name.clone(),
            path: projected::validate_path(&source.path).map_err(failed)?,
            mode: if is_private { PRIVATE_MODE } else { projected::mode(default_mode) },
            owner: user.unwrap_or(0),
            claims,
            requested_seconds: requested_seconds.unwrap_or(DEFAULT_LIFETIME_SECONDS),
        })
    };
    if let Some((volume, _)) = projections(bound).nth(MAX_TOKENS) {
        return Err(MountError {
            volume: volume.name.clone(),
            source: VolumeError::TooManyTokens { limit: MAX_TOKENS },
        });
    }
    projections(bound).map(file).collect()
}

/// Returns the `runAsUser` of the pod's containers, if it is the same for all.
fn common_user(bound: &BoundPod) -> Option<u32> {
    // An option can name another user, whose ID only the image knows.
    if bound.annotation(container_options::ANNOTATION).is_some() {
        return None;
    }
    let of_pod = bound.spec.security_context.as_ref().and_then(|security| security.run_as_user);
    let containers = bound.spec.containers.iter().chain(bound.spec.init_containers.iter().flatten());
    let mut users = containers.map(|own| own.security_context.as_ref().and_then(|own| own.run_as_user).or(of_pod));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then(|| u32::try_from(first).ok())?
}

/// Returns whether a volume contains a token.
pub(crate) fn has_projection(volume: &PodVolume) -> bool {
    let mut sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    sources.any(|source| source.service_account_token.is_some())
}

/// Returns the time after which `tokens` must be replaced, or `None` if there are none.
pub(crate) fn rotation_period(tokens: &[TokenFile]) -> Option<Duration> {
    let shortest = tokens.iter().map(|token| token.requested_seconds).min()?;
    Some(Duration::from_secs(shortest / 5 * 4).min(MAX_ROTATION_PERIOD))
}

/// Returns the UID of the service account in a pod's tokens, and the CA whose key signs them. The
/// tokens must be replaced if either changes.
pub(crate) fn version<'a>(bound: &BoundPod, snapshot: &'a Snapshot) -> Option<(&'a str, Option<&'a str>)> {
    projections(bound).next()?;
    let name = pod_service_account(bound.spec.service_account_name.as_deref());
    Some((snapshot.uid(&SERVICEACCOUNTS.key(Some(&bound.reference.namespace), name).ok()?)?, encoded_root_ca(snapshot)))
}

fn projections(bound: &BoundPod) -> impl Iterator<Item = (&PodVolume, &ServiceAccountTokenProjection)> {
    bound.used_volumes().flat_map(|volume| {
        let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        sources.filter_map(move |source| Some((volume, source.service_account_token.as_ref()?)))
    })
}
