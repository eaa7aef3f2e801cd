"""Starts a node, and calls it."""
import contextlib, http.client, json, os, socket, subprocess, time


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def wait_for(what, is_done, seconds=60):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if is_done():
                return
        time.sleep(0.02)
    raise TimeoutError(what)


@contextlib.contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


class Node:
    def __init__(self, port, pid):
        self.port, self.pid, self.url = port, pid, f"http://127.0.0.1:{port}"

    def request(self, method, path, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request(method, path, body and json.dumps(body), {"X-API-Key": "proffer-dev-key"})
            answer = connection.getresponse()
            return answer.status, answer.read()

    def call(self, method, path, body=None):
        status, text = self.request(method, "/api/v1" + path, body)
        assert status < 300, (path, text)
        return text and json.loads(text)


@contextlib.contextmanager
def serve(binary, *options, env={}):
    port = free_port()
    command = [binary, "serve", "--dev", "--listen", f"127.0.0.1:{port}", "--peer", "127.0.0.1:0", *options]
    with running(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=os.environ | env) as process:
        node = Node(port, process.pid)
        wait_for("the node is not ready", lambda: node.request("GET", "/readyz")[0] == 200)
        yield node
