//! `STOA_ZONE_ALIASES`. It is not a key of the file, so that one deployment can also start earlier releases.

use stoa_protocol::codec::check_name;
use stoa_protocol::zone::{ZoneAliases, stored_name};

const VARIABLE: &str = "STOA_ZONE_ALIASES";
/// Four for each zone of the largest cluster.
const ALIASES_MAX: usize = 64;

pub(super) fn from_env() -> Result<ZoneAliases, String> {
    parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
        .map_err(|why| format!("the environment variable {VARIABLE} is invalid: {why}"))
}

fn parse(text: &str) -> Result<ZoneAliases, String> {
    let mut aliases = ZoneAliases::default();
    for entry in text.split(',').filter(|entry| !entry.trim().is_empty()) {
        let Some((alias, zone)) = entry.split_once('=').filter(|(alias, _)| !alias.trim().is_empty()) else {
            return Err(format!("{entry:?} is not ALIAS=ZONE, such as eu-north-1a=a"));
        };
        let (alias, zone) = (stored_name(alias.trim()), stored_name(zone.trim()));
        check_name("a zone", &zone).map_err(|error| error.to_string())?;
        // Several zones can share an availability zone, and any of them is then near.
        if aliases.pairs.iter().all(|(known, _)| *known != alias) {
            aliases.pairs.push((alias, zone));
        }
        if aliases.pairs.len() > ALIASES_MAX {
            return Err(format!("it has more than {ALIASES_MAX} aliases"));
        }
    }
    Ok(aliases)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_entry_for_an_alias_wins_and_malformed_entries_are_refused() {
        assert_eq!(parse("x-1c = b, x-1c=c,").unwrap().pairs, [("x_1c".to_owned(), "b".to_owned())]);
        for text in ["a", "=a", "x=", "x=a;y=b"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
