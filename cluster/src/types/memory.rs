//! The memory use of the process.

use std::sync::atomic::{AtomicU64, Ordering};

use proffer_engine::profile::apply::usage::Pressure;

use crate::types::limits::{MEMORY_LOW_PERCENT, MEMORY_SCARCE_PERCENT, MEMORY_TIGHT_PERCENT};

/// The memory use and memory limit of the process, in bytes. Both are 0 until the first measurement.
#[derive(Debug, Default)]
pub struct Memory {
    used: AtomicU64,
    limit: AtomicU64,
}

impl Memory {
    /// Records a measurement, in bytes.
    pub fn set(&self, used: u64, limit: u64) {
        self.limit.store(limit, Ordering::Relaxed);
        self.used.store(used, Ordering::Relaxed);
    }

    /// Returns the bytes in use and the limit.
    pub fn get(&self) -> (u64, u64) {
        (self.used.load(Ordering::Relaxed), self.limit.load(Ordering::Relaxed))
    }

    pub(crate) fn pressure(&self) -> Pressure {
        let (used, limit) = self.get();
        match used.saturating_mul(100).checked_div(limit) {
            Some(MEMORY_LOW_PERCENT..) => Pressure::Low,
            Some(MEMORY_SCARCE_PERCENT..) => Pressure::Scarce,
            Some(MEMORY_TIGHT_PERCENT..) => Pressure::Tight,
            _ => Pressure::None,
        }
    }

    /// Returns a sentence for operators if memory is low.
    pub(crate) fn trouble(&self) -> Option<String> {
        (self.pressure() == Pressure::Low).then(|| {
            "low on memory: the shards that this node leads accept no new customers or data; add memory or nodes"
                .to_owned()
        })
    }
}
