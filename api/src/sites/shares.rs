//! Keeps the decisions and outcomes of pages within their shares of the global caps (docs/adr/0057).

use proffer_cluster::Error;
use proffer_cluster::requests::{Call, CallKey, Decided, RespondRequest};
use proffer_engine::catalog::outcomes::IMPRESSION;
use proffer_engine::decide::request::Request;
use proffer_engine::keys::CustomerId;
use proffer_engine::model::offer::CapScope;
use proffer_engine::profile::command::CountEvent;
use proffer_engine::profile::command::trust::Trust;

use crate::admission::rates::network;
use crate::admission::shares::Share;
use crate::admission::sites::Degraded;
use crate::sites::visit::{HOUSEHOLD_BITS, Visit};

impl Visit {
    /// Returns the cap shares that a call counts against: the caller's, then the site's. Empty with an API key.
    ///
    /// The caller's share is the same at all sites of the tenant.
    fn shares(&self, trust: Trust, customer: &CustomerId) -> Vec<Share> {
        let site = &self.site.body;
        let tenant = self.ctx.view.number;
        let shares = &self.ctx.app.shares;
        let address = self.address.map(|address| network(address, HOUSEHOLD_BITS));
        let percent = site.cap_percent_per_address;

        let both = match trust {
            Trust::Key => [None, None],
            Trust::Token(_) => [shares.of(tenant, ("customer", &customer.0), percent, false), None],
            Trust::Anonymous(_) => [
                shares.of(tenant, ("address", address), percent, false),
                shares.of(tenant, self.site.key.0, site.cap_percent_anonymous, true),
            ],
        };
        both.into_iter().flatten().collect()
    }

    /// Decides without offers whose cap share the caller has used up. Also returns the reason if an offer was skipped.
    pub(super) async fn decide_within_shares(
        &self,
        mut request: Request,
        call: Call,
    ) -> Result<(Decided, Option<Degraded>), Error> {
        let view = &self.ctx.view;
        let handle = self.ctx.handle();
        let is_free = call.dry_run || view.snapshot.global_caps().next().is_none();
        let shares = if is_free { Vec::new() } else { self.shares(call.trust, &request.customer) };
        if shares.is_empty() {
            return Ok((handle.decide(request, call).await?, None));
        }

        let claims: Vec<_> = shares.into_iter().map(|share| share.claim(view, self.ctx.now())).collect();
        request.spared_caps = claims.iter().flat_map(|claim| &claim.spared).copied().collect();
        request.spared_caps.sort_unstable();
        let binding = claims.iter().find(|claim| !claim.spared.is_empty());
        let reason =
            binding.map(|claim| if claim.share.is_site { Degraded::SiteShare } else { Degraded::AddressShare });

        let handle = handle.clone();
        // The task outlives a caller that closes its connection. Otherwise that caller's units would never be counted.
        let deciding = tokio::spawn(async move {
            let decided = handle.decide(request, call).await?;
            for claim in claims.into_iter().filter(|_| !decided.duplicate) {
                claim.settle(&decided.view, &decided.decision.propositions, decided.at);
            }
            let reason = reason.filter(|_| decided.decision.remarks.budget_limited);
            Ok::<_, Error>((decided, reason))
        });
        deciding.await.unwrap_or(Err(Error::Unknown))
    }

    /// Counts an outcome against the caller's shares of the caps that count it. Returns false if one of those shares is used up.
    pub(super) fn is_within_shares(&self, request: &RespondRequest, key: CallKey, trust: Trust) -> bool {
        // A proposition's impression was counted with its decision.
        let is_unproposed = request.outcome == IMPRESSION && request.proposition.is_none();
        let event = if is_unproposed { CountEvent::Impression } else { CountEvent::Outcome(request.outcome) };
        let ctx = &self.ctx;
        let event = Some(event);

        let caps = ctx.view.snapshot.caps(request.offer).iter();
        let counting = caps
            .filter(|cap| cap.scope == CapScope::Global && cap.count_on == event && cap.counts_in(request.placement));
        let caps: Vec<_> = counting.collect();

        let shares = if caps.is_empty() { Vec::new() } else { self.shares(trust, &request.customer) };
        let report = (&ctx.app.site_rates, (ctx.view.number, &request.customer.0, key.key));
        let is_within = Share::count_outcome(&shares, &ctx.view, (request.offer, &caps), report, ctx.now());
        if !is_within {
            ctx.app.site_meters.ignored.add(1);
        }
        is_within
    }
}
