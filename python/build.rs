//! Copies the `stoa` program to `OUT_DIR`, from where maturin adds it to the wheel.
//!
//! `STOA_PROGRAM` names the program; `build_backend.py`, `check` and the packaging scripts set it. Without it, as in a plain
//! `maturin build`, this script builds the program, which then shares no compiled crates with the extension.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

fn main() {
    if env::var_os("CARGO_FEATURE_PROGRAM").is_none() {
        return println!("cargo::rerun-if-changed=build.rs");
    }
    println!("cargo::rerun-if-env-changed=STOA_PROGRAM");
    let out = PathBuf::from(variable("OUT_DIR"));
    let program = env::var_os("STOA_PROGRAM").map_or_else(|| build(&out), PathBuf::from);
    println!("cargo::rerun-if-changed={}", program.display());
    if let Err(error) = fs::copy(&program, out.join("stoa")) {
        panic!("copying the program {} (STOA_PROGRAM): {error}", program.display());
    }
}

fn build(out: &Path) -> PathBuf {
    let root = Path::new(&variable("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("python/ has a parent");
    let mut dir = root.join("target");
    // The Cargo process that runs this script has locked its target directory. A second one would deadlock there.
    if dir.canonicalize().is_ok_and(|dir| out.canonicalize().is_ok_and(|out| out.starts_with(dir))) {
        dir.push("wheel-program");
    }
    let mut cargo = Command::new(variable("CARGO"));
    cargo.current_dir(&root).args(["build", "--release", "--locked", "--package", "stoa", "--target-dir"]).arg(&dir);
    cargo.env("CARGO_BUILD_BUILD_DIR", &dir);
    // These variables apply to the extension. Passing them on would recompile the crates that the workspace has built.
    for name in ["CARGO_ENCODED_RUSTFLAGS", "CARGO_BUILD_TARGET", "RUSTC_WORKSPACE_WRAPPER"] {
        cargo.env_remove(name);
    }
    if variable("TARGET") != variable("HOST") {
        cargo.args(["--target", &variable("TARGET")]);
        dir.push(variable("TARGET"));
    }
    assert!(cargo.status().is_ok_and(|status| status.success()), "the program was not built: {cargo:?}");
    // Only the nested Cargo knows whether the program is up to date. Naming a missing file reruns this script every time.
    println!("cargo::rerun-if-changed={}", out.join("always").display());
    dir.join("release/stoa")
}

fn variable(name: &str) -> String {
    env::var(name).expect("cargo sets it for build scripts")
}
