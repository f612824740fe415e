//! Starts and stops the nodes of a test, whether they are real or [simulated].

use crate::simulated::{self, host_at, with};
use quorate_tests::deployment::{Deployment, NodeName};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// A [`Deployment`] whose methods below also work on simulated machines.
///
/// There, its processes, logs and environment stay empty.
pub struct Nodes(pub Deployment);

impl Nodes {
    pub fn is_running(&self, name: &NodeName) -> bool {
        if !simulated::is_active() {
            return self.running.contains_key(name);
        }
        let host = host_at(self.node(name));
        with(|d, _| d.nodes.iter().any(|node| node.host == host && node.is_running()))
    }

    pub fn running_in(&self, cluster: &str) -> Vec<NodeName> {
        self.names().into_iter().filter(|name| name.0 == cluster && self.is_running(name)).collect()
    }

    pub fn start_all(&mut self) -> anyhow::Result<()> {
        match simulated::is_active() {
            true => self.names().iter().try_for_each(|name| self.start_node(name)),
            false => self.0.start_all(),
        }
    }

    pub fn start_node(&mut self, name: &NodeName) -> anyhow::Result<()> {
        self.start_node_with(name, &[])
    }

    pub fn start_node_with(&mut self, name: &NodeName, env: &[(&str, &str)]) -> anyhow::Result<()> {
        if !simulated::is_active() {
            return self.0.start_node_with(name, env);
        }
        assert!(env.is_empty(), "a simulated node has no environment of its own");
        simulated::start(&name.0, self.node(name));
        Ok(())
    }

    pub fn stop(&mut self, name: &NodeName) -> anyhow::Result<()> {
        if !simulated::is_active() {
            return self.0.stop(name);
        }
        with(|d, _| d.stop(host_at(self.node(name))));
        Ok(())
    }

    pub fn kill(&mut self, name: &NodeName) {
        if !simulated::is_active() {
            self.0.kill(name);
        } else if self.is_running(name) {
            with(|d, _| d.crash(host_at(self.node(name))));
        }
    }

    /// Waits until every running node is ready. Only real nodes use `limit`.
    pub fn wait_ready(&mut self, limit: Duration) -> anyhow::Result<()> {
        if !simulated::is_active() {
            return self.0.wait_ready(limit);
        }
        simulated::wait_ready();
        Ok(())
    }
}

impl Deref for Nodes {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.0
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.0
    }
}
