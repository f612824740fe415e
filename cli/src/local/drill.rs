//! Measures for how long a home still serves reads after a freeze.
//!
//! The drill reads one message through every home node continuously, and freezes a blocking set of
//! custodians. As a control, reads must succeed before the freeze and after the thaw.

use super::{READY_WAIT, log_in, restart_home};
use crate::sample::new_chat;
use futures::future::try_join_all;
use parking_lot::Mutex;
use quorate_client::accounts::TrustedCustodians;
use quorate_client::exit::{Exit, Failure};
use quorate_client::{ClientError, ClientOptions, Deployment, Signer};
use quorate_core::types::{ChatId, Dates};
use quorate_home::FEED_GRACE_MS;
use quorate_node::embedded::Embedded;
use quorate_protocol::api::operator::{FreezeRequest, FreezeShares};
use quorate_protocol::peer::FreezeScope;
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// A home that learns of a freeze must drop its leases within this time.
const DROP_MS_MAX: u64 = 1_000;
const READ_EVERY: Duration = Duration::from_millis(20);
/// The chat counts as unavailable after this long without a successful read.
const QUIET: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FreezeCase {
    /// The custodians notify the home.
    #[serde(rename = "told")]
    Notified,
    /// The home cannot reach the custodians that freeze.
    CutOff,
    /// The home restarts right after the freeze.
    Restarted,
}

#[derive(Serialize)]
pub struct FreezeResult {
    pub case: FreezeCase,
    pub frozen: Vec<String>,
    /// From the request to the last custodian's confirmation.
    pub confirmed_ms: u64,
    /// From that confirmation to the last successful read; 0 if there was none.
    #[serde(rename = "unavailable_ms")]
    pub last_read_ms: u64,
    pub limit_ms: u64,
    /// Successful reads after that confirmation.
    pub reads_after: u64,
    /// From the thaw until every node serves reads; `None` without a thaw.
    #[serde(rename = "available_ms")]
    pub thaw_ms: Option<u64>,
    /// Reads stopped within the limit, and did not resume.
    pub held: bool,
}

pub fn failed(what: impl std::fmt::Display) -> Failure {
    let next = "look at `quorate status`, thaw any frozen custodians, and run the drill again";
    Failure::new(Exit::Failed, "drill", what, next)
}

#[derive(Default)]
struct NodeReads {
    count: u64,
    last_success: Option<Instant>,
    last_error: Option<(Instant, ClientError)>,
}

/// Reads through each home node until it is dropped.
struct Readers {
    nodes: Arc<Mutex<Vec<NodeReads>>>,
    tasks: JoinSet<()>,
}

impl Readers {
    fn start(drill: &FreezeDrill) -> Result<Self, Failure> {
        let mut readers = Self { nodes: Arc::default(), tasks: JoinSet::new() };
        let once = ClientOptions { attempts_max: 1, attempt_ms_max: 10_000, ..Default::default() };
        let id: ChatId = drill.chat.parse().map_err(failed)?;
        let nodes = drill.deployment.client_of_each(Some(&drill.user))?;
        for (index, client) in nodes.iter().enumerate() {
            let client = client.with_options(once).with_old(&[id], Dates::ALL);
            let (nodes, chat, message) = (readers.nodes.clone(), drill.chat.clone(), drill.message);
            nodes.lock().push(NodeReads::default());
            readers.tasks.spawn(async move {
                loop {
                    match client.message(&chat, message).await {
                        Ok(_) => {
                            let node = &mut nodes.lock()[index];
                            node.count += 1;
                            node.last_success = Some(Instant::now());
                        }
                        Err(e) => nodes.lock()[index].last_error = Some((Instant::now(), e)),
                    }
                    tokio::time::sleep(READ_EVERY).await;
                }
            });
        }
        Ok(readers)
    }

    fn count(&self) -> u64 {
        self.nodes.lock().iter().map(|node| node.count).sum()
    }

    /// Waits until every node meets `condition`. Returns false after `limit`.
    async fn wait(&self, limit: Duration, condition: impl Fn(&NodeReads) -> bool) -> bool {
        let poll = async {
            while !self.nodes.lock().iter().all(&condition) {
                tokio::time::sleep(READ_EVERY).await;
            }
        };
        tokio::time::timeout(limit, poll).await.is_ok()
    }

    /// Waits until every node has served a read after `since`.
    async fn wait_readable(&self, since: Instant) -> Result<(), Failure> {
        if self.wait(READY_WAIT, |node| node.last_success > Some(since)).await {
            return Ok(());
        }
        let error = self.nodes.lock().iter().find_map(|node| node.last_error.clone());
        let why = error.map_or_else(|| "no answer".to_owned(), |(_, e)| e.to_string());
        Err(failed(format!("reads do not succeed through every home node: {why}")))
    }
}

