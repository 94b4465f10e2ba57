#!/usr/bin/env bash
# Runs the traffic and the validation of etcd's robustness tests against three members with faults. Arguments go to
# `go test`, such as `-run Robustness/kills`, or `-skip InjectedBug` for a release build, which has no injected bugs.
# RINGD_BINARY names ringd; by default a debug build is made. The mixed cluster needs etcd from scripts/setup-tests.
# RINGD_ROBUSTNESS_ROUNDS=N runs every scenario N times with every traffic profile, instead of once with one.
# RINGD_SEED repeats the choice of faults, though not the requests or their timing.
# With ./recipes as its first argument, it runs the tests of etcd's proxies and of the Go client's recipes instead.
set -euo pipefail
[[ -z "${RINGD_BINARY:-}" ]] || RINGD_BINARY="$(realpath "$RINGD_BINARY")"
cd "$(dirname "$0")/../.."
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
if [[ -z "${RINGD_BINARY:-}" ]]; then
    # The canary needs the injected bugs.
    cargo build --locked --package ringd --bin ringd --features testing
    RINGD_BINARY="$target/debug/ringd"
fi
export RINGD_BINARY ETCD_BINARY="$target/reference/reference"
# With the flags of scripts/test, etcd's packages are compiled only once.
export GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"
# The clients allocate a lot and keep little.
export GOGC=400
# Every wait has its own timeout. scripts/check runs go vet.
exec go -C tests/robustness test -v -count=1 -parallel=3 -timeout=0 -vet=off "$@"
