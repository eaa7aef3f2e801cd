//! One call to a site: its caller's identity, and the limits that it counts against.

use std::fmt::Arguments;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::header;
use axum::http::uri::Authority;
use proffer_cluster::Error;
use proffer_cluster::requests::{Call, Found};
use proffer_engine::fields::fault::abbreviate;
use proffer_engine::keys::{CustomerId, OptOut, SiteRowKey};
use proffer_engine::limits::SITE_KEY_BYTES_MAX;
use proffer_engine::model::Entity;
use proffer_engine::model::site::Site;
use proffer_engine::profile::apply::visitors::VISITOR_PREFIX as VISITOR;
use proffer_engine::profile::command::Idempotency;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::time::{Day, Timestamp};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_128;

use crate::admission::rates::network;
use crate::admission::sites::{Degraded, Fault, Rate};
use crate::context::request::RequestContext;
use crate::ids::random_bits;
use crate::limits::{
    CONSENTS_PER_HOUR, CONSENTS_PER_HOUR_PER_ADDRESS, CUSTOMER_ID_BYTES_MAX, HOST_BYTES_MAX, NAME_BYTES_MAX,
    OPT_OUT_CHECKS_PER_SECOND, OPT_OUT_CHECKS_PER_SECOND_PER_ADDRESS, OPT_OUT_PATIENCE, OUTCOMES_PER_DECISION,
    SIGN_INS_PER_HOUR,
};
use crate::problem::Problem;
use crate::tokens::site::{CustomerToken, Sealed, SiteCipher};

/// Maximum length of a visitor id that is used unchanged in the visitor's profile id.
const VISITOR_ID_BYTES_MAX: usize = CUSTOMER_ID_BYTES_MAX - VISITOR.len() - SITE_KEY_BYTES_MAX - 1;
/// Length of the hash that stands for a longer visitor id.
const VISITOR_HASH_BYTES: usize = 16;
/// Length in bits of the IPv6 prefix that providers assign to one household (RFC 6177).
pub(super) const HOUSEHOLD_BITS: u32 = 56;
const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// A site, as the catalog holds it.
pub(super) type SiteRow = Entity<SiteRowKey, Site>;

/// A call to a site's public endpoint, after its site and origin have been identified.
pub(super) struct Visit {
    pub(super) ctx: RequestContext,
    pub(super) site: Arc<SiteRow>,
    /// The visitor's IP address, or a proxy's if it hides the visitor; `None` if the call had no network connection.
    pub(super) address: Option<IpAddr>,
    /// True if the call is from a bot, a prefetch or a `HEAD` request. Such a call stores and counts nothing.
    pub(super) is_bot: bool,
    /// An error if the call exceeds a rate limit of its site, or the tenant's share of the node.
    pub(super) admitted: Result<(), Problem>,
    /// The first reason why the response has fewer or worse offers, for the `Proffer-Degraded` header.
    pub(super) degraded: OnceLock<Degraded>,
}

/// The person that a call is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Person {
    /// The id of the person's profile.
    pub(super) customer: CustomerId,
    pub(super) proof: Proof,
    /// The issue time of the customer token that named the person, even if a server has relayed the token.
    token_issued_at: Option<Timestamp>,
}

impl Person {
    /// Returns a person whom no customer token names.
    pub(super) fn new(customer: CustomerId, proof: Proof) -> Self {
        Person { customer, proof, token_issued_at: None }
    }

    /// Returns the same person, in a call of a server with an API key.
    pub(super) fn with_key(self) -> Self {
        Person { proof: Proof::Key, ..self }
    }

    /// Returns true if the profile is an anonymous visitor's. Sites never follow its merge into a customer's profile.
    pub(super) fn is_visitor(&self) -> bool {
        self.customer.is_visitor()
    }
}

