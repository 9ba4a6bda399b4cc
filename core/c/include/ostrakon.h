/* ostrakon: leader election of hosts through one shared block device.
 *
 * Generated from the Rust sources of ostrakon-c and compared with them in a test; do not edit.
 * How to use it: docs/firmware/c.md. Times are microseconds of one monotonic clock that goes on during
 * suspend.
 *
 * Firmware with a blocking disk driver starts with the kit: ostrakon_board and the calls
 * ostrakon_kit_... They need the library's feature `kit`, and OSTRAKON_KIT defined.
 *
 * A pair with a key-value store starts with OSTRAKON_KV_MEMORY and the calls ostrakon_kv_... They need
 * both `kit` and `store`: see docs/firmware/store.md.
 *
 * Any other port fills an ostrakon_platform with its functions. Then it calls
 * ostrakon_config_default, ostrakon_start, ostrakon_run and ostrakon_release.
 *
 * Calls return an ostrakon_error: 0 (OSTRAKON_ERROR_NONE) for success, OSTRAKON_ERROR_NOTHING if
 * there is nothing to return. Only one thread at a time may use a mount. The library allocates
 * nothing and has no global state.
 *
 * A port without a network uses ostrakon_elector_platform and the calls ostrakon_elector_...
 *
 * Define OSTRAKON_STORE before you include this file if the library has the feature `store`.
 */

#ifndef OSTRAKON_H
#define OSTRAKON_H

#include <stddef.h>
#include <stdint.h>
#if UINTPTR_MAX > 0xffffffffu
#define OSTRAKON_POINTERS_OF_64_BITS
#endif

/* Bytes of memory, aligned to OSTRAKON_MOUNT_ALIGN, for a mount with this many clients. */
#define OSTRAKON_MOUNT_BYTES(clients) \
    ((size_t)OSTRAKON_MOUNT_BASE_BYTES + (size_t)(clients) * (size_t)OSTRAKON_MOUNT_CLIENT_BYTES)
/* Connections of a server for this many clients, numbered from 0. See OSTRAKON_CONN_CLIENT. */
#define OSTRAKON_CONNS(clients) ((clients) + OSTRAKON_SPARE_CONNS)
#if defined(OSTRAKON_KIT)
/* Bytes of memory, aligned to OSTRAKON_MOUNT_ALIGN, for a kit with its link and its mount. */
#define OSTRAKON_KIT_MOUNT_BYTES(clients) \
    (OSTRAKON_KIT_BASE_BYTES + OSTRAKON_KIT_LINK_BYTES + OSTRAKON_MOUNT_BYTES(clients))
#endif
#if defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE)
/* Defines `name`, the ostrakon_kv_memory of one controller, with its bytes in .bss. That structure
 * explains the parameters. Sizes that cannot work do not compile. */
#define OSTRAKON_KV_MEMORY(name, volume_bytes, value_bytes, watches, network) \
    struct name##_limits { \
        char volume_bytes_must_be_2_MiB_to_1_GiB[ \
            (volume_bytes) >= 2L << 20 && (volume_bytes) <= 1L << 30 ? 1 : -1]; \
        char value_bytes_must_be_at_most_16_KiB_and_a_512th_of_the_volume[ \
            (size_t)(value_bytes) <= 16384 && (value_bytes) <= (volume_bytes) / 512 ? 1 : -1]; \
        char watches_must_be_at_most_4[(size_t)(watches) + 1 <= 5 ? 1 : -1]; \
        char network_must_be_serial_or_at_least_3_connections[ \
            (network) == OSTRAKON_KV_SERIAL || (network) >= OSTRAKON_KV_TCP(3) ? 1 : -1]; \
    }; \
    static uint64_t name##_words[OSTRAKON_KV_BYTES(volume_bytes, value_bytes, watches, network) / 8 + 1]; \
    static const ostrakon_kv_memory name = { \
        name##_words, sizeof name##_words, volume_bytes, value_bytes, watches, network}
/* The `network` for TCP. A pair needs 3 connections, and each further client one more. */
#define OSTRAKON_KV_TCP(connections) (OSTRAKON_MESSAGE_BYTES + (connections) * OSTRAKON_TCP_CONNECTION_BYTES)
/* The bytes of OSTRAKON_KV_MEMORY: mount, network, cache, log, page maps, calls and request buffers. */
#define OSTRAKON_KV_BYTES(volume_bytes, value_bytes, watches, network) \
    ((size_t)OSTRAKON_KV_BASE_BYTES + (network) + \
     OSTRAKON_KV_PAGES_(volume_bytes) * OSTRAKON_KV_PAGE_BYTES + 2 * OSTRAKON_BLOCK_BYTES + \
     ((volume_bytes) > 128L << 20 ? 16384 : 1024 + (volume_bytes) / 8192) + (volume_bytes) / 16384 + \
     ((watches) > 0 ? 3 * (watches) + 1 : 3) * OSTRAKON_KV_CALL_BYTES + \
     ((watches) + 2) * ((value_bytes) > 368 ? 2 * (value_bytes) + 320 : 1056) + \
     ((watches) + 1) * OSTRAKON_MESSAGE_BYTES)
#define OSTRAKON_KV_PAGES_(bytes) \
    (14 + 3 * (((bytes) > 2L << 20) + ((bytes) > 4L << 20) + ((bytes) > 11L << 20) + ((bytes) > 32L << 20) + \
               ((bytes) > 96L << 20) + ((bytes) > 280L << 20) + ((bytes) > 820L << 20)))
#endif
#define OSTRAKON_MOUNT_BYTES_8 OSTRAKON_MOUNT_BYTES(8)
#define OSTRAKON_MOUNT_BYTES_64 OSTRAKON_MOUNT_BYTES(64)

#ifdef __cplusplus
extern "C" {
#endif
/* Define this if the library was built with the feature `panic-handler`. It reports a bug of
 * ostrakon at this line of this file. The file name has `length` bytes and no zero at its end. The
 * function must not return: reset the machine. */
void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line);
/* Define this for the feature `platform-checksum`. It returns the CRC-32C of these bytes. */
uint32_t ostrakon_platform_crc32c(const uint8_t *bytes, size_t length);
#ifdef __cplusplus
}
#endif


// Version of this interface. The configuration's `size` detects a mismatch with the library.
#define OSTRAKON_VERSION_MAJOR 0

// See `OSTRAKON_VERSION_MAJOR`.
#define OSTRAKON_VERSION_MINOR 7

// See `OSTRAKON_VERSION_MAJOR`.
#define OSTRAKON_VERSION_PATCH 0

// Bytes of a block: the unit of every read and write.
#define OSTRAKON_BLOCK_BYTES 4096

// Bytes of the longest message.
#define OSTRAKON_MESSAGE_BYTES 1024

// Length of the proof that `entrust` receives.
#define OSTRAKON_PROOF_BYTES 24

// Bytes of the parameter by which others fence a voter.
#define OSTRAKON_FENCE_PARAM_BYTES 40

// Name of the client's connection. Those of the server are named from 0 to below `OSTRAKON_CONNS`.
// A name is used again after its connection was closed.
#define OSTRAKON_CONN_CLIENT 4294967294

// First command that belongs to services.
#define OSTRAKON_COMMAND_SERVICE 256

// Longest body of a request.
#define OSTRAKON_REQUEST_BYTES 48

// Bytes of memory for an elector, aligned to `OSTRAKON_MOUNT_ALIGN`.
#define OSTRAKON_ELECTOR_BYTES 11584

// The `count` of SUPER_DAMAGED: a read has failed, so the disk may well hold a good volume.
#define OSTRAKON_SUPER_UNREADABLE 1

// The `count` of SUPER_DAMAGED: the disk is readable, and is blank, foreign or corrupt.
#define OSTRAKON_SUPER_INVALID 2

// The `count` of OTHER_FAULT: the platform's clock has gone back, perhaps because a 32-bit counter
// has wrapped. The mount or elector steps down and ends.
#define OSTRAKON_FAULT_CLOCK_WENT_BACK 1

// The `count` of OTHER_FAULT: another machine or an earlier start has written under this rid. The
// mount or elector steps down and ends.
#define OSTRAKON_FAULT_RID_IN_USE 2

// The `count` of OTHER_FAULT: reads of the disk take more than a second. `OSTRAKON_NEWS_DISK_RETURNED`
// ends this fault and the next two.
#define OSTRAKON_FAULT_DISK_SLOW 3

// The `count` of OTHER_FAULT: reads of the disk get no answer in time.
#define OSTRAKON_FAULT_DISK_HANGS 4

// The `count` of OTHER_FAULT: reads of the disk fail, or find no super block.
#define OSTRAKON_FAULT_DISK_FAILS 5

// The `count` of OTHER_FAULT: the disk lacks what the server `ballot` has written, so it is a
// copy. This voter does not lead until `OSTRAKON_NEWS_DISK_SHARED`.
#define OSTRAKON_FAULT_DISK_NOT_SHARED 6

// The `count` of OTHER_FAULT: this library cannot lead the store, whose format is `needed`. The store
// stays off, and the mount hands over to any voter that is ready.
#define OSTRAKON_FAULT_STORE_FORMAT 7

// The `count` of OTHER: the disk works again.
#define OSTRAKON_NEWS_DISK_RETURNED 1

// The `count` of OTHER: this voter has now seen a write of the leader.
#define OSTRAKON_NEWS_DISK_SHARED 2

// The `count` of OTHER: this leader is not reachable, and resigns for a voter that is.
#define OSTRAKON_NEWS_HANDING_OVER 3

// The `count` of OTHER: the other voters could replace this leader. `length` of them could lead,
// and `needed` votes elect.
#define OSTRAKON_NEWS_SPARES_SUFFICE 4

// The `count` of OTHER: the voters that this leader knows of could not replace it. The fields are
// those of `OSTRAKON_NEWS_SPARES_SUFFICE`.
#define OSTRAKON_NEWS_SPARES_LACK 5

#if defined(OSTRAKON_KIT)
// Bytes of a kit, without its elector, its mount and its link.
#define OSTRAKON_KIT_BASE_BYTES 512
#endif

#if defined(OSTRAKON_KIT)
// Bytes of memory for a kit with its elector, aligned to `OSTRAKON_MOUNT_ALIGN`.
#define OSTRAKON_KIT_ELECTOR_BYTES (OSTRAKON_KIT_BASE_BYTES + OSTRAKON_ELECTOR_BYTES)
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The longest key or prefix, without its terminating zero.
#define OSTRAKON_KV_KEY_BYTES 128
#endif

#if ((defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE)) && defined(OSTRAKON_POINTERS_OF_64_BITS))
// A part of `OSTRAKON_KV_BYTES`: the kit and the mount, where pointers have 64 bits.
#define OSTRAKON_KV_BASE_BYTES 35328
#endif

#if ((defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE)) && !defined(OSTRAKON_POINTERS_OF_64_BITS))
// A part of `OSTRAKON_KV_BYTES`: the kit and the mount, where pointers are shorter.
#define OSTRAKON_KV_BASE_BYTES 33792
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A part of `OSTRAKON_KV_BYTES`: one page of the cache.
#define OSTRAKON_KV_PAGE_BYTES 4128
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A part of `OSTRAKON_KV_BYTES`: one request at the server.
#define OSTRAKON_KV_CALL_BYTES 2112
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The `network` of `OSTRAKON_KV_MEMORY` for a serial link.
#define OSTRAKON_KV_SERIAL 11520
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Bytes that each connection takes. See `OSTRAKON_KV_TCP`.
#define OSTRAKON_TCP_CONNECTION_BYTES 5184
#endif

#if defined(OSTRAKON_KIT)
// Bytes that the link adds to a kit. See `OSTRAKON_KIT_MOUNT_BYTES`.
#define OSTRAKON_KIT_LINK_BYTES 12288
#endif

// Connections of a server beyond one for each client. See `OSTRAKON_CONNS`.
#define OSTRAKON_SPARE_CONNS 3

// Alignment of a mount's memory.
#define OSTRAKON_MOUNT_ALIGN 8

#if defined(OSTRAKON_STORE)
// Bytes that the client of the store adds to a mount.
#define OSTRAKON_MOUNT_STORE_BYTES 768
#endif

#if !defined(OSTRAKON_STORE)
// A library without the feature `store` has no client of the store.
#define OSTRAKON_MOUNT_STORE_BYTES 0
#endif

#if defined(OSTRAKON_POINTERS_OF_64_BITS)
// Bytes of a mount without clients where pointers have 64 bits. See `OSTRAKON_MOUNT_BYTES`.
#define OSTRAKON_MOUNT_BASE_BYTES (16448 + OSTRAKON_MOUNT_STORE_BYTES)
#endif

