//! The main job, shown: chats in, keys split over six custodians, read back by
//! quorum; then what happens when custodians are lost, count once, or lie.
//!
//! Every claim is checked against the running deployment and the demo fails if
//! one does not hold. Before each act the home is restarted: that wipes every
//! leased key, so what is read afterwards was opened by a quorum.

pub mod attacker;
mod attacks;
mod disk;

use crate::commands::make_deployment;
use crate::output::Output;
use crate::progress::Progress;
use crate::sample::sample_export;
use crate::telegram::{export, import};
use quorate_client::accounts::{Keystore, enrolment};
use quorate_client::client::{Client, ClientError, ClientOptions, NewChat};
use quorate_client::deployment::Deployment;
use quorate_client::exit::{Exit, Failure};
use quorate_node::embedded::Embedded;
use quorate_protocol::api::{Content, NewMessage, QuorumProblem, Status};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longest a start or restart may take.
const READY_WAIT: Duration = Duration::from_secs(90);
/// Longest a change of what is available may take to be seen.
const SEEN_WAIT: Duration = Duration::from_secs(30);
/// Cold reads tried until the lying custodian is among those asked.
const LIAR_TRIES_MAX: usize = 12;
/// Attempts of a request: it outlives elections.
const ATTEMPTS_MAX: u32 = 24;

const INTRODUCTION: &str = "\
Quorate stores chats encrypted in one place, the home. The keys are split among six custodians:
companies in Switzerland (ch), Iceland (is), Singapore (sg), Brazil (br), Germany (de) and the
Netherlands (nl). Nobody can read a chat unless enough of them agree.

This demo starts them all on this machine, stores chats, and then attacks and breaks the system.
It takes about 70 seconds.";

/// Who the demo's chats are of.
const PERSON: &str = "demo";

pub struct Plan {
    /// Chats to take; its own when absent.
    pub import: Option<PathBuf>,
    /// Where the deployment lies: a new or empty directory.
    pub dir: PathBuf,
}

#[derive(Clone, Debug, Serialize)]
pub struct Act {
    pub claim: String,
    pub seen: String,
    pub held: bool,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
}

struct Stage {
    embedded: Embedded,
    client: Client,
    output: Output,
    acts: Vec<Act>,
    /// The step that is under way.
    claim: &'static str,
    since: Instant,
    chats: Vec<String>,
}

/// Runs it all.
pub async fn run(plan: Plan, output: Output) -> Result<Vec<Act>, Failure> {
    let file = match &plan.import {
        Some(file) => file.clone(),
        None => own_chats(&plan.dir)?,
    };
    let dir = plan.dir.join("deployment");
    let layout = make_deployment(None, &dir)?;
    say(output, INTRODUCTION)?;
    let embedded = Embedded::start(layout).await.map_err(failed)?;
    let deployment = Deployment::find(Some(&dir))?;
    let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
    // Nobody is logged in yet: until then it asks for the status alone.
    let client = deployment.client(None)?.with_options(options);
    let since = Instant::now();
    let mut stage =
        Stage { embedded, client, output, acts: Vec::new(), claim: "", since, chats: Vec::new() };
    let result = stage.play(&file, &deployment).await;
    let Stage { embedded, acts, .. } = stage;
    embedded.shutdown().await;
    result?;
    say(output, &format!("\nAll {} steps gave the expected result.", acts.len()))?;
    Ok(acts)
}

fn failed(e: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Failed,
        "demo",
        e.to_string(),
        "run the demo again with QUORATE_LOG=info; if it fails again, report it",
    )
}

fn say(output: Output, text: &str) -> Result<(), Failure> {
    if output.json { Ok(()) } else { output.line(&text) }
}

fn own_chats(dir: &Path) -> Result<PathBuf, Failure> {
    let file = dir.join("chats.json");
    let text = serde_json::to_vec(&sample_export()).map_err(failed)?;
    std::fs::create_dir_all(dir)
        .and_then(|()| std::fs::write(&file, text))
        .map_err(|e| Failure::file("write", &file, &e))?;
    Ok(file)
}

impl Stage {
    /// Says what happens next, and why it matters.
    fn begin(&mut self, claim: &'static str, why: &str) -> Result<(), Failure> {
        self.claim = claim;
        self.since = Instant::now();
        say(self.output, &format!("\n{}. {claim}\n   {why}", self.acts.len() + 1))
    }

