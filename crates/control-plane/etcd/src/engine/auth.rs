//! Users, roles and tokens.

use std::future::Future;
use std::sync::LazyLock;

use isopod_etcd_core::{Auth, Authenticate, Caller, Op, Reply, State};
use isopod_kv::{AuthUserAddRequest, AuthUserChangePasswordRequest, Code, Error, ResponseHeader};
use rand::Rng;
use tokio::sync::Semaphore;

use super::Engine;
use super::write::reply_of;
use super::{caller, expect_reply};
use crate::token::{AuthToken, Claims, Jwt};

/// Limits concurrent password hashing. A hash takes tens of milliseconds of CPU by design, so password guessing could
/// otherwise starve other requests.
static HASHING: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    Semaphore::new(cores.div_ceil(2))
});
/// The maximum password length in bytes; bcrypt ignores the rest.
const PASSWORD_BYTES_MAX: usize = 72;
/// The length of a simple token's random part.
const SECRET_LETTERS: usize = 32;
/// How often a password check is repeated because users or roles changed concurrently.
const AUTHENTICATE_ATTEMPTS: usize = 20;

impl Engine {
    /// Proposes a change to users or roles.
    ///
    /// # Errors
    /// As etcd's method of the same name.
    pub async fn change_auth(&self, op: Op) -> Result<Option<ResponseHeader>, Error> {
        let mut header = reply_of!(self.propose(op).await?, Auth);
        self.shared().stamp(&mut header);
        Ok(header)
    }

    /// Adds a user. The password does not enter the log.
    ///
    /// # Errors
    /// As etcd's `UserAdd`.
    pub async fn user_add(&self, mut request: AuthUserAddRequest) -> Result<Option<ResponseHeader>, Error> {
        let password = std::mem::take(&mut request.password);
        let no_password = request.options.as_ref().is_some_and(|options| options.no_password);
        request.hashed_password = if no_password { String::new() } else { self.hash(password).await? };
        self.change_auth(Op::UserAdd(request)).await
    }

    /// Changes a user's password. An empty one disables password login. The password does not enter the log.
    ///
    /// # Errors
    /// As etcd's `UserChangePassword`.
    pub async fn user_change_password(
        &self,
        mut request: AuthUserChangePasswordRequest,
    ) -> Result<Option<ResponseHeader>, Error> {
        let password = std::mem::take(&mut request.password);
        request.hashed_password =
            if password.is_empty() { String::new() } else { self.hash(password).await? };
        self.change_auth(Op::UserChangePassword(request)).await
    }

