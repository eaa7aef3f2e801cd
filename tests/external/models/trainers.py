"""Trains small LightGBM and XGBoost models on made-up data, and makes rows that are hard to score."""
import json, pathlib, re
from dataclasses import dataclass
from typing import Callable

import lightgbm, numpy, pandas, scipy.sparse, xgboost

XGBOOST_VERSION = tuple(int(number) for number in xgboost.__version__.split(".")[:2])
AGE, TIER, PRIORITY, MARGIN, DEVICE = "customer.age", "customer.tier", "offer.priority", "offer.margin", "context.device"
TIERS, DEVICES = ["silver", "gold", "basic", "platinum", "bronze"], ["tablet", "phone", "tv", "desktop"]
ROWS = 2000
# LightGBM reads a number up to this size as 0.
TINY = 1.0000000180025095e-35


@dataclass
class Model:
    training: pandas.DataFrame
    save: Callable[[pathlib.Path], object]
    predict: Callable[[pandas.DataFrame], numpy.ndarray]
    thresholds: Callable[[int], list[float]]


def table(tiers=TIERS, gaps=0.1, ordered=False, scale=1.0):
    """Returns training rows. With `tiers=None` they have only numbers. `gaps` is the share of missing values."""
    random = numpy.random.default_rng(1)
    columns = {AGE: random.integers(18, 80, ROWS).astype(float)}
    if tiers:
        columns[TIER] = pandas.Categorical.from_codes(random.integers(len(tiers), size=ROWS), tiers, ordered=ordered)
    columns[PRIORITY] = random.integers(-3, 6, ROWS).astype(float)
    columns[MARGIN] = random.choice([*random.normal(5, 15, 300).round(2), *[0, 19.99] * 30], ROWS) * scale
    if tiers:
        columns[DEVICE] = pandas.Categorical.from_codes(random.integers(len(DEVICES), size=ROWS), DEVICES)
    return pandas.DataFrame(columns).mask(random.random((ROWS, len(columns))) < gaps)


def codes(frame):
    """Replaces the categories by their codes."""
    return frame.apply(lambda column: column.cat.codes.where(column.notna()).astype(float) if column.dtype == "category" else column)


def labels(frame, kind):
    """Returns labels that depend on every column, and on its gaps."""
    random, signal = numpy.random.default_rng(2), numpy.full(len(frame), -1.0)
    for name, column in codes(frame).items():
        if frame[name].dtype == "category" or name == TIER:
            effect = numpy.cos(column * 2.4)
        else:
            effect = (column.rank(pct=True) - 0.5) * 2 + (column == 0)
        signal += effect.fillna(random.choice([-1.5, 1.5])).to_numpy()
    chance = 1 / (1 + numpy.exp(-signal))
    return {
        "binary": random.random(len(frame)) < chance,
        "number": signal / 2 + random.normal(0, 0.3, len(frame)),
        "positive": chance + random.random(len(frame)) + 0.01,
        "grade": random.binomial(2, chance),
        "zero": signal * 0,
        "two": numpy.stack([signal, chance], axis=1),
    }[kind].astype(float)


def squared_error(scores, data):
    return scores - data.get_label(), numpy.ones(len(scores))


def from_booster(frame, booster, predict):
    """Describes a LightGBM model."""
    def thresholds(feature):
        trees = re.findall(r"^split_feature=(.*)\n.*\nthreshold=(.*)", booster.model_to_string(), re.M)
        return [float(value) for read, values in trees for index, value in zip(read.split(), values.split()) if int(index) == feature]

    # LightGBM itself matches these categories, which have another order and unseen names, with those of the training.
    named = lambda rows: rows.astype({name: pandas.CategoricalDtype(rows[name].dropna().unique(), frame[name].cat.ordered)
                                      for name in frame.select_dtypes("category")})
    return Model(frame, booster.save_model, lambda rows: predict(named(rows)), thresholds)


