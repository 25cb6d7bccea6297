//! A CSV file, or the parts of a directory, with columns whose types must be inferred.

use std::path::Path;

use crate::columns::{Columns, FileColumns};
use crate::csv::{CsvFile, Field};
use crate::error::LoadError;
use crate::options::TextOptions;
use crate::parts::PartFile;
use crate::value_format::{Hints, TypeInference};

pub(crate) struct CsvParts {
    /// The columns of the first part, followed by those in directory names below the path.
    pub names: Vec<String>,
    pub parts: Vec<CsvPart>,
}

pub(crate) struct CsvPart {
    pub file: PartFile,
    pub csv: CsvFile,
    pub found: FileColumns,
    /// The position of each of [`CsvParts::names`] in this part.
    pub positions: Vec<usize>,
}

impl CsvParts {
    /// Rejects parts whose columns differ other than in order, case and separators. Directory names above `path` count
    /// only if they are `wanted`.
    pub fn new(path: &Path, files: Vec<(PartFile, CsvFile)>, wanted: &[String]) -> Result<Self, LoadError> {
        let (mut names, mut parts) = (Vec::new(), Vec::<CsvPart>::new());
        for (file, csv) in files {
            let mut found = FileColumns { names: csv.names().to_vec(), is_text: true, ..FileColumns::default() };
            found.add_folders(&file.folders_below(path, wanted));
            if parts.is_empty() {
                names.clone_from(&found.names);
            }
            let differs =
                |columns| LoadError::Parts { path: file.path.clone(), other: parts[0].file.path.clone(), columns };
            let position = |(at, name): (usize, &String)| match found.names.get(at) == Some(name) {
                true => Ok(at),
                false => {
                    crate::plain_name::position(&found.names, name).ok_or_else(|| differs(format!("no column {name}")))
                }
            };
            let positions: Vec<usize> = names.iter().enumerate().map(position).collect::<Result<_, _>>()?;
            if let Some(extra) = (0..found.names.len()).find(|at| !positions.contains(at)) {
                return Err(differs(format!("a column {}", found.names[extra])));
            }
            parts.push(CsvPart { file, csv, found, positions });
        }
        Ok(Self { names, parts })
    }

    pub fn hints(&self, text: &TextOptions) -> Hints {
        Hints { delimiter: self.parts[0].csv.dialect().delimiter, decimal: text.decimal, dates: text.dates }
    }

    /// Runs type inference over all parts, starting from the `empty` states. Positions, including those in `columns`,
    /// refer to [`Self::names`].
    pub fn infer_types(
        &self,
        columns: &Columns,
        empty: &[(usize, TypeInference)],
    ) -> Result<Vec<TypeInference>, LoadError> {
        let mut all = Vec::from_iter(empty.iter().map(|(_, inference)| inference.clone()));
        for part in self.parts.iter().filter(|_| !empty.is_empty()) {
            let (in_file, folders) = (part.found.in_file(), part.found.values_of(&part.file.folders));
            let own = empty.iter().map(|(at, inference)| (part.positions[*at], inference.clone()));
            let own = Vec::from_iter(own.filter(|(at, _)| *at < in_file));
            let mut filled = part.csv.infer_types(&part.locate(columns), &own)?.into_iter();
            for (inference, (at, _)) in all.iter_mut().zip(empty) {
                match part.positions[*at].checked_sub(in_file) {
                    Some(folder) => {
                        inference.observe(&Field::quoted(folders[folder].as_deref().unwrap_or_default()), 1)
                    }
                    None => inference.merge(&filled.next().expect("one for each column in the file").1),
                }
            }
        }
        Ok(all)
    }
}

impl CsvPart {
    /// The same columns, with their positions in this part.
    pub fn locate(&self, columns: &Columns) -> Columns {
        let mut own = columns.clone();
        let keys = own.keys.iter_mut().map(|key| &mut key.column);
        let features = own.features.iter_mut().map(|feature| &mut feature.column);
        keys.chain(features)
            .chain(own.event_time.iter_mut().map(|(_, at)| at))
            .for_each(|at| *at = self.positions[*at]);
        own
    }
}
