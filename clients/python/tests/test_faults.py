"""Nodes that fail, and URLs that are no node."""

import json
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from proffer import Client, Problem
from urllib3 import Timeout

PROBLEM = {"Content-Type": "application/problem+json"}


class Server(ThreadingHTTPServer):
    """Always gives the same answer, after `delay` seconds."""

    running: list["Server"] = []

    def __init__(self, status: int = 200, body: str = '"ok"', headers: dict[str, str] = {}, delay: float = 0) -> None:
        server = self

        class Answer(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                server.calls += 1
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                time.sleep(delay)
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body.encode())

            do_GET = do_POST

            def log_message(self, format: str, *args: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Answer)
        self.calls = 0
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.running.append(self)
        Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()


@pytest.fixture(autouse=True)
def stop_servers() -> Iterator[None]:
    yield
    while Server.running:
        server = Server.running.pop()
        server.shutdown()
        server.server_close()


def refusing(status: int, outcome: str) -> Server:
    problem = {"type": "/problems/x", "title": "", "detail": "", "status": status, "retryable": status == 503, "outcome": outcome}
    return Server(status, json.dumps(problem), PROBLEM)


@pytest.mark.parametrize("path", ["/api/v1/respond", "/api/v1/events"])
def test_a_key_counts_wherever_the_node_takes_it(path: str) -> None:
    urls = [refusing(503, "unknown").url, Server().url]
    assert Client(urls, "key").call("POST", path, {"idempotencyKey": "1"}) == "ok"
    assert Client(urls, "key").call("POST", path, headers={"idempotency-key": "1"}) == "ok"
    with pytest.raises(Problem):
        Client(urls, "key").call("POST", path, {"idempotencyKey": None})
    with pytest.raises(Problem):
        Client(urls, "key").call("POST", "/api/v1/offers", {"idempotencyKey": "1"})


@pytest.mark.parametrize("status", [301, 302, 303, 304, 307, 308])
def test_a_redirect_is_a_problem_and_is_not_followed(status: int) -> None:
    unlisted = Server()
    with pytest.raises(Problem) as raised:
        Client(Server(status, "", {"Location": unlisted.url}).url, "key").call("POST", "/")
    assert (raised.value.status, unlisted.calls) == (status, 0)


STRANGERS = [
    (400, "", {}),
    (404, "<html>", {"Retry-After": "Fri, 31 Dec 2100 23:59:59 GMT"}),
    (404, '{"title": "Not Found"}', PROBLEM),
    (404, "<html>", PROBLEM),
    (308, "", {}),
    (503, "<html>", {"Retry-After": "3600"}),
    (200, "<html>", {}),
    (200, "", {}),
]


@pytest.mark.parametrize("status, body, headers", STRANGERS)
def test_a_url_that_is_no_node_is_named_and_avoided(status: int, body: str, headers: dict[str, str]) -> None:
    wrong = Server(status, body, headers)
    with pytest.raises(Problem, match=wrong.url) as raised:
        Client(wrong.url, "key").call("GET", "/")
    assert (raised.value.status, raised.value.url) == (status, wrong.url)
    assert raised.value.outcome == ("notApplied" if 300 <= status < 500 else "unknown")
    client = Client([wrong.url, Server().url], "key")
    assert [client.call("GET", "/"), client.call("GET", "/")] == ["ok", "ok"]
    assert wrong.calls == 2, "once by each client"


def test_a_write_goes_on_only_if_it_reached_no_node() -> None:
    good = Server().url
    for wrong in (Server(404, "<html>").url, "http://nope.invalid"):
        assert Client([wrong, good], "key", timeout=60).call("POST", "/") == "ok"
    with pytest.raises(Problem):
        Client([Server(200, "<html>").url, good], "key").call("POST", "/")


def test_a_node_that_refuses_a_call_is_named_but_not_avoided() -> None:
    node = refusing(404, "notApplied")
    client = Client([node.url, Server().url], "key")
    for _ in range(2):
        with pytest.raises(Problem, match=node.url):
            client.call("GET", "/")


def test_some_answers_of_a_node_are_no_json() -> None:
    assert Client(Server(200, "up 1").url, "key").call("GET", "/metrics") == b"up 1"
    assert Client(Server(204, "").url, "key").call("POST", "/") is None


@pytest.mark.parametrize("url", ["127.0.0.1:7070", "localhost:7070", "ftp://node", "http://", "http://node:port", ""])
def test_what_is_no_http_url_is_refused_at_once(url: str) -> None:
    with pytest.raises(ValueError, match="http:// or https://"):
        Client(["http://node", url], "key")


@pytest.mark.parametrize("longest_try, expected", [(3, 3), (6000, 300)])
def test_a_hung_node_leaves_time_for_another(monkeypatch: pytest.MonkeyPatch, longest_try: float, expected: float) -> None:
    limits: list[float] = []

    def expire_only_the_first_try(total: float) -> Timeout:
        limits.append(total)
        return Timeout(total=0.05 if len(limits) == 1 else None)

    monkeypatch.setattr("proffer.TRY_FOR", longest_try)
    monkeypatch.setattr("urllib3.Timeout", expire_only_the_first_try)
    urls = [Server(body='"late"', delay=600).url, Server().url]
    assert Client(urls, "key", timeout=600).call("GET", "/") == "ok"
    assert limits[0] <= expected


def test_a_call_that_is_long_or_cannot_go_elsewhere_has_all_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proffer.TRY_FOR", 0.05)
    slow, other = Server(delay=0.2), Server()
    Client([slow.url, other.url], "key").call("POST", "/api/v1/offers")
    Client([slow.url, other.url], "key").call("GET", "/api/v1/attributes")
    Client([slow.url, other.url], "key").call("POST", "/api/v1/import", headers={"Idempotency-Key": "1"})
    Client(slow.url, "key").call("GET", "/")
    assert (slow.calls, other.calls) == (4, 0)


def test_a_later_refusal_does_not_hide_that_a_try_may_have_been_applied() -> None:
    client = Client([refusing(503, "unknown").url, refusing(401, "notApplied").url], "key")
    with pytest.raises(Problem) as raised:
        client.call("POST", "/", headers={"Idempotency-Key": "1"})
    assert (raised.value.status, raised.value.outcome) == (401, "unknown")


def test_redemptions_and_merges_are_repeated_without_a_key_and_other_writes_are_not() -> None:
    urls = [refusing(503, "unknown").url, Server().url]
    for path in ("redemptions/hold", "redemptions/redeem", "profiles/ann/merge"):
        assert Client(urls, "key").call("POST", f"/api/v1/{path}") == "ok"
    for path in ("profiles/merge", "profiles/ann"):
        with pytest.raises(Problem):
            Client(urls, "key").call("POST", f"/api/v1/{path}")


def test_a_log_that_ends_without_the_records_of_a_node_warns(monkeypatch: pytest.MonkeyPatch) -> None:
    # A node waits for its unreachable peer for as long as a short try lasts.
    monkeypatch.setattr("proffer.TRY_FOR", 0.05)
    waiting = Server(body=json.dumps({"items": [], "nextCursor": "next", "upToDate": True, "unreachableNodes": ["n2"]}), delay=0.2)
    log = Client([waiting.url, Server().url], "key").decision_log()
    with pytest.warns(UserWarning, match="n2"):
        assert list(log) == []
    assert log.cursor == "next"
