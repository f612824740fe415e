//! Audits of a simulated deployment, with honest and dishonest parties.

mod alarms;
mod attacks;
mod bundles;
mod chains;
mod deletions;
mod evidence;
mod first_page;
mod homes;
mod journal;
mod lifecycle;
mod moves;
mod periods;
mod possession;
mod programs;
mod report;
mod retention;
mod signers;
mod signing;
mod statements;
mod subscribers;
mod tenure;
mod terms;
mod unfinished;
mod verdicts;
mod world;
