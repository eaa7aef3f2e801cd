//! The operating system's random generator.

use proffer_cluster::ports::entropy::Entropy;

/// Random bytes from `getrandom`, suitable for ids and secrets.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    /// # Panics
    /// If the operating system cannot supply random bytes. Continuing could produce duplicate ids.
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the operating system gives random bytes");
    }

    /// Returns a random number from the thread's cryptographic generator. Every decision and request id needs one, so
    /// this avoids a system call.
    fn u64(&self) -> u64 {
        rand::random()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_differ() {
        let draws: std::collections::BTreeSet<u64> = (0..100).map(|_| SystemEntropy.u64()).collect();
        assert_eq!(draws.len(), 100);
    }
}
