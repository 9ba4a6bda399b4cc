//! The QEMU monitor, used to pause, terminate or disconnect a machine.

use std::io::{Read, Result, Write};

/// Sends a command on a new connection, and waits until QEMU has executed it or exited.
pub(crate) fn order(mut monitor: impl Read + Write, order: &str) -> Result<()> {
    // The monitor prompts before and after a command.
    for line in [format!("{order}\n"), String::new()] {
        let (mut said, mut byte) = (Vec::new(), [0]);
        while !said.ends_with(b"(qemu) ") {
            match monitor.read_exact(&mut byte) {
                Err(_) if order == "quit" && line.is_empty() => return Ok(()),
                read => read?,
            }
            said.extend(byte);
        }
        monitor.write_all(line.as_bytes())?;
    }
    Ok(())
}
