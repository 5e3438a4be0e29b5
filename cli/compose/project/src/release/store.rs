//! The Secrets with the contents of releases, and with the long lines of orders.
//!
//! The contents are JSON with one value on each line. A release's own Secret has the short lines, and names chunks for
//! the long lines, such as files. A chunk is a Secret that is named by its digest, so releases share it.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::{BASE64, HEXLOWER};
use quorate_client::session::{Filter, Session};
use quorate_compose::{RECORD_LABEL, dns_label};
use quorate_objects::{
    compose::release::{RELEASE, Release},
    kinds::SECRETS,
    object::Object,
    secret::secret_value,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Propagation,
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{History, contents::Contents};

/// The key of both kinds of Secret.
const KEY: &str = "contents";

/// The length from which a line is shared.
const LONG_LINE: usize = 16 << 10;

/// Maximum size of the text in a release's own Secret. Escaped and encoded, that stays below 1 MiB.
const MAX_TEXT: usize = 256 << 10;

/// Maximum size of a chunk. Encoded, that stays below 1 MiB.
const MAX_CHUNK: usize = 700 << 10;

/// Maximum size of the short lines between two long lines that share a chunk, such as the name of the next file. A chunk
/// for each file would fill a quota of Secrets.
const MAX_GAP: usize = 1 << 10;

/// Maximum size of an order that needs no chunk. Escaped, that stays below the limit of an order.
const MAX_WHOLE_ORDER: usize = 480 << 10;

const RELEASE_PREFIX: &str = "compose-release-";
const CHUNK_PREFIX: &str = "compose-chunk-";

/// A piece of the contents. It is a stored format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Part {
    Text(String),
    /// The name of a Secret.
    Chunk(String),
}

/// Consecutive lines of the contents.
struct Run {
    /// Whether they belong in chunks even if the release's own Secret has room.
    is_shared: bool,
    text: String,
}

/// Returns the name of a release's ConfigMap and of its Secret.
pub(super) fn name(project: &str, release: &Release) -> String {
    dns_label(&format!("{RELEASE_PREFIX}{project}-{}", release.id))
}

/// Returns whether a release could need this name for one of its objects.
pub(crate) fn is_reserved_name(name: &str) -> bool {
    name.starts_with(RELEASE_PREFIX) || name.starts_with(CHUNK_PREFIX)
}

/// Returns the end of the name of a chunk with these contents.
fn chunk_digest(contents: &[u8]) -> String {
    format!("{:.32}", HEXLOWER.encode(digest(&SHA256, contents).as_ref()))
}

/// Returns a release's ConfigMap or Secret without its data. Both lack the project's label, so pruning and `down` keep
/// them.
pub(super) fn manifest(session: &Session<'_>, kind: &str, project: &str, release: &Release) -> Value {
    let labels = json!({RECORD_LABEL: project, RELEASE: release.id});
    let metadata = json!({"name": name(project, release), "namespace": session.namespace(), "labels": labels});
    json!({"apiVersion": "v1", "kind": kind, "metadata": metadata})
}

/// Splits a text into its parts, and returns them with the chunks by name.
fn split(project: &str, text: &str) -> (Vec<Part>, BTreeMap<String, String>) {
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let mut runs: Vec<Run> = Vec::new();
    let groups = Vec::from_iter(lines.chunk_by(|left, right| (left.len() >= LONG_LINE) == (right.len() >= LONG_LINE)));
    for (index, group) in groups.iter().enumerate() {
        let text = group.concat();
        let is_gap = index > 0 && index + 1 < groups.len() && text.len() <= MAX_GAP;
        let is_shared = is_gap || group.iter().any(|line| line.len() >= LONG_LINE);
        match runs.last_mut() {
            Some(last) if last.is_shared && is_shared => last.text.push_str(&text),
            _ => runs.push(Run { is_shared, text }),
        }
    }
    let (mut parts, mut chunks) = (Vec::new(), BTreeMap::new());
    let mut room = MAX_TEXT;
    for Run { is_shared, text } in runs {
        if !is_shared && text.len() <= room {
            room -= text.len();
            parts.push(Part::Text(text));
            continue;
        }
        let mut rest = text.as_str();
        while !rest.is_empty() {
            let piece;
            (piece, rest) = rest.split_at(rest.floor_char_boundary(MAX_CHUNK));
            let name = format!("{CHUNK_PREFIX}{project}-{}", chunk_digest(piece.as_bytes()));
            parts.push(Part::Chunk(name.clone()));
            chunks.insert(name, piece.to_owned());
        }
    }
    (parts, chunks)
}

pub(super) async fn write(
    session: &Session<'_>,
    project: &str,
    release: &Release,
    contents: &Contents,
) -> Result<(), ApiError> {
    let (parts, chunks) = split(project, &format!("{:#}", json!(contents)));
    let mut secret = manifest(session, "Secret", project, release);
    secret["data"] = json!({KEY: BASE64.encode(json!(parts).to_string().as_bytes())});
    // The release's Secret is written first, so that its chunks never count as unused.
    create_once(session, &secret).await?;
    write_chunks(session, project, &chunks).await
}

/// Creates an object, unless an interrupted run of the same operation has.
pub(super) async fn create_once(session: &Session<'_>, manifest: &Value) -> Result<(), ApiError> {
    match session.create(manifest).await {
        Err(error) if error.reason != Reason::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

async fn write_chunks(session: &Session<'_>, project: &str, chunks: &BTreeMap<String, String>) -> Result<(), ApiError> {
    for (name, text) in chunks {
        if session.find(&SECRETS, name).await?.is_none() {
            let metadata = json!({"name": name, "namespace": session.namespace(), "labels": {RECORD_LABEL: project}});
            let data = json!({KEY: BASE64.encode(text.as_bytes())});
            create_once(session, &json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}))
                .await?;
        }
    }
    Ok(())
}

