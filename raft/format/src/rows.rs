//! The header and the rows in the blocks of a Raft snapshot or a backup.
//!
//! `raft/src/snapshot.rs` describes the format, and writes it.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_proto::kv::{key::MAX_KEY, txn::MAX_TXN};
use serde::de::DeserializeOwned;

use crate::{Column, record};

/// Size of a full block in bytes.
pub const BLOCK: usize = 256 << 10;

/// Size of a block header, which holds the length and the checksum.
pub const BLOCK_HEADER: usize = 8;

/// Maximum size of a row key: an escaped user key plus overhead.
const MAX_ROW_KEY: usize = 2 * MAX_KEY + 64;

/// Maximum size of a row value: a document plus overhead.
const MAX_ROW_VALUE: usize = MAX_TXN + (64 << 10);

/// Marks the end of the rows.
pub const END: u8 = 0xff;

/// A row of the state, as it appears in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The column that holds the row.
    pub column: Column,
    /// The key, in the encoding of that column.
    pub key: Vec<u8>,
    /// The encoded value.
    pub value: Bytes,
}

/// Reads the header from the concatenated blocks and returns it with an iterator over the rows.
pub fn read<H: DeserializeOwned, R: Read>(mut blocks: R) -> io::Result<(H, Rows<R>)> {
    let length = read_length(&mut blocks)?;
    let mut header = vec![0; bounded("header", length, MAX_ROW_VALUE)?];
    blocks.read_exact(&mut header)?;
    Ok((record::decode(&header)?, Rows { blocks, count: 0, done: false }))
}

/// Iterator over the rows of a snapshot. It ends with an error if rows are missing.
pub struct Rows<R> {
    blocks: R,
    count: u64,
    done: bool,
}

fn read_length(source: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    source.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes))
}

impl<R: Read> Rows<R> {
    /// Returns the underlying reader.
    pub fn into_blocks(self) -> R {
        self.blocks
    }

    fn read_row(&mut self) -> io::Result<Option<Row>> {
        let mut number = [0];
        self.blocks.read_exact(&mut number)?;
        if number == [END] {
            let mut count = [0; 8];
            self.blocks.read_exact(&mut count)?;
            let missing = u64::from_be_bytes(count) != self.count || self.blocks.read(&mut [0])? != 0;
            return if missing {
                Err(record::corruption_error("snapshot is missing rows".to_owned()))
            } else {
                Ok(None)
            };
        }
        let column = Column::from_number(number[0])
            .filter(|column| Column::STATE.contains(column) || *column == Column::Current)
            .ok_or_else(|| record::corruption_error(format!("snapshot contains unknown column {}", number[0])))?;
        let (key, value) = (read_length(&mut self.blocks)?, read_length(&mut self.blocks)?);
        let mut key = vec![0; bounded("key", key, MAX_ROW_KEY)?];
        let mut value = vec![0; bounded("value", value, MAX_ROW_VALUE)?];
        self.blocks.read_exact(&mut key)?;
        self.blocks.read_exact(&mut value)?;
        self.count += 1;
        Ok(Some(Row { column, key, value: value.into() }))
    }
}

impl<R: Read> Iterator for Rows<R> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<io::Result<Row>> {
        if self.done {
            return None;
        }
        let row = self.read_row();
        self.done = !matches!(row, Ok(Some(_)));
        row.transpose()
    }
}

fn bounded(what: &str, length: u32, limit: usize) -> io::Result<usize> {
    let length = length as usize;
    if length <= limit {
        return Ok(length);
    }
    Err(record::corruption_error(format!("snapshot {what} of {length} bytes exceeds the limit of {limit}")))
}