pub struct FreezeDrill {
    pub deployment: Deployment,
    pub user: Arc<Signer>,
    pub chat: String,
    pub message: u64,
    /// The custodians that freeze. They should block every policy.
    pub custodians: Vec<String>,
    pub freeze: FreezeRequest,
}

impl FreezeDrill {
    /// Creates an account and a chat in a new deployment, and picks a smallest blocking set.
    pub async fn prepare(embedded: &Embedded) -> Result<Self, Failure> {
        embedded.wait_ready(READY_WAIT).await.map_err(failed)?;
        let deployment = Deployment::find(Some(&embedded.layout.dir))?;
        let blocking = TrustedCustodians::of_layout(&embedded.layout)?.smallest_blocking();
        let custodians = blocking.iter().map(ToString::to_string).collect();
        let (user, _) = log_in(&embedded.layout, "drill").await?;
        let client = deployment.client(Some(user.clone()))?;
        let chat = new_chat(&client, "freeze drill", "readable until frozen").await?;
        let freeze = FreezeRequest { scope: FreezeScope::All, reason: "freeze drill".into() };
        Ok(Self { deployment, user, chat, message: 1, custodians, freeze })
    }

    /// Measures one case, then runs `thaw`. All cases but [`FreezeCase::Notified`] need `embedded`.
    pub async fn measure(
        &self,
        case: FreezeCase,
        mut embedded: Option<&mut Embedded>,
        thaw: Option<impl Future<Output = Result<(), Failure>>>,
    ) -> Result<FreezeResult, Failure> {
        let readers = Readers::start(self)?;
        readers.wait_readable(Instant::now()).await?;
        // Undo the partition and the freeze even if the measurement fails.
        let result = self.freeze(case, &readers, embedded.as_deref_mut()).await;
        if let (FreezeCase::CutOff, Some(embedded)) = (case, embedded) {
            let home = &embedded.layout.home().name;
            self.custodians.iter().try_for_each(|c| embedded.mend(home, c)).map_err(failed)?;
        }
        let Some(thaw) = thaw else { return result };
        let start = Instant::now();
        let result = thaw.await.and(result)?;
        readers.wait_readable(start).await?;
        Ok(FreezeResult { thaw_ms: Some(start.elapsed().as_millis() as u64), ..result })
    }

    async fn freeze(
        &self,
        case: FreezeCase,
        readers: &Readers,
        embedded: Option<&mut Embedded>,
    ) -> Result<FreezeResult, Failure> {
        let mut limit_ms = DROP_MS_MAX;
        if let (FreezeCase::CutOff, Some(embedded)) = (case, &embedded) {
            let home = &embedded.layout.home().name;
            self.custodians.iter().try_for_each(|c| embedded.cut(home, c)).map_err(failed)?;
            // Control: a home that is only cut off keeps serving from its leases.
            readers.wait_readable(Instant::now()).await?;
            limit_ms += FEED_GRACE_MS;
        }
        let start = Instant::now();
        let requests = self.custodians.iter().map(async |custodian| {
            let operator = self.deployment.checked_operator(custodian).await?;
            Ok::<_, Failure>(operator.call(&FreezeShares { body: self.freeze.clone() }).await?)
        });
        try_join_all(requests).await?;
        let (confirmed, before) = (Instant::now(), readers.count());
        if let (FreezeCase::Restarted, Some(embedded)) = (case, embedded) {
            restart_home(embedded).await.map_err(failed)?;
        }
        let last_read = |node: &NodeReads| node.last_success.unwrap_or(confirmed).max(confirmed);
        // An error before the deadline can come from an election, after which reads resume.
        let deadline = confirmed + Duration::from_millis(limit_ms);
        let refuses = |node: &NodeReads| {
            matches!(node.last_error, Some((at, ClientError::Problem(_))) if at > deadline)
                && last_read(node).elapsed() > QUIET
        };
        let stopped = readers.wait(Duration::from_millis(limit_ms) + 4 * QUIET, refuses).await;
        let last = readers.nodes.lock().iter().map(last_read).max().unwrap_or(confirmed);
        let last_read_ms = (last - confirmed).as_millis() as u64;
        Ok(FreezeResult {
            case,
            frozen: self.custodians.clone(),
            confirmed_ms: (confirmed - start).as_millis() as u64,
            last_read_ms,
            limit_ms,
            reads_after: readers.count() - before,
            thaw_ms: None,
            held: stopped && last_read_ms <= limit_ms,
        })
    }
}
