//! Limits the node of a restore drill to reading messages.

use crate::context::Context;
use crate::error::{Result, unavailable};
use quorate_home::backup::compared_until;
use quorate_http::home_api::HomeError;
use quorate_protocol::backup::HeldChats;

impl Context {
    pub fn require_no_drill(&self) -> Result<()> {
        if self.config.is_drill { Err(HomeError::Drill.into()) } else { Ok(()) }
    }

    /// Fails until the drill has all rows: a deletion that is repeated earlier would miss some.
    pub fn require_loaded_drill(&self) -> Result<()> {
        match self.shards[0].view(compared_until)? {
            Some(HeldChats::END) => Ok(()),
            _ => {
                Err(unavailable("this drill has no backup yet; run `quorate home restore --drill`"))
            }
        }
    }
}
