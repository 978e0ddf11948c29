#!/usr/bin/env bash
# Builds the simulator with profile-guided optimization and for this processor, for long searches:
#
#   scripts/fast_sim.sh
#   target/fast/blixard-sim explore --time 8h
#
# The runs are the same as with a debug build: unlike in a release build, an integer overflow is a panic.
# The first build takes about ten minutes on two cores.
# Later ones use the same profile; delete target/fast after large changes. Needs the llvm-profdata of
# rustc's LLVM version: run `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -euo pipefail
cd "$(dirname "$0")/.."
host=$(rustc -vV | sed -n 's/^host: //p')
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/fast")
built=$work/$host/release/blixard-sim

# With --target, the flags do not apply to build scripts and macros.
build() {
    CARGO_ENCODED_RUSTFLAGS=$'-Ctarget-cpu=native\x1f-Coverflow-checks\x1f'"$1" \
        cargo build --locked --release --target "$host" --target-dir "$work" -p blixard-sim
}

make_profile() {
    if ! command -v "$profdata" >/dev/null; then
        echo "fast_sim: $profdata not found. Run \"rustup component add llvm-tools\", or set LLVM_PROFDATA." >&2
        exit 2
    fi
    build "-Cprofile-generate=$work/counts"
    rm -rf "$work/counts"
    "$built" explore --seed 1 --runs 300 --jobs 1 >&2
    "$profdata" merge --output "$work/profile" "$work/counts"
}

# If a step fails, nobody must search with the build of an earlier commit.
rm -f "$work/blixard-sim"
[ -s "$work/profile" ] || make_profile
build "-Cprofile-use=$work/profile"
cp "$built" "$work/blixard-sim"
echo "$work/blixard-sim"
