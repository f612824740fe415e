//! Decides which chat or account a name stands for. It does no I/O.

use super::cache::{NameCache, UsedName};
use super::text::{SHORT_ID_CHARS, clean, fold, short_id};
use crate::exit::{Exit, Failure};
use crate::forward::{COMMANDS_TITLE, REPORTS_TITLE};
use quorate_core::types::{AccountId, ChatId, HomeId};
use quorate_protocol::api::sync::InboxRow;
use quorate_protocol::code::ErrorCode;
use std::collections::{BTreeMap, BTreeSet};

/// Fewest digits of a prefix.
const PREFIX_CHARS_MIN: usize = 4;
/// Fewest digits for a chat that is not accepted. Its id must not catch a word such as `cafe`.
const UNACCEPTED_PREFIX_CHARS_MIN: usize = 8;
/// Most matches that an error lists.
pub(super) const LISTED_MAX: usize = 20;

/// The error's code for a title that another member has changed, and the user has not confirmed.
pub const TITLE_UNCONFIRMED: &str = "title_unconfirmed";

/// The chats, titles and contacts that a device knows.
#[derive(Default)]
pub(super) struct KnownNames {
    pub(super) rows: BTreeMap<ChatId, InboxRow>,
    /// The home of each row.
    pub(super) homes: BTreeMap<ChatId, HomeId>,
    /// The account's home.
    pub(super) own: Option<HomeId>,
    /// Why the rows of some home are missing.
    pub(super) outage: Option<Failure>,
    pub(super) cache: NameCache,
    /// The untitled dialogues in place of which both people use an earlier one.
    pub(super) superseded: BTreeSet<ChatId>,
}

/// Returns `name` in lower case, if it can be the start of an id.
pub(super) fn as_prefix(name: &str) -> Option<String> {
    // Some outputs end a short id with an ellipsis.
    let digits = name.trim().trim_end_matches('…');
    let fits = (PREFIX_CHARS_MIN..=2 * ChatId::LEN).contains(&digits.len());
    (fits && digits.bytes().all(|b| b.is_ascii_hexdigit())).then(|| digits.to_ascii_lowercase())
}

/// Whether `name` can only be the start of an id, and never a title or a contact's name.
pub(super) fn is_short_id(name: &str) -> bool {
    as_prefix(name).is_some_and(|prefix| prefix.len() >= SHORT_ID_CHARS)
}

/// Returns the one of `ids` that has `name` as its short id.
pub fn find_short_id<T: ToString>(name: &str, ids: impl IntoIterator<Item = T>) -> Option<T> {
    let prefix = as_prefix(name).filter(|_| is_short_id(name))?;
    ids.into_iter().find(|id| id.to_string().starts_with(&prefix))
}

/// Returns the text to compare with titles and contacts. An empty one matches none.
pub(super) fn fold_unless_short_id(name: &str) -> String {
    if is_short_id(name) { String::new() } else { fold(name) }
}

fn ambiguous(name: &str, matches: &[String]) -> Failure {
    let mut what = format!("\"{}\" has {} matches:", clean(name), matches.len());
    what.extend(matches.iter().take(LISTED_MAX).map(|line| format!("\n  {line}")));
    if matches.len() > LISTED_MAX {
        what += &format!("\n  and {} more", matches.len() - LISTED_MAX);
    }
    Failure::new(Exit::Conflict, "name_ambiguous", what, "give the id of the one that you mean")
}

impl KnownNames {
    pub(super) fn title(&self, chat: &ChatId) -> Option<&str> {
        self.cache.titles.get(chat).map(|title| title.text.as_str()).filter(|t| !t.is_empty())
    }

    pub(super) fn name(&self, account: &AccountId) -> Option<String> {
        if let Some(contact) = self.cache.contacts.get(account) {
            return Some(contact.clone());
        }
        let username = self.cache.usernames.get(account)?.text.as_ref()?;
        let (id, recorded) = (short_id(account), self.cache.used.account_of(username));
        Some(match recorded.is_some_and(|recorded| recorded != account) {
            true => format!("account {id} (@{username} was another account before)"),
            false => format!("@{username}"),
        })
    }

