"""Writes the fixtures of ../off_policy.rs with the Open Bandit Pipeline (obp), from the men's sample in that package.

estimates.csv  obp's self-normalized and doubly robust estimates, for both logs and three epsilon-greedy policies.
bts.txt        What node/data/open-bandit-men lacks of the bts log, one impression a line: the position (one digit, from 1),
               then the propensity times 200,000 in base 36. That is exact. A 0 stands for 1/34, which one impression has.
               It is derived from the Open Bandit Dataset, (c) ZOZO, Inc., CC BY 4.0. See NOTICE.

Run it from the root of the repository:

    micromamba create --yes --prefix ./target/obp --override-channels --channel conda-forge \\
        python=3.10 pip pytorch-cpu=1.12.1 numpy=1.23.5 mkl=2022.2.1
    target/obp/bin/pip install obp==0.5.7 matplotlib==3.7.5 numpy==1.23.5
    target/obp/bin/python tests/studies/tests/obp/make.py
"""

from pathlib import Path

import numpy as np
import pandas as pd
from obp.dataset import OpenBanditDataset
from obp.ope import DoublyRobust, SelfNormalizedInverseProbabilityWeighting

HERE = Path(__file__).resolve().parent
VISITS = HERE.parents[3] / "node/data/open-bandit-men/visits.csv"
ITEMS, POSITIONS = 34, 3
PROPENSITY_UNITS = 200_000

# The greedy item, by segment and position. A visitor's segment is the number of their first feature's value.
GREEDY = np.array([[5, 8, 1], [23, 0, 27], [13, 17, 30]])
# Deterministic, epsilon-greedy and uniform.
EPSILONS = [0.0, 0.2, 1.0]


def predict(segment, item, position):
    """An arbitrary reward model, of about the size of the click rate."""
    return 0.002 + 0.0002 * ((3 * segment + 7 * item + 5 * position) % ITEMS)


def load(name):
    """Returns obp's log in the order of its file, with the segments of our copy."""
    log = OpenBanditDataset(behavior_policy=name, campaign="men").data.sort_index()
    visits = pd.read_csv(VISITS)
    visits = visits[visits["bts"] == int(name == "bts")]
    assert np.array_equal(visits[["item", "click"]], log[["item_id", "click"]])
    assert len(set(zip(visits["f0"], log["user_feature_0"]))) == log["user_feature_0"].nunique() == len(GREEDY)
    return log.assign(segment=visits["f0"].to_numpy())


def estimates(log, epsilon):
    """Returns obp's two estimates. Its tables have the axes impression, item and position."""
    segment = log["segment"].to_numpy()
    item, position = np.arange(ITEMS)[None, :, None], np.arange(POSITIONS)[None, None, :]
    inputs = dict(
        reward=log["click"].to_numpy(),
        action=log["item_id"].to_numpy(),
        position=log["position"].to_numpy() - 1,
        pscore=log["propensity_score"].to_numpy(),
        action_dist=epsilon / ITEMS + (1 - epsilon) * (item == GREEDY[segment][:, None, :]),
    )
    predicted = predict(segment[:, None, None], item, position)
    return (
        float(SelfNormalizedInverseProbabilityWeighting().estimate_policy_value(**inputs)),
        float(DoublyRobust().estimate_policy_value(estimated_rewards_by_reg_model=predicted, **inputs)),
    )


def encode(position, propensity):
    """Returns a line of bts.txt."""
    units = 0 if abs(propensity - 1 / ITEMS) < 1e-15 else round(propensity * PROPENSITY_UNITS)
    assert abs((units / PROPENSITY_UNITS or 1 / ITEMS) - propensity) < 1e-15
    return f"{position}{np.base_repr(units, 36)}\n"


def main():
    logs = {name: load(name) for name in ["random", "bts"]}
    lines = ["log,epsilon,self_normalized,doubly_robust\n"]
    for name, log in logs.items():
        for epsilon in EPSILONS:
            self_normalized, doubly_robust = estimates(log, epsilon)
            lines.append(f"{name},{epsilon},{self_normalized!r},{doubly_robust!r}\n")
    (HERE / "estimates.csv").write_text("".join(lines))
    (HERE / "bts.txt").write_text("".join(map(encode, logs["bts"]["position"], logs["bts"]["propensity_score"])))


if __name__ == "__main__":
    main()
