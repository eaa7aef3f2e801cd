//! Tells the ledger about the units that shards lend in merges (docs/adr/0068).

use proffer_engine::budget::loans::LentTotals;
use proffer_engine::keys::ShardId;
use tokio::time::Instant;

use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::routing::LeaderClient;
use crate::types::error::Error;
use crate::types::group::Group;

impl LeaderClient {
    /// Returns once the ledger has the totals that `shard` has `lent`. Without such loans, the meta group is not needed.
    pub(crate) async fn book_loans(&self, shard: ShardId, lent: &LentTotals, deadline: Instant) -> Result<(), Error> {
        if lent.accounts.is_empty() {
            return Ok(());
        }

        let request = MetaRequest::Lend(shard, lent.clone());
        let answer = Box::pin(self.call(Group::Meta, &request, deadline)).await?;
        if let MetaAnswer::Barred(reason) = answer { Err(Error::unavailable(reason)) } else { Ok(()) }
    }
}
