"""Starts nodes and other servers for the Python tests and benchmarks, and calls them."""

import json
import os
import random
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Self

ROOT = Path(__file__).resolve().parents[2]
KEY = "proffer-dev-key"
HEADERS = {"X-API-Key": KEY, "Content-Type": "application/json"}
# This limit ends a test that hangs. A slow machine must never reach it.
TIMEOUT_SECONDS = 600

# The system gives higher ports to outgoing connections, so none of them takes the port of a node that is down.
_unused_ports = random.sample(range(11_000, 30_000), 5_000)


def free_port() -> int:
    while True:
        port = _unused_ports.pop()
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


class Process:
    """A running program. The end of a `with` block kills it. `env` adds to the environment."""

    def __init__(self, *command: object, env: Mapping[str, str] | None = None) -> None:
        self.command = [str(word) for word in command]
        self._env = {**os.environ, **(env or {})}
        self._log = tempfile.TemporaryFile("a+b")
        self.spawn()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._log.close()

    def spawn(self) -> None:
        """Starts the program, also after `kill` or `stop`. Does not wait for it."""
        self._log.truncate(0)
        self._child = subprocess.Popen(self.command, env=self._env, stdout=self._log, stderr=self._log)
        self.pid = self._child.pid

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()

    def wait(self) -> int:
        """Waits until the program exits, and returns its status."""
        return self._child.wait(TIMEOUT_SECONDS)

    def terminate(self) -> int:
        self._child.terminate()
        return self.wait()

    def stop(self) -> None:
        """Sends SIGTERM, and fails unless the program exits cleanly."""
        if status := self.terminate():
            raise self._failure(f"Exit status {status} after SIGTERM")

    def wait_until(self, what: str, is_done: Callable[[], object]) -> None:
        """Repeats `is_done` until it is true, and ignores failed calls. Fails at once if the program exits."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            if (status := self._child.poll()) is not None:
                raise self._failure(f"Exit status {status} while waiting for {what}")
            with suppress(OSError):
                if is_done():
                    return
            time.sleep(0.05)
        raise self._failure(f"Timed out waiting for {what}")

    def wait_for_output(self, pattern: str) -> None:
        self.wait_until(f'the output "{pattern}"', lambda: re.search(pattern, self._output()))

    def processor_seconds(self) -> float:
        """Returns the processor time of the program and its finished children. Needs Linux."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    def _output(self) -> str:
        descriptor = self._log.fileno()
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0).decode(errors="replace")

    def _failure(self, message: str) -> RuntimeError:
        return RuntimeError(f"{message}: {' '.join(self.command)}\n{self._output()[-4000:]}")


class Refused(OSError):
    """An answer whose status is 300 or higher."""

    def __init__(self, call: str, status: int, text: str) -> None:
        super().__init__(f"{call}: {status} {text}")
        self.status = status
        self.text = text


class Connection(HTTPConnection):
    """A connection that stays open, and sends the development key."""

    def fetch(self, method: str, path: str, body: object = None, **headers: str) -> str:
        """Returns the text of the answer, or raises `Refused`."""
        self.request(method, path, None if body is None else json.dumps(body).encode(), HEADERS | headers)
        answer = self.getresponse()
        text = answer.read().decode()
        if answer.status >= 300:
            raise Refused(f"{method} {path}", answer.status, text)
        return text

    def call(self, method: str, path: str, body: object = None, **headers: str) -> Any:
        """Returns the JSON of the answer, or raises `Refused`."""
        return json.loads(self.fetch(method, path, body, **headers) or "null")


class Node(Process):
    """A process of `proffer serve --dev`, which keeps its addresses over a restart."""

    def __init__(self, binary: str | Path, *options: object, env: Mapping[str, str] | None = None) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.peer = f"127.0.0.1:{free_port()}"
        self.url = f"http://{self.address}"
        super().__init__(binary, "serve", "--dev", "--listen", self.address, "--peer", self.peer, *options, env=env)

    def wait_until_ready(self) -> None:
        self.wait_for_output("listening on ")
        self.wait_until("readiness", lambda: self.fetch("GET", "/readyz") is not None)

    def connect(self) -> Connection:
        return Connection(self.address, timeout=TIMEOUT_SECONDS)

    def fetch(self, method: str, path: str, body: object = None) -> str:
        with closing(self.connect()) as connection:
            return connection.fetch(method, path, body)

    def call(self, method: str, path: str, body: object = None) -> Any:
        with closing(self.connect()) as connection:
            return connection.call(method, path, body)

    def run(self, *words: str | Path) -> None:
        """Runs a command such as `cluster wait` against this node."""
        done = subprocess.run([self.command[0], *words, "--url", self.url, "--key", KEY], capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"Exit status {done.returncode}: {done.args}\n{done.stdout}{done.stderr}")


@contextmanager
def serve(binary: str | Path, *options: object, env: Mapping[str, str] | None = None) -> Iterator[Node]:
    """Yields a node that is ready."""
    with Node(binary, *options, env=env) as node:
        node.wait_until_ready()
        yield node


@contextmanager
def three_nodes(binary: str | Path, folder: str | Path, shards: int | None = None) -> Iterator[list[Node]]:
    """Yields a cluster with its data in `folder`, once every node has its replicas."""
    with ExitStack() as stack:
        options = ["--shards", shards] if shards else []
        first = stack.enter_context(serve(binary, "--data", f"{folder}/n1", *options))
        others = [stack.enter_context(serve(binary, "--data", f"{folder}/{name}", "--join", first.peer)) for name in ("n2", "n3")]
        for node in [first, *others]:
            node.wait_until("the replicas", lambda: node.call("GET", "/cluster/status")["redundancy"] == "one node")
        yield [first, *others]
