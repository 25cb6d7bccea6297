//! Zone names, and how a caller's zone is matched with those of a cluster. `Zones.java` has the same rules.

use crate::wire::envelope::Empty;
use crate::wire::tagged::Tag;

/// In a `Map` request: asks for [`ZONE_ALIASES`].
pub const WANTS_ZONE_ALIASES: Tag<Empty> = Tag::new(118);
/// The zone aliases in a `Map` response.
pub const ZONE_ALIASES: Tag<ZoneAliases> = Tag::new(118);

/// The name as a cluster stores it. Every release validates it in the metadata log, where hyphens are not allowed.
pub fn stored_name(zone: &str) -> String {
    zone.replace('-', "_")
}

/// Other names by which callers know a cluster's zones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZoneAliases {
    /// Each alias and its zone, as [stored names](stored_name).
    pub pairs: Vec<(String, String)>,
}
crate::wire_struct!(ZoneAliases { pairs: list });

impl ZoneAliases {
    /// The zone meant by a stored name that is not itself a zone. Without aliases, `eu_north_1a` means `a`.
    pub fn zone_of<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        if !self.pairs.is_empty() {
            return self.pairs.iter().find(|(alias, _)| alias == name).map(|(_, zone)| zone.as_str());
        }
        let has_letter =
            matches!(name.as_bytes(), [.., b'0'..=b'9', b'a'..=b'z'] | [.., b'0'..=b'9', b'_', b'a'..=b'z']);
        has_letter.then(|| &name[name.len() - 1..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_letter_of_a_cloud_zone_counts_only_without_aliases() {
        let none = ZoneAliases::default();
        assert_eq!((none.zone_of("eu_north_1a"), none.zone_of("us_central1_b")), (Some("a"), Some("b")));
        for name in ["", "alpha", "rack_a", "eun1_az1", "1å"] {
            assert_eq!(none.zone_of(name), None, "{name}");
        }
        let aliases = ZoneAliases { pairs: vec![("us_east_1c".into(), "b".into())] };
        assert_eq!((aliases.zone_of("us_east_1c"), aliases.zone_of("us_east_1b")), (Some("b"), None));
    }
}
