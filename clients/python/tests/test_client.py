"""Against a node: its address is in `PROFFER_URL`."""

import json
import os
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from nodes import KEY, TIMEOUT_SECONDS
from proffer import Client, Problem, types


@pytest.fixture
def proffer() -> Client:
    return Client(os.environ["PROFFER_URL"], KEY, timeout=TIMEOUT_SECONDS)


def test_an_offer_is_authored_decided_for_and_responded_to(proffer: Client) -> None:
    channel: types.ChannelInput = {"name": "python"}
    proffer.call("POST", "/api/v1/channels", channel)
    new: types.OfferInput = {"name": "Free delivery", "status": "active", "caps": [{"scope": "profile", "limit": 3}]}
    offer: types.Offer = proffer.call("POST", "/api/v1/offers", new)

    ask: types.Recommend = {"customerId": "ann/1", "channel": "python"}
    once = {"Idempotency-Key": "visit-1"}
    answer: types.RecommendAnswer = proffer.call("POST", "/api/v1/recommend", ask, headers=once)
    assert proffer.call("POST", "/api/v1/recommend", ask, headers=once) == answer, "asked twice, decided once"
    rank = [entry["offerId"] for entry in answer["decisions"]].index(offer["id"]) + 1

    shown: types.Respond = {
        "customerId": "ann/1",
        "recommendationId": answer["recommendationId"],
        "rank": rank,
        "outcome": "impression",
        "idempotencyKey": "shown-1",
    }
    assert not proffer.call("POST", "/api/v1/respond", shown)["duplicate"]
    assert proffer.call("POST", "/api/v1/respond", shown)["duplicate"]

    asked = {"customerId": "ann/1", "offerId": offer["id"], "channel": "python"}
    why_not: types.WhyNot = proffer.call("GET", "/api/v1/why-not", params=asked)
    profile: types.Profile = proffer.call("GET", "/api/v1/profiles/{customerId}", params={"customerId": "ann/1"})
    assert why_not["customerId"] == profile["customerId"] == "ann/1"


def test_a_profile_is_patched(proffer: Client) -> None:
    change: types.PatchProfile = {"attributes": {"city": "Paris"}}
    profile = proffer.call("PATCH", "/api/v1/profiles/{customerId}", change, params={"customerId": "cem"})
    assert profile["attributes"] == {"city": "Paris"}


def test_what_takes_long_is_answered_in_lines(proffer: Client) -> None:
    everybody: types.BatchDecisions = {"request": {"limit": 1}, "dryRun": True}
    lines = [line["type"] for line in proffer.call("POST", "/api/v1/batch-decisions", everybody)]
    assert (lines[0], lines[-1]) == ("begin", "done")


def test_a_problem_says_what_is_wrong_and_what_became_of_the_call(proffer: Client) -> None:
    with pytest.raises(Problem) as raised:
        proffer.call("POST", "/api/v1/recommend", {"customerId": "ann", "limit": 0})
    problem = raised.value
    assert (problem.status, problem.retryable, problem.outcome) == (400, False, "notApplied")
    assert [error["pointer"] for error in problem.document.get("errors", [])] == ["/limit"]


@pytest.fixture
def busy() -> Iterator[tuple[str, list[str]]]:
    """A server that takes every second call; what it was sent."""
    seen: list[str] = []

    class Busy(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            seen.append(self.path)
            unknown = {"title": "", "detail": "", "status": 503, "retryable": True, "outcome": self.path[1:]}
            self.send_response(503 if len(seen) % 2 else 200)
            self.send_header("Retry-After", "0")
            self.send_header("Content-Type", "application/problem+json" if len(seen) % 2 else "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(unknown).encode())

        def log_message(self, format: str, *args: object) -> None:
            pass

    server = HTTPServer(("127.0.0.1", 0), Busy)
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}", seen
    server.shutdown()


def test_only_what_cannot_be_done_twice_is_tried_again(busy: tuple[str, list[str]]) -> None:
    url, seen = busy
    client = Client(url, "key")
    client.call("POST", "/notApplied")
    client.call("POST", "/unknown", headers={"Idempotency-Key": "1"})
    with pytest.raises(Problem):
        client.call("POST", "/unknown")
    assert seen == ["/notApplied"] * 2 + ["/unknown"] * 3
