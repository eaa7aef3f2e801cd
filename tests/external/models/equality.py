"""Compares Proffer's scores with those of the installed LightGBM and XGBoost. Run it with `ops/test-long models`."""
import argparse, os, pathlib, re, subprocess, sys, tempfile, traceback, warnings
from dataclasses import dataclass, field
from functools import partial
from typing import Callable

os.environ["OMP_NUM_THREADS"] = "1"

import lightgbm, numpy, pandas, xgboost

from nodes import Refused, serve
from trainers import (AGE, DEVICE, DEVICES, MARGIN, PRIORITY, TIER, TIERS, XGBOOST_VERSION, Model, codes, hard_rows, lightgbm_classifier,
                      logistic_loss, squared_error, table, train_lightgbm, train_xgboost, xgboost_classifier)

CHECK_ROWS = 500
TOLERANCE = {"lightgbm": 1e-12, "xgboost": 1e-5}
PROBABILITIES = "binary|cross_entropy$|reg:logistic"
MANY = [f"shop {number * 37 % 100}" for number in range(100)]
ACCENTED = ["Zürich", "basic", "東京", 'a "b",\\c', "gold 🥇"]
SPACED = {AGE: "age in years", PRIORITY: "priorité.high", MARGIN: "net\tmargin"}
# Categories that are numbers must not be read as codes.
SHOPS = [700, 3, 12, 0, -5]


@dataclass
class Case:
    name: str
    train: Callable[[], Model]
    options: list[str] = field(default_factory=list)
    # A pattern in the text form of the file. It proves that the training has produced what the case is about.
    has: str = ""
    # A pattern in the output of an import that succeeds, or of one that must fail.
    says: str = ""
    refusal: str = ""
    # The XGBoost versions that the case applies to.
    since: tuple = (0, 0)
    before: tuple = (99, 0)
    # Further values of each numeric feature. The libraries differ on category codes that are fractions or negative.
    extremes: tuple = (1e30, -1e30, -0.5, -1.0, 2.5, 1000.0)


def mapped(names, expressions=(AGE, PRIORITY, MARGIN)):
    return [f"--feature={name}={expression}" for name, expression in zip(names, expressions)]


def listed(tiers=TIERS):
    return [f"--categories={TIER}={','.join(map(str, tiers))}", f"--categories={DEVICE}={','.join(DEVICES)}"]


