"""Turns a fitted LightGBM or XGBoost model into the fields of `POST /model-files`. Like `_values`, it imports none of the libraries."""

from __future__ import annotations

import csv
import io
import math
import re
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from proffer._values import plain

CHECK_ROWS_MAX = 2_000
"""Rows that are compared. With 200 features they still fit into an upload."""


class Trained:
    """A model's file, its check rows as CSV, and the options that the file lacks."""

    def __init__(self, model: Any, rows: Any, positive: object, missing: float | None) -> None:
        lightgbm, xgboost = sys.modules.get("lightgbm"), sys.modules.get("xgboost")
        self._is_lightgbm = lightgbm is not None and isinstance(model, (lightgbm.Booster, lightgbm.LGBMModel))
        if not self._is_lightgbm and not (xgboost and isinstance(model, (xgboost.Booster, xgboost.XGBModel))):
            raise TypeError(f"{type(model).__name__} is not a LightGBM or XGBoost model")
        if hasattr(model, "predict_proba"):
            _check_classes(model.classes_.tolist(), positive)
        self.options: dict[str, Any] = {}
        rows, scores = self._read_lightgbm(model, rows) if self._is_lightgbm else self._read_xgboost(model, rows, missing)
        text = io.StringIO()
        # The node takes the one column that is no feature as the score. A feature may be named "score".
        csv.writer(text).writerows([[*self.names, "trainer's score"], *zip(*_columns(rows), map(float, scores))])
        self.check = text.getvalue().encode()

    def expressions(self, given: Mapping[str, str] | Sequence[str]) -> dict[str, str]:
        """Returns the expressions by the names that the features have in the file."""
        if isinstance(given, Mapping):
            return {self._saved(name): expression for name, expression in given.items()}
        if len(given) != len(self.names):
            raise ValueError(f"features has {len(given)} expressions, but the model has {len(self.names)} features; pass one per feature")
        return dict(zip(self.names, given))

    def _saved(self, column: object) -> str:
        return str(column).replace(" ", "_") if self._is_lightgbm else str(column)

    def _read_lightgbm(self, model: Any, rows: Any) -> tuple[Any, Any]:
        booster = getattr(model, "booster_", model)
        # Both this call and predict() stop at the best iteration.
        text: str = booster.model_to_string()
        self.file = text.encode()
        self.names: list[str] = booster.feature_name()
        rows, named = self._prepared(rows, has_names=self.names != [f"Column_{index}" for index in range(len(self.names))])
        listed = re.findall(r"^\[categorical_feature: ([\d,]+)]", text, re.MULTILINE)
        categorical = [self.names[int(index)] for line in listed for index in line.split(",")]
        self.options.update(categoryColumns=list(named), categoryCodes=[name for name in categorical if name not in named])
        return rows, booster.predict(rows)

    def _read_xgboost(self, model: Any, rows: Any, missing: float | None) -> tuple[Any, Any]:
        xgboost = sys.modules["xgboost"]
        booster = model if isinstance(model, xgboost.Booster) else model.get_booster()
        self.file = bytes(booster.save_raw("ubj"))
        self.names = list(booster.feature_names or [f"f{index}" for index in range(booster.num_features())])
        if missing is None:
            missing = 0.0 if hasattr(rows, "tocsr") else getattr(model, "missing", None)
        missing = math.nan if missing is None else missing
        rows, named = self._prepared(rows, has_names=bool(booster.feature_names))
        coded = [name for name, kind in zip(self.names, booster.feature_types or []) if kind == "c" and name not in named]
        self.options.update(missing=plain(missing), allTrees=booster is model, categoryCodes=coded)
        if not hasattr(booster, "get_categories"):
            # Before 3.1, XGBoost stores no names, and reads the codes of whatever frame it is given.
            self.options["categories"] = named
        # The estimators stop at the best iteration, and Booster.predict does not.
        rounds = 0 if booster is model else int(booster.attr("best_iteration") or -1) + 1
        matrix = xgboost.DMatrix(rows, missing=missing, enable_categorical=True)
        return rows, booster.predict(matrix, iteration_range=(0, rounds), validate_features=False)

    def _prepared(self, rows: Any, has_names: bool) -> tuple[Any, dict[str, Any]]:
        """Returns the first rows with the model's columns in its order, and the names of each column of the type category.

        Numbers become 64-bit floats, as in a decision. LightGBM would round an array of whole numbers to 32 bits.
        """
        named = {}
        if hasattr(rows, "iloc"):
            if has_names:
                columns = {self._saved(column): column for column in rows.columns}
                if absent := [name for name in self.names if name not in columns]:
                    raise ValueError(f"check lacks the columns {absent}; add a column for each feature of the model")
                rows = rows[[columns[name] for name in self.names]]
            rows = rows.iloc[:CHECK_ROWS_MAX]
            rows = rows.astype({column: "float64" for column, dtype in rows.dtypes.items() if dtype.name != "category"})
            named = {name: list(dtype.categories) for name, dtype in zip(self.names, rows.dtypes) if dtype.name == "category"}
        else:
            rows = rows.tocsr()[:CHECK_ROWS_MAX].toarray() if hasattr(rows, "tocsr") else rows[:CHECK_ROWS_MAX]
            rows = sys.modules["numpy"].asarray(rows, dtype="float64")
        if rows.shape[1:] != (len(self.names),):
            raise ValueError(f"check has the shape {rows.shape}, but the model has {len(self.names)} features; pass one column per feature")
        return rows, named


def _check_classes(classes: list[Any], positive: object) -> None:
    """A file gives the probability of the second class, and does not say which class that is."""
    if len(classes) != 2:
        raise ValueError(f"the model has {len(classes)} classes, but only two are supported; train a binary classifier")
    if classes[1] != positive:
        raise ValueError(
            f"the model gives the probability of {classes[1]!r}, not of {classes[0]!r}. "
            f"If that is the outcome that you want, pass positive={classes[1]!r}. Otherwise train on labels that are 1 for that outcome"
        )


def _columns(rows: Any) -> list[list[Any]]:
    """Returns the values of each column. A missing category is None, which CSV writes as an empty field."""
    if not hasattr(rows, "iloc"):
        return list(rows.T.tolist())
    columns = []
    for _, column in rows.items():
        if column.dtype.name == "category":
            # The code of a missing value is -1.
            names = [*column.cat.categories, None]
            columns.append([names[code] for code in column.cat.codes])
        else:
            columns.append(column.tolist())
    return columns
