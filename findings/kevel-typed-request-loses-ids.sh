#!/usr/bin/env bash
# Kevel's Python SDK forgets the client's network and site if the request is built from its own classes.
#
# Expected: Client(23, site_id=7) fills in these ids wherever a placement names none, whether the request is a dict or a DecisionRequest.
# Happens:  adzerk-decision-sdk 1.0.0b21 does that for a dict. For a DecisionRequest it sends null as networkId, siteId and divName.
#           It fills in only members that are missing, and its own conversion has already set every member to None.
# Source:   our own run against a server that records the request. Kevel's servers were not asked. The output is in seen.txt, below.
#           The code is on GitHub: adzerk/adzerk-decision-sdk-python.
# Matters:  adding types to working code changes the request. The server no longer learns which site asks, so it cannot apply that site's targeting.
#
# Needs Python 3.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
dict             {"networkId": 23, "siteId": 7, "divName": "div0", "adTypes": [5]}
DecisionRequest  {"networkId": null, "siteId": null, "divName": null, "adTypes": [5]}
SEEN

echo "Running adzerk-decision-sdk 1.0.0b21"
python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check adzerk-decision-sdk==1.0.0b21 urllib3==2.8.1

cat > run.py <<'PY'
import json, logging, threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from adzerk_decision_sdk import Client, DecisionRequest, Placement

logging.disable()
placements = []

class Recorder(BaseHTTPRequestHandler):
    def do_POST(self):
        placements.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["placements"])
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(b'{"decisions": {}}')

    def log_message(self, *_):
        pass

server = HTTPServer(("127.0.0.1", 0), Recorder)
threading.Thread(target=server.serve_forever, daemon=True).start()
client = Client(23, site_id=7, host=f"http://127.0.0.1:{server.server_port}")

requests = {"dict": {"placements": [{"adTypes": [5]}]}, "DecisionRequest": DecisionRequest(placements=[Placement(ad_types=[5])])}
for form, request in requests.items():
    client.decisions.get(request)
    print(form.ljust(16), json.dumps({name: placements[-1][name] for name in ["networkId", "siteId", "divName", "adTypes"]}))
PY

python/bin/python run.py | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