    pub(super) fn person(&self, account: &AccountId) -> String {
        self.name(account).unwrap_or_else(|| format!("account {}", short_id(account)))
    }

    /// A title is in quotes, so that it cannot pass for a contact.
    pub(super) fn label(&self, chat: &ChatId) -> String {
        let partner = self.rows.get(chat).and_then(|row| row.partner);
        match (partner.map(|account| self.person(&account)), self.title(chat)) {
            (Some(person), Some(title)) => format!("{person} \"{title}\""),
            (Some(person), None) => person,
            (None, Some(title)) => format!("\"{title}\""),
            (None, None) => format!("chat {}", short_id(chat)),
        }
    }

    fn describe(&self, row: &InboxRow) -> String {
        let state = if row.partner_left { " (the partner has left)" } else { "" };
        format!("{}  {} {}{state}", short_id(&row.chat), row.kind, self.label(&row.chat))
    }

    pub(super) fn require_partner(&self, chat: &ChatId) -> Result<(), Failure> {
        let left = self.rows.get(chat).filter(|row| row.partner_left);
        let Some(account) = left.and_then(|row| row.partner) else { return Ok(()) };
        let what = format!("{} has left this dialogue, and cannot return", self.person(&account));
        let next = format!("begin a new one with `quorate chat create --with {account}`");
        Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next))
    }

    /// Returns the rows of the chats that a name can stand for.
    pub(super) fn chats(&self) -> impl Iterator<Item = &InboxRow> {
        self.rows.values()
    }

    fn chats_with_prefix(&self, name: &str) -> Vec<ChatId> {
        let Some(prefix) = as_prefix(name) else { return Vec::new() };
        let counts = |row: &InboxRow| {
            (row.mark.is_some() || prefix.len() >= UNACCEPTED_PREFIX_CHARS_MIN)
                && row.chat.to_string().starts_with(&prefix)
        };
        self.chats().filter(|row| counts(row)).map(|row| row.chat).collect()
    }

    fn chats_with_title(&self, folded: &str) -> Vec<ChatId> {
        let fits = |title: &str| !folded.is_empty() && fold(title) == folded;
        let accepted = self.chats().filter(|row| row.mark.is_some()).map(|row| row.chat);
        accepted.filter(|chat| self.title(chat).is_some_and(fits)).collect()
    }

    /// Whether another member has changed the profile, possibly after the user accepted the chat.
    fn is_renamed(&self, chat: &ChatId) -> bool {
        self.cache.titles.get(chat).is_some_and(|title| title.revision > 0 && !title.is_own)
    }

    pub(super) fn contacts_named(&self, folded: &str) -> Vec<AccountId> {
        let named = self.cache.contacts.iter().filter(|(_, name)| fold(name) == folded);
        named.filter(|_| !folded.is_empty()).map(|(account, _)| *account).collect()
    }

    /// Returns the accepted dialogues with `account`, or else those that they began.
    ///
    /// Dialogues that they have left, and those for reports or commands, count only
    /// if there is no other.
    fn dialogues(&self, account: AccountId) -> Vec<ChatId> {
        let all = self.chats().filter(|row| row.partner == Some(account));
        let all = Vec::from_iter(all.filter(|row| !self.superseded.contains(&row.chat)));
        let rank = |row: &InboxRow| {
            let is_automatic =
                matches!(self.title(&row.chat), Some(REPORTS_TITLE | COMMANDS_TITLE));
            (row.partner_left, row.mark.is_none(), is_automatic)
        };
        let best = all.iter().copied().map(rank).min();
        all.into_iter().filter(|row| Some(rank(row)) == best).map(|row| row.chat).collect()
    }

    /// Chooses the one chat that `name` stands for, and remembers that.
    ///
    /// `unchecked` says why some titles or the contacts are missing.
    pub(super) fn choose_chat(
        &mut self,
        name: &str,
        unchecked: Option<&Failure>,
    ) -> Result<ChatId, Failure> {
        let (folded, by_prefix) = (fold_unless_short_id(name), self.chats_with_prefix(name));
        let (mut found, mut without_dialogue) = (BTreeSet::new(), Vec::new());
        found.extend(by_prefix.iter().copied());
        for account in self.contacts_named(&folded) {
            let dialogues = self.dialogues(account);
            without_dialogue.extend(dialogues.is_empty().then_some(account));
            found.extend(dialogues);
        }
        let is_by_title = found.is_empty();
        let titled = self.chats_with_title(&folded);
        found.extend(titled.iter().copied());
        // Nobody can make a name that the user relies on ambiguous by renaming their chat.
        if let Some(used) = self.cache.used.chat_of(name).filter(|chat| titled.contains(chat)) {
            let is_copy = |chat: &ChatId| is_by_title && *chat != used && self.is_renamed(chat);
            found.retain(|chat| !is_copy(chat));
        }

        let chat = match (&Vec::from_iter(found)[..], &without_dialogue[..]) {
            ([chat], []) => *chat,
            ([], _) if self.outage.is_some() => return Err(no_chat(name, self.outage.as_ref())),
            ([], []) => return Err(no_chat(name, unchecked)),
            ([], [account]) => {
                let what = format!("you have no dialogue with {}", self.person(account));
                let next = format!("begin one with `quorate chat create --with {account}`");
                return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
            }
            (chats, accounts) => {
                let contact = |a: &AccountId| format!("{}, without a dialogue", self.person(a));
                let chats = chats.iter().map(|chat| self.describe(&self.rows[chat]));
                let all = Vec::from_iter(chats.chain(accounts.iter().map(contact)));
                return Err(ambiguous(name, &all));
            }
        };
        if by_prefix.is_empty() {
            self.use_name(name, chat, is_by_title, unchecked)?;
        } else {
            // The home can make a chat whose id begins with a few given digits.
            if !is_short_id(name) {
                self.use_name(name, chat, true, None)?;
            }
            self.settle(chat);
        }
        Ok(chat)
    }

    /// Records that the user has named `chat` by its id.
    fn settle(&mut self, chat: ChatId) {
        // A look at a chat that copies a title must not hand that title to it.
        let title = self.title(&chat).filter(|title| self.chats_with_title(&fold(title)) == [chat]);
        let title = title.filter(|_| !self.is_renamed(&chat));
        let title = title.map(|title| UsedName::new(title, chat, self.rows[&chat].partner));
        let used = &mut self.cache.used;
        let unused = title.filter(|title| used.former(title).is_none());
        if let Some(name) = used.moved.take().filter(|moved| moved.chat == chat).or(unused) {
            used.insert(name);
        }
    }

    /// Records that `name` stands for `chat`, unless the user may mean another.
    fn use_name(
        &mut self,
        name: &str,
        chat: ChatId,
        is_title: bool,
        unchecked: Option<&Failure>,
    ) -> Result<(), Failure> {
        let new = UsedName::new(name, chat, self.rows[&chat].partner);
        let found = self.describe(&self.rows[&chat]);
        let next = format!("if you mean this chat, name it as {}", short_id(&chat));
        match (self.cache.used.former(&new), unchecked) {
            // A contact's name may stand for any dialogue with the same person.
            (Some(former), _)
                if former.chat != chat && (is_title || former.partner != new.partner) =>
            {
                let gone = || format!("{}  no longer in your inbox", short_id(&former.chat));
                let former =
                    self.rows.get(&former.chat).map_or_else(gone, |row| self.describe(row));
                let what = format!(
                    "this name stood for another chat last time\n  then: {former}\n  now:  {found}"
                );
                self.cache.used.moved = Some(new);
                Err(Failure::new(Exit::Conflict, "name_moved", what, next + " once"))
            }
            // The user may mean a chat that had this title before this device saw it.
            (None, _)
                if is_title
                    && self.is_renamed(&chat)
                    && self.title(&chat).map(fold) == Some(fold(name)) =>
            {
                self.cache.used.moved = Some(new);
                let what = format!(
                    "another member has edited the chat that now has the title \"{}\", so it may not be the chat that you mean",
                    clean(name)
                );
                let next = "find the chat in `quorate chat list`, and name it by its id once";
                Err(Failure::new(Exit::Conflict, TITLE_UNCONFIRMED, what, next))
            }
            (None, Some(e)) if is_title && !self.cache.titles[&chat].is_own => {
                let what = format!("found {found}, but cannot read all other names: {}", e.what);
                Err(Failure { what, next, ..e.clone() })
            }
            (None, _)
                if let Some(e) = self.outage.as_ref().filter(|_| self.has_rival(name, chat)) =>
            {
                let what =
                    format!("found {found}, but another chat may have this name: {}", e.what);
                Err(Failure { what, next, ..e.clone() })
            }
            _ => {
                self.cache.used.insert(new);
                Ok(())
            }
        }
    }

    /// Whether the user may mean a chat at a home that does not answer.
    ///
    /// Another home than the account's could copy a name, and wait for an outage.
    fn has_rival(&self, name: &str, chat: ChatId) -> bool {
        let mut hidden = self.cache.titles.iter().filter(|(id, _)| !self.rows.contains_key(*id));
        self.homes.get(&chat) != self.own.as_ref()
            || hidden.any(|(_, title)| fold(&title.text) == fold(name))
    }

    /// Returns the contacts and the partners in dialogues that `name` can stand for.
    pub(super) fn accounts(&self, name: &str, own: AccountId) -> BTreeSet<AccountId> {
        let mut found = BTreeSet::from_iter(self.contacts_named(&fold_unless_short_id(name)));
        if let Some(prefix) = as_prefix(name) {
            // A stranger can make an account whose id begins like a friend's.
            let rows = self.chats().filter(|r| r.mark.is_some() || prefix.len() >= SHORT_ID_CHARS);
            let known = rows.filter_map(|row| row.partner).chain([own]);
            let known = known.chain(self.cache.contacts.keys().copied());
            found.extend(known.filter(|account| account.to_string().starts_with(&prefix)));
        }
        found
    }

    pub(super) fn choose_account(
        &self,
        name: &str,
        found: BTreeSet<AccountId>,
    ) -> Result<AccountId, Failure> {
        match &Vec::from_iter(found)[..] {
            [account] => Ok(*account),
            [] => {
                let what = format!("\"{}\" is not a contact or a known account", clean(name));
                let next = "see `quorate contact list`, or give the 64 hex characters that `quorate login` showed them, or that `quorate message get` shows";
                Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next))
            }
            many => {
                let line = |account: &AccountId| format!("{account}  {}", self.person(account));
                Err(ambiguous(name, &Vec::from_iter(many.iter().map(line))))
            }
        }
    }
}

