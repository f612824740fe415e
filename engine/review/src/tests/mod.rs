//! Audits of a simulated deployment, with honest and dishonest parties.

mod attacks;
mod bundles;
mod kept;
mod life;
mod tries;
mod world;
