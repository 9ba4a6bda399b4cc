//! C structures for store transactions, watches and lease requests, and the `ostrakon_store_encode_...`
//! calls that serialize them for `ostrakon_store_begin`.

use ostrakon_core::store::{
    Compare, Control, Detail, Field, Keys, LeaseId, Op, Range, Relation, Request, Watch,
};

use crate::convert::{Outcome, buffer, bytes, check_pointer, write_out};
use crate::ostrakon_error;

/// Maximum number of compares in a transaction, and of operations in each of its two branches.
pub const OSTRAKON_STORE_LIST_LENGTH: usize = 8;

/// How `key` selects a set of keys. Keys sort in byte order.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_keys_kind {
    /// Only `key`.
    One = 0,
    /// The keys that begin with `key`.
    Prefix = 1,
    /// All keys greater than or equal to `key`.
    From = 2,
}

/// A set of keys.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_keys {
    /// At most 512 bytes.
    pub key: *const u8,
    /// Length of `key`.
    pub length: usize,
    /// An `ostrakon_store_keys_kind`.
    pub kind: u32,
}

/// The field that a compare tests. For a missing key, all numeric fields are 0.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_field {
    /// The number of puts since the key was created.
    Version = 0,
    /// The revision that created the key.
    Created = 1,
    /// The revision of the last put.
    Modified = 2,
    /// The lease.
    Lease = 3,
    /// The value. The compare fails for a missing key.
    Value = 4,
}

/// How a field must relate to the operand.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_relation {
    /// The field is equal to the operand.
    Equal = 0,
    /// The field differs from the operand.
    NotEqual = 1,
    /// The field is less than the operand.
    Less = 2,
    /// The field is greater than the operand.
    Greater = 3,
}

/// A condition of a transaction. It must hold for each of its keys.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_compare {
    /// The keys.
    pub keys: ostrakon_store_keys,
    /// An `ostrakon_store_field`.
    pub field: u32,
    /// An `ostrakon_store_relation`.
    pub relation: u32,
    /// The operand of every field but VALUE.
    pub number: u64,
    /// The operand of VALUE.
    pub value: *const u8,
    /// Length of `value`.
    pub value_length: usize,
}

/// The kind of an operation.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_op_kind {
    /// Reads keys in ascending order.
    Get = 0,
    /// Sets the value and the lease of one key.
    Put = 1,
    /// Deletes keys.
    Delete = 2,
    /// Like GET, without the values.
    Keys = 3,
    /// Like GET, but returns only the count, in the DONE piece.
    Count = 4,
}

/// An operation of a transaction. Fields that its kind does not use are ignored.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_op {
    /// The keys.
    pub keys: ostrakon_store_keys,
    /// An `ostrakon_store_op_kind`.
    pub kind: u32,
    /// PUT and DELETE: 1 to return the previous versions.
    pub previous: u32,
    /// GET: the revision to read, or 0 for the newest.
    pub revision: u64,
    /// GET: the maximum number of keys, or 0 for all.
    pub limit: u64,
    /// PUT: the lease, or 0.
    pub lease: u64,
    /// PUT: the value.
    pub value: *const u8,
    /// Length of `value`.
    pub value_length: usize,
}

/// A transaction. It executes `then` if all compares succeed, and `otherwise` if any fails.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_txn {
    /// The conditions.
    pub compares: *const ostrakon_store_compare,
    /// Elements of `compares`.
    pub compares_count: usize,
    /// The operations if all conditions hold.
    pub then: *const ostrakon_store_op,
    /// Elements of `then`.
    pub then_count: usize,
    /// The operations if a condition does not hold.
    pub otherwise: *const ostrakon_store_op,
    /// Elements of `otherwise`.
    pub otherwise_count: usize,
}

/// A lease or compaction request. Each takes one numeric argument.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_store_control {
    /// Grants a lease with this TTL in milliseconds.
    Grant = 0,
    /// Renews this lease.
    KeepAlive = 1,
    /// Revokes this lease and deletes its keys.
    Revoke = 2,
    /// Discards the history before this revision.
    Compact = 3,
    /// Lists one page of the leases above this ID. The DONE piece says whether there are more.
    Leases = 4,
}

