//! Sequences of the wire codec's frames, in files and pipes that block.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Write},
    iter,
    path::Path,
};

use quorate_proto::codec;
use serde::{Serialize, de::DeserializeOwned};

use crate::protocol::MAX_FRAME;

pub(crate) fn write(output: &mut (impl Write + ?Sized), value: &impl Serialize) -> io::Result<()> {
    output.write_all(&codec::frame(value, MAX_FRAME).map_err(io::Error::other)?)
}

/// Iterates over the frames up to the end of the input.
pub(crate) fn read<T: DeserializeOwned>(mut input: impl BufRead) -> impl Iterator<Item = io::Result<T>> {
    let malformed = |error: codec::WireError| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut next = move || {
        if input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut header = [0; codec::HEADER];
        input.read_exact(&mut header)?;
        let mut body = vec![0; codec::length(header, MAX_FRAME).map_err(malformed)?];
        input.read_exact(&mut body)?;
        codec::decode(&body, MAX_FRAME).map(Some).map_err(malformed)
    };
    iter::from_fn(move || next().transpose())
}

pub(crate) fn read_file<T: DeserializeOwned>(path: &Path) -> io::Result<impl Iterator<Item = io::Result<T>> + use<T>> {
    Ok(read(BufReader::new(File::open(path)?)))
}

pub(crate) fn encode_all<T: Serialize>(values: impl IntoIterator<Item = T>) -> io::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    values.into_iter().try_for_each(|value| write(&mut encoded, &value))?;
    Ok(encoded)
}
