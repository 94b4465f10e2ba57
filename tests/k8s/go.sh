#!/usr/bin/env bash
# Runs `go` in this module. Every script uses it, so that the thousand packages of Kubernetes are compiled with the same
# flags, and only once. Go downloads the toolchain, which is newer than the one that the other modules need.
set -euo pipefail
export GOTOOLCHAIN=go1.27.3 GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"
exec go -C "$(dirname "$0")" "$@"
