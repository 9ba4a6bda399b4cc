//! A store on `Sdmmc`, whose short blocks leave old bytes in their tails.

use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::{SUPER_COPIES, VolumeFormat, expand_blocks, stated_sectors};
use ostrakon_fakes::fence_param;
use ostrakon_fakes::sd_card::SpiCard;

use super::*;
use crate::sd_card::{CardDriver, boot};

const SECRET: [u8; 16] = *b"a password here!";

type CardNode = Node<VirtualClock, BlockingDisk<'static, CardDriver>, MockBoard, Link<'static, Port>>;

fn card_with(bytes: Vec<u8>) -> SpiCard {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    medium.bytes.replace(bytes);
    let card = SpiCard(medium, Rc::default());
    card.1.borrow_mut().program_time = Duration::ZERO;
    card
}

fn node_on(card: &SpiCard) -> CardNode {
    let time = card.0.time.clone();
    let [port, _] = line(&time, 1_000_000, None, 1);
    let sleeper = time.clone();
    let board = MockBoard {
        on_fence: Box::new(|_| true),
        on_sleep: Box::new(move |time_max| sleeper.advance(time_max.min(STEP))),
        ..MockBoard::new(1, time.now().0)
    };

    let disk = BlockingDisk::new(boot(card).unwrap(), vec![0; BLOCK_BYTES].leak()).unwrap();
    let kit = Kit::new(time, disk, board, port.link(0));
    Node::with_config(kit, memory(), options(0), |config| {
        config.checksum = checksum::portable
    })
    .unwrap()
}

fn format_of(card: &SpiCard) -> VolumeFormat {
    let at = SUPER_COPIES[0];
    let mut block = card.0.bytes.borrow()[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES].to_vec();
    expand_blocks(&mut block);
    SuperBlock::decode(&block, at, None, checksum::portable)
        .unwrap()
        .geometry
        .format
}

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET)
}

fn has_secret_in_a_tail(card: &SpiCard) -> bool {
    let bytes = card.0.bytes.borrow();
    let mut blocks = bytes.chunks(BLOCK_BYTES);
    blocks.any(|block| has_secret(&block[stated_sectors(block) * SECTOR_BYTES..]))
}

fn get(node: &mut CardNode, key: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = [0; VALUE_BYTES];
    node.get(key, &mut buffer).unwrap().map(<[u8]>::to_vec)
}

/// Its node has lost power. Short blocks have replaced long ones with the secret.
fn card_with_stale_tails() -> SpiCard {
    let card = card_with(vec![0; VOLUME_BYTES]);
    let mut node = node_on(&card);
    for _ in 0..20 {
        node.put(b"secret", &SECRET.repeat(VALUE_BYTES / SECRET.len()))
            .unwrap();
    }
    node.put(b"secret", b"").unwrap();

    let is_stale = (0..2_000).any(|_| node.put(b"fan", b"70").is_ok() && has_secret_in_a_tail(&card));
    assert!(is_stale);
    assert_eq!(format_of(&card), VolumeFormat::Pair);
    card
}

#[test]
fn factory_reset_leaves_no_stale_tail() {
    let card = card_with_stale_tails();
    let mut node = node_on(&card);
    assert_eq!(get(&mut node, b"fan"), Some(b"70".to_vec()));

    node.factory_reset().unwrap();
    assert!(!has_secret(&card.0.bytes.borrow()));
    assert_eq!(get(&mut node_on(&card), b"fan"), None);
}

#[test]
fn reformat_erases_stale_tails() {
    let card = card_with_stale_tails();
    for at in SUPER_COPIES {
        card.0.bytes.borrow_mut()[at.0 as usize * BLOCK_BYTES] ^= 1;
    }

    let mut node = node_on(&card);
    node.reformat(fence_param(2)).unwrap();
    assert!(!has_secret(&card.0.bytes.borrow()));
    node.put(b"fan", b"30").unwrap();
    assert_eq!(get(&mut node_on(&card), b"fan"), Some(b"30".to_vec()));
}

#[test]
fn older_card_is_converted_only_on_request() {
    let card = card_with(stored("0.10.0/import-card.img").unwrap());
    let mut node = node_on(&card);
    node.factory_reset().unwrap();
    node.put(b"fan", b"70").unwrap();
    assert_eq!(format_of(&card), VolumeFormat::Original);

    node.convert_volume();
    assert!((0..20).any(|_| node.put(b"door", b"open").is_ok() && format_of(&card) == VolumeFormat::Short));
    node.put(b"door", b"shut").unwrap();
    assert!(
        card.0
            .bytes
            .borrow()
            .chunks(BLOCK_BYTES)
            .any(|block| stated_sectors(block) == 1)
    );

    let mut node = node_on(&card);
    assert_eq!(get(&mut node, b"fan"), Some(b"70".to_vec()));
    assert_eq!(get(&mut node, b"door"), Some(b"shut".to_vec()));
}

#[test]
fn conversion_may_be_requested_before_the_volume_is_open() {
    let card = card_with(stored("0.10.0/import-card.img").unwrap());
    let mut node = node_on(&card);
    node.convert_volume();

    node.factory_reset().unwrap();
    assert_eq!(format_of(&card), VolumeFormat::Short);
}

#[test]
fn stored_card_of_version_5_opens() {
    let card = card_with(stored("0.11.0/pair-card.img").unwrap());
    assert!(has_secret_in_a_tail(&card));

    // The time seeds the board, which must not repeat the ID of the card's writer.
    card.0.time.advance(Duration::from_secs(1));
    assert_eq!(get(&mut node_on(&card), b"fan"), Some(b"70".to_vec()));
}
