//! Recognizes a compressed backup, so that an import can say how to unpack it.

/// The magic numbers of compressed files, and the commands that decompress them.
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "zcat"),
    (b"\x28\xb5\x2f\xfd", "zstdcat"),
    (b"\xfd7zXZ", "xzcat"),
    (b"BZh", "bzcat"),
    (b"PK\x03\x04", "unzip -p"),
];

/// The command that decompresses a file which begins with `head`.
pub fn decompressor(head: &[u8]) -> Option<&'static str> {
    let (_, command) = COMPRESSED.iter().find(|(start, _)| head.starts_with(start))?;
    Some(command)
}
