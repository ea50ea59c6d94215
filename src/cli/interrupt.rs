//! Ctrl-C handling that works even if the rest of the program is blocked.
//!
//! A write to a full pipe blocks its thread, which then cannot react to a signal. A dedicated thread therefore waits
//! for Ctrl-C and notifies the command. It exits the process if the command does not finish in time, or on a second
//! Ctrl-C. Exiting closes the connection, which cancels any query submitted with `cancel_on_disconnect`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use overlay_host::os::interrupt_signal;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::error::{CliError, Exit};

/// Time for the command to notice the interrupt before it is considered stuck. It is short, because users would
/// otherwise press Ctrl-C again.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for the final message, since stderr may be blocked like stdout.
const FINAL_MESSAGE_TIMEOUT: Duration = Duration::from_millis(200);

/// Listens for Ctrl-C from its creation until the process exits or [`Interrupt::stop`] is called.
pub struct Interrupt {
    pressed: watch::Receiver<bool>,
    /// Whether the command has noticed the interrupt and is shutting down.
    is_acknowledged: Arc<AtomicBool>,
    partial_file: Arc<Mutex<Option<PathBuf>>>,
    stop: oneshot::Sender<()>,
}

impl Interrupt {
    /// Starts the listener thread. A command that notices the interrupt has `cleanup_timeout` to exit. A second Ctrl-C
    /// exits immediately.
    pub fn listen(cleanup_timeout: Duration) -> Result<Interrupt, CliError> {
        let (sender, pressed) = watch::channel(false);
        let (stop, stopped) = oneshot::channel();
        let interrupt = Interrupt { pressed, is_acknowledged: Arc::default(), partial_file: Arc::default(), stop };
        let is_acknowledged = Arc::clone(&interrupt.is_acknowledged);
        let partial_file = Arc::clone(&interrupt.partial_file);
        let setup_error =
            |error: std::io::Error| CliError::with_cause(Exit::FAILED, "cannot install the Ctrl-C handler", &error);
        // Use a separate runtime, because the command's own threads may all be busy.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(setup_error)?;
        let listen = move || {
            let exit_due = async {
                // Without a handler, the default signal action terminates the process.
                if interrupt_signal().await.is_err() {
                    return std::future::pending().await;
                }
                sender.send_replace(true);
                let grace_period = async {
                    sleep(ACKNOWLEDGE_TIMEOUT).await;
                    if is_acknowledged.load(Ordering::Relaxed) {
                        sleep(cleanup_timeout).await;
                    }
                };
                tokio::select! {
                    _ = interrupt_signal() => {}
                    () = grace_period => {}
                }
            };
            runtime.block_on(async {
                tokio::select! {
                    () = exit_due => force_exit(&partial_file),
                    // Dropping the `Interrupt` does not match this pattern, so a blocked exit can still be interrupted.
                    Ok(()) = stopped => {}
                }
            });
        };
        std::thread::Builder::new().name("interrupt".to_owned()).spawn(listen).map_err(setup_error)?;
        Ok(interrupt)
    }

    /// Waits for the first Ctrl-C, or returns immediately if it was already pressed. The caller must then exit.
    pub async fn wait(&self) {
        if self.pressed.clone().wait_for(|pressed| *pressed).await.is_err() {
            return std::future::pending().await;
        }
        self.is_acknowledged.store(true, Ordering::Relaxed);
    }

    /// Ends the listener, so that the process can continue after an interrupted command.
    pub fn stop(self) {
        let _ = self.stop.send(());
    }

    /// Awaits `future`, or drops it and fails if Ctrl-C is pressed first.
    pub async fn guard<T>(&self, future: impl Future<Output = T>) -> Result<T, CliError> {
        tokio::select! {
            biased;
            () = self.wait() => Err(interrupted_error()),
            output = future => Ok(output),
        }
    }

    /// Registers an incomplete file to delete on a forced exit.
    pub fn remove_on_exit(&self, file: Option<&Path>) {
        *self.partial_file.lock() = file.map(Path::to_path_buf);
    }
}

fn force_exit(partial_file: &Mutex<Option<PathBuf>>) {
    let file = partial_file.lock().take();
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        if let Some(file) = file {
            // If the file was renamed in the meantime, it is complete and stays.
            let _ = fs::remove_file(file);
        }
        eprintln!("error: interrupted; any result being printed is incomplete");
        let _ = sender.send(());
    });
    let _ = receiver.recv_timeout(FINAL_MESSAGE_TIMEOUT);
    std::process::exit(i32::from(Exit::INTERRUPTED.0));
}

/// Returns the error of an interrupted command.
pub fn interrupted_error() -> CliError {
    CliError::new(Exit::INTERRUPTED, "interrupted")
}
