//! Verifies the tokens of an OpenID Connect issuer. Their holders appear in access lists as `user:NAME` and
//! `group:NAME`, so an issuer cannot impersonate the administrator or the holder of a certificate.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};
use stoa_catalog::Principal;
use stoa_protocol::access::TOKEN_BYTES_MAX;

use super::Authenticated;
use super::claims::{ClaimRules, Claims};

/// The tolerated difference between the issuer's clock and this node's.
const LEEWAY_US: i64 = 30_000_000;
/// The most keys that are tried for a token without a key ID. An issuer has two or three during a rotation.
const KEYS_TRIED_MAX: usize = 8;

/// The claims that a token must have.
#[derive(Debug, Clone)]
pub struct IssuerOptions {
    /// The required `iss` claim.
    pub issuer: String,
    /// The required `aud` claim.
    pub audience: String,
    /// The claim with the user name. Default: `sub`.
    pub user_claim: Option<String>,
    /// The claim with the user's groups. Default: `groups`.
    pub groups_claim: Option<String>,
}

/// A token issuer and its current signing keys.
pub struct Issuer {
    config: IssuerOptions,
    rules: ClaimRules,
    keys: Vec<(Option<String>, DecodingKey)>,
}

/// Why a token is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadToken {
    #[error("the signature does not match any of the issuer's keys")]
    BadSignature,
    #[error("the issuer is not {0}")]
    Issuer(String),
    #[error("the audience does not include {0}")]
    Audience(String),
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet")]
    NotYetValid,
    #[error("claim {0} is missing or malformed")]
    Claim(String),
    #[error("the issuer has not verified the email address")]
    EmailUnverified,
    #[error(
        "it has no email_verified claim; use another oidc.user_claim, or set oidc.assume_email_verified if users \
         cannot choose their address"
    )]
    EmailStatusMissing,
    #[error("expected a signed JSON Web Token of at most {TOKEN_BYTES_MAX} bytes")]
    Malformed,
}

