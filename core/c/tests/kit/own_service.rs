//! An application's own service and durable state, through a failover.

use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::{null, null_mut};

use ostrakon_c::*;
use ostrakon_durable_result as Outcome;
use ostrakon_error as E;

use crate::rig::{Controller, Kind, Pair, SECOND};

fn mount_of(controller: &Controller) -> *mut ostrakon_mount {
    let mut mount: *mut ostrakon_mount = null_mut();
    // SAFETY: the kit is alive.
    assert_eq!(unsafe { ostrakon_kit_mount(controller.kit(), &mut mount) }, 0);
    mount
}

/// Powers `a` off, and confirms `b`'s fence.
fn fence_a(pair: &mut Pair) {
    pair.a.is_on = false;
    pair.run_until(|pair| pair.b.hardware.fence.get().is_some());
    let victim = pair.b.hardware.fence.get().unwrap().victim;
    assert_eq!(
        // SAFETY: the kit is alive.
        unsafe { ostrakon_kit_handle_fence(pair.b.kit(), victim, ostrakon_fence_outcome::Done as u32) },
        0
    );
    pair.b.turn();
}

#[test]
fn service_waits_for_late_writes_unless_it_tolerates_them() {
    thread_local!(static HAS_STARTED: Cell<bool> = const { Cell::new(false) });
    thread_local!(static CAPACITY: Cell<usize> = const { Cell::new(0) });
    extern "C" fn started(_: *mut c_void, _: ostrakon_ballot) {
        HAS_STARTED.set(true);
    }
    extern "C" fn stopped(_: *mut c_void) {}
    extern "C" fn client_gone(_: *mut c_void, _: u64) {}
    extern "C" fn handle(
        _: *mut c_void,
        _: *const ostrakon_request,
        _: *mut u8,
        capacity: usize,
        _: *mut usize,
    ) -> u32 {
        CAPACITY.set(capacity);
        2
    }
    let service = ostrakon_service {
        context: null_mut(),
        started: Some(started),
        stopped: Some(stopped),
        handle: Some(handle),
        client_gone: Some(client_gone),
    };
    // SAFETY: the mount is alive.
    let tolerate = |controller: &Controller| unsafe { ostrakon_tolerate_late_writes(mount_of(controller)) };
    for tolerates in [false, true] {
        let mut pair = Pair::new(Kind::Mount);
        pair.a.switch_on();
        pair.run_until(|pair| pair.a.leads());
        pair.b.config.service = &service;
        pair.b.switch_on();
        assert!(!tolerates || tolerate(&pair.b) == E::None);
        pair.run_for(3 * SECOND);
        assert_eq!(tolerate(&pair.b), E::NotNow);
        fence_a(&mut pair);
        pair.run_for(2 * SECOND);
        assert_eq!(HAS_STARTED.get(), tolerates);
        pair.run_until(|_| HAS_STARTED.take());
        assert_eq!(
            // SAFETY: the mount is alive, and the body has one byte.
            unsafe { ostrakon_submit(mount_of(&pair.b), OSTRAKON_COMMAND_SERVICE, &0, 1, &mut 0) },
            E::None
        );
        pair.b.turn();
        pair.run_until(|_| CAPACITY.get() > 0);
        assert!(
            CAPACITY.take() >= 984,
            "released handlers may check their buffer's size"
        );
    }
}

/// The state and the response have two counters: requests and reclaims. A request has the lengths to report
/// for both buffers, and the code to return.
unsafe extern "C" fn apply(
    _: *mut c_void,
    state: *mut ostrakon_buffer,
    _: u64,
    request: *const u8,
    _: usize,
    response: *mut ostrakon_buffer,
) -> u16 {
    // SAFETY: each request has three bytes, and each buffer at least two.
    unsafe {
        let [state_bytes, response_bytes, code]: [u8; 3] = *request.cast();
        *(*state).bytes += 1;
        (*response).bytes.copy_from((*state).bytes, 2);
        ((*state).length, (*response).length) = (state_bytes.into(), response_bytes.into());
        code.into()
    }
}

unsafe extern "C" fn reclaim(_: *mut c_void, state: *mut ostrakon_buffer, _: u64) {
    // SAFETY: the state has two bytes.
    unsafe { *(*state).bytes.add(1) += 1 }
}

const COUNTER: ostrakon_application = ostrakon_application {
    context: null_mut(),
    name: c"counter".as_ptr(),
    version: 1,
    state_bytes: 2,
    message_bytes: 3,
    reserved: 0,
    apply,
    reclaim,
    unavailable: None,
};
const COUNT: [u8; 3] = [2, 2, 0];

