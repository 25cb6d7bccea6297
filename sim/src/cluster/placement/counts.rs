//! What happened in runs with automatic placement.

macro_rules! counts {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// The counts of one run, or of many.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct PlacementCounts {
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl PlacementCounts {
            /// Each count with its name.
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),+]
            }
        }

        impl std::ops::AddAssign for PlacementCounts {
            fn add_assign(&mut self, other: Self) {
                $(self.$name += other.$name;)+
            }
        }
    };
}

counts! {
    /// Runs with the planner.
    runs,
    /// Nodes that were added.
    joins,
    /// Nodes that were lost permanently.
    losses,
    /// Disks that were emptied without telling the operator.
    emptied_disks,
    /// Nodes that were declared lost and had all their replicas rebuilt elsewhere.
    repairs,
    /// Drains that moved all replicas off a node.
    drains,
    /// Undrain requests that were accepted.
    undrains,
    /// Nodes that were removed.
    removals,
    /// Runs in which all three initial metadata nodes were removed.
    all_initial_removed,
    /// Pauses of the planner.
    pauses,
    /// Metadata replicas that moved to another node.
    metadata_moves,
    /// Metadata moves to a node that had a metadata replica earlier.
    metadata_returns,
    /// Health reports that were checked.
    health_reports,
    /// Health reports that had to say that some node cannot stop.
    degraded_health_reports,
}

impl std::fmt::Display for PlacementCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let describe = |(name, count): (&str, u64)| format!("{} {count}", name.replace('_', " "));
        f.write_str(&self.named().into_iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}
