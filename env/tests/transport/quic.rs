//! Tests of the transport over QUIC.

use super::*;

// ---- messages ----

#[tokio::test(flavor = "multi_thread")]
async fn echoes_of_all_sizes_come_back_whole() {
    let ca = Ca::new("one");
    let (node, client) = (node(&ca, 1), client(ca.client("anna")));
    for bytes in [1, 20_000, 8 << 20, FRAME_BYTES_MAX] {
        let request: Bytes = (0..bytes).map(|i| if i == 0 { b'e' } else { ((i * 31) >> 3) as u8 }).collect();
        let answer = send_request(&client, node.peer, request.clone()).await.unwrap();
        assert!(answer == request, "{bytes} bytes came back changed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_calls_at_once_share_one_connection() {
    let ca = Ca::new("one");
    let (node, client) = (node(&ca, 1), client(ca.client("anna")));
    let mut calls = stoa_env::JoinSet::new();
    for i in 0..1000 {
        let (client, peer) = (client.clone(), node.peer);
        calls.spawn(async move {
            let request = Bytes::from(format!("e{i}"));
            assert_eq!(send_request(&client, peer, request.clone()).await, Ok(request));
        });
    }
    let mut done = 0;
    while let Some(call) = calls.join_next().await {
        call.unwrap();
        done += 1;
    }
    assert_eq!((done, node.handler.handled.load(Ordering::SeqCst)), (1000, 1000));
}

#[tokio::test]
async fn the_handler_sees_proven_identity_and_channel() {
    let ca = Ca::new("one");
    let node_1 = node(&ca, 1);
    let node_2 = node(&ca, 2);
    let anna = client(ca.client("anna"));
    assert_eq!(send_request(&anna, node_1.peer, "w").await.unwrap(), r#"Client("anna") on Client"#);
    for channel in [Channel::Liveness, Channel::Append, Channel::Snapshot, Channel::Client] {
        let answer = node_2.transport.call(node_1.peer, channel, "w".into(), TIMEOUT).await.unwrap();
        assert_eq!(answer, format!("Node(2) on {channel:?}"));
    }
    let seed = Peer { node: None, ..node_1.peer };
    assert_eq!(send_request(&anna, seed, "e").await.unwrap(), "e", "a seed is any node of the cluster");
}

#[tokio::test]
async fn a_message_over_the_limit_is_a_typed_error_and_the_connection_lives() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    let too_large = |bytes| TransportError::TooLarge { addr: node.peer.addr, bytes, limit: FRAME_BYTES_MAX };
    let request = vec![b'e'; FRAME_BYTES_MAX + 1];
    assert_eq!(send_request(&anna, node.peer, request).await, Err(too_large(FRAME_BYTES_MAX + 1)));
    assert_eq!(send_request(&anna, node.peer, "L").await, Err(too_large(FRAME_BYTES_MAX + 1)));
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
}

#[tokio::test]
async fn a_server_with_a_lower_limit_refuses_a_request_over_it() {
    let ca = Ca::new("one");
    let low = QuicOptions { frame_bytes_max: 1000, ..QuicOptions::default() };
    let node = node_with(&ca, 1, any_port(), low).unwrap();
    let anna = client(ca.client("anna"));
    let outcome = send_request(&anna, node.peer, vec![b'e'; 300_000]).await;
    assert!(matches!(outcome, Err(TransportError::TooLarge { bytes: 300_000, .. })), "{outcome:?}");
    assert_eq!(node.handler.handled.load(Ordering::SeqCst), 0);
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
}

#[tokio::test]
async fn a_panic_in_the_handler_breaks_its_call_alone() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    let waiting = tokio::join!(send_request(&anna, node.peer, "n"), async {
        eventually("the waiting call is handled", async || {
            (node.handler.handled.load(Ordering::SeqCst) == 1).then_some(())
        })
        .await;
        let outcome = send_request(&anna, node.peer, "p").await;
        assert!(matches!(outcome, Err(TransportError::Broken { .. })), "{outcome:?}");
        let outcome = send_request(&anna, node.peer, "0").await;
        assert!(matches!(outcome, Err(TransportError::Broken { .. })), "{outcome:?}");
        node.handler.released.notify_one();
    });
    assert_eq!(waiting.0.unwrap(), "n", "a call beside the panic went on over the same connection");
}

#[tokio::test]
async fn cancelled_calls_do_not_exhaust_the_connection() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
    for _ in 0..1000 {
        // Each caller times out almost immediately, usually after it has sent its request.
        let outcome = anna.call(node.peer, Channel::Client, "e".into(), Duration::from_micros(1)).await;
        assert!(
            outcome.is_ok() || matches!(outcome, Err(TransportError::TimedOut { .. } | TransportError::NotSent { .. }))
        );
    }
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
}

