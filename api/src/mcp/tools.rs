//! The table of tools. Each row names a route, which supplies the tool's roles and the schemas of its arguments.

use serde_json::{Value, json};

use crate::auth::access::Route;
use crate::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use crate::openapi::inputs;

/// The argument that becomes the header `Idempotency-Key`. A tool requires it if its route honors that header.
pub(super) const IDEMPOTENCY_KEY: &str = "idempotencyKey";

/// A route, offered to agents.
pub(super) struct Tool {
    pub(super) name: &'static str,
    description: &'static str,
    /// The route's method and path. The path has no parameter.
    route: (&'static str, &'static str),
    /// The query parameters and body fields that an agent may give. Any other argument is refused.
    pub(super) arguments: &'static [&'static str],
    effect: Effect,
}

/// The effect of a tool. Clients use it to decide whether to ask their user first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The tool changes nothing.
    Reads,
    /// The tool takes units of caps. A repeat with the same arguments takes none.
    Reserves,
    /// Each call stores something new.
    Creates,
}

/// All tools. None approves or publishes, and there are at most ten, because agents choose badly among many.
pub(super) const TOOLS: &[Tool] = &[
    Tool {
        name: "recommend",
        description: "Get the best offers for one customer, ranked, with their content. This is a real decision: it is \
            logged, and reserves units of caps and budgets. Call it only to show offers to the customer.",
        route: ("POST", "/api/v1/recommend"),
        arguments: &[
            "customerId",
            IDEMPOTENCY_KEY,
            "channel",
            "placements",
            "limit",
            "attributes",
            "context",
            "locale",
        ],
        effect: Effect::Reserves,
    },
    Tool {
        name: "explain",
        description: "Explain why a customer does or does not get one offer now. `summary` has the answer in plain \
            sentences, and `removed` the first rule, cap or policy that stops the offer. Reserves and records nothing.",
        route: ("POST", "/api/v1/why-not"),
        arguments: &["customerId", "offerId", "channel", "placements", "limit", "attributes", "context", "locale"],
        effect: Effect::Reads,
    },
    Tool {
        name: "search_offers",
        description: "Find offers by id or by words of their name, or list them all. Returns each offer's id, name and \
            status, and the total number of matches. Other tools take the id as `offerId`.",
        route: ("GET", "/api/v1/offer-search"),
        arguments: &["search", "text", "excluded", "limit"],
        effect: Effect::Reads,
    },
    Tool {
        name: "report",
        description: "Get exact sums of proposed offers, outcomes such as impressions and clicks, revenue and spend. \
            `from` and `to` are dates such as 2027-01-31, in the tenant's time zone. The default is the last 30 days.",
        route: ("GET", "/api/v1/reports"),
        arguments: &["from", "to", "groupBy", "offerId"],
        effect: Effect::Reads,
    },
    Tool {
        name: "count_audience",
        description: r#"Count the stored customers who pass all of a list of rules, in total and after each rule. Example rules:
{"ruleType": "attribute_condition", "config": {"attribute": "tier", "operator": "eq", "value": "gold"}}
{"ruleType": "segment_required", "config": {"requiredSegments": ["students"]}}
{"ruleType": "expression", "config": {"expression": "customer.age >= 18"}}"#,
        route: ("POST", "/api/v1/audience-count"),
        arguments: &["rules", "includeVisitors"],
        effect: Effect::Reads,
    },
    Tool {
        name: "draft_change_set",
        description: r#"Save changes to offers, rules or other entities as a draft, and get its `summary`, first `effects` and warnings.
Customers see nothing until a person publishes the change set. No tool can do that, so give the person its name and id.
A change's own `publish` also waits for that person. Common kinds: offers, creatives, qualification-rules, contact-policies, code-pools.
Examples that update, create and restrict an offer:
{"kind": "offers", "id": "Gold card", "set": {"priority": 80}}
{"kind": "offers", "set": {"name": "Lounge pass", "status": "active"}}
{"kind": "qualification-rules", "set": {"name": "Adults", "scope": "offer", "scopeId": "Lounge pass", "ruleType": "expression", "config": {"expression": "customer.age >= 18"}}}
A promotion code is a code pool. Only its offer's caps with countOn redemption limit it, here to 100 orders and one a customer:
{"kind": "offers", "set": {"name": "Sale", "status": "active", "caps": [{"scope": "global", "limit": 100, "countOn": "redemption"}, {"scope": "profile", "limit": 1, "countOn": "redemption"}]}}
{"kind": "code-pools", "set": {"name": "Sale", "offerId": "Sale", "kind": "shared", "code": "SALE", "terms": {"percent": 10}}}"#,
        route: ("POST", "/api/v1/change-sets"),
        arguments: &["name", "changes", "after", "dryRun"],
        effect: Effect::Creates,
    },
    Tool {
        name: "simulate_change_set",
        description: r#"Compare decisions with and without up to 100 `changes`, drafted or not. Stores nothing.
Returns how many decisions change, and how often each offer is proposed before and after.
Give `profiles` to decide for stored customers, such as {"limit": 200, "request": {"channel": "web", "limit": 1}}.
Otherwise it repeats recently traced decisions, if any."#,
        route: ("POST", "/api/v1/what-if"),
        arguments: &["changes", "profiles", "decisionFlowKey"],
        effect: Effect::Reads,
    },
    Tool {
        name: "check_code",
        description: "Check whether a customer can use a promotion code in a cart now. Returns the code's `terms`, or \
            the reason for a refusal. It holds nothing, so a limited code can still sell out. The shop computes prices.",
        route: ("POST", "/api/v1/redemptions/check"),
        arguments: &["customerId", "code", "cartId", "subtotal", "channel", "attributes", "context"],
        effect: Effect::Reads,
    },
    Tool {
        name: "hold_code",
        description: "Hold one use of a promotion code for a cart until `expiresAt`, and get the code's `terms`. A repeat \
            with the same `cartId` renews the hold and takes no second use. The customer's new cart replaces their \
            earlier hold. The shop's checkout redeems the code.",
        route: ("POST", "/api/v1/redemptions/hold"),
        arguments: &["customerId", "code", "cartId", "subtotal", "channel", "attributes", "context"],
        effect: Effect::Reserves,
    },
];

