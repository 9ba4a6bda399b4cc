//! `ostrakon lock`: runs a program while holding a lock in the store.
//!
//! A thread keeps confirming the lock with the leader. Each confirmation yields a deadline before which
//! the lock cannot expire, and the `Holder` kills the program if that deadline passes.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ostrakon_core::{Duration, Instant};
use ostrakon_host::kv::{Connection, Error, LeaseId, Lock, Op, Request, Tenure};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_supervisor::{Ending, Holder, HolderEnd, HolderSocket};
use ostrakon_sys::{kernel, memory_lock};
use signal_hook::consts::{SIGTSTP, SIGTTIN, SIGTTOU};

use super::session::{CommandError, Session, Volume};
use crate::Exit;
use crate::mount_args::milliseconds;

/// Confirmations per safe time (the validity of one confirmation). The interval is capped at `PAUSE_MAX`.
const CONFIRMATIONS: u64 = 9;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest wait between clock checks. A wait's timeout does not advance while the host is suspended.
const WAIT_MAX: Duration = Duration::from_millis(100);

const UNSUPERVISED: &str = "the process that enforces its lock's deadline has exited";

const EXIT_CODES: &str = "\
Exit codes: that of PROGRAM, or 128 plus the signal that ended it. Otherwise:
  1  system or device error, or PROGRAM cannot be started
  2  invalid arguments
  3  refused: the store is full, or an import is unfinished
  4  there is no ostrakon volume, or it has no store
  7  another client holds the lock, with --no-wait
  8  no leader responded in time, and PROGRAM was not started
  9  the lock was lost or could not be confirmed, and PROGRAM was killed";

/// Run a program while holding a distributed lock.
///
/// The lock is the key LOCK in the store. PROGRAM receives a fencing token in OSTRAKON_LOCK_TOKEN,
/// which increases with each holder. PROGRAM and all its descendants are killed before the lock can expire,
/// or when the key is deleted.
///
/// The lock is held until PROGRAM's last process has ended. A daemon, which has a session of its own, gets
/// SIGTERM 3 s after the other processes have ended, and SIGKILL 5 s later.
///
/// SIGTERM, SIGINT, SIGQUIT and SIGHUP are forwarded to PROGRAM's process group. If PROGRAM then ends, its
/// other processes get the signal too, and are killed after 90 s.
///
/// A frozen host cannot kill PROGRAM, so after it resumes PROGRAM may briefly overlap with the next
/// holder. Only a resource that checks the token is safe from that.
#[derive(clap::Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[command(flatten)]
    volume: Volume,
    /// The name of the lock
    #[arg(value_name = "LOCK")]
    name: OsString,
    /// Do not wait if another client holds the lock
    #[arg(long)]
    no_wait: bool,
    /// TTL of the lock. PROGRAM survives a failover of up to 3/4 of this time, but no longer than
    /// --timeout-ms.
    ///
    /// If the holder dies, the lock stays held for the full TTL.
    #[arg(long, value_name = "MS", default_value_t = 15_000, value_parser = milliseconds(1_000))]
    lease_ms: u64,
    /// Tie the lock to this command's cluster membership: it is released on exit or eviction, and PROGRAM is
    /// killed after 0.9 s without a leader
    #[arg(long, conflicts_with = "lease_ms")]
    with_mount: bool,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    program: Vec<OsString>,
}

/// The program's state, shared with the thread that forwards signals to it.
#[derive(Clone, Default)]
struct SignalTarget(Arc<Mutex<Program>>);

#[derive(Default)]
enum Program {
    #[default]
    NotStarted,
    Running(HolderSocket),
    /// The command is releasing the lock. Signals are ignored, because exiting now would leave it held.
    Ended,
}

impl SignalTarget {
    fn slot(&self) -> MutexGuard<'_, Program> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forwards a signal to the program. Returns `false` if it has not started: the command must then
    /// exit, and the program can no longer start.
    fn forward(&self, signal: i32) -> bool {
        let slot = self.slot();
        match &*slot {
            Program::NotStarted => {
                // The mutex stays locked until the process has ended.
                std::mem::forget(slot);
                return false;
            }
            Program::Running(program) => program.signal(signal),
            Program::Ended => {}
        }
        true
    }
}