def lightgbm_cases():
    train = lambda *arguments, **params: partial(train_lightgbm, *arguments, **params)
    regressions = ["regression", "regression_l1", "huber", "fair", "quantile", "mape"]
    for label, objectives in {"binary": ["binary", "cross_entropy", "cross_entropy_lambda"], "positive": ["poisson", "gamma", "tweedie"],
                              "number": regressions, "grade": ["lambdarank", "rank_xendcg"]}.items():
        yield from (Case(objective, train(objective, label), has=f"objective={objective}") for objective in objectives)
    # LightGBM ignores reg_sqrt for huber.
    for name in regressions:
        yield Case(f"{name}, sqrt", train(name, "number", reg_sqrt=True), has="" if name == "huber" else " sqrt\n")
    bagging = {"boosting": "rf", "bagging_freq": 1, "bagging_fraction": 0.6}
    coded, ordered, constant = codes(table()), table(ordered=True), table(["only"], gaps=0)
    mixed = ordered.assign(**{PRIORITY: ordered[PRIORITY] + 3})
    both, unnamed = f"--category-columns={TIER},{DEVICE}", mapped(["Column_0", "Column_1", "Column_2"])
    yield from [
        Case("sigmoid", train(sigmoid=0.7), has="sigmoid:0.7"),
        Case("random forest", train(**bagging), has="average_output"),
        Case("random forest, poisson", train("poisson", "positive", **bagging), has="average_output"),
        Case("dart", train(boosting="dart", drop_rate=0.5, skip_drop=0)),
        Case("linear trees", train("regression", "number", linear_tree=True), has="is_linear=1", extremes=()),
        Case("linear trees, huge sums", train(linear_tree=True), has="is_linear=1", extremes=(1e6, -1e6, 1e30)),
        Case("linear tree of one leaf", train(linear_tree=True, min_gain_to_split=1e9), has="num_leaves=1\n"),
        Case("zero as missing", train(zero_as_missing=True), has=r"decision_type=.*\b[46]\b"),
        Case("no gaps in training", train(frame=table(gaps=0)), has=r"decision_type=.*\b2\b"),
        Case("use_missing off", train(use_missing=False)),
        Case("one leaf", train(min_gain_to_split=1e9), has="num_leaves=1\n"),
        Case("infinite values", train(), has=r"\nthreshold=.*inf", extremes=(numpy.inf, -numpy.inf, 1e300, 1.7e308)),
        Case("tiny values", train(frame=table(scale=1e-36)), has=r"\nthreshold=.*e-35"),
        Case("255 leaves", train(num_leaves=255, min_data_in_leaf=2, rounds=4), has="num_leaves=255\n"),
        Case("100 categories", train(frame=table(MANY)), has=r"cat_boundaries=0 [2-4]\b"),
        Case("whole numbers as categories", train(frame=table(SHOPS)), has=r"\[700, 3"),
        Case("digits as categories", train(frame=table(["700", "3", "03", "3.0", "0"]))),
        Case("fractions as categories", train(frame=table([19.99, 0.1, 3.0, 1e-7, 1e22]))),
        Case("booleans as categories", train(frame=table([True, False])), has=r"\[true, false\]"),
        Case("categories outside ASCII", train(frame=table(ACCENTED))),
        Case("constant category", train(frame=constant), has=r"feature_infos=\S+ none"),
        Case("ordered category", train(frame=ordered), [both]),
        Case("ordered category, no gaps", train(frame=table(ordered=True, gaps=0)), [both]),
        Case("ordered category, not told", train(frame=ordered), refusal="--category-columns"),
        Case("category left out", train(categorical=[DEVICE]), [both]),
        Case("category left out, not told", train(categorical=[DEVICE]), refusal="--category-columns"),
        Case("ordered category and codes", train(frame=mixed, categorical=[PRIORITY, DEVICE]), [both, f"--category-codes={PRIORITY}"]),
        Case("codes", train(frame=coded, categorical=[TIER, DEVICE]), [f"--category-codes={TIER},{DEVICE}"], has="cat_threshold="),
        Case("codes, not told", train(frame=coded, categorical=[TIER, DEVICE]), refusal="no names for the categories"),
        Case("codes with names", lambda: with_names(train_lightgbm(frame=coded, categorical=[TIER, DEVICE])), listed()),
        Case("no feature names", train(frame=table(None), is_array=True), unnamed, has="pandas_categorical:null"),
        Case("no feature names, not told", train(frame=table(None), is_array=True), refusal="has no feature names"),
        Case("spaces in names", train(frame=table(None).rename(columns=SPACED)), mapped(SPACED.values()), has="age_in_years"),
        Case("= in a name", train(frame=table(None).rename(columns={AGE: "age=old"})), refusal="age=old.*needs an expression"),
        Case("two names become one", train(frame=table(None).rename(columns={AGE: "a b"})), mapped(["a b", "a_b"]), refusal="spaces"),
        Case("early stopping", partial(lightgbm_classifier, stops_early=True)),
        Case("is_unbalance", train(is_unbalance=True), says="Warning: .*is_unbalance"),
        Case("scale_pos_weight", train(scale_pos_weight=4), says="Warning: .*scale_pos_weight"),
        Case("class_weight", partial(lightgbm_classifier, class_weight={0: 1, 1: 20}), says="Mean score: "),
        Case("chance of the first label", partial(lightgbm_classifier, ("ignore", "click"), "click"), refusal="differs.*predict_proba"),
        Case("init_score", train("regression", "number", offset=0.5), refusal="differs.*init_score"),
        Case("custom objective", train(squared_error, "number"), refusal="custom objective"),
        Case("multiclass", train("multiclass", "grade", num_class=3), refusal="3 classes"),
        Case("one against all", train("multiclassova", "grade", num_class=3), refusal="3 classes"),
        Case("300 leaves", train(num_leaves=300, min_data_in_leaf=1, rounds=1), refusal="more than 256 leaves"),
    ]


