"""Tests `proffer export log` against SeaweedFS, DuckDB, pandas and standardwebhooks. Run it with `ops/test-long export`."""
import base64, contextlib, http.server, json, os, pathlib, re, socket, subprocess, sys, tempfile, threading, time
from datetime import datetime
from decimal import Decimal

import boto3, duckdb, pandas, pyarrow.fs, pyarrow.parquet
from standardwebhooks import Webhook

from nodes import ROOT, TIMEOUT_SECONDS, Process, free_port, serve

BINARY = str(pathlib.Path(sys.argv[1]).resolve())
GUIDE = ROOT / "docs/guide/click-rate-in-duckdb.md"
S3_PORT = free_port()
AWS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test-secret", "AWS_REGION": "us-east-1",
       "AWS_ENDPOINT": f"http://127.0.0.1:{S3_PORT}", "AWS_ALLOW_HTTP": "true"}
os.environ.update(AWS)
s3 = boto3.client("s3", endpoint_url=AWS["AWS_ENDPOINT"])


@contextlib.contextmanager
def seaweed(ports=[free_port() for _ in range(7)]):
    """Runs an S3 server on the folder `weed`."""
    pathlib.Path("weed").mkdir(exist_ok=True)
    names = ["master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc"]
    command = ["weed", "server", "-dir=weed", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", f"-s3.port={S3_PORT}", "-s3.port.iceberg=0",
               "-volume.max=100", "-master.volumeSizeLimitMB=64", "-volume.preStopSeconds=0", *(f"-{name}={port}" for name, port in zip(names, ports))]
    with Process(*command) as server:
        server.wait_until("the S3 port", lambda: not socket.create_connection(("127.0.0.1", S3_PORT)).close())
        yield
        server.terminate()


def traffic(node, customers):
    for number in customers:
        who = {"customerId": f'c"{number}'}
        answer = node.call("POST", "/api/v1/recommend", who | {"channel": "web", "limit": 2, "context": {"page": number}})
        who |= {"recommendationId": answer["recommendationId"], "rank": 1}
        node.call("POST", "/api/v1/respond", who | {"outcome": "impression" if number % 3 else "click", "idempotencyKey": "seen"})
        if number % 10 == 0:
            node.call("POST", "/api/v1/respond", who | {"outcome": "conversion", "conversionValue": 0.1, "orderId": f"o{number}", "idempotencyKey": "paid"})


def export(node, *options):
    return [BINARY, "export", "log", "--url", node.url, *options]


def expected_ids(node, types):
    lines = subprocess.check_output(export(node, "--types", types), stderr=subprocess.DEVNULL).splitlines()
    return sorted(json.loads(line)["id"] for line in lines)


def check_s3(node):
    job = export(node, "--to", "s3://lake/proffer", "--format", "parquet", "--interval", "0")
    with seaweed():
        s3.create_bucket(Bucket="lake")
        for turn in range(8):
            # Two jobs compete, and are killed at different points of a batch.
            jobs = [subprocess.Popen(job + ["--follow"], stderr=subprocess.DEVNULL) for _ in range(2)]
            traffic(node, range(20 * turn, 20 * turn + 20))
            time.sleep(0.03 * turn)
            for process in jobs:
                process.kill()
                process.wait()
        wrong_key = subprocess.run(job, env=os.environ | {"AWS_SECRET_ACCESS_KEY": "wrong"}, capture_output=True, timeout=TIMEOUT_SECONDS)
        assert wrong_key.returncode == 1, wrong_key
    traffic(node, range(160, 200))
    node.call("POST", "/api/v1/profiles/c%221/merge", {"from": 'c"2'})
    node.call("DELETE", "/api/v1/profiles/nobody")
    with Process(*job) as waiting:
        waiting.wait_for_output("retrying")
        with seaweed():
            assert waiting.wait() == 0
            files = pyarrow.fs.S3FileSystem(endpoint_override=AWS["AWS_ENDPOINT"])
            frame = pandas.read_parquet("lake/proffer", filesystem=files)
            pathlib.Path("copy").mkdir()
            for key in (item["Key"] for item in s3.list_objects_v2(Bucket="lake", Prefix="proffer/day=")["Contents"]):
                path = pathlib.Path("copy", key)
                path.parent.mkdir(parents=True, exist_ok=True)
                s3.download_file("lake", key, path)

    assert sorted(frame[frame.type.isin(["proposition", "outcome", "merge"])].id) == expected_ids(node, "proposition,outcome,merge")
    assert frame.time.dt.tz is not None and frame.revenue.sum() == Decimal(2)
    report = node.call("GET", "/api/v1/reports?groupBy=day,offer")["items"]
    columns = ["day", "offerId", "proposed", "impressions", "clicks", "revenue", "spend"]
    rows = duckdb.sql("""
        SELECT day::TEXT, offerId, count_if(type = 'proposition'), count(*) FILTER (counted AND outcome = 'impression'),
               count(*) FILTER (counted AND outcome = 'click'), coalesce(sum(revenue), 0)::DOUBLE, sum(spend)::DOUBLE
        FROM 'copy/proffer/*/*.parquet' WHERE type IN ('proposition', 'outcome') GROUP BY ALL""").fetchall()
    assert sorted(rows) == sorted(tuple(row[name] for name in columns) for row in report), (rows, report)
    pages = duckdb.sql("""SELECT count(*) FROM 'copy/proffer/*/*.parquet' WHERE customerId = 'c"' || (attributes ->> '$."context.page"')""")
    assert pages.fetchall()[0][0] == sum(row["proposed"] for row in report)


