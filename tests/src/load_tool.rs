//! Keeps a slow load tool from making a rival look slow.

/// Returns the seconds that this process has computed outside the kernel, divided by the cores.
///
/// The load tools are not fully optimised, and share the cores with the server. So they subtract
/// this from a rival's time, but never from Quorate's.
pub fn own_seconds() -> f64 {
    const TICKS_PER_S: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    // `utime` is the twelfth field after the program's name: see proc_pid_stat(5).
    let ticks = stat.rsplit_once(')').unwrap().1.split_whitespace().nth(11).unwrap();
    let cores = std::thread::available_parallelism().unwrap().get();
    ticks.parse::<f64>().unwrap() / TICKS_PER_S / cores as f64
}