/// The proof that a caller has given of the person's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// No proof. The profile belongs to one of the site's anonymous visitors.
    Visitor,
    /// No proof, but the site accepts the claimed id because it has `trustClaimedIds`.
    Claimed,
    /// The caller presented a customer token that may be expired or revoked. Only the customer's opt-outs apply.
    Former,
    /// The caller presented a valid customer token.
    Signed { has_profile_access: bool },
    /// The caller is a server with an API key.
    Key,
}

impl Proof {
    /// Returns true if the caller has shown neither a valid customer token nor an API key.
    pub(super) fn is_anonymous(self) -> bool {
        matches!(self, Proof::Visitor | Proof::Claimed | Proof::Former)
    }
}

/// The reason why a customer token does not identify its customer.
enum TokenDefect {
    /// The token is forged, damaged or of another site.
    Foreign,
    /// The site's `tokenVersion` has been raised.
    OldVersion,
    RevokedIssuer,
    /// The token has only expired. It can still opt this person out.
    Expired(Person),
}

impl TokenDefect {
    /// Returns the defect and its remedy, for the log.
    fn advice(&self) -> &'static str {
        match self {
            TokenDefect::Foreign => {
                "is damaged or for a different site; issue tokens for this site, and pass them on unchanged"
            }
            TokenDefect::OldVersion => {
                "was revoked by a change of the site's tokenVersion; have your server issue a new token"
            }
            TokenDefect::RevokedIssuer => {
                "was issued with an API key that is now revoked; have your server issue a new token"
            }
            TokenDefect::Expired(_) => "has expired; have your server renew tokens before they expire",
        }
    }
}

/// An action that is rate-limited for a site and its callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Limited {
    Calls,
    Outcomes,
    Consents,
    /// Reading the opt-outs of a call that is over another rate limit.
    OptOutChecks,
}

