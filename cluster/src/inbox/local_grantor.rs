//! The way to the granter for a node that leads the meta group itself.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::inbox::meta::MetaInbox;
use crate::inbox::meta_request::LeaseRequest;
use crate::lease::{Grant, Grantor, Renew, Report};
use crate::ports::propose::Pending;

/// Gets the lease from this node's own meta leader.
pub(crate) struct LocalGrantor(pub(crate) Arc<MetaInbox>);

impl Grantor for LocalGrantor {
    fn renew(&self, renew: Renew) -> Pending<'_, Option<Grant>> {
        let (reply, answer) = oneshot::channel();
        self.0.ask_lease(LeaseRequest::Renew { renew, reply });
        Box::pin(async move { answer.await.ok() })
    }

    fn report(&self, report: Report) {
        self.0.ask_lease(LeaseRequest::Report(report));
    }
}
