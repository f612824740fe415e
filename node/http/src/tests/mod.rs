//! Tests of the planes over real TLS on loopback, against fake homes and custodians.

mod audit;
mod client;
mod fixture;
mod limits;
mod objects;
mod openapi;
mod operator_health;
mod proxies;
mod registry;
mod session;
mod tls;
