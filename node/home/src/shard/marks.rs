//! Commits the read marks that arrive at the same time in one command.

use super::Shard;
use crate::error::{OperationError, Result, rejected};
use parking_lot::Mutex;
use quorate_home::Command;
use quorate_home::command::{NewMark, Reply};
use quorate_home::marks::MARKS_PER_COMMAND_MAX;
use std::collections::VecDeque;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The marks that wait for a command. Each belongs to a request, which limits their number.
#[derive(Default)]
pub(super) struct MarkQueue {
    waiting: Mutex<VecDeque<(NewMark, oneshot::Sender<Result<u64>>)>>,
    /// Held by the request that proposes.
    turn: tokio::sync::Mutex<()>,
}

impl Shard {
    /// Commits a command that contains `mark`, and returns its log index.
    pub async fn propose_mark(&self, mark: NewMark) -> Result<u64> {
        let (sender, mut result) = oneshot::channel();
        self.marks.waiting.lock().push_back((mark, sender));
        let _turn = self.marks.turn.lock().await;
        loop {
            match result.try_recv() {
                Ok(result) => return result,
                Err(TryRecvError::Closed) => {
                    let why = "the request that proposed this mark was cancelled";
                    return Err(OperationError::Unknown(why.into()));
                }
                Err(TryRecvError::Empty) => self.propose_waiting_marks().await,
            }
        }
    }

    async fn propose_waiting_marks(&self) {
        let (marks, senders): (Vec<_>, Vec<_>) = {
            let mut waiting = self.marks.waiting.lock();
            let count = waiting.len().min(MARKS_PER_COMMAND_MAX);
            waiting.drain(..count).unzip()
        };
        let result = match self.propose(Command::SetMarks(marks)).await {
            Ok((index, Reply::Done)) => Ok(index),
            Ok((_, other)) => Err(rejected("read marks", other)),
            Err(e) => Err(e),
        };
        for sender in senders {
            let _ = sender.send(result.clone());
        }
    }
}
