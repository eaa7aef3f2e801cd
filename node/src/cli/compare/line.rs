//! Compares the old system's answer in one line with Proffer's answer.

use std::collections::BTreeMap;

use anyhow::Context;
use hyper::StatusCode;
use proffer_api::answers::{Entry, RecommendAnswer, WhyNot};
use proffer_api::limits::{BODY_BYTES_MAX, NAME_BYTES_MAX, PROPOSITIONS_MAX};
use proffer_api::problem::Problem::Malformed;
use proffer_api::wire::value::{self, Json};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::import::call::{for_each, retry};
use crate::cli::import::segment;
use crate::client::{Client, Problem, UNEXPECTED_ANSWER, printable, typed};

/// Fields of a request that are not sent. A node may store a trace, and `supersedes` names a decision of the old system.
const DROPPED: [&str; 4] = ["trace", "supersedes", "explain", "debug"];

/// The way in which two answers differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Kind {
    /// Only the old system proposed the offer.
    Missing,
    /// Only Proffer proposes the offer.
    Added,
    /// The offers that both propose are in another order.
    Order,
}

/// The cause of a difference. The report has one group for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reason {
    pub kind: Kind,
    /// A stage of `/why-not`, or one of this command's own words.
    pub reason: String,
    /// The name of the rule, policy or cap, or else a short explanation.
    pub detail: String,
    /// The id of the rule, policy or guardrail.
    pub rule_id: Option<String>,
}

/// One offer in which two answers differ.
pub(super) struct Difference {
    pub reason: Reason,
    /// The offer's name, or the line's text for an unknown offer.
    pub offer: String,
    /// Proffer's explanation, in sentences.
    pub explanation: Vec<String>,
}

impl Difference {
    fn new(kind: Kind, (reason, detail): (&str, &str), offer: &str) -> Self {
        let reason = Reason { kind, reason: reason.to_owned(), detail: detail.to_owned(), rule_id: None };
        Difference { reason, offer: offer.to_owned(), explanation: Vec::new() }
    }
}

/// The two answers to one request, as names of offers, and their differences.
pub(super) struct Compared {
    pub customer_id: String,
    pub old: Vec<String>,
    pub proffer: Vec<String>,
    pub differences: Vec<Difference>,
    /// The node's warnings about attributes that no profile has.
    pub warnings: Vec<String>,
}

/// The result for one line.
pub(super) enum Verdict {
    Compared(Compared),
    /// The line cannot be compared, for this reason.
    Invalid(String),
}

#[derive(Deserialize)]
struct ListedOffer {
    id: String,
    name: String,
}

/// A client with the ids and names of the tenant's offers.
pub(super) struct Comparer {
    client: Client,
    names: BTreeMap<String, String>,
    /// The id of each name; `None` if several offers have the name.
    ids: BTreeMap<String, Option<String>>,
}

impl Comparer {
    pub async fn new(client: Client) -> anyhow::Result<Self> {
        let mut names = BTreeMap::new();
        let mut ids = BTreeMap::new();
        for_each(&client, "/offers", |ListedOffer { id, name }| {
            ids.entry(name.clone()).and_modify(|known| *known = None).or_insert_with(|| Some(id.clone()));
            names.insert(id, name);
            Ok(())
        })
        .await?;
        Ok(Comparer { client, names, ids })
    }

    /// Compares one line of the file. Fails only for a cause that is not the line's own.
    pub async fn compare(&self, text: &[u8]) -> anyhow::Result<Verdict> {
        let (request, old) = match parse(text) {
            Ok(parsed) => parsed,
            Err(fault) => return Ok(Verdict::Invalid(printable(&fault))),
        };
        match self.find_differences(&request, &old).await {
            Ok(compared) => Ok(Verdict::Compared(compared)),
            Err(error) => error.downcast_ref().and_then(fault_of_request).map(Verdict::Invalid).ok_or(error),
        }
    }

