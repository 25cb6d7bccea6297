//! The controller as a process. These tests also make `cargo test` build it for the Kubernetes tests.

use std::process::Command;

#[test]
fn a_missing_setting_is_one_json_error() {
    let mut controller = Command::new(env!("CARGO_BIN_EXE_stoa-controller"));
    let output = controller.env_clear().env("STOA_LOG_FORMAT", "json").output().unwrap();
    let line: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(line["level"], "ERROR");
    assert_eq!(line["message"], "STOA_CONTROLLER_SETTINGS is not set; see --help: environment variable not found");
}
