//! `quorate demo`: stores chats, serves an order, audits, attacks, deletes, and loses custodians.
//!
//! Every claim is checked against the running deployment. The home restarts before a step reads, which
//! wipes its leases, so each read needs a quorum of custodians.

use super::attacks::{self, AGES_DAYS, Attack, DAY_S, search};
use super::oversight::Desk;
use super::{READY_WAIT, create_from, failed, log_in, restart_home};
use crate::sample::{new_chat, sample_export};
use quorate_authz::unlock::Passphrase;
use quorate_client::accounts::TrustedCustodians;
use quorate_client::{
    Client, ClientError, ClientOptions, DeletionScope, Deployment, Failure, Signer, idempotency_key,
};
use quorate_core::types::ChatId;
use quorate_deployment::topology::Topology;
use quorate_node::embedded::Embedded;
use quorate_protocol::api::drills::PostDrill;
use quorate_protocol::api::{
    Content, DeletionLevel, DeletionTarget, GetDeletionProof, NewMessage, Status,
};
use quorate_telegram::export::export;
use quorate_telegram::import::{ImportPlan, Phase, import};
use quorate_terminal::output::Output;
use quorate_terminal::progress::Progress;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longest wait until the status shows that a custodian has stopped or started.
const STATUS_WAIT: Duration = Duration::from_secs(30);
/// Longest wait until a deleted message is unreadable.
const DELETION_WAIT: Duration = Duration::from_secs(60);
/// Attempts for each request: enough to wait for elections.
const ATTEMPTS_MAX: u32 = 24;

const INTRODUCTION: &str = "\
Quorate stores chats encrypted in one place, the home. The keys are split among six custodians:
companies in Switzerland (ch), Iceland (is), Singapore (sg), Brazil (br), Germany (de) and the
Netherlands (nl). Nobody can read a chat unless enough of them agree.

This demo starts them all on this machine, stores chats, and then attacks and breaks the system.
It takes one or two minutes.";

struct Demo {
    embedded: Embedded,
    client: Client,
    output: Output,
    chats: Vec<String>,
    /// Number, title and start of the current step.
    step: (usize, &'static str, Instant),
}

/// Runs the demo in `dir`, with the chats of a Telegram export or with generated ones.
pub async fn run(export: Option<PathBuf>, dir: &Path, output: Output) -> Result<(), Failure> {
    let file = export.clone().unwrap_or_else(|| dir.join("chats.json"));
    if export.is_none() {
        let write = |()| std::fs::write(&file, sample_export().to_string());
        std::fs::create_dir_all(dir)
            .and_then(write)
            .map_err(|e| Failure::file("write", dir, &e))?;
    }
    let original = std::fs::read(&file).map_err(|e| Failure::file("read", &file, &e))?;
    say(output, INTRODUCTION)?;
    let words = hex::encode(rand::random::<[u8; 16]>());
    let passphrase = Arc::new(Passphrase::parse(words.as_bytes()).map_err(Failure::internal)?);
    let mut topology = Topology::default_deployment();
    topology.homes[0].passphrase = Some(passphrase.clone());
    let layout = create_from(&topology, &dir.join("deployment"))?;
    // The demo causes outages on purpose, and the nodes' reports of them would bury its own text.
    let log = dir.join("nodes.log");
    let log = std::fs::File::create(&log).map_err(|e| Failure::file("write", &log, &e))?;
    crate::LOG_FILE.get_or_init(|| log);
    let deployment = Deployment::find(Some(&layout.dir))?;
    let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
    let client = deployment.client(None)?.with_options(options);
    let embedded = Embedded::start_with(layout, Some(passphrase.clone())).await.map_err(failed)?;
    let step = (0, "", Instant::now());
    let mut demo = Demo { embedded, client, output, chats: Vec::new(), step };
    let steps = async {
        let user = demo.start(&words).await?;
        let archive = demo.store(file, &deployment, &user).await?;
        demo.read_back(&original, &archive).await?;
        demo.order_and_audit(&deployment, &dir.join("oversight")).await?;
        demo.attack(&original, &passphrase, &user).await?;
        demo.delete().await?;
        demo.lose_custodians().await?;
        demo.send_false_shares().await
    };
    let result = steps.await;
    demo.embedded.shutdown().await;
    result?;
    say(output, &format!("\nAll {} steps gave the expected result.", demo.step.0))
}

fn say(output: Output, text: &str) -> Result<(), Failure> {
    if output.json { Ok(()) } else { output.line(&text) }
}

fn mark(held: bool) -> &'static str {
    if held { "ok" } else { "FAILED" }
}