fn attach(controller: &Controller, application: &ostrakon_application, bytes: usize) -> E {
    let memory = vec![u64::MAX; bytes / 8].leak();
    // SAFETY: the mount is alive, and the memory stays.
    unsafe {
        ostrakon_durable_attach(
            mount_of(controller),
            application,
            memory.as_mut_ptr().cast(),
            bytes,
        )
    }
}

fn send(controller: &mut Controller, request: &[u8]) -> E {
    // SAFETY: the mount is alive.
    let error = unsafe { ostrakon_durable_send(mount_of(controller), request.as_ptr(), request.len()) };
    controller.turn();
    error
}

/// Waits for the response of `b`.
fn receive(pair: &mut Pair) -> (u32, Vec<u8>) {
    let result: Cell<u32> = 0.into();
    let bytes: Cell<*const u8> = null::<u8>().into();
    let length: Cell<usize> = 0.into();
    // SAFETY: the mount is alive, and the response is copied before the next request.
    unsafe {
        pair.run_until(|pair| {
            ostrakon_durable_receive(
                mount_of(&pair.b),
                result.as_ptr(),
                bytes.as_ptr(),
                length.as_ptr(),
            ) == E::None
        });
        (
            result.get(),
            std::slice::from_raw_parts(bytes.get(), length.get()).to_vec(),
        )
    }
}

#[test]
fn durable_state_survives_errors_and_a_failover() {
    let mut pair = Pair::new(Kind::Mount);
    pair.a.switch_on();
    assert_eq!(attach(&pair.a, &COUNTER, 64), E::BufferTooSmall);
    assert_eq!(
        attach(
            &pair.a,
            &ostrakon_application {
                message_bytes: 897,
                ..COUNTER
            },
            4_096
        ),
        E::UnknownValue
    );
    assert_eq!(
        [(); 2].map(|()| attach(&pair.a, &COUNTER, 4_096)),
        [E::None, E::NotNow]
    );
    assert_eq!(
        [&[0; 4][..], &COUNT, &COUNT].map(|request| send(&mut pair.a, request)),
        [E::BodyTooLong, E::None, E::NotNow]
    );
    pair.run_until(|pair| pair.a.leads());
    pair.b.switch_on();
    assert_eq!(attach(&pair.b, &COUNTER, 4_096), E::None);
    for (request, result) in [
        ([3, 2, 0], Outcome::StateTooLarge as u32),
        ([2, 4, 0], Outcome::ResponseTooLarge as u32),
        ([2, 2, 9], Outcome::Rejected as u32 + 9),
    ] {
        assert_eq!(send(&mut pair.b, &request), E::None);
        assert_eq!(receive(&mut pair), (result, vec![]));
    }
    assert_eq!(send(&mut pair.b, &COUNT), E::None);
    fence_a(&mut pair);
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![2, 1]));
}

#[test]
fn leader_that_cannot_serve_hands_over() {
    let mut pair = Pair::new(Kind::Mount);
    pair.a.switch_on();
    let large = ostrakon_application {
        state_bytes: 9_000,
        ..COUNTER
    };
    assert_eq!(attach(&pair.a, &large, 4_096), E::None);
    pair.run_until(|pair| pair.a.leads());
    pair.b.switch_on();
    assert_eq!(
        (attach(&pair.b, &COUNTER, 4_096), send(&mut pair.b, &COUNT)),
        (E::None, E::None)
    );
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![1, 0]));
}

