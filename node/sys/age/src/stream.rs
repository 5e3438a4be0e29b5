//! The payload: a salt, and then chunks that are encrypted one by one.
//!
//! A chunk's nonce holds its number and whether it is the last, so chunks cannot be reordered, and a
//! file that is cut between two of them is not taken as complete.

use std::io::{self, BufRead, Read, Write};

use ring::aead::{LessSafeKey, NONCE_LEN};
use zeroize::Zeroizing;

use crate::{
    access::{DecryptWith, EncryptTo},
    error::DecryptError,
    header::{self, Header},
    primitives::{self, TAG_SIZE},
};

/// The plaintext of each chunk but the last, in bytes.
pub(crate) const CHUNK_SIZE: usize = 64 << 10;

const SALT_SIZE: usize = 16;
const LABEL: &str = "payload";

fn nonce(number: u64, is_last: bool) -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    nonce[3..11].copy_from_slice(&number.to_be_bytes());
    nonce[11] = u8::from(is_last);
    nonce
}

fn chunk_buffer() -> Zeroizing<Vec<u8>> {
    Zeroizing::new(Vec::with_capacity(CHUNK_SIZE + TAG_SIZE))
}

/// Encrypts a file. The output is incomplete until [`Self::finish`].
pub struct Writer<W> {
    output: W,
    /// `None` after a failed write, because the output then lacks a chunk.
    cipher: Option<LessSafeKey>,
    chunks_written: u64,
    /// A full chunk waits for more input, which shows that it is not the last.
    pending: Zeroizing<Vec<u8>>,
}

impl<W: Write> Writer<W> {
    /// Writes the header. A passphrase blocks for up to seconds.
    ///
    /// # Errors
    /// Fails if the write fails, the list of recipients is empty, or the system has no random numbers.
    pub fn new(mut output: W, to: EncryptTo<'_>) -> io::Result<Self> {
        let file_key = primitives::random()?;
        let salt = primitives::random::<SALT_SIZE>()?;
        output.write_all(header::write(&file_key, to)?.as_bytes())?;
        output.write_all(&*salt)?;
        let cipher = primitives::derive_cipher(&*file_key, &*salt, LABEL)?;
        Ok(Self { output, cipher: Some(cipher), chunks_written: 0, pending: chunk_buffer() })
    }

    /// Writes the last chunk, and returns the output.
    ///
    /// # Errors
    /// Fails if this or an earlier write fails.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_chunk(true)?;
        Ok(self.output)
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let cipher = self.cipher.take().ok_or_else(|| io::Error::other("an earlier write of the file has failed"))?;
        primitives::seal(&cipher, nonce(self.chunks_written, is_last), &mut self.pending)?;
        let written = self.output.write_all(&self.pending);
        self.pending.clear();
        written?;
        self.chunks_written += 1;
        self.cipher = Some(cipher);
        Ok(())
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pending.len() == CHUNK_SIZE && !bytes.is_empty() {
            self.write_chunk(false)?;
        }
        let accepted = bytes.len().min(CHUNK_SIZE - self.pending.len());
        self.pending.extend_from_slice(&bytes[..accepted]);
        Ok(accepted)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Decrypts a file. After it has reported corruption, every read does.
pub struct Reader<R> {
    source: R,
    cipher: LessSafeKey,
    chunks_read: u64,
    state: State,
    /// The current chunk: its ciphertext while [`State::Loading`], and otherwise its plaintext.
    chunk: Zeroizing<Vec<u8>>,
}

#[derive(Clone, Copy)]
enum State {
    /// The next chunk is being read. That continues after an error of the source.
    Loading,
    /// The chunk is authentic, and has been returned up to this offset.
    Serving {
        offset: usize,
        is_last: bool,
    },
    Corrupt,
}

impl<R: BufRead> Reader<R> {
    /// Authenticates the header. `source` continues directly after it. A passphrase blocks for up to seconds.
    ///
    /// # Errors
    /// See [`DecryptError`].
    pub fn new(header: &Header, mut source: R, with: DecryptWith<'_>) -> Result<Self, DecryptError> {
        let file_key = header.open(with)?;
        let mut salt = [0; SALT_SIZE];
        source.read_exact(&mut salt).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => DecryptError::Header("it is truncated"),
            _ => error.into(),
        })?;
        let cipher = primitives::derive_cipher(&*file_key, &salt, LABEL)?;
        Ok(Self { source, cipher, chunks_read: 0, state: State::Loading, chunk: chunk_buffer() })
    }

    fn load_chunk(&mut self) -> io::Result<State> {
        let missing = CHUNK_SIZE + TAG_SIZE - self.chunk.len();
        (&mut self.source).take(missing as u64).read_to_end(&mut self.chunk)?;
        let is_last = self.chunk.len() < CHUNK_SIZE + TAG_SIZE || self.source.fill_buf()?.is_empty();
        let size = primitives::open(&self.cipher, nonce(self.chunks_read, is_last), &mut self.chunk).map(<[u8]>::len);
        // Only an empty file ends with an empty chunk.
        let Some(size) = size.filter(|size| *size > 0 || self.chunks_read == 0) else { return Ok(State::Corrupt) };
        self.chunk.truncate(size);
        self.chunks_read += 1;
        Ok(State::Serving { offset: 0, is_last })
    }
}

impl<R: BufRead> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.state {
                State::Loading => self.state = self.load_chunk()?,
                State::Serving { offset, is_last: false } if offset == self.chunk.len() => {
                    self.chunk.clear();
                    self.state = State::Loading;
                }
                State::Serving { offset, is_last } => {
                    let copied = (&self.chunk[offset..]).read(buffer)?;
                    self.state = State::Serving { offset: offset + copied, is_last };
                    return Ok(copied);
                }
                State::Corrupt => return Err(io::Error::other("the encrypted data is truncated or corrupt")),
            }
        }
    }
}
