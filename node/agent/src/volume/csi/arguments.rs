//! The arguments of calls to a driver that come from the cluster's objects.

use std::collections::BTreeMap;

use quorate_objects::{
    flex_volume,
    identity::token::{BoundObject, Claims},
    kinds::{NODES, SECRETS, SERVICEACCOUNTS, VOLUMEATTACHMENTS},
    snapshot::Snapshot,
};
use quorate_plugins::csi::{
    VolumeCapability,
    volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode},
};
use quorate_proto::clock::{Timestamp, rfc3339};
use quorate_runtime::{CsiAccessMode, CsiSecret, CsiVolume};
use quorate_storage::csi::is_attach_required;
use serde_json::{Map, Value, json};

use super::{
    driver::{Capability, Driver},
    error::CsiError,
    state::Consumer,
};
use crate::{pod::env, volume::token::TokenSource};

/// A map in a CSI message.
pub(super) type Strings = BTreeMap<String, String>;

/// The prefix of the keys that the node adds to a volume's attributes.
const CONTEXT_PREFIX: &str = "csi.storage.k8s.io/";

/// Returns how a consumer uses its volume.
pub(super) fn capability(consumer: &Consumer, driver: &Driver) -> VolumeCapability {
    let volume = &consumer.volume;
    let access_type = if volume.is_block {
        AccessType::Block(BlockVolume {})
    } else {
        let group = consumer.group.filter(|_| driver.has(Capability::VolumeMountGroup));
        AccessType::Mount(MountVolume {
            fs_type: volume.fs_type.clone(),
            mount_flags: volume.mount_options.clone(),
            volume_mount_group: group.map(|group| group.id.to_string()).unwrap_or_default(),
        })
    };
    let mode = access_mode(volume.access_mode, driver.has(Capability::SingleNodeMultiWriter));
    VolumeCapability { access_type: Some(access_type), access_mode: Some(AccessMode { mode: mode.into() }) }
}

/// `counts_pods` is whether the driver knows the modes that tell one writing pod from several.
const fn access_mode(mode: CsiAccessMode, counts_pods: bool) -> Mode {
    match mode {
        CsiAccessMode::OneNode if counts_pods => Mode::SingleNodeMultiWriter,
        CsiAccessMode::OnePod if counts_pods => Mode::SingleNodeSingleWriter,
        CsiAccessMode::OneNode | CsiAccessMode::OnePod => Mode::SingleNodeWriter,
        CsiAccessMode::ManyReaders => Mode::MultiNodeReaderOnly,
        CsiAccessMode::ManyWriters => Mode::MultiNodeMultiWriter,
    }
}

