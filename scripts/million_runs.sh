#!/usr/bin/env bash
# Continues the search for a million runs without a failure of the node, and logs each finished batch:
#
#   scripts/million_runs.sh [--anew] [--batches N]
#
# A batch has 5,000 runs. With --batches, the script stops after N more of them; with 0, it only prints
# the totals. Commit the log, and any machine can continue it. After Ctrl-C, only the last batch is
# repeated. All batches run on one commit, until the node changes. The exit code is 1 if a run has failed
# and was not shown to be a false alarm. Needs what fast_sim.sh needs.
#
# With --anew, the count begins again on the newest commit, for example to use a corrected checker.
set -euo pipefail
cd "$(dirname "$0")/.."

log=$PWD/docs/results/million-runs.tsv
goal=1000000
batch_runs=5000
# A change of these files begins the count anew.
node=(Cargo.lock src/{node,runtime,toml}/src)
# The files that decide what a batch does.
inputs=("${node[@]}" simulator/src scenarios/rehearsals.toml tests/{corpus,regressions})
# The batches take turns.
searches=("--corpus tests/regressions" "--corpus tests/corpus" "--no-corpus --without feedback")
# The allocator keeps freed memory for the next run. Otherwise the kernel spends time on clearing pages.
export MIMALLOC_PURGE_DELAY=-1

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

# The failures that have got a regression since the commit. The tests show that the same node passes it.
false_alarms() {
    comm -12 \
        <(awk -F '\t' -v sources="$sources" '$1 "" == sources { print $9 }' "$log" | tr ' ' '\n' | sort) \
        <(git diff --name-only --no-renames --diff-filter=A "$commit" HEAD -- tests/regressions |
            sed 's|.*/||; s|\.toml$||' | sort) | wc -l
}

report() {
    echo "commit $commit: $(held) of $goal runs held, $(total '$5') inconclusive," \
        "$(failed) failed, $(false_alarms) of them false alarms"
}

# The commit of the last batch if the node has not changed since, and otherwise the newest one.
commit_to_search() {
    local last
    last=$(tail -n +2 "$log" | tail -n 1 | cut -f 2)
    git cat-file -e "${last:=HEAD}^{commit}" 2>/dev/null ||
        fail "commit $last of the last batch is missing. Run \"git fetch --unshallow\"."
    ! $anew && git diff --quiet "$last" HEAD -- "${node[@]}" || last=HEAD
    git rev-parse --short=8 "$last"
}

run_batch() {
    local number=$1 options failures summary=$work/summary status=0
    # Other sources get other seeds, so a fix is not tested only by the runs that led to it.
    options="--seed $((0x${sources:0:6} * 1000 + number)) ${searches[number % ${#searches[@]}]}"
    # shellcheck disable=SC2086
    (cd "$work" && ./blixard-sim explore $options --runs "$batch_runs" --max-failures "$batch_runs" \
        --artifacts "$artifacts") >"$summary" || status=$?
    value() { sed -n "s/^$1 \+//p" "$summary" | tail -n 1; }
    [ "$status" -eq 0 ] || cat "$summary"
    [ "$(value runs)" = "$batch_runs" ] || fail "batch $number ended early with exit code $status. Run this script again."
    failures=$(sed -n 's|^reproduce .*/\(.*\)\.toml$|\1|p' "$summary" | paste -s -d ' ')
    printf '%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n' "$sources" "$commit" "$number" "$batch_runs" \
        "$(value inconclusive)" "$(value failed)" "$(value trace)" "$options" "${failures:--}" >>"$log"
}

anew=false
if [ "${1:-}" = --anew ]; then
    anew=true
    shift
fi
case "$#:${1:-}" in
0:) left=$goal ;;
2:--batches) left=$2 ;;
*) fail "invalid arguments \"$*\". Use [--anew] [--batches N]." ;;
esac
[[ $left =~ ^(0|[1-9][0-9]{0,8})$ ]] || fail "invalid number of batches \"$left\". Use a number such as 10."
changed=$(git status --porcelain -- "${inputs[@]}")
[ -z "$changed" ] || fail "these files differ from the last commit. Commit them first:"$'\n'"$changed"

commit=$(commit_to_search)
sources=$(git ls-tree "$commit" -- "${inputs[@]}" | sha256sum | cut -c 1-12)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
artifacts=$target/explored

if [ "$left" -gt 0 ] && [ "$(held)" -lt "$goal" ]; then
    exec {lock}<"$log"
    flock --nonblock "$lock" || fail "another search writes $log. Wait for it, or stop it."
    # The search uses a copy, so the checkout may change meanwhile.
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # Cargo sees changes by the time of a file. So the files get the current time, and a target folder of their own.
    git archive "$commit" | tar -x --touch -C "$work"
    # The build must not keep the lock if this script is killed.
    built=$(cd "$work" && CARGO_TARGET_DIR=$target/million exec scripts/fast_sim.sh {lock}<&-)
    cp "$built" "$work/blixard-sim"
    while ((left-- > 0)) && [ "$(held)" -lt "$goal" ]; do
        report >&2
        run_batch "$(batches)"
    done
fi
report
[ "$(failed)" -eq "$(false_alarms)" ]