impl Tool {
    /// Returns the tool's route.
    pub(super) fn route<'a>(&self, routes: &'a [Route]) -> &'a Route {
        routes.iter().find(|route| (route.method, route.path) == self.route).expect("every tool names a route")
    }

    /// Returns the tool's entry in `tools/list`. It has no `outputSchema`: a client checks one only after the tool has run.
    pub(super) fn describe(&self, routes: &[Route]) -> Value {
        let route = self.route(routes);
        let mut all = inputs::of(route);
        if route.contract.keyed {
            let description = "A new unique text, such as a UUID. To retry the call, send the same key and arguments.";
            let schema = json!({"type": "string", "maxLength": IDEMPOTENCY_KEY_BYTES_MAX, "description": description});
            all.push(inputs::Input { name: IDEMPOTENCY_KEY.to_owned(), schema, is_required: true });
        }
        all.retain(|input| self.arguments.contains(&input.name.as_str()));
        let hints = json!({
            "readOnlyHint": self.effect == Effect::Reads,
            "idempotentHint": self.effect != Effect::Creates,
            "destructiveHint": false,
            "openWorldHint": false,
        });
        json!({"name": self.name, "description": self.description, "inputSchema": inputs::object(all), "annotations": hints})
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::auth::access::{APPROVE, DRAFT, WRITE};
    use crate::server::routes::routes;

    #[test]
    fn no_tool_reaches_a_route_that_approves_or_publishes() {
        assert!(TOOLS.len() <= 10);
        for tool in TOOLS {
            let route = tool.route(routes());
            assert!(!route.path.contains('{') && ![APPROVE, WRITE].contains(&route.access), "{}", tool.name);
            assert!(!route.writes_catalog || (route.path, route.access) == ("/api/v1/change-sets", DRAFT));
        }
    }

    #[test]
    fn a_tool_takes_what_its_route_requires_and_only_what_it_accepts() {
        for tool in TOOLS {
            let schema = tool.describe(routes())["inputSchema"].take();
            let described: BTreeSet<_> = schema["properties"].as_object().unwrap().keys().map(String::as_str).collect();
            assert_eq!(described, tool.arguments.iter().copied().collect(), "{}", tool.name);
            let route = tool.route(routes());
            assert_eq!(route.contract.keyed, described.contains(IDEMPOTENCY_KEY), "{}", tool.name);
            assert!(inputs::of(route).iter().all(|input| !input.is_required || described.contains(&*input.name)));
        }
    }
}
