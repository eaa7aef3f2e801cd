#!/usr/bin/env python3
"""Measures the processor time of exports and of a large report. Linux only.

    ops/export/bench.py BINARY [SHARDS]

The binary needs the feature `warehouse`. The report needs the package faketime, with which the node lives through 90 days.
"""
import contextlib, json, os, pathlib, re, resource, statistics, subprocess, sys, tempfile, time

sys.dont_write_bytecode = True
from node import serve

BINARY, SHARDS = str(pathlib.Path(sys.argv[1]).resolve()), (sys.argv[2:] or ["1"])[0]
OFFERS = [{"name": f"Offer {number}", "status": "active"} for number in range(1000)]
ROUNDS = 5


def node_seconds(node):
    fields = pathlib.Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def job_seconds():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def exports():
    """Exports decisions of three offers."""
    with serve(BINARY, "--data", "exports", "--shards", SHARDS) as node:
        node.call("POST", "/import", {"channels": [{"name": "web"}], "offers": OFFERS})
        body = '{"customerId":"member-{n}","channel":"web","limit":3}'
        subprocess.run([BINARY, "bench", "--url", node.url, "--seconds", "10", "--customers", "100000", "--body", body], check=True, capture_output=True)
        for name in ("ndjson", "parquet"):
            rates = []
            for _ in range(ROUNDS):
                with tempfile.TemporaryDirectory(dir=".") as target:
                    before = node_seconds(node) + job_seconds()
                    said = subprocess.run([BINARY, "export", "log", "--url", node.url, "--to", target, "--format", name], check=True, capture_output=True)
                    records = int(re.search(rb"records exported: (\d+)", said.stderr)[1])
                    rates.append(records / (node_seconds(node) + job_seconds() - before))
                    size = sum(path.stat().st_size for path in pathlib.Path(target).glob("day=*/*"))
            print(f"{name}: {statistics.median(rates):,.0f} of {records:,} records per processor second; {size / records:.0f} bytes each")
        on_disk = sum(path.stat().st_size for path in pathlib.Path("exports").glob("records-*"))
        print(f"on the node: {on_disk / records:.0f} bytes for each record")


def report():
    """Shows each of 1,000 offers about ten times a day, and reads the report by day and offer."""
    library = subprocess.check_output(["faketime", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    for days_ago in range(89, -1, -1):
        clock = {"LD_PRELOAD": library, "FAKETIME": f"-{days_ago}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        with serve(BINARY, "--data", "report", "--shards", SHARDS, env=clock if days_ago else {}) as node:
            if days_ago == 89:
                node.call("POST", "/import", {"channels": [{"name": "web", "impressionMode": "implicit"}], "offers": OFFERS})
            for number in range(200):
                node.call("POST", "/recommend", {"customerId": f"{days_ago}-{number}", "channel": "web", "limit": 50})
            for name in () if days_ago else ("json", "csv"):
                time.sleep(2)
                before = node_seconds(node)
                for _ in range(ROUNDS):
                    _, text = node.request("GET", f"/api/v1/reports?from=2000-01-01&groupBy=day,offer&format={name}")
                milliseconds = (node_seconds(node) - before) / ROUNDS * 1000
                rows = len(json.loads(text)["items"]) if name == "json" else text.count(b"\n") - 1
                assert rows > 89_000, f"the report has {rows} rows: faketime has not shifted the clock"
                print(f"report as {name}: {rows:,} rows in {milliseconds:.0f} ms of processor time")


with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
    exports()
    report()
