//! The only source of randomness for ids, secrets and seeds.

/// A source of random bytes.
///
/// Contract: safe to call from any thread, never blocks for long and never fails (an adapter whose source fails ends the
/// process: ids that repeat are worse). The real one is the operating system's generator, fit for secrets.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `bytes` with random bytes.
    fn fill(&self, bytes: &mut [u8]);

    /// Returns 64 random bits.
    fn u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}
