//! Logins: a redirect to this machine (RFC 8252), a code for another machine, or the trial login.

use super::http::{Url, bad_answer};
use super::service::{SignIn, is_refused};
use crate::exit::{Exit, Failure};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::header::LOCATION;
use quorate_authz::identity::device_id;
use quorate_platform::{TcpListener, TcpStream};
use quorate_signin::SignInCode;
use quorate_signin::api::{Call, Redeemed, Started};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// How long a person has to log in.
const LOGIN_WAIT: Duration = Duration::from_secs(600);
const POLL_PAUSE: Duration = Duration::from_secs(2);
/// Browsers open connections that they never use.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
const CONNECTIONS_MAX: usize = 32;
const HEAD_BYTES_MAX: u64 = 64 << 10;

/// How a person reaches the provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginMethod {
    /// With a browser on this machine.
    Browser,
    /// With a browser anywhere, and a code.
    Code,
    /// With this name at the trial login, which needs no person.
    Trial(String),
}

/// A login that waits for the person.
pub struct PendingLogin {
    /// The page to open. It has TLS, or is on this machine.
    pub url: String,
    /// For [`LoginMethod::Code`]: what the person enters there.
    pub code: Option<String>,
    ticket: TicketSource,
}

enum TicketSource {
    Redirect { listener: TcpListener, state: String },
    Known(String),
}

impl SignIn {
    /// Begins a login. `provider` is needed if the service has several.
    pub async fn begin_login(
        &self,
        provider: Option<&str>,
        method: &LoginMethod,
    ) -> Result<PendingLogin, Failure> {
        let start = |return_to, state| {
            let provider = provider.map(str::to_owned);
            self.call::<Started>(Call::Start { provider, return_to, state, hint: None })
        };
        let (started, ticket) = match method {
            LoginMethod::Browser => {
                let (listener, address) = listen().await.map_err(|e| {
                    Failure::usage(
                        format!("cannot listen for the browser: {e}"),
                        "use --no-browser",
                    )
                })?;
                let state = hex::encode(rand::random::<[u8; 16]>());
                let started =
                    start(Some(format!("http://{address}/")), Some(state.clone())).await?;
                (started, TicketSource::Redirect { listener, state })
            }
            LoginMethod::Code => {
                // Another page could lead to a login that the service began elsewhere.
                let query = serde_urlencoded::to_string([("provider", provider)]);
                let url = format!("{}/code?{}", self.url, query.map_err(Failure::internal)?);
                let started = Started { url, ..start(None, None).await? };
                let ticket =
                    started.ticket.clone().ok_or_else(|| bad_answer("it has no ticket"))?;
                (started, TicketSource::Known(ticket))
            }
            LoginMethod::Trial(name) => {
                // Nothing follows the redirect, so nothing listens there.
                let started = start(Some("http://127.0.0.1:9/".to_owned()), None).await?;
                let ticket = self.post_trial_form(&started.url, name).await?;
                (started, TicketSource::Known(ticket))
            }
        };
        Url::parse(&started.url).map_err(|e| bad_answer(e.what))?;
        Ok(PendingLogin { url: started.url, code: started.code, ticket })
    }

    async fn post_trial_form(&self, page: &str, name: &str) -> Result<String, Failure> {
        let state = parameter(page, "state").ok_or_else(|| bad_answer("its URL has no state"))?;
        let form = serde_urlencoded::to_string([("state", state.as_str()), ("name", name)]);
        let form = form.map_err(Failure::internal)?.into_bytes();
        let url = Url::parse(&format!("{}/trial", self.url))?;
        let reply = url.send(Some(("application/x-www-form-urlencoded", form))).await?;
        match reply.headers().get(LOCATION).and_then(|value| value.to_str().ok()) {
            Some(location) => ticket_of(self, location),
            None => Err(bad_answer(format!("the trial login has the status {}", reply.status()))),
        }
    }
}

async fn listen() -> std::io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0).into()).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

impl PendingLogin {
    /// Waits up to ten minutes for the person. Later calls of `service` carry the login's proof.
    pub async fn finish(self, service: &mut SignIn) -> Result<Redeemed, Failure> {
        let login = self.redeem(service).await?;
        service.proof = Some(login.proof.clone());
        Ok(login)
    }

    /// Like [`Self::finish`], for a second login that is to be linked.
    pub async fn redeem(self, service: &SignIn) -> Result<Redeemed, Failure> {
        let redeemed = async {
            let ticket = match self.ticket {
                TicketSource::Redirect { listener, state } => {
                    ticket_of(service, &receive(&listener, &state).await?)?
                }
                TicketSource::Known(ticket) => ticket,
            };
            loop {
                match service.call(Call::Redeem { ticket: ticket.clone() }).await {
                    Err(e) if is_refused(&e, &SignInCode::Pending) => {}
                    done => return done,
                }
                tokio::time::sleep(POLL_PAUSE).await;
            }
        };
        let late = |_| Err(login_failed("nobody logged in within ten minutes"));
        tokio::time::timeout(LOGIN_WAIT, redeemed).await.unwrap_or_else(late)
    }
}

