//! Takes one order from any state to its certificate.
//!
//! The order and its key are stored first. The next leader therefore continues it, and spends none of the CA's limits
//! on a second one.

use super::Error;
use super::records::{Records, StoredOrder};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Identifier,
    NewOrder, Order, OrderStatus, RetryPolicy,
};
use isopod_ingress_core::acme::schedule::Cause;
use isopod_pki::{Identity, Leaf};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Other orders wait meanwhile. One that takes longer is continued by the next attempt.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
/// X.509's limit. CAs go by the alternative names.
const COMMON_NAME_BYTES_MAX: usize = 64;

/// What to order.
pub(super) struct Subject<'a> {
    /// `namespace/name`.
    pub(super) secret: &'a str,
    pub(super) hosts: &'a BTreeSet<String>,
    /// The certificate that is renewed, which exempts the order from most limits.
    pub(super) replaces: Option<CertificateIdentifier<'static>>,
    /// The namespace's other Secrets that may have an unfinished order. Only one is stored for each namespace.
    pub(super) supersedes: &'a [&'a str],
}

/// Sets `has_ordered` if the CA has accepted a new order, whatever becomes of it.
pub(super) async fn certificate(
    account: &Account,
    records: &Records,
    subject: Subject<'_>,
    has_ordered: &mut bool,
) -> Result<Leaf, Error> {
    let (mut order, stored) = match resume(account, records, &subject).await? {
        Some(resumed) => resumed,
        None => create(account, records, subject).await.inspect(|_| *has_ordered = true)?,
    };
    if order.state().status == OrderStatus::Pending {
        let validated = validate(&mut order, records).await;
        records.set_challenges(BTreeMap::new()).await?;
        validated?;
    }
    if order.state().status == OrderStatus::Ready {
        let request = isopod_pki::pem::blocks(stored.request.as_bytes()).pop();
        order.finalize_csr(&request.map(|block| block.der).unwrap_or_default()).await?;
    }
    Ok(Leaf { certificate_pem: order.poll_certificate(&POLLING).await?, key_pem: stored.key })
}

async fn resume(
    account: &Account,
    records: &Records,
    subject: &Subject<'_>,
) -> Result<Option<(Order, StoredOrder)>, Error> {
    let stored = records.order(subject.secret).await?;
    let Some(stored) =
        stored.filter(|stored| stored.account == account.id() && stored.hosts == *subject.hosts)
    else {
        return Ok(None);
    };
    match account.order(stored.url.clone()).await.map_err(Error::from) {
        Ok(mut order) => Ok((order.state().status != OrderStatus::Invalid).then_some((order, stored))),
        // It has expired.
        Err(error) if error.cause() == Cause::Rejected => Ok(None),
        Err(error) => Err(error),
    }
}

async fn create(
    account: &Account,
    records: &Records,
    subject: Subject<'_>,
) -> Result<(Order, StoredOrder), Error> {
    let Subject { secret, hosts, replaces, supersedes } = subject;
    let name = hosts.iter().find(|host| host.len() <= COMMON_NAME_BYTES_MAX).map_or("", String::as_str);
    let (request, key) = isopod_pki::certificate_request(&Identity::server(name, hosts.clone(), []))?;
    let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut replacement = None;
    if let Some(old) = replaces {
        match account.new_order(&NewOrder::new(&identifiers).replaces(old)).await.map_err(Error::from) {
            Ok(order) => replacement = Some(order),
            // The CA lacks the extension, or knows of another replacement or another account.
            Err(Error::Ca(instant_acme::Error::Unsupported(_))) => {}
            // The library's text for a CA that ignores the field.
            Err(Error::Ca(instant_acme::Error::Other(error)))
                if error.to_string().starts_with("replaces ") => {}
            Err(error) if error.cause() == Cause::Rejected => {}
            Err(error) => return Err(error),
        }
    }
    let order = match replacement {
        Some(order) => order,
        None => account.new_order(&NewOrder::new(&identifiers)).await?,
    };
    let (url, account) = (order.url().to_owned(), account.id().to_owned());
    let stored = StoredOrder { url, account, hosts: hosts.clone(), request, key };
    records.set_order(secret, Some(&stored), supersedes).await?;
    Ok((order, stored))
}

/// Has the CA validate every host.
async fn validate(order: &mut Order, records: &Records) -> Result<(), Error> {
    // A resumed order may be in validation, so all answers are published at once.
    let (mut answers, mut authorizations) = (BTreeMap::new(), order.authorizations());
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            let challenge =
                challenge.ok_or_else(|| Error::Invalid("the CA offers no HTTP-01 challenge".to_owned()))?;
            answers.insert(challenge.token.clone(), challenge.key_authorization().as_str().to_owned());
        }
    }
    records.set_challenges(answers).await?;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    let polled = order.poll_ready(&POLLING).await;
    if order.state().status != OrderStatus::Invalid {
        return Ok(polled.map(drop)?);
    }
    let (mut reasons, mut authorizations) = (Vec::new(), order.authorizations());
    while let Some(Ok(authorization)) = authorizations.next().await {
        let details =
            authorization.challenges.iter().filter_map(|challenge| challenge.error.as_ref()?.detail.as_ref());
        reasons.extend(details.map(|detail| format!("{}: {detail}", authorization.identifier())));
    }
    Err(Error::Invalid(format!(
        "the CA could not validate {}",
        if reasons.is_empty() { "a host".to_owned() } else { reasons.join("; ") }
    )))
}
