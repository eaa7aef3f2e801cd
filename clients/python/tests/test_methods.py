"""The typed methods, against a node of their own. Its binary is in `PROFFER_BIN`."""

import os
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import get_args, get_type_hints

import pytest
from nodes import KEY, TIMEOUT_SECONDS, Node, serve
from proffer import Accepted, Client, Problem, Refused, Verdict, types


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with serve(os.environ["PROFFER_BIN"], "--shards", 2, "--data", tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture(scope="module")
def proffer(node: Node) -> Client:
    proffer = Client(node.url, KEY, timeout=TIMEOUT_SECONDS)
    proffer.call("POST", "/api/v1/offers", {"name": "Sale", "status": "active", "caps": [{"scope": "global", "limit": 1, "countOn": "redemption"}]})
    proffer.call("POST", "/api/v1/code-pools", {"name": "Sale", "offerId": "Sale", "kind": "shared", "code": "SALE", "terms": {"percent": 20}})
    return proffer


def end_of_log(proffer: Client) -> str:
    return [page["nextCursor"] for page in proffer.decision_log().pages()][-1]


def click(proffer: Client, *customers: str) -> None:
    for customer in customers:
        proffer.respond({"customerId": customer, "offerId": "Sale", "outcome": "click"}, idempotency_key="click")


def clicker(record: types.DecisionLogRecord) -> str | None:
    return record["customerId"] if record["type"] == "outcome" and record["outcome"] == "click" else None


@pytest.mark.parametrize("customer", ["ann", "a/b?c#d e+f%2F&g", "{customerId}", "Zoë 🛒", ".", "..", "ann/alias"])
def test_a_profile_is_written_merged_and_erased_under_any_id(proffer: Client, customer: str) -> None:
    profiles = proffer.profiles
    profiles.put(customer, {"attributes": {"old": 1}})
    assert profiles.put(customer, {"attributes": {"city": "Berlin", "age": 40}})["attributes"] == {"city": "Berlin", "age": 40}
    assert profiles.patch(customer, {"attributes": {"age": None}})["attributes"] == {"city": "Berlin"}
    profiles.put(f"visitor {customer}", {"segments": ["new"]})
    merged = profiles.merge(customer, {"from": f"visitor {customer}"})
    assert (merged["customerId"], merged["segments"]) == (customer, ["new"])
    assert profiles.get(customer) == merged
    profiles.delete(customer)
    with pytest.raises(Problem, match="404.*profile"):
        profiles.get(customer)


def test_a_late_retry_of_a_patch_changes_nothing(proffer: Client) -> None:
    for tier in ("silver", "gold", "silver"):
        proffer.profiles.patch("tiered", {"attributes": {"tier": tier}}, idempotency_key=tier)
    assert proffer.profiles.get("tiered")["attributes"] == {"tier": "gold"}


def test_the_last_unit_of_a_code_goes_from_cart_to_cart(proffer: Client) -> None:
    def result(verdict: Verdict) -> object:
        return verdict["terms"]["percent"] if verdict["valid"] else verdict["reason"]

    codes = proffer.redemptions
    ann: types.Redemption = {"customerId": "ann", "cartId": "1", "code": "sale"}
    bob: types.Redemption = {"customerId": "bob", "cartId": "2", "code": "sale"}
    assert result(codes.check({**ann, "code": "wrong"})) == "invalid"
    assert [result(codes.check(bob)), result(codes.hold(ann)), result(codes.hold(bob))] == [20, 20, "usage_limit_reached"]
    assert [result(codes.release(ann)), result(codes.redeem(bob, order_id="b")), result(codes.hold(ann))] == [20, 20, "usage_limit_reached"]
    again = codes.redeem(bob, order_id="b")
    assert again["valid"] and again["repeat"]
    assert [result(codes.refund(bob, order_id="b")), result(codes.redeem(bob, order_id="b")), result(codes.hold(ann))] == [20, "already_applied", 20]
    with pytest.raises(Problem, match="400.*/cartId"):
        codes.check({**ann, "cartId": ""})


def test_a_verdict_has_the_members_and_reasons_of_the_document(proffer: Client) -> None:
    members = proffer.call("GET", "/api/v1/openapi.json")["components"]["schemas"]["RedemptionAnswer"]["properties"]
    assert {*get_type_hints(Accepted), *get_type_hints(Refused)} == set(members)
    assert set(get_args(get_type_hints(Refused)["reason"])) == set(re.findall(r"`(\w+)`", members["reason"]["description"]))


def test_the_log_is_read_across_pages_and_continues_at_its_cursor(proffer: Client) -> None:
    log = proffer.decision_log(cursor=end_of_log(proffer), page_size=2)
    click(proffer, "a", "b", "c", "d", "e")
    assert max(len(page["items"]) for page in proffer.decision_log(cursor=log.cursor, page_size=2).pages()) == 2
    assert sorted(filter(None, map(clicker, log))) == ["a", "b", "c", "d", "e"]
    click(proffer, "f/&g")
    assert list(filter(None, map(clicker, proffer.decision_log(cursor=log.cursor)))) == ["f/&g"]
    assert list(filter(None, map(clicker, proffer.decision_log(customer_id="f/&g", page_size=1)))) == ["f/&g"]
    hour = timedelta(hours=1)
    assert any(map(clicker, proffer.decision_log(since=datetime.now(UTC) - hour)))
    assert not any(map(clicker, proffer.decision_log(since=datetime.now(UTC) + hour)))


def test_a_record_whose_handling_fails_is_read_again(proffer: Client) -> None:
    log = proffer.decision_log(cursor=end_of_log(proffer), page_size=1)
    click(proffer, "unlucky")
    assert next(filter(None, map(clicker, log))) == "unlucky"
    assert list(filter(None, map(clicker, log))) == ["unlucky"]


def test_a_follower_sees_new_records_an_erasure_and_the_gap_of_a_crash(node: Node, proffer: Client) -> None:
    log = proffer.decision_log(cursor=end_of_log(proffer), follow=True)
    pages = log.pages()
    records = (record for _, page in zip(range(60), pages) for record in page["items"])
    assert next(pages)["upToDate"]
    click(proffer, "gone")
    clicked = next(record for record in records if record["type"] == "outcome")
    proffer.profiles.delete("gone")
    assert next(record for record in records if record["type"] == "erasure")["customerHash"] == clicked["customerHash"]

    node.kill()
    with pytest.raises(Problem):
        list(Client(node.url, KEY, timeout=0.1).decision_log(follow=True))
    node.spawn()
    node.wait_until_ready()
    assert any(record["type"] == "gap" for record in records)
    assert any(record["type"] == "gap" for record in proffer.decision_log())
