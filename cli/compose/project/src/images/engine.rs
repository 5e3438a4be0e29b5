//! The images of the Docker Engine that the `docker` program on this machine talks to.
//!
//! Most clients have no engine or no access to it, so any failure means that there is no image.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_process::Program;
use quorate_proto::rpc::image::ImageName;

use super::Wanted;

/// Timeout of a query. The engine may be a remote one that is down.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of queries at once. Each one starts a process.
const PARALLEL_QUERIES: usize = 8;

/// This machine's engine, as a command has found it.
pub(crate) struct LocalEngine {
    /// The ID that tells the engine from those of other clients.
    pub(super) id: String,
    /// The answers that [`Self::image`] has not used yet, by the image's name.
    answers: BTreeMap<String, Option<EngineImage>>,
}

/// An image in an engine.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EngineImage {
    pub(super) id: String,
    /// The digest reference in the repository of the name that found the image.
    pub(super) source: Option<String>,
}

impl LocalEngine {
    /// Returns the engine, if one responds. It is asked for all `wanted` images at once, because `docker` starts slowly.
    pub(crate) async fn observe(wanted: &[Wanted<'_>]) -> Option<Self> {
        let id = query(&["info", "--format={{.ID}}"]).await?;
        let queries = wanted.iter().map(async |image| (image.name.to_owned(), inspect(image.name).await));
        Some(Self { id, answers: stream::iter(queries).buffered(PARALLEL_QUERIES).collect().await })
    }

    /// Returns the image that the engine has under a name. Only the first call for a name can use an earlier answer.
    pub(super) async fn image(&mut self, name: &str) -> Option<EngineImage> {
        match self.answers.remove(name) {
            Some(answer) => answer,
            None => inspect(name).await,
        }
    }

    /// Drops the earlier answers, because a build can move any tag.
    pub(super) fn forget_images(&mut self) {
        self.answers.clear();
    }
}

/// Returns whether engines can have different images under a name. A digest means the same image everywhere.
pub(super) fn can_differ(name: &ImageName) -> bool {
    name.digest().is_none()
}

async fn inspect(name: &str) -> Option<EngineImage> {
    let parsed = name.parse::<ImageName>().ok().filter(can_differ)?;
    // The engine would take a name such as `3f2a` for the start of an ID, so the tag is spelt out.
    let tagged =
        if parsed.is_latest() && !name.ends_with(":latest") { format!("{name}:latest") } else { name.to_owned() };
    let template = "{{.Id}}{{range .RepoDigests}} {{.}}{{end}}";
    parse(&query(&["image", "inspect", "--format", template, "--", &tagged]).await?, &parsed)
}

/// Parses an ID that is followed by digest references.
fn parse(output: &str, name: &ImageName) -> Option<EngineImage> {
    let is_in_repository = |source: &&str| {
        let Ok(source) = source.parse::<ImageName>() else { return false };
        source.registry() == name.registry() && source.repository() == name.repository()
    };
    let mut words = output.split_whitespace();
    let id = words.next()?.to_owned();
    Some(EngineImage { id, source: words.find(is_in_repository).map(str::to_owned) })
}

/// Returns the output of `docker`, if it succeeds and prints any.
async fn query(arguments: &[&str]) -> Option<String> {
    let exit = Program::new("docker").args(arguments).share_process_group().timeout(QUERY_TIMEOUT).run().await.ok()?;
    let text = exit.stdout.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_of_another_repository_is_not_the_source() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        let output = format!("sha256:1 mirror.test/web@{digest} web@{digest}");
        let source = |name: &str| parse(&output, &name.parse().unwrap()).unwrap().source;
        assert_eq!(source("web:1"), Some(format!("web@{digest}")));
        assert_eq!(source("renamed:1"), None);
    }
}
