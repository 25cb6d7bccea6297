//! The control loop: observe, decide, record the event, carry out one action. All progress is stored in Kubernetes or
//! in Stoa, so the process can be killed at any point.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cluster::Connection;
use crate::kubernetes::events::Events;
use crate::kubernetes::lease::Election;
use crate::kubernetes::machines::Machines;
use crate::kubernetes::{Kubernetes, describe, is_conflict};
use crate::observation::Observation;
use crate::plan::{self, Decision, Effect};
use crate::probes::Report;
use crate::settings::Settings;
use crate::status;
use crate::world::Object;

const INTERVAL: Duration = Duration::from_secs(2);
const AFTER_ACTION: Duration = Duration::from_millis(100);
const PASS_LIMIT: Duration = Duration::from_secs(60);
const ACTION_LIMIT: Duration = Duration::from_secs(10);
/// A failed action is retried after twice the previous delay, up to this.
const RETRY_MAX: Duration = Duration::from_secs(60);

pub struct Controller {
    kubernetes: Kubernetes,
    /// The name of the settings ConfigMap.
    settings: String,
    election: Election,
    connection: Connection,
    machines: Machines,
    events: Events,
    failures: BTreeMap<Key, Failure>,
    report: watch::Sender<Report>,
}

type Key = (&'static str, Option<String>);

struct Failure {
    notice: Decision,
    at: Instant,
    delay: Duration,
}

fn key(decision: &Decision) -> Key {
    (decision.reason, decision.object.as_ref().map(|object| object.name.clone()))
}

impl Controller {
    pub fn new(kubernetes: Kubernetes, settings: String, pod: String, report: watch::Sender<Report>) -> Self {
        let (connection, machines, events, failures) = Default::default();
        Self { kubernetes, settings, election: Election::new(pod), connection, machines, events, failures, report }
    }

    pub async fn run(&mut self) {
        let mut has_failed = false;
        loop {
            let pass = timeout(PASS_LIMIT, self.pass()).await.context("the Kubernetes API did not answer").flatten();
            // One conflict is routine, but one that repeats stops the controller like any other error.
            let is_repeated = std::mem::replace(&mut has_failed, pass.is_err());
            if let Some(error) = pass.as_ref().err().filter(|error| is_repeated || !is_conflict(error)) {
                let warning = Decision::warn("ReconcileFailed", describe(error));
                let object = Object { kind: "ConfigMap", name: self.settings.clone(), ..Object::default() };
                self.events.record(&self.kubernetes, &object, &warning).await;
                self.report.send_modify(|report| report.warnings = [warning.reason].into());
            }
            self.report.send_modify(|report| report.last_pass = Instant::now());
            tokio::time::sleep(pass.unwrap_or(INTERVAL)).await;
        }
    }

    /// Lets the next controller take over without waiting for the lease to expire.
    pub async fn stop(mut self) {
        if !matches!(timeout(INTERVAL, self.election.release(&self.kubernetes)).await, Ok(Ok(()))) {
            tracing::info!("the lease was not released and will expire");
        }
    }

    /// Returns the delay before the next pass.
    async fn pass(&mut self) -> anyhow::Result<Duration> {
        let stored = self.kubernetes.read::<ConfigMap>(&self.settings).await?;
        let text =
            stored.data.get("settings.json").with_context(|| format!("{} has no settings.json", self.settings))?;
        let settings: Settings = serde_json::from_str(text).context("settings.json is invalid")?;
        let leads = self.election.acquire(&self.kubernetes, &settings).await?;
        self.report.send_modify(|report| (report.ready, report.leads) = (true, leads));
        if !leads {
            self.report.send_modify(|report| report.warnings.clear());
            return Ok(INTERVAL);
        }
        let seen = Observation::take(&self.kubernetes, &mut self.connection, &mut self.machines, settings).await?;
        let world = &seen.world;
        let mut decisions = plan::certificates::plan(&seen.pki, &world.settings.tls, world.now);
        decisions.extend(plan::cluster(world));
        decisions.extend(seen.machine_error.iter().map(|why| Decision::warn("MachinesUnreadable", why)));
        let delay = self.act(&seen, &decisions, &stored.object).await?;

        decisions.extend(self.failures.values().map(|failure| failure.notice.clone()));
        for decision in decisions.iter().filter(|decision| !matches!(decision.effect, Effect::Act(_))) {
            self.events.record(&self.kubernetes, decision.object.as_ref().unwrap_or(&stored.object), decision).await;
        }
        let warnings = decisions.iter().filter(|decision| decision.effect == Effect::Warn);
        self.report.send_modify(|report| report.warnings = warnings.map(|decision| decision.reason).collect());
        status::publish(&self.kubernetes, world, &decisions).await?;
        Ok(delay)
    }

    /// Carries out the first action that has not just failed.
    async fn act(&mut self, seen: &Observation, decisions: &[Decision], default: &Object) -> anyhow::Result<Duration> {
        self.failures.retain(|failed, _| decisions.iter().any(|decision| key(decision) == *failed));
        let due = decisions.iter().filter_map(|decision| {
            let Effect::Act(action) = &decision.effect else { return None };
            let failure = self.failures.get(&key(decision));
            failure.is_none_or(|of| of.at.elapsed() >= of.delay).then(|| (failure.map(|of| of.at), decision, action))
        });
        // Retries come last and take turns, so that they cannot starve anything.
        let Some((_, decision, action)) = due.min_by_key(|(failed_at, ..)| *failed_at) else { return Ok(INTERVAL) };
        let object = decision.object.as_ref().unwrap_or(default);
        let attempt = async {
            self.election.renew(&self.kubernetes).await?;
            // The event comes first: a crash can repeat it, but not lose it.
            self.events.record(&self.kubernetes, object, decision).await;
            seen.apply(&self.kubernetes, &self.connection, object, action).await
        };
        match timeout(ACTION_LIMIT, attempt).await.context("timed out").flatten() {
            Ok(()) => {
                self.events.finish(&self.kubernetes, object, decision).await;
                self.failures.remove(&key(decision));
            }
            Err(error) => {
                let delay = self.failures.get(&key(decision)).map_or(INTERVAL, |last| RETRY_MAX.min(last.delay * 2));
                let message = format!("{} failed and will be retried: {}", decision.reason, describe(&error));
                // One failure is routine: the object has changed, or the disruption budget is not up to date.
                let notice = match delay > INTERVAL {
                    true => Decision::warn("ActionFailed", message),
                    false => Decision::wait("Retrying", message),
                };
                self.failures.insert(key(decision), Failure { notice: notice.on(object), at: Instant::now(), delay });
            }
        }
        Ok(AFTER_ACTION)
    }
}
