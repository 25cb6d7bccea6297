//! Loads definitions from several files and directories, such as a team's repository.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extended;

use super::parse::{load_extended, parse_extended, without_extensions};

/// Where definitions come from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    /// A YAML file, a Python file or a directory.
    Path(PathBuf),
    /// YAML in memory.
    Text {
        /// Its name in messages. It need not be unique.
        name: String,
        /// The documents.
        yaml: String,
    },
}

impl Input {
    fn name(&self) -> String {
        match self {
            Self::Path(path) => path.display().to_string(),
            Self::Text { name, .. } => name.clone(),
        }
    }
}

/// Loads the given files, and all .yaml and .yml files under the given directories, skipping names that start with a
/// dot. A Python file in a directory must be given too. Returns the definitions in dependency order.
///
/// # Errors
/// If any file is unreadable or invalid. The message lists the errors of all YAML files.
pub fn load_files(paths: &[PathBuf]) -> anyhow::Result<Vec<Definition>> {
    let names = Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(", ");
    Ok(without_extensions(&names, load_files_extended(paths)?)?)
}

/// Like [`load_files`], but accepts options that are stored as extensions.
pub fn load_files_extended(paths: &[PathBuf]) -> anyhow::Result<Extended<Vec<Definition>>> {
    let python = std::env::var_os("STOA_PYTHON").unwrap_or_else(|| "python3".into());
    load_inputs(paths.iter().cloned().map(Input::Path).collect(), &|| Command::new(&python))
}

/// Like [`load_files_extended`], for paths and texts. `python` returns the interpreter that runs .py files.
pub fn load_inputs(inputs: Vec<Input>, python: &dyn Fn() -> Command) -> anyhow::Result<Extended<Vec<Definition>>> {
    let mut files = Vec::new();
    let mut unnamed_scripts = Vec::new();
    for input in inputs {
        let Input::Path(path) = input else {
            files.push(input);
            continue;
        };
        if !path.is_dir() {
            // A named file is loaded whatever its extension is.
            files.push(Input::Path(path));
            continue;
        }
        let (scripts, yaml): (Vec<_>, Vec<_>) = definition_files(&path)?.into_iter().partition(|file| is_python(file));
        ensure!(!scripts.is_empty() || !yaml.is_empty(), "{} has no .yaml file", path.display());
        files.extend(yaml.into_iter().map(Input::Path));
        unnamed_scripts.extend(scripts);
    }
    check_scripts_are_named(unnamed_scripts, &files)?;
    let (mut all, mut problems) = (Extended::<Vec<Definition>>::default(), Vec::new());
    let mut given: BTreeMap<DefinitionId, usize> = BTreeMap::new();
    for (at, file) in files.iter().enumerate() {
        let found = match file {
            Input::Path(path) if is_python(path) => {
                parse_extended(&format!("{} as YAML", path.display()), &run_python(python(), path)?)
            }
            Input::Path(path) => load_extended(path),
            Input::Text { name, yaml } => parse_extended(name, yaml),
        };
        // A file may be reached twice, by its name and through its directory.
        let is_same = |other: usize| other == at || (matches!(file, Input::Path(_)) && files[other] == *file);
        match found {
            Err(errors) => problems.push(errors.to_string()),
            Ok(found) => {
                all.extensions.extend(found.extensions);
                all.omissions.extend(found.omissions);
                for definition in found.base {
                    if let Some(first) = given.insert(definition.id(), at).filter(|first| !is_same(*first)) {
                        let (file, first) = (file.name(), files[first].name());
                        problems
                            .push(format!("{file}: {} is already defined in {first}; define it once", definition.id()));
                    }
                    all.base.push(definition);
                }
            }
        }
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("\n"));
    }
    Ok(all.map(in_order))
}

/// Runs a Python definition file, and returns the YAML that it prints. Because it executes code, a file is run only if
/// it is named explicitly, never because it is in a directory.
fn run_python(mut python: Command, file: &Path) -> anyhow::Result<String> {
    let ran = python
        .args(["-m", "stoa.definitions"])
        .arg(Path::new(".").join(file))
        .env("PYTHONIOENCODING", "utf-8")
        .output();
    let doing = || {
        format!(
            "running {} with {}; set STOA_PYTHON to a Python interpreter that has the stoa package",
            file.display(),
            python.get_program().display()
        )
    };
    let ran = ran.with_context(doing)?;
    if !ran.status.success() {
        bail!("{}\n{}", doing(), String::from_utf8_lossy(&ran.stderr).trim_end());
    }
    String::from_utf8(ran.stdout).with_context(doing)
}

