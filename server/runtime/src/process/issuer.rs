//! Periodically loads the OpenID Connect issuer's signing keys from a file or URL. If that fails, the previous keys
//! stay in use, even across a restart, so that an issuer outage does not stop reads.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use stoa_env::{Clock, RealClock, RealDisk};
use stoa_node::Node;
use stoa_node::gate::Issuer;
use ureq::http::Uri;

use crate::blocking::run_on_thread;
use crate::config::{KeySource, OidcConfig};

/// How often a key file is reread, and a server is retried after a failure or a token with an unknown key.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The shortest pause between fetches: anyone can send a token with an unknown key ID.
const FETCH_PAUSE: Duration = Duration::from_secs(1);
/// The normal refresh interval for a URL. A key that the issuer has revoked stays valid for this long.
const FETCH_EVERY: Duration = Duration::from_mins(5);
/// The size limit of a key set, enough for a few hundred keys with their certificates.
const KEY_SET_BYTES_MAX: u64 = 1 << 20;

/// Installs the cached keys at once, and returns a task that refreshes them until the node is dropped.
pub(super) fn watch(
    node: &Arc<Node<RealDisk>>,
    config: OidcConfig,
    data_dir: &Path,
) -> impl Future<Output = ()> + use<> {
    let cache = match &config.keys {
        KeySource::File(_) => None,
        // The cache file is named after the URL, so that the keys of a previously configured issuer are never used.
        KeySource::Url(url) => {
            Some(data_dir.join(format!("issuer-{:016x}.json", xxhash_rust::xxh3::xxh3_64(url.to_string().as_bytes()))))
        }
    };
    let cached = cache.as_deref().and_then(|cache| read(cache).ok()).unwrap_or_default();
    let issuer = parse(&config, &cached).map_err(|_| "the node has just started".to_owned());
    let trusted = issuer.is_ok().then_some(cached);
    node.gate.trust(issuer);
    refresh(Arc::downgrade(node), config, cache, trusted)
}

async fn refresh(node: Weak<Node<RealDisk>>, config: OidcConfig, cache: Option<PathBuf>, mut trusted: Option<Vec<u8>>) {
    let Some(fetches) = node.upgrade().map(|node| node.gate.key_fetches.clone()) else { return };
    let mut failed = false;
    loop {
        fetches.start();
        let (of, to) = (config.clone(), cache.clone());
        let found =
            run_on_thread("issuer", move || load(of, to.as_deref())).await.unwrap_or_else(|error| Err(error.into()));
        let Some(strong) = node.upgrade() else { return };
        let failed_before = std::mem::replace(&mut failed, found.is_err());
        match found {
            Ok((_, bytes)) if trusted.as_ref() == Some(&bytes) => {}
            Ok((issuer, bytes)) => {
                tracing::info!(target: "stoa::machine::issuer", keys = issuer.keys(), "loaded the OIDC issuer's current signing keys");
                strong.gate.trust(Ok(issuer));
                trusted = Some(bytes);
            }
            Err(error) => {
                let why = format!("{error:#}");
                if !failed_before {
                    tracing::warn!(target: "stoa::machine::issuer", why, "failed to fetch oidc.keys; keeping the cached keys");
                }
                if trusted.is_none() {
                    strong.gate.trust(Err(why));
                }
            }
        }
        drop(strong);
        if !failed {
            fetches.succeed();
        }
        let earliest = RealClock.boot().plus(FETCH_PAUSE);
        let due = RealClock.boot().plus(if failed || cache.is_none() { Duration::ZERO } else { FETCH_EVERY });
        loop {
            let is_wanted = tokio::time::timeout(POLL_INTERVAL, fetches.wanted()).await.is_ok();
            if is_wanted || node.upgrade().is_none_or(|node| node.gate.take_lacks_key()) || RealClock.boot() >= due {
                break;
            }
        }
        tokio::time::sleep(earliest.since(RealClock.boot())).await;
    }
}

fn parse(config: &OidcConfig, key_set: &[u8]) -> serde_json::Result<Issuer> {
    Ok(Issuer::new(config.clone(), key_set)?.with_rules(config.claim_rules()))
}

fn load(config: OidcConfig, cache: Option<&Path>) -> anyhow::Result<(Issuer, Vec<u8>)> {
    let bytes = match &config.keys {
        KeySource::File(path) => read(path)?,
        KeySource::Url(url) => {
            fetch(&config, url).with_context(|| format!("fetching {}", url.host().unwrap_or_default()))?
        }
    };
    let issuer = parse(&config, &bytes).context("oidc.keys is not a JSON Web Key Set; use the issuer's jwks_uri")?;
    if let Some(cache) = cache.filter(|cache| read(cache).ok().as_ref() != Some(&bytes)) {
        // Overwrite in place. A partial file counts as no cache, which is safer than an old file with revoked keys.
        let written =
            std::fs::File::create(cache).and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_all()));
        let sync_directory = || cache.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all());
        if let Err(error) = written.and_then(|()| sync_directory()) {
            tracing::warn!(target: "stoa::machine::issuer", %error, "failed to cache the issuer's keys for the next start");
        }
    }
    Ok((issuer, bytes))
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(KEY_SET_BYTES_MAX).read_to_end(&mut bytes));
    read.with_context(|| format!("reading {}", path.display()))?;
    Ok(bytes)
}

fn fetch(config: &OidcConfig, url: &Uri) -> anyhow::Result<Vec<u8>> {
    // The agent follows no redirects, so keys come only from the configured URL.
    let mut request = crate::web::agent(url, config.ca.as_deref()).context("oidc.ca")?.get(url);
    if let Some(file) = &config.keys_token_file {
        let token = std::fs::read_to_string(file).context("reading oidc.keys_token_file")?;
        request = request.header("authorization", format!("Bearer {}", token.trim()));
    }
    let mut answer = request.call()?;
    anyhow::ensure!(
        answer.status().is_success(),
        "the server returned {}; use the direct URL of the key set",
        answer.status()
    );
    Ok(answer.body_mut().with_config().limit(KEY_SET_BYTES_MAX).read_to_vec()?)
}
