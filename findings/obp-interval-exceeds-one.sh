#!/usr/bin/env bash
# The Open Bandit Pipeline's interval for a self-normalized estimate reaches 107 %, for a rate that cannot exceed 100 %.
#
# Expected: the estimate is a weighted mean of rewards, so its bootstrap interval stays between the least and the greatest reward.
#           Counting misses instead of clicks mirrors the interval and keeps its width.
# Happens:  in obp 0.5.7, on its own sample, the interval for misses is about 50 times as wide as that for clicks, and ends above 1.
#           It divides by the mean weight once, before resampling, so the interval is that of a rescaled plain inverse propensity score.
#           The point estimates are right. "again" below resamples the rows and calls obp's point estimate on each resample.
# Source:   our own run. The output is in seen.txt, below. The code is on GitHub: st-tech/zr-obp, obp/ope/estimators.py.
# Matters:  for rewards far from 0, such as retention, the interval hides real differences between policies. For rare clicks it is close.
#
# Needs micromamba, because obp needs Python 3.10.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
clicks  estimate 0.0032  obp 0.0018 to 0.0049  again 0.0018 to 0.0049
misses  estimate 0.9968  obp 0.9202 to 1.0712  again 0.9951 to 0.9982
all 1   estimate 1.0000  obp 0.9240 to 1.0745  again 1.0000 to 1.0000
SEEN

echo "Running obp 0.5.7"
micromamba create --yes --quiet --prefix "$folder/python" --override-channels --channel conda-forge \
    python=3.10 pip pytorch-cpu=1.12.1 numpy=1.23.5 mkl=2022.2.1
python/bin/pip install --quiet --disable-pip-version-check obp==0.5.7 matplotlib==3.7.5 numpy==1.23.5

cat > run.py <<'PY'
import numpy as np
from obp.dataset import OpenBanditDataset
from obp.ope import SelfNormalizedInverseProbabilityWeighting

log = OpenBanditDataset(behavior_policy="bts", campaign="men")
size = log.n_rounds
uniform = np.full((size, log.n_actions, log.len_list), 1 / log.n_actions)
estimator = SelfNormalizedInverseProbabilityWeighting()

for name, reward in [("clicks", log.reward), ("misses", 1 - log.reward), ("all 1", np.ones(size))]:
    def inputs(rows):
        return dict(reward=reward[rows], action=log.action[rows], position=log.position[rows], pscore=log.pscore[rows], action_dist=uniform)

    value = estimator.estimate_policy_value(**inputs(slice(None)))
    _, lower, upper = estimator.estimate_interval(**inputs(slice(None)), n_bootstrap_samples=1000, random_state=1).values()
    draws = np.random.RandomState(1)
    again = np.percentile([estimator.estimate_policy_value(**inputs(draws.choice(size, size))) for _ in range(1000)], [2.5, 97.5])
    print(f"{name:6}  estimate {value:.4f}  obp {lower:.4f} to {upper:.4f}  again {again[0]:.4f} to {again[1]:.4f}")
PY

python/bin/python run.py | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
