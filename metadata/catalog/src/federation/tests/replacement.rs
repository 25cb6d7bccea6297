use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::generation::{Activation, Cause, Fill};
use stoa_protocol::versions::GENERATIONS_VERSION;

use super::*;

impl Cluster {
    fn stage(&mut self, features: &[&str], cause: Cause) -> FeatureGroupId {
        let definition = Definition::Group(group(features));
        let entry = CatalogEntry { definition, group: None, about: None, grants: vec![], keys: vec![] };
        self.run(|catalog, context| catalog.stage(&entry, Fill::new(cause, 1, 0), context)).unwrap();
        self.catalog.other_generations(self.profile().unwrap().id).next().unwrap().id
    }

    fn switch(&mut self, id: FeatureGroupId) -> Result<(), ErrorBody> {
        let (before, revision, mut activation) =
            (self.catalog.clone(), MapVersion(self.version + 1), Activation::default());
        activation.generations.push((id, None));
        self.run(|catalog, context| {
            catalog.seal(id)?;
            catalog.switch(&activation, (0, &|_| Vec::new()), context)?;
            catalog.record_replacements(&before, revision);
            Ok(())
        })
    }

    fn sync_staging(&mut self, home: &Self, outdated: &[FeatureGroupId], version: u32) -> Replacements {
        (0..3).fold(Replacements::new(), |_, _| {
            let (steps, replacements) = self.catalog.plan_sync(&home.catalog.share_for_staging("a"), outdated, version);
            let steps = Steps { federation: 9, revision: MapVersion(home.version), steps };
            assert_eq!(self.federate(Command::Sync(steps)).unwrap().failures, [""; 0]);
            replacements
        })
    }

    /// The number of features, and of personal ones.
    fn shape(&self) -> (usize, usize) {
        let (group, about) = (self.profile().unwrap(), self.catalog.about(&profile().subject().unwrap()));
        (group.features.len(), about.map_or(0, |about| about.personal_features(group).len()))
    }
}

/// The home cluster has restored a schema without the personal `income`. Member `a` has a mirror, and has not
/// synchronized yet.
fn restored() -> (Cluster, Cluster) {
    let [mut home, mut a, _] = federation();
    home.edit(&[], &[profile()]).unwrap();
    let about =
        About { features: vec![AboutFeature::personal("income")], ..About::nothing(profile().subject().unwrap()) };
    home.edit(&[located("crm", "home", &["a"]), profile(), Definition::About(about)], &[]).unwrap();
    assert_eq!(a.sync(&home), [""; 0]);
    a.fill_mirror();
    let staged = home.stage(&["age"], Cause::Restore);
    home.switch(staged).unwrap();
    (home, a)
}

#[test]
fn a_mirror_serves_with_its_marks_until_it_switches() {
    let (home, mut a) = restored();
    let replacements = a.sync_staging(&home, &[], GENERATIONS_VERSION);
    assert_eq!(replacements, [(a.profile().unwrap().id, group(&["age"]))].into());
    let staged = a.stage(&["age"], Cause::Mirror);
    let epoch = a.federate(Command::Claim(staged)).unwrap().id;
    assert_eq!((a.shape(), a.read_error(1)), ((2, 1), None));
    assert!(a.catalog.check_readable(staged, &[0]).is_err());

    let (mut early, mut superseded) = (a.clone(), a.clone());
    early.switch(staged).unwrap();
    assert_eq!(early.read_error(0), Some(ErrorCode::NotReady));
    superseded.fill_mirror();
    assert_eq!(superseded.switch(staged).unwrap_err().code, ErrorCode::NotFound);

    a.federate(Command::Ready(((staged, epoch), FeatureSet::ALL))).unwrap();
    a.switch(staged).unwrap();
    assert_eq!((a.shape(), a.read_error(0)), ((1, 0), None));
    assert_eq!(a.catalog.plan_sync(&home.catalog.share_for_staging("a"), &[], GENERATIONS_VERSION), Default::default());
}

#[test]
fn old_rows_keep_their_mark_if_the_name_is_reused_without_one() {
    let (mut home, mut a) = restored();
    home.edit(&[profile()], &[]).unwrap();
    let ids = (a.profile().unwrap().id, home.profile().unwrap().id);
    assert_eq!(a.catalog.losing_personal_marks(&home.catalog.share("a")), [ids]);
    a.sync_staging(&home, &[ids.0], GENERATIONS_VERSION);
    assert_eq!((a.shape(), home.shape()), ((2, 1), (2, 0)));
}

#[test]
fn an_older_member_gets_no_rows_until_it_has_deleted_its_copy() {
    let (mut home, mut older) = restored();
    let is_served = |home: &Cluster| home.catalog.check_replacement_confirmed("a", home.profile().unwrap()).is_ok();
    let mut upgrading = older.clone();
    assert_eq!(older.sync(&home), [""; 0]);
    upgrading.sync_staging(&home, &[], GENERATIONS_VERSION - 1);
    for member in [older, upgrading] {
        assert_eq!((member.shape(), member.read_error(0)), ((1, 0), Some(ErrorCode::NotReady)));
    }
    assert!(!is_served(&home));
    home.federate(Command::Acknowledge(("a".into(), (Default::default(), MapVersion(home.version))))).unwrap();
    assert!(is_served(&home));
}

#[test]
fn the_switch_of_a_mirror_at_home_undoes_no_schema_change() {
    let [mut home, ..] = federation();
    home.edit(&[located("crm", "a", &["home"])], &[]).unwrap();
    let staged = home.stage(&["age", "income"], Cause::Mirror);
    home.clone().switch(staged).unwrap();
    home.edit(&[Definition::Group(group(&["age", "income", "visits"]))], &[]).unwrap();
    assert_eq!(home.switch(staged).unwrap_err().code, ErrorCode::Conflict);
}
