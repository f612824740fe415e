//! Checks that lists, searches and exports leave no home out without saying so.

use crate::model::{ChatNo, UserNo};
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;

impl World {
    /// Lists the chats that `user` has created, and about which a home has made promises.
    fn chats_created_by(&self, user: UserNo) -> Vec<ChatNo> {
        let mut chats = self.live_chats();
        chats.retain(|chat| {
            let chat = &self.model.chats[*chat];
            chat.creator == user && !chat.is_forfeit && !chat.may_be_cleared
        });
        chats
    }

    /// Checks that a list has each chat that `user` created or is a member of, or names its home.
    pub fn check_has_chats(&mut self, list: &str, user: UserNo, reply: &Reply) {
        let missing = reply.missing_homes();
        for chat in self.live_chats() {
            let of_chat = &self.model.chats[chat];
            let is_member = of_chat.creator == user || of_chat.members.contains(&user);
            // A block hides a dialogue, and a group that the blocker has not accepted yet.
            let blocks = self.model.restrictions.iter().filter(|r| r.is_block);
            let has_blocked =
                blocks.map(|r| (r.by, r.target)).any(|pair| pair == (Some(user), of_chat.creator));
            let is_promised = is_member && !has_blocked && of_chat.is_group && !of_chat.is_forfeit;
            if is_promised && !missing.contains(of_chat.home) && !reply.text.contains(&of_chat.id) {
                let (name, home) = (self.name(user), of_chat.home);
                let what =
                    format!("`{list}` of {name} lacks chat {chat}, and does not name {home}");
                self.violate(Invariant::Coverage, Some(chat), what);
            }
        }
    }

    /// Checks that `output`, which claims to be complete, has the messages in the chats of `user`.
    pub fn check_has_messages(&mut self, source: &str, user: UserNo, output: &str, began_ms: u64) {
        for chat in self.chats_created_by(user) {
            let items =
                self.model.chats[chat].items.iter().filter(|item| item.is_kept_since(began_ms));
            let mut kept = items.filter(|item| item.is_kept_for_good() && !item.is_file);
            if let Some(item) = kept.find(|item| !output.contains(&item.text)) {
                let (text, home) = (&item.text, self.home_of(chat));
                let what =
                    format!("{source} reports no gap, but lacks {text} of chat {chat} at {home}");
                self.violate(Invariant::Coverage, Some(chat), what);
            }
        }
    }
}
