//! Assembles a home node and starts its tasks.

use crate::access::Access;
use crate::admin::maintenance::{self, clocks, feeds, journal};
use crate::context::custodians::Transport;
use crate::context::{Context, HomeConfig};
use crate::data_keys::{DataKeys, fetch};
use crate::events::{self, Events};
use crate::forward::Home;
use crate::objects::{Objects, repair};
use crate::operations::disclosure::register;
use crate::operations::leader::Parts;
use crate::shard::ShardGroup;
use parking_lot::Mutex;
use quorate_net::tasks::supervise;
use std::sync::Arc;
use tokio::sync::mpsc;

impl Home {
    /// Starts a home node. `groups` are in shard order.
    ///
    /// Fails if memory for leased keys or the directory for chunks cannot be set up.
    pub fn start(
        config: HomeConfig,
        groups: Vec<Arc<dyn ShardGroup>>,
        transport: Arc<dyn Transport>,
    ) -> std::io::Result<Arc<Self>> {
        let context = Arc::new(Context::new(config, groups, transport)?);
        let access = Arc::new(Access::new(context.clone()));
        let (requests, waiting) = mpsc::channel(fetch::QUEUE_MAX);
        let keys = Arc::new(DataKeys::new(access.clone(), requests));
        let objects = Arc::new(Objects::open(keys.clone())?);
        let events = Arc::new(Events::new(access));
        let (writers, chains, accounts) = Default::default();
        let parts = Arc::new(Parts { keys, objects: objects.clone(), writers, chains, accounts });
        let stop = &context.stop;
        let mut tasks = vec![
            tokio::spawn(fetch::run(context.clone(), waiting)),
            supervise("clocks", stop, &context, clocks::run),
            supervise("journal", stop, &context, journal::run),
            supervise("disclosure-register", stop, &context, register::run),
            supervise("feeds", stop, &context, feeds::poll_all),
            supervise("events", stop, &events, events::watch),
            supervise("expire-leases", stop, &context, maintenance::sweep_leases),
        ];
        for shard in &context.shards {
            let (parts, objects) = (parts.clone(), objects.clone());
            let lead = move |shard| maintenance::lead(parts.clone(), shard);
            tasks.push(supervise("shard-leader", stop, shard, lead));
            let repair = move |shard| repair::run(objects.clone(), shard);
            tasks.push(supervise("repair-chunks", stop, shard, repair));
        }
        let browsers = Default::default();
        Ok(Arc::new(Self { parts, events, browsers, tasks: Mutex::new(tasks) }))
    }
}
