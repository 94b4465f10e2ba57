name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # The least that scripts/test may need: the image has only Rust and a C compiler, and Docker forbids io_uring.
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.100-slim-bookworm
      # The runner's own user, who owns the workspace.
      options: --init --user 1001
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: scripts/test

  test:
    # Older runners' kernels cannot mount ext4 with large sectors, and a skipped test is a failure.
    runs-on: ubuntu-26.04
    timeout-minutes: 120
    # The tests need root, to mount file systems and create namespaces. In a container every step runs as root, so the
    # checkout, the toolchains and the caches all have the same owner.
    container:
      image: rust:1.100-bookworm
      # The container's cgroup has processes and so delegates no controller; the tests and runc use its parent. Loop
      # devices that are created later appear only in the host's /dev.
      options: --privileged --init --cgroupns=host --volume /dev:/dev
    env:
      RINGD_CACHE: /var/cache/ringd
      GOCACHE: /var/cache/ringd/go-build
      # Incremental builds pay off only from the second one on.
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/test-tools
      - uses: actions/cache@v5
        with:
          path: /var/cache/ringd
          key: ringd-${{ hashFiles('**/Cargo.lock', '**/*.sum', '**/requirements.txt', '**/package-lock.json', 'scripts/setup-tests') }}
          restore-keys: ringd-
      - run: .ci/run
      - name: Upload the logs of a failed run
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: |
            target/steps
            target/nextest
            target/failed-tests
