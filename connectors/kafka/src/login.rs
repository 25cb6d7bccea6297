//! Keeps all Kafka clients of the process supplied with a SASL/OAUTHBEARER token.
//!
//! One thread fetches tokens and hands them to the clients. rdkafka's refresh callback would not do: it runs only while
//! a client is polled, never for an admin client, and cannot set the SASL extensions that Confluent Cloud requires.

mod aws;
mod http;
mod msk;
mod oauth;
mod token;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

pub use self::token::KafkaClient;
use self::token::Token;
use crate::properties::Properties;

const WAIT_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);

trait TokenSource: Send {
    /// An error contains no secret.
    fn fetch(&self) -> anyhow::Result<Token>;
}

#[derive(Default)]
pub struct Login(Mutex<State>);

#[derive(Default)]
struct State {
    token: Option<Token>,
    /// Why the last refresh failed.
    failure: Option<String>,
    clients: Vec<Weak<dyn KafkaClient>>,
}

impl Login {
    /// Removes its settings from the properties, and tries to get the first token. `None` if no tokens are needed.
    pub fn start(properties: &mut Properties) -> anyhow::Result<Option<Arc<Self>>> {
        let has = |key: &str, value: &str| properties.get(key).is_some_and(|given| given.eq_ignore_ascii_case(value));
        let source: Box<dyn TokenSource> = if has("sasl.mechanism", "AWS_MSK_IAM") {
            Box::new(msk::Msk::new(properties)?)
        } else if has("sasl.mechanism", "OAUTHBEARER")
            && !["true", "t", "1"].iter().any(|on| has("enable.sasl.oauthbearer.unsecure.jwt", on))
        {
            Box::new(oauth::OAuth::new(properties)?)
        } else {
            return Ok(None);
        };
        let uses_sasl =
            properties.get("security.protocol").is_some_and(|name| name.to_lowercase().starts_with("sasl_"));
        anyhow::ensure!(uses_sasl, "this sasl.mechanism requires security.protocol=SASL_SSL");
        properties.insert("sasl.mechanism".into(), "OAUTHBEARER".into());
        let (login, mut retry) = (Arc::<Self>::default(), WAIT_MIN);
        let (mut wait, shared) = (login.refresh(&*source, &mut retry), Arc::downgrade(&login));
        std::thread::Builder::new().name("kafka-login".into()).spawn(move || {
            loop {
                std::thread::sleep(wait);
                let Some(login) = shared.upgrade() else { break };
                wait = login.refresh(&*source, &mut retry);
            }
        })?;
        Ok(Some(login))
    }

    /// Gives a client the current token and all later ones.
    pub fn supply(&self, client: Arc<dyn KafkaClient>) {
        let mut state = self.state();
        state.token.iter().for_each(|token| token.give_to(&*client));
        state.clients.retain(|client| client.strong_count() > 0);
        state.clients.push(Arc::downgrade(&client));
    }

    /// Why there is no valid token.
    pub fn problem(&self) -> Option<String> {
        let state = self.state();
        state.failure.clone().filter(|_| state.token.as_ref().is_none_or(|token| token.time_left().is_zero()))
    }

    /// Returns the time until the next refresh. After a failure, the clients keep their token.
    fn refresh(&self, source: &dyn TokenSource, retry: &mut Duration) -> Duration {
        let token = match source.fetch() {
            Ok(token) => token,
            Err(error) => {
                let failure = format!("{error:#}");
                if self.state().failure.replace(failure.clone()).as_ref() != Some(&failure) {
                    tracing::warn!("{failure}");
                }
                return std::mem::replace(retry, RETRY_MAX.min(*retry * 2));
            }
        };
        let mut state = self.state();
        (state.token, state.failure, *retry) = (Some(token.clone()), None, WAIT_MIN);
        let clients = state.clients.clone();
        // A client closes when its last reference is dropped, which must not happen under the lock.
        drop(state);
        clients.iter().filter_map(Weak::upgrade).for_each(|client| token.give_to(&*client));
        WAIT_MIN.max(token.time_left() / 2)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a property. An empty one counts as unset.
fn take(properties: &mut Properties, key: &str) -> Option<String> {
    properties.remove(key).filter(|value| !value.is_empty())
}
