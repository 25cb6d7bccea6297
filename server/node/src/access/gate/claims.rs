//! Finds the audience, the user and the groups in the claims of a token whose signature is valid.

use serde_json::{Map, Value};
use stoa_protocol::about::ABOUT_TEXT_BYTES_MAX;

use super::tokens::{BadToken, IssuerOptions};

/// Additions to [`IssuerOptions`], for issuers whose tokens differ between people and services.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClaimRules {
    /// Other accepted audiences.
    pub extra_audiences: Vec<String>,
    /// The claim with the audience in tokens that have no `aud`.
    pub fallback_audience_claim: Option<String>,
    /// The claim that names the holder, as `user:CLAIM:VALUE`, in tokens that lack the user claim.
    pub fallback_user_claim: Option<String>,
    /// Whether to accept an `email` user claim if the token does not say whether it is verified.
    pub assume_email_verified: bool,
}

pub(crate) struct Claims<'a> {
    pub values: &'a Map<String, Value>,
    pub options: &'a IssuerOptions,
    pub rules: &'a ClaimRules,
}

impl Claims<'_> {
    pub fn check_audience(&self) -> Result<(), BadToken> {
        let given = self.get("aud").or_else(|| self.get(self.rules.fallback_audience_claim.as_ref()?));
        let given = list(given.ok_or_else(|| BadToken::Claim("aud".into()))?);
        let accepted = || std::iter::once(&self.options.audience).chain(&self.rules.extra_audiences);
        match accepted().any(|audience| given.iter().any(|one| one == audience)) {
            true => Ok(()),
            false => Err(BadToken::Audience(accepted().cloned().collect::<Vec<_>>().join(" or "))),
        }
    }

    /// The user's name in access lists. Fallback names have a prefix, so one claim cannot impersonate the other.
    pub fn user(&self) -> Result<String, BadToken> {
        let claim = self.options.user_claim.as_deref().unwrap_or("sub");
        let Some(fallback) = &self.rules.fallback_user_claim else { return self.user_from(claim, "user:") };
        let prefix = format!("user:{fallback}:");
        if self.get(claim).is_none() {
            return self.user_from(fallback, &prefix);
        }
        let user = self.user_from(claim, "user:")?;
        if user.starts_with(&prefix) { Err(BadToken::Claim(claim.to_owned())) } else { Ok(user) }
    }

    /// The groups' names in access lists, or an explanation of why the token has none.
    pub fn groups(&self) -> Result<Vec<String>, String> {
        let claim = self.options.groups_claim.as_deref().unwrap_or("groups");
        if let Some(groups @ (Value::Array(_) | Value::String(_))) = self.get(claim) {
            return Ok(list(groups).iter().filter_map(|group| name("group:", group)).collect());
        }
        Err(match self.get("_claim_names").and_then(|names| names.get(claim)) {
            Some(_) => format!("the issuer omitted claim {claim} from the token because the user has too many groups"),
            None => format!("the token lists no groups in claim {claim}; see oidc.groups_claim"),
        })
    }

    fn user_from(&self, claim: &str, prefix: &str) -> Result<String, BadToken> {
        let user = self.get(claim).and_then(|user| name(prefix, user));
        let user = user.ok_or_else(|| BadToken::Claim(claim.to_owned()))?;
        if claim == "email" {
            self.check_email()?;
        }
        Ok(user)
    }

    /// Many issuers let people enter any address. Entra ID sends `xms_edov` instead of the standard claim.
    fn check_email(&self) -> Result<(), BadToken> {
        match self.values.get("email_verified").or_else(|| self.values.get("xms_edov")) {
            Some(verified) if verified == true || verified == "true" => Ok(()),
            Some(_) => Err(BadToken::EmailUnverified),
            None if self.rules.assume_email_verified => Ok(()),
            None => Err(BadToken::EmailStatusMissing),
        }
    }

    /// The claim with this literal name, which may be a URL, or else the one at this dotted path.
    fn get(&self, claim: &str) -> Option<&Value> {
        self.values.get(claim).or_else(|| {
            let (first, rest) = claim.split_once('.')?;
            rest.split('.').try_fold(self.values.get(first)?, |value, part| value.get(part))
        })
    }
}

fn list(claim: &Value) -> &[Value] {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice)
}

/// `None` if no access list could contain the name.
fn name(prefix: &str, claim: &Value) -> Option<String> {
    let text = claim.as_str().filter(|text| !text.is_empty() && !text.chars().any(char::is_control))?;
    Some(format!("{prefix}{text}")).filter(|name| name.len() <= ABOUT_TEXT_BYTES_MAX)
}
