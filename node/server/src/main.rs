//! `quorate-node` runs one node of a home or a custodian.

mod arguments;
mod enrol;
mod log_throttle;
mod salvage;

use arguments::{Cli, Command};
use clap::Parser;
use quorate_deployment::config::Config;
use quorate_net::logging;
use quorate_node::dump;
use quorate_node::server::{self, Node, StartError};
use quorate_raft::storage::StorageError;
use quorate_raft::wal::fatal::{EXIT_DISK_FAILED, EXIT_WRONG_VERSION};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const EXIT_FAILED: u8 = 1;
const EXIT_CONFIG: u8 = 2;
/// How long a node that was locked may take to stop cleanly.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(3);

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    logging::exit_on_panic();
    quorate_net::failpoints::set_up();
    if let Err(exit) = start_log() {
        return exit.report();
    }
    if !quorate_net::disable_core_dumps() {
        tracing::warn!("cannot disable core files; they may contain messages");
    }
    let result = tokio::runtime::Runtime::new().map_err(failed).and_then(|runtime| {
        let result = runtime.block_on(run(cli));
        runtime.shutdown_background();
        result
    });
    let Err(exit) = result else {
        logging::flush();
        return ExitCode::SUCCESS;
    };
    exit.report()
}

fn start_log() -> Result<(), Exit> {
    let filter = tracing_subscriber::EnvFilter::try_from_env("QUORATE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info,openraft=warn"));
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| logging::LogWriter)
        .with_ansi(false);
    let throttle = log_throttle::LogThrottle::default();
    match std::env::var("QUORATE_LOG_FORMAT").unwrap_or_default().as_str() {
        "" | "text" => log.finish().with(throttle).init(),
        "json" => {
            logging::use_json();
            log.json().finish().with(throttle).init();
        }
        _ => return Err(misconfigured("QUORATE_LOG_FORMAT is unknown; set it to text or json")),
    }
    Ok(())
}

/// An exit code with its error message.
struct Exit(u8, String);

impl Exit {
    fn report(self) -> ExitCode {
        logging::write_and_flush(&format!("quorate-node: {}", self.1));
        ExitCode::from(self.0)
    }
}

fn failed(error: impl ToString) -> Exit {
    Exit(EXIT_FAILED, error.to_string())
}

fn misconfigured(error: impl ToString) -> Exit {
    Exit(EXIT_CONFIG, error.to_string())
}

async fn run(cli: Cli) -> Result<(), Exit> {
    let load = enrol::open_config;
    match (cli.command, cli.config) {
        (Some(Command::Prepare(command)), _) => command.run(),
        (Some(Command::Seal(command)), _) => command.run(),
        (Some(Command::Enrol(command)), _) => match command.run()? {
            Some(config) => serve(load(&config)?, &config, Shutdown::on_signal()?).await,
            None => Ok(()),
        },
        (Some(Command::Run(command)), _) => {
            let shutdown = Shutdown::on_signal()?;
            let Some(config) = command.run(&shutdown.stop).await? else { return Ok(()) };
            serve(load(&config)?, &config, shutdown).await
        }
        (Some(Command::Dump { dir, records, names, json }), _) => {
            let show = dump::DumpOptions { records, names, json };
            match dump::write(&dir, show, &mut std::io::stdout().lock()) {
                Err(dump::DumpError::Output(e)) if e.kind() == std::io::ErrorKind::BrokenPipe => {
                    Ok(())
                }
                written => written.map_err(failed),
            }
        }
        (Some(Command::Recover { config, i_accept_losing_acknowledged_writes: accepted }), _) => {
            recover(&load(&config)?, accepted).await
        }
        (
            Some(Command::Salvage { config, i_accept_losing_acknowledged_writes: accepted, json }),
            _,
        ) => salvage::run(&load(&config)?, accepted, json).await,
        (None, Some(config)) if cli.check => check(&enrol::read_config(&config)?),
        (None, Some(config)) => serve(load(&config)?, &config, Shutdown::on_signal()?).await,
        (None, None) => Err(misconfigured("no configuration; pass --config FILE, or see --help")),
    }
}