    /// Says what came of it. A step that did not go as expected ends the demo.
    fn end(&mut self, held: bool, seen: String) -> Result<(), Failure> {
        let took_ms = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mark = if held { "ok" } else { "FAILED" };
        say(self.output, &format!("   {mark}: {seen} ({:.1} s)", took_ms as f64 / 1e3))?;
        let act = Act { claim: self.claim.to_owned(), seen, held, took_ms };
        if self.output.json {
            self.output.show(&act, String::new)?;
        }
        self.acts.push(act);
        if held { Ok(()) } else { Err(failed(format!("this step failed: {}", self.claim))) }
    }

    async fn play(&mut self, file: &Path, deployment: &Deployment) -> Result<(), Failure> {
        self.begin(
            "Start a home and six custodians",
            "Any three custodians can open a chat. Germany and the Netherlands are both in the EU, so\n   \
             they count as one: a single court order could reach both.",
        )?;
        self.embedded.wait_ready(READY_WAIT).await.map_err(failed)?;
        let ready = self.until(|s| s.policy.available.len() == 6).await?;
        let nodes: usize = self.embedded.layout.clusters.iter().map(|c| c.nodes.len()).sum();
        let text = format!("{nodes} nodes run; the policy is {}", ready.policy.text);
        self.end(ready.policy.margin == Some(2), text)?;
        let keystore = self.log_in(deployment).await?;
        let archive = self.store(file, deployment, &keystore).await?;
        self.read_all(file, &archive).await?;
        self.nothing_on_disk(file)?;
        self.attacks(&deployment.signer(&keystore)?).await?;
        self.two_lost().await?;
        self.bloc_counts_once().await?;
        self.three_lost().await?;
        self.one_lies().await
    }

    async fn log_in(&mut self, deployment: &Deployment) -> Result<Keystore, Failure> {
        self.begin(
            "Log in",
            "The user's device makes its own key. Custodians learn of it from identity authorities, not\n   \
             from the home, so the home cannot invent a device.",
        )?;
        let dir = deployment.dir.join("wallets").join(PERSON);
        let layout = &self.embedded.layout;
        let (keystore, judged) = enrolment::log_in(layout, &dir, PERSON, None).await?;
        let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
        let person = deployment.signer(&keystore)?;
        self.client = deployment.client(Some(person))?.with_options(options);
        let seen = format!(
            "account {}, confirmed by {}, registered at {}",
            &keystore.account.to_string()[..16],
            keystore.authorities.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and "),
            judged.believed.join(" ")
        );
        self.end(judged.done && judged.sufficient, seen)?;
        Ok(keystore)
    }

