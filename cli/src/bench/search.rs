//! Benchmark of searching one chat.

use super::Handled;
use quorate_client::exit::Exit;
use quorate_client::{Client, Failure, SearchEnd, SearchOptions};
use quorate_core::types::ChatId;
use std::sync::Arc;

pub struct SearchBench {
    pub client: Client,
    pub chat: ChatId,
    pub words: String,
}

impl SearchBench {
    pub async fn search(self: Arc<Self>, _client: usize, _n: usize) -> Handled {
        let options = SearchOptions { exhaustive: true, ..SearchOptions::new(&self.words) };
        let mut search = self.client.search(&[self.chat], options);
        search.finish().await?;
        if matches!(search.end(), Some(SearchEnd::Refused(_))) || !search.gaps().is_empty() {
            let (what, next) = ("a search was not complete", "`quorate search` says why");
            return Err(Failure::new(Exit::Failed, "bench_failed", what, next));
        }
        Ok(Some(1))
    }
}