#if !defined(OSTRAKON_POINTERS_OF_64_BITS)
// Bytes of a mount without clients where pointers are shorter. See `OSTRAKON_MOUNT_BYTES`.
#define OSTRAKON_MOUNT_BASE_BYTES (16192 + OSTRAKON_MOUNT_STORE_BYTES)
#endif

// Bytes that each client of the volume adds.
#define OSTRAKON_MOUNT_CLIENT_BYTES 512

#if defined(OSTRAKON_STORE)
// Requests to the store that a mount can have under way. Each takes a lane, counted from 0.
#define OSTRAKON_STORE_LANES 8
#endif

#if defined(OSTRAKON_STORE)
// The most compares of a transaction, and the most operations in each of its two lists.
#define OSTRAKON_STORE_LIST_LENGTH 8
#endif

// Outcome of a call. All values except NONE, NOTHING, NOT_NOW and DISK_... report a mistake of the
// caller. The call has then changed nothing.
enum ostrakon_error
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Done.
    OSTRAKON_ERROR_NONE = 0,
    // The call has nothing to return. This is not an error.
    OSTRAKON_ERROR_NOTHING = 1,
    // A required pointer is null.
    OSTRAKON_ERROR_NULL_POINTER = 2,
    // A pointer is not aligned for its type, or a mount's memory not to `OSTRAKON_MOUNT_ALIGN`.
    OSTRAKON_ERROR_MISALIGNED = 3,
    // The memory is smaller than `OSTRAKON_MOUNT_BYTES(clients)`, or that size overflows.
    OSTRAKON_ERROR_MEMORY_TOO_SMALL = 4,
    // No mount was started in this memory, or it was moved or released.
    OSTRAKON_ERROR_NOT_A_MOUNT = 5,
    // A mount lives in this memory: release it first.
    OSTRAKON_ERROR_ALREADY_STARTED = 6,
    // The mount was called from one of its own callbacks.
    OSTRAKON_ERROR_REENTERED = 7,
    // The mount has not ended: unmount or force it, and wait for its last event.
    OSTRAKON_ERROR_NOT_ENDED = 8,
    // The configuration has the wrong `size`: header and library have different versions.
    OSTRAKON_ERROR_CONFIG_SIZE = 9,
    // The rid is 0.
    OSTRAKON_ERROR_CONFIG_RID = 10,
    // The server's address has a family other than 4 and 6, or port 0.
    OSTRAKON_ERROR_CONFIG_ADDRESS = 11,
    // `transfer_blocks` is not from 1 to 128.
    OSTRAKON_ERROR_CONFIG_TRANSFER_BLOCKS = 12,
    // A required time is 0, or `lease_us`, `linger_us` and `write_time_max_us` add up to more than
    // 24 days.
    OSTRAKON_ERROR_CONFIG_TIME = 13,
    // A voter needs `can_fence` or a lease.
    OSTRAKON_ERROR_CONFIG_FENCE = 14,
    // `clients` must be at least 1 for a voter, and 0 for a plain client.
    OSTRAKON_ERROR_CONFIG_CLIENTS = 15,
    // A buffer is smaller than the call asks for.
    OSTRAKON_ERROR_BUFFER_TOO_SMALL = 16,
    // A value is out of range, such as an unknown enumerator.
    OSTRAKON_ERROR_UNKNOWN_VALUE = 17,
    // The command is below `OSTRAKON_COMMAND_SERVICE`.
    OSTRAKON_ERROR_RESERVED_COMMAND = 18,
    // The body is longer than `OSTRAKON_REQUEST_BYTES`.
    OSTRAKON_ERROR_BODY_TOO_LONG = 19,
    // Too many requests are under way, or the mount is leaving.
    OSTRAKON_ERROR_NOT_NOW = 20,
    // The device is too small for the volume, or `quorum_count` or `clients_max` is out of range.
    OSTRAKON_ERROR_VOLUME_GEOMETRY = 21,
    // A callback of the service is null.
    OSTRAKON_ERROR_SERVICE_CALLBACK = 22,
    // The seed is all 0. It must be random.
    OSTRAKON_ERROR_CONFIG_SEED = 23,
    // The id or the key of a new volume is all 0. Both must be random.
    OSTRAKON_ERROR_VOLUME_SECRET = 24,
    // The platform lacks a function. `guard` and `entrust` may be null. `ostrakon_turn` does not
    // need `wait`.
    OSTRAKON_ERROR_PLATFORM_FUNCTION = 25,
    // `ostrakon_test_disk` and `ostrakon_format`: a request failed.
    OSTRAKON_ERROR_DISK_FAILED = 26,
    // `ostrakon_test_disk`: a request was answered after its limit.
    OSTRAKON_ERROR_DISK_LATE = 27,
    // `ostrakon_test_disk`: a read did not return what was written last.
    OSTRAKON_ERROR_DISK_STALE = 28,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_error ostrakon_error;
#else
typedef int32_t ostrakon_error;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The kind of a disk request.
enum ostrakon_disk_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Read `count` blocks from `first_block`.
    OSTRAKON_DISK_KIND_READ = 0,
    // Write `count` blocks from `first_block`.
    OSTRAKON_DISK_KIND_WRITE = 1,
    // Make every completed write durable.
    OSTRAKON_DISK_KIND_FLUSH = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_disk_kind ostrakon_disk_kind;
#else
typedef uint32_t ostrakon_disk_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// Whether this machine must lead or step down.
enum ostrakon_leadership_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // This machine does not lead. Something of an earlier leadership may be left only if the mount
    // has ended as FORCED or NOT_STEPPED_DOWN. Then reset the machine.
    OSTRAKON_LEADERSHIP_KIND_NONE = 0,
    // Act as leader under `ballot`.
    OSTRAKON_LEADERSHIP_KIND_LEAD = 1,
    // Stop everything that runs because this machine leads, and say by `by_us` that nothing is
    // left.
    OSTRAKON_LEADERSHIP_KIND_STEP_DOWN = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_leadership_kind ostrakon_leadership_kind;
#else
typedef uint32_t ostrakon_leadership_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The kind of an event. The names in the text are fields of `ostrakon_event`.
enum ostrakon_event_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The super block was read; the mount knows its volume.
    OSTRAKON_EVENT_KIND_STARTED = 0,
    // A server answered: `ballot` at `address` (family 0: this mount's own server). The mount is
    // in the table, durably.
    OSTRAKON_EVENT_KIND_CONNECTED = 1,
    // The connection to the server `ballot` is gone.
    OSTRAKON_EVENT_KIND_DISCONNECTED = 2,
    // The server has enough voters already: this mount stays a plain client.
    OSTRAKON_EVENT_KIND_PLAIN_CLIENT = 3,
    // No server can be reached. This mount has `count` of the `needed` votes.
    OSTRAKON_EVENT_KIND_ASKING = 4,
    // This mount won the votes for `ballot`.
    OSTRAKON_EVENT_KIND_ELECTED = 5,
    // `ballot` is sealed: every reading of the region shows it from now on.
    OSTRAKON_EVENT_KIND_SEALED = 6,
    // This mount gave up `ballot` before it served. `detail` says why, and may refer to `other`.
    OSTRAKON_EVENT_KIND_GAVE_UP = 7,
    // The predecessor `ballot` is being fenced, for the `count`th time.
    OSTRAKON_EVENT_KIND_FENCING = 8,
    // The predecessor `ballot` is silent; `detail` says how that is known.
    OSTRAKON_EVENT_KIND_SILENCED = 9,
    // The fence of the predecessor `ballot` was refused or not confirmed, `count` times so far.
    OSTRAKON_EVENT_KIND_FENCE_FAILED = 10,
    // The server of `ballot` listens at `address`, which is published.
    OSTRAKON_EVENT_KIND_SERVING = 11,
    // Every client known from before has returned or was evicted; `count` are mounted.
    OSTRAKON_EVENT_KIND_RECOVERED = 12,
    // `other` takes over from this mount's `ballot`.
    OSTRAKON_EVENT_KIND_SUPERSEDED = 13,
    // The server of `ballot` stopped; `count` is 1 if that is recorded and nobody needs to fence
    // it.
    OSTRAKON_EVENT_KIND_STOPPED_SERVING = 14,
    // The client `rid` did not return in time.
    OSTRAKON_EVENT_KIND_CLIENT_EVICTED = 15,
    // This mount was evicted and ends; a new one needs a new rid.
    OSTRAKON_EVENT_KIND_EVICTED = 16,
    // This mount begins to leave.
    OSTRAKON_EVENT_KIND_UNMOUNTING = 17,
    // Leaving needs a server, but there are only `count` of the `needed` votes to elect one.
    OSTRAKON_EVENT_KIND_WAITING_FOR_QUORUM = 18,
    // This mount has ended; `detail` says how. The last event.
    OSTRAKON_EVENT_KIND_UNMOUNTED = 19,
    // `request` was answered. `count` is its status, 0 for success. `length` bytes of the answer
    // were kept.
    OSTRAKON_EVENT_KIND_ANSWERED = 20,
    // A fault that may need an operator: see `detail`.
    OSTRAKON_EVENT_KIND_FAULT = 21,
    // `count` is one of `OSTRAKON_NEWS_*`, or 0 if this version of the header has no name for the
    // event.
    OSTRAKON_EVENT_KIND_OTHER = 22,
    // A voter's place has become free, and this mount has changed from plain client to voter.
    OSTRAKON_EVENT_KIND_VOTER_AFTER_ALL = 23,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_event_kind ostrakon_event_kind;
#else
typedef uint32_t ostrakon_event_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The detail of an event. Each text begins with the kind of event that it belongs to.
enum ostrakon_detail
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Nothing to add.
    OSTRAKON_DETAIL_NONE = 0,
    // GAVE_UP: not enough votes in time.
    OSTRAKON_DETAIL_TOO_FEW_VOTES = 1,
    // GAVE_UP: the ballot `other` is higher, or is already taking over.
    OSTRAKON_DETAIL_HIGHER = 2,
    // GAVE_UP: a successor has already silenced the ballot.
    OSTRAKON_DETAIL_OVERTAKEN = 3,
    // GAVE_UP: the predecessor `other` could not be silenced.
    OSTRAKON_DETAIL_FENCE_REFUSED = 4,
    // GAVE_UP: the predecessor `other` promises no lease and this host cannot fence.
    OSTRAKON_DETAIL_CANNOT_FENCE = 5,
    // GAVE_UP: a server was reached.
    OSTRAKON_DETAIL_SERVER_REACHED = 6,
    // GAVE_UP: told to leave.
    OSTRAKON_DETAIL_TOLD_TO_LEAVE = 7,
    // GAVE_UP: the server could not start.
    OSTRAKON_DETAIL_SERVER_FAILED = 8,
    // SILENCED: the predecessor's own block says that it gave the ballot up.
    OSTRAKON_DETAIL_VOID = 9,
    // SILENCED: the predecessor stopped cleanly.
    OSTRAKON_DETAIL_STOPPED = 10,
    // SILENCED: the predecessor's fence was confirmed.
    OSTRAKON_DETAIL_FENCED = 11,
    // SILENCED: the predecessor's lease ran out. FAULT: this mount's right to act ran out.
    OSTRAKON_DETAIL_LEASE_RAN_OUT = 12,
    // UNMOUNTED: the server answered the farewell.
    OSTRAKON_DETAIL_FAREWELL = 13,
    // UNMOUNTED: the unmount barrier in the super block released the mount.
    OSTRAKON_DETAIL_BARRIER = 14,
    // UNMOUNTED: no server ever admitted the mount.
    OSTRAKON_DETAIL_NEVER_MOUNTED = 15,
    // UNMOUNTED: the mount gave up waiting. The next server evicts its record, or silences its
    // ballot.
    OSTRAKON_DETAIL_LEFT_RECORD = 16,
    // UNMOUNTED: the mount was told to end at once.
    OSTRAKON_DETAIL_FORCED = 17,
    // UNMOUNTED: the mount was evicted.
    OSTRAKON_DETAIL_WAS_EVICTED = 18,
    // FAULT: the super block cannot be read or is invalid in both copies. `count` is one of
    // `OSTRAKON_SUPER_*`.
    OSTRAKON_DETAIL_SUPER_DAMAGED = 19,
    // FAULT: a disk request failed; `block` says where, `count` is 1 for a write.
    OSTRAKON_DETAIL_DISK = 20,
    // FAULT: `block` of the quorum region is damaged. Later writes repair it.
    OSTRAKON_DETAIL_DAMAGED_BLOCK = 21,
    // FAULT: a log entry in `block` has an impossibly high term, and is ignored.
    OSTRAKON_DETAIL_ABSURD_TERM = 22,
    // FAULT: the election log has no room; fences must be confirmed first.
    OSTRAKON_DETAIL_LOG_FULL = 23,
    // FAULT: too many leftover entries to begin another candidacy.
    OSTRAKON_DETAIL_LOG_ALMOST_FULL = 24,
    // FAULT: `count` voters are active, more than the volume admits: this one abstains.
    OSTRAKON_DETAIL_TOO_MANY_VOTERS = 25,
    // FAULT: both copies of `block` of the client table are invalid.
    OSTRAKON_DETAIL_TABLE_DAMAGED = 26,
    // FAULT: the volume has room for `needed` clients, but this mount has memory only for `count`.
    OSTRAKON_DETAIL_TABLE_TOO_LARGE = 27,
    // FAULT: the server cannot listen at `address`.
    OSTRAKON_DETAIL_CANNOT_LISTEN = 28,
    // FAULT: the server refused the greeting; `count` says why.
    OSTRAKON_DETAIL_REFUSED = 29,
    // FAULT: `count` is one of `OSTRAKON_FAULT_*`, or 0 if this version of the header has no name
    // for the fault.
    OSTRAKON_DETAIL_OTHER_FAULT = 30,
    // UNMOUNTED: the mount led, and could neither stop cleanly nor declare its ballot void. Mount
    // anew with a new rid.
    OSTRAKON_DETAIL_WAS_SUPERSEDED = 31,
    // FAULT: the server knows the volume's key, but its versions or features do not match this
    // build's. `count` is its oldest wire version, and `needed` its newest.
    OSTRAKON_DETAIL_SERVER_SPEAKS = 32,
    // FAULT: like SERVER_SPEAKS, for a client of this server.
    OSTRAKON_DETAIL_PEER_SPEAKS = 33,
    // FAULT: the peer at `address` has not shown that it knows the volume's key.
    OSTRAKON_DETAIL_UNPROVEN = 34,
    // SILENCED: the log says that an earlier candidate has fenced the predecessor.
    OSTRAKON_DETAIL_FENCED_BEFORE = 35,
    // UNMOUNTED: `follow` answered SOMETHING, or did not answer in time. The next leader has this
    // machine fenced, or waits for the end of its lease.
    OSTRAKON_DETAIL_NOT_STEPPED_DOWN = 36,
    // FAULT: a peer that knows the volume's key claimed to be the client `rid`, and was refused.
    OSTRAKON_DETAIL_IMPOSTOR = 37,
    // FAULT: the volume was formatted for 0 clients, so only electors can use it. This mount ends.
    OSTRAKON_DETAIL_VOLUME_FOR_ELECTORS = 38,
    // FAULT: the volume was formatted for clients, so only mounts can use it. This elector ends.
    OSTRAKON_DETAIL_VOLUME_FOR_MOUNTS = 39,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_detail ostrakon_detail;
