//! Parses byte sizes with binary units.
//! Used as the clap value parser of options such as `--size` and `--store-cache`.

/// Parses a number with a unit, such as `64M`, `1.5GiB` or `4096`. Units are powers of 1024.
pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a valid size; expected a number and K, M, G or T, such as 64M");
    parse_size::Config::new()
        .with_binary()
        .parse_size(text)
        .ok()
        .filter(|&size| size > 0 && size < 1 << 63)
        .ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_with_units() {
        let cases = [
            ("4096", 4096),
            ("64K", 65536),
            ("64k", 65536),
            ("2MiB", 2 << 20),
            ("3GB", 3 << 30),
            ("1T", 1 << 40),
            ("512B", 512),
            ("1.5G", 3 << 29),
        ];
        for (text, bytes) in cases {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in [
            "",
            "M",
            "-1",
            "1,5G",
            "1X",
            "0",
            "99999999999T",
            "18446744073709551616",
        ] {
            assert!(parse_size(text).unwrap_err().contains("such as 64M"), "{text}");
        }
    }
}
