#!/usr/bin/env bash
# Runs the storage tests that k8s.io/apiserver exports against ringd, with and without the watch cache, and the tests of
# the benchmark in bench/. Arguments go to `go test`, such as `-run Watch`.
# RINGD_BINARY names the server to test, which may be etcd; by default a debug build is made.
set -euo pipefail
if [[ -n "${RINGD_BINARY:-}" ]]; then
    RINGD_BINARY="$(realpath "$RINGD_BINARY")"
fi
cd "$(dirname "$0")/../.."
if [[ -z "${RINGD_BINARY:-}" ]]; then
    cargo build --locked --bin ringd
    RINGD_BINARY="$(realpath "${CARGO_TARGET_DIR:-target}/debug/ringd")"
fi
export RINGD_BINARY
# Most tests wait rather than compute. scripts/check runs go vet.
exec tests/k8s/go.sh test ./... -v -count=1 -parallel=6 -vet=off "$@"
