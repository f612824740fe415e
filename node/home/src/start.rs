//! Assembles a home node and starts its tasks.

use crate::access::Access;
use crate::admin::maintenance::{self, feeds, journal};
use crate::context::{Context, HomeConfig};
use crate::custodians::Transport;
use crate::data_keys::{DataKeys, fetch};
use crate::events::{self, Events};
use crate::forward::Home;
use crate::objects::{Objects, repair};
use crate::operations::disclosure::register;
use crate::operations::leader::Parts;
use crate::shard::{Shard, ShardGroup};
use parking_lot::Mutex;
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
        let shards = (0..).zip(groups).map(|(number, group)| Shard::new(number, group));
        let context = Arc::new(Context::new(config, shards.collect(), transport)?);
        let access = Arc::new(Access::new(context.clone()));
        let (requests, waiting) = mpsc::channel(fetch::QUEUE_MAX);
        let keys = Arc::new(DataKeys::new(access.clone(), requests));
        let objects = Arc::new(Objects::open(keys.clone())?);
        let events = Arc::new(Events::new(access));
        let (writers, chains, accounts) = Default::default();
        let parts = Arc::new(Parts { keys, objects: objects.clone(), writers, chains, accounts });
        let mut tasks = vec![
            tokio::spawn(fetch::run(context.clone(), waiting)),
            tokio::spawn(journal::run(context.clone())),
            tokio::spawn(register::run(context.clone())),
            tokio::spawn(feeds::poll_all(context.clone())),
            tokio::spawn(events::watch(events.clone())),
            tokio::spawn(maintenance::sweep_leases(context.clone())),
        ];
        for shard in &context.shards {
            tasks.push(tokio::spawn(maintenance::lead(parts.clone(), shard.clone())));
            tasks.push(tokio::spawn(repair::run(objects.clone(), shard.clone())));
        }
        let browsers = Default::default();
        Ok(Arc::new(Self { parts, events, browsers, tasks: Mutex::new(tasks) }))
    }
}
