use super::*;

const GOOD: &str = "
cluster: {name: demo, id: 00000000000000000000000000000017}
node: 1
zone: a
listen: 127.0.0.1:7001
data_dir: data
tls: {dir: certs, create: true}
root:
  - {node: 1, zone: a, addr: 127.0.0.1:7001}
  - {node: 2, zone: b, addr: 127.0.0.1:7002}
  - {node: 3, zone: c, addr: 127.0.0.1:7003}
";

fn parse(text: &str) -> Result<Config, ConfigError> {
    Config::parse(text, Path::new("/etc/stoa"), Path::new("/etc/stoa/node.yaml")).map(|(config, _)| config)
}

#[test]
fn a_short_file_has_every_default_and_paths_beside_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.yaml");
    std::fs::write(&path, GOOD).unwrap();
    let config = Config::load(&path).unwrap();
    assert_eq!(config.cluster, ClusterId(0x17));
    assert_eq!(config.advertise, config.listen.into());
    assert_eq!(config.data_dir, dir.path().join("data"));
    assert_eq!(config.tls, TlsConfig::Dir { dir: dir.path().join("certs"), create: true });
    assert_eq!(config.bootstrap, BootstrapConfig { partitions: 12, nodes: 0 });
    assert_eq!(config.raft.timing(), RaftTiming::default());
    assert_eq!(config.log, LogConfig { segment_mib: 64, live_mib_max: 1_024, replay_mib_max: 128, hold_ms_max: 1_000 });
    assert_eq!((config.memory.max_mib, config.rebuild_after_s), (None, 60));
    assert!(config.is_root_member());
}

#[test]
fn explicit_settings_override_the_defaults() {
    let text = GOOD.replace("tls: {dir: certs, create: true}", "tls: {ca: ca.pem, cert: /x/n.pem, key: n.key}")
        + "advertise: 127.0.0.1:7001\nbootstrap: {partitions: 8, nodes: 6}\nraft: {heartbeat_ms: 200, election_ms_min: \
           900, election_ms_max: 1500, zone_delay_ms_max: 2, fsync_ms_max: 20, clock_drift_ppm_max: 500}\nlog: {segment_mib: 8, live_mib_max: 64}\nthreads: 2\n";
    let config = parse(&text).unwrap();
    let ca = PathBuf::from("/etc/stoa/ca.pem");
    assert_eq!(config.tls, TlsConfig::Files { ca, cert: "/x/n.pem".into(), key: "/etc/stoa/n.key".into() });
    let ms = Duration::from_millis;
    let timing = RaftTiming {
        heartbeat: ms(200),
        election_min: ms(900),
        election_max: ms(1500),
        zone_delay_max: ms(2),
        fsync_max: ms(20),
        clock_drift_ppm: 500,
    };
    assert_eq!(config.raft.timing(), timing);
    assert_eq!(timing.lease(), ms(1500), "the lease is the longest election timeout, and nothing of its own");
    assert_eq!((config.threads, config.bootstrap.nodes), (Some(2), 6));
}

#[test]
fn the_default_partition_count_follows_the_nodes_and_the_cluster_version() {
    let count = |section: &str| parse(&format!("{GOOD}bootstrap: {section}")).unwrap().bootstrap.partitions;
    assert_eq!(["{nodes: 0}", "{nodes: 9}", "{nodes: 30}", "{nodes: 100000}"].map(count), [12, 12, 48, 1_536]);
    assert_eq!(count("{nodes: 30, partitions: 5}"), 5);
    assert_eq!(parse(&GOOD.replace("name: demo", "name: demo, version_max: 19")).unwrap().bootstrap.partitions, 64);
}

#[test]
fn an_empty_variable_is_not_a_number_of_bootstrap_nodes() {
    let text = GOOD.to_owned() + "bootstrap:\n  nodes: ${STOA_TEST_UNSET_NODES:-}\n";
    assert!(matches!(parse(&text), Err(ConfigError::Yaml { .. })));
    assert_eq!(parse(&text.replace(":-", ":-0")).unwrap().bootstrap.nodes, 0);
}

#[test]
fn only_omitted_settings_follow_the_size_of_the_node() {
    let scaling = |more: &str| {
        let scaling = Config::parse(&format!("{GOOD}{more}"), Path::new(""), Path::new("")).ok()?.1.scaling;
        Some((scaling.keys_per_core_per_s, scaling.default_split_size, scaling.default_minimum))
    };
    assert_eq!(scaling(""), Some((Some(1_000_000), true, true)));
    assert_eq!(scaling("capacity: {keys_per_s: 2000000}\npartitions: {split_mib: 512}"), Some((None, false, true)));
    assert_eq!(scaling("capacity: {keys_per_core_per_s: 7}\npartitions: {min: 3}"), Some((Some(7), true, false)));
    assert_eq!(scaling("capacity: {keys_per_core_per_s: 0}"), None);
    assert_eq!(scaling("capacity: {keys_per_core_per_s: 7, keys_per_s: 7}"), None);
}