/// Maps a C enumerator to an element of `choices`, which must be in the enum's order.
fn choose<T: Copy>(enumerator: u32, choices: &[T]) -> Outcome<T> {
    let choice = usize::try_from(enumerator).ok().and_then(|at| choices.get(at));
    choice.copied().ok_or(ostrakon_error::UnknownValue)
}

impl ostrakon_store_keys {
    /// # Safety
    /// `key` is null or points to `length` bytes.
    unsafe fn read(&self) -> Outcome<Keys<'_>> {
        // SAFETY: the caller guarantees the pointers.
        let key = unsafe { bytes(self.key, self.length) }?;
        choose(self.kind, &[Keys::One(key), Keys::Prefix(key), Keys::From(key)])
    }
}

impl ostrakon_store_compare {
    /// # Safety
    /// Each pointer that is used is null, or points to as many bytes as its length says.
    unsafe fn read(&self) -> Outcome<Compare<'_>> {
        use Relation::{Equal, Greater, Less, NotEqual};
        let number = self.number;
        let numbers = [
            Field::Version(number),
            Field::Created(number),
            Field::Modified(number),
            Field::Lease(LeaseId(number)),
        ];
        let field = if self.field == ostrakon_store_field::Value as u32 {
            // SAFETY: the caller guarantees the pointers.
            Field::Value(unsafe { bytes(self.value, self.value_length) }?)
        } else {
            choose(self.field, &numbers)?
        };

        Ok(Compare {
            // SAFETY: the caller guarantees the pointers.
            keys: unsafe { self.keys.read() }?,
            relation: choose(self.relation, &[Equal, NotEqual, Less, Greater])?,
            field,
        })
    }
}

impl ostrakon_store_op {
    /// # Safety
    /// Each pointer that is used is null, or points to as many bytes as its length says.
    unsafe fn read(&self) -> Outcome<Op<'_>> {
        use ostrakon_store_op_kind::{Count, Delete, Get, Keys as GetKeys, Put};
        // SAFETY: the caller guarantees the pointers.
        let keys = unsafe { self.keys.read() }?;
        let previous = self.previous != 0;
        let range = |detail| Range {
            revision: self.revision,
            limit: self.limit,
            detail,
            ..Range::of(keys)
        };

        Ok(
            match (choose(self.kind, &[Get, Put, Delete, GetKeys, Count])?, keys) {
                (Get, _) => Op::Range(range(Detail::Values)),
                (GetKeys, _) => Op::Range(range(Detail::Keys)),
                (Count, _) => Op::Range(range(Detail::Count)),
                (Put, Keys::One(key)) => Op::Put {
                    key,
                    // SAFETY: the caller guarantees the pointers.
                    value: unsafe { bytes(self.value, self.value_length) }?,
                    lease: LeaseId(self.lease),
                    previous,
                },
                (Put, _) => return Err(ostrakon_error::UnknownValue),
                (Delete, _) => Op::Delete { keys, previous },
            },
        )
    }
}

/// Converts a C array into the start of `storage`.
///
/// # Safety
/// `list` is null or points to `count` elements.
unsafe fn read_list<'a, 'r, C: 'a, T>(
    list: *const C,
    count: usize,
    storage: &'r mut [T; OSTRAKON_STORE_LIST_LENGTH],
    read: impl Fn(&'a C) -> Outcome<T>,
) -> Outcome<&'r [T]> {
    let storage = storage.get_mut(..count).ok_or(ostrakon_error::UnknownValue)?;
    for (index, element) in storage.iter_mut().enumerate() {
        check_pointer(list)?;
        // SAFETY: not null, aligned, and as long as the caller promises.
        *element = read(unsafe { &*list.add(index) })?;
    }
    Ok(storage)
}

