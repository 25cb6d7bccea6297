use stoa_protocol::failover::{Assignment, FailoverCommand, Takeover, UNKNOWN_CLUSTER};

use super::*;

const FORCED: u64 = 1 << 50;
const ELSEWHERE: Option<ErrorCode> = Some(ErrorCode::WrongCluster);

impl Cluster {
    fn failover(&mut self, command: FailoverCommand) -> Result<(), ErrorBody> {
        self.run(|catalog, context| catalog.failover(&command, context))
    }

    fn take_over(&mut self, cluster: &str, term: u64) {
        self.failover(FailoverCommand::TakeOver(Takeover::new("crm", cluster, term))).unwrap();
    }

    fn assign(&mut self, name: &str, locations: Vec<Location>) -> Result<(), ErrorBody> {
        self.failover(FailoverCommand::Assign(Assignment::new(77, info(name), locations)))
    }

    fn promote(&mut self, to: &str) -> Command {
        Command::FinishPromotion(("crm".into(), self.federate(Command::Promote(("crm".into(), to.into()))).unwrap().id))
    }

    fn restored(name: &str, location: Location) -> Self {
        let mut cluster = Self { catalog: state().catalog, next_id: 7, version: 1 };
        cluster.assign(name, vec![location]).unwrap();
        cluster.edit(&[profile()], &[]).unwrap();
        cluster
    }
}

/// Project crm is in `a`, and `b` mirrors it.
fn mirrored() -> [Cluster; 3] {
    let [mut home, mut a, mut b] = federation();
    home.edit(&[located("crm", "a", &["b"])], &[]).unwrap();
    a.sync(&home);
    b.sync(&home);
    b.fill_mirror();
    [home, a, b]
}

fn relocations(home: &Cluster, name: &str, member: &Cluster) -> Relocations {
    let with_rows = &BTreeSet::from(["crm".to_owned()]);
    let home = JoinSide { name: "home", catalog: &home.catalog, with_rows };
    Relocations::new(home, JoinSide { name, catalog: &member.catalog, with_rows })
}

#[test]
fn a_fenced_copy_outlasts_its_mirror_setting_until_it_is_discarded() {
    let [mut home, mut a, mut b] = mirrored();
    let before = a.profile().unwrap().clone();
    [&mut b, &mut home].into_iter().for_each(|cluster| cluster.take_over("b", FORCED));
    home.edit(&[located("crm", "b", &[])], &[]).unwrap();
    assert!(a.catalog.is_deposed_by(&home.catalog.location("crm")));
    a.take_over("b", FORCED);

    assert!(a.sync(&home)[0].contains("stoa federation discard crm"));
    assert_eq!([a.write_error(), a.read_error(0), b.write_error()], [ELSEWHERE, ELSEWHERE, None]);
    assert_eq!(a.profile().map(|of| (of.id, of.schema_version)), Some((before.id, before.schema_version + 1)));
    assert!(a.federate(Command::Claim(before.id)).is_err() && a.federate(Command::Leave).is_err());
    a.failover(FailoverCommand::Discard("crm".into())).unwrap();
    assert_eq!(a.read_error(0), Some(ErrorCode::NotReady));
    assert_eq!((a.sync(&home), a.profile()), (vec![], None));
}

#[test]
fn forcing_a_pending_move_is_not_a_handover() {
    let [mut home, mut a, _] = mirrored();
    let finish = home.promote("b");
    a.sync(&home);
    let mut finished = home.clone();
    finished.federate(finish.clone()).unwrap();
    home.take_over("b", FORCED);
    assert!(home.federate(finish).is_err());
    assert_eq!([finished, home].map(|home| a.catalog.is_deposed_by(&home.catalog.location("crm"))), [false, true]);
    a.take_over("b", FORCED);
    assert_eq!((a.catalog.federation().unwrap().mirrors.len(), a.read_error(0)), (1, ELSEWHERE));
}

#[test]
fn terms_keep_rising_after_a_forced_promotion() {
    let [mut home, _, mut b] = mirrored();
    let old = home.catalog.location("crm");
    [&mut b, &mut home].into_iter().for_each(|cluster| cluster.take_over("b", FORCED));
    assert!(home.assign("home", vec![old]).is_err());
    let finish = home.promote("a");
    b.sync(&home);
    home.federate(finish).unwrap();
    // A delayed report of the forced promotion changes nothing.
    home.take_over("b", FORCED);
    assert!(!b.catalog.is_deposed_by(&home.catalog.location("crm")));
    assert_eq!((b.sync(&home), b.write_error(), b.read_error(0)), (vec![], ELSEWHERE, None));
}

#[test]
fn a_fenced_copy_can_be_promoted_again() {
    let [_, mut a, _] = mirrored();
    let id = a.profile().unwrap().id;
    a.take_over("b", FORCED);
    a.take_over("a", FORCED + 2);
    assert_eq!((a.profile().unwrap().id, a.write_error(), a.catalog.is_fenced(id)), (id, None, false));
}

#[test]
fn a_restored_home_learns_the_newest_location_in_any_order_of_joins() {
    let [lost, a, mut b] = mirrored();
    b.take_over("b", FORCED);
    let at = |cluster| Location::from(LocationDefinition::new("crm", cluster));
    for saved in [lost.catalog.location("crm"), at(UNKNOWN_CLUSTER), at("home")] {
        for order in [[("a", &a), ("b", &b)], [("b", &b), ("a", &a)]] {
            let mut home = Cluster::restored("home", saved.clone());
            assert_eq!(home.write_error().is_none(), saved == at("home"));
            for (name, member) in order {
                let (found, mut member) = (relocations(&home, name, member), member.clone());
                home.assign("home", found.home).unwrap();
                member.assign(name, found.member).unwrap();
                assert_eq!(member.catalog.primary("crm"), home.catalog.primary("crm"));
                assert_eq!(plan(&home.catalog, (name, &member.catalog)).conflicts, [""; 0]);
                home.federate(Command::AddCluster(info(name))).unwrap();
            }
            assert_eq!(home.catalog.location("crm"), b.catalog.location("crm"));
            assert_eq!(home.catalog.is_fenced(home.profile().unwrap().id), saved == at("home"));
        }
    }
}

#[test]
fn a_project_of_the_same_name_in_a_new_member_is_not_relocated() {
    let ([home, ..], new_member) = (mirrored(), Cluster { catalog: state().catalog, ..Cluster::default() });
    assert_eq!(relocations(&home, "c", &new_member), Relocations::default());
}

#[test]
fn a_restored_cluster_keeps_its_projects_under_a_new_name() {
    let mut cluster = Cluster::restored("a", LocationDefinition::new("crm", "a").into());
    cluster.assign("c", vec![]).unwrap();
    assert_eq!((cluster.catalog.primary("crm"), cluster.write_error()), ("c", None));
}
