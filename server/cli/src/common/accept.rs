//! `--accept`, and the question that replaces it in a terminal.

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use stoa_client::AdminError;
use stoa_load::LoadFailure;
use stoa_protocol::consequence::{Accepted, Consequence, ConsequenceKind, Unaccepted};

use crate::common::load_error::FailedLoad;
use crate::common::terminal::{agrees, is_interactive, note, print_line};

/// The kinds of consequences that a command may have.
#[derive(Debug, Clone, Default, Args, Serialize)]
pub struct AcceptArgs {
    /// Proceed despite these kinds of consequences, separated by commas. With any other, a terminal asks and a script
    /// fails. Can be repeated.
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = kind_parser(), hide_possible_values = true)]
    #[serde(serialize_with = "serialize_names")]
    accept: Vec<ConsequenceKind>,
}

impl AcceptArgs {
    pub fn accepted(&self) -> Accepted {
        self.accept.iter().copied().collect()
    }
}

/// Runs an operation. If it is refused for its consequences, and the user accepts them in a terminal, runs it again.
pub(crate) async fn asking<V>(
    mut accepted: Accepted,
    operation: impl AsyncFn(Accepted) -> anyhow::Result<V>,
) -> anyhow::Result<V> {
    loop {
        let result = operation(accepted).await;
        match result.as_ref().err().and_then(refusal_in) {
            Some(refusal) if user_accepts(refusal)? => accepted = refusal.accept,
            _ => return result,
        }
    }
}

/// Returns what is accepted if the user overrules a refusal in a terminal, and otherwise fails with it.
pub(crate) fn ask(refusal: Unaccepted) -> anyhow::Result<Accepted> {
    if user_accepts(&refusal)? { Ok(refusal.accept) } else { Err(refusal.into()) }
}

/// Reports consequences that a command has had, or would have.
pub(crate) fn report<'a>(consequences: impl IntoIterator<Item = &'a Consequence>) {
    consequences.into_iter().for_each(|consequence| note(&consequence.to_string()));
}

/// The refusal that has caused an error, if any.
pub(crate) fn refusal_in(error: &anyhow::Error) -> Option<&Unaccepted> {
    error.chain().find_map(|cause| {
        let load = cause.downcast_ref().or(cause.downcast_ref().map(|load: &FailedLoad| &load.failure));
        match (cause.downcast_ref(), load) {
            (Some(AdminError::Unaccepted(refusal)), _) | (_, Some(LoadFailure::Unaccepted(refusal))) => Some(refusal),
            _ => cause.downcast_ref(),
        }
    })
}

fn user_accepts(refusal: &Unaccepted) -> anyhow::Result<bool> {
    if !is_interactive() {
        return Ok(false);
    }
    refusal.consequences.iter().try_for_each(|consequence| print_line(&consequence.to_string()))?;
    agrees("Accept these consequences?")
}

fn kind_parser() -> impl TypedValueParser<Value = ConsequenceKind> {
    let names = ConsequenceKind::ALL.iter().map(|kind| PossibleValue::new(kind.name()));
    PossibleValuesParser::new(names).try_map(|name| name.parse::<ConsequenceKind>())
}

fn serialize_names<S: serde::Serializer>(kinds: &[ConsequenceKind], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(kinds.iter().map(|kind| kind.name()))
}
