//! Runs people's commands: beside each other, under faults, and again if they must succeed.

use crate::deployment::{CLIENT, COMMAND_MS_MAX, DIR, SECOND_MS};
use crate::machine::{Death, Host, Pid, Returned, now_ms};
use crate::model::UserNo;
use crate::world::World;
use crate::world::nemesis::RECOVERY_MS;
use quorate_client::Failure;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::os::fd::AsRawFd;
use std::rc::{Rc, Weak};

/// The code of the error that asks for `chat announce`.
pub const UNANNOUNCED: &str = "statement_unannounced";
const INTERRUPTED: &str = "a person interrupted it";

/// What a command printed, and how it ended.
pub struct Reply {
    /// Whether the exit code was 0, or 6 for "done, with losses that are named".
    pub is_done: bool,
    /// Whether the exit code was 0.
    pub is_whole: bool,
    /// Standard error, standard output and the error message.
    pub text: String,
    /// The true time at its start. It need not show what others did after that.
    pub began_ms: u64,
}

impl Reply {
    pub fn json_lines(&self) -> impl Iterator<Item = Value> {
        self.text.lines().filter_map(|line| serde_json::from_str(line).ok())
    }

    /// Returns the command's result, or `null` if it printed none.
    pub fn json(&self) -> Value {
        self.json_lines().last().unwrap_or_default()
    }

    /// Returns a field of the result as text, if the command succeeded.
    pub fn field(&self, name: &str) -> Option<String> {
        let value = self.json().get(name).filter(|_| self.is_done)?.clone();
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// Returns the homes that the command names because they did not answer.
    pub fn missing_homes(&self) -> BTreeSet<String> {
        let listed = self.json_lines().filter_map(|line| line.get("missing_homes").cloned());
        listed.flat_map(|homes| serde_json::from_value::<Vec<String>>(homes).unwrap()).collect()
    }

    pub fn last_line(&self) -> String {
        self.text.lines().last().unwrap_or_default().chars().take(600).collect()
    }
}

/// The processes of people. Each holds the other end of its reference until it ends.
#[derive(Default)]
pub struct Commands(Vec<(Pid, Weak<()>)>);

impl Commands {
    pub fn running(&self) -> Vec<Pid> {
        self.0.iter().filter(|(_, alive)| alive.strong_count() > 0).map(|(pid, _)| *pid).collect()
    }
}

/// A run of `quorate` that has begun.
pub struct Command {
    line: String,
    began_ms: u64,
    process: (Pid, Returned<Result<u8, Failure>>),
}

impl World {
    fn spawn<T: 'static>(
        &mut self,
        host: Host,
        program: impl Future<Output = T> + 'static,
    ) -> (Pid, Returned<T>) {
        let (pid, alive) = (self.deployment.machines.create_process(host, true), Rc::new(()));
        self.commands.0.push((pid, Rc::downgrade(&alive)));
        self.risk_fault(self.nemesis.rates.fault_chance);
        let program = Box::pin(program);
        let main = async move {
            let _alive = alive;
            program.await
        };
        (pid, self.deployment.machines.start(pid, main))
    }

    fn join<T>(&mut self, (pid, returned): (Pid, Returned<T>)) -> Option<T> {
        self.run_until(COMMAND_MS_MAX, |w| !w.commands.running().contains(&pid));
        self.deployment.machines.kill(pid, Death::Kill, ());
        self.commands.0.retain(|(other, _)| *other != pid);
        returned.take()
    }

