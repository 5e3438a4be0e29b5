//! The frames of an image stream between two nodes.
//!
//! ```text
//! receiver                              sender
//! (ID, revision), Extension::Layers  →
//!                                    ←  Offer::Layers(diff IDs)
//! Selection                          →
//!                                    ←  archive
//! ```
//!
//! Invariant: a receiver names an image, never a layer, and tells the sender only about that image.

use std::time::Duration;

use bytes::BytesMut;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_agent::ImageOffer;
use quorate_peer::{self as peer, LinkError, Reader, Writer};
use quorate_proto::{
    codec::{self, cap},
    error::chain,
    kv::txn::Revision,
};
use quorate_runtime::{Archive, LayerSelection, RuntimeError};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

/// Idle timeout of a transfer. It is long because an engine packs the entire image before it sends
/// the first byte. It also applies to a receiver that stops reading, because other nodes may be
/// waiting for the permit.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Timeout for the receiver's selection, for which it may inspect each of its images.
const SELECTION_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of layers in an offer. No runtime accepts an image with more.
const MAX_LAYERS: usize = 128;
/// Read buffer size in bytes.
const READ_CHUNK_SIZE: usize = 64 << 10;

/// The second frame of a request. This is a wire type, so append new variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Extension {
    /// The receiver answers [`Offer::Layers`].
    Layers,
}

/// A peer's response to an image request. This is a wire type, so append new variants only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Offer {
    /// The peer does not serve the image.
    Nothing,
    /// No node sends this. It keeps the numbers of the later variants.
    Reserved,
    /// The peer has the image, but not for the requester's architecture.
    Unfit { image: String, machine: String },
    /// The peer is serving too many other transfers. It may have the image.
    Busy,
    /// The diff IDs of the image, lowest first. The archive follows the receiver's [`Selection`].
    Layers(Vec<String>),
}

/// The wire form of a [`LayerSelection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Selection {
    present: u8,
    accepts_zstd: bool,
}

/// A request as the sender has read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TransferRequest {
    pub(super) id: String,
    /// The request is authorized at this revision or a later one.
    pub(super) revision: Revision,
}

/// A sender's answer to a request.
#[derive(Debug)]
pub(super) enum Answer {
    /// It does not have the image, or the receiver is not authorized.
    Nothing,
    /// It has the image, but not for the receiver's architecture.
    Unfit {
        image: String,
        machine: String,
    },
    /// It is serving too many other transfers, and may have the image.
    Busy,
    Image(ImageOffer),
}

/// Requests an image on a new stream.
pub(super) async fn request(
    mut writer: Writer,
    mut reader: Reader,
    id: &str,
    revision: Revision,
) -> Result<Answer, LinkError> {
    let image = codec::frame(&(id, revision), cap::CONTROL).map_err(LinkError::Malformed)?;
    let extension = codec::frame(&Extension::Layers, cap::CONTROL).map_err(LinkError::Malformed)?;
    peer::send_frame(&mut writer, &[image, extension].concat()).await?;
    Ok(match peer::receive::<Offer>(&mut reader, cap::CONTROL).await? {
        Offer::Nothing | Offer::Reserved => Answer::Nothing,
        Offer::Unfit { image, machine } => Answer::Unfit { image, machine },
        Offer::Busy => Answer::Busy,
        Offer::Layers(mut layers) => {
            layers.truncate(MAX_LAYERS);
            let export = move |selection| stream::once(select(writer, reader, selection)).try_flatten().boxed();
            Answer::Image(ImageOffer::new(layers, export))
        }
    })
}

async fn select(mut writer: Writer, reader: Reader, selection: LayerSelection) -> Result<Archive, RuntimeError> {
    let present = u8::try_from(selection.present).unwrap_or_default();
    let selection = Selection { present, accepts_zstd: selection.accepts_zstd };
    let sent = peer::send(&mut writer, &selection, cap::CONTROL).await;
    sent.map_err(|error| RuntimeError::Rejected(format!("transfer interrupted: {}", chain(&error))))?;
    finish(writer).await;
    Ok(archive_stream(reader))
}

/// Ends the receiver's side of the stream. Dropping it would reset it, which discards what the sender
/// has not read yet.
async fn finish(mut writer: Writer) {
    if let Err(error) = writer.shutdown().await {
        // The sender may be done already. If the stream is broken instead, reading the archive fails.
        tracing::debug!(%error, "failed to finish an image request");
    }
}

/// Streams the archive that follows an offer.
fn archive_stream(reader: Reader) -> Archive {
    let pieces = stream::unfold(Some(reader), async |reader| {
        let mut reader = reader?;
        let piece = match timeout(STALL_TIMEOUT, read(&mut reader)).await {
            Ok(Ok(piece)) if piece.is_empty() => return None,
            Ok(Ok(piece)) => Ok(piece.freeze()),
            Ok(Err(error)) => Err(RuntimeError::Rejected(format!("transfer interrupted: {error}"))),
            Err(_) => {
                Err(RuntimeError::Timeout { what: "the next chunk".to_owned(), seconds: STALL_TIMEOUT.as_secs() })
            }
        };
        let rest = piece.is_ok().then_some(reader);
        Some((piece, rest))
    });
    pieces.boxed()
}

async fn read(reader: &mut Reader) -> std::io::Result<BytesMut> {
    let mut piece = BytesMut::with_capacity(READ_CHUNK_SIZE);
    reader.read_buf(&mut piece).await?;
    Ok(piece)
}

