//! The folders of a crate are layers: each imports only from those below it.

use std::collections::BTreeMap;
use std::path::Path;

use stoa_tests::repository;

use super::{identifiers, rust_files};

/// The folders of each crate, lowest first.
const LAYERS: &[(&str, &[&str])] = &[
    ("protocol", &["wire", "topology", "values", "model", "expression", "rows", "options", "control", "rpc", "compat"]),
    ("store", &["memory", "index", "layout", "command", "format", "table", "read", "partition", "snapshot", "models"]),
    ("raft", &["runtime", "wal", "log", "snapshot", "machine", "network", "replica"]),
    ("client", &["cluster", "read", "write", "log", "stream", "admin"]),
    (
        "server/node",
        &["context", "access", "replicas", "metadata", "writes", "reads", "maintenance", "placement", "requests"],
    ),
];

#[test]
fn no_folder_imports_from_a_folder_above_it() -> anyhow::Result<()> {
    let mut problems = Vec::new();
    for (name, layers) in LAYERS {
        let src = repository(name).join("src");
        let root = std::fs::read_to_string(src.join("lib.rs"))?;
        let exported = reexports(&root);
        for file in rust_files(&src)?.iter().filter(|file| !is_test(file.strip_prefix(&src).unwrap_or(file))) {
            let path = file.strip_prefix(&src)?;
            let Some(folder) = path.parent().and_then(|dir| dir.iter().next()?.to_str()) else { continue };
            let Some(own) = layers.iter().position(|layer| *layer == folder) else {
                problems.push(format!("{name}/src/{folder} is not listed in LAYERS"));
                continue;
            };
            for used in crate_paths(&std::fs::read_to_string(file)?) {
                let used = if layers.contains(&&*used) { &used } else { *exported.get(&*used).unwrap_or(&"") };
                if layers[own + 1..].contains(&used) {
                    problems.push(format!("{name}/src/{} imports from {used}", path.display()));
                }
            }
        }
    }
    problems.dedup();
    assert!(problems.is_empty(), "move what they share to a lower folder:\n{}", problems.join("\n"));
    Ok(())
}

#[test]
fn grouped_imports_count_but_comments_and_unit_tests_do_not() {
    let source =
        "use crate::{a::{x, y}, B};\n// crate::c\nfn f() { crate::d::g() }\n#[cfg(test)]\nmod tests { crate::e }";
    assert_eq!(crate_paths(source), ["a", "B", "d"]);
    assert_eq!(reexports("pub use a::x::{B, C};\nuse d::E;"), [("x", "a"), ("B", "a"), ("C", "a")].into());
}

/// Tests may assemble several layers.
fn is_test(path: &Path) -> bool {
    path.iter().filter_map(|part| part.to_str()).any(|part| part.contains("tests") || part.starts_with("test_"))
}

/// The first segment of each path that starts at the crate root.
fn crate_paths(source: &str) -> Vec<String> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = Vec::from_iter(product.lines().map(|line| line.split("//").next().unwrap_or_default())).join("\n");
    let mut found = Vec::new();
    for rest in code.split("crate::").skip(1) {
        let (mut depth, mut starts) = (0, vec![0]);
        for (at, c) in rest.char_indices().take_while(|_| rest.starts_with('{')) {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match c {
                '}' if depth == 0 => break,
                ',' if depth == 1 && !rest[at + 1..].trim_start().starts_with('}') => starts.push(at),
                _ => {}
            }
        }
        found.extend(starts.into_iter().filter_map(|at| identifiers(&rest[at..]).next()).map(str::to_owned));
    }
    found
}

/// The folder of each name that the crate root re-exports.
fn reexports(root: &str) -> BTreeMap<&str, &str> {
    let mut folders = BTreeMap::new();
    for item in root.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let mut names = identifiers(item).skip_while(|name| ["self", "crate"].contains(name));
        let folder = names.next().unwrap_or_default();
        folders.extend(names.map(|name| (name, folder)));
    }
    folders
}