def xgboost_cases():
    # XGBoost saves the names of categories since version 3.1.
    has_names = XGBOOST_VERSION >= (3, 1)
    train = lambda *arguments, **params: partial(train_xgboost, *arguments, **params)
    case = lambda name, train, options=[], tiers=TIERS, **more: Case(name, train, options + ([] if has_names else listed(tiers)), **more)
    for label, objectives in {"binary": ["binary:logistic", "reg:logistic", "binary:logitraw"],
                              "positive": ["count:poisson", "reg:gamma", "reg:tweedie", "reg:squaredlogerror"],
                              "number": ["reg:squarederror", "reg:absoluteerror", "reg:pseudohubererror"],
                              "grade": ["rank:ndcg", "rank:pairwise"]}.items():
        yield from (case(objective, train(objective, label), has=objective) for objective in objectives)
    for kind, shops in {"int64": [*SHOPS, 2**40], "int32": SHOPS, "int16": SHOPS, "int8": [70, 3, -5], "uint8": [200, 3, 12],
                        "uint16": [40_000, 3, 12], "uint32": [3_000_000_000, 3, 12], "uint64": [2**40, 3, 12]}.items():
        frame = table(shops)
        frame[TIER] = frame[TIER].cat.rename_categories(pandas.Index(shops, dtype=kind))
        # Up to version 3.3, training fails for the wider unsigned types.
        since = (3, 4) if kind in ("uint16", "uint32", "uint64") else (0, 0) if kind == "int64" else (3, 1)
        yield case(f"categories of {kind}", train(frame=frame), tiers=shops, since=since)
    numbers, unnamed, dropout = table(None), mapped(["f0", "f1", "f2"]), {"booster": "dart", "rate_drop": 0.4, "one_drop": 1}
    coded = train(frame=codes(table()), data={"feature_types": ["q", "c", "q", "q", "c"]})
    zero_missing, sparse = train(data={"missing": 0}, frame=table(gaps=0)), train(frame=numbers, form="sparse")
    yield from [
        case("rank:map", train("rank:map")),
        case("reg:quantileerror", train("reg:quantileerror", "number", quantile_alpha=0.3)),
        case("reg:expectileerror", train("reg:expectileerror", "number", expectile_alpha=0.3), since=(3, 3)),
        case("dart", train(**dropout), has="weight_drop"),
        case("forest", train(num_parallel_tree=3, subsample=0.6, rounds=4), has='"num_parallel_tree":"3"'),
        case("no gaps in training", train(frame=table(gaps=0))),
        case("one leaf", train(gamma=1e9), has=r'"left_children":\[-1\]'),
        case("tiny values", train(frame=table(scale=1e-36)), has="E-3[567]"),
        case("255 leaves", train(max_depth=0, max_leaves=255, grow_policy="lossguide", min_child_weight=0, rounds=3),
             has='"num_nodes":"509"'),
        case("approx", train(tree_method="approx")),
        case("one category in each split", train(max_cat_to_onehot=100), has=r'"categories_sizes":\[1'),
        case("100 categories", train(frame=table(MANY)), tiers=MANY),
        case("digits as categories", train(frame=table(["700", "3", "03", "3.0", "0"])), tiers=["700", "3", "03", "3.0", "0"]),
        case("ordered category", train(frame=table(ordered=True))),
        case("constant category", train(frame=table(["only"], gaps=0)), tiers=["only"]),
        case("base_score 0", train("reg:squarederror", "number", base_score=0), has=r'"base_score":"\[?0E0'),
        case("base_score 0, logistic", train(base_score=0, min_child_weight=0, max_delta_step=5), since=(3, 2)),
        case("base_score near 0", train(base_score=1e-8, min_child_weight=0, max_delta_step=5)),
        case("base_score near 1", train(base_score=0.9999999, min_child_weight=0, max_delta_step=5)),
        case("base_score, logitraw", train("binary:logitraw", base_score=0.2)),
        case("no positive label", train(label="zero"), since=(3, 2)),
        case("no count above 0", train("count:poisson", "zero")),
        case("early stopping", xgboost_classifier, says="stopped early"),
        case("early stopping, forest", partial(xgboost_classifier, num_parallel_tree=2, subsample=0.7), says="stopped early"),
        case("early stopping, dart", partial(xgboost_classifier, **dropout | {"rate_drop": 0.01, "one_drop": 0}), says="stopped early"),
        case("all trees", partial(xgboost_classifier, has_all_trees=True), ["--all-trees"], has="best_iteration"),
        case("all trees, not told", partial(xgboost_classifier, has_all_trees=True), refusal="differs.*--all-trees"),
        case("missing=0", zero_missing, ["--missing=0"]),
        case("missing=0, not told", zero_missing, refusal="differs.*--missing"),
        case("missing=19.99", train(data={"missing": 19.99}), ["--missing=19.99"], extremes=(19.99, 19.9900001)),
        case("scale_pos_weight", train(scale_pos_weight=4), says="Warning: .*scale_pos_weight"),
        case("base_margin", train(offset=0.5), refusal="differs.*base_margin"),
        case("custom objective", train(logistic_loss), refusal="differs.*custom objective"),
        case("multiclass", train("multi:softprob", "grade", num_class=3), refusal="3 classes"),
        case("two targets", train("reg:squarederror", "two"), refusal="2 targets"),
        case("two quantiles", train("reg:quantileerror", "number", quantile_alpha=[0.2, 0.8]), refusal="2 targets"),
        case("hinge", train("binary:hinge"), refusal='objective "binary:hinge"'),
        case("survival", train("survival:cox", "positive"), refusal='objective "survival:cox"'),
        case("log1p", train("reg:squaredlog1perror", "positive"), refusal='objective "reg:squaredlog1perror"', since=(3, 5)),
        Case("vector leaves", train("reg:squarederror", "two", numbers, multi_strategy="multi_output_tree"), refusal="2 targets"),
        Case("gblinear", train(frame=numbers, booster="gblinear"), refusal='booster "gblinear"'),
        Case("pruned trees", train(frame=numbers, tree_method="exact", gamma=4, max_depth=6), has="2147483647"),
        Case("sparse matrix", sparse, ["--missing=0", *unnamed]),
        Case("sparse matrix, not told", sparse, unnamed, refusal="differs.*sparse"),
        Case("no feature names", train(frame=numbers, form="array"), unnamed),
        Case("no feature names, not told", train(frame=numbers, form="array"), refusal="has no feature names"),
        Case("spaces in names", train(frame=numbers.rename(columns=SPACED)), mapped(SPACED.values())),
        Case("codes", coded, [f"--category-codes={TIER},{DEVICE}"], has=r'"categories":\[\d'),
        Case("codes, not told", coded, refusal="no names for the categories"),
        Case("codes with names", lambda: with_names(coded()), listed()),
        Case("no category names in the file", train(), refusal="no names for the categories", before=(3, 1)),
        Case("categories outside ASCII", train(frame=table(ACCENTED)), since=(3, 4)),
        Case("categories outside ASCII, cut", train(frame=table(ACCENTED)), refusal="outside ASCII", since=(3, 1), before=(3, 4)),
        Case("categories outside ASCII, told", train(frame=table(ACCENTED[:3])), listed(ACCENTED[:3])),
    ]


