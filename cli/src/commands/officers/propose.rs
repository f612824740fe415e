//! What an officer can propose.

use super::statements::{
    custodian_id, deployment_id, load, local_keyring, officer_of, proposal_number, read_key,
    signed, wrong,
};
use super::text::describe;
use crate::commands::Context;
use crate::commands::args::{At, pair};
use quorate_authz::auditor::Auditor;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Action, Bootstrap, ChatBranch, ErasureBudget, ErasureScope, Floor, KeyHash, Officer,
    OfficerKey, Proposal, RELEASE_BUDGET_MIN, ShredKey, Statement, ThawScope, Waits,
};
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_core::types::{
    AccountId, AuthorityId, ChatId, CheckpointRef, CustodianId, DeviceId, HomeId, LogRoot,
    OfficerId, PublicKey, StatementHash,
};
use quorate_protocol::api::officers::{OfficersView, TrustedRole};
use quorate_terminal::output::remark;
use std::num::NonZeroU32;
use std::path::PathBuf;

const HOUR_MS: u64 = 60 * 60 * 1000;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// The officer who proposes, and others on this machine who agree.
#[derive(Debug, clap::Args)]
pub struct Proposer {
    /// Your officer's key file [default in a local deployment: two of its officers]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Another key file on this machine that signs, too: of an officer who agrees, or a new officer's
    #[arg(long, value_name = "FILE")]
    also: Vec<PathBuf>,
    /// Days until the proposal expires, at most 30
    #[arg(long, value_name = "N", default_value_t = 7)]
    days: u64,
}

impl Proposer {
    /// Signs a proposal.
    pub(crate) fn sign(
        &self,
        at: &At,
        act: Action,
        context: &Context,
    ) -> Result<Envelope, Failure> {
        let mut keys = match &self.key {
            Some(path) => vec![read_key(path)?],
            None => {
                let keyring = local_keyring(&context.deployment()?, &at.custodian)?;
                keyring.keys.into_iter().take(2).map(|(_, key)| key).collect()
            }
        };
        for path in &self.also {
            keys.push(read_key(path)?);
        }
        let life_from_ms = act.life_from_ms(now_ms());
        let proposal = Proposal {
            custodian: custodian_id(&at.custodian)?,
            number: proposal_number(),
            act,
            reason: at.reason.clone(),
            by: Some(officer_of(&keys[0])),
            signed_ms: now_ms(),
            expires_ms: life_from_ms.saturating_add(self.days.saturating_mul(DAY_MS)),
        };
        let keys: Vec<_> = keys.iter().collect();
        signed(&Statement::Proposal(proposal), &deployment_id(context)?, &keys)
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct WaitsArgs {
    /// Hours that an approved order waits before its first release, 1 to 720
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=720))]
    cool_off_hours: Option<u64>,
    /// Days that the recovery of an account waits before it can be finished, 3 to 10
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(3..=10))]
    recovery_days: Option<u64>,
}

impl WaitsArgs {
    pub(crate) fn waits(&self) -> Option<Waits> {
        let waits = Waits {
            cool_off_ms: self.cool_off_hours.map(|h| h * HOUR_MS),
            recovery_ms: self.recovery_days.map(|d| d * DAY_MS),
        };
        (waits != Waits::default()).then_some(waits)
    }
}

