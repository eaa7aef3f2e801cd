"""Tests the Python client's `upload_model` with the real libraries, against a node of the binary `PROFFER_BIN`.

It needs lightgbm, xgboost, pandas, scikit-learn and urllib3.
"""

import os
import sys
import unittest
import warnings

import lightgbm
import numpy as np
import pandas as pd
import scipy.sparse
import xgboost

from nodes import KEY, ROOT, TIMEOUT_SECONDS, serve

sys.path.insert(0, str(ROOT / "clients/python"))

from proffer import Client, Problem

ROWS = 600
LIGHTGBM = {"n_estimators": 20, "num_leaves": 8, "min_data_per_group": 5, "n_jobs": 1, "verbose": -1}
XGBOOST = {"n_estimators": 20, "max_depth": 3, "enable_categorical": True, "n_jobs": 1}

random = np.random.default_rng(1)
X = pd.DataFrame(
    {
        "customer.age": pd.array(random.choice([None, *range(18, 70)], ROWS), dtype="Int64"),
        "context.price": random.choice([0, 4.99, 19.99, np.nan], ROWS).astype("float32"),
        "customer.tier": pd.Categorical(random.choice(["gold", 'a, "b"', "NA", None], ROWS)),
        "customer.size": pd.Categorical(random.choice(["S", "M", "L"], ROWS), categories=["S", "M", "L"], ordered=True),
        "context.shop": pd.Categorical(random.choice([700, 3, 12, None], ROWS), categories=[700, 3, 12]),
        "customer.member": random.random(ROWS) < 0.5,
    }
)
CODES = np.column_stack([X[name].cat.codes if X[name].dtype == "category" else X[name].astype(float).fillna(0) for name in X])
SIGNAL = (CODES / CODES.std(axis=0)).sum(axis=1) + random.normal(size=ROWS)
Y = (SIGNAL > np.median(SIGNAL)).astype(int)
ARRAY = np.abs(CODES)
EXPRESSIONS = [f"customer.x{index}" for index in range(ARRAY.shape[1])]


