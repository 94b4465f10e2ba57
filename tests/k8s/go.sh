#!/usr/bin/env bash
# Runs `go` in this module. Every script uses it, so that the thousand packages of Kubernetes are compiled with the same
# flags, and only once.
set -euo pipefail
export GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"
exec go -C "$(dirname "$0")" "$@"