    /// Runs `program` as a process of its own. `None` means that it was interrupted.
    pub fn run_process<T: 'static>(
        &mut self,
        host: Host,
        program: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let process = self.spawn(host, program);
        self.join(process)
    }

    /// Starts `quorate --json LINE` on `host`. Spaces separate the arguments.
    pub fn begin_command(&mut self, host: Host, line: &str) -> Command {
        let mut arguments = vec!["quorate", "--json"];
        if !line.contains("--deployment ") {
            arguments.extend(["--deployment", DIR]);
        }
        arguments.extend(line.split_whitespace());
        let parsed = self.deployment.parser.try_get_matches_from_mut(arguments);
        let parsed = parsed.unwrap_or_else(|e| panic!("{line}: {e}"));
        let process = self.spawn(host, async move { Ok(quorate_cli::run(&parsed).await? as u8) });
        self.deployment.machines.capture_output(process.0);
        Command { line: line.into(), began_ms: now_ms(), process }
    }

    pub fn finish_command(&mut self, Command { line, began_ms, process }: Command) -> Reply {
        let (pid, ended) = (process.0, self.join(process));
        let [out, mut text] = self.deployment.machines.take_output(pid);
        let took_ms = now_ms() - began_ms;
        text += &out;
        match &ended {
            Some(Ok(_)) => {}
            Some(Err(failure)) => {
                text += &format!("{}: {}\n", failure.code, failure.what.replace("\n ", ";"))
            }
            None if took_ms < COMMAND_MS_MAX => text += INTERRUPTED,
            None => text += "it did not end within 5 minutes",
        }
        let text = text.replace(std::env::current_dir().unwrap().to_str().unwrap(), ".");
        self.deployment.machines.trace(text.as_bytes());
        let exit = ended.and_then(Result::ok);
        let is_done = matches!(exit, Some(0 | 6));
        let reply = Reply { is_done, is_whole: exit == Some(0), text, began_ms };
        self.deployment.note(&format!(
            "    $ quorate {line}\n      {} in {took_ms} ms, trace {:.8}: {}",
            if is_done { "done" } else { "FAILED" },
            self.deployment.machines.trace_hash(),
            reply.last_line()
        ));
        reply
    }

    /// Ends a command that would run for ever.
    pub fn interrupt(&mut self, command: Command) {
        self.deployment.machines.kill(command.process.0, Death::Kill, ());
        self.finish_command(command);
    }

    /// Runs a command once. Somebody else may act meanwhile.
    pub fn quorate_at(&mut self, host: Host, line: &str) -> Reply {
        let command = self.begin_command(host, line);
        self.let_others_act();
        self.finish_command(command)
    }

    /// Runs a command as an operator, officer, authority or auditor, who repeats it after an interruption.
    pub fn quorate(&mut self, line: impl Display) -> Reply {
        loop {
            let reply = self.quorate_at(CLIENT, &line.to_string());
            if !reply.text.ends_with(INTERRUPTED) {
                return reply;
            }
        }
    }

    /// Runs a command that concerns one home.
    pub fn at_home(&mut self, home: &str, line: impl Display) -> Reply {
        self.quorate(format!("--home {home} {line}"))
    }

    /// Runs a command in a company's own directory.
    pub fn as_company(&mut self, company: &str, line: impl Display) -> Reply {
        self.quorate(format!("--deployment {DIR}/{company} {line}"))
    }

    pub fn as_user(&mut self, user: UserNo, line: impl Display) -> Reply {
        self.quorate_at(CLIENT, &format!("--keystore {} {line}", self.model.users[user].keystore))
    }

    /// Runs a command that asks for the user's recovery code.
    pub fn with_code(&mut self, user: UserNo, line: impl Display) -> Reply {
        let file = std::fs::File::open(&self.model.users[user].code_file).unwrap();
        self.as_user(user, format!("{line} --code-fd {}", file.as_raw_fd()))
    }

    /// Has two officers of `custodian` sign a proposal.
    pub fn decide(&mut self, custodian: &str, action: impl Display) -> Reply {
        self.quorate(format!("officer propose {custodian} --reason simulation {action}"))
    }

    /// Repeats `attempt` for as long as its result is not `expected` and a fault may explain that.
    pub fn outlast_faults<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> T,
        is_expected: impl Fn(&T) -> bool,
    ) -> T {
        let (mut pause_ms, fault_chance) = (SECOND_MS, self.nemesis.rates.fault_chance);
        loop {
            let (began_ms, result) = (self.uptime_ms(), attempt(self));
            if is_expected(&result) || !self.is_disturbed(began_ms, RECOVERY_MS) {
                self.nemesis.rates.fault_chance = fault_chance;
                return result;
            }
            // Otherwise a crash would sooner or later cure a node that hangs.
            self.nemesis.rates.fault_chance /= 2.0;
            self.wait_for_calm(pause_ms);
            pause_ms = RECOVERY_MS.min(4 * pause_ms);
        }
    }

    /// Repeats a command that must succeed in the end, as a person would.
    pub fn insist(&mut self, command: impl FnMut(&mut Self) -> Reply) -> Reply {
        self.insist_until(command, |reply| reply.is_done)
    }

    /// Gives up after four attempts, in more than a minute, that no fault has disturbed.
    pub fn insist_until<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> T,
        is_expected: impl Fn(&T) -> bool,
    ) -> T {
        for pause_ms in [2_000, 10_000, 60_000] {
            let result = self.outlast_faults(&mut attempt, &is_expected);
            if is_expected(&result) {
                return result;
            }
            self.run_for(pause_ms);
        }
        self.outlast_faults(attempt, is_expected)
    }
}
