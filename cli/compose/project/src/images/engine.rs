//! The images of the Docker Engine that the `docker` program on this machine talks to.
//!
//! Most clients have no engine or no access to it, so any failure means that there is no image.

use std::time::Duration;

use quorate_process::Program;
use quorate_proto::rpc::image::ImageName;

/// Timeout of a query. The engine may be a remote one that is down.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// An image in an engine.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EngineImage {
    pub(super) id: String,
    /// The digest reference in the repository of the name that found the image.
    pub(super) source: Option<String>,
}

/// Returns the ID that tells the engine from those of other clients, if an engine responds.
pub(crate) async fn id() -> Option<String> {
    query(&["info", "--format={{.ID}}"]).await
}

/// Returns the image that the engine has under a name.
pub(super) async fn image(name: &str) -> Option<EngineImage> {
    let parsed = name.parse::<ImageName>().ok()?;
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
