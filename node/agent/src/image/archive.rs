//! Archives of images, as `docker save` makes them: what is in one, and how its names are taken out on the way.
//!
//! Whoever takes in an archive gives what is in it the names that it has by its own knowledge: an archive that says `web:1` moves no tag.
//!
//! An image has several digests: that of its configuration, and those of the manifest and the index that lead there. Engines know it by the
//! first, or with containerd's store by the outermost one, and then do not find it by the other: so its mark tells that one.
//!
//! Invariant: what is written names no image but by marks, each for a digest that was seen to be the image's; nothing is in memory but one small
//! file at a time, and what describes the images.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use thiserror::Error;

/// The largest description of an image that is read, in bytes; layers are passed on as they come.
const MAX_DESCRIPTION: u64 = 4 << 20;
/// The most images in one archive.
const MAX_IMAGES: usize = 64;

/// Says which images are in an archive.
const MANIFEST: &str = "manifest.json";
/// Says it in the words of the Open Container Initiative. Containerd's store reads this if it is there, other engines never do.
const INDEX: &str = "index.json";
/// How an image is called there: in full.
const NAME: &str = "io.containerd.image.name";
/// Names of images, as engines before 1.10 had them.
const REPOSITORIES: &str = "repositories";
/// The layer of the images that are packed here.
const LAYER: &str = "layer.tar";

/// An image in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packed {
    /// Its id: the digest of its configuration, which names the digests of its layers.
    pub id: String,
    /// What the archive calls it: `web:1`.
    pub names: Vec<String>,
}

/// Why an archive is of no use.
#[derive(Debug, Error)]
pub(crate) enum ArchiveError {
    #[error("it is compressed; take it apart first: `gunzip -c FILE | quorate image load -`")]
    Compressed,
    #[error("there is no `{MANIFEST}` in it: `docker save` makes such archives, `docker export` does not")]
    NoManifest,
    #[error("`{0}` in it cannot be read")]
    Description(String, #[source] serde_json::Error),
    #[error("`{name}` in it has {size} bytes, the limit is {MAX_DESCRIPTION}")]
    TooLarge { name: String, size: u64 },
    #[error("it names {0} images, the limit is {MAX_IMAGES}")]
    TooMany(usize),
    #[error("the configuration `{0}` of an image is missing in it")]
    NoConfiguration(String),
    #[error("it cannot be read to its end")]
    Broken(#[from] io::Error),
}

/// Copies an archive without the names in it, and tells what is in it. Each image gets the name that `mark` has for the id by which its engine does
/// not know it, if there is one.
pub(crate) fn strip(
    mut from: impl Read,
    to: impl Write,
    mark: impl Fn(&str) -> String,
) -> Result<Vec<Packed>, ArchiveError> {
    let mut head = [0; 2];
    from.read_exact(&mut head)?;
    if head == [0x1f, 0x8b] {
        return Err(ArchiveError::Compressed);
    }
    let mut archive = tar::Archive::new(head.as_slice().chain(from));
    let mut stripped = tar::Builder::new(to);
    let (mut digests, mut parts) = (BTreeMap::<String, String>::new(), Parts::new());
    let (mut manifest, mut index) = (None, None);
    for entry in archive.entries()? {
        let entry = entry?;
        let name = entry.path()?.to_string_lossy().into_owned();
        let mut header = entry.header().clone();
        if let Some(target) = entry.link_name()? {
            stripped.append_link(&mut header, &name, target)?;
            continue;
        }
        let described = [MANIFEST, INDEX].contains(&name.as_str());
        if name == REPOSITORIES {
            continue;
        }
        if entry.size() > MAX_DESCRIPTION || !entry.header().entry_type().is_file() {
            if described {
                return Err(ArchiveError::TooLarge { name, size: entry.size() });
            }
            let left = entry.size();
            stripped.append_data(&mut header, &name, Whole { inner: entry, left })?;
            continue;
        }
        let mut file = Vec::new();
        let left = entry.size();
        Whole { inner: entry, left }.read_to_end(&mut file)?;
        if described {
            let description: Value =
                serde_json::from_slice(&file).map_err(|error| ArchiveError::Description(name.clone(), error))?;
            // Passed on at the end: what it tells of may yet come.
            let known = if name == MANIFEST { &mut manifest } else { &mut index };
            *known = Some((header, description));
            continue;
        }
        let digest = id(&file);
        parts.insert(digest.clone(), parts_of(&file));
        digests.insert(name.clone(), digest);
        stripped.append_data(&mut header, &name, file.as_slice())?;
    }
    // Whoever sends the archive sends what follows its end, too.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    let (header, mut manifest) = manifest.ok_or(ArchiveError::NoManifest)?;
    let packed = packed(&manifest, &digests)?;
    rename(&mut manifest, index.as_mut().map(|(_, index)| index), &packed, &parts, mark);
    let index = index.map(|(header, index)| (INDEX, header, index));
    for (name, mut header, description) in index.into_iter().chain([(MANIFEST, header, manifest)]) {
        let file = description.to_string().into_bytes();
        header.set_size(file.len() as u64);
        stripped.append_data(&mut header, name, file.as_slice())?;
    }
    stripped.into_inner()?.flush()?;
    Ok(packed)
}

/// A file of an archive, which fails if it ends too early.
struct Whole<R> {
    inner: R,
    /// Bytes that are to come.
    left: u64,
}

impl<R: Read> Read for Whole<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.left = self.left.saturating_sub(read as u64);
        if read == 0 && !buffer.is_empty() && self.left > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(read)
    }
}