#else
typedef uint32_t ostrakon_detail;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// What a watch reports. Applying each change in order keeps a copy of the watched keys.
enum ostrakon_kv_change
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // No change waits.
    OSTRAKON_KV_CHANGE_NONE = 0,
    // Discard the copy: a PUT for each existing key follows, and then SYNCED. This comes first, and
    // again whenever the watch cannot resume, as after a factory reset.
    OSTRAKON_KV_CHANGE_RESET = 1,
    // The entry's key has this value.
    OSTRAKON_KV_CHANGE_PUT = 2,
    // The entry's key was deleted.
    OSTRAKON_KV_CHANGE_DELETE = 3,
    // The copy is complete. Live changes follow.
    OSTRAKON_KV_CHANGE_SYNCED = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_change ostrakon_kv_change;
#else
typedef uint32_t ostrakon_kv_change;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The kind of an `ostrakon_kv_damage`.
enum ostrakon_kv_damage_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // `block` is corrupt or unreadable.
    OSTRAKON_KV_DAMAGE_KIND_BLOCK = 0,
    // The keys from `key` on, and below `below`, are lost.
    OSTRAKON_KV_DAMAGE_KIND_KEYS = 1,
    // `key` is lost.
    OSTRAKON_KV_DAMAGE_KIND_KEY = 2,
    // There is more damage than was listed: findings came too fast, or concern data other than keys.
    OSTRAKON_KV_DAMAGE_KIND_UNLISTED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_damage_kind ostrakon_kv_damage_kind;
#else
typedef uint32_t ostrakon_kv_damage_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if defined(OSTRAKON_KIT)
// Whether the link works.
enum ostrakon_link_state
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The other controller answers.
    OSTRAKON_LINK_STATE_UP = 0,
    // The other controller does not answer.
    OSTRAKON_LINK_STATE_DOWN = 1,
    // The line returns this controller's own bytes.
    OSTRAKON_LINK_STATE_ECHOES = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_link_state ostrakon_link_state;
#else
typedef uint32_t ostrakon_link_state;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

// The kind of a network request.
enum ostrakon_net_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Accept connections at `address`.
    OSTRAKON_NET_KIND_LISTEN = 0,
    // Close the listener.
    OSTRAKON_NET_KIND_UNLISTEN = 1,
    // Open connection `conn` to `address`. Answered by `ostrakon_handle_connected` or
    // `ostrakon_handle_closed`.
    OSTRAKON_NET_KIND_CONNECT = 2,
    // Close connection `conn` at once, without an answer. Bytes already passed to `send` should
    // still go out.
    OSTRAKON_NET_KIND_CLOSE = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_net_kind ostrakon_net_kind;
#else
typedef uint32_t ostrakon_net_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#if defined(OSTRAKON_STORE)
// The kind of a piece. A transaction gets OUTCOME, and then for each operation its items and DONE.
// A watch gets items, and THROUGH. A request about a lease gets OUTCOME, and LEASE if it lives.
enum ostrakon_store_piece_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The request was carried out. The store is at `revision`. `flag` is 1 if all compares held.
    OSTRAKON_STORE_PIECE_KIND_OUTCOME = 0,
    // An item that a get has found.
    OSTRAKON_STORE_PIECE_KIND_FOUND = 1,
    // An item that was replaced or deleted. In a watch, that change is the next item.
    OSTRAKON_STORE_PIECE_KIND_PREVIOUS = 2,
    // An item that a watch reports as put.
    OSTRAKON_STORE_PIECE_KIND_PUT = 3,
    // An item that a watch reports as deleted.
    OSTRAKON_STORE_PIECE_KIND_DELETED = 4,
    // `value` has the next bytes of the last item's value.
    OSTRAKON_STORE_PIECE_KIND_VALUE = 5,
    // The end of an operation on `number` keys. `flag` is 1 if a limit has cut it short.
    OSTRAKON_STORE_PIECE_KIND_DONE = 6,
    // A watch has reported every change up to `revision`.
    OSTRAKON_STORE_PIECE_KIND_THROUGH = 7,
    // `lease` ends in `number` milliseconds.
    OSTRAKON_STORE_PIECE_KIND_LEASE = 8,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_piece_kind ostrakon_store_piece_kind;
#else
typedef uint32_t ostrakon_store_piece_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if defined(OSTRAKON_STORE)
// How a request has ended. If the piece OUTCOME came before a failure, the request was carried
// out. Otherwise a failed request has changed nothing, unless the value says so.
enum ostrakon_store_end
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The answer is complete.
    OSTRAKON_STORE_END_COMPLETE = 0,
    // The volume has no store, or the leader cannot run it. The request may still have been
    // carried out.
    OSTRAKON_STORE_END_NO_STORE = 1,
    // The request breaks a fixed limit, or is invalid.
    OSTRAKON_STORE_END_MALFORMED = 2,
    // The request is longer than `number` bytes.
    OSTRAKON_STORE_END_TOO_LONG = 3,
    // The store has no room for more data.
    OSTRAKON_STORE_END_FULL = 4,
    // The revision was compacted. `number` is the oldest one that is left.
    OSTRAKON_STORE_END_COMPACTED = 5,
    // The revision does not exist yet. `number` is the newest one.
    OSTRAKON_STORE_END_FUTURE = 6,
    // The lease has ended, never existed, or belongs to another mount.
    OSTRAKON_STORE_END_NO_SUCH_LEASE = 7,
    // The server has no room for another watch.
    OSTRAKON_STORE_END_TOO_MANY_WATCHES = 8,
    // The request needs block `number`, which is damaged.
    OSTRAKON_STORE_END_DAMAGED = 9,
    // The store needs the damaged block `number` to go on. The request may still be carried out if
    // the block becomes readable.
    OSTRAKON_STORE_END_STUCK = 10,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_end ostrakon_store_end;
#else
typedef uint32_t ostrakon_store_end;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

// How a disk request ended.
enum ostrakon_disk_outcome
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The request succeeded.
    OSTRAKON_DISK_OUTCOME_DONE = 0,
    // The device itself says that the medium is bad there.
    OSTRAKON_DISK_OUTCOME_MEDIUM = 1,
    // No answer within the limit. A write may still land, up to `write_time_max_us` after it was
    // given out.
    OSTRAKON_DISK_OUTCOME_TIMED_OUT = 2,
    // Anything else.
    OSTRAKON_DISK_OUTCOME_FAILED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_disk_outcome ostrakon_disk_outcome;
#else
typedef uint32_t ostrakon_disk_outcome;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// How soon a voter becomes a candidate when there is no leader. A voter always votes for others.
enum ostrakon_eagerness
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // After the usual time.
    OSTRAKON_EAGERNESS_USUAL = 0,
    // At once, if the leader has stopped cleanly. For the host to which a leader hands over. This
    // also ends the pause of a voter that has resigned.
    OSTRAKON_EAGERNESS_INVITED = 1,
    // Only if no other voter has become a candidate for 2 s.
    OSTRAKON_EAGERNESS_RELUCTANT = 2,
    // Never. If all voters choose this, there is no leader.
    OSTRAKON_EAGERNESS_UNWILLING = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_eagerness ostrakon_eagerness;
#else
typedef uint32_t ostrakon_eagerness;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The outcome of a fence request.
enum ostrakon_fence_outcome
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Not known yet: `ostrakon_handle_fence` takes the outcome.
    OSTRAKON_FENCE_OUTCOME_PENDING = 0,
    // The victim is silent for good. The storage may still carry out its last write, within W.
    OSTRAKON_FENCE_OUTCOME_DONE = 1,
    // The fence was refused or not confirmed, so the victim may still write.
    OSTRAKON_FENCE_OUTCOME_FAILED = 2,
    // Like DONE, and no write of the victim is under way any more. The same must hold for the
    // leaders that the victim had fenced.
    OSTRAKON_FENCE_OUTCOME_DRAINED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_fence_outcome ostrakon_fence_outcome;
#else
typedef uint32_t ostrakon_fence_outcome;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The answer to STEP_DOWN: what is left of the leadership on this machine.
enum ostrakon_remains
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Not known yet: `follow` is asked again in the next turn.
    OSTRAKON_REMAINS_UNKNOWN = 0,
    // No process, no mounted file system, no address, and no write that is still to reach the
    // device.
    OSTRAKON_REMAINS_NOTHING = 1,
    // Something that cannot be stopped. The mount ends: UNMOUNTED with NOT_STEPPED_DOWN. The same
    // happens if there is no answer two seconds after `by_us`. The next leader has this machine
    // fenced, or waits for the end of its lease.
    OSTRAKON_REMAINS_SOMETHING = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_remains ostrakon_remains;
#else
typedef uint32_t ostrakon_remains;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The two handles of the device under test.
enum ostrakon_side
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The first.
    OSTRAKON_SIDE_HERE = 0,
    // The second, ideally on another host.
    OSTRAKON_SIDE_THERE = 1,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_side ostrakon_side;