/// Returns the text that stands for an order in a request. A large order names chunks, which this writes.
pub(crate) async fn pack_order(session: &Session<'_>, project: &str, order: &Value) -> Result<String, ApiError> {
    let whole = order.to_string();
    if whole.len() <= MAX_WHOLE_ORDER {
        return Ok(json!([Part::Text(whole)]).to_string());
    }
    let (parts, chunks) = split(project, &format!("{order:#}"));
    match write_order_chunks(session, project, &chunks).await {
        // The chunks of earlier orders that the cluster has refused may have filled the quota.
        Err(error) if error.reason == Reason::Forbidden => write_order_chunks(session, project, &chunks).await?,
        written => written?,
    }
    Ok(json!(parts).to_string())
}

/// Like [`write_chunks`], but a refusal deletes the chunks of all orders, which would otherwise keep a quota full.
async fn write_order_chunks(
    session: &Session<'_>,
    project: &str,
    chunks: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let written = write_chunks(session, project, chunks).await;
    if written.as_ref().is_err_and(|error| error.reason == Reason::Forbidden) {
        remove_unused(session, project, &History::read(session, project).await?.releases).await?;
    }
    written
}

/// Undoes [`pack_order`].
pub(crate) async fn unpack_order(session: &Session<'_>, packed: &str) -> Result<Value, ApiError> {
    join(session, packed.as_bytes(), "failed to read the order").await
}

pub(super) async fn read(session: &Session<'_>, project: &str, release: &Release) -> Result<Contents, ApiError> {
    let what = format!("failed to read release {}", release.number);
    join(session, &fetch(session, &name(project, release), &what).await?, &what).await
}

/// Decodes the JSON that a list of parts stands for.
async fn join<T: DeserializeOwned>(session: &Session<'_>, parts: &[u8], what: &str) -> Result<T, ApiError> {
    let invalid = |error: serde_json::Error| ApiError::new(Reason::Invalid, what, error.to_string());
    let mut text = Vec::new();
    for part in serde_json::from_slice::<Vec<Part>>(parts).map_err(invalid)? {
        match part {
            Part::Text(piece) => text.extend(piece.into_bytes()),
            Part::Chunk(name) => {
                let chunk = fetch(session, &name, what).await?;
                if !name.ends_with(&chunk_digest(&chunk)) {
                    return Err(ApiError::new(Reason::Invalid, what, format!("secret/{name} has been changed")));
                }
                text.extend(chunk);
            }
        }
    }
    serde_json::from_slice(&text).map_err(invalid)
}

async fn fetch(session: &Session<'_>, name: &str, what: &str) -> Result<Vec<u8>, ApiError> {
    let missing = || ApiError::new(Reason::NotFound, what, format!("secret/{name} has been deleted"));
    Ok(secret_value(&session.find(&SECRETS, name).await?.ok_or_else(missing)?, KEY).unwrap_or_default())
}

fn parts(secret: &Object) -> serde_json::Result<Vec<Part>> {
    serde_json::from_slice(&secret_value(secret, KEY).unwrap_or_default())
}

/// Deletes the Secrets that none of the `kept` releases needs: the Secrets and chunks of other releases, and the chunks
/// of orders.
pub(super) async fn remove_unused(session: &Session<'_>, project: &str, kept: &[Release]) -> Result<(), ApiError> {
    let secrets = session.list(&SECRETS, &Filter::labelled(format!("{RECORD_LABEL}={project}"))).await?;
    let mut used = BTreeSet::new();
    for secret in &secrets {
        let Some(id) = secret.label(RELEASE) else { continue };
        if kept.iter().any(|release| release.id == id) {
            used.insert(secret.name().to_owned());
            // Nothing can read the chunks of a Secret that is invalid.
            let chunks = parts(secret).into_iter().flatten();
            used.extend(chunks.filter_map(|part| if let Part::Chunk(name) = part { Some(name) } else { None }));
        }
    }
    for secret in secrets.iter().filter(|secret| !used.contains(secret.name())) {
        session.delete_if_exists(&SECRETS, secret.name(), None, Propagation::Background).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_size_is_split_into_parts_that_fit_and_long_lines_are_shared() {
        let file = format!("\"{}\",\n", "é".repeat(400_000));
        let text = |version: u32| format!("{{\n{version}\n{file}{}}}", "short\n".repeat(100_000));
        let (parts, chunks) = split("shop", &text(1));
        let piece = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::Chunk(name) => chunks[name].clone(),
        };
        assert!(parts.iter().map(piece).collect::<String>() == text(1));
        assert!(json!(parts).to_string().len() < 2 * MAX_TEXT);
        assert!(chunks.values().all(|chunk| chunk.len() <= MAX_CHUNK));
        assert!(split("shop", &text(2)).1.keys().eq(chunks.keys()), "only the short line has changed");
    }

    #[test]
    fn files_of_a_directory_share_their_chunks() {
        let file = |index: usize| format!("\"photo{index}\": {{\n\"{index}{}\"\n}},\n", "x".repeat(27_000));
        let text = |version: u32| format!("{{\n{version}\n{}}}", (0..30).map(file).collect::<String>());
        let chunks = split("shop", &text(1)).1;
        assert_eq!(chunks.len(), 2);
        assert!(split("shop", &text(2)).1.keys().eq(chunks.keys()));
    }
}
