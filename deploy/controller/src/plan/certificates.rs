//! When certificates are issued and renewed. A new CA is introduced without breaking a connection:
//!
//! 1. Add it to the bundle in every Secret.
//! 2. After `trustDelay`, reissue all certificates.
//! 3. Drop the previous CA once copies of its certificates have expired.

use super::{Action, Decision};
use crate::pki::{Authority, Holder, Pki};
use crate::settings::Tls;
use crate::state::Trusted;

pub fn plan(pki: &Pki, tls: &Tls, now: i64) -> Vec<Decision> {
    let (secret, is_generated) = (&pki.ca_secret, tls.ca_secret.is_empty());
    let create = |why: &str| {
        vec![Decision::act("AuthorityCreated", format!("Generating a CA: {why}"), Action::CreateAuthority).on(secret)]
    };
    let unusable = |why: &str| {
        vec![Decision::warn("AuthorityUnusable", format!("Cannot issue certificates from {}: {why}", secret.name))]
    };
    let authority = match &pki.authority {
        None if is_generated => return create("there is none"),
        None => return unusable("the Secret does not exist or is empty"),
        Some(Err(why)) => return unusable(why),
        Some(Ok(authority)) => authority,
    };
    let (left, lifetime) = (authority.expires_at - now, authority.expires_at - authority.valid_from);
    match left {
        _ if is_generated && left < lifetime / 3 => return create("two thirds of its lifetime have passed"),
        ..=0 => return unusable("the CA has expired"),
        _ => {}
    }
    if let Some(decision) = update_trust(pki, authority, tls, now) {
        return vec![decision];
    }
    let expiring = (left < lifetime / 10).then(|| {
        Decision::warn("AuthorityExpiring", format!("The CA in {} expires in {} hours", secret.name, left / 3_600))
    });
    let update = |holder: &Holder| Some(update_secret(pki, authority, holder, tls, now)?.on(&holder.secret.object));
    pki.holders.iter().filter_map(update).chain(expiring).collect()
}

fn update_trust(pki: &Pki, authority: &Authority, tls: &Tls, now: i64) -> Option<Decision> {
    let save = |id: &str, entry: Option<Trusted>, message: &str| {
        let mut trust = pki.trust.clone();
        trust.0.remove(id);
        trust.0.extend(entry.map(|entry| (id.to_owned(), entry)));
        Some(Decision::act("TrustUpdated", format!("CA {id} {message}"), Action::SaveTrust(trust)))
    };
    let parents = Some(authority.parents.clone());
    let Some(current) = pki.trust.0.get(&authority.id).filter(|current| current.replaced_at.is_none()) else {
        let (pem, expires_at) = (authority.pem.clone(), authority.expires_at);
        let entry = Trusted { pem, parents, expires_at, distributed_at: None, replaced_at: None };
        return save(&authority.id, Some(entry), "is added to the bundle");
    };
    if current.parents != parents {
        return save(&authority.id, Some(Trusted { parents, ..current.clone() }), "is published in https-ca.pem");
    }
    if current.distributed_at.is_none() && pki.holders.iter().all(|holder| holder.has_bundle(&pki.trust)) {
        return save(
            &authority.id,
            Some(Trusted { distributed_at: Some(now), ..current.clone() }),
            "is in every Secret",
        );
    }
    pki.trust.0.iter().filter(|(id, _)| **id != authority.id).find_map(|(id, old)| match old.replaced_at {
        _ if old.expires_at <= now => save(id, None, "has expired"),
        None if pki.holders.iter().all(|holder| holder.issued().is_some_and(|of| of.authority == authority.id)) => {
            save(
                id,
                Some(Trusted { replaced_at: Some(now), ..old.clone() }),
                "is replaced, and trusted for tls.validity",
            )
        }
        Some(since) if now - since >= tls.validity.0.max(tls.trust_delay.0) => save(id, None, "is no longer trusted"),
        _ => None,
    })
}

fn update_secret(pki: &Pki, authority: &Authority, holder: &Holder, tls: &Tls, now: i64) -> Option<Decision> {
    let name = &holder.secret.object.name;
    let Some(issued) = holder.issued() else {
        return Some(Decision::act(
            "CertificateIssued",
            format!("Issuing the certificates in {name}"),
            Action::RenewSecret,
        ));
    };
    let renew =
        |why: &str| Some(Decision::act("CertificateRenewed", format!("Renewing {name}: {why}"), Action::RenewSecret));
    let (left, lifetime) = (issued.expires_at - now, issued.expires_at - issued.at);
    if issued.authority != authority.id {
        let distributed_at = pki.trust.0.get(&authority.id).and_then(|current| current.distributed_at);
        let is_trusted = distributed_at.is_some_and(|since| now - since >= tls.trust_delay.0);
        if is_trusted || left <= lifetime / 10 || !pki.trust.0.contains_key(&issued.authority) {
            return renew("the CA has changed");
        }
    } else if left <= lifetime / 3 {
        return renew("two thirds of its lifetime have passed");
    } else if lifetime != tls.validity.0 || issued.hosts != holder.hosts() {
        return renew("its validity or host names have changed");
    } else if !holder.has_chain(authority, tls) {
        return renew("the CA's chain has changed");
    }
    if !holder.has_bundle(&pki.trust) {
        return Some(Decision::act(
            "TrustUpdated",
            format!("Updating the CA bundle in {name}"),
            Action::CompleteSecret,
        ));
    }
    let missing = holder.subjects.get(holder.certified())?;
    Some(Decision::act("CertificateIssued", format!("Adding {} to {name}", missing.file), Action::CompleteSecret))
}
