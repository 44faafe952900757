//! Fuzzing of the Redis protocol: properties that must hold for any client input, and two engines that test
//! them.
//!
//! Each target tests these properties:
//!
//! - `pipeline`: The parser never panics, gives the same result however its input is split, and never outputs
//!   more bytes than it received.
//! - `connection`: Commands are planned and executed without a panic and get exactly one well-formed reply;
//!   their writes can always be applied; no value exceeds its size limit.
//!
//! The default engine, `mutate`, randomly mutates a seed corpus and generated commands. Each input is derived
//! from its number. It runs as a short test, and with ten million inputs in `.ci/suite long-random-tests`.
//! A failing input is printed with its number, and `QUORATE_FUZZ_FIRST` starts from
//! that number.
//!
//! The other engine is the coverage-guided libFuzzer. It needs a C++ compiler, but neither `cargo fuzz` nor a
//! nightly toolchain:
//!
//! ```sh
//! RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
//!   -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
//!   -Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=1 -Cdebug-assertions=on" \
//!   cargo build --release -p resp-fuzz --features libfuzzer --bins \
//!   --target x86_64-unknown-linux-gnu --target-dir target/fuzz
//! mkdir -p target/corpus
//! target/fuzz/x86_64-unknown-linux-gnu/release/fuzz-pipeline -runs=10000000 -timeout=5 -rss_limit_mb=1024 \
//!   -malloc_limit_mb=64 -dict=cluster-tests/fuzz/resp.dict target/corpus cluster-tests/fuzz/seeds
//! ```

pub mod connection;
pub mod mock_server;
pub mod mutate;
pub mod pipeline;
pub mod seeds;