impl Issuer {
    /// Parses a JSON Web Key Set. Skips keys of unknown types, keys that are not for signatures, and shared secrets,
    /// with which any reader of the set could sign.
    ///
    /// # Errors
    /// If `key_set` is not a JSON Web Key Set.
    pub fn new(config: impl Into<IssuerOptions>, key_set: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<Value>,
        }
        super::signatures::install_provider();
        let usable = |key: Value| {
            let key: Jwk = serde_json::from_value(key).ok()?;
            let signs = matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature));
            let is_public = !matches!(key.algorithm, AlgorithmParameters::OctetKey(_));
            let decoding_key = DecodingKey::from_jwk(&key).ok().filter(|_| signs && is_public)?;
            Some((key.common.key_id, decoding_key))
        };
        let set: KeySet = serde_json::from_slice(key_set.strip_prefix("\u{feff}".as_bytes()).unwrap_or(key_set))?;
        Ok(Self {
            config: config.into(),
            rules: ClaimRules::default(),
            keys: set.keys.into_iter().filter_map(usable).collect(),
        })
    }

    /// Also applies these rules to claims.
    #[must_use]
    pub fn with_rules(self, rules: ClaimRules) -> Self {
        Self { rules, ..self }
    }

    /// Whether the token names a key ID that is not in the key set.
    pub(super) fn lacks_key_of(&self, token: &str) -> bool {
        let key_id = jsonwebtoken::decode_header(token).ok().and_then(|header| header.kid);
        key_id.is_some() && self.keys.iter().all(|(id, _)| *id != key_id)
    }

    /// The number of usable signing keys.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Verifies a token, and returns its holder.
    pub(super) fn verify(&self, token: &str, now_us: i64) -> Result<Authenticated, BadToken> {
        let claims = self.claims(token)?;
        let holder = Claims { values: &claims, options: &self.config, rules: &self.rules };
        holder.check_audience()?;
        let bad_claim = |claim: &str| BadToken::Claim(claim.to_owned());
        let timestamp_us =
            |claim| claims.get(claim).and_then(Value::as_f64).map(|s| (s * 1e6) as i64).ok_or_else(|| bad_claim(claim));
        let until_us = timestamp_us("exp")?.saturating_add(LEEWAY_US);
        if now_us >= until_us {
            return Err(BadToken::Expired);
        }
        if claims.contains_key("nbf") && now_us < timestamp_us("nbf")?.saturating_sub(LEEWAY_US) {
            return Err(BadToken::NotYetValid);
        }
        let mut names = vec![holder.user()?];
        let hint = holder.groups().map(|groups| names.extend(groups)).err();
        Ok(Authenticated { who: Principal::Token(names), until_us: Some(until_us), hint })
    }

    /// Returns the claims of a token if the issuer has signed it.
    fn claims(&self, token: &str) -> Result<Map<String, Value>, BadToken> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(BadToken::Malformed);
        }
        let header = jsonwebtoken::decode_header(token).map_err(|_| BadToken::Malformed)?;
        // The provider refuses an algorithm that is not of the key's family.
        let mut rules = Validation::new(header.alg);
        rules.set_required_spec_claims(&["iss"]);
        rules.set_issuer(&[&self.config.issuer]);
        rules.validate_aud = false;
        rules.validate_exp = false;
        let candidates = self.keys.iter().filter(|(id, _)| id.is_none() || header.kid.is_none() || *id == header.kid);
        for (_, key) in candidates.take(KEYS_TRIED_MAX) {
            return match jsonwebtoken::decode(token, key, &rules).map_err(|error| error.into_kind()) {
                Ok(token) => Ok(token.claims),
                Err(ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm) => continue,
                Err(ErrorKind::InvalidIssuer) => Err(BadToken::Issuer(self.config.issuer.clone())),
                Err(ErrorKind::MissingRequiredClaim(claim)) => Err(BadToken::Claim(claim)),
                Err(_) => Err(BadToken::Malformed),
            };
        }
        Err(BadToken::BadSignature)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Keys and tokens created by another library. All are valid from second 1,000 to second 4,000,000,000.
    fn fixture() -> Value {
        serde_json::from_str(include_str!("../../../../../tests/fixtures/tokens.json")).unwrap()
    }

    pub fn token(name: &str) -> String {
        fixture()["tokens"][name].as_str().unwrap().to_owned()
    }

    pub fn issuer(key_set: &str) -> Issuer {
        let config = IssuerOptions {
            issuer: "https://id.example".into(),
            audience: "stoa".into(),
            user_claim: None,
            groups_claim: None,
        };
        Issuer::new(config, fixture()[key_set].to_string().as_bytes()).unwrap()
    }

    fn holder(issuer: &Issuer, name: &str, second: i64) -> Result<Principal, BadToken> {
        issuer.verify(&token(name), second * 1_000_000).map(|caller_identity| caller_identity.who)
    }

    #[test]
    fn tokens_are_accepted_in_all_forms_that_issuers_use() {
        let anna = Principal::Token(vec!["user:anna".into(), "group:ranking".into()]);
        for name in ["RS256", "PS256", "ES256", "EdDSA", "no key named", "two audiences", "one group as text"] {
            assert_eq!(holder(&issuer("keys"), name, 2_000), Ok(anna.clone()), "{name}");
        }
    }

    #[test]
    fn an_invalid_token_is_rejected_with_the_reason() {
        let claim = |name: &str| BadToken::Claim(name.into());
        for (name, second, why) in [
            ("RS256", 969, BadToken::NotYetValid),
            ("RS256", 4_000_000_030, BadToken::Expired),
            ("of the next key", 2_000, BadToken::BadSignature),
            ("changed", 2_000, BadToken::BadSignature),
            ("by a shared secret", 2_000, BadToken::BadSignature),
            ("by a public key as secret", 2_000, BadToken::BadSignature),
            ("unsigned", 2_000, BadToken::Malformed),
            ("other issuer", 2_000, BadToken::Issuer("https://id.example".into())),
            ("other audience", 2_000, BadToken::Audience("stoa".into())),
            ("no audience", 2_000, claim("aud")),
            ("no end", 2_000, claim("exp")),
            ("beginning as text", 2_000, claim("nbf")),
        ] {
            assert_eq!(holder(&issuer("keys"), name, second), Err(why), "{name}");
        }
    }

    #[test]
    fn an_email_address_names_the_user_unless_it_is_unverified() {
        let mut issuer = issuer("keys");
        issuer.config.user_claim = Some("email".into());
        issuer.rules.assume_email_verified = true;
        assert_eq!(holder(&issuer, "RS256", 2_000).unwrap().to_string(), "user:anna@shop.example");
        assert_eq!(holder(&issuer, "unproven address", 2_000), Err(BadToken::EmailUnverified));
    }
}
