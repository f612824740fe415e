//! Assembles a home node and starts its workers.

use crate::access::Access;
use crate::access::sessions::BrowserSessions;
use crate::admin::maintenance;
use crate::context::custodians::Transport;
use crate::context::{Context, HomeConfig};
use crate::data_keys::{DataKeys, fetch};
use crate::events::{self, Events};
use crate::forward::Home;
use crate::objects::Objects;
use crate::operations::leader::Parts;
use crate::shard::ShardGroup;
use crate::sync::Inboxes;
use quorate_net::workers::Workers;
use quorate_platform::boxed;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;

impl Home {
    /// Starts a home node. `groups` are in shard order. [`Home::shutdown`] stops `workers`.
    ///
    /// Fails if memory for leased keys or the directory for chunks cannot be set up.
    pub fn start(
        config: HomeConfig,
        groups: Vec<Arc<dyn ShardGroup>>,
        transport: Arc<dyn Transport>,
        workers: Workers,
    ) -> std::io::Result<Arc<Self>> {
        let cx = Arc::new(Context::new(config, groups, transport, workers)?);
        cx.update_active_policy().map_err(|e| std::io::Error::other(e.to_string()))?;
        let access = Arc::new(Access::new(cx.clone()));
        let limits = &cx.config.limits;
        let queue_max = fetch::QUEUE_MIN.max(fetch::QUEUED_PER_JOB * limits.key_fetches_max);
        let browsers = BrowserSessions::new(limits.sessions_max);
        let (requests, waiting) = mpsc::channel(queue_max);
        let (searches, searching) = mpsc::channel(queue_max);
        let data_keys = Arc::new(DataKeys::new(cx.clone(), access.clone(), requests, searches));
        let objects = Arc::new(Objects::open(cx.clone(), access.clone(), data_keys.clone())?);
        let inboxes = Inboxes::start(cx.clone(), access.clone(), &cx.workers);
        let events = Arc::new(Events::new(cx.clone(), access.clone(), inboxes));
        let (writers, locks) = Default::default();
        let fetcher = Some(tokio::spawn(fetch::run(cx.clone(), waiting, searching))).into();
        events::start(&events, &cx.workers);
        let parts = Parts { cx, access, data_keys, objects, writers, locks };
        maintenance::start(&parts, &parts.cx.workers);
        let home = Arc::new(Self { parts, events, browsers, fetcher });
        maintenance::journal::start(&home);
        Ok(home)
    }

    /// Dates new keys this much earlier, so that a demo or a test has old history. 0 ends it.
    ///
    /// Readers expect dates to rise within a chat, so write its oldest messages first.
    pub fn backdate_keys(&self, by_ms: u64) {
        self.parts.data_keys.openings.backdate_ms.store(by_ms, Ordering::Relaxed);
    }

    /// Stores the last receipts, ends the workers and wipes all leases. Call it before the groups stop.
    #[boxed]
    pub async fn shutdown(&self) {
        maintenance::journal::flush(&self.parts.cx).await;
        self.parts.cx.workers.stop().await;
        self.events.close();
        let fetcher = self.fetcher.lock().take();
        futures::future::join_all(fetcher).await;
        self.parts.cx.leases.remove_if(|_| true);
    }
}
