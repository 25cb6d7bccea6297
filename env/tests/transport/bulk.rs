//! Bulk responses stay off the read threads.

use super::*;

fn connect() -> (Node, QuicTransport) {
    let (ca, options) = (Ca::new("bulk"), QuicOptions { over: ClientProtocol::Tcp, ..QuicOptions::default() });
    (node(&ca, 1), QuicTransport::client_only(ca.client("anna"), options).unwrap())
}

fn sent_by_bulk_and_read_threads(node: &Node) -> (u64, u64) {
    let usage = node.handler.background.usage();
    (usage.sent_by_bulk_threads, usage.sent_by_read_threads)
}

#[tokio::test]
async fn bulk_calls_between_reads_never_use_a_read_thread() {
    let (node, client) = connect();
    for _ in 0..3 {
        assert_eq!(send_request(&client, node.peer, "q").await.unwrap(), "at once");
        client.call_bulk(node.peer, "b bulk".into(), TIMEOUT).await.unwrap();
    }
    assert_eq!(sent_by_bulk_and_read_threads(&node), (60_000, 0));
}

#[tokio::test]
async fn an_older_clients_connection_moves_both_ways_with_its_open_calls() {
    let (node, client) = connect();
    let call = async |request: &'static str| send_request(&client, node.peer, request).await.unwrap();
    let move_back = async {
        assert_eq!(call("e").await, "e");
        assert_eq!([call("q").await, call("q").await], ["later", "at once"]);
        node.handler.released.notify_waiters();
    };
    let move_away = async {
        assert_eq!(call("b bulk").await.len(), 20_000);
        assert_eq!(sent_by_bulk_and_read_threads(&node), (20_000, 0));
        assert_eq!(tokio::join!(call("n bulk"), move_back).0, "n bulk");
    };
    assert_eq!(tokio::join!(call("n"), move_away).0, "n");
    assert_eq!(sent_by_bulk_and_read_threads(&node), (20_000, 6));
}