/// Sorts definitions so that each comes after those that it may refer to.
pub fn in_order(mut definitions: Vec<Definition>) -> Vec<Definition> {
    definitions.sort_by_key(rank);
    definitions
}

/// The sort key for dependency order. A definition refers only to those of a lower rank.
fn rank(definition: &Definition) -> u8 {
    match definition.id() {
        DefinitionId::Of(Subject::Project(_)) => 0,
        DefinitionId::Of(Subject::Entity(_)) => 1,
        DefinitionId::Of(Subject::Group(_)) => 2,
        DefinitionId::Grant(_) => 3,
        DefinitionId::Of(Subject::View(_) | Subject::Source(_)) => 4,
        DefinitionId::About(_) | DefinitionId::History(_) | DefinitionId::Location(_) => 5,
    }
}

fn is_python(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "py")
}

/// The YAML and Python files under a directory. Python modules and packages whose names start with `_` are left out.
fn definition_files(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let reading = || format!("reading {}", directory.display());
    let entries: Result<Vec<_>, _> = std::fs::read_dir(directory).with_context(reading)?.collect();
    let mut entries: Vec<PathBuf> = entries.with_context(reading)?.into_iter().map(|entry| entry.path()).collect();
    entries.sort();
    let mut files = Vec::new();
    for path in entries {
        let starts_with = |sign| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(sign));
        let is_yaml = path.extension().is_some_and(|end| end == "yaml" || end == "yml");
        if starts_with('.') {
            continue;
        }
        if path.is_dir() {
            files.extend(definition_files(&path)?.into_iter().filter(|file| !(starts_with('_') && is_python(file))));
        } else if is_yaml || (is_python(&path) && !starts_with('_')) {
            files.push(path);
        }
    }
    Ok(files)
}

/// Fails unless each Python file that was found in a directory is also among the inputs. Skipping it would leave out
/// its definitions, which `--delete` then deletes.
fn check_scripts_are_named(mut scripts: Vec<PathBuf>, inputs: &[Input]) -> anyhow::Result<()> {
    let named = inputs.iter().filter_map(|input| if let Input::Path(path) = input { Some(path) } else { None });
    let named = Vec::from_iter(named.filter(|path| is_python(path)).filter_map(|path| path.canonicalize().ok()));
    scripts.retain(|script| !script.canonicalize().is_ok_and(|script| named.contains(&script)));
    ensure!(
        scripts.is_empty(),
        "a Python file in a directory is run only if it is named too: {}. Add it to the arguments, or start its name \
         with an underscore if it has no definitions",
        Vec::from_iter(scripts.iter().map(|script| script.display().to_string())).join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_read_recursively_and_each_files_errors_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        put("a/view.yaml", "kind: grant\nproject: shop\ngroup: row@1\nfeatures: [x]\nto: crm\n");
        put("b/projects.yml", "kind: project\nname: shop\nowner: us\n---\nkind: project\nname: crm\n");
        put("b/README.md", "no definition");
        put(".git/config.yaml", "no definition");
        let all = load_files(&[dir.path().to_owned()]).unwrap();
        let ids: Vec<String> = all.iter().map(|definition| definition.id().to_string()).collect();
        let grant = "grant of shop/row@1 to crm: x";
        assert_eq!(ids, ["project shop", "project crm", grant, "metadata of project shop"]);
        put("c.yaml", "kind: project\nname: shop\n");
        put("d.yaml", "kind: projekt\n");
        let problems = load_files(&[dir.path().to_owned()]).unwrap_err().to_string();
        assert!(
            problems.contains("c.yaml: project shop is already defined in") && problems.contains("d.yaml:1:7: "),
            "{problems}"
        );
        assert!(load_files(&[dir.path().join("e")]).is_err());
    }

    #[test]
    fn a_python_file_in_a_directory_must_be_named_or_marked_as_a_module() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("shop.yaml"), "kind: project\nname: shop\n").unwrap();
        std::fs::write(dir.path().join("taste.py"), "").unwrap();
        let python = || {
            let mut shell = Command::new("sh");
            shell.args(["-c", "echo '{kind: project, name: taste}'", "--"]);
            shell
        };
        let load = |names: &[&str]| {
            let inputs = names.iter().map(|name| Input::Path(dir.path().join(name)));
            load_inputs(inputs.collect(), &python).map(|loaded| loaded.base.len()).map_err(|error| error.to_string())
        };
        assert!(load(&["."]).unwrap_err().contains("taste.py. Add it"));
        assert_eq!(load(&[".", "taste.py"]), Ok(2));
        std::fs::rename(dir.path().join("taste.py"), dir.path().join("_taste.py")).unwrap();
        assert_eq!(load(&["."]), Ok(1));
    }
}