#[test]
fn imported_state_is_served_only_with_a_restored_callback() {
    thread_local!(static PROBLEM: Cell<u32> = const { Cell::new(0) });
    extern "C" fn unavailable(_: *mut c_void, result: u32) {
        PROBLEM.set(result);
    }
    unsafe extern "C" fn restored(_: *mut c_void, state: *mut ostrakon_buffer) {
        // SAFETY: the state has two bytes.
        unsafe { *(*state).bytes += 100 }
    }

    let mut pair = Pair::new(Kind::Mount);
    pair.b.switch_on();
    assert_eq!(attach(&pair.b, &COUNTER, 4_096), E::None);
    assert_eq!(send(&mut pair.b, &COUNT), E::None);
    assert_eq!(receive(&mut pair).1, [1, 0]);
    // SAFETY: the kit is alive.
    assert_eq!(unsafe { ostrakon_kit_unmount(pair.b.kit()) }, 0);
    pair.b.turn();
    pair.run_for(20 * SECOND);

    ostrakon_fakes::restore_state(&mut pair.world.disk.borrow_mut());
    let application = ostrakon_application {
        unavailable: Some(unavailable),
        ..COUNTER
    };
    pair.a.switch_on();
    assert_eq!(attach(&pair.a, &application, 4_096), E::None);
    pair.run_until(|_| PROBLEM.get() != 0);
    assert_eq!(PROBLEM.get(), Outcome::RestoreUnsupported as u32);

    let options = ostrakon_application_options {
        restored: Some(restored),
        ..Default::default()
    };
    assert_eq!(pair.b.start(), 0);
    let memory = vec![0u64; 512].leak().as_mut_ptr().cast();
    // SAFETY: the mount is alive, and the memory stays.
    let attached =
        unsafe { ostrakon_durable_attach_with_options(mount_of(&pair.b), &COUNTER, &options, memory, 4_096) };
    assert_eq!((attached, send(&mut pair.b, &COUNT)), (E::None, E::None));
    assert_eq!(receive(&mut pair).1[0], 102);
}

#[test]
fn voter_without_application_hands_over_if_marked_unreachable() {
    let mut pair = Pair::new(Kind::Mount);
    pair.a.switch_on();
    assert_eq!(
        // SAFETY: the mount is alive.
        unsafe { ostrakon_set_reachable(mount_of(&pair.a), 0, 0) },
        E::None
    );
    pair.run_until(|pair| pair.a.leads());
    pair.b.switch_on();
    assert_eq!(
        (attach(&pair.b, &COUNTER, 4_096), send(&mut pair.b, &COUNT)),
        (E::None, E::None)
    );
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![1, 0]));
}

#[test]
fn lost_fenced_client_is_reclaimed_only_after_its_confirmation() {
    let options = ostrakon_application_options {
        fenced_clients: 2,
        ..Default::default()
    };
    let mut pair = Pair::new(Kind::Mount);
    for (controller, last_byte) in [(&mut pair.a, 1), (&mut pair.b, 2)] {
        controller.switch_on();
        let memory = vec![u64::MAX; 1_024].leak().as_mut_ptr().cast();
        // SAFETY: the mount is alive, the memory stays, and zeros are a valid identity.
        unsafe {
            let mount = mount_of(controller);
            assert_eq!(
                ostrakon_durable_attach_with_options(mount, &COUNTER, &options, memory, 8_192),
                E::None
            );
            let mut identity: ostrakon_fenced_client = std::mem::zeroed();
            assert_eq!(ostrakon_durable_register(mount, &identity), E::ConfigAddress);
            identity.address.family = 4;
            identity.address.ip[3] = last_byte;
            assert_eq!(ostrakon_durable_register(mount, &identity), E::None);
        }
        controller.turn();
    }
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![]));
    pair.run_for(10 * SECOND);
    if pair.b.leads() {
        std::mem::swap(&mut pair.a, &mut pair.b);
        assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![]));
    }
    fence_a(&mut pair);
    assert_eq!(send(&mut pair.b, &COUNT), E::None);
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![1, 0]));
    let mount = mount_of(&pair.b);
    let now_us = pair.world.now_us.get();
    // SAFETY: as above.
    unsafe {
        let mut lost: ostrakon_fenced_client = std::mem::zeroed();
        assert_eq!(
            ostrakon_durable_quarantined(mount, now_us, 1, &mut lost),
            E::Nothing
        );
        assert_eq!(ostrakon_durable_quarantined(mount, now_us, 0, &mut lost), E::None);
        assert_eq!(
            (lost.address.family, lost.is_fence_due),
            (4, 0),
            "no other voter is left"
        );
        let drained = ostrakon_fence_outcome::Drained as u32;
        assert_eq!(
            ostrakon_durable_confirm_fence(mount, lost.client, drained),
            E::None
        );
    }
    assert_eq!(send(&mut pair.b, &COUNT), E::None);
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![2, 1]));
    // SAFETY: the mount is alive.
    assert_eq!(unsafe { ostrakon_durable_release(mount, 0) }, E::None);
    pair.b.turn();
    assert_eq!(receive(&mut pair), (Outcome::Ok as u32, vec![]));
    assert_eq!(send(&mut pair.b, &COUNT), E::None);
    assert_eq!(receive(&mut pair), (Outcome::Evicted as u32, vec![]));
}