// ---- authentication ----

#[tokio::test]
async fn a_foreign_ca_is_refused_on_both_sides() {
    let (ours, theirs) = (Ca::new("ours"), Ca::new("theirs"));
    let node = node(&ours, 1);
    // The dialer refuses the node.
    let foreign = client(theirs.client("anna"));
    assert_untrusted(
        send_request(&foreign, node.peer, "e").await,
        "the certificate is not signed by this cluster's CA",
    );
    // The node refuses the dialer, which trusts it.
    let (cert, key) = theirs.issue(&Leaf::client("anna"));
    let both = format!("{}{}", ours.pem, theirs.pem);
    let trusting = Credentials::from_pem(&both, &cert, &key, RealClock.wall()).unwrap();
    let outcome = send_request(&client(trusting), node.peer, "e").await;
    assert_untrusted(outcome, "the peer refused our certificate: the certificate is not signed by this cluster's CA");
    assert_eq!(node.handler.handled.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn another_node_than_the_expected_one_is_untrusted() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    let wrong = Peer { node: Some(2), ..node.peer };
    assert_untrusted(
        send_request(&anna, wrong, "e").await,
        "the certificate names node-1.stoa.internal, node.stoa.internal, not node-2.stoa.internal",
    );
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
}

#[tokio::test]
async fn a_client_certificate_cannot_be_used_to_serve() {
    let ca = Ca::new("one");
    let refused = QuicTransport::bind(any_port(), ca.client("anna"), QuicOptions::default());
    assert!(matches!(refused, Err(BindError::NotANode { principal, .. }) if principal == "anna"));
    // Bypass the check in `bind`, by serving the certificate from a plain quinn endpoint.
    for node_of in [Some(1), None] {
        let (cert, key) = ca.issue(&Leaf::client("anna"));
        let addr = raw_server(&ca, &cert, &key);
        let bert = client(ca.client("bert"));
        let outcome = send_request(&bert, Peer { addr, node: node_of }, "e").await;
        assert!(matches!(outcome, Err(TransportError::Untrusted { .. })), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_server_certificate_that_names_a_client_or_a_wildcard_is_untrusted() {
    let ca = Ca::new("one");
    let bert = client(ca.client("bert"));
    let mut both = Leaf::node(1);
    both.names.push(CLIENT_NAME.into());
    let mut wildcard = Leaf::node(3);
    wildcard.names.push("*.stoa.internal".into());
    for leaf in [both, wildcard] {
        let (cert, key) = ca.issue(&leaf);
        let addr = raw_server(&ca, &cert, &key);
        let outcome = send_request(&bert, Peer { addr, node: Some(1) }, "e").await;
        assert!(matches!(outcome, Err(TransportError::Untrusted { .. })), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_client_may_not_use_the_channels_between_nodes() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    for channel in [Channel::Liveness, Channel::Append, Channel::Snapshot] {
        assert_untrusted(
            anna.call(node.peer, channel, "e".into(), TIMEOUT).await,
            "the peer refused the connection: the channel is restricted to nodes",
        );
    }
    assert_eq!(node.handler.handled.load(Ordering::SeqCst), 0);
}

#[test]
fn bad_credentials_name_the_file_and_the_fault() {
    let (ca, other) = (Ca::new("one"), Ca::new("other"));
    let now = RealClock.wall();
    let (cert, key) = ca.issue(&Leaf::node(1));
    let load =
        |ca: &str, cert: &str, key: &str| Credentials::from_pem(ca, cert, key, now).map(|c| c.identity().clone());
    assert_eq!(load(&ca.pem, &cert, &key), Ok(PeerIdentity::Node(1)));
    let fault = |outcome: Result<PeerIdentity, CredentialsError>| outcome.unwrap_err().to_string();

    let (_, other_key) = ca.issue(&Leaf::node(1));
    assert!(fault(load(&ca.pem, &cert, &other_key)).starts_with("the key: this private key does not match"));
    assert!(fault(load(&other.pem, &cert, &key)).contains("not signed by the CA in the CA"));
    assert!(fault(load(&ca.pem, "hello", &key)).starts_with("the certificate: contains no certificate"));
    assert!(fault(load(&ca.pem, &cert, &cert)).starts_with("the key: contains no private key"));
    assert!(fault(load(&ca.pem, &cert[..cert.len() / 2], &key)).starts_with("the certificate: "));

    let (ten_days, year) = (WallTime(now.0 + 10 * 86_400_000_000), WallTime(now.0 - 365 * 86_400_000_000));
    let at = |when| Credentials::from_pem(&ca.pem, &cert, &key, when).unwrap_err();
    assert!(matches!(at(ten_days), CredentialsError::Expired { .. }));
    assert!(matches!(at(year), CredentialsError::NotYetValid { .. }));

    let nobody = Leaf { names: vec!["example.org".into()], ..Leaf::node(1) };
    let serving_only = Leaf { usages: vec![ExtendedKeyUsagePurpose::ServerAuth], ..Leaf::node(1) };
    let nameless = Leaf { common_name: String::new(), ..Leaf::client("anna") };
    let two = Leaf { names: vec![node_name(1), node_name(2), ANY_NODE_NAME.into()], ..Leaf::node(1) };
    for leaf in [nobody, serving_only, nameless, two] {
        let error = ca.load(&leaf).unwrap_err();
        assert!(matches!(error, CredentialsError::NotAnIdentity { .. }), "{:?}: {error}", leaf.names);
    }

    let missing = std::path::Path::new("/nowhere/node-1.pem");
    let error = Credentials::from_pem_files(missing, missing, missing, now).unwrap_err();
    assert!(error.to_string().starts_with("/nowhere/node-1.pem: cannot be read (No such file"), "{error}");
}

#[tokio::test]
async fn an_expired_certificate_is_refused_in_the_handshake() {
    let ca = Ca::new("one");
    let node = node(&ca, 1);
    let (cert, key) = ca.issue(&Leaf { days: (-9, -1), ..Leaf::client("anna") });
    let when_valid = WallTime(RealClock.wall().0 - 5 * 86_400_000_000);
    let stale = Credentials::from_pem(&ca.pem, &cert, &key, when_valid).unwrap();
    assert_untrusted(
        send_request(&client(stale), node.peer, "e").await,
        "the peer refused our certificate: the certificate has expired",
    );
}

#[tokio::test]
async fn renewed_credentials_apply_to_new_connections_and_keep_existing_ones() {
    let (old, new) = (Ca::new("old"), Ca::new("new"));
    let (node, anna) = (node(&old, 1), client(old.client("anna")));
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
    node.transport.renew(new.node(1));
    assert_eq!(send_request(&client(new.client("bert")), node.peer, "e").await.unwrap(), "e");
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
    let stale = send_request(&client(old.client("carl")), node.peer, "e").await;
    assert_untrusted(stale, "the certificate is not signed by this cluster's CA");
    // A dialer's credentials can be renewed too.
    anna.renew(new.client("anna"));
    anna.forget(node.peer.addr);
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
}

// ---- peers that die ----

/// A node with its own runtime, which can be killed so that it runs no more tasks and sends no more packets.
struct KillableNode {
    runtime: tokio::runtime::Runtime,
    node: Node,
}

/// An idle timeout so long that only a stateless reset can close the old connection within [`TIMEOUT`]. Both sides need
/// it, because the shorter of their idle timeouts applies.
fn long_idle_timeout() -> QuicOptions {
    QuicOptions { idle_max: Duration::from_secs(500), ..quic_only() }
}

impl KillableNode {
    fn start(credentials: Credentials, listen: SocketAddr) -> Option<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let bound = {
            let _inside = runtime.enter();
            QuicTransport::bind(listen, credentials, long_idle_timeout()).map(|transport| {
                let handler = Arc::new(Scripted::default());
                transport.serve(handler.clone());
                let peer = Peer { addr: transport.local_addr().unwrap(), node: Some(1) };
                Node { transport, handler, peer }
            })
        };
        match bound {
            Ok(node) => Some(Self { runtime, node }),
            Err(_port_in_use) => {
                runtime.shutdown_background();
                None
            }
        }
    }

    /// Stops the runtime completely before dropping the transport, so that no close frame is sent.
    fn kill(self) {
        let Self { runtime, node } = self;
        // Shutting down blocks, which is not allowed on another runtime's thread.
        std::thread::spawn(move || runtime.shutdown_timeout(TIMEOUT)).join().unwrap();
        drop(node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_to_a_killed_peer_ends_by_its_limit() {
    let ca = Ca::new("one");
    let anna = client(ca.client("anna"));
    let killable = KillableNode::start(ca.node(1), any_port()).unwrap();
    let peer = killable.node.peer;
    assert_eq!(send_request(&anna, peer, "e").await.unwrap(), "e");
    killable.kill();
    let limit = Duration::from_millis(50);
    let began = RealClock.boot();
    let outcome = anna.call(peer, Channel::Client, "e".into(), limit).await;
    assert_eq!(outcome, Err(TransportError::TimedOut { addr: peer.addr, limit }));
    // This detects a hang, and does not measure speed: the idle timeout would take 3 s.
    assert!(RealClock.boot().since(began) < Duration::from_secs(2), "the call did not end by its limit");
    // Eventually the connection times out, and calls fail with `NotSent`.
    eventually("the dead connection is noticed", async || {
        matches!(anna.call(peer, Channel::Client, "e".into(), limit).await, Err(TransportError::NotSent { .. }))
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_restarts_at_its_port_is_reached_before_the_idle_time() {
    let ca = Ca::new("one");
    let credentials = ca.node(1);
    let anna = QuicTransport::client_only(ca.client("anna"), long_idle_timeout()).unwrap();
    let killable = KillableNode::start(credentials.clone(), any_port()).unwrap();
    let peer = killable.node.peer;
    assert_eq!(send_request(&anna, peer, "e").await.unwrap(), "e");
    killable.kill();
    let restarted =
        eventually("the port is free again", async || KillableNode::start(credentials.clone(), peer.addr)).await;
    let answer = eventually("the restarted node answers", async || {
        anna.call(peer, Channel::Client, vec![b'e'; 200].into(), Duration::from_millis(500)).await.ok()
    })
    .await;
    assert_eq!(answer.len(), 200);
    restarted.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_peer_fails_its_calls_and_is_dialled_again() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    let forget = async {
        eventually("the call is handled", async || (node.handler.handled.load(Ordering::SeqCst) == 1).then_some(()))
            .await;
        anna.forget(node.peer.addr);
    };
    let (outcome, ()) = tokio::join!(send_request(&anna, node.peer, "n"), forget);
    assert!(matches!(outcome, Err(TransportError::Broken { .. })), "{outcome:?}");
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
}

#[tokio::test]
async fn a_call_without_a_listener_is_not_sent_and_its_error_expires_with_the_backoff() {
    let ca = Ca::new("one");
    let brief = QuicOptions { connect_within: Duration::from_millis(50), ..QuicOptions::default() };
    let anna = QuicTransport::client_only(ca.client("anna"), brief).unwrap();
    let addr = node(&ca, 1).peer.addr; // dropped at once
    let peer = Peer { addr, node: Some(1) };
    let outcome = anna.call(peer, Channel::Client, "e".into(), Duration::from_millis(20)).await;
    assert!(matches!(outcome, Err(TransportError::NotSent { .. })), "{outcome:?}");
    // The attempt itself fails, and its error is cached during the backoff.
    let outcome = send_request(&anna, peer, "e").await;
    assert!(
        matches!(&outcome, Err(TransportError::NotSent { reason, .. }) if reason.contains("handshake")),
        "{outcome:?}"
    );
    let revived =
        eventually("the port is free again", async || node_with(&ca, 1, addr, QuicOptions::default()).ok()).await;
    eventually("the revived node answers", async || send_request(&anna, peer, "e").await.ok()).await;
    drop(revived);
}

#[tokio::test]
async fn a_closed_transport_answers_no_more_and_frees_its_port() {
    let ca = Ca::new("one");
    let (node, anna) = (node(&ca, 1), client(ca.client("anna")));
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e");
    node.transport.close().await;
    let own = node.transport.call(node.peer, Channel::Client, "e".into(), TIMEOUT).await;
    assert!(matches!(own, Err(TransportError::NotSent { .. })), "{own:?}");
    let addr = node.peer.addr;
    drop(node);
    eventually("the port is free again", async || node_with(&ca, 1, addr, QuicOptions::default()).ok()).await;
}

// ---- limits ----

#[tokio::test]
async fn a_port_in_use_is_named() {
    let ca = Ca::new("one");
    let node = node(&ca, 1);
    let second = QuicTransport::bind(node.peer.addr, ca.node(2), QuicOptions::default()).unwrap_err();
    assert!(matches!(second, BindError::InUse { addr } if addr == node.peer.addr), "{second}");
    assert!(second.to_string().contains(&node.peer.addr.to_string()));
    let elsewhere = QuicTransport::bind("192.0.2.1:7400".parse().unwrap(), ca.node(2), QuicOptions::default());
    assert!(matches!(elsewhere, Err(BindError::NotLocal { .. })));
}

#[tokio::test]
async fn a_request_that_trickles_is_reset_while_other_calls_go_on() {
    let ca = Ca::new("one");
    let impatient = QuicOptions { request_within: Duration::from_millis(300), ..QuicOptions::default() };
    let node = node_with(&ca, 1, any_port(), impatient).unwrap();
    let (cert, key) = ca.issue(&Leaf::client("loris"));
    let (_endpoint, connection) = raw_connection(&ca, &cert, &key, node.peer.addr).await;
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(b"e").await.unwrap();
    let (mut other_send, mut other_recv) = connection.open_bi().await.unwrap();
    let reset = async {
        // The request is never finished, so the server eventually stops the stream.
        eventually("the stream is stopped", async || {
            tokio::time::timeout(Duration::from_millis(1), send.stopped()).await.ok().map(drop)
        })
        .await;
        assert!(matches!(recv.read_to_end(10).await, Err(quinn::ReadToEndError::Read(quinn::ReadError::Reset(_)))));
    };
    tokio::time::timeout(TIMEOUT, reset).await.unwrap();
    other_send.write_all(b"e").await.unwrap();
    other_send.finish().unwrap();
    assert_eq!(other_recv.read_to_end(10).await.unwrap(), b"e", "the same connection goes on");
    assert_eq!(node.handler.handled.load(Ordering::SeqCst), 1, "a request that is not whole is never handled");
}

#[tokio::test]
async fn answers_that_nobody_reads_are_dropped_in_time() {
    let ca = Ca::new("one");
    let impatient = QuicOptions { reply_within: Duration::from_millis(300), ..QuicOptions::default() };
    let node = node_with(&ca, 1, any_port(), impatient).unwrap();
    let (cert, key) = ca.issue(&Leaf::client("deaf"));
    let (_endpoint, connection) = raw_connection(&ca, &cert, &key, node.peer.addr).await;
    let (mut send, mut recv) = connection.open_bi().await.unwrap();
    send.write_all(&vec![b'e'; 8 << 20]).await.unwrap();
    send.finish().unwrap();
    let reset = tokio::time::timeout(TIMEOUT, recv.received_reset()).await.unwrap();
    assert!(matches!(reset, Ok(Some(_))), "{reset:?}");
}

#[tokio::test]
async fn requests_that_one_client_sends_slowly_are_bounded_with_those_of_all_others() {
    let ca = Ca::new("one");
    let small = QuicOptions {
        frame_bytes_max: 1 << 20,
        client_request_bytes_max: 1 << 20,
        request_within: Duration::from_secs(1),
        ..QuicOptions::default()
    };
    let bounds = small.bounds.clone();
    let node = node_with(&ca, 1, any_port(), small).unwrap();
    let (cert, key) = ca.issue(&Leaf::client("loris"));
    let (_endpoint, connection) = raw_connection(&ca, &cert, &key, node.peer.addr).await;
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    send.write_all(&vec![b'e'; (1 << 20) - 1]).await.unwrap();
    let held = || bounds.table().iter().any(|b| b.name.ends_with("that are read") && b.high + 1 == b.bound);
    eventually("all of it is read", async || held().then_some(())).await;
    let anna = client(ca.client("anna"));
    let large = vec![b'e'; 100_000];
    let outcome = send_request(&anna, node.peer, large.clone()).await;
    assert!(
        matches!(&outcome, Err(TransportError::NoRoom { reason, .. }) if reason.contains("receive buffer is full")),
        "{outcome:?}"
    );
    let peers = client(ca.node(2));
    assert_eq!(
        send_request(&peers, node.peer, large.clone()).await.unwrap(),
        large,
        "another node's are not those of clients"
    );
    assert_eq!(send_request(&anna, node.peer, "e").await.unwrap(), "e", "a small one is read all the same");
    assert_eq!(node.handler.handled.load(Ordering::SeqCst), 2, "what was refused was not handled");
    eventually("there is room again", async || send_request(&anna, node.peer, large.clone()).await.ok()).await;
}

#[tokio::test]
async fn answers_that_one_client_does_not_read_are_bounded_with_those_of_all_others() {
    let ca = Ca::new("one");
    let small = QuicOptions {
        frame_bytes_max: 8 << 20,
        client_answer_bytes_max: 8 << 20,
        reply_within: Duration::from_secs(1),
        ..QuicOptions::default()
    };
    let bounds = small.bounds.clone();
    let node = node_with(&ca, 1, any_port(), small).unwrap();
    let (cert, key) = ca.issue(&Leaf::client("deaf"));
    let (_endpoint, connection) = raw_connection(&ca, &cert, &key, node.peer.addr).await;
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    send.write_all(&vec![b'e'; 8 << 20]).await.unwrap();
    send.finish().unwrap();
    let held = || bounds.table().iter().any(|b| b.name.ends_with("that clients have not taken") && b.high == b.bound);
    eventually("the answer waits", async || held().then_some(())).await;
    let anna = client(ca.client("anna"));
    let outcome = send_request(&anna, node.peer, "b").await;
    assert!(
        matches!(&outcome, Err(TransportError::AnswerDropped { reason, .. }) if reason.contains("not read fast enough")),
        "{outcome:?}"
    );
    send_request(&client(ca.node(2)), node.peer, "b").await.expect("what other nodes get does not wait for clients");
    eventually("there is room again", async || send_request(&anna, node.peer, "b").await.ok()).await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_refused_as_not_sent() {
    let ca = Ca::new("one");
    let small = QuicOptions { inbound_connections_max: 2, inbound_clients_max: 1, ..QuicOptions::default() };
    let bounds = small.bounds.clone();
    let node_1 = node_with(&ca, 1, any_port(), small).unwrap();
    let (anna, bert, node_2, node_3) =
        (client(ca.client("anna")), client(ca.client("bert")), node(&ca, 2), node(&ca, 3));
    assert_eq!(send_request(&anna, node_1.peer, "e").await.unwrap(), "e");
    let outcome = send_request(&bert, node_1.peer, "e").await;
    assert!(
        matches!(&outcome, Err(TransportError::NotSent { reason, .. }) if reason.contains("client connections")),
        "{outcome:?}"
    );
    // Once the rejected connection has closed, a node can use the slot that clients cannot take.
    eventually("a node is let in", async || send_request(&node_2.transport, node_1.peer, "e").await.ok()).await;
    let outcome = send_request(&node_3.transport, node_1.peer, "e").await;
    assert!(
        matches!(&outcome, Err(TransportError::NotSent { reason, .. }) if reason.contains("connection limit")),
        "{outcome:?}"
    );
    let table = bounds.table();
    let high = |name: &str| table.iter().find(|bounded| bounded.name == name).map(|bounded| bounded.high);
    assert_eq!(high("transport: inbound connections"), Some(2), "{table:?}");
    assert_eq!(high("transport: inbound connections of clients"), Some(1), "{table:?}");
    assert!(table.iter().all(|bounded| bounded.high <= bounded.bound), "{table:?}");
}

#[tokio::test]
async fn every_transport_limit_has_a_named_gauge() {
    let ca = Ca::new("one");
    let (served, dialled) = (QuicOptions::default(), quic_only());
    let (of_node, of_client) = (served.bounds.clone(), dialled.bounds.clone());
    let node = node_with(&ca, 1, any_port(), served).unwrap();
    let anna = QuicTransport::client_only(ca.client("anna"), dialled).unwrap();
    let large = vec![b'e'; 1 << 20];
    assert_eq!(send_request(&anna, node.peer, large.clone()).await.unwrap(), large);
    let counted = |table: Vec<stoa_env::BoundStats>| -> Vec<_> {
        table.into_iter().filter(|bounded| bounded.high > 0).map(|bounded| (bounded.name, bounded.high)).collect()
    };
    assert_eq!(counted(of_client.table()), [("transport: outbound connections", 1)]);
    let wanted = [
        ("transport: bytes of answers that a connection has not taken", 1 << 20),
        ("transport: bytes of answers that clients have not taken", 1 << 20),
        ("transport: bytes of large requests of clients that are read", 1 << 20),
        ("transport: handshakes", 1),
        ("transport: inbound connections", 1),
        ("transport: inbound connections of clients", 1),
        ("transport: large requests of a connection", 1),
        ("transport: requests of a connection, client", 1),
    ];
    assert_eq!(counted(of_node.table()), wanted);
}

#[tokio::test]
async fn large_datagrams_stay_in_use_when_many_are_sent_at_once() {
    let ca = Ca::new("one");
    let (node, (cert, key)) = (node(&ca, 1), ca.issue(&Leaf::client("anna")));
    let tls = quinn::crypto::rustls::QuicClientConfig::try_from(raw_tls(&ca, &cert, &key)).unwrap();
    let mut config = quinn::ClientConfig::new(Arc::new(tls));
    config.transport_config(Arc::new(QuicOptions::default().common()));
    let endpoint = quinn::Endpoint::client(any_port()).unwrap();
    let connection = endpoint.connect_with(config, node.peer.addr, ANY_NODE_NAME).unwrap().await.unwrap();
    // More than the kernel accepts in one call, but less than the socket buffer holds.
    let request = vec![b'w'; 100_000];
    for _ in 0..200 {
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        send.write_all(&request).await.unwrap();
        send.finish().unwrap();
        recv.read_to_end(100).await.unwrap();
    }
    let path = connection.stats().path;
    assert!(path.black_holes_detected == 0 && path.current_mtu > 1_200, "{path:?}");
}
