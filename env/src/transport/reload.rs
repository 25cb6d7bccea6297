//! Reloads a client's credentials when their files change, and adds any problem with them to TLS errors.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::{Clock, Credentials, TransportError, WallTime};

/// Short, because a client whose certificate has expired cannot connect until the next check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The credentials that a transport uses for new connections.
pub(super) struct CurrentCredentials(Mutex<State>);

struct State {
    credentials: Credentials,
    /// Why the changed files are not in use.
    reload_error: Option<String>,
}

impl CurrentCredentials {
    pub fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { credentials, reload_error: None })))
    }

    /// Calls `install` under the lock, so that concurrent renewals take effect in one order.
    pub fn replace(&self, credentials: Credentials, install: impl FnOnce(Credentials)) {
        let mut state = self.lock();
        install(credentials.clone());
        *state = State { credentials, reload_error: None };
    }

    /// Calls `install` with the current credentials, under the same lock.
    pub fn reinstall<V>(&self, install: impl FnOnce(&Credentials) -> V) -> V {
        install(&self.lock().credentials)
    }

    /// Adds known problems with our own credentials to an authentication error. Over TCP, a peer cannot say why it
    /// rejects a certificate, and many applications do not collect logs.
    #[cold]
    pub fn explain(&self, mut error: TransportError, now: WallTime) -> TransportError {
        if let TransportError::Untrusted { reason, .. } = &mut error {
            let state = self.lock();
            if state.credentials.validity().1 < now {
                reason.push_str("; our certificate chain has expired and must be renewed");
            }
            if let Some(why) = &state.reload_error {
                *reason = format!("{reason}; reloading the certificates failed: {why}");
            }
        }
        error
    }

    /// Passes renewed credentials to `install` until cancelled. Unusable files are retried: they may be partly
    /// replaced.
    pub async fn reload(self: Arc<Self>, clock: Arc<dyn Clock>, install: impl Fn(Credentials)) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (old, now) = (self.lock().credentials.clone(), clock.wall());
            let old_trust = old.trust.clone();
            #[allow(clippy::disallowed_methods, reason = "never simulated, and a slow volume must not delay requests")]
            let Ok(loaded) = tokio::task::spawn_blocking(move || old.reloaded(now)).await else { continue };
            let mut state = self.lock();
            // An explicit renewal in the meantime takes precedence.
            if !Arc::ptr_eq(&old_trust, &state.credentials.trust) {
                continue;
            }
            match loaded {
                Ok(None) => state.reload_error = None,
                Ok(Some(credentials)) => {
                    install(credentials.clone());
                    *state = State { credentials, reload_error: None };
                    tracing::info!("the client certificates were reloaded");
                }
                Err(error) => {
                    if state.reload_error.replace(error.to_string()).is_none() {
                        tracing::warn!(%error, "cannot reload the client certificates; keeping the current ones");
                    }
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