#else
typedef uint32_t ostrakon_side;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#if defined(OSTRAKON_KIT)
// The calls `ostrakon_kit_...` return an `ostrakon_error`, or one of these. `ostrakon_error_text`
// has the texts of both.
enum ostrakon_kit_error
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // An error that this version of the header has no name for.
    OSTRAKON_KIT_ERROR_OTHER = 100,
    // A required function of the board or of the link is null.
    OSTRAKON_KIT_ERROR_FUNCTION = 101,
    // `counter_bits` is not from 16 to 64.
    OSTRAKON_KIT_ERROR_COUNTER_BITS = 102,
    // `counter_hz` is below 100.
    OSTRAKON_KIT_ERROR_COUNTER_HZ = 103,
    // The counter may wrap unnoticed during one write or one lease.
    OSTRAKON_KIT_ERROR_COUNTER_WRAPS_TOO_SOON = 104,
    // `sector_bytes` is neither 512 nor 4096.
    OSTRAKON_KIT_ERROR_SECTOR_BYTES = 105,
    // The disk has too few sectors for any volume.
    OSTRAKON_KIT_ERROR_SMALL_DISK = 106,
    // `bits_per_second` is below 9600.
    OSTRAKON_KIT_ERROR_LINE_SPEED = 107,
    // The fence parameter is all 0, or the configuration has another one than the board.
    OSTRAKON_KIT_ERROR_FENCE_PARAM = 108,
    // The board's `random` has failed, or has given constant bytes.
    OSTRAKON_KIT_ERROR_ENTROPY = 109,
    // The board has not stepped down from an earlier leadership.
    OSTRAKON_KIT_ERROR_STILL_LEADS = 110,
    // `ostrakon_kit_start` has not succeeded yet.
    OSTRAKON_KIT_ERROR_NOT_STARTED = 111,
    // The call is for another kind of kit: that of an elector, of a mount, or of `ostrakon_kv_start_...`.
    OSTRAKON_KIT_ERROR_WRONG_KIND = 112,
    // The counter went back, or was not read for half of its period.
    OSTRAKON_KIT_ERROR_CLOCK_LOST = 113,
    // All disk requests have failed for longer than a write may take.
    OSTRAKON_KIT_ERROR_DISK_LOST = 114,
    // A warning: another controller has this board's fence parameter.
    OSTRAKON_KIT_ERROR_TWIN = 115,
    // A warning: the other controller does not answer on the link.
    OSTRAKON_KIT_ERROR_LINK_DOWN = 116,
    // A warning: the link returns this controller's own bytes.
    OSTRAKON_KIT_ERROR_LINK_ECHOES = 117,
    // The memory is smaller than `OSTRAKON_KIT_ELECTOR_BYTES` or `OSTRAKON_KIT_MOUNT_BYTES`.
    OSTRAKON_KIT_ERROR_MEMORY_TOO_SMALL = 118,
    // `disk_buffer_bytes` is below `OSTRAKON_BLOCK_BYTES`.
    OSTRAKON_KIT_ERROR_DISK_BUFFER = 119,
    // `ostrakon_kit_init_...`: the memory holds a kit. `ostrakon_kit_start`: the run has not ended.
    OSTRAKON_KIT_ERROR_IN_USE = 120,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kit_error ostrakon_kit_error;
#else
typedef int32_t ostrakon_kit_error;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The calls `ostrakon_kv_...` return 0, an error of the kit, or one of these. `ostrakon_error_text`
// has all texts. A failed write has changed nothing, unless its error says otherwise.
enum ostrakon_kv_error
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The key does not exist.
    OSTRAKON_KV_ERROR_NOT_FOUND = 200,
    // `ostrakon_kv_compare_and_swap`: the key has another value.
    OSTRAKON_KV_ERROR_MISMATCH = 201,
    // The key is empty, or the key or prefix exceeds `OSTRAKON_KV_KEY_BYTES`.
    OSTRAKON_KV_ERROR_KEY_LENGTH = 202,
    // The value exceeds the declared `value_bytes`.
    OSTRAKON_KV_ERROR_VALUE_LENGTH = 203,
    // The buffer cannot hold the value.
    OSTRAKON_KV_ERROR_BUFFER_TOO_SMALL = 204,
    // All declared watches are in use.
    OSTRAKON_KV_ERROR_TOO_MANY_WATCHES = 205,
    // The number is not that of a watch.
    OSTRAKON_KV_ERROR_NO_SUCH_WATCH = 206,
    // The call comes from the board's `sleep`, during another call.
    OSTRAKON_KV_ERROR_BUSY = 207,
    // No leader has served the call within the timeout.
    OSTRAKON_KV_ERROR_UNAVAILABLE = 208,
    // The write was sent, but not acknowledged. It may or may not be applied.
    OSTRAKON_KV_ERROR_OUTCOME_UNKNOWN = 209,
    // A listing or a verification could not go on where it was.
    OSTRAKON_KV_ERROR_INTERRUPTED = 210,
    // The store has no room, even without its history.
    OSTRAKON_KV_ERROR_FULL = 211,
    // The call needs a damaged block. A write may still be applied. Also a warning.
    OSTRAKON_KV_ERROR_DAMAGED = 212,
    // This controller or the leader has not enabled maintenance.
    OSTRAKON_KV_ERROR_NO_MAINTENANCE = 213,
    // The node has unmounted.
    OSTRAKON_KV_ERROR_STOPPED = 214,
    // The memory does not come from `OSTRAKON_KV_MEMORY`, or is for another network.
    OSTRAKON_KV_ERROR_MEMORY = 215,
    // `slot` is neither 1 nor 2, or the other controller has the same.
    OSTRAKON_KV_ERROR_SLOT = 216,
    // A function of `ostrakon_tcp` is null.
    OSTRAKON_KV_ERROR_TCP_FUNCTION = 217,
    // The disk is smaller than the declared `volume_bytes`.
    OSTRAKON_KV_ERROR_DISK_TOO_SMALL = 218,
    // The volume was formatted with limits that do not fit the memory. Also a warning.
    OSTRAKON_KV_ERROR_VOLUME_MISMATCH = 219,
    // A warning: the volume does not open, and calls say why. The node tries again each second.
    OSTRAKON_KV_ERROR_NO_VOLUME = 220,
    // The disk has data that is not a volume.
    OSTRAKON_KV_ERROR_DISK_FOREIGN = 221,
    // Both copies of the volume's super block are damaged.
    OSTRAKON_KV_ERROR_DISK_CORRUPT = 222,
    // A read has failed or has not filled its buffer, so the content of the disk is unknown.
    OSTRAKON_KV_ERROR_DISK_UNREADABLE = 223,
    // A write of the format has failed, or was not read back.
    OSTRAKON_KV_ERROR_DISK_UNWRITABLE = 224,
    // The format has to fence the other controller, and cannot.
    OSTRAKON_KV_ERROR_FENCE_FAILED = 225,
    // The `peer` of a reformat is all zeros, or this controller itself.
    OSTRAKON_KV_ERROR_PEER_PARAM = 226,
    // The volume has a format version that this release does not know.
    OSTRAKON_KV_ERROR_DISK_VERSION = 227,
    // The disk is blank or its format is unfinished, and `ostrakon_kv_forbid_formatting` was called.
    OSTRAKON_KV_ERROR_DISK_BLANK = 228,
    // The store has format 4, which firmware cannot lead. Also a warning.
    OSTRAKON_KV_ERROR_STORE_FORMAT = 229,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_error ostrakon_kv_error;
#else
typedef int32_t ostrakon_kv_error;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

// What a power-good pin or a heartbeat wire says about the other board. See docs/firmware/failover.md.
enum ostrakon_peer_signal
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // There is no signal. This is the default.
    OSTRAKON_PEER_SIGNAL_UNKNOWN = 0,
    // The peer runs.
    OSTRAKON_PEER_SIGNAL_ALIVE = 1,
    // The peer has failed. After ALIVE, this starts a failover at once. A leader that still responds
    // on the disk is not fenced.
    OSTRAKON_PEER_SIGNAL_DOWN = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_peer_signal ostrakon_peer_signal;
#else
typedef uint32_t ostrakon_peer_signal;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#if defined(OSTRAKON_STORE)
// A request about a lease, or about the whole store. Each takes one number.
enum ostrakon_store_control
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Makes a lease that ends this many milliseconds after the last KEEP_ALIVE.
    OSTRAKON_STORE_CONTROL_GRANT = 0,
    // Begins the time of this lease anew.
    OSTRAKON_STORE_CONTROL_KEEP_ALIVE = 1,
    // Ends this lease, and deletes its keys.
    OSTRAKON_STORE_CONTROL_REVOKE = 2,
    // Gives up the revisions below this one.
    OSTRAKON_STORE_CONTROL_COMPACT = 3,
    // Lists some of the leases above this id. The piece DONE says whether there are more.
    OSTRAKON_STORE_CONTROL_LEASES = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_control ostrakon_store_control;
#else
typedef uint32_t ostrakon_store_control;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if defined(OSTRAKON_STORE)
// The field of a key that a compare looks at. Each number of a missing key counts as 0.
enum ostrakon_store_field
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The number of puts since the key was created.
    OSTRAKON_STORE_FIELD_VERSION = 0,
    // The revision that created the key.
    OSTRAKON_STORE_FIELD_CREATED = 1,
    // The revision of the last put.
    OSTRAKON_STORE_FIELD_MODIFIED = 2,
    // The lease.
    OSTRAKON_STORE_FIELD_LEASE = 3,
    // The value. The compare does not hold for a missing key.
    OSTRAKON_STORE_FIELD_VALUE = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_field ostrakon_store_field;
#else
typedef uint32_t ostrakon_store_field;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if defined(OSTRAKON_STORE)
// Which keys a set has. Keys are ordered by their bytes.
enum ostrakon_store_keys_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Only `key`.
    OSTRAKON_STORE_KEYS_KIND_ONE = 0,
    // The keys that begin with `key`.
    OSTRAKON_STORE_KEYS_KIND_PREFIX = 1,
    // The keys from `key` on.
    OSTRAKON_STORE_KEYS_KIND_FROM = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_keys_kind ostrakon_store_keys_kind;
#else
typedef uint32_t ostrakon_store_keys_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if defined(OSTRAKON_STORE)
// The kind of an operation.
enum ostrakon_store_op_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Reads keys, in their order.
    OSTRAKON_STORE_OP_KIND_GET = 0,
    // Sets the value and the lease of one key.
    OSTRAKON_STORE_OP_KIND_PUT = 1,
    // Deletes keys.
    OSTRAKON_STORE_OP_KIND_DELETE = 2,
    // Like GET, without the values.
    OSTRAKON_STORE_OP_KIND_KEYS = 3,
    // Like GET, without the items. The piece DONE has their number.
    OSTRAKON_STORE_OP_KIND_COUNT = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_op_kind ostrakon_store_op_kind;
#else
typedef uint32_t ostrakon_store_op_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if defined(OSTRAKON_STORE)
// How a field must relate to the operand.
enum ostrakon_store_relation
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The field is equal to the operand.
    OSTRAKON_STORE_RELATION_EQUAL = 0,
    // The field differs from the operand.
    OSTRAKON_STORE_RELATION_NOT_EQUAL = 1,
    // The field is less than the operand.
    OSTRAKON_STORE_RELATION_LESS = 2,
    // The field is greater than the operand.
    OSTRAKON_STORE_RELATION_GREATER = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_store_relation ostrakon_store_relation;
#else
typedef uint32_t ostrakon_store_relation;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

// A voter without a network, in the caller's memory. The type is opaque. Its volume is formatted
// for 0 clients.
typedef struct ostrakon_elector ostrakon_elector;

#if defined(OSTRAKON_KIT)
// A kit with its elector or its mount, in the caller's memory. The type is opaque. A kit lives
// until the machine is reset.
typedef struct ostrakon_kit ostrakon_kit;
#endif

// A mount in the caller's memory. The type is opaque.
typedef struct ostrakon_mount ostrakon_mount;

// A disk request. It must be answered by `ostrakon_handle_disk` within `limit_us`.
typedef struct ostrakon_disk_request {
    // The kind of the request.
    ostrakon_disk_kind kind;
    // Names the request until it is answered.
    uint32_t id;
    // First block.
    uint64_t first_block;
    // Microseconds within which it must be answered.
    uint64_t limit_us;
    // Blocks, 1 to `transfer_blocks`.
    uint32_t count;
    // 1 if a write must be durable when it completes; 0 if it may wait for the next flush.
    uint32_t durable;
} ostrakon_disk_request;

// A test of a disk.
typedef struct ostrakon_disk_test {
    // Handed to both functions; may be null.
    void *context;
    // The clock, as in `ostrakon_platform`.
    uint64_t (*now)(void *context);
    // Carries out a request on this `ostrakon_side`, waits until it ends, and returns an
    // `ostrakon_disk_outcome`. `buffer` holds the bytes of a write, and receives those of a read.
    uint32_t (*carry_out)(void *context,
                          uint32_t side,
                          const struct ostrakon_disk_request *request,
                          uint8_t *buffer);
    // A buffer of `transfer_blocks` blocks.
    uint8_t *buffer;
    // The first block of `transfer_blocks` blocks that the test overwrites.
    uint64_t first_block;
    // The longest time that a request may take.
    uint64_t limit_us;
    // Use a new number for each test, so that blocks left by an earlier test cannot pass this one.
    uint64_t seed;
    // Blocks that one request may span, 1 to 128.
    uint32_t transfer_blocks;
    // 0.
    uint32_t reserved;
} ostrakon_disk_test;

// The details of a failed disk test.
typedef struct ostrakon_disk_violation {
    // Which side saw it: an `ostrakon_side`.
    uint32_t side;
    // DISK_STALE: 1 if the other side had written. This points to a cache that two hosts do not
    // share.
    uint32_t written_by_other;
    // DISK_STALE: the block.
    uint64_t block;
    // DISK_LATE: how long it took.
    uint64_t took_us;
} ostrakon_disk_violation;

// An IP address and a port.
typedef struct ostrakon_address {
    // In network order; the first four bytes for IPv4.
    uint8_t ip[16];
    // Scope of an IPv6 address, else 0.
    uint32_t scope;
    // Port, in host byte order.
    uint16_t port;
    // 4, 6, or 0 for none.
    uint8_t family;
    // 0.
    uint8_t reserved;
} ostrakon_address;

