use std::process::Command;

use stoa_env::{Clock, Credentials, RealClock, WallTime};

use super::*;
use crate::plan::tests::model::settings;
use crate::plan::{Action, Effect, certificates};
use crate::units::Seconds;

const DAY: i64 = 86_400;

struct Fixture {
    pki: Pki,
    tls: Tls,
    now: i64,
}

impl Fixture {
    fn new() -> Self {
        let tls = settings().tls;
        let holders = [Subject::node(NodeId(1), "a-0", &tls), Subject::client("admin")].map(|subject| {
            let object = Object { name: subject.file.clone(), ..Object::default() };
            Holder { secret: Stored { object, data: Data::new() }, subjects: vec![subject] }
        });
        let pki =
            Pki { ca_secret: Object::default(), authority: None, trust: Trust::default(), holders: holders.into() };
        let mut fixture = Self { pki, tls, now: 1_800_000_000 };
        fixture.advance(0);
        fixture
    }

    /// Carries out all decisions at a later time, and returns their reasons.
    fn advance(&mut self, seconds: i64) -> Vec<&'static str> {
        self.now += seconds;
        let (pki, tls, now, mut reasons) = (&mut self.pki, &self.tls, self.now, Vec::new());
        while let Some(decision) = certificates::plan(pki, tls, now).into_iter().next() {
            reasons.push(decision.reason);
            assert!(reasons.len() < 20, "{reasons:?}");
            let at = pki.holders.iter().position(|of| Some(&of.secret.object) == decision.object.as_ref()).unwrap_or(0);
            let Effect::Act(action) = decision.effect else { break };
            match action {
                Action::CreateAuthority => {
                    pki.authority = Some(Ok(Authority::decode(&Authority::generate(now).unwrap()).unwrap()))
                }
                Action::SaveTrust(trust) => pki.trust = Trust::decode(&trust.encode().unwrap()).unwrap(),
                Action::RenewSecret => pki.holders[at].secret.data = pki.holders[at].renewed(pki, tls, now).unwrap(),
                _ => pki.holders[at].secret.data = pki.holders[at].completed(pki, tls, now).unwrap(),
            }
        }
        reasons
    }

    fn files(&self) -> Vec<[String; 3]> {
        self.pki.holders.iter().map(|holder| holder.subjects[0].credentials(&holder.secret.data).unwrap()).collect()
    }

    fn accepts(&self, verifiers: &[[String; 3]], peers: &[[String; 3]]) -> bool {
        let now = WallTime(self.now * 1_000_000);
        verifiers
            .iter()
            .all(|[ca, ..]| peers.iter().all(|[_, cert, key]| Credentials::from_pem(ca, cert, key, now).is_ok()))
    }
}

#[test]
fn processes_with_old_and_new_files_accept_each_other_beyond_the_first_cas_lifetime() {
    let mut fixture = Fixture::new();
    for _ in 0..11 * 365 / 20 {
        let before = fixture.files();
        fixture.advance(20 * DAY);
        let both = [before, fixture.files()].concat();
        assert!(fixture.accepts(&both, &both), "at {}", fixture.now);
    }
    assert_eq!(fixture.pki.trust.0.len(), 1);
}

#[test]
fn a_new_ca_signs_only_after_the_delay_and_the_old_one_is_dropped() {
    let mut fixture = Fixture::new();
    let first = fixture.files();
    fixture.pki.authority = None;
    fixture.advance(1);
    assert!(fixture.advance(599).is_empty() && fixture.accepts(&first, &fixture.files()));
    fixture.advance(1);
    assert!(!fixture.accepts(&first, &fixture.files()) && fixture.accepts(&fixture.files(), &first));
    fixture.tls.validity = Seconds(3_600);
    fixture.advance(3_600);
    assert!(!fixture.accepts(&fixture.files(), &first));
}

#[test]
fn certificates_change_only_when_they_are_due_or_their_names_change() {
    let mut fixture = Fixture::new();
    let first = fixture.files();
    fixture.pki.holders[0].subjects.push(Subject::node(NodeId(4), "a-1", &fixture.tls));
    assert_eq!((fixture.advance(59 * DAY), fixture.files()), (vec!["CertificateIssued"], first));
    assert_eq!(fixture.advance(DAY), ["CertificateRenewed"; 2]);
    fixture.pki.holders[0].subjects[0].hosts.push("stoa.example.com".into());
    assert_eq!(fixture.advance(1), ["CertificateRenewed"]);
}