fn no_chat(name: &str, unchecked: Option<&Failure>) -> Failure {
    let name = clean(name);
    if let Some(e) = unchecked {
        let what = format!("cannot read all names to look for \"{name}\": {}", e.what);
        return Failure { what, next: format!("give the chat's id; {}", e.next), ..e.clone() };
    }
    if is_short_id(&name) {
        let what = format!("no chat in your inbox has an id that begins with {name}");
        let next = "give the full id of 64 hex characters for a chat outside your inbox";
        return Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next);
    }
    let what = format!(
        "\"{name}\" is not the title of a chat that you accepted, a contact, or the start of an id in your inbox"
    );
    let next = "if somebody added you, see `quorate inbox --requests` and run `quorate inbox accept ID`; \
                a chat outside your inbox needs its full id";
    Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next)
}

#[cfg(test)]
mod tests {
    use super::super::cache::Title;
    use super::*;
    use quorate_protocol::api::ChatKindName;
    use quorate_protocol::api::sync::InboxRole;

    const ANNA: AccountId = AccountId([0xaa; 32]);

    impl KnownNames {
        /// Adds or renames the chat whose id repeats the byte `id`. Somebody else wrote its title.
        fn put(&mut self, id: u8, title: &str, is_accepted: bool, partner: Option<AccountId>) {
            let chat = ChatId([id; 32]);
            let row = InboxRow {
                chat,
                kind: partner.map_or(ChatKindName::Group, |_| ChatKindName::Dialogue),
                partner,
                partner_left: false,
                role: InboxRole::Member,
                banned: false,
                takedown: None,
                position: String::new(),
                profile_revision: 0,
                mark: is_accepted.then_some(0),
                partner_mark: 0,
                genesis: None,
                first: 0,
                last: 0,
                last_ms: 0,
                last_key_ms: None,
                ttl_s: None,
                public: false,
                annotations: None,
                keeps_removed: false,
                pending_deletion: None,
                deletion_cancelled_by: None,
                unfinished_deletion: false,
            };
            self.rows.insert(chat, row);
            self.cache.titles.insert(
                chat,
                Title {
                    home: "ae".parse().unwrap(),
                    revision: 0,
                    text: clean(title),
                    is_own: false,
                },
            );
        }

