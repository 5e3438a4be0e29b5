use std::{io::Write as _, sync::Arc};

use quorate_client::testing::{MockTransport, objects, run as run_in};
use serde_json::json;

use super::*;

fn image_responses(response: ImageResponse) -> Result<Vec<Response>, ApiError> {
    Ok(vec![Response::Image(ImageResponse::Working(0)), Response::Image(response)])
}

fn nodes(names: &[&str]) -> Result<Vec<Response>, ApiError> {
    let node = |name: &&str| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
    Ok(vec![objects(&names.iter().map(node).collect::<Vec<_>>()), Response::End])
}

fn hello() -> ImageResponse {
    let name = "docker.io/shop/hello:1".to_owned();
    ImageResponse::Loaded(vec![LoadedImage { name, id: "sha256:0123456789abcdef".into(), nodes: vec!["n1".into()] }])
}

async fn run_command(transport: &Arc<MockTransport>, verb: Image) -> String {
    run_in(transport, async |session| run(session, verb, &mut io::empty()).await).await
}

/// Returns the uploaded bytes and a summary of the requests that followed.
fn summarize_requests(transport: &MockTransport) -> (Vec<u8>, Vec<String>) {
    let (mut sent, mut others) = (Vec::new(), Vec::new());
    for request in transport.requests() {
        match request {
            Request::Image(ImageRequest::Upload { offset, part, .. }) => {
                assert!(part.len() <= UPLOAD_CHUNK_SIZE);
                if offset == 0 {
                    sent.clear();
                }
                sent.extend_from_slice(&part);
            }
            Request::Image(ImageRequest::Fetch { node, id }) => others.push(format!("{node} gets {id}")),
            Request::Image(ImageRequest::Load { size, .. }) => others.push(format!("load {size} bytes")),
            _ => {}
        }
    }
    (sent, others)
}

#[tokio::test(start_paused = true)]
async fn archive_is_uploaded_once_and_fetched_by_other_nodes() {
    let content: Vec<u8> = (0..UPLOAD_CHUNK_SIZE + 1000).map(|at| u8::try_from(at % 251).unwrap()).collect();
    let mut archive = tempfile::NamedTempFile::new().unwrap();
    archive.write_all(&content).unwrap();
    let (first, all) = (UPLOAD_CHUNK_SIZE as u64, content.len() as u64);
    let other = ApiError::new(
        Reason::NotFound,
        "failed to fetch image sha256:0123456789abcdef on node n3",
        "no space left on device",
    );
    let transport = MockTransport::new([
        nodes(&["n1", "n2", "n3"]),
        image_responses(ImageResponse::Received(first)),
        image_responses(ImageResponse::Received(all)),
        image_responses(ImageResponse::Received(all)),
        image_responses(hello()),
        image_responses(ImageResponse::Done),
        Ok(vec![Response::Error(other)]),
    ]);
    let archives = vec![archive.path().to_owned()];
    let text = run_command(&transport, Image::Load(Load { archives, selector: String::new() })).await;
    let (sent, others) = summarize_requests(&transport);
    assert!(sent == content, "every byte is uploaded exactly once");
    let id = "sha256:0123456789abcdef";
    assert_eq!(others, [format!("load {all} bytes"), format!("n2 gets {id}"), format!("n3 gets {id}")]);
    insta::assert_snapshot!(text, @r"
    image/docker.io/shop/hello:1 loaded
    [stderr] node/n1 has the images
    [stderr] node/n2 has the images
    [stderr] image/docker.io/shop/hello:1 stays loaded, and new rollouts use it; 1 of 3 nodes failed to fetch it, and will retry when a pod needs it
    error: failed to fetch image sha256:0123456789abcdef on node n3
      because: no space left on device
    [exit code 1]
    ");
}

#[tokio::test(start_paused = true)]
async fn upload_restarts_after_node_is_lost() {
    let mut archive = tempfile::NamedTempFile::new().unwrap();
    archive.write_all(b"all of it").unwrap();
    let lost = ApiError::new(
        Reason::Conflict,
        "failed to import the image archive",
        "this node did not receive the start of the upload",
    );
    let transport = MockTransport::new([
        nodes(&["n1"]),
        image_responses(ImageResponse::Received(9)),
        Ok(vec![Response::Error(lost)]),
        image_responses(ImageResponse::Received(9)),
        image_responses(ImageResponse::Received(9)),
        image_responses(hello()),
    ]);
    let archives = vec![archive.path().to_owned()];
    let text = run_command(&transport, Image::Load(Load { archives, selector: String::new() })).await;
    assert!(text.starts_with("image/docker.io/shop/hello:1 loaded"), "{text}");
    assert!(text.contains("retrying upload: this node did not receive the start of the upload"), "{text}");
    assert_eq!(summarize_requests(&transport).0, b"all of it");
}

#[tokio::test(start_paused = true)]
async fn import_error_names_the_failed_one_of_several_archives() {
    let directory = tempfile::tempdir().unwrap();
    let intact = directory.path().join("intact.tar");
    let truncated = directory.path().join("truncated.tar");
    std::fs::write(&intact, b"all of it").unwrap();
    std::fs::write(&truncated, b"all").unwrap();
    let refusal = ApiError::new(Reason::Invalid, "failed to import the image archive", "the archive is truncated")
        .hint("save the image again");
    let transport = MockTransport::new([
        nodes(&["n1"]),
        image_responses(ImageResponse::Received(9)),
        image_responses(ImageResponse::Received(9)),
        image_responses(hello()),
        image_responses(ImageResponse::Received(3)),
        image_responses(ImageResponse::Received(3)),
        Ok(vec![Response::Error(refusal)]),
    ]);
    let archives = vec![intact, truncated.clone()];
    let text = run_command(&transport, Image::Load(Load { archives, selector: String::new() })).await;
    let summary = format!("error: {}: failed to import the image archive\n", truncated.display());
    assert!(text.starts_with("image/docker.io/shop/hello:1 loaded"), "{text}");
    assert!(text.contains(&summary), "{text}");
    assert!(text.contains("because: the archive is truncated\n  hint: save the image again"), "{text}");
    assert!(text.contains("[exit code 1]"), "{text}");
    assert!(!text.contains("intact.tar"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn list_shows_images_and_their_nodes() {
    let image = |name: &str, nodes: &[&str]| LoadedImage {
        name: name.into(),
        id: "sha256:0123456789abcdef".into(),
        nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
    };
    let of_cluster = vec![image("docker.io/shop/hello:1", &["n1", "n2"]), image("docker.io/library/old:1", &["n1"])];
    let of_namespace = vec![image("docker.io/library/old:1", &[])];
    let transport = MockTransport::new(
        [of_cluster, of_namespace].map(|images| Ok(vec![Response::Image(ImageResponse::Images(images))])),
    );
    insta::assert_snapshot!(run_command(&transport, Image::List).await, @r"
    IMAGE                     ID             NODES
    docker.io/shop/hello:1    0123456789ab   n1,n2
    docker.io/library/old:1   0123456789ab   <none>
    ");
}