// One candidacy: ordered by term, then rid. Both 0 where there is none. The term is the fencing
// token.
typedef struct ostrakon_ballot {
    // Number of the election.
    uint64_t term;
    // The mount that was elected.
    uint64_t rid;
} ostrakon_ballot;

// A request that reached the server.
typedef struct ostrakon_request {
    // The client that asks.
    uint64_t client;
    // Number of the request in its session.
    uint64_t id;
    // The ballot under which this server acts: its term is the fencing token.
    struct ostrakon_ballot server;
    // The body of the request. It is valid only during the callback.
    const uint8_t *body;
    // Bytes of the body.
    size_t length;
    // The command, from `OSTRAKON_COMMAND_SERVICE`.
    uint16_t command;
    // 0.
    uint8_t reserved[6];
} ostrakon_request;

// A service. All callbacks must be there; none may call the mount back (REENTERED).
typedef struct ostrakon_service {
    // Handed to every callback.
    void *context;
    // This mount leads and has recovered its table; the service may begin.
    void (*started)(void *context, struct ostrakon_ballot server);
    // This mount has stopped leading. The service must stop all its work.
    void (*stopped)(void *context);
    // Executes a request: writes up to `room` bytes of the answer and says how many in `*length`.
    // Returns 0 for done, 1 for an error of the service (in the body), 2 for an unknown command.
    uint32_t (*handle)(void *context,
                       const struct ostrakon_request *request,
                       uint8_t *answer,
                       size_t room,
                       size_t *length);
    // A client left or was evicted: what it held is free.
    void (*client_gone)(void *context, uint64_t client);
} ostrakon_service;

// The choices of a platform for one mount. Fill it with `ostrakon_config_default` first. Times are
// microseconds.
typedef struct ostrakon_config {
    // `sizeof(ostrakon_config)`.
    uint32_t size;
    // Blocks that one disk request may span, 1 to 128. A disk buffer has room for as many.
    uint32_t transfer_blocks;
    // Identity of this mount: random, not 0, never used before.
    uint64_t rid;
    // 32 bytes of the platform's entropy, not all 0, never used before: the keys of every
    // connection come from them.
    uint8_t seed[32];
    // This machine; 0 if it has no identity.
    uint64_t host;
    // This boot of the machine; all 0 if it has no identity.
    uint8_t boot[16];
    // W: the longest time that a write of a living process may take.
    uint64_t write_time_max_us;
    // The failure-detection time, which the heartbeat and the doorbell follow. See
    // docs/firmware/failover.md.
    uint64_t silence_max_us;
    // A client that is known and does not return within this time is evicted.
    uint64_t recovery_time_us;
    // After this time without an answer, a mount that leaves ends, and its record stays. If it
    // cannot stop leading within the same time plus W, its ballot stays, too. 0 waits for ever.
    uint64_t unmount_time_max_us;
    // How long the platform of a leader that resigns or leaves has to step down. A deposed leader
    // has 2 s plus W.
    uint64_t step_down_time_us;
    // A voter: how long one look gives the right to act; 0 promises no lease.
    uint64_t lease_us;
    // A voter under a lease: the longest time until the watchdog resets a frozen leader. 0 if
    // there is none.
    uint64_t linger_us;
    // A voter: how long a predecessor's fence may take. After that, another voter may try.
    uint64_t fence_time_max_us;
    // A voter: largest rate error of a host's clock, in parts per million.
    uint32_t clock_error_ppm;
    // 1 for a voter, 0 for a plain client.
    uint8_t voter;
    // A voter: 1 if this platform can fence others.
    uint8_t can_fence;
    // 0.
    uint8_t reserved[2];
    // A voter: where it listens when it serves.
    struct ostrakon_address server_addr;
    // A voter: what others need to fence it.
    uint8_t fence_param[OSTRAKON_FENCE_PARAM_BYTES];
    // A service of the server beyond electing, or null. The struct is copied, its context is not.
    const struct ostrakon_service *service;
} ostrakon_config;

// Tells this machine whether to lead. Start and stop services by this state, never by an event.
typedef struct ostrakon_leadership {
    // Lead, step down, or neither.
    ostrakon_leadership_kind kind;
    // 0.
    uint32_t reserved;
    // The leader's ballot. Its term only grows, so it can serve as a fencing token.
    struct ostrakon_ballot ballot;
    // The end of the right to act, unless a later turn extends it. Everything that runs because
    // this machine leads must stop by itself by then. Without a lease this is `UINT64_MAX`.
    uint64_t until_us;
    // STEP_DOWN: when the answer is due.
    uint64_t by_us;
} ostrakon_leadership;

// The newest reading of the super block. All fields are 0 before the event STARTED.
typedef struct ostrakon_volume {
    // Identity of the volume.
    uint8_t id[16];
    // The leader that the volume names. It may have died since.
    struct ostrakon_ballot leader;
    // Clients that the volume has room for.
    uint32_t clients_max;
    // Votes that elect a leader.
    uint32_t quorum_count;
} ostrakon_volume;

// The state of a mount or an elector at one moment.
typedef struct ostrakon_status {
    // The value that `follow` would receive now.
    struct ostrakon_leadership leadership;
    // The value that `guard` would receive now.
    uint64_t writes_until_us;
    // The server that this mount is connected to, or the leader that this elector hears, or none.
    struct ostrakon_ballot follows;
    // The volume.
    struct ostrakon_volume volume;
    // Clients that are mounted at this mount's server; 0 without a server.
    uint32_t clients_mounted;
    // 1 once the mount has ended.
    uint32_t ended;
} ostrakon_status;

// An event of a mount. Fields that a kind does not name are 0.
typedef struct ostrakon_event {
    // The kind of the event.
    ostrakon_event_kind kind;
    // The cause or the result.
    ostrakon_detail detail;
    // The ballot that the event is about.
    struct ostrakon_ballot ballot;
    // A second ballot, such as that of a successor.
    struct ostrakon_ballot other;
    // The address of a server.
    struct ostrakon_address address;
    // The rid of a client.
    uint64_t rid;
    // A block of the device.
    uint64_t block;
    // The number of a request.
    uint64_t request;
    // A number, whose meaning depends on `kind` and `detail`.
    uint32_t count;
    // A second number, usually the value that `count` must reach.
    uint32_t needed;
    // Bytes of an answer, or the number of spares.
    uint32_t length;
    // 0.
    uint32_t reserved;
} ostrakon_event;

// A mount to be fenced: it must issue no write any more. `ostrakon_fence_outcome` says what may
// still be under way.
typedef struct ostrakon_fence_request {
    // The victim's ballot.
    struct ostrakon_ballot victim;
    // The machine it runs on.
    uint64_t host;
    // The boot of that machine.
    uint8_t boot[16];
    // Where it listens, or would.
    struct ostrakon_address address;
    // The fencing parameter that the victim published.
    uint8_t fence_param[OSTRAKON_FENCE_PARAM_BYTES];
    // 1 for the first try.
    uint32_t attempt;
    // 0.
    uint32_t reserved;
} ostrakon_fence_request;

// The functions that a port without a network provides. Each has the contract of the function with
// its name in `ostrakon_platform`. Answers go to `ostrakon_elector_handle_...`.
typedef struct ostrakon_elector_platform {
    // Handed to every function; may be null.
    void *context;
    // Reads the clock.
    uint64_t (*now)(void *context);
    // Waits for answers, and hands them over. Null is allowed for `ostrakon_elector_turn`.
    void (*wait)(void *context, struct ostrakon_elector *elector, uint64_t deadline_us);
    // Starts or stops acting as leader.
    uint32_t (*follow)(void *context, const struct ostrakon_leadership *leadership);
    // Sets a watchdog, as `guard` of `ostrakon_platform` does. May be null.
    void (*guard)(void *context, uint64_t until_us);
    // Receives an event.
    void (*tell)(void *context, const struct ostrakon_event *event);
    // Begins to fence a victim.
    uint32_t (*fence)(void *context, const struct ostrakon_fence_request *request);
    // The buffer of the next disk request.
    uint8_t *(*disk_buffer)(void *context);
    // Begins a disk request.
    void (*disk)(void *context, const struct ostrakon_disk_request *request);
} ostrakon_elector_platform;

#if defined(OSTRAKON_KIT)
// The drivers and the functions that a kit needs. The kit copies this structure.
//
// Only `sleep` and the disk's functions may wait. Only `sleep` may call the kit, its elector or its
// mount. No function may leave by `longjmp` or an exception.
typedef struct ostrakon_board {
    // Handed to every function; may be null.
    void *context;
    // Reads a counter that counts up, wraps to 0, and goes on in sleep. Invert the bits of a counter
    // that counts down.
    uint64_t (*counter)(void *context);
    // The counter's bits, from 16 to 64.
    uint32_t counter_bits;
    // The counter's ticks in a second, at least 100.
    uint32_t counter_hz;
    // Reads whole sectors, from `sector` on. Returns an `ostrakon_disk_outcome` within `limit_us`.
    // Any other value counts as FAILED. No cache of this controller may answer. The kit has just
    // written to `bytes`, to detect a part that stays unfilled. So with a data cache, invalidate the
    // buffer before the DMA as well as after it.
    uint32_t (*disk_read)(void *context,
                          uint64_t sector,
                          uint8_t *bytes,
                          size_t length,
                          uint64_t limit_us);
    // Writes whole sectors, and returns as `disk_read` does. The device must be done with the bytes
    // by then. Do not repeat a write whose answer was lost.
    uint32_t (*disk_write)(void *context,
                           uint64_t sector,
                           const uint8_t *bytes,
                           size_t length,
                           uint64_t limit_us);
    // Makes all earlier writes durable, and returns as `disk_read` does.
    uint32_t (*disk_flush)(void *context, uint64_t limit_us);
    // The number of the disk's sectors.
    uint64_t sectors;
    // The size of a sector: 512 or 4096.
    uint32_t sector_bytes;
    // 0.
    uint32_t reserved;
    // The memory of all disk requests, which belongs to the kit from now on. Each request begins at
    // its start, so align it as your DMA needs it.
    uint8_t *disk_buffer;
    // The buffer needs at least `OSTRAKON_BLOCK_BYTES`. 64 blocks make the fastest elections.
    size_t disk_buffer_bytes;
    // Fills `bytes` from a hardware source of random bytes. Returns 0, or 1 if the source fails.
    uint32_t (*random)(void *context, uint8_t *bytes, size_t length);
    // Tells the other controllers how to fence this one. No two machines may have the same.
    uint8_t fence_param[OSTRAKON_FENCE_PARAM_BYTES];
    // Begins to fence another controller, and returns an `ostrakon_fence_outcome`. After PENDING,
    // you must call `ostrakon_kit_handle_fence`, with FAILED if the fence takes too long.
    uint32_t (*fence)(void *context, uint64_t now_us, const struct ostrakon_fence_request *request);
    // Starts or stops the work as leader, and returns an `ostrakon_remains`. Called in each turn.
    uint32_t (*follow)(void *context, uint64_t now_us, const struct ostrakon_leadership *leadership);
    // For `ostrakon_kit_run`: sleeps until there is input, but for at most `time_max_us`, which may
    // be 0. May be null: the kit then polls.
    void (*sleep)(void *context, uint64_t time_max_us);
    // Sets the watchdog of a lease, as `guard` of `ostrakon_platform` does. May be null.
    void (*guard)(void *context, uint64_t now_us, uint64_t until_us);
    // Receives an event. May be null.
    void (*tell)(void *context, const struct ostrakon_event *event);
    // Receives an `ostrakon_kit_error` that does not end the run. May be null.
    void (*warn)(void *context, int32_t error);
    // Says in each turn of an elector which other leader's heartbeat it hears. The ballot is all 0
    // if there is none. May be null.
    void (*hear)(void *context, struct ostrakon_ballot leader);
} ostrakon_board;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A key and its value. A zero byte follows each, so text can be used as a C string. The value is not
// aligned.
typedef struct ostrakon_kv_entry {
    // The whole key, with the prefix.
    const char *key;
    // Its length. A key that was not written from C may contain zero bytes.
    size_t key_length;
    // The value.
    const void *value;
    // Its length.
    size_t value_length;
} ostrakon_kv_entry;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A finding of a verification or a repair. Fields that its kind does not name are 0.
typedef struct ostrakon_kv_damage {
    // What is damaged.
    ostrakon_kv_damage_kind kind;
    // A disk block of 4096 bytes.
    uint64_t block;
    // A key, or the start of a range.
    const char *key;
    // The end of a range. Null if the range has no end.
    const char *below;
} ostrakon_kv_damage;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Receives a finding. It must not call the kit, or keep the pointers. May be null.
typedef void (*ostrakon_kv_report)(void *context, const struct ostrakon_kv_damage *damage);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The memory of a node, and the format of its volume. `OSTRAKON_KV_MEMORY` fills this structure.
typedef struct ostrakon_kv_memory {
    // Aligned to `OSTRAKON_MOUNT_ALIGN`.
    void *start;
    // At least `OSTRAKON_KV_BYTES` of the fields below.
    size_t bytes;
    // The volume takes this much from the start of the disk: 2 MiB to 1 GiB.
    uint64_t volume_bytes;
    // The longest value: up to 16 KiB, and a 512th of the volume.
    size_t value_bytes;
    // The watches that each controller can have at once, up to 4.
    size_t watches;
    // `OSTRAKON_KV_SERIAL`, or `OSTRAKON_KV_TCP(connections)`.
    size_t network;
} ostrakon_kv_memory;
#endif

