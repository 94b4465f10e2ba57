//! The `ringctl` binary. The code is in the library so that other packages' tests can build the binary too.

fn main() -> std::process::ExitCode {
    ringctl::main()
}