fn login_failed(why: &str) -> Failure {
    let what = format!("the login failed: {why}");
    Failure::new(Exit::Denied, "login_failed", what, "run the command again")
}

/// Returns a parameter that a URL's query has exactly once.
fn parameter(url: &str, name: &str) -> Option<String> {
    let mut pairs: Vec<(String, String)> =
        serde_urlencoded::from_str(url.split_once('?')?.1).ok()?;
    pairs.retain(|(key, _)| key == name);
    let (_, value) = pairs.pop()?;
    pairs.is_empty().then_some(value)
}

/// Returns the ticket of a redirect that names this service and this device (RFC 9207).
fn ticket_of(service: &SignIn, redirect: &str) -> Result<String, Failure> {
    let own = [service.url.clone(), device_id(&service.public()).to_string()];
    if ["iss", "device"].map(|name| parameter(redirect, name)) != own.map(Some) {
        let what = format!("{} sent you to a login for another service or device", service.url);
        let next = "that login was not used; report it, because this identity authority may be attacking your account";
        return Err(Failure::new(Exit::Denied, "login_mix_up", what, next));
    }
    parameter(redirect, "ticket").ok_or_else(|| {
        login_failed(match parameter(redirect, "error").as_deref() {
            Some("not_allowed") => "the identity authority does not admit this login",
            Some("denied") => "you or the provider cancelled it",
            Some("token") => "the provider's token is invalid",
            Some("stale") => "the provider did not ask you to log in again",
            Some("expired") => "it took too long",
            Some("rate_limited") => "there were too many logins; wait an hour",
            _ => "the service or the provider is unavailable",
        })
    })
}

/// Returns the first request with `state`. Any page or program on this machine can send others.
async fn receive(listener: &TcpListener, state: &str) -> Result<String, Failure> {
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => {
                let (stream, _) = accepted.map_err(|e| login_failed(&e.to_string()))?;
                open.push(tokio::time::timeout(REQUEST_WAIT, answer(stream, state)));
            }
            Some(answered) = open.next() => {
                if let Ok(Some(target)) = answered {
                    return Ok(target);
                }
            }
        }
    }
}

/// Returns the request's target if it has `state`.
async fn answer(stream: TcpStream, state: &str) -> Option<String> {
    let (mut reader, mut head) = (BufReader::new(stream.take(HEAD_BYTES_MAX)), String::new());
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).await.ok()? > 0 {}
    let target = head
        .split(' ')
        .nth(1)
        .filter(|target| parameter(target, "state").as_deref() == Some(state));
    let (status, text) = match target {
        Some(_) => ("200 OK", "Go back to your terminal. You can close this page.\n"),
        None => ("404 Not Found", "This request belongs to no login.\n"),
    };
    let reply = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\
         cache-control: no-store\r\nconnection: close\r\n\r\n{text}",
        text.len()
    );
    // The login counts even if the browser has gone.
    let _ = reader.into_inner().into_inner().write_all(reply.as_bytes()).await;
    target.map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_redirect_with_the_state_ends_the_wait() {
        let (listener, address) = listen().await.unwrap();
        let browser = async {
            let _idle = TcpStream::connect(&address.to_string()).await.unwrap();
            let mut statuses = Vec::new();
            for query in ["ticket=forged", "ticket=forged&state=ab", "ticket=real&state=abc"] {
                let url = Url::parse(&format!("http://{address}/?{query}")).unwrap();
                statuses.push(url.send(None).await.unwrap().status().as_u16());
            }
            statuses
        };
        let (target, statuses) = tokio::join!(receive(&listener, "abc"), browser);
        assert_eq!(target.unwrap(), "/?ticket=real&state=abc");
        assert_eq!(statuses, [404, 404, 200]);
    }

    #[test]
    fn a_redirect_must_name_this_service_and_this_device_once() {
        let key = quorate_core::crypto::sign::SigningKey::generate(&mut rand::rng());
        let service = SignIn::new("https://a.example/", Default::default(), key).unwrap();
        let device = device_id(&service.public());
        let good = format!("/?ticket=t&iss=https%3A%2F%2Fa.example&device={device}");
        assert_eq!(ticket_of(&service, &good).unwrap(), "t");
        for bad in [
            good.replace("a.example", "b.example"),
            good.replace("iss=", "x="),
            good.replace("device=", "x="),
            good.replace("device=", "device=0"),
            good.replace('?', "?iss=b&"),
            format!("{good}&%69ss=b"),
            "/?error=denied".to_owned(),
        ] {
            let refusal = ticket_of(&service, &bad).unwrap_err();
            assert_eq!(refusal.code.to_string(), "login_mix_up", "{bad}");
        }
    }
}