#[test]
fn splits_and_merges_have_switches() {
    let resolved = |more: &str| {
        let config = parse(&format!("{GOOD}{more}")).unwrap();
        let merges = config.partitions.is_some_and(|sizes| sizes.min < SET_PARTITIONS_MAX as u64);
        (config.partitions.is_some() || config.placement.split_by_size, merges)
    };
    for splits_only in ["", "partitions: {split: true}", "partitions: {merge: false, split_mib: 64}"] {
        assert_eq!(resolved(splits_only), (true, false), "{splits_only}");
    }
    for both in ["partitions: {merge: true}", "partitions: {}", "partitions: {split: true, split_mib: 64}"] {
        assert_eq!(resolved(both), (true, true), "{both}");
    }
    for neither in ["partitions: {split: false}", "placement: {split_by_size: false}\npartitions: {merge: false}"] {
        assert_eq!(resolved(neither), (false, false), "{neither}");
    }
    for contradiction in ["split: false, merge: true", "split: false, split_mib: 64", "split: false, min: 3"] {
        let error = parse(&format!("{GOOD}partitions: {{{contradiction}}}")).unwrap_err().to_string();
        assert!(error.contains(" need"), "{error}");
    }
}

#[test]
fn addresses_may_be_host_names() {
    let text = GOOD.replace("addr: 127.0.0.1:", "addr: stoa.example:") + "advertise: 10.1.2.3:7001\n";
    let text = text.replace("stoa.example:7002", "stoa-2.example:7002");
    let config = parse(&text).unwrap();
    assert_eq!(config.root[1].addr.to_string(), "stoa-2.example:7002");
    assert!(parse(&text.replace("stoa-2.example:7002", "stoa-2.example")).is_err());
}

#[test]
fn a_node_need_not_be_an_initial_member() {
    let text = GOOD.replace("node: 1\nzone: a\nlisten: 127.0.0.1:7001", "node: 4\nzone: a\nlisten: 127.0.0.1:7004");
    assert!(!parse(&text).unwrap().is_root_member());
}

