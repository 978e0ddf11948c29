#!/usr/bin/env bash
# Continues the search for a million runs without a failure, and adds each finished batch to a log:
#
#   scripts/million_runs.sh [--batches N]
#
# A batch has 5,000 runs. With --batches, the script stops after N more of them; with 0, it only prints
# the totals. Commit the log, and any machine can continue it. After Ctrl-C, only the last batch is
# repeated. The exit code is 1 if a run of these sources has failed. Needs what fast_sim.sh needs.
set -euo pipefail
cd "$(dirname "$0")/.."

log=$PWD/docs/results/million-runs.tsv
goal=1000000
batch_runs=5000
# The files that decide what a batch does. Batches add up only while these stay the same.
inputs=(Cargo.lock src/{node,runtime,toml}/src simulator/src scenarios/rehearsals.toml tests/{corpus,regressions})
# The batches take turns.
searches=("--corpus tests/regressions" "--corpus tests/corpus" "--no-corpus --without feedback")

fail() {
    echo "million_runs: $1" >&2
    exit 2
}

# The sum of a column over the batches of these sources.
total() {
    awk -F '\t' -v sources="$sources" "\$1 \"\" == sources { sum += $1 } END { print sum + 0 }" "$log"
}
batches() { total 1; }
failed() { total '$6'; }
held() { total '$4 - $5 - $6'; }

report() {
    echo "sources $sources: $(held) of $goal runs held, $(total '$5') inconclusive, $(failed) failed"
}

run_batch() {
    local number=$1 options summary=$work/summary status=0
    # Other sources get other seeds, so a fix is not tested only by the runs that led to it.
    options="--seed $((0x${sources:0:6} * 1000 + number)) ${searches[number % ${#searches[@]}]}"
    # shellcheck disable=SC2086
    (cd "$work" && ./blixard-sim explore $options --runs "$batch_runs" --max-failures "$batch_runs" \
        --artifacts "$artifacts") >"$summary" || status=$?
    value() { sed -n "s/^$1 \+//p" "$summary" | tail -n 1; }
    [ "$status" -eq 0 ] || cat "$summary"
    [ "$(value runs)" = "$batch_runs" ] || fail "batch $number ended early with exit code $status. Run this script again."
    printf '%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n' "$sources" "$commit" "$number" "$batch_runs" \
        "$(value inconclusive)" "$(value failed)" "$(value trace)" "$options" >>"$log"
}

case "$#:${1:-}" in
0:) left=$goal ;;
2:--batches) left=$2 ;;
*) fail "invalid arguments \"$*\". Use --batches N, or none." ;;
esac
[[ $left =~ ^(0|[1-9][0-9]{0,8})$ ]] || fail "invalid number of batches \"$left\". Use a number such as 10."
changed=$(git status --porcelain -- "${inputs[@]}")
[ -z "$changed" ] || fail "these files differ from the last commit. Commit them first:"$'\n'"$changed"

commit=$(git rev-parse --short=8 HEAD)
sources=$(git ls-tree HEAD -- "${inputs[@]}" | sha256sum | cut -c 1-12)
artifacts=$(realpath -m "${CARGO_TARGET_DIR:-target}/explored")

if [ "$left" -gt 0 ] && [ "$(held)" -lt "$goal" ]; then
    exec {lock}<"$log"
    flock --nonblock "$lock" || fail "another search writes $log. Wait for it, or stop it."
    # The search uses copies, so the checkout may change meanwhile.
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    git archive HEAD tests/corpus tests/regressions | tar -x -C "$work"
    # The build must not keep the lock if this script is killed.
    built=$(exec scripts/fast_sim.sh {lock}<&-)
    cp "$built" "$work/blixard-sim"
    git diff --quiet "$commit" -- "${inputs[@]}" || fail "the sources changed during the build. Run this script again."
    while ((left-- > 0)) && [ "$(held)" -lt "$goal" ]; do
        report >&2
        run_batch "$(batches)"
    done
fi
report
[ "$(failed)" -eq 0 ]
