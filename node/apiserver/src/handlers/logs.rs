//! Passes a log, or a backup, on in frames.
//!
//! Invariant: a frame is at most [`FRAME`] bytes, whatever they come in.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use quorate_proto::{error::Refusal, rpc::Answer};

/// The most bytes in one frame.
const FRAME: usize = 64 << 10;

/// What the node sends, as answers: `Data`, then `End`, or a refusal and nothing after it.
pub(crate) fn answers(pieces: BoxStream<'static, Result<Bytes, Refusal>>) -> impl Stream<Item = Answer> + Send {
    let ended = stream::once(std::future::ready(None));
    pieces
        .map(Some)
        .chain(ended)
        .scan(false, |over, piece| {
            let answers = match piece {
                _ if *over => return std::future::ready(None),
                Some(Ok(bytes)) => frames(bytes),
                Some(Err(refusal)) => {
                    *over = true;
                    vec![Answer::Refused(refusal)]
                }
                None => vec![Answer::End],
            };
            std::future::ready(Some(stream::iter(answers)))
        })
        .flatten()
}

fn frames(mut bytes: Bytes) -> Vec<Answer> {
    let mut frames = Vec::with_capacity(bytes.len().div_ceil(FRAME));
    while !bytes.is_empty() {
        frames.push(Answer::Data(bytes.split_to(bytes.len().min(FRAME))));
    }
    frames
}
