//! Parses a YAML document within a size that its caller has admitted.

use serde_saphyr::Error;
use serde_saphyr::budget::BudgetBreach;

use super::node::Node;

/// The limits of one document with its aliases expanded.
const NODES_MAX: usize = 250_000;
const SCALAR_BYTES_MAX: usize = 64 << 20;
/// Ordinary YAML has at least this many bytes per node.
const BYTES_PER_NODE: usize = 3;
/// The memory of a node in the tree, without its text.
const NODE_BYTES: usize = 96;

/// The size of the documents that have been parsed, and of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParsedSize {
    /// About the length of their text with aliases expanded.
    pub yaml_bytes: usize,
    /// The bytes that their definitions and the parser need.
    pub memory: usize,
}

/// Starts with a budget that suits the length of the text, and doubles it while that is too small. The size of the
/// document is added to `yaml_bytes`.
pub(super) fn parse_document<E>(
    text: &str,
    yaml_bytes: &mut usize,
    admit: &mut impl FnMut(ParsedSize) -> Result<(), E>,
) -> Result<Result<Node, Error>, E> {
    let (before, mut bytes) = (*yaml_bytes, text.len() + 64);
    loop {
        let (nodes_max, bytes_max) = ((bytes / BYTES_PER_NODE).min(NODES_MAX), bytes.min(SCALAR_BYTES_MAX));
        *yaml_bytes = before + bytes_max;
        admit(ParsedSize { yaml_bytes: *yaml_bytes, memory: 3 * *yaml_bytes + NODE_BYTES * nodes_max })?;
        let parsed = Node::parse(text, nodes_max, bytes_max);
        match parsed.as_ref().err().and_then(breach) {
            Some(BudgetBreach::Nodes { .. }) if nodes_max < NODES_MAX => bytes *= 2,
            Some(BudgetBreach::ScalarBytes { .. }) if bytes_max < SCALAR_BYTES_MAX => bytes *= 2,
            _ => return Ok(parsed),
        }
    }
}

fn breach(error: &Error) -> Option<&BudgetBreach> {
    match error {
        Error::Budget { breach, .. } => Some(breach),
        Error::AliasError { error, .. } => breach(error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_are_expanded_only_as_far_as_the_caller_admits() {
        let text = format!("a: &a [{}]\nb: [{}]\n", "xxxxxxxxxx,".repeat(100), "*a,".repeat(90));
        let parse = |max| {
            let mut bytes = 0;
            let mut admit = |size: ParsedSize| if size.yaml_bytes > max { Err("refused") } else { Ok(()) };
            parse_document(&text, &mut bytes, &mut admit)
                .map(|parsed| (parsed.is_ok(), (90_000..200_000).contains(&bytes)))
        };
        assert_eq!([parse(10 * text.len()), parse(200_000)], [Err("refused"), Ok((true, true))]);
    }
}