class UploadModel(unittest.TestCase):
    def setUp(self):
        binary = os.environ.get("PROFFER_BIN", ROOT / "target/debug/proffer")
        node = self.enterContext(serve(binary, "--ephemeral"))
        self.client = Client(node.url, KEY, timeout=TIMEOUT_SECONDS)
        self.enterContext(warnings.catch_warnings(action="ignore"))

    def models(self):
        return self.client.call("GET", "/api/v1/algorithm-models")["items"]

    def assert_serves(self, model, rows, expected, **arguments):
        """Uploads a model, and compares the node's scores with those that the test got from the library."""
        upload = self.client.upload_model(model, f"Model {len(self.models())}", check=rows, **arguments)
        self.assertEqual(upload.file["check"]["rows"], ROWS)
        if not isinstance(rows, pd.DataFrame):
            rows = pd.DataFrame(rows.toarray() if scipy.sparse.issparse(rows) else rows, columns=upload.file["featureNames"])
        scores = self.client.call("POST", "/api/v1/algorithm-models/{id}/score", {"rows": rows}, params={"id": upload.key})["scores"]
        np.testing.assert_allclose(scores, expected, atol=1e-5)
        return upload

    def test_every_kind_of_model_scores_a_frame_as_its_library_does(self):
        groups = {"group": [20] * (ROWS // 20)}
        for model in [lightgbm.LGBMClassifier(**LIGHTGBM).fit(X, Y == 1), xgboost.XGBClassifier(**XGBOOST).fit(X, Y)]:
            with self.subTest(type(model).__name__):
                self.assert_serves(model, X, model.predict_proba(X)[:, 1])
        for model in [
            lightgbm.LGBMRegressor(**LIGHTGBM).fit(X, SIGNAL),
            lightgbm.LGBMRanker(**LIGHTGBM).fit(X, Y, **groups),
            lightgbm.train({"objective": "binary", **LIGHTGBM}, lightgbm.Dataset(X, Y)),
            xgboost.XGBRegressor(**XGBOOST).fit(X, SIGNAL),
            xgboost.XGBRanker(**XGBOOST).fit(X, Y, **groups),
        ]:
            with self.subTest(type(model).__name__):
                self.assert_serves(model, X, model.predict(X))

    def test_early_stopping_keeps_the_trees_that_predict_uses(self):
        train, held_out = (X[:300], Y[:300]), [(X[300:], Y[300:])]
        fast = {"n_estimators": 200, "learning_rate": 0.8}
        light = lightgbm.LGBMClassifier(**LIGHTGBM | fast).fit(*train, eval_set=held_out, callbacks=[lightgbm.early_stopping(5, verbose=False)])
        self.assertEqual(self.assert_serves(light, X, light.predict_proba(X)[:, 1]).file["trees"], light.best_iteration_)
        model = xgboost.XGBClassifier(**XGBOOST | fast, early_stopping_rounds=5).fit(*train, eval_set=held_out, verbose=False)
        best = model.predict_proba(X)[:, 1]
        self.assertEqual(self.assert_serves(model, X, best).file["trees"], model.best_iteration + 1)
        booster = model.get_booster()
        every = booster.predict(xgboost.DMatrix(X, enable_categorical=True))
        self.assertEqual(self.assert_serves(booster, X, every).file["trees"], model.best_iteration + 6)
        self.assert_serves(booster[: booster.best_iteration + 1], X, best)

    def test_xgboost_keeps_its_missing_value(self):
        model = xgboost.XGBRegressor(**XGBOOST, missing=0).fit(ARRAY, SIGNAL)
        self.assert_serves(model, ARRAY, model.predict(ARRAY), features=EXPRESSIONS)
        self.assert_serves(model.get_booster(), ARRAY, model.predict(ARRAY), features=EXPRESSIONS, missing=0)
        sparse = scipy.sparse.csr_matrix(ARRAY)
        model = xgboost.XGBRegressor(**XGBOOST).fit(sparse, SIGNAL)
        self.assert_serves(model, sparse, model.predict(sparse), features=EXPRESSIONS)

    def test_an_array_needs_expressions_and_its_categories_are_codes(self):
        rows = ARRAY.astype(int)
        for model in [
            lightgbm.LGBMRegressor(**LIGHTGBM).fit(rows, SIGNAL, categorical_feature=[2, 4]),
            xgboost.XGBRegressor(**XGBOOST, feature_types=list("qqcqcq")).fit(rows, SIGNAL),
        ]:
            self.assert_serves(model, rows, model.predict(rows), features=EXPRESSIONS)
            self.assertRaises(Problem, self.client.upload_model, model, "Unnamed", rows)

    def test_check_rows_may_have_other_columns_and_categories_in_another_order(self):
        other = X[X.columns[::-1]].assign(label=Y)
        other["customer.tier"] = other["customer.tier"].cat.reorder_categories(X["customer.tier"].cat.categories[::-1])
        for model in [lightgbm.LGBMRegressor(**LIGHTGBM).fit(X, SIGNAL), xgboost.XGBRegressor(**XGBOOST).fit(X, SIGNAL)]:
            upload = self.client.upload_model(model, type(model).__name__, other)
            self.assertAlmostEqual(upload.file["check"]["meanScore"], model.predict(X).mean(), places=4)
            self.assertRaisesRegex(ValueError, "lacks", self.client.upload_model, model, "Short", X.iloc[:, 1:])

    def test_a_classifier_of_the_wrong_label_is_refused(self):
        model = lightgbm.LGBMClassifier(**LIGHTGBM).fit(X, np.where(Y, "click", "ignore"))
        for arguments in [{}, {"positive": "click"}]:
            self.assertRaisesRegex(ValueError, "probability of 'ignore'", self.client.upload_model, model, "Clicks", X, **arguments)
        self.assertEqual(self.models(), [])
        self.assert_serves(model, X, model.predict_proba(X)[:, 1], positive="ignore")

    def test_a_replaced_model_keeps_its_expressions_and_calibration(self):
        rows = X.rename(columns={"customer.age": "age in years", "context.price": "score"})
        first, second = (lightgbm.LGBMClassifier(**LIGHTGBM, learning_rate=rate).fit(rows, Y) for rate in [0.1, 0.2])
        self.assertRaises(ValueError, self.client.upload_model, first, "A/B clicks", rows, replace=True)
        old = self.client.upload_model(first, "A/B clicks", rows, features={"age in years": "customer.age", "score": "context.price"}, calibrate=True)
        self.assertRaises(ValueError, self.client.upload_model, second, "A/B clicks", rows)
        new = self.client.upload_model(second, "A/B clicks", rows, replace=True)
        self.assertNotEqual(new.file["file"], old.file["file"])
        self.assertEqual([model["config"] for model in self.models()], [{"file": new.file["file"], "features": old.file["features"], "calibrate": True}])

    def test_a_model_that_needs_approval_goes_into_a_change_set(self):
        model = lightgbm.LGBMClassifier(**LIGHTGBM, is_unbalance=True).fit(X, Y)
        self.client.upload_model(model, "Old", X)
        self.client.call("PUT", "/api/v1/settings", {"requireApproval": True})
        for name in ["New", "Old"]:
            with self.assertWarnsRegex(UserWarning, "is_unbalance"):
                upload = self.client.upload_model(model, name, X, replace=name == "Old", calibrate=True)
            [effect] = self.client.call("GET", "/api/v1/change-sets/{id}", params={"id": upload.change_set_id})["effects"]
            self.assertEqual((upload.key, effect["name"], effect["after"]["config"]["calibrate"]), (None, name, True))
        self.assertEqual([model["config"]["calibrate"] for model in self.models()], [False])


if __name__ == "__main__":
    unittest.main()