        /// Returns the first byte of the chosen chat in hex, or the error's code.
        fn find(&mut self, name: &str) -> String {
            let chosen = self.choose_chat(name, None);
            chosen.map_or_else(|e| e.code.to_string(), |chat| format!("{:02x}", chat.0[0]))
        }
    }

    #[test]
    fn a_chat_that_is_not_accepted_catches_no_name() {
        let mut known = KnownNames::default();
        known.put(0x11, "Café  Noir", true, None);
        known.put(0x22, "cafe noir", false, None);
        known.put(0x33, "Anna", false, Some(AccountId([0xbb; 32])));
        known.put(0x44, "\u{200d}", true, None);
        assert_eq!(["CAFE NOIR", "1111", "22222222"].map(|n| known.find(n)), ["11", "11", "22"]);
        for name in ["Anna", "2222", "111", "cafe", ""] {
            assert_eq!(known.find(name), "not_found", "{name}");
        }
        assert!(known.accounts("bbbbbbbb", ANNA).is_empty());
        assert_eq!(known.accounts(&"b".repeat(SHORT_ID_CHARS), ANNA).len(), 1);
    }

    #[test]
    fn a_title_never_wins_over_a_prefix_a_contact_or_a_title() {
        let mut known = KnownNames::default();
        known.cache.contacts.insert(ANNA, "Anna".into());
        known.put(0x11, "Family", true, None);
        for title in ["1111", "anna", "Fami\u{200b}ly\u{202e}", "Ｆamily\n"] {
            known.put(0x22, title, true, None);
            assert_eq!(known.find(title), "name_ambiguous", "{title:?}");
        }
        // This title has a Cyrillic letter.
        known.put(0x22, "F\u{430}mily", true, None);
        assert_eq!(known.find("Family"), "11");
        assert_eq!(known.find("Anna"), "not_found");
        known.put(0x33, "", false, Some(ANNA));
        assert_eq!(known.find("Anna"), "33");
        known.put(0x44, "", true, Some(ANNA));
        assert_eq!(known.find("Anna"), "44");
        known.put(0x66, COMMANDS_TITLE, true, Some(ANNA));
        known.cache.titles.get_mut(&ChatId([0x66; 32])).unwrap().is_own = true;
        assert_eq!(known.find("Anna"), "44");
        known.put(0x55, "x\" Anna \"", true, None);
        assert_eq!(known.label(&ChatId([0x55; 32])), "\"x' Anna '\"");
    }

