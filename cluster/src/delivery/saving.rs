//! Saves the delivery statistics in a file, so that they survive a restart. They name no customer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bincode::{Decode, Encode};
use proffer_engine::codec;
use proffer_engine::keys::{OfferKey, TenantId};
use proffer_engine::time::Timestamp;
use tokio::time::sleep;

use crate::delivery::{Bucket, Day, Delivery, TenantDelivery, lock};
use crate::ports::clock::Clock;
use crate::ports::disk::{Disk, read_all, replace_file};
use crate::ports::offload::{self, Offload, Pool};

const FILE: &str = "delivery";
/// The interval between two saves of a file of up to one mebibyte. A larger file is saved that much less often.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of counts in one [`Saved::Bucket`].
const COUNTS_PER_PIECE: usize = 65_536;

/// One piece of the file, which is a CRC-32C of the rest (4 bytes, little endian) and then pieces.
#[derive(Encode, Decode)]
enum Saved {
    /// The time from which the statistics count.
    Since(Timestamp),
    /// The tenant of the following pieces.
    Tenant(TenantId),
    /// A bucket with some of its counts.
    Bucket(Bucket),
    Day(Box<Day>),
    LastProposed(Vec<(OfferKey, Timestamp)>),
}

impl Delivery {
    /// Returns the statistics that this node has saved. Without a valid file, they begin now. Blocks.
    pub(crate) fn load(disk: &dyn Disk, clock: Arc<dyn Clock>) -> Self {
        let mut delivery = Delivery::new(clock);
        let bytes = read_all(disk, FILE, u64::MAX).unwrap_or_default();
        disk.close(FILE);
        let Some((checksum, mut rest)) = bytes.split_first_chunk() else { return delivery };
        if crc32c::crc32c(rest) != u32::from_le_bytes(*checksum) {
            tracing::warn!(
                "the saved delivery statistics are damaged, so counting restarts from zero; \
                 check the disk if this repeats"
            );
            return delivery;
        }

        let mut own = Arc::<TenantDelivery>::default();
        while let Some(piece) = codec::decode_next(&mut rest) {
            match piece {
                Saved::Since(since) => delivery.started_at = since,
                Saved::Tenant(tenant) => own = delivery.of(&tenant),
                Saved::Bucket(bucket) => lock(&own.history).restore(bucket),
                Saved::Day(day) => lock(&own.days).restore_day(*day),
                Saved::LastProposed(offers) => lock(&own.days).restore_offers(offers),
            }
        }
        delivery
    }

    /// Writes the file if there has been a decision since the last call. Returns its size in bytes. Blocks.
    pub(crate) fn save(&self, disk: &dyn Disk) -> usize {
        let _one_at_a_time = lock(&self.saving);
        if !self.has_changed.swap(false, Ordering::Relaxed) {
            return 0;
        }

        let mut bytes = vec![0; 4];
        let mut write = |piece: Saved| codec::encode_onto(&piece, &mut bytes);
        write(Saved::Since(self.started_at));
        for (tenant, own) in self.tenants.sorted() {
            write(Saved::Tenant(tenant));
            for bucket in lock(&own.history).all() {
                let parts = bucket.counts.chunks(COUNTS_PER_PIECE).chain(bucket.counts.is_empty().then_some(&[][..]));
                parts.for_each(|counts| write(Saved::Bucket(Bucket { counts: counts.to_vec(), ..*bucket })));
            }
            let (days, last_proposed) = {
                let days = lock(&own.days);
                (days.all(), days.last_proposed(OfferKey(0)..=OfferKey(u32::MAX)))
            };
            days.into_iter()
                .map(Box::new)
                .map(Saved::Day)
                .chain([Saved::LastProposed(last_proposed)])
                .for_each(&mut write);
        }

        let checksum = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        if let Err(error) = replace_file(disk, FILE, &bytes) {
            tracing::warn!(%error, "could not save the delivery statistics");
            self.has_changed.store(true, Ordering::Relaxed);
        }
        bytes.len()
    }

    /// Saves the statistics now and then, until the task is dropped.
    pub(crate) async fn keep_saving(self: Arc<Self>, disk: Arc<dyn Disk>, offload: Arc<dyn Offload>) {
        let mut bytes = 0_usize;
        loop {
            sleep(SAVE_INTERVAL * (bytes >> 20).clamp(1, 60) as u32).await;
            let delivery = Arc::clone(&self);
            let disk = Arc::clone(&disk);
            bytes = offload::call(&*offload, Pool::Bulk, move || delivery.save(&*disk)).await.unwrap_or(0);
        }
    }
}