    async fn store(
        &mut self,
        file: &Path,
        deployment: &Deployment,
        keystore: &Keystore,
    ) -> Result<String, Failure> {
        self.begin(
            "Store chats",
            "Each chat gets its own key. The home encrypts the messages with it, and sends one share of\n   \
             the key to each custodian.",
        )?;
        let secret = deployment.secret()?;
        let plan = import::Plan {
            file: file.to_owned(),
            journals: deployment.imports_dir(&keystore.account)?,
            part: import::Part::All,
            files: true,
            copy: 0,
        };
        let progress = Arc::new(Progress::new("import", self.output, self.output.json));
        let done = import::import(&self.client, &secret, &plan, progress).await?;
        let mut after = None;
        loop {
            let page = self.client.list_chats(after.as_deref(), 100, false).await?;
            self.chats.extend(page.chats.iter().filter(|c| c.messages > 0).map(|c| c.id.clone()));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let rate = done.messages as f64 / self.since.elapsed().as_secs_f64();
        let seen = format!(
            "stored {} messages of {} chats, {rate:.0} a second",
            done.messages, done.chats
        );
        self.end(done.complete && done.unread_total == 0, seen)?;
        Ok(done.archive)
    }

    async fn read_all(&mut self, file: &Path, archive: &str) -> Result<(), Failure> {
        self.begin(
            "Read everything back",
            "The home restarts first and forgets all keys, so it has to ask the custodians. Each one\n   \
             writes the release to its log before it answers.",
        )?;
        let before = self.log_entries();
        self.forget_leases().await?;
        let mut out = Vec::new();
        let done = export::export(&self.client, archive, false, &mut out, None, &|_| {}).await?;
        let releases = self.log_entries().saturating_sub(before);
        let given = std::fs::read(file).map_err(|e| Failure::file("read", file, &e))?;
        let same = match (
            serde_json::from_slice::<Value>(&given),
            serde_json::from_slice::<Value>(&out),
        ) {
            // Compact form with the keys in their order: the same bytes for the same content.
            (Ok(a), Ok(b)) => {
                serde_json::to_vec(&a).map_err(failed)? == serde_json::to_vec(&b).map_err(failed)?
            }
            _ => false,
        };
        let rate = done.messages as f64 / self.since.elapsed().as_secs_f64();
        let seen = format!(
            "read {} messages, {}, {rate:.0} a second including the restart; custodians wrote \
             {releases} log entries",
            done.messages,
            if same { "all unchanged" } else { "and some CHANGED" }
        );
        self.end(same && releases >= 3, seen)
    }

    fn nothing_on_disk(&mut self, file: &Path) -> Result<(), Failure> {
        self.begin(
            "Search the disks for the messages",
            "Whoever copies or steals the disks must not find any text.",
        )?;
        let given = std::fs::read(file).map_err(|e| Failure::file("read", file, &e))?;
        let needles = disk::needles(&given);
        let control = disk::search_bytes(&given, &needles);
        let found = disk::search(&self.embedded.layout.dir, &needles).map_err(failed)?;
        let seen = format!(
            "searched {} files ({} MB) for {} texts and found {}; the same search finds {control} in \
             the original file",
            found.files,
            found.bytes / 1_000_000,
            needles.len(),
            found.hits
        );
        let held = found.hits == 0 && control == needles.len() && found.files > 20;
        self.end(held, seen)
    }

    async fn two_lost(&mut self) -> Result<(), Failure> {
        self.begin(
            "Lose two custodians",
            "Iceland and Singapore fail. Four are left, which count as three, so nothing may stop. The\n   \
             status has to warn that no further one may fail.",
        )?;
        self.embedded.stop_cluster("is").await;
        self.embedded.stop_cluster("sg").await;
        self.forget_leases().await?;
        let status = self.until(|s| s.policy.margin == Some(0)).await?;
        self.read_one().await?;
        self.write_one().await?;
        let thin = self.until(|s| s.thin_epochs > 0).await?;
        let seen = format!(
            "reading and writing continue with {}; {} further custodians may fail",
            status.policy.available.join(", "),
            status.policy.margin.map_or_else(|| "too many failed: no".into(), |m| m.to_string()),
        );
        self.end(status.policy.thin && thin.thin_epochs > 0, seen)
    }

    async fn bloc_counts_once(&mut self) -> Result<(), Failure> {
        self.begin(
            "Lose a third custodian",
            "Brazil fails too. Switzerland, Germany and the Netherlands are left. They are three, but\n   \
             count as two, so they must not be able to open a chat.",
        )?;
        self.embedded.stop_cluster("br").await;
        self.forget_leases().await?;
        self.until(|s| s.policy.margin.is_none()).await?;
        let q = self.must_not_open().await?;
        let missing = set(&q.unreachable);
        let seen = format!(
            "nothing can be read until {} is back; unavailable: {}",
            sets(&q.would_suffice),
            join(&missing)
        );
        let held = missing == of(&["br", "is", "sg"]) && suffices(&q, &[&["br"], &["is"], &["sg"]]);
        self.end(held, seen)
    }

    async fn three_lost(&mut self) -> Result<(), Failure> {
        self.begin(
            "Leave only Brazil and Switzerland",
            "Nothing can be read either, and the error has to say which custodians are missing and which\n   \
             one would be enough.",
        )?;
        self.embedded.start_cluster("br").await.map_err(failed)?;
        self.embedded.stop_cluster("de").await;
        self.embedded.stop_cluster("nl").await;
        self.forget_leases().await?;
        self.until(|s| set(&s.policy.available) == of(&["br", "ch"])).await?;
        let q = self.must_not_open().await?;
        let missing = set(&q.unreachable);
        let seen = format!(
            "nothing can be read until {} is back; unavailable: {}",
            sets(&q.would_suffice),
            join(&missing)
        );
        let held = missing == of(&["de", "is", "nl", "sg"])
            && suffices(&q, &[&["de"], &["is"], &["nl"], &["sg"]]);
        self.end(held, seen)
    }

    async fn one_lies(&mut self) -> Result<(), Failure> {
        self.begin(
            "Let a custodian lie",
            "Brazil sends false shares. The home has to notice, name Brazil, and still read every message.",
        )?;
        for back in ["is", "sg", "de", "nl"] {
            self.embedded.start_cluster(back).await.map_err(failed)?;
        }
        self.embedded.stop_cluster("br").await;
        self.embedded.stop_cluster("nl").await;
        let policy = self.policy_id().await?;
        self.embedded.start_liar("br", policy).await.map_err(failed)?;
        let mut blamed = Vec::new();
        for _ in 0..LIAR_TRIES_MAX {
            self.forget_leases().await?;
            self.until(|s| s.policy.available.len() >= 4).await?;
            for chat in self.chats.clone() {
                self.client.page(&chat, 1, 50).await?;
            }
            blamed = self.blamed("br").await?;
            if !blamed.is_empty() {
                break;
            }
        }
        let told = self.embedded.stop_liar("br").await;
        let seen = format!(
            "Brazil sent {told} false shares, and every message was read; the home warns: {}",
            blamed.first().map_or("nothing", String::as_str)
        );
        self.end(told > 0 && !blamed.is_empty(), seen)
    }

    /// What home nodes warn of that names `custodian`'s false shares.
    async fn blamed(&self, custodian: &str) -> Result<Vec<String>, Failure> {
        let mut out = Vec::new();
        for node in &self.embedded.layout.home().nodes {
            let Some(home) = self
                .embedded
                .node(&self.embedded.layout.home().name, node.id)
                .and_then(|n| n.home())
            else {
                continue;
            };
            let status = home.status().await;
            out.extend(
                status
                    .warnings
                    .into_iter()
                    .filter(|w| w.contains("commitment") && w.contains(custodian)),
            );
        }
        Ok(out)
    }

    async fn policy_id(&self) -> Result<quorate_core::types::PolicyId, Failure> {
        self.client.status().await?.policy.id.parse().map_err(failed)
    }

    fn log_entries(&self) -> u64 {
        let size = |cluster: &str| {
            let nodes = (1..=9).filter_map(|n| self.embedded.node(cluster, n)?.custodian());
            nodes.filter_map(|c| c.status().ok()).map(|s| s.overview.log_size).max().unwrap_or(0)
        };
        self.embedded.layout.clusters.iter().skip(1).map(|c| size(&c.name)).sum()
    }

    /// Restarts the home: leases live in its memory only.
    async fn forget_leases(&mut self) -> Result<(), Failure> {
        let home = self.embedded.layout.home().name.clone();
        self.embedded.stop_cluster(&home).await;
        self.embedded.start_cluster(&home).await.map_err(failed)?;
        self.embedded.wait_ready(READY_WAIT).await.map_err(failed)
    }

    async fn until(&self, is: impl Fn(&Status) -> bool) -> Result<Status, Failure> {
        let until = Instant::now() + SEEN_WAIT;
        loop {
            let status = self.client.status().await?;
            if is(&status) || Instant::now() > until {
                return Ok(status);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn read_one(&self) -> Result<(), Failure> {
        let chat = self.chats.first().ok_or_else(|| failed("nothing was stored"))?;
        let page = self.client.page(chat, 1, 10).await?;
        if page.messages.is_empty() { Err(failed("a page came back empty")) } else { Ok(()) }
    }

    async fn write_one(&self) -> Result<(), Failure> {
        let key = || hex::encode(rand::random::<[u8; 16]>());
        let text = |t: &str| Content::from_iter([("text".to_owned(), Value::from(t))]);
        let chat = NewChat::new(key(), text("opened while two custodians are lost"));
        let chat = self.client.create_chat(&chat).await?;
        let message = NewMessage { idempotency_key: key(), content: text("still here") };
        self.client.append(&chat.id, vec![message]).await?;
        Ok(())
    }

    /// A read that must fail for want of a quorum; what the error says.
    async fn must_not_open(&self) -> Result<QuorumProblem, Failure> {
        let chat = self.chats.first().ok_or_else(|| failed("nothing was stored"))?;
        match self.client.page(chat, 1, 10).await {
            Ok(_) => Err(failed("a read succeeded without a quorum")),
            Err(ClientError::Problem(p)) if p.quorum.is_some() => Ok(p.quorum.unwrap_or_default()),
            Err(e) => Err(failed(format!("a read failed for another reason than the quorum: {e}"))),
        }
    }
}

fn set(names: &[String]) -> BTreeSet<String> {
    names.iter().cloned().collect()
}

fn of(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|n| (*n).to_owned()).collect()
}

fn join(names: &BTreeSet<String>) -> String {
    names.iter().cloned().collect::<Vec<_>>().join(", ")
}

fn sets(sets: &[Vec<String>]) -> String {
    sets.iter().map(|s| s.join(" + ")).collect::<Vec<_>>().join(" or ")
}

fn suffices(q: &QuorumProblem, wanted: &[&[&str]]) -> bool {
    let got: BTreeSet<BTreeSet<String>> = q.would_suffice.iter().map(|s| set(s)).collect();
    got == wanted.iter().map(|s| of(s)).collect()
}