def with_names(model):
    """Lets a model that was trained on category codes take names."""
    to_code = lambda names: {name: float(code) for code, name in enumerate(names)}
    coded = lambda rows: rows.assign(**{TIER: rows[TIER].map(to_code(TIERS)), DEVICE: rows[DEVICE].map(to_code(DEVICES))})
    return Model(table(), model.save, lambda rows: model.predict(coded(rows)), model.thresholds)


def as_json(value):
    # JSON has no infinite number, so it is sent as text.
    return None if pandas.isna(value) else str(value) if value in (numpy.inf, -numpy.inf) else value


def check_use_as_propensity(node, model):
    stored = node.call("GET", f"/api/v1/model-files/{model['config']['file']}")
    is_probability = bool(re.match(PROBABILITIES, stored["objective"])) and stored["objective"] != "binary:logitraw"
    assert stored["isProbability"] == is_probability, stored
    nodes = [{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}},
             {"id": "score", "type": "score", "phase": 2, "position": 1, "config": {"method": "propensity", "modelKey": model["key"]}}]
    flow = node.call("POST", "/api/v1/decision-flows", {"key": model["key"], "name": "P", "draftConfig": {"version": 2, "nodes": nodes}})
    path = f"/api/v1/decision-flows/{flow['id']}"
    try:
        node.call("POST", f"{path}/publish")
        assert is_probability, "a score that is no probability was published as a propensity"
    except Refused as refusal:
        assert not is_probability and "probability" in refusal.text, refusal
    finally:
        node.call("DELETE", path)