/// # Safety
/// As for `ostrakon_store_encode_control`.
unsafe fn encode(request: &Request<'_>, to: *mut u8, capacity: usize, length: *mut usize) -> Outcome {
    check_pointer(length)?;
    // SAFETY: the caller guarantees the pointers.
    let encoded = request.encode(unsafe { buffer(to, capacity, capacity) }?);
    // SAFETY: the caller guarantees the pointers.
    // On failure, `encode` returns the size that it needs, so C gets a length in both cases.
    unsafe { write_out(length, encoded.unwrap_or_else(|needed| needed)) }?;
    encoded.map(drop).map_err(|_| ostrakon_error::BufferTooSmall)
}

/// Encodes an `ostrakon_store_control` request into `buffer`, whose capacity is `room`, and sets
/// `*length`. On BUFFER_TOO_SMALL, `*length` is the required size.
///
/// # Safety
/// `buffer` is null or points to `room` bytes; `length` is null or points to a `size_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_encode_control(
    control: u32,
    number: u64,
    buffer: *mut u8,
    room: usize,
    length: *mut usize,
) -> ostrakon_error {
    let lease = LeaseId(number);
    let controls = [
        Control::Grant(number),
        Control::KeepAlive(lease),
        Control::Revoke(lease),
        Control::Compact(number),
        Control::Leases(lease),
    ];
    // SAFETY: the caller guarantees the pointers.
    let write = || unsafe {
        let request = Request::Control(choose(control, &controls)?);
        encode(&request, buffer, room, length)
    };
    write().err().unwrap_or(ostrakon_error::None)
}

/// Like `ostrakon_store_encode_control`, for a watch. It reports each change to `keys`, starting at
/// revision `from`, or at the next one for 0. If `previous` is 1, the key's previous version precedes
/// each change.
///
/// # Safety
/// `keys` is null or points to valid keys, whose bytes lie outside `buffer`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_encode_watch(
    keys: *const ostrakon_store_keys,
    from: u64,
    previous: u32,
    buffer: *mut u8,
    room: usize,
    length: *mut usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let write = || unsafe {
        check_pointer(keys)?;
        let keys = (*keys).read()?;
        let previous = previous != 0;
        let request = Request::Watch(Watch { keys, from, previous });
        encode(&request, buffer, room, length)
    };
    write().err().unwrap_or(ostrakon_error::None)
}

/// Like `ostrakon_store_encode_control`, for a transaction. Returns UNKNOWN_VALUE if a list is
/// longer than `OSTRAKON_STORE_LIST_LENGTH`, or if a PUT does not name one key.
///
/// # Safety
/// `txn` is null or points to a valid transaction, whose keys and values lie outside `buffer`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_encode_txn(
    txn: *const ostrakon_store_txn,
    buffer: *mut u8,
    room: usize,
    length: *mut usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { encode_txn(txn, buffer, room, length) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// # Safety
/// As for [`ostrakon_store_encode_txn`].
unsafe fn encode_txn(
    txn: *const ostrakon_store_txn,
    buffer: *mut u8,
    room: usize,
    length: *mut usize,
) -> Outcome {
    // This only fills the array below, whose used elements `read_list` overwrites.
    let any = Compare {
        keys: Keys::One(&[]),
        relation: Relation::Equal,
        field: Field::Version(0),
    };

    // SAFETY: the caller guarantees the pointers.
    unsafe {
        check_pointer(txn)?;
        let txn = &*txn;

        let mut compares = [any; _];
        let mut then = [Op::get(&[]); _];
        let mut otherwise = [Op::get(&[]); _];
        let request = Request::Txn {
            compares: read_list(txn.compares, txn.compares_count, &mut compares, |compare| {
                compare.read()
            })?,
            then: read_list(txn.then, txn.then_count, &mut then, |op| op.read())?,
            otherwise: read_list(txn.otherwise, txn.otherwise_count, &mut otherwise, |op| op.read())?,
        };
        encode(&request, buffer, room, length)
    }
}