/// An auditor, and until when the custodian lets them read.
#[derive(Clone, Debug, clap::Args)]
pub struct AuditorArgs {
    /// The auditor, as NAME=KEY (the public key that `audit init-key` showed)
    #[arg(value_name = "NAME=KEY", value_parser = named::<PublicKey>)]
    auditor: (String, PublicKey),
    /// Days of access, at most 400
    #[arg(long = "for-days", value_name = "N", default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..=400))]
    for_days: u64,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ProposalArgs {
    /// Add an officer; the new key signs as well
    ///
    /// A custodian has at most 16 officers.
    AddOfficer {
        /// The officer, as NAME=KEY
        #[arg(value_name = "NAME=KEY", value_parser = officer)]
        officer: Officer,
    },
    /// Remove an officer
    RemoveOfficer {
        /// Name or id
        officer: String,
    },
    /// Replace a lost or stolen key; the new key signs as well
    ReplaceKey {
        /// Name or id
        officer: String,
        /// The new public key, as ed25519:HEX
        #[arg(long, value_name = "KEY")]
        public: OfficerKey,
    },
    /// Change how many officers must agree
    ///
    /// The quorum is at least 2. With three or more officers, it is at most one fewer than all.
    SetQuorum {
        /// How many
        quorum: u8,
    },
    /// Raise the minimum for policies for good
    RaiseFloor {
        /// Custodians that must take part
        #[arg(long, value_name = "N", default_value_t = 2)]
        threshold: u8,
        /// Legal entities among them
        #[arg(long, value_name = "N", default_value_t = 2)]
        entities: u8,
        /// Failure domains among them
        #[arg(long, value_name = "N", default_value_t = 2)]
        blocs: u8,
    },
    /// Change how long approved orders and new account recoveries wait
    SetWaits(WaitsArgs),
    /// Change how many other custodians must cosign a decision before it takes effect
    SetWitnesses {
        /// How many. With half or fewer, two different logs could both be cosigned [default: more than half]
        witnesses: Option<std::num::NonZeroU8>,
    },
    /// End this custodian's log before it leaves the deployment. This cannot be undone
    ///
    /// It is refused while the custodian holds a share, or the charter's policy names it.
    /// Afterwards it stores no share. Keep its nodes running until an auditor has fetched the log.
    Leave,
    /// Declare custodians lost for 90 days, so that decisions and moves continue without them
    ///
    /// They stop counting as witnesses once the officers of custodians that together satisfy the policy have declared this.
    /// Keys can then move without them, so fewer lying custodians can ruin keys, perhaps only one.
    /// First verify the loss with somebody other than the home.
    DeclareLost {
        /// Id of the only policy whose keys may move without them [default: all policies of the charter]
        #[arg(long, value_name = "ID")]
        policy: Option<quorate_core::types::PolicyId>,
        /// All custodians that are gone or have lost shares. Name none to withdraw the declaration
        #[arg(value_name = "NAME")]
        lost: Vec<CustodianId>,
    },
    /// Declare bundles of the archived log lost, so that `custodian archive stop` can finish
    ///
    /// The stop leaves out only those that it cannot read. Audits then stay inconclusive, and name the loss.
    /// First make sure that no copy of the bucket has the files.
    DeclareBundlesLost {
        /// The first bundle: the number N in a file's name, such as entries/N-TAG
        first: u64,
        /// The last bundle, which may be the same
        last: u64,
    },
    /// Set the time of a log that ran ahead back to the time that its witnesses cosign now
    ///
    /// Correct the clocks first. Waits that began at the false time start again. Expired shares do not return.
    SetTimeBack {
        /// The log's time in Unix milliseconds, as `quorate custodian status` names it
        from_ms: u64,
    },
    /// End the present log and witness keys at once, because they may be stolen
    ///
    /// The custodian then serves nobody, and gets no permission cosigned, until its operators give each node a new
    /// issuing key and run `quorate custodian renew-keys`. So approve new key slots and nodes first.
    EndKeys {
        /// The number of the key period, as `quorate custodian status` names it
        period: u32,
    },
    /// End a freeze
    Thaw {
        /// A chat's id [default: the freeze of everything]
        #[arg(long, value_name = "ID")]
        chat: Option<ChatId>,
    },
    /// Keep the shares whose erasure is pending; `custodian erasures` lists them
    ///
    /// Members who deleted see this. A deletion statement that is signed later starts the erasure again.
    ///
    /// In a chat that has ended, only a freeze or a legal hold keeps the keys. A deletion that is
    /// still in its 24 hours is no erasure yet, and only an admin of the chat can cancel it.
    #[command(group = clap::ArgGroup::new("erasures").required(true))]
    CancelErasures {
        /// Those that this home asked for
        #[arg(long, value_name = "NAME", group = "erasures")]
        home: Option<HomeId>,
        /// Those in this chat
        #[arg(long, value_name = "ID", group = "erasures")]
        chat: Option<ChatId>,
    },
    /// Change how many keys a home can have destroyed in a day; the larger of --keys and --percent applies
    ///
    /// Beyond the budget, an erasure waits until the home asks again. `--recent 0` switches the
    /// accounts' own budgets off.
    SetErasureBudget {
        /// The home's name
        home: HomeId,
        /// A number of keys
        #[arg(long, value_name = "N", default_value_t = ErasureBudget::default().keys)]
        keys: NonZeroU32,
        /// A part of the home's keys, 0 to 100
        #[arg(long, value_name = "N", default_value_t = ErasureBudget::default().percent, value_parser = clap::value_parser!(u8).range(0..=100))]
        percent: u8,
        /// Further keys of the last 30 days, for each account that edits or deletes
        #[arg(long, value_name = "N", default_value_t = ErasureBudget::default().recent)]
        recent: u16,
    },
    /// Change how many keys this custodian releases to each home; one node gets a quarter
    ///
    /// Half of the hourly number can be released at once. A home with one shard asks from one node,
    /// so give it four times what it needs. A raise also refills what the homes have used.
    SetReleaseBudget {
        /// Without a decision, it is 33554432
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(i64::from(RELEASE_BUDGET_MIN)..))]
        keys_per_hour: u32,
    },
    /// Give an account, such as a bot, a larger release budget
    ///
    /// It applies at each home separately, and replaces the account's earlier raise. Searches,
    /// restore drills and deletions never use it.
    RaiseAccountBudget {
        /// The account's id
        account: AccountId,
        /// Keys on top of the ordinary 1024 an hour; as many can be released at once
        #[arg(long, value_name = "N")]
        keys_per_hour: NonZeroU32,
        /// Days until it ends, at most 359
        #[arg(long, value_name = "N", default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..=359))]
        for_days: u64,
    },
    /// Give one device a release budget for one export; `account export --estimate` prints the values
    ///
    /// First confirm with the account's owner, through an identity authority, that they want this export.
    ///
    /// The number of keys comes from the homes, so a hostile one can inflate it. The budget applies
    /// at each home separately, serves only this device's reads, and replaces an earlier one.
    AllowExport {
        /// The account's id
        account: AccountId,
        /// The id of the device that exports
        #[arg(long, value_name = "ID")]
        device: DeviceId,
        /// Keys on top of the ordinary budget; they do not refill
        #[arg(long, value_name = "N")]
        keys: NonZeroU32,
        /// Hours from now until it ends, at most 312
        #[arg(long, value_name = "N", default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..=312))]
        for_hours: u64,
    },
    /// End an account's larger release budgets, or a raised overall budget, at once
    WithdrawBudget {
        /// The account's id [default: the overall budget]
        #[arg(long, value_name = "ID")]
        account: Option<AccountId>,
    },
    /// Let an auditor read the log's entries and who they are about
    AdmitAuditor(AuditorArgs),
    /// Stop an auditor from reading the log
    DismissAuditor {
        /// Id, or the name that `officer list` shows
        auditor: String,
    },
    /// After a rollback: accept a custodian's log as it is now; `log checkpoint --json` shows it
    AcceptCheckpoint {
        /// The custodian whose log lost entries; its own officers open it again with this
        log: CustodianId,
        /// Entries of the checkpoint
        size: u64,
        /// Its root, hex
        root: LogRoot,
    },
    /// Choose a branch of a chat whose statements differ between custodians; `custodian status` shows the branches
    SettleChat {
        /// The chat
        chat: ChatId,
        /// Number of the first statement to keep
        #[arg(long, value_name = "NUMBER")]
        from: u64,
        /// Hashes of the statements to keep, in order. Conflicting statements are discarded
        #[arg(long, value_name = "HASH,...", value_delimiter = ',', required = true)]
        keep: Vec<StatementHash>,
    },
    /// Settle the fork of an account. First ask its owner, through an identity authority, what they signed
    SettleFork {
        /// The account
        account: AccountId,
        /// Hash of a disputed statement that is to have no effect; repeat for more. The others are kept
        #[arg(long, value_name = "HASH")]
        discard: Vec<StatementHash>,
    },
    /// Destroy shares for good
    Shred {
        /// A key, as CHAT:KEY (both hex); repeat for more
        #[arg(long = "share", value_name = "CHAT:KEY", required = true, value_parser = share)]
        shares: Vec<ShredKey>,
        /// Confirm: this cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// Agree that another custodian replaces officers who have lost their quorum
    ///
    /// First verify the loss, and compare the statement's hash, with people whom you know at that custodian.
    EndorseOfficers {
        /// The file from its `officer recover`, signed by the new officers
        statement: PathBuf,
    },
    /// Stop serving a home, until a later revision of the charter readmits it
    ///
    /// To readmit it, ask the home for `quorate setup revise --readmit NAME`. That revision must be
    /// dated after your withdrawal.
    WithdrawHome {
        /// Its name
        home: HomeId,
    },
    /// Stop accepting signatures of an identity authority, until a later revision of the charter readmits it
    WithdrawAuthority {
        /// Its name
        authority: AuthorityId,
    },
    /// Let a new node get this custodian's keys. Compare the fingerprint on the node's own machine first
    ApproveNode {
        /// The node's id
        node: u64,
        /// Fingerprint of its transfer key, as `custodian keys show` prints it
        fingerprint: KeyHash,
    },
    /// Let operators add or replace a key slot. Compare the fingerprint with those who hold its secret first
    ApproveSlot {
        /// The slot's name
        slot: CustodianId,
        /// As `custodian keys show` prints it; one for each node if they differ
        #[arg(required = true)]
        fingerprints: Vec<KeyHash>,
    },
    /// Let operators remove a key slot
    ApproveSlotRemoval {
        /// The slot's name
        slot: CustodianId,
    },
}

