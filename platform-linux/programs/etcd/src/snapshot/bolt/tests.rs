//! The writer against the reader. `tests/etcd` checks both against etcd itself.

use std::io::Write;
use std::os::unix::fs::FileExt;

use super::*;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn pairs(count: u32, key_bytes: usize) -> Pairs {
    let pair = |number: u32| {
        let value = vec![
            number as u8;
            if number % 50 == 7 {
                9_000
            } else {
                number as usize % 90
            }
        ];
        (number.to_be_bytes().repeat(key_bytes / 4), value)
    };
    (0..count).map(pair).collect()
}

fn written(pairs: &Pairs) -> Vec<u8> {
    let write = |out: &mut dyn Write, meta| {
        let mut writer = Writer::begin(out, meta).unwrap();
        for (key, value) in pairs.iter() {
            writer.put(key, value).unwrap();
        }
        writer.end_bucket(b"full").unwrap();
        writer.end_bucket(b"empty").unwrap();
        writer.finish().unwrap()
    };
    let meta = write(&mut io::sink(), Meta::default());
    let mut bytes = Vec::new();
    assert_eq!(write(&mut bytes, meta), meta);
    assert_eq!(meta.file_bytes(), bytes.len() as u64);
    bytes
}

fn file_of(bytes: &[u8]) -> std::fs::File {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file
}

fn read(file: &std::fs::File, name: &[u8]) -> io::Result<Pairs> {
    let reader = Reader::open(file)?;
    let mut pairs = Vec::new();
    let root = reader.bucket(name)?.ok_or(io::ErrorKind::NotFound)?;
    reader.each(&root, |item| {
        let mut value = vec![0; item.value.len()];
        file.read_exact_at(&mut value, item.offset)?;
        assert_eq!(value, item.value);
        pairs.push((item.key.to_vec(), value));
        Ok(())
    })?;
    Ok(pairs)
}

#[test]
fn tree_of_any_depth_round_trips() {
    for (count, key_bytes) in (0..90)
        .flat_map(|count| [(count, 1_000), (count, 5_000)])
        .chain([(5_000, 16)])
    {
        let pairs = pairs(count, key_bytes);
        let bytes = written(&pairs);
        let file = file_of(&bytes);
        assert!(read(&file, b"full").unwrap() == pairs, "{count} of {key_bytes}");
        assert_eq!(read(&file, b"empty").unwrap(), []);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let fields = u32_at(rest, 8);
            assert!(
                fields as u16 != BRANCH || fields >> 16 >= 2,
                "{count} of {key_bytes}"
            );
            rest = &rest[4096 * (1 + u32_at(rest, 12) as usize)..];
        }
    }
}

#[test]
fn corrupt_file_causes_no_panic_or_loop() {
    let bytes = written(&pairs(30, 1_000));
    let file = file_of(&bytes);
    let pages = bytes.len() as u64 / 4096;
    let mut random = fastrand::Rng::with_seed(1);
    let mut refused = 0;
    for _ in 0..5_000 {
        let at = random.u64(..pages) * 4096 + random.u64(..20) * 4;
        let number = [random.u32(..), random.u32(..pages as u32), u32::MAX][random.usize(..3)];
        file.write_all_at(&number.to_le_bytes(), at).unwrap();
        refused += usize::from(read(&file, b"full").is_err());
        file.write_all_at(&bytes[at as usize..][..4], at).unwrap();
    }
    assert!(refused > 1_000, "{refused}");
}
