//! The public form of each module that has renamed items: all of its contents, and the former names as hidden aliases.
//!
//! The crate root exports these in place of the defining modules, which therefore need not know the former names.

macro_rules! with_former_names {
    ($(#[$attribute:meta] mod $name:ident = $($path:ident)::+ { $($former:ident = $current:ident),* $(,)? })*) => {$(
        #[$attribute]
        pub mod $name {
            pub use crate::$($path)::+::*;
            $(#[doc(hidden)] pub use self::$current as $former;)*
        }
    )*};
}

with_former_names! {
    /// Reads definitions, and changes several of them in one transaction.
    mod change = control::catalog::change { Seen = Precondition }
    /// The messages of the change stream and its consumers.
    mod change_stream = rows::change_stream {
        Follower = Consumer, FollowersAnswer = ConsumersAnswer, ReleaseRequest = AcknowledgeRequest, Stretch = LogRange,
        FOLLOWERS_MAX = CONSUMERS_MAX, GROUP_FOLLOWERS_MAX = GROUP_CONSUMERS_MAX, HOLD_BYTES_MAX = RETAINED_BYTES_MAX,
    }
    /// The checks that written rows must pass.
    mod checks = options::checks { Verdict = CheckReport }
    /// The header and checksums around every message.
    mod frame = wire::frame { glance = peek_header, readdress = set_request_id }
    /// Numeric IDs.
    mod ids = wire::ids { ROOT_PARTITION = METADATA_PARTITION }
    /// The limits that clients and nodes enforce.
    mod limits = wire::limits { READ_SECTIONS_MAX = READ_SUB_REQUESTS_MAX }
    /// The basic requests and responses.
    mod message = rpc::message {
        SpareRequest = RedundancyCheckRequest, WitnessRequest = RollbackCheckRequest,
        WitnessAnswer = RollbackCheckAnswer, LogHeight = WalPosition, BarrierRequest = ReadIndexRequest,
        BarrierAnswer = ReadIndexAnswer, FollowRequest = MetadataSyncRequest, FollowAnswer = MetadataSyncAnswer,
        RoomAnswer = MemoryUsageAnswer, SessionStep = SessionSequence,
    }
    /// The table of operations, with their numbers, types and permissions.
    mod operations = rpc::operations { Right = Permission }
    /// The request of a multi-get, and the results in its response.
    mod read = rows::read {
        ReadSection = SubRequest, SectionHead = SubResponseHeader, SectionResult = SubResponse, Reach = ReplicaProgress,
        MIXED = MULTI_PARTITION,
    }
    /// The encoding of the rows in a read response.
    mod row_block = rows::row_block { SectionRows = SubResponseRows }
    /// Timelines, which detect rebuilds and rollbacks of a cluster.
    mod timeline = topology::timeline { Verdict = PositionStatus }
    /// Cluster versions, and the features that each introduces.
    mod versions = wire::versions { SPOKEN_VERSIONS = SUPPORTED_VERSIONS }
    #[doc(hidden)]
    mod pulse = control::cluster::heartbeat {
        Beat = GroupHeartbeat, Echo = HeartbeatReply, PulseRequest = HeartbeatRequest, PulseAnswer = HeartbeatAnswer,
        ClaimRequest = TransferLeadershipRequest,
    }
    #[doc(hidden)]
    mod fate = rows::key_status { KeyFate = KeyStatus, FatesRequest = KeyStatusRequest, FatesAnswer = KeyStatusAnswer }
    #[doc(hidden)]
    mod facts = control::catalog::statistics {
        FactsRequest = StatisticsRequest, FactsAnswer = StatisticsAnswer, RowFacts = RowStatistics,
        ReaderFacts = ReaderStatistics,
    }
}