fn named<K: std::str::FromStr>(text: &str) -> Result<(String, K), String> {
    pair(text, '=', "NAME=ed25519:HEX")
}

pub(crate) fn officer(text: &str) -> Result<Officer, String> {
    named(text).map(|(name, public)| Officer { name, public })
}

fn share(text: &str) -> Result<ShredKey, String> {
    pair(text, ':', "CHAT:KEY, both in hex").map(|(chat, key)| ShredKey { chat, key })
}

pub(crate) fn floor(text: &str) -> Result<Floor, String> {
    let numbers: Vec<u8> = text.split(',').filter_map(|n| n.parse().ok()).collect();
    let [threshold, entities, blocs] = numbers[..] else {
        return Err("write three numbers: custodians,entities,failure domains".into());
    };
    let floor = Floor { threshold, entities, blocs };
    floor.check().map(|()| floor).map_err(|e| e.to_string())
}

/// The officer of this name or id.
fn officer_id(view: &OfficersView, text: &str) -> Result<OfficerId, Failure> {
    let mut all = view.roster.iter().flat_map(|r| &r.officers);
    let id = all.find(|o| o.name == text).map_or(text, |o| &o.id).parse();
    id.map_err(|_| wrong(format!("{} has no officer \"{text}\"", view.custodian)))
}