/// A lock that cannot expire before `until`.
#[derive(Clone, Copy)]
struct Held<'a> {
    lock: &'a Lock,
    tenure: Tenure,
    until: Instant,
}

enum LockEvent {
    /// The result of [`Lock::confirm`].
    Confirmed(Result<Option<Instant>, Error>),
    Ended(HolderEnd),
}

pub(crate) fn run(args: &Args) -> ExitCode {
    lock_and_run(args).unwrap_or_else(|stop| stop.exit().into())
}

fn lock_and_run(args: &Args) -> Result<ExitCode, CommandError> {
    args.volume
        .check(&Request::of(&[Op::put(args.name.as_encoded_bytes(), b"")]))?;

    let signal_target = SignalTarget::default();
    let receiver = signal_target.clone();
    let session = args.volume.join_with(move |signal| receiver.forward(signal))?;
    // The lock lives as long as either this client's session or a lease of its own.
    let tenure = if args.with_mount {
        Tenure::Mount
    } else {
        Tenure::LeaseMs(args.lease_ms)
    };

    // Start the helper processes now, so that their startup does not use up the lock's time. If that
    // fails, `run_program` tries again once the lock is held, and reports the error.
    let mut holder = Holder::prepare(&args.program, &args.name).ok();
    let Some((lock, until)) = acquire(&session, args, tenure)? else {
        return Ok(Exit::No.into());
    };
    let held = Held {
        lock: &lock,
        tenure,
        until,
    };

    // The lock is renewed until `events` is dropped. A process of another user may outlast the kill.
    let (sender, events) = mpsc::channel();
    let ended = run_program(&session, args, held, &mut holder, &signal_target, sender, &events);
    if let Some(holder) = &mut holder {
        holder.kill_program();
    }
    drop(events);
    *signal_target.slot() = Program::Ended;

    // Do not release a lost lock, because there may be no leader. It expires with its lease or mount.
    if !matches!(ended, Ok(Err(_)))
        && let Err(error) = lock.release(&session)
    {
        log_error(format_args!(
            "cannot release the lock, so it stays held until it expires: {error}"
        ));
    }

    let program = args.program[0].display();
    match ended.map_err(|error| CommandError::failed(&format!("cannot run {program}"), &error))? {
        Ok(ending) => Ok(ending.exit_code().into()),
        Err(why) => Err(CommandError::Because(
            Exit::LockLost,
            format!("{program} was killed: {why}"),
        )),
    }
}

/// Acquires the lock, and returns the time until which it is guaranteed. `None` if it is held and
/// `--no-wait` was given.
fn acquire(store: &Connection, args: &Args, tenure: Tenure) -> Result<Option<(Lock, Instant)>, Error> {
    let host = rustix::system::uname();
    let value = format!(
        "process {} on {}",
        std::process::id(),
        host.nodename().to_string_lossy()
    );
    let key = args.name.as_bytes();
    let value = value.as_bytes();

    loop {
        let lock = match store.try_lock(key, value, tenure)? {
            Some(lock) => lock,
            None if args.no_wait => return explain_wait(store, key).map(|()| None),
            None => {
                explain_wait(store, key)?;
                store.lock(key, value, tenure)?
            }
        };

        // After a slow response too little time is left, so confirm the lock until half the safe time
        // remains. `None` means that the lock was lost meanwhile, and the outer loop acquires it again.
        let mut deadline = Some(lock.first_deadline());
        while let Some(until) = deadline {
            if until.since(clock::now()).0 >= tenure.safe_time().0 / 2 {
                return Ok(Some((lock, until)));
            }
            deadline = lock.confirm(store)?;
        }
    }
}

/// Reports what blocks the lock. An ordinary wait is reported only on a terminal, because cron mails all
/// output.
fn explain_wait(store: &Connection, key: &[u8]) -> Result<(), Error> {
    let name = printable(key);
    match store.get(key)? {
        Some(entry) if entry.lease == LeaseId::NONE => log_error(format_args!(
            "the key {name} has no lease, so it is not a lock. It blocks this command until you delete it \
             with `kv del`"
        )),
        Some(entry) if io::stderr().is_terminal() => {
            log_error(format_args!(
                "the lock {name} is held by {}",
                printable(&entry.value)
            ));
        }
        _ => {}
    }
    Ok(())
}

