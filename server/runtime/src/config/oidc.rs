//! The `oidc` section: which tokens a node accepts.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use stoa_node::gate::{ClaimRules, IssuerOptions};
use ureq::http::Uri;

/// An OpenID Connect issuer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// The expected `iss` claim.
    pub issuer: String,
    /// The expected value in the `aud` claim.
    pub audience: String,
    /// Where its public keys are.
    pub keys: KeySource,
    /// A PEM file with the CAs that verify the key server. Default: the public CAs.
    pub ca: Option<PathBuf>,
    /// The claim that names the user. Default: `sub`.
    pub user_claim: Option<String>,
    /// The claim that lists the user's groups. Default: `groups`.
    pub groups_claim: Option<String>,
    /// Other accepted audiences.
    #[serde(default)]
    pub extra_audiences: Vec<String>,
    /// The claim with the audience in tokens that have no `aud`.
    pub fallback_audience_claim: Option<String>,
    /// The claim that names the holder in tokens that lack `user_claim`.
    pub fallback_user_claim: Option<String>,
    /// Whether to accept an email address if the token does not say whether it is verified.
    #[serde(default)]
    pub assume_email_verified: bool,
    /// A file with a bearer token for the key server, read at each fetch.
    pub keys_token_file: Option<PathBuf>,
}

/// Where a JSON Web Key Set is.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum KeySource {
    /// A local file.
    File(PathBuf),
    /// A URL.
    Url(Uri),
}

impl KeySource {
    /// Whether it can be fetched without leaving this machine.
    pub fn is_local(&self) -> bool {
        let Self::Url(url) = self else { return true };
        crate::web::is_local(url)
    }
}

impl TryFrom<String> for KeySource {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if !text.contains("://") {
            return Ok(Self::File(text.into()));
        }
        let url: Uri =
            text.parse().map_err(|error| format!("oidc.keys is {text:?}, which is not a valid URL: {error}"))?;
        let source = Self::Url(url.clone());
        match url.scheme_str() {
            Some("https") => Ok(source),
            Some("http") if source.is_local() => Ok(source),
            _ => Err(format!(
                "oidc.keys is {text:?}; use a file or an https:// URL, because anyone who can alter the keys in \
                 transit gains full access"
            )),
        }
    }
}

impl From<OidcConfig> for IssuerOptions {
    fn from(OidcConfig { issuer, audience, user_claim, groups_claim, .. }: OidcConfig) -> Self {
        Self { issuer, audience, user_claim, groups_claim }
    }
}

impl OidcConfig {
    pub(crate) fn claim_rules(&self) -> ClaimRules {
        let mut rules = ClaimRules::default();
        rules.extra_audiences.clone_from(&self.extra_audiences);
        rules.fallback_audience_claim.clone_from(&self.fallback_audience_claim);
        rules.fallback_user_claim.clone_from(&self.fallback_user_claim);
        rules.assume_email_verified = self.assume_email_verified;
        rules
    }

    /// Resolves the paths against `base`.
    pub(super) fn resolve(mut self, base: &Path) -> Self {
        if let KeySource::File(path) = &mut self.keys {
            *path = base.join(&*path);
        }
        Self {
            ca: self.ca.map(|ca| base.join(ca)),
            keys_token_file: self.keys_token_file.map(|file| base.join(file)),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_key_urls_require_https() {
        let is_taken = |text: &str| KeySource::try_from(text.to_owned()).is_ok();
        assert_eq!(
            ["keys.json", "https://id.example/keys", "http://127.0.0.1:8/k", "http://[::1]/k"].map(is_taken),
            [true; 4]
        );
        assert_eq!(
            ["http://id.example/keys", "http://localhost@id.example/", "ftp://localhost/k"].map(is_taken),
            [false; 3]
        );
    }
}
