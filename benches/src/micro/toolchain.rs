//! Identifies the toolchain and platform, which affect the instruction counts of the same source.

use std::process::Command;

use serde::{Deserialize, Serialize};

/// Counts are comparable only if all of these fields are equal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Toolchain {
    /// The compiler version.
    pub rustc: String,
    /// The flags for all crates.
    pub rustflags: String,
    /// The target triple.
    pub target: String,
    /// The CPU features that checksums and memory copies select at run time.
    pub cpu: String,
    /// The version of the C library, whose memory copies are counted.
    pub libc: String,
    /// The valgrind version.
    pub valgrind: String,
}

impl Toolchain {
    /// Describes this binary and machine, with the given valgrind version.
    pub fn here(valgrind: &str) -> Self {
        Self {
            rustc: env!("STOA_BENCH_RUSTC").into(),
            rustflags: env!("STOA_BENCH_RUSTFLAGS").into(),
            target: env!("STOA_BENCH_TARGET").into(),
            cpu: cpu(),
            libc: libc(),
            valgrind: valgrind.into(),
        }
    }

    /// Returns one line per field that differs, with the baseline's value and the current one.
    pub fn differences(&self, ours: &Self) -> Vec<String> {
        let pairs = [
            ("rustc", &self.rustc, &ours.rustc),
            ("rustflags", &self.rustflags, &ours.rustflags),
            ("target", &self.target, &ours.target),
            ("cpu", &self.cpu, &ours.cpu),
            ("libc", &self.libc, &ours.libc),
            ("valgrind", &self.valgrind, &ours.valgrind),
        ];
        let differ = pairs.into_iter().filter(|(_, theirs, ours)| theirs != ours);
        differ.map(|(name, theirs, ours)| format!("{name}: the baseline has {theirs:?}, here is {ours:?}")).collect()
    }
}

/// Whether this is a fully optimized build. Counts of other builds are meaningless.
pub fn is_optimized() -> bool {
    env!("STOA_BENCH_OPT_LEVEL") == "3" && !cfg!(debug_assertions)
}

/// The CPU features that the code detects at run time and that valgrind passes through.
#[cfg(target_arch = "x86_64")]
fn cpu() -> String {
    let features = [
        ("avx2", is_x86_feature_detected!("avx2")),
        ("bmi2", is_x86_feature_detected!("bmi2")),
        ("pclmulqdq", is_x86_feature_detected!("pclmulqdq")),
        ("sse4.2", is_x86_feature_detected!("sse4.2")),
    ];
    let has: Vec<_> = features.into_iter().filter_map(|(name, has)| has.then_some(name)).collect();
    has.join(" ")
}

#[cfg(not(target_arch = "x86_64"))]
fn cpu() -> String {
    String::new()
}

/// The glibc version, or an empty string if the system does not report one.
fn libc() -> String {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_show_both_values() {
        let ours = Toolchain::here("valgrind-3.19.0");
        assert!(ours.differences(&ours).is_empty());
        let theirs = Toolchain { rustc: "rustc 1.2.3".into(), valgrind: "valgrind-3.0.0".into(), ..ours.clone() };
        let lines = theirs.differences(&ours);
        assert_eq!(lines.len(), 2);
        assert!(lines[0].contains("rustc 1.2.3") && lines[0].contains(&ours.rustc), "{lines:?}");
        assert_eq!(lines[1], "valgrind: the baseline has \"valgrind-3.0.0\", here is \"valgrind-3.19.0\"");
    }
}