/// Returns what the controller said when it attached the volume. Fails until it has.
pub(super) fn publish_context(snapshot: &Snapshot, volume: &CsiVolume) -> Result<Strings, CsiError> {
    if volume.claim.is_none() || !is_attach_required(snapshot, &volume.driver) {
        return Ok(Strings::new());
    }
    let attachment = snapshot.find(&VOLUMEATTACHMENTS, None, &volume.attachment).map(|stored| &stored.object);
    let attachment = attachment
        .filter(|object| object.at(&["status", "attached"]).and_then(Value::as_bool) == Some(true))
        .filter(|object| !object.is_terminating())
        .ok_or_else(|| CsiError::NotAttached { name: volume.attachment.clone() })?;
    let metadata = attachment.strings(&["status", "attachmentMetadata"]);
    Ok(metadata.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

/// Returns the entries of a Secret, or none if the volume names no Secret.
pub(super) fn secrets(snapshot: &Snapshot, secret: Option<&CsiSecret>) -> Result<Strings, CsiError> {
    let Some(CsiSecret { namespace, name }) = secret else { return Ok(Strings::new()) };
    let failed = |because: String| CsiError::Secret { namespace: namespace.clone(), name: name.clone(), because };
    if snapshot.find(&SECRETS, Some(namespace), name).is_none() {
        return Err(failed("it does not exist; create it".to_owned()));
    }
    let entries = env::secret(snapshot, namespace, name).map_err(|error| failed(error.to_string()))?;
    let mut secrets = Strings::new();
    for (key, value) in entries {
        let Ok(text) = String::from_utf8(value) else {
            return Err(failed(format!("the value of {key} is not UTF-8, which CSI requires")));
        };
        secrets.insert(key, text);
    }
    Ok(secrets)
}

/// Returns the entries of the Secret with which a volume is published. A FlexVolume driver takes them in
/// base64, and only from a Secret whose type is its name, so that a volume cannot hand it any other.
pub(super) fn publish_secrets(snapshot: &Snapshot, volume: &CsiVolume) -> Result<Strings, CsiError> {
    let secret = volume.publish_secret.as_ref();
    let Some(CsiSecret { namespace, name }) = secret.filter(|_| volume.driver == flex_volume::DRIVER) else {
        return secrets(snapshot, secret);
    };
    let failed = |because: String| CsiError::Secret { namespace: namespace.clone(), name: name.clone(), because };
    let driver = flex_volume::driver_in(&volume.handle);
    let stored = snapshot.find(&SECRETS, Some(namespace), name);
    if stored.and_then(|stored| stored.object.text(&["type"])) != Some(driver) {
        return Err(failed(format!("it must exist and have the type {driver}")));
    }
    let entries = env::secret(snapshot, namespace, name).map_err(|error| failed(error.to_string()))?;
    Ok(entries.into_iter().map(|(key, value)| (key, data_encoding::BASE64.encode(&value))).collect())
}

/// Returns the volume's attributes, with the pod's identity and tokens if the driver asks for them.
/// These replace attributes of the same name, so that a pod cannot pose as another.
pub(super) async fn volume_context(
    snapshot: &Snapshot,
    node: &str,
    consumer: &Consumer,
    source: &dyn TokenSource,
) -> Result<Strings, CsiError> {
    let Consumer { pod, volume, .. } = consumer;
    let mut context = volume.attributes.clone();
    if volume.policy.sends_pod_info {
        context.insert(format!("{CONTEXT_PREFIX}pod.name"), pod.name.clone());
        context.insert(format!("{CONTEXT_PREFIX}pod.namespace"), pod.namespace.clone());
        context.insert(format!("{CONTEXT_PREFIX}pod.uid"), pod.uid.clone());
        context.insert(format!("{CONTEXT_PREFIX}serviceAccount.name"), volume.service_account.clone());
        context.insert(format!("{CONTEXT_PREFIX}ephemeral"), volume.claim.is_none().to_string());
    }
    let failed = |because: String| CsiError::Token { account: volume.service_account.clone(), because };
    let mut tokens = Map::new();
    for (audience, seconds) in &volume.policy.tokens {
        let claims = claims(snapshot, node, consumer, audience);
        let claims = claims.ok_or_else(|| failed("it does not exist; create it".to_owned()))?;
        let token = source.issue(claims, *seconds).await.map_err(|error| failed(error.because))?;
        let expiry = expiry(&token.text).ok_or_else(|| failed("the token has no expiry".to_owned()))?;
        tokens.insert(audience.clone(), json!({"token": token.text, "expirationTimestamp": rfc3339(expiry)}));
    }
    if !tokens.is_empty() {
        context.insert(format!("{CONTEXT_PREFIX}serviceAccount.tokens"), Value::Object(tokens).to_string());
    }
    Ok(context)
}

/// Returns the claims of a token that is bound to the pod, or `None` if its service account is missing.
fn claims(snapshot: &Snapshot, node: &str, consumer: &Consumer, audience: &str) -> Option<Claims> {
    let pod = &consumer.pod;
    let account = snapshot.find(&SERVICEACCOUNTS, Some(&pod.namespace), &consumer.volume.service_account)?;
    // The empty audience stands for the API server's.
    let audiences = if audience.is_empty() { Vec::new() } else { vec![audience.to_owned()] };
    let mut claims = Claims::new(&account.object, audiences, snapshot);
    claims.binding.pod = Some(BoundObject { name: pod.name.clone(), uid: pod.uid.clone() });
    let own = snapshot.find(&NODES, None, node);
    claims.binding.node = own.map(|own| BoundObject { name: node.to_owned(), uid: own.object.uid().to_owned() });
    Some(claims)
}

/// Reads the expiry from the token itself, because a partitioned worker is given an earlier token.
fn expiry(token: &str) -> Option<Timestamp> {
    let payload = data_encoding::BASE64URL_NOPAD.decode(token.split('.').nth(1)?.as_bytes()).ok()?;
    let claims: Value = serde_json::from_slice(&payload).ok()?;
    Timestamp::from_second(claims["exp"].as_i64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_modes_depend_on_the_drivers_capability() {
        for (mode, without, with) in [
            (CsiAccessMode::OneNode, Mode::SingleNodeWriter, Mode::SingleNodeMultiWriter),
            (CsiAccessMode::OnePod, Mode::SingleNodeWriter, Mode::SingleNodeSingleWriter),
            (CsiAccessMode::ManyReaders, Mode::MultiNodeReaderOnly, Mode::MultiNodeReaderOnly),
            (CsiAccessMode::ManyWriters, Mode::MultiNodeMultiWriter, Mode::MultiNodeMultiWriter),
        ] {
            assert_eq!((access_mode(mode, false), access_mode(mode, true)), (without, with), "{mode:?}");
        }
    }
}
