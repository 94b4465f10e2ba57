# Sourced by the scripts that run all tests. Cargo.toml has the build profile.

# Nobody debugs the programs in Go. With the same flags everywhere, each package is compiled once.
export GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"
