"""The typed methods for profiles, redemptions and the decision log. Retries and the choice of a node are those of `Client.call`."""

from __future__ import annotations

import time
import warnings
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

from proffer import types

if TYPE_CHECKING:
    from proffer import Client

POLL_EVERY = 1.0
"""Seconds that a follower of the decision log waits when it is up to date."""
PROFILE = "/api/v1/profiles/{customerId}"


class Accepted(TypedDict):
    """The `types.RedemptionAnswer` of a call that has done what it asked for."""

    valid: Literal[True]
    offerId: str
    terms: types.DiscountTerms
    expiresAt: NotRequired[str]
    """The end of a hold. Absent if the offer has no limit to hold."""
    repeat: NotRequired[bool]
    """True if the order was already redeemed or refunded, perhaps by an earlier try of the same call."""


class Refused(TypedDict):
    """The `types.RedemptionAnswer` for a code that cannot be used."""

    valid: Literal[False]
    reason: Literal["invalid", "expired", "already_applied", "minimum_not_met", "user_ineligible", "usage_limit_reached"]
    message: str
    """An English sentence that explains the refusal."""
    retryAfterSeconds: NotRequired[int]
    """Present after too many wrong codes."""


Verdict = Accepted | Refused
"""The answer about a promotion code. Test `valid` before you read any other member."""


def keyed(key: str | None) -> dict[str, str]:
    return {} if key is None else {"Idempotency-Key": key}


class Profiles:
    """`Client.profiles`. Every method raises `Problem`."""

    def __init__(self, client: Client) -> None:
        self._call = client.call

    def get(self, customer_id: str) -> types.Profile:
        """Returns a customer's profile. An unknown customer is a `Problem` with the status 404."""
        profile: types.Profile = self._call("GET", PROFILE, params={"customerId": customer_id})
        return profile

    def put(self, customer_id: str, parts: types.PutProfile) -> types.Profile:
        """Replaces all attributes, all segments or both, and returns the profile. An omitted part stays as it is."""
        profile: types.Profile = self._call("PUT", PROFILE, parts, params={"customerId": customer_id})
        return profile

    def patch(self, customer_id: str, changes: types.PatchProfile, *, idempotency_key: str | None = None) -> types.Profile:
        """Changes single attributes and segments, and returns the profile. None removes an attribute. With a key, a retry changes nothing."""
        profile: types.Profile = self._call("PATCH", PROFILE, changes, params={"customerId": customer_id}, headers=keyed(idempotency_key))
        return profile

    def delete(self, customer_id: str) -> None:
        """Erases a customer's profile, traces and log records. Succeeds also for an unknown customer."""
        self._call("DELETE", PROFILE, params={"customerId": customer_id})

    def merge(self, customer_id: str, source: types.MergeProfile) -> types.Profile:
        """Merges the profile `source["from"]` into that of `customer_id`, and returns the result."""
        profile: types.Profile = self._call("POST", f"{PROFILE}/merge", source, params={"customerId": customer_id})
        return profile


class Redemptions:
    """`Client.redemptions`. A refused code is a `Verdict` whose `valid` is false. `Problem` is raised only if there is no verdict."""

    def __init__(self, client: Client) -> None:
        self._call = client.call

    def check(self, cart: types.Redemption) -> Verdict:
        """Says whether the customer could use the code now. Takes nothing."""
        return self._step("check", cart)

    def hold(self, cart: types.Redemption) -> Verdict:
        """Reserves the code for the cart until `expiresAt`. Another call renews the hold."""
        return self._step("hold", cart)

    def redeem(self, cart: types.Redemption, *, order_id: str) -> Verdict:
        """Uses the code for an order. A repeated call is valid too, and counts once."""
        return self._step("redeem", {**cart, "orderId": order_id})

    def release(self, cart: types.Redemption) -> Verdict:
        """Ends the cart's hold, if it has one."""
        return self._step("release", cart)

    def refund(self, cart: types.Redemption, *, order_id: str) -> Verdict:
        """Undoes an order's redemption. The order cannot use the code again."""
        return self._step("refund", {**cart, "orderId": order_id})

    def _step(self, step: str, cart: types.Redemption) -> Verdict:
        verdict: Verdict = self._call("POST", f"/api/v1/redemptions/{step}", cart)
        return verdict


class DecisionLog:
    """The result of `Client.decision_log`: all records, including gaps, erasures and watermarks. One thread may read it at a time.

    Iteration raises `Problem`. A new loop, also after an error or a `break`, continues at `cursor`.
    """

    def __init__(self, client: Client, cursor: str | None, query: Mapping[str, object], follow: bool) -> None:
        self.cursor = cursor
        """The position from which no unhandled record is lost. It passes a page only when the loop asks for what follows the page."""
        self._call = client.call
        self._query = query
        self._follow = follow

    def __iter__(self) -> Iterator[types.DecisionLogRecord]:
        for page in self.pages():
            yield from page["items"]

    def pages(self) -> Iterator[types.DecisionLogPage]:
        """Yields whole pages. Store `nextCursor` with each page's results. A follower that is up to date gets an empty page every second."""
        while True:
            query = {name: value for name, value in {**self._query, "cursor": self.cursor}.items() if value is not None}
            page: types.DecisionLogPage = self._call("GET", "/api/v1/decision-log", params=query)
            yield page
            self.cursor = page["nextCursor"]
            if page["upToDate"]:
                if not self._follow:
                    break
                time.sleep(POLL_EVERY)
        if nodes := ", ".join(page["unreachableNodes"]):
            warnings.warn(f"The decision log lacks the records of unreachable nodes ({nodes}). Continue from the cursor later.", stacklevel=2)
