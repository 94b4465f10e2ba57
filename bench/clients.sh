#!/usr/bin/env bash
# Compares ringd-client with the etcd-client crate on one ringd: `scripts/bench clients [SECONDS [ROUNDS]]`, by default
# seven rounds of 1.5 seconds, which take two minutes. RINGD_BINARY names a server to use instead of a release build.
set -euo pipefail
[[ "${1:-}" != -* ]] || exec sed -n '2,/^set /s/^# \?//p' "$0"
cd "$(dirname "$0")/.."
target="${CARGO_TARGET_DIR:-$PWD/target}"
[[ -n "${RINGD_BINARY:-}" ]] || cargo build --release --locked --bin ringd
# etcd-client needs a protoc to build.
[[ -x "$target/debug/examples/protoc" ]] || cargo build --locked --package ringd-blackbox --example protoc
RINGD_BINARY="${RINGD_BINARY:-$target/release/ringd}" PROTOC="$target/debug/examples/protoc" \
    exec cargo run --release --locked --manifest-path tests/clients/Cargo.toml --target-dir "$target/clients" \
    --example compare_clients -- "$@"