#[test]
fn each_error_names_the_values_and_the_valid_range() {
    let more = |text: &str| format!("{GOOD}{text}\n");
    let cases = [
        (GOOD.replace("name: demo", "name: Demo"), "cluster.name is \"Demo\"; expected 1 to 64"),
        (GOOD.replace("00000017", "0000001"), "cluster.id is \"0000000000000000000000000000001\"; expected 32"),
        (GOOD.replace("id: 0000", "id: +000"), "expected 32 hexadecimal digits"),
        (GOOD.replace("zone: a\n", "zone: A\n"), "zone is \"A\"; expected"),
        (GOOD.replace("node: 1\n", "node: 0\n"), "node is 0; node IDs start at 1"),
        (GOOD.replace("node: 2,", "node: 0,"), "a node under root is 0"),
        (
            GOOD.replace("listen: 127.0.0.1:7001", "listen: 0.0.0.0:7001"),
            "advertise is 0.0.0.0:7001, which other nodes",
        ),
        (GOOD.replace("127.0.0.1:7003", "127.0.0.1:0"), "an address under root is 127.0.0.1:0"),
        (GOOD.replace("dir: certs, create: true", "dir: certs, ca: x"), "tls has dir, ca; set either"),
        (GOOD.replace("dir: certs, create: true", ""), "tls has nothing"),
        (GOOD.replace("  - {node: 3, zone: c, addr: 127.0.0.1:7003}\n", ""), "root has 2 nodes; expected exactly 3"),
        (GOOD.replace("zone: c", "zone: b"), "node 2 and node 3 under root both have the zone b"),
        (GOOD.replace("node: 3", "node: 2"), "node 2 and node 2 under root both have the ID 2"),
        (GOOD.replace("7003", "7002"), "both have the address 127.0.0.1:7002"),
        (GOOD.replace("zone: a\n", "zone: b\n"), "this node 1 has zone b, but a under root"),
        (GOOD.replace("node: 1\n", "node: 9\n"), "this node 9 has node 9, but 1 under root"),
        (
            GOOD.replace("addr: 127.0.0.1:", "addr: stoa.example:") + "advertise: other.example:7001\n",
            "this node 1 has advertise other.example:7001, but stoa.example:7001 under root",
        ),
        (more("advertise: 127.0.0.1:9"), "this node 1 has advertise 127.0.0.1:9, but 127.0.0.1:7001 under root"),
        (more("bootstrap: {partitions: 0}"), "bootstrap.partitions is 0; expected 1 to 4096"),
        (more("bootstrap: {partitions: 4097}"), "bootstrap.partitions is 4097; expected 1 to 4096"),
        (more("bootstrap: {nodes: 2}"), "bootstrap.nodes is 2; expected 3 to"),
        (
            more("raft: {heartbeat_ms: 134}"),
            "raft.heartbeat_ms is 134 and raft.election_ms_min is 400; three heartbeats",
        ),
        (
            more("raft: {heartbeat_ms: 60, fsync_ms_max: 50}"),
            "raft.heartbeat_ms is 60, but a round trip takes up to 60 ms (2 x raft.zone_delay_ms_max 5 + raft.fsync_ms_max 50)",
        ),
        (more("raft: {zone_delay_ms_max: 30}"), "takes up to 100 ms (2 x raft.zone_delay_ms_max 30"),
        (more("raft: {fsync_ms_max: 90}"), "takes up to 100 ms (2 x raft.zone_delay_ms_max 5 + raft.fsync_ms_max 90)"),
        (
            more("raft: {election_ms_max: 499}"),
            "raft.election_ms_min is 400 and raft.election_ms_max is 499; they must be",
        ),
        (
            more("raft: {election_ms_min: 501}"),
            "raft.election_ms_min is 501 and raft.election_ms_max is 600; they must be",
        ),
        (
            more("raft: {heartbeat_ms: 130, zone_delay_ms_max: 35, election_ms_max: 539}"),
            "at least 140 ms apart (the larger of 100 ms and 4 x raft.zone_delay_ms_max",
        ),
        (more("raft: {clock_drift_ppm_max: 100001}"), "raft.clock_drift_ppm_max is 100001; expected 0 to 100000"),
        (more("raft: {heartbeat_ms: 0}"), "raft.heartbeat_ms is 0; expected 1 to 600000"),
        (
            more("raft: {election_ms_max: 18446744073709551615}"),
            "raft.election_ms_max is 18446744073709551615; expected",
        ),
        (more("raft: {lease_ms: 300}"), "lease_ms"),
        (GOOD.replace("name: demo", "name: demo, version_max: 26"), "cluster.version_max is 26; expected 1 to 25"),
        (more("placement: {lost_after_s: 0}"), "placement.lost_after_s is 0; expected 1 to"),
        (more("capacity: {min_nodes: 5, max_nodes: 4}"), "capacity.min_nodes is 5; expected 1 to 4"),
        (more("log: {segment_mib: 0}"), "log.segment_mib is 0; expected 1 to 256"),
        (more("log: {hold_ms_max: 10001}"), "log.hold_ms_max is 10001; expected 0 to 10000"),
        (more("background: {cpu_percent: 0}"), "background.cpu_percent is 0; expected 5 to 100"),
        (more("background: {disk_mib_per_s: 0}"), "background.disk_mib_per_s is 0; expected 16 to 1048576"),
        (more("connections: {http_max: 0}"), "connections.http_max is 0; expected 16 to 1048576"),
        (more("external_record: {destination: 'gs://b'}"), "external_record.destination: "),
        (more("erasure: {purge_within_s: 9}"), "erasure.purge_within_s is 9; expected 10 to 1073741824"),
        (more("log: {replay_mib_max: 0}"), "log.replay_mib_max is 0; expected 1 to 1073741824"),
        (more("log: {segment_mib: 64, live_mib_max: 127}"), "log.segment_mib is 64 and log.live_mib_max is 127"),
        (more("threads: 0"), "threads is 0; expected 1 to 1024"),
        (more("trheads: 1"), "trheads"),
        (more("raft: {heartbeat: 1}"), "heartbeat"),
        (GOOD.replace("data_dir: data\n", ""), "data_dir"),
        (GOOD.replace("listen: 127.0.0.1:7001", "listen: localhost"), "expected IP:PORT"),
        ("cluster: [".into(), "line 1"),
    ];
    for (text, wanted) in cases {
        let message = parse(&text).expect_err(&text).to_string();
        assert!(message.starts_with("/etc/stoa/node.yaml: "), "{message}");
        assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
    }
}

#[test]
fn timing_at_the_edge_of_every_constraint_is_accepted() {
    for raft in [
        "{heartbeat_ms: 133}",
        "{heartbeat_ms: 61}",
        "{zone_delay_ms_max: 24}",
        "{fsync_ms_max: 89}",
        "{election_ms_max: 500}",
        "{election_ms_min: 500}",
        "{heartbeat_ms: 130, zone_delay_ms_max: 35, election_ms_max: 540}",
        "{clock_drift_ppm_max: 100000}",
        "{heartbeat_ms: 199966, election_ms_min: 599900, election_ms_max: 600000, clock_drift_ppm_max: 100000}",
    ] {
        let config = parse(&format!("{GOOD}raft: {raft}\n"));
        assert!(config.is_ok(), "{raft}: {config:?}");
    }
}

#[test]
fn timing_too_tight_for_a_syncing_follower_warns_and_the_defaults_do_not() {
    let warning = |raft: &str| parse(&format!("{GOOD}{raft}\n")).unwrap().raft.timing_warning();
    assert_eq!(warning(""), None);
    let message = warning("raft: {fsync_ms_max: 50}").unwrap();
    assert!(
        message.starts_with("raft.heartbeat_ms is 100; a heartbeat that waits for a sync may take 110 ms"),
        "{message}"
    );
}

#[test]
fn a_missing_or_huge_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.yaml");
    assert!(Config::load(&path).unwrap_err().to_string().contains("node.yaml: the configuration cannot be read"));
    std::fs::write(&path, " ".repeat(CONFIG_BYTES_MAX + 1)).unwrap();
    assert!(Config::load(&path).unwrap_err().to_string().contains("over the limit"));
}
