//! How a single page is used. The caller finds a row's index with `search`, and checks that the row fits.

extern crate std;

use std::vec::Vec;

use zerocopy::FromZeros;

use super::*;

fn empty_page(level: u8) -> Page {
    let mut page = Page::new_zeroed();
    page.clear(level, 0);
    page
}

fn insert(page: &mut Page, key: &[u8], value: &[u8]) {
    page.insert(page.search(key, 0), key, value);
}

fn rows(page: &Page) -> Vec<(&[u8], &[u8])> {
    (0..page.count())
        .map(|index| (page.key(index), page.value(index)))
        .collect()
}

/// Fills a leaf with the keys 10, 20, … 80, and splits it with `key`. Returns the keys of both pages.
fn split_with(key: u8) -> [Vec<u8>; 2] {
    const VALUE_BYTES: usize = PAGE_CAPACITY / 8 - row_bytes(1, 0);
    let mut left = empty_page(0);
    for key in (10..=80).step_by(10) {
        insert(&mut left, &[key], &[key; VALUE_BYTES]);
    }
    assert_eq!(left.used(), PAGE_CAPACITY);

    let mut right = empty_page(0);
    left.split(&mut right, left.search(&[key], 0), &[key], &[key; VALUE_BYTES]);
    [left, right].map(|page| {
        assert!(page.is_valid());
        assert!(page.has_only(|key, value| value == [key[0]; VALUE_BYTES]));
        rows(&page).iter().map(|(key, _)| key[0]).collect()
    })
}

#[test]
fn rows_stay_sorted_and_removal_frees_their_space() {
    let mut leaf = empty_page(0);
    insert(&mut leaf, b"c", b"3");
    insert(&mut leaf, b"a", b"1");
    insert(&mut leaf, b"b", b"2");
    assert_eq!(rows(&leaf), [(&b"a"[..], &b"1"[..]), (b"b", b"2"), (b"c", b"3")]);

    leaf.remove(leaf.search(b"a", 0));
    assert_eq!(rows(&leaf), [(&b"b"[..], &b"2"[..]), (b"c", b"3")]);
    assert_eq!(leaf.used(), 2 * row_bytes(1, 1));
    assert!(leaf.is_valid());
}

#[test]
fn split_keeps_every_row_and_balances_the_pages() {
    let [left, right] = split_with(25);
    assert_eq!(left, [10, 20, 25, 30, 40]);
    assert_eq!(right, [50, 60, 70, 80]);
}

#[test]
fn sequential_split_leaves_the_left_page_full() {
    let [left, right] = split_with(90);
    assert_eq!(left, [10, 20, 30, 40, 50, 60, 70, 80]);
    assert_eq!(right, [90]);
}

#[test]
fn inner_page_routes_a_key_to_the_child_that_covers_it() {
    let mut inner = empty_page(1);
    // The first row's key is ignored: that child has everything below the second row's key.
    for (index, (key, place)) in [(b"z", 11), (b"g", 12), (b"p", 13)].into_iter().enumerate() {
        inner.insert(index, key, &Link { place, birth: 0 }.to_bytes());
    }
    let children = [b"a", b"g", b"h", b"z"].map(|key| inner.link(inner.search(key, 0)).place);
    assert_eq!(children, [11, 12, 12, 13]);
}

#[test]
fn validation_rejects_unsorted_rows_and_stray_slots() {
    let mut unsorted = empty_page(0);
    unsorted.insert(0, b"b", b"");
    unsorted.insert(1, b"a", b"");
    assert!(!unsorted.is_valid());

    let mut stray = empty_page(0);
    stray.insert(0, b"a", b"");
    stray.set_u16(0, PAGE_CAPACITY + 1);
    assert!(!stray.is_valid());
}
