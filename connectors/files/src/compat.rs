//! The former names of renamed items that applications can reach through `stoa::load`. New code must not use them.

use crate::value_format::UnitProblem;

#[doc(hidden)]
impl UnitProblem {
    pub fn way_out(&self, column: &str) -> String {
        self.remedy(column)
    }
}
