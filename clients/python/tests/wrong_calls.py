"""Calls that must fail type checking. Nothing runs them: `mypy --strict` reports each `type: ignore` that has no such error."""

from proffer import Client, types


def wrong(proffer: Client, cart: types.Redemption) -> None:
    proffer.recommend({"channel": "web"})  # type: ignore[typeddict-item]
    proffer.recommend({"customerId": "ann", "chanel": "web"})  # type: ignore[typeddict-unknown-key]
    proffer.respond({"customerId": "ann", "outcome": "click", "rank": "1"})  # type: ignore[typeddict-item]

    proffer.profiles.get(7)  # type: ignore[arg-type]
    proffer.profiles.get("ann")["city"]  # type: ignore[typeddict-item]
    proffer.profiles.put("ann", {"addSegments": ["new"]})  # type: ignore[typeddict-unknown-key]
    proffer.profiles.put("ann", {}, idempotency_key="1")  # type: ignore[call-arg]
    proffer.profiles.patch("ann", {"addSegments": "new"})  # type: ignore[typeddict-item]
    proffer.profiles.merge("ann", "visitor")  # type: ignore[arg-type]
    proffer.profiles.delete(None)  # type: ignore[arg-type]

    proffer.redemptions.hold({"customerId": "ann", "code": "SALE"})  # type: ignore[typeddict-item]
    proffer.redemptions.redeem(cart)  # type: ignore[call-arg]
    proffer.redemptions.refund(cart)  # type: ignore[call-arg]
    verdict = proffer.redemptions.check(cart)
    verdict["terms"]  # type: ignore[typeddict-item]
    assert verdict["valid"] or verdict["reason"] == "sold_out"  # type: ignore[comparison-overlap]

    for record in proffer.decision_log(since=7):  # type: ignore[arg-type]
        if record["type"] == "erasure":
            record["customerId"]  # type: ignore[typeddict-item]
