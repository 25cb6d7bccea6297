//! Tokens for Amazon MSK's IAM access control: presigned `kafka-cluster:Connect` URLs in base64.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqsign_aws_v4::{EMPTY_STRING_SHA256, PayloadHash, RequestSigner};
use reqsign_core::SignRequest;
use reqsign_core::time::Timestamp;
use ureq::http::Request;

use super::aws::{Aws, variable};
use super::{Token, TokenSource, take};
use crate::properties::Properties;

/// As in AWS's signers.
const LIFETIME: Duration = Duration::from_secs(900);

pub struct Msk {
    region: String,
    aws: Aws,
}

impl Msk {
    pub fn new(properties: &mut Properties) -> anyhow::Result<Self> {
        let region = take(properties, "aws.region")
            .or_else(|| region_of(properties.get("bootstrap.servers")?).map(str::to_owned))
            .or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .context("the region of the MSK cluster is unknown; set the Kafka property aws.region")?;
        let is_valid = region.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        ensure!(is_valid, "invalid AWS region; set the Kafka property aws.region to a name such as eu-north-1");
        Ok(Self { aws: Aws::new(properties, &region)?, region })
    }

    fn sign(&self) -> anyhow::Result<Token> {
        let (mut credential, now) = (self.aws.credential()?, Timestamp::now());
        // reqsign refuses credentials that expire before the URL does. Such a token is only replaced sooner.
        let expires = credential.expires_in.take().map_or(now + LIFETIME, |end| end.min(now + LIFETIME));
        let url = format!("https://kafka.{}.amazonaws.com/?Action=kafka-cluster%3AConnect", self.region);
        let (mut request, ()) =
            Request::get(url).extension(PayloadHash::new(EMPTY_STRING_SHA256)?).body(())?.into_parts();
        let signer = RequestSigner::new("kafka-cluster", &self.region).with_time(now);
        self.aws.run(signer.sign_request(&self.aws.context, &mut request, Some(&credential), Some(LIFETIME)))?;
        let url = format!("{}&User-Agent=stoa-ingest%2F{}", request.uri, env!("CARGO_PKG_VERSION"));
        Token::new(&URL_SAFE_NO_PAD.encode(url), expires.as_system_time(), Vec::new())
    }
}

impl TokenSource for Msk {
    fn fetch(&self) -> anyhow::Result<Token> {
        self.sign().context("cannot get an MSK IAM token")
    }
}

fn region_of(brokers: &str) -> Option<&str> {
    let mut labels = brokers.split_once(".amazonaws.com")?.0.rsplit('.');
    labels.next().filter(|_| labels.next().is_some_and(|service| service.starts_with("kafka")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_msk_brokers_contain_their_region() {
        assert_eq!(region_of("b-1.a.b.c2.kafka.eu-north-1.amazonaws.com:9098,b-2"), Some("eu-north-1"));
        assert_eq!(region_of("boot-a.c1.kafka-serverless.us-east-2.amazonaws.com:9098"), Some("us-east-2"));
        assert_eq!(region_of("a.us-east-2.elb.amazonaws.com:9098"), None);
    }
}