    async fn find_differences(&self, request: &Value, old: &[String]) -> anyhow::Result<Compared> {
        let answer = retry(|| self.client.post("/simulate", request)).await?;
        let RecommendAnswer { customer_id, decisions, .. } = typed(&answer)?;
        let new: Vec<&str> = decisions.iter().map(Entry::offer_id).collect();

        let mut differences = Vec::new();
        let mut warnings = Vec::new();
        let mut old_names = Vec::new();
        // For each offer that both answers have, in the old order: its position in the new answer.
        let mut shared = Vec::new();
        for given in old {
            let id = match (self.names.contains_key(given), self.ids.get(given)) {
                (true, _) => given,
                (false, Some(Some(id))) => id,
                (false, known) => {
                    let reason = match known {
                        Some(_) => ("ambiguous_offer", "several offers have this name: give the id"),
                        None => ("unknown_offer", "no offer has this id or name"),
                    };
                    differences.push(Difference::new(Kind::Missing, reason, given));
                    old_names.push(given.clone());
                    continue;
                }
            };

            old_names.push(self.name(id).to_owned());
            if let Some(position) = (0..new.len()).find(|index| new[*index] == id && !shared.contains(index)) {
                shared.push(position);
            } else if new.contains(&id.as_str()) {
                let reason = ("duplicate", "the old answer has the offer more often");
                differences.push(Difference::new(Kind::Missing, reason, self.name(id)));
            } else {
                differences.push(self.why_not(request, id, &mut warnings).await?);
            }
        }

        // Proffer's own offers first take the places of offers that lost by score, then those of other missing offers.
        let outranked = differences.iter().filter(|missing| missing.reason.reason == "rank").count();
        let vacant = differences.len();
        let added = decisions.iter().enumerate().filter(|(index, _)| !shared.contains(index));
        for (count, (_, entry)) in added.enumerate() {
            let reason = match entry {
                Entry::Standard(entry) if entry.mandatory => ("mandatory", "the offer is mandatory"),
                Entry::Standard(entry) if entry.fallback => ("fallback", "the offer fills a slot that stayed empty"),
                _ if count < outranked => ("rank", "ranks above an offer of the old answer"),
                _ if count < vacant => ("replacement", "takes the place of a missing offer"),
                _ => ("additional", "the customer qualifies, and the answer has room"),
            };
            differences.push(Difference::new(Kind::Added, reason, self.name(entry.offer_id())));
        }

        if let Some(&[_, earlier]) = shared.windows(2).find(|pair| pair[0] > pair[1]) {
            let reason = ("order", "Proffer puts the offer before one that the old system put first");
            differences.push(Difference::new(Kind::Order, reason, self.name(new[earlier])));
        }

        let proffer = new.iter().map(|id| self.name(id).to_owned()).collect();
        Ok(Compared { customer_id: customer_id.to_owned(), old: old_names, proffer, differences, warnings })
    }

    /// Asks why the request does not get an offer.
    async fn why_not(&self, request: &Value, id: &str, warnings: &mut Vec<String>) -> anyhow::Result<Difference> {
        let path = format!("/why-not?offerId={}", segment(id));
        let answer = retry(|| self.client.post(&path, request)).await?;
        let why: WhyNot<'_> = typed(&answer)?;
        warnings.extend(why.warnings);

        let Some(removed) = why.removed else {
            let reason = ("varies", "a second dry run proposed the offer, as with exploration");
            return Ok(Difference::new(Kind::Missing, reason, self.name(id)));
        };

        let mut difference = Difference::new(Kind::Missing, (removed.stage, &removed.detail), self.name(id));
        difference.reason.rule_id = removed.rule_id.map(str::to_owned);
        // The first and the last sentence repeat the two answers.
        let inner = why.summary.get(1..why.summary.len().saturating_sub(1));
        difference.explanation = inner.context(UNEXPECTED_ANSWER)?.to_vec();
        Ok(difference)
    }

    /// Returns an offer's name, or the id of an offer that is newer than this command.
    fn name<'a>(&'a self, id: &'a str) -> &'a str {
        self.names.get(id).map_or(id, String::as_str)
    }
}

/// Returns the request and the old offers of a line, or the line's error.
fn parse(text: &[u8]) -> Result<(Value, Vec<String>), String> {
    if text.len() > BODY_BYTES_MAX {
        return Err(format!("is longer than {BODY_BYTES_MAX} bytes; put each JSON object on its own line"));
    }

    // The node's parser refuses a number that would lose digits, and a field that appears twice.
    let line = value::read(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)).map_err(|problem| match problem {
        Malformed { message, .. } => format!("is not valid JSON: {message}"),
        other => other.detail(),
    })?;

    let Value::Object(mut members) = json!(Json(&line)) else {
        return Err("must be an object with the fields request and offers".to_owned());
    };
    let Some(Value::Object(mut request)) = members.remove("request") else {
        return Err("/request: must be an object, the body of a recommend call".to_owned());
    };

    let is_name = |name: &String| (1..=4 * NAME_BYTES_MAX).contains(&name.len());
    let offers = members.remove("offers").and_then(|offers| serde_json::from_value::<Vec<String>>(offers).ok());
    let offers = offers.ok_or("/offers: must list the ids or names of the old system's offers, as strings")?;
    if offers.len() > PROPOSITIONS_MAX as usize {
        return Err(format!("/offers: must list up to {PROPOSITIONS_MAX} ids or names, but has {}", offers.len()));
    }
    if let Some(name) = offers.iter().find(|name| !is_name(name)) {
        return Err(format!(
            "/offers: must list ids or names of 1 to {} bytes, but one has {}",
            4 * NAME_BYTES_MAX,
            name.len()
        ));
    }

    if let Some(name) = members.keys().next() {
        return Err(format!("/{name}: unknown field; a line has only request and offers"));
    }
    request.retain(|name, _| !DROPPED.contains(&name.as_str()));
    Ok((Value::Object(request), offers))
}

/// Returns the text of a refusal that the line's request caused; `None` if other lines would be refused too.
fn fault_of_request(problem: &Problem) -> Option<String> {
    let of_caller = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS];
    if !problem.status.is_client_error() || of_caller.contains(&problem.status) || problem.document().is_none() {
        return None;
    }
    let locate = |fault: String| if fault.starts_with('/') { format!("/request{fault}") } else { fault };
    let faults: Vec<String> = problem.faults().into_iter().map(locate).collect();
    Some(if faults.is_empty() { problem.to_string() } else { faults.join("; ") })
}