/// The id of an image with this configuration.
pub(crate) fn id(configuration: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(digest(&SHA256, configuration).as_ref()))
}

/// By the digest of a file: the digests of what it says that it is made of.
type Parts = BTreeMap<String, Vec<String>>;

/// An index says it of its manifests, a manifest of its configuration.
fn parts_of(file: &[u8]) -> Vec<String> {
    let file: Value = serde_json::from_slice(file).unwrap_or_default();
    let manifests = file["manifests"].as_array().into_iter().flatten();
    let parts = manifests.chain([&file["config"]]).filter_map(|part| Some(part["digest"].as_str()?.to_owned()));
    parts.take(MAX_IMAGES).collect()
}

/// Whether a manifest, or an index of manifests, leads to a configuration.
fn leads(parts: &Parts, from: &str, to: &str) -> bool {
    let of = |digest: &str| parts.get(digest).into_iter().flatten();
    of(from).any(|part| part == to || of(part).any(|part| part == to))
}

/// Takes the names out of the descriptions of images, and puts in their marks.
fn rename(
    manifest: &mut Value,
    index: Option<&mut Value>,
    packed: &[Packed],
    parts: &Parts,
    mark: impl Fn(&str) -> String,
) {
    let mut nothing = Vec::new();
    let entries = index.and_then(|index| index.get_mut("manifests")?.as_array_mut()).unwrap_or(&mut nothing);
    for (image, Packed { id, .. }) in manifest.as_array_mut().into_iter().flatten().zip(packed) {
        let outermost = entries.iter().filter_map(|entry| entry["digest"].as_str());
        let mut ids: Vec<&str> = outermost.filter(|digest| leads(parts, digest, id)).collect();
        if ids.is_empty() {
            ids.push(id);
        }
        if let Some(image) = image.as_object_mut() {
            image.insert("RepoTags".to_owned(), ids.into_iter().map(&mark).collect());
        }
    }
    let mut named = Vec::new();
    for entry in &*entries {
        let outermost = entry["digest"].as_str().unwrap_or_default();
        for Packed { id, .. } in packed.iter().filter(|image| leads(parts, outermost, &image.id)) {
            let mut entry = entry.clone();
            entry["annotations"] = json!({(NAME): format!("docker.io/{}", mark(id))});
            named.push(entry);
        }
    }
    *entries = named;
}

fn packed(manifest: &Value, digests: &BTreeMap<String, String>) -> Result<Vec<Packed>, ArchiveError> {
    let images = manifest.as_array().map_or(&[][..], Vec::as_slice);
    if images.is_empty() {
        return Err(ArchiveError::NoManifest);
    }
    if images.len() > MAX_IMAGES {
        return Err(ArchiveError::TooMany(images.len()));
    }
    let image = |image: &Value| {
        let configuration = image["Config"].as_str().unwrap_or_default();
        let missing = || ArchiveError::NoConfiguration(configuration.to_owned());
        let names = image["RepoTags"].as_array().into_iter().flatten();
        Ok(Packed {
            id: digests.get(configuration).ok_or_else(missing)?.clone(),
            names: names.filter_map(|name| Some(name.as_str()?.to_owned())).collect(),
        })
    };
    images.iter().map(image).collect()
}

