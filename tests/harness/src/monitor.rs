//! The QEMU monitor, used to pause, terminate or disconnect a machine.

use std::io::{Read, Result, Write};

/// Sends a command on a new connection, and waits until QEMU has executed it or exited.
pub fn send_command(mut monitor: impl Read + Write, command: &str) -> Result<()> {
    // The monitor prompts before and after a command.
    for line in [format!("{command}\n"), String::new()] {
        let mut printed = Vec::new();
        let mut byte = [0];
        while !printed.ends_with(b"(qemu) ") {
            match monitor.read_exact(&mut byte) {
                Err(_) if command == "quit" && line.is_empty() => return Ok(()),
                read => read?,
            }
            printed.extend(byte);
        }
        monitor.write_all(line.as_bytes())?;
    }
    Ok(())
}
