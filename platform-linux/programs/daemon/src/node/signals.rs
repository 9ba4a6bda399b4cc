//! The signal thread of the daemon and of cluster commands. It turns signals into shutdown requests for
//! the event loop, forwards others to the service, and restarts the etcd gateway on SIGCHLD.

use ostrakon_host::{Guard, Order, Orders};
use ostrakon_linux_shim::disk::devices_blocking_exit;
use ostrakon_linux_shim::stderr_log::log_error;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::Signals;

use super::GatewayProcess;

/// The exit code of a process whose mount did not end cleanly.
pub const NOT_CLEAN: u8 = 5;

/// A request that delays the exit for longer than this is logged.
const EXIT_TIME: std::time::Duration = std::time::Duration::from_secs(3);

/// Logs each device that keeps this process from exiting. Returns at once if there is none.
pub fn explain_blocked_exit() {
    for device in devices_blocking_exit(EXIT_TIME) {
        log_error(format_args!(
            "a request to {} hangs, and this process cannot exit until the kernel completes or fails it, \
             even after another signal. A restarted voter also waits for that request, so that no late write \
             overwrites newer data. Restore the path to the device",
            device.display()
        ));
    }
}

/// Catches the signals that would end the process, and queues them for [`handle_signals`].
pub fn catch_signals() -> std::io::Result<Signals> {
    let signals = Signals::new([SIGTERM, SIGINT, SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH])?;
    if !ignores_hangups()? {
        signals.add_signal(SIGHUP)?;
    }
    Ok(signals)
}

/// Starts the signal thread. The first SIGTERM or SIGINT requests a clean unmount, the second forces it,
/// and the third exits immediately. Other signals are forwarded to the program; without one, SIGHUP and
/// SIGQUIT also unmount. The gateway and the node stop together.
pub fn handle_signals(
    mut signals: Signals,
    orders: Orders,
    has_program: bool,
    guard: Option<Guard>,
    gateway: Option<GatewayProcess>,
) -> std::io::Result<()> {
    if gateway.is_some() {
        signals.add_signal(SIGCHLD)?;
        // The gateway may have died before the handler was installed.
        signal_hook::low_level::raise(SIGCHLD)?;
    }

    std::thread::Builder::new()
        .name("ostrakon-signal".to_owned())
        .spawn(move || {
            // Track signals separately, because the program's exit can also request an unmount.
            let mut was_asked = false;
            for signal in signals.forever() {
                match signal {
                    SIGTERM | SIGINT if orders.standing() == Order::Force => {
                        let _until_exit = guard.as_ref().map(Guard::release_watchdog);
                        std::process::exit(NOT_CLEAN.into());
                    }
                    SIGTERM | SIGINT if was_asked => orders.give(Order::Force),
                    SIGTERM | SIGINT => {
                        was_asked = true;
                        orders.give(Order::Unmount);
                        // systemd may kill a node with a hung disk before it reaches its exit.
                        let _ = std::thread::Builder::new().spawn(explain_blocked_exit);
                    }
                    // These never escalate, because a closing terminal may send SIGHUP twice.
                    SIGHUP | SIGQUIT if !has_program => orders.give(Order::Unmount),
                    SIGCHLD => {
                        let stays = gateway.as_ref().is_some_and(GatewayProcess::restart_if_crashed);
                        if !stays {
                            orders.give(Order::Unmount);
                        }
                    }
                    _ => orders.pass_on(signal),
                }

                // Stop the gateway now: it is a client, and the last voter waits for its clients to leave.
                if orders.standing() != Order::Stay
                    && let Some(process) = &gateway
                {
                    process.request_stop();
                }
            }
        })
        .map(drop)
}

/// Whether SIGHUP is ignored, as under `nohup`. The process must then survive the closing of its terminal.
pub fn ignores_hangups() -> std::io::Result<bool> {
    ostrakon_sys::processes::ignores_signal(SIGHUP)
}