fn sorted(mut names: Vec<String>) -> Vec<String> {
    names.sort();
    names
}

impl Demo {
    /// Announces a step, and why it matters.
    fn begin(&mut self, title: &'static str, why: &str) -> Result<(), Failure> {
        self.step = (self.step.0 + 1, title, Instant::now());
        say(self.output, &format!("\n{}. {title}\n   {}", self.step.0, why.replace('\n', "\n   ")))
    }

    /// Prints the step's result. An unexpected one ends the demo.
    fn end(&self, held: bool, seen: &str) -> Result<(), Failure> {
        let (title, took) = (self.step.1, self.step.2.elapsed());
        let step = json!({"claim": title, "seen": seen, "held": held, "took_ms": took.as_millis()});
        let seconds = took.as_secs_f64();
        self.output.show(&step, || format!("   {}: {seen} ({seconds:.1} s)", mark(held)))?;
        if held { Ok(()) } else { Err(failed(format!("this step failed: {title}"))) }
    }

    async fn start(&mut self, passphrase: &str) -> Result<Arc<Signer>, Failure> {
        let why = "Any three custodians can open a chat. Germany and the Netherlands are both in the EU, so\n\
                   they count as one: a single court order could reach both.\n\
                   A passphrase that is on no disk unlocks the home. To start faster, the custodians use key\n\
                   files, which would not protect their disks.";
        self.begin("Start a home and six custodians", why)?;
        self.embedded.wait_ready(READY_WAIT).await.map_err(failed)?;
        let spare = self.until(|s| s.policy.available.len() == 6).await?.policy.margin.unwrap_or(0);
        let nodes: usize = self.embedded.layout.clusters.iter().map(|c| c.nodes.len()).sum();
        let seen = format!("{nodes} nodes are running; any {spare} custodians may fail");
        self.end(spare == 2, &format!("{seen}; the passphrase is {passphrase}"))?;

        let why = "The user's device makes its own key. An identity authority, such as a bank, confirms it to\n\
                   the custodians. The home has no part in this, so it cannot invent a device.";
        self.begin("Log in", why)?;
        let (user, confirmed) = log_in(&self.embedded.layout, "demo").await?;
        self.client = self.client.with_signer(user.clone());
        self.end(true, &format!("registered the account at {}", confirmed.join(", ")))?;
        Ok(user)
    }

    async fn store(
        &mut self,
        file: PathBuf,
        at: &Deployment,
        user: &Signer,
    ) -> Result<String, Failure> {
        let why = "Each chat gets its own key. The home encrypts the messages, splits the key into shares, and\n\
                   sends one share to each custodian. A single share reveals nothing about the key.";
        self.begin("Store chats", why)?;
        let journals = at.imports_dir(&user.account(), user.home())?;
        let plan = ImportPlan {
            file,
            journals,
            part: Phase::All,
            files: true,
            copy: 0,
            old: None,
            into_shared: false,
        };
        let progress = Arc::new(Progress::new("   storing", self.output, self.output.json));
        let done = import(&self.client, &at.secret()?, &plan, progress).await?;
        let mut after = None;
        loop {
            let page = self.client.list_chats(after.as_deref(), 100, false).await?;
            self.chats.extend(page.chats.into_iter().filter(|c| c.messages > 0).map(|c| c.id));
            let Some(next) = page.next else { break };
            after = Some(next);
        }
        // Most steps use the first chat, which should be one that people see.
        self.chats.sort_by_key(|chat| *chat == done.archive);
        let held = done.complete && done.unread_total == 0 && !self.chats.is_empty();
        self.end(held, &format!("stored {} messages of {} chats", done.messages, done.chats))?;
        Ok(done.archive)
    }

