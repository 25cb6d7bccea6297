//! The response headers that tell callers about a deprecated view or feature group.

use std::time::{Duration, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderValue};
use stoa_catalog::Catalog;
use stoa_protocol::about::{Deprecated, Subject};

use super::response::text_header;

/// The last day that an HTTP date can express, 9999-12-31, in days since 1970-01-01.
const DAY_MAX: i32 = 2_932_896;
/// RFC 9745 requires a time, and one in the past means "already deprecated". The catalog does not record the actual one.
const ALREADY: HeaderValue = HeaderValue::from_static("@0");

/// The names and descriptions of the headers, for the OpenAPI document.
pub(super) const DESCRIPTIONS: [(&str, &str); 3] = [
    ("Deprecation", "`@0` if the view or feature group is deprecated (RFC 9745)"),
    ("Sunset", "Its removal date (RFC 8594)"),
    ("Stoa-Deprecation", "The notice in words, with the replacement, as percent-encoded UTF-8"),
];

/// The encoded notice of one view or feature group.
#[derive(Clone)]
pub struct DeprecationHeaders {
    sunset: HeaderValue,
    warning: HeaderValue,
}

impl DeprecationHeaders {
    /// `None` unless the subject is deprecated.
    pub fn of(catalog: &Catalog, subject: &Subject) -> Option<Self> {
        catalog.deprecation(subject).map(|notice| Self::new(subject, notice))
    }

    pub fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert("deprecation", ALREADY);
        headers.insert("sunset", self.sunset.clone());
        headers.insert("stoa-deprecation", self.warning.clone());
    }

    fn new(subject: &Subject, notice: &Deprecated) -> Self {
        let day = u64::from(notice.on.clamp(0, DAY_MAX).unsigned_abs());
        let sunset = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(day * 86_400));
        let header = |text: &str| HeaderValue::try_from(text_header(text)).expect("it is printable ASCII");
        Self { sunset: header(&sunset), warning: header(&notice.warning(subject)) }
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::FullName;

    use super::*;

    fn headers(on: i32, instead: &str) -> DeprecationHeaders {
        let subject = Subject::View(FullName::parse("", "shop/rank@1").unwrap());
        DeprecationHeaders::new(&subject, &Deprecated { on, instead: instead.into() })
    }

    #[test]
    fn every_removal_date_gives_an_http_date() {
        assert_eq!(headers(20_878, "").sunset, "Mon, 01 Mar 2027 00:00:00 GMT");
        assert_eq!(headers(-1, "").sunset, "Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(headers(i32::MAX, "").sunset, "Fri, 31 Dec 9999 00:00:00 GMT");
    }

    #[test]
    fn the_replacement_stays_text() {
        let wanted = "view shop/rank@1 is deprecated, ends on 2027-03-01; use caf%C3%A9 100%25 a%2Bb";
        assert_eq!(headers(20_878, "café 100% a+b").warning, wanted);
    }
}
