#!/usr/bin/env bash
# Kevel's JavaScript SDK drops a revenue of 0, and its Python SDK sends it.
#
# Expected: firing a pixel with a revenue override of 0 tells the server that this event earned nothing, in either language.
# Happens:  @adzerk/decision-sdk 1.0.0-beta.27 sends the same request for 0 as for no override. adzerk-decision-sdk 1.0.0b21 sends override=0.
#           The same holds for the gross merchandise value. Neither SDK warns.
# Source:   our own run against a server that records the query. Kevel's servers were not asked. The output is in seen.txt, below.
#           The code is on GitHub: adzerk/adzerk-decision-sdk-js, adzerk/adzerk-decision-sdk-python.
# Matters:  a server cannot tell a free order from one without a value. If it then books a default price, revenue and budgets depend on the language.
#
# Needs Node.js, npm and Python 3.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
revenue 9.5     JavaScript  /e.gif?e=1&override=9.5&gmv=9.5
revenue 9.5     Python      /e.gif?e=1&override=9.5&gmv=9.5
revenue 0       JavaScript  /e.gif?e=1
revenue 0       Python      /e.gif?e=1&override=0&gmv=0
revenue unset   JavaScript  /e.gif?e=1
revenue unset   Python      /e.gif?e=1
SEEN

echo "Running @adzerk/decision-sdk 1.0.0-beta.27 and adzerk-decision-sdk 1.0.0b21"
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error @adzerk/decision-sdk@1.0.0-beta.27 > /dev/null
python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check adzerk-decision-sdk==1.0.0b21 urllib3==2.8.1

cat > fire.py <<'PY'
import json, sys
from adzerk_decision_sdk import Client

value = json.loads(sys.argv[2])
Client(1).pixels.fire(sys.argv[1], revenue_override=value, gross_merchandise_value=value)
PY

cat > run.cjs <<'JS'
const { execFile } = require("node:child_process");
const { createServer } = require("node:http");
const { promisify } = require("node:util");
const { Client } = require("@adzerk/decision-sdk");

const sdks = {
  JavaScript: (url, value) => new Client({ networkId: 1 }).pixels.fire({ url, revenueOverride: value, grossMerchandiseValue: value }),
  Python: (url, value) => promisify(execFile)("python/bin/python", ["fire.py", url, JSON.stringify(value ?? null)]),
};

let asked;
const server = createServer((request, response) => {
  asked = request.url;
  response.writeHead(200, { Connection: "close" }).end();
});
server.listen(0, "127.0.0.1", async () => {
  for (const value of [9.5, 0, undefined]) {
    for (const [language, fire] of Object.entries(sdks)) {
      await fire(`http://127.0.0.1:${server.address().port}/e.gif?e=1`, value);
      console.log(`revenue ${value ?? "unset"}`.padEnd(16) + language.padEnd(12) + asked);
    }
  }
  server.close();
});
JS

node run.cjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
