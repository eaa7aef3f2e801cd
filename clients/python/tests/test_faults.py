"""Nodes that fail, and URLs that are no node."""

import json
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from proffer import Client, Problem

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
