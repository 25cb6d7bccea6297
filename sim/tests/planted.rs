//! Only a build with the feature `planted` contains the injected bugs.

use std::process::Command;

/// Whether Cargo enables the injected bugs for a command with these arguments.
fn has_injected_bugs(args: &[&str]) -> bool {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--offline", "--prefix", "none", "--format", "{p} has [{f}]"]).args(args);
    let tree = tree.output().expect("cargo built this test");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let tree = String::from_utf8(tree.stdout).expect("names of crates and features are text");
    let mut lines = tree.lines().filter(|line| line.starts_with("stoa-planted ")).peekable();
    assert!(lines.peek().is_some(), "everything depends on it:\n{tree}");
    lines.any(|line| line.ends_with(" has [planted]"))
}

#[test]
fn injected_bugs_are_compiled_only_with_their_feature() {
    // The packages that the README and CI build, separately and together, and the whole workspace.
    for args in [&["-p", "stoa"][..], &["-p", "stoa-sim"], &["-p", "stoa", "-p", "stoa-sim"], &["--workspace"]] {
        assert!(!has_injected_bugs(args), "{args:?}");
    }
    assert!(has_injected_bugs(&["-p", "stoa-sim", "--features", "planted"]), "this test can fail");
}
