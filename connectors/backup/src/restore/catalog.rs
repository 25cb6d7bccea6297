//! Writes the definitions of a restore, and switches to its staged generations.

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::Wire;
use stoa_protocol::backup::{BackupCommand, RestoreCatalog};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::generation::{Activation, GenerationCommand};

use super::plan::{Action, Plan};
use super::rows::Switches;
use super::sources::placeholder;
use crate::{Error, Manifest};

/// The size of one request, unless a single definition is larger.
const REQUEST_BYTES: usize = 256 << 10;

/// Only what the plan replaces may be overwritten: the cluster refuses a definition that has appeared since.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Method {
    Create,
    Overwrite,
    Switch,
}

pub(super) async fn write<T: Transport>(
    client: &Client<T>,
    manifest: &Manifest,
    plan: &Plan,
    switches: &Switches,
) -> Result<(), Error> {
    for (method, request) in requests(manifest, plan, switches) {
        if method == Method::Switch {
            client.change_generation(&GenerationCommand::Switch(request)).await?;
            continue;
        }
        let base =
            RestoreCatalog { backup: manifest.id, overwrite: method == Method::Overwrite, entries: request.entries };
        client.backup_command_extended(&Extended::new(BackupCommand::RestoreCatalog(base), request.extensions)).await?;
    }
    Ok(())
}

fn requests(manifest: &Manifest, plan: &Plan, switches: &Switches) -> Vec<(Method, Activation)> {
    let mut steps = Vec::from_iter(plan.steps.iter().filter_map(|(entry, action)| {
        match (action, switches.get(&entry.definition.id()).cloned().flatten()) {
            (Action::Create, _) => Some((Method::Create, entry.clone(), None)),
            (Action::Replace, None) => Some((Method::Overwrite, entry.clone(), None)),
            (Action::Replace, generation) => Some((Method::Switch, entry.clone(), generation)),
            _ => None,
        }
    }));
    // Feature groups do not depend on each other. Side by side, their switches go into one command.
    for groups in steps.chunk_by_mut(|one, next| one.1.group.is_some() && next.1.group.is_some()) {
        groups.sort_by_key(|(method, ..)| *method);
    }
    let (mut requests, mut bytes) = (Vec::<(Method, Activation)>::new(), 0);
    for (method, mut entry, generation) in steps {
        if let Definition::Source(source) = &mut entry.definition {
            source.start = placeholder(manifest);
        }
        let own = entry.definition.subject().and_then(|subject| plan.extensions.get_key_value(&subject));
        let extensions = ExtensionMap::from_iter(own.map(|(subject, of)| (subject.clone(), of.clone())));
        let size = entry.to_bytes().len() + extensions.to_bytes().len() + generation.to_bytes().len();
        bytes += size;
        if requests.last().is_none_or(|(last, _)| *last != method || bytes > REQUEST_BYTES) {
            requests.push((method, Activation::default()));
            bytes = size;
        }
        let (_, request) = requests.last_mut().expect("one was just added");
        request.entries.push(entry);
        request.extensions.extend(extensions);
        request.generations.extend(generation);
    }
    requests
}
