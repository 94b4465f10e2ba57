#!/usr/bin/env bash
# Runs the storage tests that k8s.io/apiserver exports against ringd, with and without the watch cache, and the tests in
# bench/, schema/, standby/ and recovery/. Arguments go to `go test`, such as `-run Watch`.
# RINGD_BINARY names the server to test, which may be etcd, and RINGCTL_BINARY names ringctl; by default debug builds are
# made. The tests in recovery/ run only if KUBERNETES_BINARIES names a directory with a control plane's programs.
# Some of them also need ETCD_BINARIES, such as target/reference.
# RINGD_STORAGE_MEMBERS is the size of the cluster of each storage test, by default 1.
set -euo pipefail
for name in RINGD_BINARY RINGCTL_BINARY KUBERNETES_BINARIES ETCD_BINARIES; do
    [[ -z "${!name:-}" ]] || export "$name=$(realpath "${!name}")"
done
cd "$(dirname "$0")/../.."
for program in ringd ringctl; do
    name="${program^^}_BINARY"
    if [[ -z "${!name:-}" ]]; then
        cargo build --locked --package "$program" --bin "$program"
        export "$name=$(realpath "${CARGO_TARGET_DIR:-target}/debug/$program")"
    fi
done
# Most tests wait rather than compute. scripts/check runs go vet.
exec tests/k8s/go.sh test ./... -v -count=1 -parallel=6 -vet=off "$@"