    async fn read_back(&mut self, original: &[u8], archive: &str) -> Result<(), Failure> {
        let why = "The home restarts and forgets all keys. To get the shares, it shows the custodians a grant:\n\
                   a permission that the user's device signed. They log each request before they answer.";
        self.begin("Read everything back", why)?;
        let before = self.log_entries();
        restart_home(&mut self.embedded).await.map_err(failed)?;
        let mut out = Vec::new();
        let count =
            export(&self.client, archive, None, false, &mut out, None, &|_| {}).await?.messages;
        let logged = self.log_entries().saturating_sub(before);
        // Comparing texts ignores white space, but not the order of the keys.
        let compact = |json| serde_json::from_slice(json).ok().map(|v: Value| v.to_string());
        let same = compact(original).is_some_and(|text| Some(text) == compact(&out));
        let state = if same { "all unchanged" } else { "and some CHANGED" };
        let seen = format!("read {count} messages, {state}; custodians wrote {logged} log entries");
        self.end(same && logged >= 3, &seen)
    }

    async fn order_and_audit(&mut self, at: &Deployment, dir: &Path) -> Result<(), Failure> {
        let why = "A court orders a chat disclosed. Two officers each in Switzerland, Iceland and Singapore\n\
                   approve, which is enough. But custodians then wait at least an hour, so that an officer can\n\
                   still object. The demo does not wait for that: it shows that the home gets nothing earlier.";
        self.begin("Serve a court order", why)?;
        let desk = Desk::new(at, dir)?;
        let (held, seen) = desk.serve_order(&self.chats[0], &["ch", "is", "sg"]).await?;
        self.end(held, &seen)?;

        let why = "Each custodian admits an auditor, who verifies the six logs and compares them with each\n\
                   other and with the home's journal. The auditor must find the order, but can read no message.";
        self.begin("Audit the custodians", why)?;
        let (held, seen) = desk.audit().await?;
        self.end(held, &seen)
    }

    async fn attack(
        &mut self,
        original: &[u8],
        passphrase: &Passphrase,
        user: &Signer,
    ) -> Result<(), Failure> {
        self.begin("Search the disks", "A thief who copies the disks must not find any message.")?;
        let (needles, layout) = (search::needles(original), self.embedded.layout.clone());
        let control = search::find(original, &needles).len();
        let found = search::search(&layout.dir, &needles).map_err(failed)?;
        let (hits, files, mb) = (found.hits, found.files, found.bytes / 1_000_000);
        let seen = format!(
            "{hits} sample texts in {files} files ({mb} MB), and all {control} in the unencrypted input"
        );
        self.end(hits == 0 && control == needles.len() && files > 20, &format!("found {seen}"))?;

        let why = "The list says who tries what, and what they get. A control is an attempt that must succeed:\n\
                   it shows that the attacker's tools work. To have old history, the demo first lets the home\n\
                   backdate two keys of a new chat, by one and by two years.";
        self.begin("Attack the chats", why)?;
        let old_chat = self.write_old_chat().await?;
        self.embedded.stop_cluster(&layout.home().name).await.map_err(failed)?;
        let mut rows = attacks::run(&layout, passphrase, user, &self.chats, old_chat).await?;
        restart_home(&mut self.embedded).await.map_err(failed)?;
        rows.extend(attacks::replay_grant(&self.client, user, &self.chats[0]).await?);
        let mut previous = "";
        for row @ Attack { who, tried, got, .. } in &rows {
            let (kind, mark) = (if row.control { "control" } else { "attack" }, mark(row.held));
            let heading = if previous == *who { String::new() } else { format!("   {who}\n") };
            previous = who;
            self.output
                .show(row, || format!("{heading}   - {kind}: {tried}\n     {mark}: {got}"))?;
        }
        let controls = rows.iter().filter(|row| row.control).count();
        let seen = format!("{} attacks failed, {controls} controls worked", rows.len() - controls);
        self.end(rows.iter().all(|row| row.held), &seen)
    }