def check_webhook(node):
    secret, received, answers = "whsec_" + base64.b64encode(os.urandom(32)).decode(), [], [500, 429, 302]

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            payload = Webhook(secret).verify(self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers))
            status = answers.pop() if answers else 204
            received.extend([payload["data"]["id"]] if status == 204 else [])
            self.send_response(status)
            self.end_headers()

        def log_message(self, *_):
            pass

    port, env = free_port(), os.environ | {"PROFFER_WEBHOOK_SECRET": secret}
    job = export(node, "--to", f"http://127.0.0.1:{port}/hook", "--types", "outcome", "--cursor-file", "hook.cursor")
    with Process(*job, env=env) as waiting:
        waiting.wait_for_output("retrying")
        threading.Thread(target=http.server.HTTPServer(("127.0.0.1", port), Receiver).serve_forever, daemon=True).start()
        assert waiting.wait() == 0
    traffic(node, range(200, 210))
    answers.append(410)
    assert [subprocess.run(job, env=env, capture_output=True).returncode for _ in range(2)] == [1, 0]
    assert sorted(received) == expected_ids(node, "outcome")


def check_formats(node):
    """Compares each value of a Parquet file that has several row groups with the NDJSON export."""
    offers = [{"name": f'{number} "\\ é', "status": "active", "priority": 1 + number % 7} for number in range(50)]
    node.call("POST", "/api/v1/import", {"offers": offers})
    for number in range(700):
        node.call("POST", "/api/v1/recommend", {"customerId": f"c{number // 2}", "channel": "web", "limit": 50, "context": {"page": number % 120}})
    subprocess.run(export(node, "--to", "formats", "--format", "parquet"), check=True)
    files = list(map(pyarrow.parquet.ParquetFile, pathlib.Path("formats").glob("day=*/*")))
    assert sum(file.num_row_groups for file in files) > 1
    rows = {row["id"]: row for file in files for row in file.read().to_pylist()}
    for record in map(json.loads, subprocess.check_output(export(node, "--types", "proposition,outcome,merge,erasure")).splitlines()):
        for name, value in rows[record["id"]].items():
            expected = record.get(name)
            if isinstance(value, datetime):
                expected = datetime.fromisoformat(expected)
            elif isinstance(value, Decimal):
                expected = Decimal(str(expected))
            elif isinstance(expected, (dict, list)):
                value = json.loads(value)
            assert value == expected, (name, value, record)


def check_guide():
    """Runs the guide with its DuckDB block, which `cargo test` leaves out. Then runs it with Parquet."""
    blocks = re.findall(r"^```(\w+)\n(.*?)^```", GUIDE.read_text(), re.S | re.M)
    script = "".join(text for language, text in blocks if language in ("sh", "shell"))
    with_parquet = re.sub(r"read_json\(.*\)", "'lake/*/*.parquet'", script).replace("--to lake", "--to lake --format parquet")
    for commands in (script, with_parquet):
        with serve(BINARY, "--ephemeral") as node:
            env = os.environ | {"PROFFER_URL": node.url, "PATH": f"{os.path.dirname(BINARY)}:{os.environ['PATH']}"}
            commands = commands.replace("http://127.0.0.1:7070", node.url)
            printed = subprocess.check_output(["bash", "-euo", "pipefail", "-c", commands], cwd=tempfile.mkdtemp(dir="."), env=env, text=True)
        assert printed.endswith(blocks[-1][1]), printed


with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
    with serve(BINARY, "--ephemeral", "--shards", "2") as node:
        tea = {"name": "Tea", "status": "active", "priority": 90, "budget": {"maxDailyBudget": 1000, "costPerAction": 0.07}}
        node.call("POST", "/api/v1/import", {"channels": [{"name": "web"}], "offers": [tea, {"name": "Coffee", "status": "active"}]})
        node.call("PUT", "/api/v1/settings", {"loggedAttributes": ["context.page"]})
        check_s3(node)
        print("S3: each record once, and DuckDB and pandas agree with the report")
        check_webhook(node)
        print("webhook: standardwebhooks has verified every outcome")
        check_formats(node)
        print("formats: Parquet has the values of NDJSON")
    check_guide()
    print("guide: DuckDB prints the click rates that the guide shows")