fn check(config: &Config) -> Result<(), Exit> {
    let problems = server::check_files(config);
    if !problems.is_empty() {
        let next = "docs/operations/reference.md says where each file comes from";
        return Err(misconfigured(format!(
            "the check failed:\n  {}\n{next}",
            problems.join("\n  ")
        )));
    }
    let Config { cluster, node, .. } = config;
    let skipped = match config.credentials.are_sealed() {
        true => " Sealed credentials and their certificates are checked only when it is unlocked.",
        false => "",
    };
    let _ = writeln!(
        std::io::stdout(),
        "Checked the files of {cluster} node {node}: no problems.{skipped}"
    );
    Ok(())
}

fn listen(kind: SignalKind) -> Result<Signal, Exit> {
    signal(kind).map_err(|e| failed(format!("cannot handle signals: {e}")))
}

/// The request to stop. A container's first process ignores signals until it handles them.
struct Shutdown {
    stop: CancellationToken,
    /// Ends after SIGTERM or SIGINT.
    signalled: JoinHandle<()>,
}

impl Shutdown {
    fn on_signal() -> Result<Self, Exit> {
        let mut term = listen(SignalKind::terminate())?;
        let mut int = listen(SignalKind::interrupt())?;
        let stop = CancellationToken::new();
        let signalled = tokio::spawn({
            let stop = stop.clone();
            async move {
                tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
                stop.cancel();
            }
        });
        Ok(Self { stop, signalled })
    }
}

async fn serve(config: Config, path: &Path, shutdown: Shutdown) -> Result<(), Exit> {
    let Shutdown { stop, signalled } = shutdown;
    let mut hangup = listen(SignalKind::hangup())?;
    // With a handler, a write beyond `ulimit -f` fails with an error instead of killing the process.
    let _file_too_large = listen(SignalKind::from_raw(libc::SIGXFSZ))?;
    let started = Node::start_with(config, Some(stop.clone()), None).await;
    if matches!(started, Err(StartError::Stopped)) {
        exit_without_handlers()
    }
    let node = started.map_err(|e| match e {
        StartError::Storage(StorageError::Version { .. }) => {
            Exit(EXIT_WRONG_VERSION as u8, e.to_string())
        }
        StartError::Disk { .. } => Exit(EXIT_DISK_FAILED as u8, e.to_string()),
        _ => failed(e),
    })?;
    loop {
        tokio::select! {
            () = stop.cancelled() => break,
            Some(()) = hangup.recv() => {
                tracing::info!("reloading certificates and trusted descriptors");
                node.reload();
            }
        }
    }
    tracing::info!("stopping");
    if node.slots().was_locked() {
        let stays_locked = node.slots().vault.lock().is_locked_by_operator();
        let _ = tokio::time::timeout(LOCK_WAIT_MAX, node.shutdown()).await;
        if stays_locked && !signalled.is_finished() {
            return Err(restart(path));
        }
        exit_without_handlers()
    }
    node.shutdown()
        .await
        .map_err(|e| Exit(EXIT_DISK_FAILED as u8, format!("cannot close the storage: {e}")))?;
    exit_without_handlers()
}

/// Replaces this process, so that no key or message stays in its memory. Returns only on failure.
fn restart(config: &Path) -> Exit {
    logging::flush();
    // An upgrade may have replaced the file.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = std::process::Command::new(program.unwrap_or("/proc/self/exe".into()));
    let error = command.arg("--config").arg(config).exec();
    failed(format!("locked, but cannot restart: {error}; start the node again"))
}

/// Exits with 0 and skips `atexit` handlers, where PKCS#11 modules can crash with a double free.
#[allow(unsafe_code)]
fn exit_without_handlers() -> ! {
    logging::flush();
    // SAFETY: takes only an integer, and nothing runs afterwards.
    unsafe { libc::_exit(0) }
}

async fn recover(config: &Config, accepted: bool) -> Result<(), Exit> {
    if !accepted {
        return Err(misconfigured(
            "recovery loses all writes that only the other nodes acknowledged; \
             to continue, repeat with --i-accept-losing-acknowledged-writes",
        ));
    }
    let recovery = server::recover_alone(config).await.map_err(failed)?;
    let lost: Vec<_> = recovery.given_up.iter().map(u64::to_string).collect();
    let text = format!("Recovered node {} without nodes {}.", config.node, lost.join(", "));
    let next = server::after_recovery(config.role);
    let _ = writeln!(std::io::stdout(), "{text} {next}");
    Ok(())
}