    async fn write_old_chat(&self) -> Result<ChatId, Failure> {
        let [first, later @ ..] = AGES_DAYS.map(|days| days * DAY_S * 1000);
        self.embedded.backdate_keys(first);
        let chat = new_chat(&self.client, "Diary", "the first entry").await?;
        for age_ms in later {
            self.embedded.backdate_keys(age_ms);
            self.send(&chat, "a year later").await?;
        }
        // A custodian without its share would refuse for the wrong reason.
        self.until(|s| s.outbox == 0).await?;
        chat.parse().map_err(failed)
    }

    /// Sends a message, and returns its id.
    async fn send(&self, chat: &str, text: &str) -> Result<u64, Failure> {
        let content = Content::from_iter([("text".to_owned(), text.into())]);
        let message = NewMessage { idempotency_key: idempotency_key(), content: content.into() };
        Ok(self.client.append(chat, vec![message]).await?.messages[0].id)
    }

    async fn delete(&mut self) -> Result<(), Failure> {
        let why = "Backups still contain a deleted message. So the home gives the other messages a new key,\n\
                   and the custodians destroy their shares of the old one, and sign that they did.";
        self.begin("Delete a message for good", why)?;
        let id = &self.chats[0];
        let chat = id.parse().map_err(failed)?;
        let sent = self.send(id, "sent by mistake").await?;
        let newest = async || self.client.page(id, sent.saturating_sub(50).max(1), 51).await;
        let mut others = newest().await?.messages;
        others.retain(|message| message.id != sent);

        let signatures = self.delete_for_good(chat, sent).await?;
        let same = json!(newest().await?.messages) == json!(others);
        let state = if same { "are unchanged" } else { "CHANGED" };
        self.end(
            same,
            &format!("{signatures} signatures prove that it is unreadable; other messages {state}"),
        )
    }

