"""The choice among several nodes, against servers that only name themselves and a leader."""

import json
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from proffer import Client, Problem


class Cluster:
    """Nodes n1 to n3. Each answers with its name, or drops the connection while it is in `dropping`."""

    def __init__(self) -> None:
        self.leader = "n2"
        self.dropping: set[str] = set()
        self.servers = [self.start(name) for name in ("n1", "n2", "n3")]
        self.urls = [f"http://127.0.0.1:{server.server_port}" for server in self.servers]

    def start(self, name: str) -> HTTPServer:
        cluster = self

        class Node(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                if name not in cluster.dropping:
                    self.send_response(200)
                    self.send_header("proffer-node", name)
                    self.send_header("proffer-leader", cluster.leader)
                    self.end_headers()
                    self.wfile.write(json.dumps(name).encode())

            def log_message(self, format: str, *args: object) -> None:
                pass

        server = HTTPServer(("127.0.0.1", 0), Node)
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        return server

    def stop(self, index: int) -> None:
        self.servers[index].shutdown()
        self.servers[index].server_close()


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    yield cluster
    for index in range(3):
        cluster.stop(index)


def ask(client: Client, *customers: str) -> list[str]:
    """Returns the node that answered for each customer."""
    return [client.call("POST", "/", {"customerId": customer}) for customer in customers]


def test_new_customers_are_spread_and_known_ones_follow_their_leader(cluster: Cluster) -> None:
    client = Client(cluster.urls, "key")
    assert sorted(ask(client, "ann", "ben", "cem")) == ["n1", "n2", "n3"]
    assert ask(client, "ann", "ben", "cem") == ["n2"] * 3
    assert [client.call("POST", "/{customerId}", params={"customerId": "ann"}) for _ in range(2)] == ["n2"] * 2
    assert [client.call("POST", "/") for _ in range(2)] == ["n1"] * 2
    cluster.leader = "n3"
    assert ask(client, "ann", "ann", "ann") == ["n2", "n3", "n3"]


def test_the_key_goes_only_to_the_given_urls(cluster: Cluster) -> None:
    for cluster.leader in ("n3", cluster.urls[2], cluster.urls[2].removeprefix("http://")):
        assert set(ask(Client(cluster.urls[:2], "key"), *["ann"] * 4)) == {"n1", "n2"}


def test_a_call_goes_on_to_another_node_if_the_leader_is_down(cluster: Cluster) -> None:
    client = Client(cluster.urls, "key")
    ask(client, "ann", "ben", "cem")
    cluster.stop(1)
    assert set(ask(client, "ann", "ann", "ann")) == {"n1", "n3"}


def test_a_call_that_the_leader_may_have_taken_is_not_repeated_elsewhere(cluster: Cluster) -> None:
    client = Client(cluster.urls, "key")
    ask(client, "ann", "ben", "cem")
    cluster.dropping.add("n2")
    with pytest.raises(Problem) as raised:
        ask(client, "ann")
    assert raised.value.outcome == "unknown"
    assert ask(client, "ann") != ["n2"]


def test_the_least_recent_customer_is_forgotten(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proffer.LEADERS_MAX", 3)
    client = Client(cluster.urls, "key")
    ask(client, "ann", "ben", "cem")
    # Each new customer displaces the next one that is asked for.
    assert sorted(ask(client, "dee", "ann", "ben")) == ["n1", "n2", "n3"]