    #[test]
    fn a_contact_names_a_dialogue_that_they_have_left_only_if_there_is_no_other() {
        let (mut known, left) = (KnownNames::default(), ChatId([0x11; 32]));
        known.cache.contacts.insert(ANNA, "Anna".into());
        known.put(0x11, "", true, Some(ANNA));
        assert!(known.require_partner(&left).is_ok());
        known.rows.get_mut(&left).unwrap().partner_left = true;
        assert_eq!(known.find("Anna"), "11");
        assert!(known.require_partner(&left).is_err());
        known.put(0x22, "", false, Some(ANNA));
        assert_eq!(known.find("Anna"), "22");
    }

    #[test]
    fn a_name_that_was_folded_by_other_rules_still_counts() {
        let mut known = KnownNames::default();
        known.put(0x11, "Trip", true, None);
        known.put(0x22, "Łódź", true, None);
        let used =
            serde_json::json!({"chat": ChatId([0x11; 32]), "text": "łodz", "digest": [0, 0, 0]});
        known.cache.used.insert(serde_json::from_value(used).unwrap());
        assert_eq!(["Lodz", "2222", "Lodz"].map(|n| known.find(n)), ["name_moved", "22", "22"]);
    }

    #[test]
    fn a_title_does_not_move_to_another_chat_unnoticed() {
        let mut known = KnownNames::default();
        known.put(0x11, "Family", true, None);
        let frozen = Failure::new(Exit::NoQuorum, "frozen", "", "");
        assert!(known.choose_chat("Family", Some(&frozen)).is_err());
        assert_eq!(known.choose_chat("Other", Some(&frozen)).unwrap_err().exit, Exit::NoQuorum);
        assert_eq!(known.find("Family"), "11");
        assert!(known.choose_chat("Family", Some(&frozen)).is_ok());

        known.put(0x22, "Family", true, None);
        assert_eq!(known.find("2222"), "22");
        known.put(0x11, "Family 2027", true, None);
        let found = ["Family", "Family", "2222", "Family"].map(|name| known.find(name));
        assert_eq!(found, ["name_moved", "name_moved", "22", "22"]);
    }

