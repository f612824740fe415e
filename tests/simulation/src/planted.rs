//! Planted faults that only falsify a command or a reply, so that nodes need no code for them.

use crate::model::{Fate, Item};
use crate::world::commands::Reply;

fn is_planted() -> bool {
    quorate_net::failpoint!("simulation::page_cuts_last", |_| true);
    false
}

/// With the failpoint `simulation::add_gives_history`, makes `chat add` give more than the model knows.
pub fn history_option() -> &'static str {
    quorate_net::failpoint!("simulation::add_gives_history", |_| " --history");
    ""
}

/// With the failpoint `simulation::page_cuts_last`, removes the newest item from a history.
pub fn cut_last(mut history: Reply, items: &[Item]) -> Reply {
    if is_planted()
        && let Some(last) = items.iter().rfind(|item| item.fate == Fate::Kept)
    {
        history.text = history.text.replace(&last.text, "");
    }
    history
}
