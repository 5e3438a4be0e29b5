//! The choice of the files that a scheduled test restores from a backup that is too large for it.

use std::collections::BTreeMap;

use quorate_storage::volume_operation::Sample;
use ring::digest;

/// Maximum number of files, each of which is an argument of restic.
const MAX_FILES: usize = 200;

/// Maximum length of a path, which keeps the arguments far below the kernel's limit.
const MAX_PATH: usize = 1024;

/// Keeps the files with the lowest ranks that fit in a sample, whatever the order in which they are offered.
pub(super) struct Sampler {
    sample: Sample,
    /// The path and the size of each candidate, by its rank.
    candidates: BTreeMap<Vec<u8>, (String, u64)>,
}

impl Sampler {
    pub(super) const fn new(sample: Sample) -> Self {
        Self { sample, candidates: BTreeMap::new() }
    }

    pub(super) fn offer(&mut self, path: String, size: u64) {
        // restic reads these characters as a pattern, and lists invalid UTF-8 as the last one.
        let is_literal = !path.contains(['\\', '*', '?', '[', ']', '\u{fffd}']) && path.len() <= MAX_PATH;
        if !is_literal || size == 0 || size > self.sample.bytes {
            return;
        }
        let rank = digest::digest(&digest::SHA256, format!("{} {path}", self.sample.seed).as_bytes());
        self.candidates.insert(rank.as_ref().to_vec(), (path, size));
        if self.candidates.len() > MAX_FILES {
            self.candidates.pop_last();
        }
    }

    /// Returns the paths of the chosen files, and their total size.
    pub(super) fn finish(self) -> (Vec<String>, u64) {
        let mut paths = Vec::new();
        let mut total = 0;
        for (path, size) in self.candidates.into_values() {
            if size <= self.sample.bytes - total {
                total += size;
                paths.push(path);
            }
        }
        (paths, total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(seed: i64, files: impl Iterator<Item = u64>) -> (Vec<String>, u64) {
        let mut sampler = Sampler::new(Sample { bytes: 1000, seed });
        sampler.offer("/v/[1]".to_owned(), 1);
        for size in files {
            sampler.offer(format!("/v/{size}"), size);
        }
        sampler.finish()
    }

    #[test]
    fn sample_fits_and_depends_only_on_its_seed() {
        let (paths, bytes) = chosen(1, 0..2000);
        assert!((500..=1000).contains(&bytes) && !paths.contains(&"/v/[1]".to_owned()), "{paths:?}");
        assert_eq!(chosen(1, (0..2000).rev()).0, paths);
        assert_ne!(chosen(2, 0..2000).0, paths);
    }
}
