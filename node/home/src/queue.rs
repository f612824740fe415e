//! Delivers the queues that a shard's leader has for each custodian.
//!
//! One rule holds for all of them:
//!
//! - New items are sent at once. Only while older items are left does one that sorts before them
//!   wait for the next repetition.
//! - If the store, the shard or the custodian fails, the worker's backoff applies.
//! - If the custodian answers but items are left, the queue is sent again from its start. The pause
//!   doubles, and ends early when the custodian returns, freezes, thaws or is rolled back.

use crate::context::{Context, CustodianStanding};
use crate::error::{OperationError, Result};
use crate::shard::Shard;
use quorate_core::types::table::TableId;
use quorate_core::types::{CustodianId, Mono};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::Arc;

/// A pause is at least this multiple of the time for sending, which limits repeats to 2% of the time.
const PAUSE_FACTOR: u64 = 50;

/// One custodian, as the leader of one shard sees it.
#[derive(Clone)]
pub struct Recipient {
    pub cx: Arc<Context>,
    pub shard: Shard,
    pub custodian: CustodianId,
}

/// The result of reading a queue.
pub struct Page<T> {
    pub items: Vec<T>,
    /// Whether more items may follow. They can even follow an empty page.
    pub has_more: bool,
}

impl<T> Page<T> {
    /// Wraps the result of a read that stops only at `limit` items or at the end of the queue.
    pub fn up_to(limit: usize, items: Vec<T>) -> Self {
        Self { has_more: items.len() >= limit, items }
    }

    pub fn last(items: Vec<T>) -> Self {
        Self { items, has_more: false }
    }
}

/// The result of sending a page.
#[derive(Default)]
pub struct Sent {
    /// The number of items that have to be sent again.
    pub left: usize,
    /// Why, unless that is normal. Unlike a failure of [`Queue::send`], it holds up no other page.
    pub error: Option<OperationError>,
}

impl Sent {
    pub fn leaving(left: usize) -> Self {
        Self { left, error: None }
    }
}

/// Items that one custodian must get.
pub trait Queue: Send + 'static {
    type Item: Send;
    /// A position in the queue. The default is its start.
    type Cursor: Clone + Default + Send;
    /// Items in a full page.
    const PAGE: usize;
    /// The longest pause that the time for sending can cause.
    const BUSY_PAUSE_MS_MAX: u64 = 600_000;

    /// Returns the first and the longest pause before items that are left are sent again.
    fn repeat_ms(&self) -> (u64, u64) {
        (1_000, 4_000)
    }

    /// Reads the page after `cursor`, and advances that.
    fn read(&mut self, to: &Recipient, cursor: &mut Self::Cursor) -> Result<Page<Self::Item>>;

    /// Sends a page, and commits the custodian's answers.
    fn send(
        &mut self,
        to: &Recipient,
        page: Vec<Self::Item>,
    ) -> impl Future<Output = Result<Sent>> + Send;

    /// Returns whether to send everything again without a pause.
    fn restarts(&mut self, _: &Recipient, standing_changed: bool) -> Result<bool> {
        Ok(standing_changed)
    }

    /// Called before the next read if the custodian may have lost what it confirmed.
    ///
    /// A new leader does not know which rollbacks were handled, so it handles the last one again.
    fn rolled_back(&mut self) {}

    /// Called when the whole queue was sent and nothing is left.
    fn finished(&mut self) {}
}

impl Recipient {
    /// Starts a worker that delivers `queue`, `delay_ms` after each change of `tables`.
    pub fn deliver<Q: Queue>(
        &self,
        workers: &Workers,
        name: &'static str,
        (tables, delay_ms): (&[TableId], u64),
        queue: Q,
    ) {
        let worker =
            workers.add(name).woken_by(self.shard.group.signals().tables(tables, delay_ms));
        worker.woken_by([self.cx.custodian_news.wakeup(0)]).spawn(Driver {
            to: self.clone(),
            queue,
            standing: None,
            rolled_back_ms: 0,
            pass: Pass::default(),
            pause_ms: 0,
        });
    }
}

/// One walk through a queue. While it waits for its repetition, it continues with new items.
#[derive(Default)]
struct Pass<C> {
    cursor: C,
    /// Items that were left since the walk last reached the end.
    left: u64,
    error: Option<OperationError>,
    repeat_at: Option<Mono>,
    pause_ms_min: u64,
}

struct Driver<Q: Queue> {
    to: Recipient,
    queue: Q,
    standing: Option<CustodianStanding>,
    /// The time of the last rollback that the queue was told of, or 0.
    rolled_back_ms: u64,
    pass: Pass<Q::Cursor>,
    pause_ms: u64,
}

impl<Q: Queue> Worker for Driver<Q> {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let (began, standing) = (self.to.cx.clock.mono(), self.to.cx.standing(&self.to.custodian));
        if self.rolled_back_ms != standing.rolled_back_ms {
            self.rolled_back_ms = standing.rolled_back_ms;
            self.queue.rolled_back();
        }
        let standing = Some(standing);
        if self.queue.restarts(&self.to, standing != self.standing)? {
            (self.standing, self.pass, self.pause_ms) = (standing, Pass::default(), 0);
        } else if self.pass.repeat_at.is_some_and(|at| at <= began) {
            self.pass = Pass::default();
        }
        while self.send_page().await? {
            step.keep_alive();
            tokio::task::yield_now().await;
        }
        let now = self.to.cx.clock.mono();
        self.plan_repeat(now, now - began);
        if let Some(error) = &self.pass.error {
            step.failed(error);
        }
        Ok(self.pass.repeat_at.map_or(Next::Idle, |at| Next::within_ms(at.saturating_sub(now))))
    }
}

impl<Q: Queue> Driver<Q> {
    /// Returns whether another page may follow.
    async fn send_page(&mut self) -> WorkResult<bool> {
        let (to, mut cursor) = (&self.to, self.pass.cursor.clone());
        let Page { items, has_more } = self.queue.read(to, &mut cursor)?;
        if !items.is_empty() {
            if !to.cx.custodians.answers(&to.custodian) {
                return Err(format!("custodian {} does not answer", to.custodian).into());
            }
            let Sent { left, error } = self.queue.send(to, items).await?;
            self.pass.left += left as u64;
            self.pass.error = error.or(self.pass.error.take());
        }
        self.pass.cursor = cursor;
        Ok(has_more)
    }

    fn plan_repeat(&mut self, now: Mono, busy_ms: u64) {
        let (pass, (first_ms, longest_ms)) = (&mut self.pass, self.queue.repeat_ms());
        match (std::mem::take(&mut pass.left), pass.repeat_at) {
            (0, Some(_)) => {}
            (0, None) => {
                (self.pass, self.pause_ms) = (Pass::default(), 0);
                self.queue.finished();
            }
            (left, None) => {
                // One slow answer about a few items must not delay the next pass.
                pass.pause_ms_min = Q::BUSY_PAUSE_MS_MAX.min(busy_ms.min(left) * PAUSE_FACTOR);
                self.pause_ms = (2 * self.pause_ms).clamp(first_ms, longest_ms);
                pass.repeat_at = Some(now + self.pause_ms.max(pass.pause_ms_min));
            }
            // New items do not inherit the long pause of old ones.
            (_, Some(at)) => {
                self.pause_ms = first_ms;
                pass.repeat_at = Some(at.min(now + first_ms.max(pass.pause_ms_min)));
            }
        }
    }
}