impl ProposalArgs {
    /// What the custodian's officers will be asked to do.
    pub(crate) fn act(self, view: &OfficersView) -> Result<Action, Failure> {
        Ok(match self {
            Self::AddOfficer { officer } => Action::AddOfficer { officer },
            Self::RemoveOfficer { officer } => {
                Action::RemoveOfficer { officer: officer_id(view, &officer)? }
            }
            Self::ReplaceKey { officer, public } => {
                Action::ReplaceKey { officer: officer_id(view, &officer)?, public }
            }
            Self::CancelErasures { home, chat } => {
                // Beside --chat, the home can only come from the global option.
                let scope = chat.map(ErasureScope::Chat).or(home.map(ErasureScope::Home));
                Action::CancelErasures {
                    scope: scope.ok_or_else(|| wrong("name --home or --chat"))?,
                }
            }
            Self::SetErasureBudget { home, keys, percent, recent } => {
                Action::SetErasureBudget { home, budget: ErasureBudget { keys, percent, recent } }
            }
            Self::SetReleaseBudget { keys_per_hour } => Action::SetReleaseBudget { keys_per_hour },
            Self::RaiseAccountBudget { account, keys_per_hour, for_days } => {
                let until_ms = now_ms() + for_days * DAY_MS;
                Action::RaiseAccountBudget { account, keys_per_hour, until_ms }
            }
            Self::AllowExport { account, device, keys, for_hours } => {
                let until_ms = now_ms() + for_hours * HOUR_MS;
                Action::AllowExport { account, device, keys, until_ms }
            }
            Self::WithdrawBudget { account } => Action::WithdrawBudget { account },
            Self::Leave => Action::Leave,
            Self::EndKeys { period } => Action::EndKeys { period },
            Self::SetTimeBack { from_ms } => Action::SetTimeBack { from_ms },
            Self::DeclareBundlesLost { first, last } => Action::DeclareBundlesLost { first, last },
            Self::SetQuorum { quorum } => Action::SetQuorum { quorum },
            Self::SetWitnesses { witnesses } => {
                let others =
                    view.trusted.iter().filter(|t| t.role == TrustedRole::Custodian).count();
                if let Some(n) = witnesses.filter(|n| usize::from(n.get()) <= others / 2) {
                    remark(format!(
                        "warning: {n} of {others} is no majority, so two different logs could both be cosigned"
                    ));
                }
                Action::SetWitnesses { witnesses }
            }
            Self::SetWaits(args) => {
                let next = "give --cool-off-hours, --recovery-days, or both";
                let waits =
                    args.waits().ok_or_else(|| Failure::usage("no time was given", next))?;
                Action::SetWaits { waits }
            }
            Self::RaiseFloor { threshold, entities, blocs } => {
                Action::RaiseFloor { floor: Floor { threshold, entities, blocs } }
            }
            Self::DeclareLost { policy, lost } => {
                Action::DeclareLost { policy, custodians: lost.into_iter().collect() }
            }
            Self::Thaw { chat } => {
                Action::Thaw { scope: chat.map_or(ThawScope::All, ThawScope::Chat) }
            }
            Self::Shred { shares, yes: true } => Action::Shred { keys: shares },
            Self::Shred { shares, .. } => {
                let what =
                    format!("this destroys {} shares at {} for good", shares.len(), view.custodian);
                return Err(Failure::usage(what, "if you are sure, run it again with --yes"));
            }
            Self::EndorseOfficers { statement } => {
                let envelope = load(&statement)?;
                remark(&describe(&envelope, None)?);
                Action::EndorseOfficers {
                    appointment: Box::new(Bootstrap::read(&envelope).map_err(wrong)?),
                }
            }
            Self::AdmitAuditor(AuditorArgs { auditor: (name, public), for_days }) => {
                let expires_ms = now_ms().saturating_add(for_days * DAY_MS);
                Action::AdmitAuditor { auditor: Auditor { name, public, expires_ms } }
            }
            Self::DismissAuditor { auditor } => {
                let found = view.auditors.iter().find(|a| a.id == auditor || a.name == auditor);
                let id = found.and_then(|a| a.id.parse().ok()).ok_or_else(|| {
                    wrong(format!("{} has admitted no auditor \"{auditor}\"", view.custodian))
                })?;
                Action::DismissAuditor { auditor: id }
            }
            Self::AcceptCheckpoint { log, size, root } => {
                Action::AcceptCheckpoint { checkpoint: CheckpointRef { log, size, root } }
            }
            Self::SettleChat { chat, from, keep } => {
                Action::SettleChat(ChatBranch { chat, from, keep })
            }
            Self::SettleFork { account, discard } => {
                Action::SettleFork { account, discard: discard.into_iter().collect() }
            }
            Self::WithdrawHome { home } => Action::WithdrawHome { home },
            Self::WithdrawAuthority { authority } => Action::WithdrawAuthority { authority },
            Self::ApproveNode { node, fingerprint } => {
                Action::ApproveNode { node, key: fingerprint }
            }
            Self::ApproveSlot { slot, fingerprints } => {
                Action::ApproveSlot { slot, keys: fingerprints.into_iter().collect() }
            }
            Self::ApproveSlotRemoval { slot } => Action::ApproveSlot { slot, keys: [].into() },
        })
    }
}