/// Reads a receiver's request.
pub(super) async fn read_request(reader: &mut Reader) -> Result<TransferRequest, LinkError> {
    let (id, revision): (String, Revision) = peer::receive(reader, cap::CONTROL).await?;
    let Extension::Layers = peer::receive(reader, cap::CONTROL).await?;
    Ok(TransferRequest { id, revision })
}

/// Sends the answer to a request, and then the archive if there is one.
pub(super) async fn respond(mut writer: Writer, mut reader: Reader, answer: Answer) -> Result<(), LinkError> {
    let offer = match &answer {
        Answer::Nothing => Offer::Nothing,
        Answer::Unfit { image, machine } => Offer::Unfit { image: image.clone(), machine: machine.clone() },
        Answer::Busy => Offer::Busy,
        Answer::Image(image) => Offer::Layers(image.layers.iter().take(MAX_LAYERS).cloned().collect()),
    };
    peer::send(&mut writer, &offer, cap::CONTROL).await?;
    if let Answer::Image(image) = answer {
        let selection = read_selection(&mut reader).await?;
        send_archive(&mut writer, image.accept(selection)).await?;
    }
    writer.shutdown().await.map_err(LinkError::Broken)
}

async fn read_selection(reader: &mut Reader) -> Result<LayerSelection, LinkError> {
    let received = timeout(SELECTION_TIMEOUT, peer::receive::<Selection>(reader, cap::CONTROL)).await;
    let Selection { present, accepts_zstd } = received.map_err(|late| LinkError::Broken(late.into()))??;
    Ok(LayerSelection { present: present.into(), accepts_zstd })
}

async fn send_archive(writer: &mut Writer, mut archive: Archive) -> Result<(), LinkError> {
    while let Some(piece) = archive.next().await {
        // The stream is then dropped unfinished, so the peer cannot mistake a partial archive for a complete one.
        let piece = piece.map_err(|error| LinkError::Broken(std::io::Error::other(error)))?;
        let sent = timeout(STALL_TIMEOUT, writer.write_all(&piece)).await;
        sent.unwrap_or_else(|late| Err(late.into())).map_err(LinkError::Broken)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const ID: &str = "sha256:1";
    const REVISION: Revision = Revision(7);
    const SELECTION: LayerSelection = LayerSelection { present: 1, accepts_zstd: true };

    fn connected() -> [(Writer, Reader); 2] {
        let (near, far) = tokio::io::duplex(1024);
        [near, far].map(|end| {
            let (reader, writer) = tokio::io::split(end);
            (Box::new(writer) as Writer, Box::new(reader) as Reader)
        })
    }

    /// Serves an image whose archive states the selection.
    async fn serve((writer, mut reader): (Writer, Reader)) -> Result<(), LinkError> {
        let request = read_request(&mut reader).await?;
        assert_eq!((request.id.as_str(), request.revision), (ID, REVISION));
        let export = |selection: LayerSelection| {
            let archive = format!("{} {}", selection.present, selection.accepts_zstd);
            stream::iter([Ok(Bytes::from(archive))]).boxed()
        };
        let offer = ImageOffer::new(vec!["a".to_owned(), "b".to_owned()], export);
        respond(writer, reader, Answer::Image(offer)).await
    }

    async fn offer_from((writer, reader): (Writer, Reader)) -> ImageOffer {
        match request(writer, reader, ID, REVISION).await.unwrap() {
            Answer::Image(offer) => offer,
            other => panic!("{other:?}"),
        }
    }

    async fn text(archive: Archive) -> String {
        String::from_utf8(archive.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap()
    }

    #[tokio::test]
    async fn receiver_selects_among_the_offered_layers() {
        let [near, far] = connected();
        let receive = async {
            let offer = offer_from(near).await;
            assert_eq!(offer.layers, ["a", "b"]);
            text(offer.accept(SELECTION)).await
        };
        let (archive, served) = tokio::join!(receive, serve(far));
        served.unwrap();
        assert_eq!(archive, "1 true");
    }

    #[tokio::test(start_paused = true)]
    async fn receiver_finishes_its_side_instead_of_resetting_it() {
        let [near, (mut writer, mut reader)] = connected();
        peer::send(&mut writer, &Offer::Layers(Vec::new()), cap::CONTROL).await.unwrap();
        writer.write_all(b"start").await.unwrap();
        let mut archive = offer_from(near).await.accept(SELECTION);
        archive.next().await.unwrap().unwrap();
        // The other half is still open, so only a shutdown ends this.
        timeout(SELECTION_TIMEOUT, reader.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn silent_receiver_does_not_keep_the_sender() {
        let [near, far] = connected();
        let (_offer, served) = tokio::join!(offer_from(near), serve(far));
        assert!(matches!(served, Err(LinkError::Broken(_))), "{served:?}");
    }

    #[test]
    fn frames_keep_their_encoding() {
        fn body(value: &impl Serialize) -> Vec<u8> {
            codec::encode(value, cap::CONTROL).unwrap()[1..].to_vec()
        }
        assert_eq!(body(&Offer::Nothing), [0]);
        assert_eq!(body(&Offer::Unfit { image: "a".into(), machine: "b".into() }), [2, 1, b'a', 1, b'b']);
        assert_eq!(body(&Offer::Busy), [3]);
        assert_eq!(body(&Offer::Layers(vec!["a".into()])), [4, 1, 1, b'a']);
        assert_eq!(body(&Extension::Layers), [0]);
        assert_eq!(body(&Selection { present: 128, accepts_zstd: true }), [128, 1]);
    }
}