#if defined(OSTRAKON_KIT)
// The serial port that leads to the other controller. The kit copies this structure. No function
// may call the kit.
typedef struct ostrakon_link {
    // Handed to every function; may be null.
    void *context;
    // Takes at most `length` bytes that have arrived, without waiting. Returns their number, which
    // may be 0. A negative number reports an error, such as an overrun.
    int32_t (*read)(void *context, uint8_t *bytes, size_t length);
    // Sends or queues at most `length` bytes, without waiting. Returns as `read` does.
    int32_t (*write)(void *context, const uint8_t *bytes, size_t length);
    // Begins to send what `write` has queued, without waiting until it is sent. Returns 0, or a
    // negative number after an error. May be null if the port sends by itself.
    int32_t (*flush)(void *context);
    // Receives each change of the link's state. May be null.
    void (*changed)(void *context, ostrakon_link_state state);
    // The speed of the port, at least 9600.
    uint32_t bits_per_second;
    // 0.
    uint32_t reserved;
} ostrakon_link;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The sockets of your TCP stack, such as lwIP. The kit copies this structure, and does all
// buffering and flow control. No function may wait, or call the kit.
//
// A socket is any number from 0 on. Turn Nagle's algorithm off on each. Incoming bytes and
// connections must end the board's `sleep`.
typedef struct ostrakon_tcp {
    // Handed to every function; may be null.
    void *context;
    // Returns a socket that listens at `address`, or -1. Allow the reuse of the address.
    int32_t (*listen)(void *context, const struct ostrakon_address *address);
    // Returns the socket of a connection that waits at `listener`, or -1 if there is none.
    int32_t (*accept)(void *context, int32_t listener);
    // Begins to connect. Returns the socket, or -1.
    int32_t (*connect)(void *context, const struct ostrakon_address *address);
    // Returns 1 if a socket of `connect` is connected, 0 while it tries, and -1 if it has failed.
    int32_t (*is_connected)(void *context, int32_t socket);
    // Takes at most `length` received bytes. Returns their number, 0 if there are none yet, or -1 if
    // the connection has ended.
    int32_t (*read)(void *context, int32_t socket, uint8_t *bytes, size_t length);
    // Sends or queues at most `length` bytes. Returns as `read` does.
    int32_t (*write)(void *context, int32_t socket, const uint8_t *bytes, size_t length);
    // Frees a socket, and still sends what it has queued. Called once for each socket.
    void (*close)(void *context, int32_t socket);
} ostrakon_tcp;
#endif

#if defined(OSTRAKON_KIT)
// The counters of a link. Each number wraps. Many damaged frames and no good ones mean that the two
// speeds differ.
typedef struct ostrakon_link_counters {
    // The frames that arrived whole.
    uint32_t good_frames;
    // The frames that had wrong or missing bytes.
    uint32_t damaged_frames;
    // The frames of this controller that came back.
    uint32_t echoed_frames;
    // How often frames were sent again.
    uint32_t repeats;
    // The errors that the port has reported.
    uint32_t port_errors;
} ostrakon_link_counters;
#endif

// A network request.
typedef struct ostrakon_net_request {
    // The kind of the request.
    ostrakon_net_kind kind;
    // The connection, for CONNECT and CLOSE.
    uint32_t conn;
    // The address, for LISTEN and CONNECT.
    struct ostrakon_address address;
} ostrakon_net_request;

// The functions that a port provides. Only `wait` may block or call the mount. A call from any
// other function returns REENTERED. No function may leave by `longjmp` or an exception.
typedef struct ostrakon_platform {
    // Handed to every function; may be null.
    void *context;
    // Microseconds of one monotonic clock that goes on while the machine is suspended.
    uint64_t (*now)(void *context);
    // Waits until something comes in, or until `deadline_us`; `UINT64_MAX` is for ever. Then hands
    // the mount everything that has come in, by `ostrakon_handle_...`. Limit the amount if a peer
    // can flood you. Null is allowed for `ostrakon_turn`.
    void (*wait)(void *context, struct ostrakon_mount *mount, uint64_t deadline_us);
    // Starts or stops acting as leader. Returns an `ostrakon_remains`, which says what is left of
    // the leadership. Called in each turn.
    uint32_t (*follow)(void *context, const struct ostrakon_leadership *leadership);
    // Receives the time until which this mount may write as leader: 0 while it may not,
    // `UINT64_MAX` without a lease. Use it for a watchdog that resets a frozen machine. After
    // 0, keep the last time for as long as anything of the leadership still runs. May be null.
    void (*guard)(void *context, uint64_t until_us);
    // Receives an event. UNMOUNTED is the last one.
    void (*tell)(void *context, const struct ostrakon_event *event);
    // Listens, begins to connect, or closes. Returns 0, or 1 if listening or connecting failed at
    // once.
    uint32_t (*net)(void *context, const struct ostrakon_net_request *request);
    // Sends a message of at most `OSTRAKON_MESSAGE_BYTES` bytes, or copies it to be sent. Returns
    // 0, or 1 if the connection is gone.
    uint32_t (*send)(void *context, uint32_t conn, const uint8_t *message, size_t length);
    // Entrusts the `OSTRAKON_PROOF_BYTES` bytes of `proof` to a helper that outlives this program.
    // The helper sends them on `conn` when the program has died for any reason, and never before.
    // May be null: other voters then notice the death some seconds later.
    void (*entrust)(void *context, uint32_t conn, const uint8_t *proof);
    // Begins to fence a victim, and returns an `ostrakon_fence_outcome`. After PENDING, you must
    // call `ostrakon_handle_fence`, with FAILED if the fence takes too long. Otherwise the
    // candidate waits for ever.
    uint32_t (*fence)(void *context, const struct ostrakon_fence_request *request);
    // The buffer of the next disk request: `transfer_blocks` blocks that were initialized once, as
    // static memory is. Null while every buffer is in use. Called in each turn, even if no request
    // follows.
    uint8_t *(*disk_buffer)(void *context);
    // Begins a disk request with the buffer that `disk_buffer` gave out last. The buffer holds the
    // bytes of a write. It is free again when `ostrakon_handle_disk` has taken the outcome. After
    // TIMED_OUT it is free only when the device has returned it.
    void (*disk)(void *context, const struct ostrakon_disk_request *request);
} ostrakon_platform;

#if defined(OSTRAKON_STORE)
// A part of an answer. Fields that its kind does not use are 0.
typedef struct ostrakon_store_piece {
    // The kind of the piece.
    ostrakon_store_piece_kind kind;
    // See the kind.
    uint32_t flag;
    // For an item, the revision that made this version. Otherwise see the kind.
    uint64_t revision;
    // For an item, the length of its whole value. Otherwise see the kind.
    uint64_t number;
    // The revision that created the key. For a lock, this is the fencing token.
    uint64_t created;
    // The number of puts since the key was created.
    uint64_t version;
    // The lease, or 0.
    uint64_t lease;
    // The key.
    const uint8_t *key;
    // Bytes of `key`.
    size_t key_length;
    // The beginning of an item's value. Pieces of the kind VALUE bring the rest.
    const uint8_t *value;
    // Bytes of `value`.
    size_t value_length;
} ostrakon_store_piece;
#endif

#if defined(OSTRAKON_STORE)
// The functions that a user of the store provides. All are required. None may call the mount: note
// what to do, and do it in `wait`.
typedef struct ostrakon_store_user {
    // Handed to every function; may be null.
    void *context;
    // Takes the next piece of an answer. The piece and its bytes are valid only during the call.
    void (*piece)(void *context, uint32_t lane, const struct ostrakon_store_piece *piece);
    // The answer is complete, or the request has failed. The lane is free again. `end` says what
    // `number` means.
    void (*ended)(void *context, uint32_t lane, ostrakon_store_end end, uint64_t number);
    // Returns 1 if `send` can take a long message on `conn` now, and a few short ones after it.
    // Otherwise returns 0. Then a turn is due when there is room again.
    uint32_t (*has_room)(void *context, uint32_t conn);
} ostrakon_store_user;
#endif

#if defined(OSTRAKON_STORE)
// A set of keys.
typedef struct ostrakon_store_keys {
    // At most 512 bytes.
    const uint8_t *key;
    // Bytes of `key`.
    size_t length;
    // An `ostrakon_store_keys_kind`.
    uint32_t kind;
} ostrakon_store_keys;
#endif

#if defined(OSTRAKON_STORE)
// A condition of a transaction. It must hold for each of its keys.
typedef struct ostrakon_store_compare {
    // The keys.
    struct ostrakon_store_keys keys;
    // An `ostrakon_store_field`.
    uint32_t field;
    // An `ostrakon_store_relation`.
    uint32_t relation;
    // The operand of every field but VALUE.
    uint64_t number;
    // The operand of VALUE.
    const uint8_t *value;
    // Bytes of `value`.
    size_t value_length;
} ostrakon_store_compare;
#endif

#if defined(OSTRAKON_STORE)
// An operation of a transaction. Fields that its kind does not use are ignored.
typedef struct ostrakon_store_op {
    // The keys.
    struct ostrakon_store_keys keys;
    // An `ostrakon_store_op_kind`.
    uint32_t kind;
    // PUT and DELETE: 1 if the answer shall have the earlier versions.
    uint32_t previous;
    // GET: the revision to read, or 0 for the newest.
    uint64_t revision;
    // GET: the most keys to read, or 0 for all.
    uint64_t limit;
    // PUT: the lease, or 0.
    uint64_t lease;
    // PUT: the value.
    const uint8_t *value;
    // Bytes of `value`.
    size_t value_length;
} ostrakon_store_op;
#endif

#if defined(OSTRAKON_STORE)
// A transaction. It carries out `then` if all compares hold, and `otherwise` if one does not.
typedef struct ostrakon_store_txn {
    // The conditions.
    const struct ostrakon_store_compare *compares;
    // Elements of `compares`.
    size_t compares_count;
    // The operations if all conditions hold.
    const struct ostrakon_store_op *then;
    // Elements of `then`.
    size_t then_count;
    // The operations if a condition does not hold.
    const struct ostrakon_store_op *otherwise;
    // Elements of `otherwise`.
    size_t otherwise_count;
} ostrakon_store_txn;
#endif

// A volume to be laid out.
typedef struct ostrakon_new_volume {
    // Identity of the volume: random bytes.
    uint8_t id[16];
    // Secret of the volume: random bytes.
    uint8_t key[32];
    // Blocks of the device.
    uint64_t device_blocks;
    // Clients to make room for. With 0, the volume is for electors.
    uint32_t clients_max;
    // Votes that elect a leader, from 1 to 16.
    uint16_t quorum_count;
    // 0.
    uint16_t reserved;
} ostrakon_new_volume;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Tests whether a disk meets the assumptions of the election. Returns NONE if it does. Else it
// returns DISK_FAILED, DISK_LATE or DISK_STALE, and says more in `*found`, which may be null.
// docs/firmware/porting.md says what no test can find.
//
// `test` is null or points to an `ostrakon_disk_test`, whose functions take its context; `found`
// is null or points to an `ostrakon_disk_violation`.
ostrakon_error ostrakon_test_disk(const struct ostrakon_disk_test *test,
                                  struct ostrakon_disk_violation *found);

// Sets the `ostrakon_peer_signal` of a voter. With a kit, use `ostrakon_kit_set_peer_signal`.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_set_peer_signal(struct ostrakon_mount *mount,
                                        uint64_t now_us,
                                        uint32_t level);

// Like `ostrakon_set_peer_signal`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_set_peer_signal(struct ostrakon_elector *elector,
                                                uint64_t now_us,
                                                uint32_t level);

// With 1, a leader writes its heartbeat only every 5 s while its peer signal is ALIVE. A failure that
// the standby's signal misses then takes 12 s to detect. Each start resets this to 0.
//
// Allow this only if all electors have release 0.6.0 or later. An older one may fence such a leader.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_allow_slow_heartbeat(struct ostrakon_elector *elector,
                                                     uint8_t allowed);

