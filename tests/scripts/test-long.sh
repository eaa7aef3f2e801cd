#!/usr/bin/env bash
# Tests how ops/test-long selects its parts and reports their results. It runs a copy of the script in a small repository.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# Neither the settings of the user nor the variables of a Git hook apply here.
unset "${!GIT_@}"
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
git init --quiet --initial-branch main

commit() {
    git add --all
    git -c user.name=Test -c user.email=test@example.com commit --quiet --message change
}
write() { # file, shell command
    mkdir -p "$(dirname "$1")"
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod +x "$1"
}
selects() { # expected parts, arguments...
    local parts
    parts=$(ops/test-long --dry-run "${@:2}" | xargs)
    test "$parts" = "$1"
}
fails() { # expected pattern, arguments...
    local output
    if output=$(ops/test-long "${@:2}" 2>&1); then exit 1; fi
    [[ $output =~ $1 ]]
}

# Each path in the table matches a file that Git does not ignore. The check also works in a source archive, which has no index.
"$root/ops/test-long" list | grep '^ ' |
    xargs git -C "$root" --git-dir "$work/.git" --work-tree . ls-files --others --exclude-standard --error-unmatch -- >/dev/null

set -x
mkdir -p ops tests/harness
cp "$root/ops/test-long" ops
cp "$root/tests/harness/common.sh" tests/harness
write ops/alerts.yaml first
write ops/helm/chart second
commit
git switch --quiet --create topic

write notes.txt "no part watches this file"
selects "" changed
write ops/alerts.yaml uncommitted
selects "alerts" changed
commit
selects "alerts" changed
selects "" changed HEAD
write tests/external/mcp/check "true # untracked"
selects "mcp alerts" changed
commit
git mv ops/helm/chart tests/external/mcp/renamed
commit
selects "mcp helm" changed HEAD~

# The newer commits of the base are not changes of this branch.
git switch --quiet main
selects "" changed topic
# Commits that are not pushed yet count on main too.
git update-ref refs/remotes/origin/main main
git merge --quiet topic
selects "mcp helm alerts" changed

all=$(ops/test-long all --dry-run)
[[ $all == *simulator* && $all != *release* ]]
fails 'The base "nowhere"' changed nowhere
fails 'Unknown part "nothing"' mcp nothing

# The first of a part's two commands fails. The part fails, and the next part still runs.
write bin/promtool "test \$1 != check"
PATH=$work/bin:$PATH fails 'alerts +FAILED.*mcp +passed' alerts mcp
ops/test-long mcp
