//! Reports of injected bugs.

use clap::Parser;

use stoa_sim::bugs::options::BugsOptions;
use stoa_sim::bugs::report::{Hunted, Told};
use stoa_sim::bugs::table::BUGS;
use stoa_sim::judges::Broken;

#[derive(Parser)]
struct Asked {
    #[command(flatten)]
    options: BugsOptions,
}

fn replayed(hunted: &Hunted<'_>) -> Option<(String, u64, u64)> {
    let command = hunted.replay()?;
    let words = command.strip_prefix("cargo run --release -p stoa-sim -- ").expect("as all others are told");
    let BugsOptions { only, from, seeds, .. } = Asked::try_parse_from(words.split(' ')).expect("it is one").options;
    Some((only.expect("one bug is named"), from, seeds))
}

#[test]
fn a_bug_that_is_not_caught_or_not_needed_comes_with_the_command_that_shows_it_again() {
    let name = BUGS[0].name.to_owned();
    let mut hunted = Hunted::new(&BUGS[0], 3);
    hunted.seeds = 40;
    assert_eq!(replayed(&hunted), Some((name.clone(), 3, 40)), "it was not caught");
    hunted.needed = Some(2);
    assert_eq!(replayed(&hunted), None);
    hunted.clean.push(Told::new(17, &Broken { judge: "any", what: "thing".into() }));
    assert_eq!(replayed(&hunted), Some((name, 17, 1)), "it was not needed");
}

#[test]
fn what_one_program_tells_the_other_is_what_was_seen() {
    let others = vec![Told { seed: 4, judge: "any".into(), what: "a\nthing".into() }];
    let mut hunted = Hunted::new(&BUGS[1], 3);
    (hunted.seeds, hunted.reached, hunted.caught, hunted.needed, hunted.others) = (9, 8, 7, Some(2), others);
    let line = hunted.to_line();
    assert!(!line.contains('\n'));
    let again = Hunted::from_line(&line).unwrap();
    assert_eq!((again.bug().name, again.from, again.to_line()), (BUGS[1].name, 3, line));
    assert!(Hunted::from_line("{\"name\": \"NoSuchBug\"}").is_err());
    assert!(Hunted::from_line("thread main panicked").is_err());
}
