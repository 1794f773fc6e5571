//! Asks `identity` whose cookie a request has, and tells the program.

use crate::request::WebRequest;
use http::{HeaderMap, HeaderValue};
use object_http::worker::Worker;
use protocol::accounts::AccountsError;
use protocol::identity::{
    Identity, IdentityAnswer, IdentityCall, Member, ProtectedSite, SERVICE, SITE_LOGINS,
};
use protocol::metadata::Hidden;
use runtime::{Link, Rate, RateLimit};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;

/// The headers that tell a program who the visitor is.
pub(crate) const IDENTITY_HEADERS: [&str; 5] = [
    "remote-user",
    "remote-id",
    "remote-groups",
    "remote-name",
    "remote-email",
];
/// Some frameworks route by these instead of the path, which would defeat exempt paths.
const PATH_OVERRIDES: [&str; 2] = ["x-original-url", "x-rewrite-url"];

/// How long the check of a cookie is reused, and how often an open connection repeats it.
const CHECK_TTL: Duration = Duration::from_secs(2);
/// The maximum number of checks that one thread caches.
const CHECKS_MAX: usize = 1_024;
/// Long enough for the start of the service, or for an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// How many calls the requests of one address may cause on one thread.
const CALL_RATE: Rate = Rate::per_period(3_000, 60_000);

/// A site and a cookie.
type Key = Rc<(ProtectedSite, String)>;
type Outcome = Result<Option<Rc<Member>>, AccountsError>;

/// Concurrent requests with one cookie share one call.
struct Check {
    started_at: Instant,
    outcome: OnceCell<Outcome>,
}

thread_local! {
    static LINK: std::cell::OnceCell<Rc<Link<Identity>>> = const { std::cell::OnceCell::new() };
    static CHECKS: RefCell<HashMap<Key, Rc<Check>>> = RefCell::default();
    static CALLS: RefCell<RateLimit> = RefCell::default();
}

/// A user with a valid cookie.
pub(crate) struct Visitor {
    worker: Rc<Worker>,
    key: Key,
    member: Rc<Member>,
}

impl Visitor {
    /// `None` if the cookie gives no access.
    pub(super) async fn find(
        request: &WebRequest<'_>,
        site: &ProtectedSite,
        cookie: &str,
    ) -> Result<Option<Rc<Self>>, AccountsError> {
        let (worker, key) = (
            request.worker.clone(),
            Rc::new((site.clone(), cookie.to_owned())),
        );
        if !CHECKS.with_borrow(|checks| checks.contains_key(&key)) {
            admit(request)?;
        }
        let member = check(&worker, &key).await?;
        Ok(member.map(|member| {
            Rc::new(Self {
                worker,
                key,
                member,
            })
        }))
    }

    pub(super) fn is_in(&self, groups: &[String]) -> bool {
        groups
            .iter()
            .any(|group| self.member.groups.contains(group))
    }
}

/// Prepares a request to a site with a login. On an exempt path, there is no `visitor`.
pub(crate) fn set_identity(headers: &mut HeaderMap, visitor: Option<&Visitor>) {
    crate::forward::remove_all_spellings(headers, &IDENTITY_HEADERS);
    crate::forward::remove_all_spellings(headers, &PATH_OVERRIDES);
    let Some(Visitor { member, .. }) = visitor else {
        return;
    };
    let groups = member.groups.join(",");
    let values = [
        &member.login_name,
        &member.id,
        &groups,
        &member.display_name,
    ];
    for (name, value) in IDENTITY_HEADERS
        .into_iter()
        .zip(values.into_iter().chain(&member.email))
    {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    }
}

/// Returns when the visitor has lost their session or one of their groups, or cannot be checked.
pub(crate) async fn wait_for_revocation(visitor: Option<&Visitor>) {
    let Some(Visitor {
        worker,
        key,
        member,
    }) = visitor
    else {
        return std::future::pending().await;
    };
    let has_groups = |now: &Member| member.groups.iter().all(|one| now.groups.contains(one));
    // Boxed, because few connections need it.
    Box::pin(async {
        loop {
            tokio::time::sleep(CHECK_TTL).await;
            if !matches!(check(worker, key).await, Ok(Some(now)) if has_groups(&now)) {
                return;
            }
        }
    })
    .await;
}

/// Called once a second.
pub(crate) fn tick() {
    CHECKS.with_borrow_mut(|checks| checks.retain(|_, one| one.started_at.elapsed() < CHECK_TTL));
}

/// Counts a call against the rate limit of the request's address.
pub(super) fn admit(request: &WebRequest<'_>) -> Result<(), AccountsError> {
    let address = protocol::addresses::subscriber(request.client.address).to_string();
    let admitted =
        CALLS.with_borrow_mut(|calls| calls.admit(address, CALL_RATE, runtime::since_boot_ms()));
    admitted.map_err(AccountsError::throttled)
}

/// `None` if `identity` refuses.
pub(super) async fn call(
    worker: &Worker,
    call: &IdentityCall,
) -> Result<Option<IdentityAnswer>, AccountsError> {
    let connect = || Link::in_scope(worker.bus.clone(), SERVICE, SITE_LOGINS).into();
    let link = LINK.with(|link| link.get_or_init(connect).clone());
    let why = match tokio::time::timeout(CALL_TIMEOUT, link.repeat(call)).await {
        Ok(Ok((
            Err(AccountsError::Denied(_) | AccountsError::Invalid(_) | AccountsError::Expired),
            _,
        ))) => return Ok(None),
        Ok(Ok((answer, _))) => return answer.map(Some),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    Err(AccountsError::Unavailable(why.into()))
}

async fn check(worker: &Worker, key: &Key) -> Outcome {
    let check = CHECKS.with_borrow_mut(|checks| {
        if let Some(known) = checks
            .get(key)
            .filter(|one| one.started_at.elapsed() < CHECK_TTL)
        {
            return known.clone();
        }
        if checks.len() >= CHECKS_MAX {
            checks.clear();
        }
        let check = Rc::new(Check {
            started_at: Instant::now(),
            outcome: OnceCell::new(),
        });
        checks.insert(key.clone(), check.clone());
        check
    });
    let ask = || async {
        let (site, cookie) = (key.0.clone(), Hidden(key.1.clone()));
        match call(worker, &IdentityCall::CheckSiteCookie { site, cookie }).await? {
            Some(IdentityAnswer::Member(member)) => Ok(Some(Rc::new(member))),
            _ => Ok(None),
        }
    };
    check.outcome.get_or_init(ask).await.clone()
}
