"""Compares a whole decision over 1,000 offers with the trainers' own prediction of the same 1,000 rows, in processor time.

    python tests/bench/tree-models.py BINARY      BINARY is a `dist` build. `ops/test-long models` installs the packages.

The model has 500 trees of 63 leaves, and 30 features, 20 of them the customer's.
Proffer has two figures: the elapsed time of the decision on its thread, and the processor time of the whole process, with HTTP.
"""
import json, os, pathlib, re, statistics, subprocess, sys, tempfile, time

os.environ["OMP_NUM_THREADS"] = "1"
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "harness"))
import lightgbm, numpy, xgboost
from nodes import serve

OFFERS, CUSTOMERS, ROUNDS = 1000, 50, 5
NAMES = [f"customer.c{number}" for number in range(20)] + [f"offer.o{number}" for number in range(10)]
random = numpy.random.default_rng(1)
customers, offers = random.normal(size=(CUSTOMERS, 20)), random.normal(size=(OFFERS, 10))
requests = [numpy.hstack([numpy.tile(customer, (OFFERS, 1)), offers]) for customer in customers]


def train():
    """Returns each library's model file and its function from rows to scores. Each feature of the offer interacts with one of the customer."""
    rows = random.normal(size=(40_000, 30))
    odds = rows @ random.normal(size=30) * 0.3 + (rows[:, :10] * rows[:, 20:]).sum(axis=1) * 0.4
    labels = random.random(len(rows)) < 1 / (1 + numpy.exp(1 - odds))
    light = lightgbm.train({"objective": "binary", "num_leaves": 63, "verbose": -1}, lightgbm.Dataset(rows, labels, feature_name=NAMES), 500)
    settings = {"objective": "binary:logistic", "max_leaves": 63, "max_depth": 0, "grow_policy": "lossguide", "eta": 0.1, "nthread": 1}
    boost = xgboost.train(settings, xgboost.DMatrix(rows, labels, feature_names=NAMES), 500)
    return {"lightgbm": (light.model_to_string().encode(), lambda rows: light.predict(rows, num_threads=1)),
            "xgboost": (boost.save_raw(), lambda rows: boost.inplace_predict(rows, validate_features=False))}


with serve(pathlib.Path(sys.argv[1]).resolve(), "--ephemeral") as node, tempfile.NamedTemporaryFile() as file:
    models = train()
    call = node.connect().fetch

    def decide(customer, flow):
        return call("POST", "/api/v1/recommend", {"customerId": f"c{customer}", "channel": "web", "decisionFlowKey": flow})

    def node_seconds():
        metrics, names = call("GET", "/metrics"), ['proffer_decision_stage_seconds_sum{stage="decide"}', "process_cpu_seconds_total"]
        return numpy.array([float(re.search(rf"^{re.escape(name)} (\S+)", metrics, re.M)[1]) for name in names])

    fields = lambda prefix, values: {f"{prefix}{number}": value for number, value in enumerate(values)}
    call("POST", "/api/v1/import", {
        "channels": [{"name": "web"}],
        "categories": [{"name": "All", "customFields": [{"name": f"o{number}", "type": "number"} for number in range(10)]}],
        "offers": [{"name": str(number), "status": "active", "category": "All", "customFields": fields("o", values)}
                   for number, values in enumerate(offers)]})
    for number, values in enumerate(customers):
        call("PUT", f"/api/v1/profiles/c{number}", {"attributes": fields("c", values)})
    for library, (saved, predict) in models.items():
        pathlib.Path(file.name).write_bytes(saved)
        imported = subprocess.check_output([sys.argv[1], "model", "import", file.name, "--name", library, "--url", node.url], text=True)
        nodes = [{"id": "offers", "type": "inventory", "phase": 1, "position": 0, "config": {}},
                 {"id": "score", "type": "score", "phase": 2, "position": 1, "config": {"method": "propensity", "modelKey": library}}]
        call("POST", "/api/v1/import?publish", {"decision-flows": [{"key": library, "name": library, "draftConfig": {"version": 2, "nodes": nodes}}]})
        for customer, rows in enumerate(requests):
            best, scores = json.loads(decide(customer, library))["decisions"][0], predict(rows)
            assert abs(scores[int(best["offerName"])] - scores.max()) < 1e-5 > abs(best["score"] - scores.max()), best
        ours, theirs = [], []
        for _ in range(ROUNDS):
            begun = node_seconds()
            for number in range(20 * CUSTOMERS):
                decide(number % CUSTOMERS, library)
            ours.append((node_seconds() - begun) * 1e3 / (20 * CUSTOMERS))
            begun = time.process_time()
            for rows in requests:
                predict(rows)
            theirs.append((time.process_time() - begun) * 1e3 / CUSTOMERS)
        print(f"{imported.splitlines()[0]}\n  the library: {statistics.median(theirs):.2f} ms")
        for name, times in zip(["the decision", "the whole process"], zip(*ours)):
            ratios = sorted(library_ms / own_ms for own_ms, library_ms in zip(times, theirs))
            print(f"  {name}: {statistics.median(times):.2f} ms, {statistics.median(ratios):.1f} times faster ({ratios[0]:.1f} to {ratios[-1]:.1f})")
