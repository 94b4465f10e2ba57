# Apart from CI, so that a new advisory does not fail unrelated changes.
name: Advisories

on:
  schedule:
    - cron: "43 4 * * *"
  pull_request:
    paths: [Cargo.lock, deny.toml, .github/workflows/advisories.yml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    env:
      RINGD_CACHE: /var/cache/ringd
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/cache@v5
        with:
          path: /var/cache/ringd
          key: cargo-deny-${{ hashFiles('scripts/setup-tests') }}
      - run: scripts/check advisories
