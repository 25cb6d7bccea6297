//! A few seeds of the federation. `stoa-sim federation` runs more.

use stoa_sim::federation::{FAULT_FREE_EVERY, run};

mod slow {
    use super::*;

    #[test]
    fn mirrors_follow_restores_rollbacks_and_moves_with_and_without_faults() {
        let outcomes = Vec::from_iter((1..=FAULT_FREE_EVERY).map(|seed| run(seed, None).unwrap()));
        for (seed, outcome) in (1..).zip(&outcomes) {
            assert_eq!(outcome.violations, [], "seed {seed}");
        }
        for kind in ["faults", "writes", "reads", "restores", "rollbacks", "moves", "splits"] {
            assert!(outcomes.iter().any(|outcome| outcome.counts.get(kind) > Some(&0)), "there were no {kind}");
        }
        assert_eq!(run(1, None).unwrap(), outcomes[0], "a seed must repeat exactly");
    }
}
