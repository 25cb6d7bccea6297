//! Runs blocking work outside the async runtime.

/// Runs blocking work on a new thread. A disk or remote server can hang, and must not block the node's runtime.
pub(crate) async fn run_on_thread<V: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> V + Send + 'static,
) -> std::io::Result<V> {
    let (send, receive) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || drop(send.send(work())))?;
    receive.await.map_err(std::io::Error::other)
}