// Fills `config` with the default times of an elector that can fence, without a rid and a seed.
//
// `config` is null or points to an `ostrakon_config`.
ostrakon_error ostrakon_elector_config_default(struct ostrakon_config *config);

// Starts an elector in `bytes` bytes of `memory`, and sets `*elector` to the same address. The
// memory must not move until `ostrakon_elector_release`.
//
// An elector ignores `voter`, `server_addr` and `service` of `config`. Leave
// `recovery_time_us` at its default, because 0 is refused.
//
// `memory` is null or points to `bytes` bytes; `config` and `elector` are null or valid pointers.
ostrakon_error ostrakon_elector_start(void *memory,
                                      size_t bytes,
                                      uint64_t now_us,
                                      const struct ostrakon_config *config,
                                      struct ostrakon_elector **elector);

// Like `ostrakon_handle_disk`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
// `bytes` is null or points to `length` bytes.
ostrakon_error ostrakon_elector_handle_disk(struct ostrakon_elector *elector,
                                            uint64_t now_us,
                                            uint32_t id,
                                            uint32_t outcome,
                                            const uint8_t *bytes,
                                            size_t length);

// Like `ostrakon_handle_fence`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_handle_fence(struct ostrakon_elector *elector,
                                             uint64_t now_us,
                                             struct ostrakon_ballot victim,
                                             uint32_t outcome);

// Like `ostrakon_set_eagerness`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_set_eagerness(struct ostrakon_elector *elector, uint32_t eagerness);

// Like `ostrakon_resign`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_resign(struct ostrakon_elector *elector, uint64_t now_us);

// Like `ostrakon_unmount`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_unmount(struct ostrakon_elector *elector, uint64_t now_us);

// Like `ostrakon_force`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_force(struct ostrakon_elector *elector);

// Like `ostrakon_read_status`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
// `status` is null or points to an `ostrakon_status`.
ostrakon_error ostrakon_elector_read_status(struct ostrakon_elector *elector,
                                            uint64_t now_us,
                                            struct ostrakon_status *status);

// Like `ostrakon_release`.
//
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_release(struct ostrakon_elector *elector);

// Like `ostrakon_run`. Call `ostrakon_elector_release` afterwards.
//
// `elector` is null or comes from `ostrakon_elector_start`; the other pointers are null or valid.
ostrakon_error ostrakon_elector_run(struct ostrakon_elector *elector,
                                    const struct ostrakon_elector_platform *platform,
                                    ostrakon_detail *how);

// Like `ostrakon_turn`.
//
// `elector` is null or comes from `ostrakon_elector_start`; the other pointers are null or valid.
ostrakon_error ostrakon_elector_turn(struct ostrakon_elector *elector,
                                     const struct ostrakon_elector_platform *platform,
                                     uint64_t *deadline_us);

// The text of an `ostrakon_error`, as a static C string. Any value is allowed.
const char *ostrakon_error_text(int32_t error);

// The texts of an event's kind and detail, as static C strings. Any values are allowed. Some
// events differ only in their `count`, so prefer `ostrakon_event_describe`.
//
// `kind_text` and `detail_text` are null or lead to a `const char *`.
void ostrakon_event_text(uint32_t kind,
                         uint32_t detail,
                         const char **kind_text,
                         const char **detail_text);

// The texts of an event, as static C strings. `*detail_text` is empty if there is nothing to add.
//
// `event` is null or valid; `kind_text` and `detail_text` are null or lead to a `const char *`.
void ostrakon_event_describe(const struct ostrakon_event *event,
                             const char **kind_text,
                             const char **detail_text);

// A disk request ended with `outcome`, an `ostrakon_disk_outcome`. After a successful read,
// `bytes` holds the whole range. Otherwise it is null.
//
// `mount` is null or comes from `ostrakon_start`; `bytes` is null or points to `length` bytes.
ostrakon_error ostrakon_handle_disk(struct ostrakon_mount *mount,
                                    uint64_t now_us,
                                    uint32_t id,
                                    uint32_t outcome,
                                    const uint8_t *bytes,
                                    size_t length);

// Whether a connection that waits to be accepted may come in now. NOTHING: leave it in the
// system's queue, and ask again after any input, and after some milliseconds.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_may_accept(struct ostrakon_mount *mount, uint64_t now_us);

// A connection came in; its name is put into `*conn`. NOTHING: no room, close it.
//
// `mount` is null or comes from `ostrakon_start`; `conn` is null or points to a `uint32_t`.
ostrakon_error ostrakon_handle_accept(struct ostrakon_mount *mount,
                                      uint64_t now_us,
                                      uint32_t *conn);

// A requested connection is established.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_handle_connected(struct ostrakon_mount *mount,
                                         uint64_t now_us,
                                         uint32_t conn);

// A connection is gone, or could not be made; its name is free again.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_handle_closed(struct ostrakon_mount *mount, uint64_t now_us, uint32_t conn);

// Bytes that came in on a connection, from the first one not yet consumed. The mount consumes
// `*consumed` of them, and may change those. Offer at least `OSTRAKON_MESSAGE_BYTES` if that much
// has come in. Offer nothing while more than `OSTRAKON_MESSAGE_BYTES` wait to be sent on this
// connection.
//
// `mount` is null or comes from `ostrakon_start`; `bytes` is null or points to `length` bytes;
// `consumed` is null or points to a `size_t`.
ostrakon_error ostrakon_handle_bytes(struct ostrakon_mount *mount,
                                     uint64_t now_us,
                                     uint32_t conn,
                                     uint8_t *bytes,
                                     size_t length,
                                     size_t *consumed);

// Takes the outcome of a fence for which `fence` returned PENDING. `outcome` is any other
// `ostrakon_fence_outcome`.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_handle_fence(struct ostrakon_mount *mount,
                                     uint64_t now_us,
                                     struct ostrakon_ballot victim,
                                     uint32_t outcome);

// Sends a request to the server's service; the event ANSWERED with `*request` follows, across any
// number of fail-overs. Returns NOT_NOW while too many requests are under way or when the mount is
// leaving.
//
// `mount` is null or comes from `ostrakon_start`; `body` is null or points to `length` bytes;
// `request` is null or points to a `uint64_t`.
ostrakon_error ostrakon_submit(struct ostrakon_mount *mount,
                               uint16_t command,
                               const uint8_t *body,
                               size_t length,
                               uint64_t *request);

// Copies the body of the answer that the event ANSWERED announced, and puts its length into
// `*copied`.
//
// `mount` is null or comes from `ostrakon_start`; `body` is null or points to `length` bytes;
// `copied` is null or points to a `size_t`.
ostrakon_error ostrakon_answer(struct ostrakon_mount *mount,
                               uint64_t request,
                               uint8_t *body,
                               size_t length,
                               size_t *copied);

#if defined(OSTRAKON_KIT)
// Starts the kit's elector or mount, with a new rid. Call it again after a run has ended as
// WAS_EVICTED or WAS_SUPERSEDED. Returns IN_USE during a run.
//
// The kit ignores `rid`, `seed` and `transfer_blocks` of `config`. Leave `fence_param` all 0,
// because the board has it.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `config` is null or valid.
int32_t ostrakon_kit_start(struct ostrakon_kit *kit, const struct ostrakon_config *config);
#endif

#if defined(OSTRAKON_KIT)
// Runs one turn, for firmware that has its own loop or task. The turn never sleeps, but waits for
// at most one disk request. The next turn is due after `*sleep_us`, when the link receives a byte,
// or after any other call to the kit, its elector or its mount.
//
// NOTHING: the run has ended. Unless `how` is null, it then receives the `detail` of the event
// UNMOUNTED. After DISK_LOST or CLOCK_LOST, reset the machine. Each later turn returns the same.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; the other pointers are null or valid.
int32_t ostrakon_kit_turn(struct ostrakon_kit *kit, uint64_t *sleep_us, ostrakon_detail *how);
#endif

#if defined(OSTRAKON_KIT)
// Runs turns until the run has ended, and calls the board's `sleep` between them. Returns 0 where
// `ostrakon_kit_turn` returns NOTHING.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `how` is null or valid.
int32_t ostrakon_kit_run(struct ostrakon_kit *kit, ostrakon_detail *how);
#endif

#if defined(OSTRAKON_KIT)
// Takes the outcome of a fence for which the board's `fence` has returned PENDING.
//
// `kit` is null or comes from `ostrakon_kit_init_...`.
int32_t ostrakon_kit_handle_fence(struct ostrakon_kit *kit,
                                  struct ostrakon_ballot victim,
                                  uint32_t outcome);
#endif

#if defined(OSTRAKON_KIT)
// Leaves cleanly, so that the others need no fence. Go on with the turns until the run has ended.
//
// `kit` is null or comes from `ostrakon_kit_init_...`.
int32_t ostrakon_kit_unmount(struct ostrakon_kit *kit);
#endif

#if defined(OSTRAKON_KIT)
// Reads the kit's clock, for the calls of its elector or its mount that take `now_us`.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `now_us` is null or valid.
int32_t ostrakon_kit_now(struct ostrakon_kit *kit, uint64_t *now_us);
#endif

#if defined(OSTRAKON_KIT)
// Sets the `ostrakon_peer_signal` for the next turns, and for later starts. Call it between turns or
// from `sleep`, never from an interrupt.
//
// `kit` is null or comes from `ostrakon_kit_init_...` or `ostrakon_kv_start_...`.
int32_t ostrakon_kit_set_peer_signal(struct ostrakon_kit *kit,
                                     uint32_t level);
#endif

#if defined(OSTRAKON_KIT)
// The scheduler ticks to block for a sleep of `time_max_us`, at most 65,534. Do not block for 0, and do
// not add a tick, which would delay every disk request. Returns 0 if `tick_hz` is 0.
uint32_t ostrakon_kit_ticks(uint64_t time_max_us,
                            uint32_t tick_hz);
#endif

#if defined(OSTRAKON_KIT)
// Makes the kit of an elector in `bytes` bytes of `memory`, and sets `*kit` to the same address.
// The memory has `OSTRAKON_KIT_ELECTOR_BYTES` bytes, and must not move.
//
// `memory` is null or points to `bytes` bytes; `board` and `kit` are null or valid pointers.
int32_t ostrakon_kit_init_elector(void *memory,
                                  size_t bytes,
                                  const struct ostrakon_board *board,
                                  struct ostrakon_kit **kit);
#endif

#if defined(OSTRAKON_KIT)
// The kit's elector, for calls such as `ostrakon_elector_resign`. Its address stays the same at
// each start. Leave its turns and its disk to the kit.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `elector` is null or valid.
int32_t ostrakon_kit_elector(struct ostrakon_kit *kit, struct ostrakon_elector **elector);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Reads the value of a key into `capacity` bytes at `value`, or returns NOT_FOUND. `*length` receives
// its length, also with BUFFER_TOO_SMALL.
//
// Like each read and write, this makes turns until the answer is there, also across a failover, and
// waits in the board's `sleep`.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_get(struct ostrakon_kit *kit,
                        const char *key,
                        void *value,
                        size_t capacity,
                        size_t *length);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Sets the value of a key. A write that returns 0 is durable, and was applied exactly once.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_put(struct ostrakon_kit *kit,
                        const char *key,
                        const void *value,
                        size_t length);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Deletes a key, or returns NOT_FOUND.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_delete(struct ostrakon_kit *kit, const char *key);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Atomically deletes all keys that begin with `prefix`.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_delete_prefix(struct ostrakon_kit *kit, const char *prefix);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Sets a key to `new_value` if its value is `old_value`, or returns MISMATCH. A null value of length 0
// stands for a key that does not exist.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_compare_and_swap(struct ostrakon_kit *kit,
                                     const char *key,
                                     const void *old_value,
                                     size_t old_length,
                                     const void *new_value,
                                     size_t new_length);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Calls `visit` for each key that begins with `prefix`, in byte order and from one snapshot. `visit`
// must not call the kit, or keep the pointers.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_list(struct ostrakon_kit *kit,
                         const char *prefix,
                         void (*visit)(void *context, const struct ostrakon_kv_entry *entry),
                         void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Begins to watch the keys that begin with `prefix`, without waiting, and sets `*watch`. The watch
// reports the existing keys, and then each change.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_watch(struct ostrakon_kit *kit, const char *prefix, uint32_t *watch);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Takes the next change that has arrived, without waiting. The pointers in `*entry` are valid until
// the next call to the kit. After an error `*change` is NONE, and the watch starts over with RESET.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_next_change(struct ostrakon_kit *kit,
                                uint32_t watch,
                                ostrakon_kv_change *change,
                                struct ostrakon_kv_entry *entry);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Ends a watch.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_unwatch(struct ostrakon_kit *kit, uint32_t watch);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Keeps the node running between calls: makes one turn, and then calls the board's `sleep` for at most