def run(binary, node, library, case, count):
    """Imports one model in each of its formats, and returns the largest difference."""
    model = case.train()
    rows = hard_rows(model, CHECK_ROWS if case.refusal else count, case.extremes)
    expected = model.predict(rows).astype(float)
    expected = expected[:, 0] if expected.ndim > 1 else expected
    rows.assign(score=expected)[:CHECK_ROWS].to_csv("check.csv", index=False)
    files, scored, largest = ["model.txt"] if library == "lightgbm" else ["model.json", "model.ubj"], set(), 0.0
    for file in files:
        model.save(file)
        assert file.endswith("ubj") or re.search(case.has, pathlib.Path(file).read_text(errors="replace")), f"{file} lacks {case.has!r}"
        command = [binary, "model", "import", file, "--name", f"{library} {case.name} {file}", "--check", "check.csv", *case.options]
        result = subprocess.run(command, capture_output=True, text=True)
        if case.refusal:
            assert result.returncode and re.search(case.refusal, result.stderr, re.S), f"{file}: {result.stdout}{result.stderr}"
            continue
        assert result.returncode == 0, f"{file}: {result.stderr}"
        path = "/api/v1/algorithm-models/" + re.search(r'by the key "(.*)"', result.stdout)[1]
        try:
            assert re.search(case.says, result.stdout), f"{file}: {result.stdout}"
            imported = node.call("GET", path)
            # The hash is that of the model that was read, so equal hashes give equal scores.
            if imported["config"]["file"] not in scored:
                scored.add(imported["config"]["file"])
                check_use_as_propensity(node, imported)
                sent = [{name: as_json(value) for name, value in row.items()} for row in rows.to_dict("records")]
                scores = numpy.array(node.call("POST", path + "/score", {"rows": sent})["scores"], dtype=float)
                worst = numpy.argmax(abs(scores - expected))
                difference = abs(scores[worst] - expected[worst])
                assert difference <= TOLERANCE[library], f"{file}: {scores[worst]} instead of {expected[worst]} for {sent[worst]}"
                largest = max(largest, difference)
        finally:
            node.call("DELETE", path)
    return largest


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--library", choices=TOLERANCE, help="run only the cases of this library")
    parser.add_argument("--case", default="", metavar="PATTERN", help="run only the cases whose name matches")
    parser.add_argument("--rows", type=int, default=10_000, help="the number of rows that each model scores")
    arguments, failures = parser.parse_args(), 0
    warnings.simplefilter("ignore")
    with tempfile.TemporaryDirectory() as folder, serve(arguments.binary, "--ephemeral") as node:
        os.chdir(folder)
        os.environ.update(PROFFER_URL=node.url, PROFFER_KEY="proffer-dev-key")
        for module, cases in [(lightgbm, lightgbm_cases), (xgboost, xgboost_cases)]:
            library, equal, refused, largest = module.__name__, 0, 0, 0.0
            if arguments.library not in (None, library):
                continue
            for case in cases():
                if case.since <= XGBOOST_VERSION < case.before and re.search(arguments.case, case.name):
                    try:
                        largest = max(largest, run(arguments.binary, node, library, case, arguments.rows))
                        equal, refused = equal + (not case.refusal), refused + bool(case.refusal)
                    except Exception as error:
                        failures += 1
                        reason = error if isinstance(error, AssertionError) and error.args else traceback.format_exc()
                        print(f"FAILED {library}, {case.name}: {reason}", flush=True)
            print(f"{library} {module.__version__}: {equal} models equal on {arguments.rows} rows each (largest difference {largest:.1e}), "
                  f"{refused} refused as expected", flush=True)
    sys.exit(f"{failures} cases failed" if failures else 0)


if __name__ == "__main__":
    main()
