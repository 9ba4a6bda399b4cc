//! The volume layout, and invalid geometries.

use super::*;
use crate::bounds::{CLIENTS_DEFAULT, CLIENTS_LIMIT, DEVICE_BLOCKS_LIMIT, REGION_BLOCKS};
use crate::format::{CLIENTS_PER_BLOCK, SUPER_COPIES};

#[test]
fn volume_layout_matches_specification() {
    assert_eq!(SUPER_COPIES, [BlockNo(16), BlockNo(32)]);
    let plan = Geometry::plan(1000, CLIENTS_DEFAULT).expect("1000 blocks hold 4096 clients");
    let drawn = Geometry {
        format: crate::format::VolumeFormat::Original,
        region: BlockNo(64),
        doorbell: BlockNo(128),
        clients: BlockNo(129),
        clients_blocks: 111,
        clients_max: 4096,
        reserved: BlockNo(351),
        reserved_blocks: 649,
    };
    assert_eq!(plan, drawn);
    assert_eq!(plan.total_blocks(), 1000);
}

#[test]
fn plan_reports_required_block_count() {
    let per_block = CLIENTS_PER_BLOCK as u32;
    for (clients_max, blocks) in [
        (1, 131),
        (per_block, 131),
        (per_block + 1, 133),
        (CLIENTS_DEFAULT, 351),
        (CLIENTS_LIMIT, 129 + 2 * 28_340),
    ] {
        for device in [0, 1, blocks - 1] {
            assert_eq!(Geometry::plan(device, clients_max), Err(blocks));
        }
        let plan = Geometry::plan(blocks, clients_max).expect("as many as it asked for");
        assert_eq!((plan.reserved_blocks, plan.total_blocks()), (0, blocks));
    }
    let vast = Geometry::plan(u64::MAX, 1).expect("more than enough");
    assert_eq!(vast.total_blocks(), DEVICE_BLOCKS_LIMIT);
}

#[test]
fn elector_volume_has_two_doorbells_and_no_client_table() {
    let geometry = Geometry::plan(130, 0).expect("it fits");
    assert!(geometry.is_for_electors());
    assert_eq!((geometry.doorbells(), geometry.clients_blocks), (2, 0));
    assert_eq!(validate(geometry), Ok(geometry));
    assert_eq!(Geometry::plan(129, 0), Err(130));
    let overlaps = Geometry {
        clients: BlockNo(129),
        ..geometry
    };
    let name = Field::Clients;
    let found = 129;
    assert_eq!(validate(overlaps), Err(BlockError::Field { name, found }));
}

#[test]
#[should_panic(expected = "more clients than a volume can have")]
fn planning_too_many_clients_panics() {
    let _ = Geometry::plan(u64::MAX, CLIENTS_LIMIT + 1);
}

fn validate(geometry: Geometry) -> Result<Geometry, BlockError> {
    let mut block = [0; BLOCK_BYTES];
    let written = SuperBlock {
        geometry,
        ..sample_super()
    };
    written.encode(SUPER_COPIES[0], hardware, &mut block);
    SuperBlock::decode(&block, SUPER_COPIES[0], Some(VOLUME), hardware).map(|read| read.geometry)
}

/// A geometry field, an invalid value, and the function that sets it.
type Impossible = (Field, u64, fn(&mut Geometry, u64));

#[test]
fn rejects_invalid_geometry() {
    let good = sample_super().geometry;
    let limit = DEVICE_BLOCKS_LIMIT;
    let table: &[Impossible] = &[
        (Field::Region, 0, |g, v| g.region.0 = v),
        (Field::Region, 16, |g, v| g.region.0 = v),
        (Field::Region, 32, |g, v| g.region.0 = v),
        (Field::Region, limit - 1, |g, v| g.region.0 = v),
        (Field::Region, u64::MAX, |g, v| g.region.0 = v),
        (Field::Doorbell, 127, |g, v| g.doorbell.0 = v),
        (Field::Doorbell, limit, |g, v| g.doorbell.0 = v),
        (Field::Doorbell, u64::MAX, |g, v| g.doorbell.0 = v),
        (Field::Clients, 128, |g, v| g.clients.0 = v),
        (Field::Clients, 64, |g, v| g.clients.0 = v),
        (Field::Clients, u64::MAX, |g, v| g.clients.0 = v),
        (Field::ClientsBlocks, 2, |g, v| g.clients_blocks = v as u32),
        (Field::ClientsBlocks, 0, |g, v| g.clients_blocks = v as u32),
        (Field::ClientsBlocks, u32::MAX as u64, |g, v| {
            g.clients_blocks = v as u32;
        }),
        (Field::ClientsMax, CLIENTS_LIMIT as u64 + 1, |g, v| {
            g.clients_max = v as u32;
        }),
        (Field::Reserved, 134, |g, v| g.reserved.0 = v),
        (Field::Reserved, u64::MAX, |g, v| g.reserved.0 = v),
        (Field::ReservedBlocks, limit - 134, |g, v| g.reserved_blocks = v),
        (Field::ReservedBlocks, u64::MAX, |g, v| g.reserved_blocks = v),
    ];
    for &(name, found, set) in table {
        let mut bad = good;
        set(&mut bad, found);
        assert_eq!(
            validate(bad),
            Err(BlockError::Field { name, found }),
            "{name} {found}"
        );
    }
}

#[test]
fn rejects_client_table_overlapping_reserved_area() {
    let mut bad = sample_super().geometry;
    bad.clients_blocks += 1;
    let found = bad.reserved.0;
    let name = Field::Reserved;
    assert_eq!(validate(bad), Err(BlockError::Field { name, found }));
}

#[test]
fn accepts_gaps_between_areas() {
    let mut roomy = sample_super().geometry;
    roomy.region.0 = 33;
    roomy.doorbell.0 = 33 + REGION_BLOCKS as u64;
    roomy.clients.0 = 1 << 20;
    roomy.clients_blocks = 100;
    roomy.reserved.0 = 1 << 40;
    roomy.reserved_blocks = DEVICE_BLOCKS_LIMIT - (1 << 40);
    assert_eq!(validate(roomy), Ok(roomy));
    assert_eq!(roomy.total_blocks(), DEVICE_BLOCKS_LIMIT);
}