    async fn hash(&self, password: String) -> Result<String, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::other(
                Code::Unknown,
                format!("bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes"),
            ));
        }
        let cost = self.config().bcrypt_cost;
        run_hashing(move || bcrypt::hash(password, cost)).await?.map_err(|error| {
            Error::other(Code::Internal, format!("etcdserver: cannot hash a password: {error}"))
        })
    }

    /// Issues a token for a user's password.
    ///
    /// # Errors
    /// As etcd's `Authenticate`.
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<(Option<ResponseHeader>, String), Error> {
        for _ in 0..AUTHENTICATE_ATTEMPTS {
            self.catch_up().await?;
            let revision = self.check_password(name, password).await?;
            if let AuthToken::Jwt(jwt) = &self.config().auth_token {
                // If users or roles have changed since, the token is already stale.
                let token = jwt.issue(&Claims { user: name.to_owned(), revision });
                let token = token.map_err(|error| Error::other(Code::Unknown, error.to_string()))?;
                return Ok((self.shared().header(), token));
            }
            let (name, secret) = (name.to_owned(), secret());
            match self.propose(Op::Authenticate(Authenticate { name, secret, revision })).await {
                // The change may have been to this user's password, so check it again.
                Err(Error::AuthOldRevision) => {}
                reply => return Ok((self.shared().header(), reply_of!(reply?, Authenticate).token)),
            }
        }
        Err(Error::AuthOldRevision)
    }

    /// Checks a password, and returns the auth revision at which it was correct.
    async fn check_password(&self, name: &str, password: &str) -> Result<u64, Error> {
        let (hash, revision) = {
            let state = self.shared().state.read();
            let auth = state.auth();
            match auth.password_hash(name) {
                Err(Error::AuthNotEnabled) => return Err(Error::AuthNotEnabled),
                hash => (hash.map(<[u8]>::to_vec).ok(), auth.revision()),
            }
        };
        let password = password.to_owned();
        let cost = self.config().bcrypt_cost;
        let right = run_hashing(move || match hash {
            Some(hash) => {
                String::from_utf8(hash).is_ok_and(|hash| bcrypt::verify(password, &hash).unwrap_or(false))
            }
            // An unknown user takes as long as a wrong password, so that timing does not reveal user names.
            None => bcrypt::hash(password, cost).is_err(),
        });
        if right.await? { Ok(revision) } else { Err(Error::AuthFailed) }
    }

    /// Read access to users and roles.
    pub(crate) fn with_auth<T>(&self, look: impl FnOnce(&Auth) -> T) -> T {
        look(self.shared().state.read().auth())
    }

    /// Authenticates a token.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`].
    pub(crate) async fn token_caller(&self, token: &str) -> Result<Caller, Error> {
        if let AuthToken::Jwt(jwt) = &self.config().auth_token {
            return self.signed_caller(jwt, token).await;
        }
        if let Some(caller) = self.known_token(token) {
            return Ok(caller);
        }
        // Another member may have issued it with a command that is not applied here yet.
        let index = token.split_once('.').and_then(|(_, index)| index.parse::<u64>().ok());
        if index.is_none_or(|index| index <= self.shared().state.read().applied_index()) {
            return Err(Error::InvalidAuthToken);
        }
        self.catch_up().await?;
        self.known_token(token).ok_or(Error::InvalidAuthToken)
    }

    /// Authenticates a JWT. The caller has the token's auth revision, so key requests are rejected once that is stale.
    async fn signed_caller(&self, jwt: &Jwt, token: &str) -> Result<Caller, Error> {
        let Claims { user, revision } = jwt.verify(token).ok_or(Error::InvalidAuthToken)?;
        if revision > self.with_auth(Auth::revision) {
            // Issued by a member that is ahead of this one.
            self.catch_up().await?;
        }
        match self.with_auth(|auth| auth.is_user_since(&user, revision)) {
            true => Ok(Caller { user, revision }),
            false => Err(Error::InvalidAuthToken),
        }
    }

    fn known_token(&self, token: &str) -> Option<Caller> {
        let session = self.shared().renew_token(token, self.live.now())?;
        self.with_auth(|auth| {
            let user = auth.session_user(&session)?.to_owned();
            Some(Caller { user, revision: auth.revision() })
        })
    }

    /// Runs an action if the caller is authorized, and discards the result if users or roles changed meanwhile. For
    /// reads, which do not go through the log.
    ///
    /// # Errors
    /// Those of the check and of the action.
    pub(crate) async fn checked<T>(
        &self,
        check: impl FnOnce(&State, &Caller) -> Result<(), Error>,
        action: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(caller) = caller::current() else { return action.await };
        {
            let state = self.shared().state.read();
            if state.auth().is_enabled() {
                check(&state, &caller)?;
            }
        }
        let answer = action.await?;
        self.with_auth(|auth| match auth.is_enabled() && caller.revision != auth.revision() {
            true if caller.user.is_empty() => Err(Error::UserEmpty),
            true => Err(Error::AuthOldRevision),
            false => Ok(answer),
        })
    }
}

/// Runs password hashing on a blocking thread, with limited concurrency.
async fn run_hashing<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let _turn = HASHING.acquire().await.map_err(|_| Error::Stopped)?;
    tokio::task::spawn_blocking(work).await.map_err(|_| Error::Stopped)
}

/// Random letters, as etcd's tokens have them.
fn secret() -> String {
    let mut rng = rand::rng();
    let letters = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    (0..SECRET_LETTERS).map(|_| char::from(letters[rng.random_range(0..letters.len())])).collect()
}
