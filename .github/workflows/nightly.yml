# New seeds each night, over several machines; what fails is kept. `scripts/nightly_sweep.sh` does the work and runs anywhere.
# `scripts/upgrade_test.sh` upgrades a running cluster from an older version.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      time:
        description: How long each machine sweeps, such as 90m
        default: 90m
      date:
        description: The day whose seeds are to be run, as YYYY-MM-DD; today by default
        default: ""

permissions:
  contents: read

jobs:
  # All shares use the same day, even if some of them begin after midnight.
  night:
    runs-on: ubuntu-latest
    outputs:
      date: ${{ steps.date.outputs.date }}
    steps:
      - id: date
        env:
          ASKED: ${{ inputs.date }}
        run: echo "date=${ASKED:-$(date -u +%F)}" >> "$GITHUB_OUTPUT"

  sweep:
    needs: night
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Sweep
        env:
          TIME: ${{ inputs.time || '90m' }}
          DATE: ${{ needs.night.outputs.date }}
        run: scripts/nightly_sweep.sh --time "$TIME" --date "$DATE" --shard "${{ matrix.shard }}/4" --out nightly
      - name: Keep failures, reports and the history
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: nightly-${{ needs.night.outputs.date }}-${{ matrix.shard }}
          path: nightly
          retention-days: 90
          if-no-files-found: ignore

  upgrade:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # The older version is built from the history.
          fetch-depth: 0
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - uses: actions/cache@v4
        with:
          path: target/upgrade-test
          key: upgrade-from-${{ hashFiles('scripts/upgrade_test.sh') }}
      - name: Upgrade a running cluster
        run: scripts/upgrade_test.sh

  daemon:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: The daemon with TLS on a simulated network, with new random faults each night
        run: |
          export CARGO_PROFILE_TEST_OPT_LEVEL=2
          first=$(( $(date +%Y%m%d) * 10000 ))
          for seed in $(seq $first $(( first + 1999 ))); do
            BLIXARD_TURMOIL_SEED=$seed cargo test --quiet --workspace --test turmoil random_faults || exit 1
          done

      - name: Determinism with more seeds, and shrinking with proptest
        run: >-
          cargo test --release --locked -p blixard-tests --features simulation --test simulation
          -- determinism:: failure_is_shrunk

      - name: The daemon under madsim
        run: cargo madsim --locked

      - name: Tests notice the injected bugs of the daemon
        run: cargo xtask bugs --daemon

  private-network:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # Debian has the guest's kernel, and network namespaces need root.
    container:
      image: rust:1.95-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y --no-install-recommends iproute2 passt qemu-system-x86
      - name: Build the guest with the kernel of Debian 12
        run: |
          rm /etc/apt/sources.list.d/debian.sources
          echo "deb http://deb.debian.org/debian bookworm main" >/etc/apt/sources.list
          apt-get update && scripts/debian_kernel.sh && test -e target/debian-kernel/initrd
      - name: Linux guests on three hosts, through a move and a failover
        run: cargo test --locked --workspace --test real_processes private_guests -- --ignored --nocapture

  real-clusters:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # Network namespaces and a small disk need root.
    container:
      image: rust:1.95-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y --no-install-recommends iproute2
      - name: Injected bugs are found in the records of real clusters
        run: git config --global --add safe.directory "$PWD" && cargo xtask bugs --records
      - name: The predictions of what-if come true in 20 clusters
        run: cargo test --locked --workspace --test real_processes measurements::what_if -- --ignored --nocapture

  slow-tests:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # Network namespaces need root.
    container:
      image: rust:1.95-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y --no-install-recommends iproute2 qemu-system-x86
      - name: Real daemons in partitions, short outages and random faults
        run: >-
          cargo test --locked --workspace --test real_processes
          -- --ignored --nocapture --test-threads 1 partitions:: random_faults::
      - name: A thousand starts and stops leave nothing behind
        run: |
          cargo test --locked --workspace --test real_processes -- --ignored --nocapture leftovers::
          cargo test --locked --workspace --test blixard -- --ignored --nocapture --test-threads 1 after_1000_starts

  bugs:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: The simulator finds the injected bugs, except those marked as missed
        run: cargo xtask bugs --seeds 20000 --time-per-bug 1200

  explore:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        corpus: [corpus, regressions]
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Guided search with a new seed
        run: >
          cargo sim explore --seed "$(date -u +%Y%m%d)${{ strategy.job-index }}" --time 90m
          --max-failures 20 --corpus tests/${{ matrix.corpus }}
      - name: Keep the scenarios that failed
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: explored-${{ matrix.corpus }}
          path: target/explored

  exhaust:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: All orders of seven steps on three nodes
        run: cargo sim exhaust --depth 7

  benchmarks:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && cargo xtask bench-etcd && cargo xtask bench-hosts

  dashboard:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: The runner has a browser, without which the test would be skipped
        run: chromium --version && chromedriver --version
      - name: The dashboard with 10,000 VMs
        run: cargo test --locked --workspace --test real_processes measurements::dashboard -- --ignored --nocapture

  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Look for bytes that Blixard handles wrongly
        run: cargo xtask fuzz --time 180
      - name: Keep the inputs that failed
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz
          path: target/fuzz/failures
          if-no-files-found: ignore

  oci-image:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: sudo scripts/install_extras.sh && scripts/oci_kernel.sh
      - name: An OCI image boots with the kernel of the catalogue
        run: cargo test --locked -p blixard-tests --test real_processes -- --ignored images::oci

  cloud-image:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: rust:1.95-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update && apt-get install -y mmdebstrap e2fsprogs openssh-client passt qemu-system-x86 qemu-utils
      - run: scripts/debian_image.sh
      - name: A real Debian with cloud-init, SSH and the guest agent
        run: cargo test --locked -p blixard-tests --test real_processes cloud_image -- --ignored

  microvm-nix:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: cachix/install-nix-action@v31
      - name: The example, built with the real microvm.nix
        run: nix develop --command cargo test --locked -p blixard --test blixard microvm_nix_hypervisor -- --ignored

  advisories:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