// `time_max_us`, or for 0 while a watch has changes. Each error of the node is final: reset the machine.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_wait(struct ostrakon_kit *kit,
                         uint64_t time_max_us);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Sets how long later calls wait for an answer. The default is 60 s.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_set_timeout(struct ostrakon_kit *kit, uint64_t timeout_us);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Begins a switchover to the other controller, if this one leads.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_resign(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Says with 1 or 0 whether this controller has its carrier and its address. A leader without them hands
// over to a controller that has them.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_set_reachable(struct ostrakon_kit *kit,
                                  uint8_t is_reachable);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Links the code for verification, repair and factory reset. The leader carries these out, so call
// this on both controllers, right after the start. Once the volume is open, it returns NO_MAINTENANCE.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_enable_maintenance(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Forbids automatic formatting, for a commissioned unit. On a blank disk, calls then return DISK_BLANK,
// and only `ostrakon_kv_reformat` formats it. Call this on both controllers, right after the start.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_forbid_formatting(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Reads the whole store from the disk. Returns 0 if it is intact, and DAMAGED after it has reported
// the damage.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_verify(struct ostrakon_kit *kit, ostrakon_kv_report report, void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Drops the damaged keys, which it reports, and keeps the others. Returns DAMAGED if the store is
// beyond this repair.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_repair(struct ostrakon_kit *kit, ostrakon_kv_report report, void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Deletes all keys, and overwrites their blocks. Both controllers keep running, and a reset that a
// power cut interrupts resumes by itself. Returns DAMAGED if a block could not be overwritten.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_factory_reset(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// After DISK_FOREIGN or DISK_CORRUPT: fences the other controller, erases the disk, and formats it.
// After DISK_BLANK it only formats. A volume that opens is left as it is.
// `peer` has the first `length` bytes of the other `fence_param`.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_reformat(struct ostrakon_kit *kit, const uint8_t *peer, size_t length);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Starts one controller of a pair with a serial link, and sets `*kit`. This does no I/O: the node
// opens the volume, or formats a blank disk, once it runs. It remounts by itself after an eviction.
//
// `slot` is 1 on one controller and 2 on the other. `config` is null for the default times, or comes
// from `ostrakon_config_default`. Its `voter` and `service` are ignored.
//
// The kit takes the calls `ostrakon_kv_...`, and `ostrakon_kit_turn`, `_run`, `_handle_fence`,
// `_unmount`, `_now`, `_set_peer_signal` and `_link_counters`.
//
// The pointers are null or valid.
int32_t ostrakon_kv_start_serial(const struct ostrakon_kv_memory *memory,
                                 const struct ostrakon_board *board,
                                 const struct ostrakon_link *link,
                                 uint32_t slot,
                                 const struct ostrakon_config *config,
                                 struct ostrakon_kit **kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Like `ostrakon_kv_start_serial`, on your TCP stack. `config` must have the `server_addr` at which
// this controller listens while it leads.
//
// The pointers are null or valid.
int32_t ostrakon_kv_start_tcp(const struct ostrakon_kv_memory *memory,
                              const struct ostrakon_board *board,
                              const struct ostrakon_tcp *tcp,
                              uint32_t slot,
                              const struct ostrakon_config *config,
                              struct ostrakon_kit **kit);
#endif

#if defined(OSTRAKON_KIT)
// Makes the kit of a mount in `bytes` bytes of `memory`, and sets `*kit` to the same address. The
// memory has `OSTRAKON_KIT_MOUNT_BYTES(clients)` bytes, and must not move. `clients` is as for
// `ostrakon_start`.
//
// The link joins exactly two controllers, so format their volume with a `quorum_count` of 1.
//
// `memory` is null or points to `bytes` bytes; `board`, `link` and `kit` are null or valid pointers.
int32_t ostrakon_kit_init_mount(void *memory,
                                size_t bytes,
                                uint32_t clients,
                                const struct ostrakon_board *board,
                                const struct ostrakon_link *link,
                                struct ostrakon_kit **kit);
#endif

#if defined(OSTRAKON_KIT)
// The kit's mount, for calls such as `ostrakon_resign` and those of the store. Its address stays the
// same at each start. Leave its turns, its disk and its connections to the kit.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `mount` is null or valid.
int32_t ostrakon_kit_mount(struct ostrakon_kit *kit,
                           struct ostrakon_mount **mount);
#endif

#if defined(OSTRAKON_KIT)
// Reads the counters of the link of a mount's kit.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `counters` is null or valid.
int32_t ostrakon_kit_link_counters(struct ostrakon_kit *kit,
                                   struct ostrakon_link_counters *counters);
#endif

// Stops leading, cleanly, and leaves the next election to others for a while; the mount goes on.
// STEP_DOWN follows if this machine leads.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_resign(struct ostrakon_mount *mount, uint64_t now_us);

// Sets the `ostrakon_eagerness` for later elections. Does not end a leadership or a candidacy.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_set_eagerness(struct ostrakon_mount *mount, uint32_t eagerness);

// Sets whether this leader does useful work even if no other mount reaches it. With 1, the leader
// does not yield because its `server_addr` may be wrong. The default is 0.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_set_useful_alone(struct ostrakon_mount *mount, uint8_t useful);

// Sets whether this voter has its link and its address. The default is 1. With 0, a leader resigns
// as soon as a reachable voter can take over, and stays otherwise. Another voter leads only if no
// reachable one does.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_set_reachable(struct ostrakon_mount *mount,
                                      uint64_t now_us,
                                      uint8_t reachable);

// Fills `config` with default times, as a plain client without a rid.
//
// `config` is null or points to an `ostrakon_config`.
ostrakon_error ostrakon_config_default(struct ostrakon_config *config);

// Starts a mount in `bytes` bytes of `memory`, and sets `*mount` to the same address. The memory
// must be aligned to `OSTRAKON_MOUNT_ALIGN`, and must not move until `ostrakon_release`.
//
// For a voter, `clients` is at least the number that the volume was formatted for. For a plain
// client it is 0.
//
// `memory` is null or points to `bytes` bytes; `config` and `mount` are null or valid pointers.
ostrakon_error ostrakon_start(void *memory,
                              size_t bytes,
                              uint32_t clients,
                              uint64_t now_us,
                              const struct ostrakon_config *config,
                              struct ostrakon_mount **mount);

// Leaves cleanly: the event UNMOUNTED ends the mount. Can be called at any time. A leader is told
// to step down first, and serves until that was answered.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_unmount(struct ostrakon_mount *mount, uint64_t now_us);

// Leaves at once: every connection is closed and the device dropped. A leader is fenced by the
// next one. No STEP_DOWN follows. Before you start another mount, stop everything that runs
// because this machine led, or reset the machine.
//
// As for `ostrakon_unmount`.
ostrakon_error ostrakon_force(struct ostrakon_mount *mount);

// Wipes the memory of a mount, and gives it back. Returns NOT_ENDED if the mount has not ended.
//
// As for `ostrakon_unmount`.
ostrakon_error ostrakon_release(struct ostrakon_mount *mount);

// The server that this mount is connected to. Returns NOTHING if there is none. The address has
// family 0 for the mount's own server.
//
// As for `ostrakon_unmount`; `server` is null or points to an `ostrakon_ballot`, and `address` to
// an `ostrakon_address`.
ostrakon_error ostrakon_connected_to(struct ostrakon_mount *mount,
                                     struct ostrakon_ballot *server,
                                     struct ostrakon_address *address);

// Runs a mount until it has ended. Unless `how` is null, it receives the `detail` of the event
// UNMOUNTED. Call `ostrakon_release` afterwards.
//
// `mount` is null or comes from `ostrakon_start`; `platform` is null or points to an
// `ostrakon_platform`, and `how` is null or points to an `ostrakon_detail`.
ostrakon_error ostrakon_run(struct ostrakon_mount *mount,
                            const struct ostrakon_platform *platform,
                            ostrakon_detail *how);

// Runs one turn, for a platform that has its own main loop. Pass all input to the mount first. The
// turn handles time-outs, and calls the platform's functions for all work that is due. The next
// turn is due at `*deadline_us`, or when something comes in; `UINT64_MAX` is never. NOTHING: the
// mount has ended.
//
// `mount` is null or comes from `ostrakon_start`; `platform` is null or points to an
// `ostrakon_platform`, and `deadline_us` is null or points to a `uint64_t`.
ostrakon_error ostrakon_turn(struct ostrakon_mount *mount,
                             const struct ostrakon_platform *platform,
                             uint64_t *deadline_us);

// Fills `*status`. Changes nothing, so no turn is due afterwards.
//
// `mount` is null or comes from `ostrakon_start`; `status` is null or points to an
// `ostrakon_status`.
ostrakon_error ostrakon_read_status(struct ostrakon_mount *mount,
                                    uint64_t now_us,
                                    struct ostrakon_status *status);

#if defined(OSTRAKON_STORE)
// Copies the functions of `user` into the mount. Call it before the first request. Returns
// PLATFORM_FUNCTION if a function is null.
//
// `mount` is null or comes from `ostrakon_start`; `user` is null or points to an
// `ostrakon_store_user`.
ostrakon_error ostrakon_store_attach(struct ostrakon_mount *mount,
                                     const struct ostrakon_store_user *user);
#endif

#if defined(OSTRAKON_STORE)
// Sends an encoded request on a free lane. The store carries it out once, across any number of
// fail-overs. A turn is due at once. Returns NOT_NOW if the lane is busy, and PLATFORM_FUNCTION
// without `ostrakon_store_attach`.
//
// If the mount ends first, `ended` is not called, and the request may have been carried out.
//
// `mount` is null or comes from `ostrakon_start`; `request` is null or points to `length` bytes.
// These bytes are not copied. They must stay unchanged until `ended`, `ostrakon_store_cancel` or
// `ostrakon_release`.
ostrakon_error ostrakon_store_begin(struct ostrakon_mount *mount,
                                    uint32_t lane,
                                    const uint8_t *request,
                                    size_t length);
#endif

#if defined(OSTRAKON_STORE)
// Frees a lane at once, without a call of `ended`. This is how a watch ends. Any other request may
// still be carried out. A turn is due at once.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_store_cancel(struct ostrakon_mount *mount, uint32_t lane);
#endif

#if defined(OSTRAKON_STORE)
// The lease that ends when this mount leaves or is evicted. A lock is a key with this lease.
//
// `mount` is null or comes from `ostrakon_start`; `lease` is null or points to a `uint64_t`.
ostrakon_error ostrakon_store_mount_lease(struct ostrakon_mount *mount, uint64_t *lease);
#endif

#if defined(OSTRAKON_STORE)
// Writes the request for an `ostrakon_store_control` into `buffer`, and sets `*length`. After
// BUFFER_TOO_SMALL, `*length` is the room that is needed.
//
// `buffer` is null or points to `room` bytes; `length` is null or points to a `size_t`.
ostrakon_error ostrakon_store_encode_control(uint32_t control,
                                             uint64_t number,
                                             uint8_t *buffer,
                                             size_t room,
                                             size_t *length);
#endif

#if defined(OSTRAKON_STORE)
// Like `ostrakon_store_encode_control`, for a watch. The watch reports each change of `keys` from
// revision `from` on; 0 means the next one. With `previous` 1, the earlier version of a key comes
// before each change.
//
// `keys` is null or points to valid keys, whose bytes lie outside `buffer`.
ostrakon_error ostrakon_store_encode_watch(const struct ostrakon_store_keys *keys,
                                           uint64_t from,
                                           uint32_t previous,
                                           uint8_t *buffer,
                                           size_t room,
                                           size_t *length);
#endif

#if defined(OSTRAKON_STORE)
// Like `ostrakon_store_encode_control`, for a transaction. Returns UNKNOWN_VALUE if a list is
// longer than `OSTRAKON_STORE_LIST_LENGTH`, or if a PUT does not name one key.
//
// `txn` is null or points to a valid transaction, whose keys and values lie outside `buffer`.
ostrakon_error ostrakon_store_encode_txn(const struct ostrakon_store_txn *txn,
                                         uint8_t *buffer,
                                         size_t room,
                                         size_t *length);
#endif

// Formats a volume. The old content of the device is lost, so check first that it is not needed.
//
// `write` writes one block, and returns 0 when it is durable. Any other value ends the call with
// DISK_FAILED. `block` is a buffer of `OSTRAKON_BLOCK_BYTES`, which is passed to `write`.
//
// `volume` is null or points to an `ostrakon_new_volume`; `block` is null or points to
// `OSTRAKON_BLOCK_BYTES` bytes; `write` takes `context`.
ostrakon_error ostrakon_format(const struct ostrakon_new_volume *volume,
                               uint8_t *block,
                               void *context,
                               uint32_t (*write)(void *context, uint64_t at, const uint8_t *block));

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* OSTRAKON_H */