    /// Deletes a message, and returns how many signatures prove that it is unreadable.
    async fn delete_for_good(&self, chat: ChatId, id: u64) -> Result<usize, Failure> {
        let target = DeletionTarget::new(DeletionScope::Anyone, &[id]);
        let deletion = self.client.delete(chat, &target, true).await?.id;
        let trusted = TrustedCustodians::of_layout(&self.embedded.layout)?;
        loop {
            let proof = self.client.call(&GetDeletionProof { chat, deletion }).await?;
            let status = trusted.verify_deletion(&proof)?;
            if status.level >= DeletionLevel::Unreadable {
                // A later step stops custodians, so all of them need their share of the new key.
                self.until(|s| s.outbox == 0).await?;
                return Ok(proof.attestations.len());
            }
            if self.step.2.elapsed() > DELETION_WAIT {
                self.end(false, &format!("it waits for {}", status.waits_for.join("; ")))?;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn lose_custodians(&mut self) -> Result<(), Failure> {
        let why = "Iceland and Singapore fail. Four are left, which count as three, so everything must keep\n\
                   working. The home must warn its operators.";
        self.begin("Lose two custodians", why)?;
        self.stop(&["is", "sg"]).await?;
        let policy = self.until(|s| s.policy.margin == Some(0)).await?.policy;
        let readable = self.can_read().await?;
        new_chat(&self.client, "created while two custodians are lost", "still here").await?;
        let status = self.until(|s| s.under_replicated_epochs > 0).await?;
        let warned = policy.margin == Some(0) && policy.under_replicated;
        let held = readable && warned && status.under_replicated_epochs > 0;
        self.end(held, "reading and writing work; the home warns that no further one may fail")?;

        let why = "Brazil fails too. Switzerland, Germany and the Netherlands are left. They are three, but\n\
                   count as two, so they must not be able to open a chat.";
        self.begin("Lose a third custodian", why)?;
        self.stop(&["br"]).await?;
        self.until(|s| s.policy.margin.is_none()).await?;
        self.expect_no_quorum(&["br", "is", "sg"]).await
    }

    /// Ends a step: a read must fail, name the `missing` custodians, and say that any one would be enough.
    async fn expect_no_quorum(&self, missing: &[&str]) -> Result<(), Failure> {
        let quorum = match self.can_read().await {
            Err(ClientError::Problem(p)) if p.quorum.is_some() => p.quorum.unwrap_or_default(),
            Err(e) => return self.end(false, &format!("a read failed for another reason: {e}")),
            Ok(_) => return self.end(false, "a read succeeded with too few custodians"),
        };
        let enough = sorted(quorum.would_suffice.iter().map(|set| set.join(" + ")).collect());
        let seen = format!("nothing can be read until one of these returns: {}", enough.join(", "));
        self.end(sorted(quorum.unreachable) == missing && enough == missing, &seen)
    }

    async fn send_false_shares(&mut self) -> Result<(), Failure> {
        let why = "Brazil sends false shares. The home must notice it, and still read every chat.";
        self.begin("Let a custodian lie", why)?;
        for custodian in ["is", "sg"] {
            self.embedded.start_cluster(custodian).await.map_err(failed)?;
        }
        let policy = self.status().await?.policy.id;
        self.embedded.start_false_shares("br", policy).await.map_err(failed)?;
        restart_home(&mut self.embedded).await.map_err(failed)?;
        self.until(|s| s.policy.available.len() >= 6).await?;
        // The home asks only the fastest custodians, so this read names a set that needs Brazil.
        let custodians = ["br", "ch", "de"].map(String::from).into();
        self.client
            .drill(&self.chats[0], &PostDrill { custodians, ..PostDrill::default() })
            .await?;
        for chat in &self.chats {
            self.client.page(chat, 1, 50).await?;
        }
        let (home, mut warning) = (self.embedded.layout.home(), None);
        let nodes = home.nodes.iter().filter_map(|n| self.embedded.node(&home.name, n.id));
        for node in nodes.filter_map(|node| node.home()) {
            let mut all = node.status().await.warnings.into_iter();
            warning = warning.or(all.find(|w| w.contains("commitment") && w.contains("br")));
        }
        let sent = self.embedded.stop_false_shares("br").await;
        let named = if warning.is_some() { "Brazil" } else { "nobody" };
        let seen = format!("read every chat despite {sent} false shares; the home blames {named}");
        self.end(sent > 0 && warning.is_some(), &seen)
    }

    /// Sums up the sizes of all custodians' logs.
    fn log_entries(&self) -> u64 {
        let size = |cluster: &str| {
            let nodes = (1..=9).filter_map(|n| self.embedded.node(cluster, n)?.custodian());
            nodes.filter_map(|c| c.status().ok()).map(|s| s.overview.log_size).max().unwrap_or(0)
        };
        self.embedded.layout.custodians().map(|c| size(&c.name)).sum()
    }

    /// Stops custodians and restarts the home.
    async fn stop(&mut self, custodians: &[&str]) -> Result<(), Failure> {
        for custodian in custodians {
            self.embedded.stop_cluster(custodian).await.map_err(failed)?;
        }
        restart_home(&mut self.embedded).await.map_err(failed)
    }

    /// Asks a home node directly: without custodians, a restarted home cannot verify a grant.
    async fn status(&self) -> Result<Status, Failure> {
        let home = self.embedded.layout.home();
        let node = home.nodes.iter().find_map(|n| self.embedded.node(&home.name, n.id)?.home());
        Ok(node.ok_or_else(|| failed("no home node is running"))?.status().await)
    }

    /// Returns the first status that meets `condition`, or the last one before the timeout.
    async fn until(&self, condition: impl Fn(&Status) -> bool) -> Result<Status, Failure> {
        let deadline = Instant::now() + STATUS_WAIT;
        loop {
            let status = self.status().await?;
            if condition(&status) || Instant::now() > deadline {
                return Ok(status);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn can_read(&self) -> Result<bool, ClientError> {
        Ok(!self.client.page(&self.chats[0], 1, 10).await?.messages.is_empty())
    }
}
