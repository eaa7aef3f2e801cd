"""The load and the systems that `against-peer` and `second-year` share. Needs Linux and `wrk`."""

import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "harness"))
from nodes import Process, serve, three_nodes

# Removed only at the end. On a disk that discards freed blocks, removing one system's files stalls the syncs of the next one.
SCRATCH = tempfile.TemporaryDirectory()
# In `interleave`: the seconds of one turn, and of the pause in which its open calls end.
TURN, PAUSE = 0.1, 0.02
HEAD = """
wrk.method = "POST"
wrk.headers["Content-Type"] = "application/json"
wrk.headers["X-API-Key"] = "proffer-dev-key"
local n, shown = tonumber(os.getenv("FIRST")), {}
local function recommend()
  n = (n + 7919) % tonumber(os.getenv("CUSTOMERS"))
  return wrk.format(nil, "/api/v1/recommend", nil, '{"customerId":"m' .. n .. '","channel":"web","limit":3}')
end
done = function(all, latency)
  local failed = all.errors.status + all.errors.timeout + all.errors.read + all.errors.write
  io.write(string.format("RESULT %d %d %d %d %d %d\\n", all.requests, failed, all.duration,
    latency:percentile(50), latency:percentile(99), latency:percentile(99.9)))
end
"""
SINGLE = HEAD + "request = recommend\n"
PAIR = HEAD + """
request = function()
  local body = table.remove(shown)
  return body and wrk.format(nil, "/api/v1/respond", nil, body) or recommend()
end
response = function(status, headers, body)
  local id, customer = body:match('"recommendationId":"([^"]+)","customerId":"([^"]+)"')
  if id then
    shown[#shown + 1] = string.format('{"customerId":"%s","recommendationId":"%s","rank":1,"outcome":"impression","idempotencyKey":"%s"}', customer, id, id:sub(1, 40))
  end
end
"""


class System:
    """Processes that answer recommend and respond at `urls`."""

    def __enter__(self):
        self.folder = tempfile.mkdtemp(dir=SCRATCH.name)
        self.first = 0
        with ExitStack() as stack:
            self.start(stack)
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def cpu(self):
        return sum(process.processor_seconds() for process in self.processes)

    def exact_cpu(self):
        """Like `cpu`, but not in ticks of 10 ms, and without child processes. The id is that of clock_getcpuclockid(3)."""
        return sum(time.clock_gettime(~process.pid << 3 | 2) for process in self.processes)

    def start_wrk(self, url, connections, seconds, script, customers=100_000, options=()):
        path = pathlib.Path(self.folder, f"load-{self.first}.lua")
        path.write_text(script)
        self.first += 31_337
        command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", *options, "-s", path, url]
        settings = {"FIRST": str(self.first), "CUSTOMERS": str(customers)}
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ | settings)

    def load(self, connections, seconds, script=SINGLE, is_spread=False, customers=100_000):
        """Loads the first URL, or all URLs in equal parts. The peer has only one."""
        urls = self.urls if is_spread else self.urls[:1]
        before = self.cpu()
        runs = [self.start_wrk(url, connections // len(urls), seconds, script, customers) for url in urls]
        outputs = [read_result(run) for run in runs]
        spent = self.cpu() - before
        requests, failed, lasted, p50, p99, p999 = zip(*outputs)
        count = max(sum(requests), 1) / (2 if script == PAIR else 1)
        return {"us": spent / count * 1e6, "rate": count / max(lasted) * 1e6, "p50": max(p50) / 1000, "p99": max(p99) / 1000,
                "p99.9": max(p999) / 1000, "failed": sum(failed), "count": count}


def read_result(wrk):
    """Waits for `wrk`, and returns the numbers that its script prints."""
    return [int(value) for value in re.search(r"RESULT (.*)", wrk.communicate()[0])[1].split()]


def interleave(systems, connections, seconds, script):
    """Loads each system for `seconds`, in short turns. Returns the µs for one call, and the failed calls, of each system.

    All systems meet the same changes in the machine's speed. A waiting system's `wrk` is stopped, so there are no latencies.
    """
    turns = round(seconds / TURN)
    # A stopped `wrk` counts the time too. The margin covers late timers.
    duration = int(len(systems) * turns * (TURN + PAUSE) * 1.05) + 2
    spent = dict.fromkeys(systems, 0.0)
    runs = {}

    with ExitStack() as stack:
        for system in [system for _ in range(turns) for system in random.sample(systems, len(systems))]:
            before = system.exact_cpu()
            if system not in runs:
                runs[system] = system.start_wrk(system.urls[0], connections, duration, script, options=["--timeout", "30s"])
                stack.callback(runs[system].kill)
                end = time.monotonic() + duration + TURN
            runs[system].send_signal(signal.SIGCONT)
            time.sleep(TURN)
            runs[system].send_signal(signal.SIGSTOP)
            time.sleep(PAUSE)
            spent[system] += system.exact_cpu() - before

        time.sleep(max(0, end - time.monotonic()))
        results = []
        for system in systems:
            before = system.exact_cpu()
            runs[system].send_signal(signal.SIGCONT)
            requests, failed, *_ = read_result(runs[system])
            count = max(requests, 1) / (2 if script == PAIR else 1)
            results.append(((spent[system] + system.exact_cpu() - before) / count * 1e6, failed))
        return results


class Proffer(System):
    """Three nodes, or one, with synced logs, and 1,000 offers with a profile cap."""

    def __init__(self, binary, reservation, shards=None, is_single=False):
        self.binary = binary
        self.reservation = reservation
        self.shards = shards
        self.is_single = is_single

    def is_level(self):
        pages = [node.fetch("GET", "/metrics") for node in self.processes]
        leads = [len(re.findall(r'^proffer_raft_leads\{shard="\d+"\} 1', page, re.M)) for page in pages]
        return sum(leads) > 0 and max(leads) - min(leads) <= 1

    def start(self, stack):
        if self.is_single:
            self.processes = [stack.enter_context(serve(self.binary, "--data", self.folder))]
        else:
            self.processes = stack.enter_context(three_nodes(self.binary, self.folder, self.shards))
        self.urls = [node.url for node in self.processes]
        first = self.processes[0]
        first.wait_until("an even spread of leaders", self.is_level)
        channel = first.call("POST", "/api/v1/channels", {"name": "web"})["id"]
        caps = [{"scope": "profile", "limit": 1000000, "per": "day", "reservationSeconds": self.reservation}]
        offers = [{"name": f"o{i}", "status": "active", "priority": 1 + i * 7 % 99, "businessValue": 1 + i * 13 % 99, "caps": caps} for i in range(1000)]
        creatives = [{"name": f"c{i}", "offerId": f"o{i}", "channelId": channel, "status": "active", "contentType": "json",
                      "content": {"title": f"Offer {i}", "url": f"/x/{i}"}} for i in range(1000)]
        first.call("POST", "/api/v1/import", {"offers": offers, "creatives": creatives})


def start_valkey(folder, port, *options):
    """Returns a Valkey that accepts connections, and appends to a log. $VALKEY_SERVER names one that is not on the path."""
    command = [os.environ.get("VALKEY_SERVER", "valkey-server"), "--bind", "127.0.0.1", "--port", port, "--dir", tempfile.mkdtemp(dir=folder)]
    valkey = Process(*command, "--save", "", "--appendonly", "yes", *options)
    valkey.wait_for_output("Ready to accept")
    return valkey