#[test]
fn a_removed_nodes_id_gets_one_new_certificate_for_the_next_scale_out() {
    use stoa_protocol::revoked_certificates::Selection;

    let mut fixture = Fixture::new();
    fixture.pki.holders[0].subjects.push(Subject::node(NodeId(4), "a-1", &fixture.tls));
    fixture.advance(DAY);
    let files = |fixture: &Fixture| {
        let holder = &fixture.pki.holders[0];
        holder.subjects[1].credentials(&holder.secret.data).unwrap()
    };
    let (others, old) = (fixture.files(), files(&fixture));
    let loaded = Credentials::from_pem(&old[0], &old[1], &old[2], WallTime(fixture.now * 1_000_000)).unwrap();
    let own = loaded.certificate().unwrap().authorities[0];
    let removal = Selection::IssuedBefore(((fixture.now + 10) * 1_000_000, None));
    let mut observe = |authority| {
        let revoked = [RevokedCertificates::new(revoked_certificates::Holder::Node(NodeId(4)), removal, authority)];
        fixture.pki.holders[0].discard_revoked(&revoked, fixture.now);
        (fixture.pki.holders[0].certified(), fixture.advance(10))
    };
    assert_eq!(observe(own ^ 1), (2, vec![]), "node 4 of another cluster");
    assert_eq!(observe(own), (1, vec!["CertificateIssued"]), "a scale-out must wait");
    assert_eq!(observe(own), (2, vec![]), "the backdated validity period does not count");
    assert!(files(&fixture)[2] != old[2] && fixture.files() == others);
}

#[test]
fn certificates_that_are_about_to_expire_do_not_wait_for_the_delay() {
    let mut fixture = Fixture::new();
    fixture.pki.authority = None;
    assert!(fixture.advance(90 * DAY - 60).contains(&"CertificateRenewed"));
}

#[test]
fn existing_secrets_get_the_chain_and_the_https_bundle() {
    let mut fixture = Fixture::new();
    let before = fixture.files();
    let authority = fixture.pki.authority.as_mut().unwrap().as_mut().unwrap();
    let own = authority.pem.clone();
    (authority.chain, authority.parents) = (own.clone(), "root".into());
    fixture.advance(1);
    assert_eq!(fixture.files(), before);
    fixture.tls.serve_chain = true;
    fixture.advance(1);
    let after = fixture.files();
    assert!(after[0][1].ends_with(&own) && fixture.accepts(&before, &after));
    assert_eq!(after[1], before[1], "the client's certificate and ca.pem");
    assert_eq!(fixture.pki.holders[1].secret.data["https-ca.pem"], own + "root");
    fixture.tls.serve_chain = false;
    assert_eq!(fixture.advance(1), ["CertificateRenewed"]);
}

#[test]
fn a_users_ca_is_never_replaced() {
    let mut fixture = Fixture::new();
    fixture.tls.ca_secret = "company".into();
    assert_eq!(fixture.advance(3_600 * DAY).last(), Some(&"AuthorityExpiring"));
    assert_eq!(fixture.advance(100 * DAY), ["AuthorityUnusable"]);
    fixture.pki.authority = None;
    assert_eq!(fixture.advance(0), ["AuthorityUnusable"]);
}

#[test]
fn intermediate_cas_from_openssl_work_with_every_key_format() {
    let script = |algorithm: &str, format: &str, is_ca: bool| {
        format!(
            r#"set -e; cd "$(mktemp -d)"; trap 'rm -r "$PWD"' EXIT
            openssl req -x509 -newkey ed25519 -nodes -subj /CN=root -keyout root.key -out root.pem
            openssl genpkey -algorithm {algorithm} | openssl pkey {format} -out key
            openssl req -x509 -key key -subj /O=Shop/CN=stoa -CA root.pem -CAkey root.key -config /dev/null \
              -addext basicConstraints=critical,CA:{is_ca}
            cat root.pem key"#
        )
    };
    // LibreSSL and OpenSSL 1 lack some of these options.
    let version = Command::new("openssl").arg("version").output().map(|done| done.stdout).unwrap_or_default();
    if !version.starts_with(b"OpenSSL ") || version.starts_with(b"OpenSSL 1.") {
        assert!(std::env::var_os("CI").is_none(), "OpenSSL 3 is missing");
        return eprintln!("skipped: OpenSSL 3 is missing");
    }
    let decode = |script: String| {
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let pem = String::from_utf8(output.stdout).unwrap();
        Authority::decode(&Data::from([("tls.crt".into(), pem.clone()), ("tls.key".into(), pem)]))
    };
    let [p256, p384] = ["EC -pkeyopt ec_paramgen_curve:P-256", "EC -pkeyopt ec_paramgen_curve:P-384"];
    for (algorithm, format) in [("RSA", "-traditional"), (p256, "-traditional"), (p384, ""), ("ED25519", "")] {
        let authority = decode(script(algorithm, format, true)).unwrap();
        assert_eq!(authority.pem.matches("BEGIN").count(), 1, "the root must not be trusted");
        assert_eq!((&authority.chain, authority.parents.matches("BEGIN").count()), (&authority.pem, 1));
        authority.issue(&Subject::client("app"), RealClock.wall().0 / 1_000_000, Seconds(60)).unwrap();
    }
    assert!(decode(script(p256, "", false)).err().unwrap().to_string().contains("isCA"));
}
