//! The requests about the images of one namespace.

use bytes::Bytes;
use quorate_proto::{ids::RequestId, rpc::image::ImageAction};

use super::Golden;

#[test]
fn image_action_encoding_is_stable() {
    let mut golden = Golden::open("images.txt");
    let (request, upload, name) = (RequestId(7), RequestId(8), || "web:1".to_owned());
    golden.variants(
        "image-action",
        &[
            ("upload", ImageAction::Upload { upload, offset: 300, part: Bytes::from_static(b"part") }),
            ("load", ImageAction::Load { request, upload, size: 300 }),
            ("list", ImageAction::List),
            ("find", ImageAction::Find(vec![name()])),
            ("remove", ImageAction::Remove { request, name: name() }),
            ("retain", ImageAction::Retain { request, name: name() }),
            ("resolve-on", ImageAction::ResolveOn { node: "n2".to_owned(), name: name(), pull: true }),
            ("count-layers", ImageAction::CountLayers(vec!["sha256:00".to_owned()])),
        ],
    );
    golden.close();
}