impl Visit {
    pub(super) fn cipher(&self) -> SiteCipher<'_> {
        self.ctx.site_cipher(&self.site.id)
    }

    /// Returns the origin under which the caller reaches this site. Forged headers affect only the forging caller.
    pub(super) fn own_origin(&self) -> String {
        self.site.body.public_url.clone().unwrap_or_else(|| {
            let headers = &self.ctx.headers;
            let is_secure =
                self.ctx.app.config.has_tls || headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
            let host = headers.get(header::HOST).filter(|host| host.len() <= HOST_BYTES_MAX);
            let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
            let scheme = if is_secure { "https" } else { "http" };
            format!("{scheme}://{}", host.as_ref().map_or("localhost", Authority::as_str))
        })
    }

    /// Returns true if the caller is a server with an API key.
    pub(super) fn has_key(&self) -> bool {
        self.ctx.identity.key.is_some()
    }

    /// Returns the trust level of a call about `person`.
    pub(super) fn trust(&self, person: &Person) -> Trust {
        match person.proof {
            Proof::Visitor | Proof::Claimed | Proof::Former => Trust::Anonymous(self.site.key),
            Proof::Signed { .. } => Trust::Token(self.site.key),
            Proof::Key => Trust::Key,
        }
    }

    /// Returns true if a decision for `person` is excluded from learning by the address's daily quota of visitors.
    pub(super) fn is_excess(&self, person: &Person) -> bool {
        if !person.proof.is_anonymous() || self.is_bot {
            return false;
        }
        let ctx = &self.ctx;
        let max_visitors = self.site.body.evidence_visitors_per_address;
        let address = self.address.map(|address| network(address, HOUSEHOLD_BITS));
        let today = Day::of(ctx.now());
        let is_excess =
            !ctx.app.evidence_quota.admits(ctx.view.number, address, &person.customer.0, max_visitors, today);
        ctx.app.site_meters.excess.add(is_excess.into());
        is_excess
    }

    /// Returns the parameters of a write about `person`.
    pub(super) fn call(&self, person: &Person) -> Call {
        Call { trust: self.trust(person), ..Call::until(self.ctx.deadline) }
    }

    /// Returns a new idempotency key, so that the node can retry a write that the caller would not retry.
    ///
    /// A full table drops the key of a page's write. So do not use a key to retry a write that removes or replaces data.
    pub(super) fn retry_key(&self) -> Idempotency {
        let until = self.ctx.now().plus_ms((OPT_OUT_PATIENCE + MINUTE).as_millis() as i64);
        Idempotency { key: random_bits(&*self.ctx.app.config.entropy), body: 0, until }
    }

    /// Returns the anonymous visitor of this site who has the visitor id `id`.
    pub(super) fn visitor(&self, id: &str) -> Person {
        Person::new(visitor_profile(self.site.body.visitor_key(), id), Proof::Visitor)
    }

    /// Returns the customer that a customer token identifies; `None` if the token is forged, expired or revoked.
    pub(super) fn signed(&self, token: &str) -> Option<Person> {
        self.verify(token).ok()
    }

    /// Returns the customer that a customer token can opt out; `None` if the token is forged or revoked.
    /// An expired token is enough, because open pages and links in mails outlive their tokens.
    pub(super) fn opting_out(&self, token: &str) -> Option<Person> {
        match self.verify(token) {
            Ok(person) | Err(TokenDefect::Expired(person)) => Some(person),
            Err(TokenDefect::Foreign | TokenDefect::OldVersion | TokenDefect::RevokedIssuer) => None,
        }
    }

    /// Returns the customer for whom this site has issued a token, even if it is expired or revoked; `None` for other text.
    pub(super) fn token_holder(&self, token: &str) -> Option<Person> {
        let token: CustomerToken = self.cipher().open(token)?;
        Some(Person::new(token.customer, Proof::Former))
    }

    /// Returns the customer that a customer token identifies, or the token's defect.
    fn verify(&self, token: &str) -> Result<Person, TokenDefect> {
        let CustomerToken { customer, issued_at, expires_at, has_profile_access, issuer, version } =
            self.cipher().open(token).ok_or(TokenDefect::Foreign)?;
        let proof = Proof::Signed { has_profile_access };
        let person = Person { customer, proof, token_issued_at: Some(issued_at) };

        if version != self.site.body.token_version {
            Err(TokenDefect::OldVersion)
        } else if issuer.is_some_and(|key| self.ctx.view.catalog.api_key(&key).is_none()) {
            Err(TokenDefect::RevokedIssuer)
        } else if self.ctx.now() >= expires_at {
            Err(TokenDefect::Expired(person))
        } else {
            Ok(person)
        }
    }

    /// Refuses a customer token from before its customer's erasure. Its page would write back the data that it remembers.
    ///
    /// # Errors
    /// [`Error::NotFound`] for such a token, or another error if the customer's shard cannot answer in time.
    pub(super) async fn check_token(&self, person: &Person) -> Result<(), Error> {
        let (ctx, Some(issued_at)) = (&self.ctx, person.token_issued_at) else { return Ok(()) };
        // A node has set the token's time, so the check is as exact as for a call with a key.
        match ctx
            .handle()
            .predates_erasure(ctx.tenant(), &person.customer, issued_at, Call::until(ctx.deadline))
            .await?
        {
            true => Err(Error::NotFound(
                "a new customer token is needed: the token's customer was erased after the token was issued, so the \
                 profile"
                    .to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Returns the person that `id` names, where `id` is a plain id or a customer token; `None` for an invalid token.
    pub(super) fn named(&self, id: &str) -> Option<Person> {
        if id.starts_with(CustomerToken::PREFIX) {
            let person = self
                .verify(id)
                .inspect_err(|defect| {
                    let advice = defect.advice();
                    self.note(Fault::CustomerToken, format_args!("a page sent a customer token that {advice}"));
                })
                .ok()?;
            return Some(if self.has_key() { person.with_key() } else { person });
        }
        let is_trusted = self.has_key() || self.site.body.trust_claimed_ids && !id.starts_with(VISITOR);
        if !is_trusted || id.len() > CUSTOMER_ID_BYTES_MAX {
            return Some(self.visitor(id));
        }
        Some(Person::new(CustomerId::new(id), if self.has_key() { Proof::Key } else { Proof::Claimed }))
    }

    /// Returns 128 bits for a new visitor's id. They derive from `request_id` if given, so a retry is the same visitor.
    pub(super) fn draw_visitor(&self, request_id: Option<&str>) -> u128 {
        let Some(request_id) = request_id else { return random_bits(&*self.ctx.app.config.entropy) };
        let visitors = CustomerId::new(self.site.body.visitor_key());
        self.ctx.app.pepper.digest(self.ctx.tenant(), &visitors, xxh3_128(request_id.as_bytes()))
    }

    /// Like [`Visit::merge_visitor`], for a call that only shows both ids. Every call of a page does that, so this node
    /// tries a pair once an hour, unless a later attempt may succeed.
    pub(super) async fn sign_in(&self, visitor: &str, person: &Person) -> Option<Error> {
        if !self.may_merge(person) {
            return None;
        }

        let rates = &self.ctx.app.site_rates;
        let from = self.visitor(visitor).customer;
        let attempt = rates.take((self.ctx.view.number, &from.0, &person.customer.0), Rate::new(1, HOUR), false)?;

        // The next call can have a new token, or come within the limit.
        if let Err(error) = self.admit_merge(person).await {
            rates.give_back(attempt);
            return Some(error);
        }

        let error = self.merge(&from, person).await.err()?;
        if error.retryable() {
            rates.give_back(attempt);
        }
        Some(error)
    }

    /// Merges a visitor into the signed-in customer if the site has `mergeOnSignIn`.
    ///
    /// # Errors
    /// The token is from before an erasure, the customer has had too many sign-ins, or the merge has failed.
    pub(super) async fn merge_visitor(&self, visitor: &str, person: &Person) -> Result<(), Error> {
        if !self.may_merge(person) {
            return Ok(());
        }

        self.admit_merge(person).await?;
        self.merge(&self.visitor(visitor).customer, person).await
    }

    fn may_merge(&self, person: &Person) -> bool {
        let may_store = !self.is_bot && !self.has_gpc() && self.admitted.is_ok();
        self.site.body.merge_on_sign_in && !person.proof.is_anonymous() && may_store
    }

    /// Checks the customer's token, and counts a sign-in toward the customer's limit.
    async fn admit_merge(&self, person: &Person) -> Result<(), Error> {
        Box::pin(self.check_token(person)).await?;

        let customer = (self.ctx.view.number, "sign-ins", &person.customer.0);
        match self.ctx.app.site_rates.take(customer, Rate::new(SIGN_INS_PER_HOUR, HOUR), false) {
            Some(_) => Ok(()),
            None => Err(Error::Invalid(format!(
                "pages have sent {SIGN_INS_PER_HOUR} sign-ins of this customer within an hour; try again later, or merge \
                 from a server with an API key"
            ))),
        }
    }

    async fn merge(&self, from: &CustomerId, person: &Person) -> Result<(), Error> {
        let ctx = &self.ctx;
        Box::pin(ctx.handle().merge_profiles(ctx.tenant(), &person.customer, from, self.call(person))).await.map(drop)
    }

    /// Returns the person's profile. A visitor who was merged into a customer is first unlinked from that customer.
    ///
    /// # Errors
    /// 429 if a rate limit is exceeded, or 503 if the cluster is unavailable.
    pub(super) async fn own_profile(&self, person: &Person) -> Result<Found, Problem> {
        self.admitted.clone()?;
        let ctx = &self.ctx;
        let customer = &person.customer;
        loop {
            let found = ctx.handle().find_profile(ctx.tenant(), customer, ctx.deadline).await?;
            if found.customer == *customer || !person.is_visitor() {
                return Ok(found);
            }
            ctx.handle().end_alias(ctx.tenant(), customer, ctx.deadline).await?;
        }
    }

    /// Returns the visitor whom the plain id of `person` names if a page sends it to a site that trusts no claims.
    /// A browser stores its opt-outs there.
    pub(super) fn twin(&self, person: &Person) -> Option<Person> {
        let has_plain_id = matches!(person.proof, Proof::Claimed | Proof::Key) && person.token_issued_at.is_none();
        (has_plain_id && !person.is_visitor()).then(|| self.visitor(&person.customer.0))
    }

    /// Returns everybody but `person` whose opt-outs apply to a call that also shows the ids of `shown`.
    pub(super) fn others(&self, person: &Person, shown: &[Person]) -> Vec<Person> {
        let twins = shown.iter().chain([person]).filter_map(|known| self.twin(known));

        let mut others = Vec::<Person>::new();
        for other in shown.iter().cloned().chain(twins) {
            if others.iter().chain([person]).all(|known| known.customer != other.customer) {
                others.push(other);
            }
        }
        others
    }

    /// Returns the profile with the opt-outs of `other`, whom a call about `person` also shows.
    /// Returns `None` if `other` is a visitor who was merged into `person`.
    async fn profile_beside(&self, person: &Person, other: &Person) -> Result<Option<Found>, Problem> {
        let ctx = &self.ctx;
        let find = async |of: &Person| ctx.handle().find_profile(ctx.tenant(), &of.customer, ctx.deadline).await;
        if other.is_visitor() && person.proof.is_anonymous() {
            return self.own_profile(other).await.map(Some);
        }

        let found = find(other).await?;
        if found.customer == other.customer || !other.is_visitor() || self.has_key() {
            return Ok(Some(found));
        }
        if found.customer == person.customer || found.customer == find(person).await?.customer {
            return Ok(None);
        }

        // The browser has another user now, so it gets its own opt-outs back.
        self.own_profile(other).await.map(Some)
    }

    /// Returns the person to decide for, and the opt-outs of the call's other ids. Returns `None` if one of the opt-outs
    /// empties the whole site.
    ///
    /// The opt-outs of every id that a call shows apply, whichever of them gets the decision. An unproven id that was
    /// merged into another profile is treated as a visitor. The merge stays, so that a stranger cannot split a customer's ids.
    ///
    /// # Errors
    /// 429 if a rate limit is exceeded, or 503 if the cluster is unavailable.
    pub(super) async fn recipient(
        &self,
        person: &Person,
        shown: &[Person],
    ) -> Result<Option<(Person, Vec<OptOut>)>, Problem> {
        let mut recipient = person.clone();
        let mut profiles = Vec::new();
        for other in self.others(person, shown) {
            let found = Box::pin(self.profile_beside(person, &other)).await?;
            profiles.extend(found.map(|found| (other, found)));
        }

        // A decision honors an opt-out only on its own channel, but the site may have got another channel since the opt-out.
        let is_claimed = person.proof == Proof::Claimed;
        if is_claimed || !self.is_bot && self.opt_outs().len() > 1 {
            let found = Box::pin(self.own_profile(person)).await?;
            if is_claimed && found.customer != person.customer {
                recipient = self.visitor(&person.customer.0);
            }
            profiles.push((person.clone(), found));
        }

        let mut opt_outs = Vec::new();
        for (owner, found) in profiles.iter().filter(|(_, found)| !found.opt_outs().is_empty()) {
            Box::pin(self.renew_opt_out(owner, found)).await;
            if self.is_opted_out(found) {
                return Ok(None);
            }
            opt_outs.extend(found.opt_outs());
        }
        Ok(Some((recipient, opt_outs)))
    }

    /// Counts one action against the rate limits of the caller and the site; `None` if either limit is exceeded.
    ///
    /// A refused action does not count against the site's limit. A server with an API key is exempt from both limits.
    pub(super) fn take(&self, limited: Limited) -> Option<()> {
        if self.has_key() {
            return Some(());
        }

        let site = &self.site.body;
        let calls = [site.calls_per_second_per_address, site.calls_per_second];
        let ([of_caller, of_site], period) = match limited {
            Limited::Calls => (calls, SECOND),
            Limited::Outcomes => (calls.map(|count| count.saturating_mul(OUTCOMES_PER_DECISION)), SECOND),
            Limited::Consents => ([CONSENTS_PER_HOUR_PER_ADDRESS, CONSENTS_PER_HOUR], HOUR),
            Limited::OptOutChecks => ([OPT_OUT_CHECKS_PER_SECOND_PER_ADDRESS, OPT_OUT_CHECKS_PER_SECOND], SECOND),
        };

        let rates = &self.ctx.app.site_rates;
        let of_caller = Rate::new(of_caller, period);
        // Checks get past the tenant's share of the node, so more sites must not mean more checks.
        let site_number = (limited != Limited::OptOutChecks).then_some(self.site.key.0);
        let counted = (self.ctx.view.number, site_number, limited);
        let own = match self.address {
            Some(address) => Some(rates.take((counted, network(address, HOUSEHOLD_BITS)), of_caller, false)?),
            None => None,
        };

        let shared = rates.take(counted, Rate::new(of_site, period), true);
        own.filter(|_| shared.is_none()).inspect(|own| rates.give_back(*own));
        shared.map(drop)
    }

    /// Logs a warning about this site, at most once a minute for each `subject`.
    pub(super) fn warn(&self, subject: &str, message: Arguments<'_>) {
        let ctx = &self.ctx;
        let site = &self.site;
        if ctx.app.site_rates.take((ctx.view.number, site.key.0, subject), Rate::new(1, MINUTE), true).is_some() {
            let address = self.address.map(tracing::field::display);
            tracing::warn!(tenant = %ctx.tenant(), site = site.body.site_key, address, "{message}");
        }
    }

    /// Counts and logs a sign of misconfiguration.
    pub(super) fn note(&self, fault: Fault, message: Arguments<'_>) {
        self.ctx.app.site_meters.faults[fault as usize].add(1);
        self.warn(fault.as_str(), message);
    }

    /// Counts and logs a page's request for a slot that the site does not define.
    pub(super) fn note_unknown_slot(&self, name: &str) {
        let shown = abbreviate(name, NAME_BYTES_MAX);
        self.note(
            Fault::UnknownSlot,
            format_args!("the site has no slot for {shown:?}; add the slot to the site, or correct the page"),
        );
    }
}

/// Returns the profile id of the visitor `id` on the sites with `visitor_key`.
///
/// A long id is hashed, and so is a token that no longer opens. The hash has no secret, because the visitor's opt-outs
/// must also match after an export to another cluster.
pub(super) fn visitor_profile(visitor_key: &str, id: &str) -> CustomerId {
    if id.len() <= VISITOR_ID_BYTES_MAX && !id.starts_with(CustomerToken::PREFIX) {
        return CustomerId::new([VISITOR, visitor_key, ":", id].concat());
    }

    let hash = Sha256::digest(id);
    let digits: String = hash[..VISITOR_HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
    CustomerId::new([VISITOR, visitor_key, ":", &digits].concat())
}

/// Returns the 403 problem for a bot that tries to change a profile.
pub(super) fn bot_is_refused() -> Problem {
    Problem::Forbidden(
        "the request looks like a bot or a prefetch, so it cannot change a profile; if it came from a person, turn \
         off the site's filterBots"
            .to_owned(),
    )
}

/// Returns the 401 problem for a call that needs a valid customer token.
pub(super) fn token_is_refused() -> Problem {
    Problem::Unauthenticated(
        "the customer token is invalid, revoked or expired; have your server get a new token from \
         POST /api/v1/sites/SITE/customer-tokens, and repeat the call",
    )
}

/// Returns the 429 problem for a rate-limited call that cannot be answered with fallback offers.
pub(super) fn too_many_calls() -> Problem {
    Problem::Busy {
        message: "too many calls from this address or to this site; retry at a lower rate".to_owned(),
        retry_after_ms: 1_000,
    }
}