/// An archive of images by their configurations, each with its names, and of one layer that all have; an empty one is left out. For
/// runtimes that run nothing, and for tests.
pub(crate) fn pack(images: &[(&str, &[&str])], layer: &[u8]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |name: &str, content: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        // Nothing that is written to memory fails.
        archive.append_data(&mut header, name, content).unwrap_or_default();
    };
    let layers: &[&str] = if layer.is_empty() { &[] } else { &[LAYER] };
    let mut manifest = Vec::new();
    for (configuration, names) in images {
        let file = format!("{}.json", id(configuration.as_bytes()).trim_start_matches("sha256:"));
        add(&file, configuration.as_bytes());
        manifest.push(json!({"Config": file, "RepoTags": names, "Layers": layers}));
    }
    if !layer.is_empty() {
        add(LAYER, layer);
    }
    add(MANIFEST, Value::Array(manifest).to_string().as_bytes());
    archive.into_inner().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::docker::scratch;

    #[test]
    fn an_archive_passes_with_marks_instead_of_its_names_and_they_are_told() {
        let archive = pack(&[("{\"a\":1}", &["web:1", "web:latest"]), ("{\"b\":2}", &["web:2"])], b"");
        let mut stripped = Vec::new();
        let [web, other] = [&b"{\"a\":1}"[..], b"{\"b\":2}"].map(id);
        let found = strip(archive.as_slice(), &mut stripped, str::to_owned).unwrap();
        let packed = |id: &str, names: &[&str]| Packed {
            id: id.to_owned(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        assert_eq!(found, [packed(&web, &["web:1", "web:latest"]), packed(&other, &["web:2"])]);
        let again = strip(stripped.as_slice(), io::sink(), str::to_owned).unwrap();
        assert_eq!(again, [packed(&web, &[&web]), packed(&other, &[&other])]);
    }

    #[test]
    fn an_image_is_marked_by_the_id_that_its_engine_does_not_know_it_by() {
        let configuration = "{\"a\":1}";
        let manifest = json!({"config": {"digest": id(configuration.as_bytes())}}).to_string();
        let platforms = json!({"manifests": [{"digest": id(manifest.as_bytes())}]}).to_string();
        let outermost = id(platforms.as_bytes());
        let name = json!({(NAME): "docker.io/library/web:1"});
        // What is not in the archive may be another image that the engine has.
        let index = json!({"manifests": [{"digest": outermost, "annotations": name}, {"digest": "sha256:00", "annotations": name}]});
        let images = json!([{"Config": "configuration", "RepoTags": ["web:1"], "Layers": []}]);
        let (index, images) = (index.to_string(), images.to_string());
        let files = [(MANIFEST, &images), (INDEX, &index), ("manifest", &manifest), ("platforms", &platforms)];
        let files = files.map(|(name, file)| (name, file.as_bytes()));
        let archive = scratch(&[&files[..], &[("configuration", configuration.as_bytes())]].concat()).unwrap();

        let mut stripped = Vec::new();
        strip(&archive[..], &mut stripped, |id| format!("mark:{id}")).unwrap();
        let read = |name: &str| {
            let mut archive = tar::Archive::new(stripped.as_slice());
            let mut entries = archive.entries().unwrap().map(Result::unwrap);
            let file = entries.find(|entry| entry.path().unwrap().to_str() == Some(name)).unwrap();
            serde_json::from_reader::<_, Value>(file).unwrap()
        };
        assert_eq!(read(MANIFEST)[0]["RepoTags"], json!([format!("mark:{outermost}")]));
        let name = format!("docker.io/mark:{}", id(configuration.as_bytes()));
        assert_eq!(read(INDEX)["manifests"], json!([{"digest": outermost, "annotations": {(NAME): name}}]));
    }

    #[test]
    fn what_is_no_archive_of_images_is_told_with_what_to_do() {
        let told = |bytes: &[u8]| strip(bytes, io::sink(), str::to_owned).unwrap_err().to_string();
        assert!(told(&[0x1f, 0x8b, 8, 0]).contains("gunzip -c FILE | quorate image load -"));
        assert!(told(&[0; 1024]).contains("`docker save` makes such archives"));
        assert_eq!(told(b""), "it cannot be read to its end");
        for manifest in ["[1]", "[\"web:1\"]", "[{}]"] {
            let mut archive = tar::Builder::new(Vec::new());
            let mut header = tar::Header::new_gnu();
            header.set_size(manifest.len() as u64);
            archive.append_data(&mut header, MANIFEST, manifest.as_bytes()).unwrap();
            let archive = archive.into_inner().unwrap();
            assert_eq!(told(&archive), "the configuration `` of an image is missing in it", "{manifest}");
        }
        let whole = pack(&[("{}", &["web:1"])], b"");
        for cut in [1, 600, 1500, 1600] {
            assert!(strip(&whole[..cut], io::sink(), str::to_owned).is_err(), "cut after {cut} bytes");
        }
    }
}
