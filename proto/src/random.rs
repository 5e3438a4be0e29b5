//! The `Random` trait, through which all randomness is injected.
//!
//! The daemon implements it with the system generator and the simulator with a seeded one.

use crate::ids::RequestId;

/// A cryptographically secure source of random bytes.
pub trait Random: Send + Sync + 'static {
    /// Fills the buffer.
    fn fill(&self, buffer: &mut [u8]);

    /// A random number.
    fn number(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// 128 random bits: a request id, a node id, a cluster id.
    fn id(&self) -> u128 {
        let mut bytes = [0; 16];
        self.fill(&mut bytes);
        u128::from_le_bytes(bytes)
    }

    /// A new request id.
    fn request_id(&self) -> RequestId {
        RequestId(self.id())
    }

    /// A `metadata.uid`: a random UUID (RFC 9562, version 4).
    fn uid(&self) -> String {
        let bits = (self.id() & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
        let hex = format!("{bits:032x}");
        format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }

    /// Returns a `generateName` suffix from Kubernetes' alphabet, which cannot spell words.
    fn suffix(&self, length: usize) -> String {
        const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
        let mut bytes = vec![0; length];
        self.fill(&mut bytes);
        bytes.iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ConstantRandom;

    #[test]
    fn uid_is_uuid_v4() {
        assert_eq!(ConstantRandom(0xff).uid(), "ffffffff-ffff-4fff-bfff-ffffffffffff");
    }
}