def train_lightgbm(objective="binary", label="binary", frame=None, rounds=12, is_array=False, categorical="auto", offset=None, **params):
    frame = table() if frame is None else frame
    form = lambda rows: rows.to_numpy() if is_array else rows
    data = lightgbm.Dataset(form(frame), labels(frame, label), categorical_feature=categorical,
                            group=[20] * (ROWS // 20) if "rank" in str(objective) else None, init_score=offset and [offset] * ROWS)
    defaults = {"objective": objective, "num_leaves": 15, "learning_rate": 0.3, "min_data_per_group": 5, "num_threads": 1, "verbose": -1}
    booster = lightgbm.train(defaults | params, data, rounds)
    if offset:
        return from_booster(frame, booster, lambda rows: booster.predict(rows, num_threads=1) + offset)
    return from_booster(frame, booster, lambda rows: booster.predict(form(rows), num_threads=1))


def lightgbm_classifier(classes=(0, 1), wanted=1, stops_early=False, **params):
    """Trains through the scikit-learn interface. The score is the chance of the class `wanted`."""
    frame = table()
    label = numpy.array(classes)[labels(frame, "binary").astype(int)]
    model = lightgbm.LGBMClassifier(n_estimators=30, learning_rate=0.5, n_jobs=1, verbose=-1, **params)
    stopping = {"eval_set": [(frame[1500:], label[1500:])], "callbacks": [lightgbm.early_stopping(5, verbose=False)]}
    model.fit(frame[:1500], label[:1500], **stopping if stops_early else {})
    assert not stops_early or model.best_iteration_ < 25
    return from_booster(frame, model.booster_, lambda rows: model.predict_proba(rows)[:, list(model.classes_).index(wanted)])


def from_xgboost(frame, booster, predict):
    """Describes an XGBoost model."""
    def thresholds(feature):
        trees = json.loads(booster.save_raw("json"))["learner"]["gradient_booster"]
        trees = trees.get("gbtree", trees)["model"].get("trees", [])
        nodes = (node for tree in trees for node in zip(tree["left_children"], tree["split_indices"], tree["split_conditions"]))
        return [value for left, index, value in nodes if left != -1 and index == feature]

    # XGBoost raises an error for an unseen name, which Proffer reads as missing.
    known = lambda rows: rows.assign(**{name: rows[name].where(rows[name].isin(list(column.cat.categories))).astype(column.dtype)
                                        for name, column in frame.select_dtypes("category").items()})
    return Model(frame, booster.save_model, lambda rows: predict(known(rows)), thresholds)


def train_xgboost(objective="binary:logistic", label="binary", frame=None, rounds=12, form="frame", offset=None, data={}, **params):
    frame = table() if frame is None else frame

    def matrix(rows, **more):
        values = {"frame": lambda: rows, "array": rows.to_numpy, "sparse": lambda: scipy.sparse.csr_matrix(rows.fillna(0))}[form]()
        return xgboost.DMatrix(values, enable_categorical=True, nthread=1, base_margin=offset and [offset] * len(rows), **data, **more)

    training = matrix(frame, label=labels(frame, label), group=[20] * (ROWS // 20) if "rank" in str(objective) else None)
    params = {"max_depth": 4, "nthread": 1, "verbosity": 0} | params
    if callable(objective):
        booster = xgboost.train(params, training, rounds, obj=objective)
        return from_xgboost(frame, booster, lambda rows: 1 / (1 + numpy.exp(-booster.predict(matrix(rows)))))
    booster = xgboost.train(params | {"objective": objective}, training, rounds)
    return from_xgboost(frame, booster, lambda rows: booster.predict(matrix(rows)))


def logistic_loss(scores, data):
    chance = 1 / (1 + numpy.exp(-scores))
    return chance - data.get_label(), chance * (1 - chance)


def xgboost_classifier(has_all_trees=False, **params):
    """Stops early. The score is that of `predict_proba`, or with `has_all_trees` that of `Booster.predict`."""
    frame = table()
    label = labels(frame, "binary").astype(int)
    model = xgboost.XGBClassifier(n_estimators=50, learning_rate=0.7, early_stopping_rounds=5, enable_categorical=True, n_jobs=1, **params)
    booster = model.fit(frame[:1500], label[:1500], eval_set=[(frame[1500:], label[1500:])], verbose=False).get_booster()
    if has_all_trees:
        return from_xgboost(frame, booster, lambda rows: booster.predict(xgboost.DMatrix(rows, enable_categorical=True, nthread=1)))
    return from_xgboost(frame, booster, lambda rows: model.predict_proba(rows)[:, 1])


def hard_rows(model, count, extremes):
    """Returns rows with values on and next to the thresholds, missing values, unseen categories, and the numbers `extremes`."""
    random, columns = numpy.random.default_rng(3), {}
    for feature, (name, column) in enumerate(model.training.items()):
        seen = column.dropna().tolist()
        if column.dtype == "category":
            names = column.cat.categories.tolist()
            # The small numbers are codes of other names.
            unseen = {str: ["unseen", "1", "GOLD"], int: [1, 2, 999], float: [1.0, 2.0, 99.5], bool: []}[type(names[0])]
            pools = [seen, seen, names, names, [None, *unseen]]
        else:
            exact = numpy.array([value for value in model.thresholds(feature) if abs(value) < 1e30] or seen[:10])
            single = exact.astype(numpy.float32)
            near = [numpy.nextafter(values, values.dtype.type(side)) for values in (exact, single) for side in (-numpy.inf, numpy.inf)]
            # A number halfway between two 32-bit floats tests the rounding.
            halfway = (single.astype(float) + near[2].astype(float)) / 2
            special = [numpy.nan] * 8 + [0.0, -0.0, TINY, -TINY, numpy.nextafter(TINY, 1), -1e-36, *extremes]
            pools = [seen, exact.tolist(), exact.tolist(), numpy.concatenate([*near, single, halfway]).tolist(), special]
        values = [pools[pool][int(place * len(pools[pool]))] for pool, place in zip(random.integers(5, size=count), random.random(count))]
        columns[name] = pandas.Series(values, dtype=object if column.dtype == "category" else float)
    return pandas.DataFrame(columns)
