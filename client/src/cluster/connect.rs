//! Constructs a client with the real transport, clock and random source.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use stoa_env::{
    Address, Bounds, Clock, Credentials, CredentialsError, OsEntropy, QuicOptions, QuicTransport, RealClock,
};
use stoa_protocol::access::TOKEN_MARK;
use stoa_protocol::message::Caller;

use crate::cluster::client::Client;
use crate::error::ConnectError;

/// Loads a principal's credentials from a directory with `ca.pem`, `client-PRINCIPAL.pem` and `client-PRINCIPAL.key`,
/// as created by a local cluster. A client reloads these files when they change.
///
/// # Errors
/// [`CredentialsError`], which names the file at fault.
pub fn credentials(dir: impl AsRef<Path>, principal: &str) -> Result<Credentials, CredentialsError> {
    let file = |name: String| dir.as_ref().join(name);
    let (cert, key) = (file(format!("client-{principal}.pem")), file(format!("client-{principal}.key")));
    Credentials::from_pem_files(&file("ca.pem".into()), &cert, &key, RealClock.wall())
}

/// For a client with an API key or token: as [`credentials`], or `ca.pem` alone if the directory has neither of the
/// principal's files.
///
/// # Errors
/// [`CredentialsError`], which names the file at fault.
pub fn credentials_or_ca(dir: impl AsRef<Path>, principal: &str) -> Result<Credentials, CredentialsError> {
    let dir = dir.as_ref();
    match ["pem", "key"].iter().any(|extension| dir.join(format!("client-{principal}.{extension}")).exists()) {
        true => credentials(dir, principal),
        false => Credentials::from_ca_file(dir.join("ca.pem"), RealClock.wall()),
    }
}

impl Client<QuicTransport> {
    /// Connects to the cluster that any of `seeds` belongs to, as the principal that the credentials name. `zone` is
    /// where this client runs, and `project` is the project that its requests are made for. It runs on the current
    /// Tokio runtime.
    ///
    /// ```no_run
    /// # use std::path::Path;
    /// # use stoa_client::Client;
    /// # use stoa_env::{Clock, Credentials, RealClock};
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let file = |name: &str| Path::new("certs").join(name);
    /// let now = RealClock.wall();
    /// let me = Credentials::from_pem_files(&file("ca.pem"), &file("ranker.pem"), &file("ranker.key"), now)?;
    /// let client = Client::connect(vec!["10.0.0.1:7400".parse()?], "eu-north-1a", "shop", me).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ConnectError`]: no socket could be opened, no seed responded, or one rejected the client.
    pub async fn connect(
        seeds: Vec<SocketAddr>,
        zone: &str,
        project: &str,
        credentials: Credentials,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(seeds.into_iter().map(Address::from).collect(), zone, project, credentials).await
    }

    /// Like [`connect`](Self::connect), but seeds can be host names: `"stoa.example.com:7400".parse()?`. Names are
    /// resolved again when no node responds, so the client finds a cluster that has restarted with other addresses.
    ///
    /// # Errors
    /// As for [`connect`](Self::connect), and if no name can be resolved.
    pub async fn connect_to(
        seeds: Vec<Address>,
        zone: &str,
        project: &str,
        credentials: Credentials,
    ) -> Result<Self, ConnectError> {
        // The principal comes from the certificate.
        Self::connect_as(seeds, zone, Caller { project: project.to_owned(), principal: String::new() }, credentials)
            .await
    }

    /// Like [`connect_to`](Self::connect_to), with only the permissions of an API key from `stoa key create`.
    ///
    /// # Errors
    /// As [`connect_to`](Self::connect_to), and if there is no such key.
    pub async fn connect_with_key(
        seeds: Vec<Address>,
        zone: &str,
        project: &str,
        credentials: Credentials,
        key: &str,
    ) -> Result<Self, ConnectError> {
        let caller = Caller { project: project.to_owned(), principal: key.to_owned() };
        Self::connect_as(seeds, zone, caller, credentials).await
    }

    /// As [`connect_with_key`](Self::connect_with_key), with an OpenID Connect token. Replace it with
    /// [`set_token`](Self::set_token) before it expires.
    ///
    /// # Errors
    /// As [`connect_to`](Self::connect_to), and if the token is invalid.
    pub async fn connect_with_token(
        seeds: Vec<Address>,
        zone: &str,
        project: &str,
        credentials: Credentials,
        token: &str,
    ) -> Result<Self, ConnectError> {
        let caller = Caller { project: project.to_owned(), principal: token_principal(token) };
        Self::connect_as(seeds, zone, caller, credentials).await
    }

    /// Whether this client has a certificate, and not only the CA.
    pub fn has_certificate(&self) -> bool {
        !self.inner.shared.transport.identity().is_anonymous()
    }

    /// Uses only the permissions of an OpenID Connect token from now on, also in views and groups that are already
    /// open. Call it again with the next token before this one expires.
    pub fn set_token(&self, token: &str) {
        self.inner.shared.caller.send_modify(|caller| caller.principal = token_principal(token));
    }

    async fn connect_as(
        seeds: Vec<Address>,
        zone: &str,
        caller: Caller,
        credentials: Credentials,
    ) -> Result<Self, ConnectError> {
        let bounds = Bounds::default();
        let options = QuicOptions { bounds: bounds.clone(), ..QuicOptions::default() };
        let transport = QuicTransport::client_only(credentials, options)
            .map_err(|error| ConnectError::Local { reason: error.to_string() })?;
        let (clock, entropy) = (Arc::new(RealClock), Arc::new(OsEntropy));
        Self::from_seeds(transport, seeds, zone, caller, clock, entropy, bounds).await
    }
}

fn token_principal(token: &str) -> String {
    format!("{TOKEN_MARK}{}", token.trim().trim_start_matches(TOKEN_MARK))
}
