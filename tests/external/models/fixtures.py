"""Writes the small models and check rows that `cargo test` imports: fixtures.py api/tests/models

Each run writes the files of the installed XGBoost version. `ops/test-long models` leaves the older versions in the target directory.
"""
import pathlib, sys

from trainers import XGBOOST_VERSION, hard_rows, table, train_lightgbm, train_xgboost

SMALL = {"rounds": 4, "max_depth": 3}
FIXTURES = {
    (2, 1): {"xgboost-poisson.json": lambda: train_xgboost("count:poisson", "grade", table(None), **SMALL)},
    (3, 2): {"xgboost-dart.ubj": lambda: train_xgboost(booster="dart", rate_drop=0.5, one_drop=1, **SMALL)},
    (3, 5): {
        "xgboost-binary.json": lambda: train_xgboost(rounds=5, max_depth=3),
        "xgboost-binary-ubj.ubj": lambda: train_xgboost(**SMALL),
        "lightgbm-binary.txt": lambda: train_lightgbm(rounds=5, num_leaves=10),
        "lightgbm-linear.txt": lambda: train_lightgbm(linear_tree=True, rounds=4, num_leaves=6),
        "lightgbm-rank.txt": lambda: train_lightgbm("lambdarank", "grade", rounds=4, num_leaves=8),
    },
}

for name, train in FIXTURES[XGBOOST_VERSION].items():
    model, file = train(), pathlib.Path(sys.argv[1], name)
    model.save(file)
    rows = hard_rows(model, 40, [])
    rows.assign(score=model.predict(rows).astype(float)).to_csv(file.with_suffix(".csv"), index=False)