    #[test]
    fn an_admin_catches_no_name_by_renaming_their_chat() {
        let mut known = KnownNames::default();
        let rename = |known: &mut KnownNames, title: &str| {
            known.put(0x22, title, true, None);
            known.cache.titles.get_mut(&ChatId([0x22; 32])).unwrap().revision = 1;
        };
        known.put(0x11, "Family", true, None);
        assert_eq!(known.find("Family"), "11");
        rename(&mut known, "Family");
        assert_eq!(known.find("Family"), "11");

        // A look at the chat does not confirm its title, unless the title was just refused.
        rename(&mut known, "Work");
        let found = ["2222", "Work", "Work", "2222", "Work"].map(|name| known.find(name));
        assert_eq!(found, ["22", TITLE_UNCONFIRMED, TITLE_UNCONFIRMED, "22", "22"]);
    }

    #[test]
    fn a_home_cannot_take_a_name_while_another_home_is_down() {
        let mut known = KnownNames { own: "ae".parse().ok(), ..KnownNames::default() };
        let chats = [(0x11, "Own", "ae"), (0x22, "Used", "us"), (0x33, "Family", "us")];
        for (id, title, home) in chats {
            known.put(id, title, true, None);
            known.homes.insert(ChatId([id; 32]), home.parse().unwrap());
        }
        assert_eq!(known.find("Used"), "22");
        known.outage = Some(Failure::new(Exit::Unavailable, "unreachable", "", ""));
        let found = ["Own", "Used", "Family", "Absent"].map(|name| known.find(name));
        assert_eq!(found, ["11", "22", "unreachable", "unreachable"]);
        known.outage = None;
        assert_eq!(known.find("Family"), "33");
    }

    #[test]
    fn a_home_cannot_redirect_a_name_of_hex_digits() {
        let (mut known, short) = (KnownNames::default(), "1".repeat(SHORT_ID_CHARS));
        known.put(0x11, "2222", true, None);
        assert_eq!(["2222", "1111", short.as_str()].map(|name| known.find(name)), ["11"; 3]);
        known.rows.clear();
        known.put(0x22, &short, true, Some(ANNA));
        known.put(0x33, "1111", true, None);
        known.cache.contacts.insert(ANNA, short.clone());
        assert_eq!(known.find(&short), "not_found");
        assert!(known.accounts(&short, ANNA).is_empty());
        assert_eq!(["1111", "2222"].map(|name| known.find(name)), ["name_moved"; 2]);
        assert_eq!(known.find(&"2".repeat(SHORT_ID_CHARS)), "22");
        assert_eq!(known.find("2222"), "22");
    }

    #[test]
    fn a_home_cannot_move_a_name_that_the_user_has_given() {
        let mut known = KnownNames::default();
        known.cache.used.insert(UsedName::new("Family", ChatId([0x11; 32]), None));
        // It hides the chat, and says that the user gave this title to another one.
        known.cache.used.redact(|_| false);
        known.put(0x22, "Family", true, None);
        known.cache.titles.values_mut().for_each(|title| title.is_own = true);
        assert_eq!(["2222", "Family"].map(|name| known.find(name)), ["22", "name_moved"]);
        // It invents a contact with that name.
        known.put(0x22, "", true, Some(ANNA));
        known.cache.contacts.insert(ANNA, "Family".into());
        assert_eq!(known.find("Family"), "name_moved");
    }
}
