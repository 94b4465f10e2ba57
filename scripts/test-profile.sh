# Sourced by the scripts that run tests, so that they share one build.
#
# ringd's own code is optimised, unlike in plain `cargo test`: simulations and servers under test run four times as fast,
# which is worth more here than a short build. Without optimising across its parts it takes a fifth less, and another
# fifth without line numbers for backtraces; a panic tells its line all the same.
export CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_LTO=off CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0
# Each unit compiles its own copy of what is inlined. Nobody debugs the programs in Go.
export CARGO_PROFILE_DEV_CODEGEN_UNITS=4 GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"

# What others wrote is tested by them.
ours=(--workspace --exclude ringd-raft)
