//! The HTTP planes of a node: client, operator, registry, audit and health.
//!
//! Each plane has its own listener and router, so a caller of one plane cannot reach another.
//!
//! ```text
//!  socket ─▶ serve (connection limit, deadlines, progress clock, proxies, TLS)
//!              ─▶ middleware (request id, places in pools, deadline, problem documents)
//!                   ─▶ client   ─▶ Perform, HomeApi       needs a grant
//!                   ─▶ operator ─▶ Handle in node/server  needs an operator's certificate
//!                   ─▶ registry ─▶ RegistryApi            needs an authority's certificate
//!                   ─▶ audit    ─▶ AuditApi               entries need an auditor's token
//!                   ─▶ health   ─▶ HealthApi              plain HTTP
//! ```
//!
//! Handlers only parse the request, call the node and format the reply. [`problem`] lists all errors.
pub mod audit;
pub mod client;
mod connection;
mod console;
pub mod cors;
pub mod health;
pub mod home_api;
pub mod input;
pub mod middleware;
mod openapi;
pub mod operator;
mod places;
pub mod problem;
mod proxies;
pub mod registry;
mod roles;
pub mod routes;
pub mod serve;

#[cfg(test)]
mod tests;