/// Runs the program until its last process ends. The inner error says why it must be killed instead.
fn run_program(
    session: &Session,
    args: &Args,
    Held { lock, tenure, until }: Held<'_>,
    prepared: &mut Option<Holder>,
    signal_target: &SignalTarget,
    sender: Sender<LockEvent>,
    events: &Receiver<LockEvent>,
) -> io::Result<Result<Ending, String>> {
    // Ignore job control: if this process were stopped, the deadline would pass and kill the program.
    for signal in [SIGTSTP, SIGTTIN, SIGTTOU] {
        signal_hook::flag::register(signal, Arc::default())?;
    }

    // Somebody may have killed the prepared processes during a long wait.
    drop(prepared.take_if(|holder| !holder.is_prepared()));
    let holder = match prepared {
        Some(holder) => holder,
        None => prepared.insert(Holder::prepare(&args.program, &args.name)?),
    };

    // Start under the mutex, so that a signal either prevents the start or reaches the program.
    let mut slot = signal_target.slot();
    holder.start(lock.token(), until);
    *slot = Program::Running(holder.socket());
    drop(slot);

    let store = session.share();
    let own = lock.clone();
    let confirmed = sender.clone();
    std::thread::Builder::new().spawn(move || keep_confirming(&store, &own, tenure, &confirmed))?;

    let program = holder.socket();
    std::thread::Builder::new().spawn(move || sender.send(LockEvent::Ended(program.wait())).is_ok())?;

    // Without these privileges, a busy host can delay the kill.
    let _ = kernel::set_realtime_priority(kernel::Priority::Guard);
    let _ = memory_lock::lock_memory(false);
    supervise(events, holder, until, tenure)
}

fn keep_confirming(store: &Connection, lock: &Lock, tenure: Tenure, sender: &Sender<LockEvent>) {
    let pause = Duration(tenure.safe_time().0 / CONFIRMATIONS).min(PAUSE_MAX);
    loop {
        std::thread::sleep(clock::std_duration(pause));
        if sender.send(LockEvent::Confirmed(lock.confirm(store))).is_err() {
            return;
        }
    }
}

/// Waits until the program has ended, or must be killed.
fn supervise(
    events: &Receiver<LockEvent>,
    holder: &mut Holder,
    mut until: Instant,
    tenure: Tenure,
) -> io::Result<Result<Ending, String>> {
    while clock::now() < until {
        match events.recv_timeout(clock::std_duration(until.since(clock::now()).min(WAIT_MAX))) {
            // After the deadline, the exit may be the result of the kill in `holder`.
            Ok(LockEvent::Ended(_)) if clock::now() >= until => break,
            Ok(LockEvent::Ended(HolderEnd::Expired)) => break,
            Ok(LockEvent::Ended(HolderEnd::Ended(ending))) => return Ok(Ok(ending)),
            Ok(LockEvent::Ended(HolderEnd::Failed(why))) => return Err(io::Error::other(why)),
            Ok(LockEvent::Ended(HolderEnd::Unsupervised)) => return Ok(Err(UNSUPERVISED.to_owned())),
            Ok(LockEvent::Confirmed(confirmation)) => {
                if holder.has_lost_sentinel()? {
                    return Ok(Err(UNSUPERVISED.to_owned()));
                }
                match confirmation {
                    Ok(Some(later)) => until = until.max(later),
                    Ok(None) => return Ok(Err("its lock was deleted, or has expired".to_owned())),
                    Err(error) => return Ok(Err(format!("its lock cannot be confirmed: {error}"))),
                }
                holder.extend(until);
            }
            Err(_) => {}
        }
    }

    Ok(Err(format!(
        "its lock was not confirmed within {} ms, and could expire. A lock with a longer lease (--lease-ms) survives a longer failover",
        tenure.safe_time().as_millis_ceil()
    )))
}
