# Development tasks. Each recipe consists of plain commands that you can also run directly.

# Lists the recipes.
default:
    @just --list

# Checks formatting and lints.
check:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets -- -D warnings

# Applies automatic formatting and lint fixes.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged

# Runs all tests.
test:
    cargo test --workspace

# Simulates the whole cluster with the given seed.
sim SEED:
    cargo run --release -p stoa-sim -- run {{SEED}}

# Benchmarks one in-memory partition.
bench:
    cargo run --release -p stoa-bench -- store

# Compares all benchmarks with their performance targets, and with Redis in the same run. Takes about 35 minutes.
targets:
    cargo run --release -p stoa-bench -- targets --json targets.json

alias bars := targets

# Compares instruction counts of hot paths with the committed baseline. Needs valgrind.
count:
    cargo run --release -p stoa-bench -- micro count

# Runs the demo.
demo:
    cargo run --release -- demo

# Runs the checks required before merging.
ci:
    .ci/run

# Runs the checks required before a release, or some of their parts.
release-checks *PARTS:
    .ci/release {{PARTS}}

# Runs the nightly checks, or some of their parts: new seeds, every injected bug, Spark and Kubernetes.
nightly *PARTS:
    .ci/nightly {{PARTS}}

# Runs the release and nightly checks, or some of their parts.
full *PARTS:
    .ci/full {{PARTS}}
