name: Soak

on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency: soak

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  build:
    runs-on: ubuntu-26.04
    timeout-minutes: 60
    container: rust:1.100-bookworm
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: |
          # The kubelet's node needs cgroup v1, which these runners lack.
          parts="$(scripts/soak --list | grep -vx kubelet | sed 's/.*/"&"/' | paste -sd,)"
          echo "parts=[$parts]" >>"$GITHUB_OUTPUT"
      - run: cargo build --release --locked --package ringd --package ringctl
      - uses: actions/upload-artifact@v7
        with:
          name: programs
          path: |
            target/release/ringd
            target/release/ringctl

  # One job for each part, because GitHub ends a job after six hours. Do not shorten the parts with --percent: the
  # simulations assert their rare events only from 500 seeds on.
  soak:
    needs: build
    strategy:
      fail-fast: false
      # Leaves runners for pull requests.
      max-parallel: 10
      matrix:
        part: ${{ fromJSON(needs.build.outputs.parts) }}
    # ci.yml explains the runner and the container.
    runs-on: ubuntu-26.04
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --volume /dev:/dev
    env:
      RINGD_CACHE: /var/cache/ringd
      RINGD_BINARY: target/programs/ringd
      RINGCTL_BINARY: target/programs/ringctl
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/test-tools
      - uses: actions/cache/restore@v5
        with:
          path: /var/cache/ringd
          key: ringd-
          restore-keys: ringd-
      - uses: actions/download-artifact@v8
        with:
          name: programs
          path: target/programs
      - name: Prepare the programs
        run: |
          chmod +x target/programs/*
          scripts/setup-tests system-tools
          scripts/crates restore
      - run: scripts/soak ${{ matrix.part }} 2>&1 | tee target/soak.log
        # Leaves time to upload the logs.
        timeout-minutes: 340
      - name: Fail on a skipped test
        run: |
          ! grep -aE "SKIPPED, |(^|\.\.\. )skipped [\"']|^--- SKIP: " target/soak.log
      - name: Upload the logs of a failed run
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/soak.log
            target/etcd-suites/*/*/*.log
            fuzz/artifacts
            /tmp/ringd-test-*.log
