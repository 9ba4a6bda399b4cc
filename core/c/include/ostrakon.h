/* ostrakon: leader election and a key-value store on a shared block device.
 *
 * Recommended calls. Use the first group that fits.
 *
 * 1. A controller pair with a key-value store (library features `kit` and `store`):
 *      OSTRAKON_KV_MEMORY, ostrakon_board                declare the memory and your drivers
 *      ostrakon_kv_start_serial, ostrakon_kv_start_tcp   start the node; it formats a blank disk
 *      ostrakon_kv_get, ostrakon_kv_put                  read and write, on either controller
 *      ostrakon_kv_transaction                           change several keys atomically
 *      ostrakon_kv_watch, ostrakon_kv_next_change        receive changes
 *      ostrakon_kv_wait                                  keep the node running between calls
 *      ostrakon_kv_share_ordered                         let any task of an RTOS make calls
 *
 * 2. Leader election only, with a blocking disk driver (feature `kit`):
 *      ostrakon_kit_init_formatting_elector              with a serial link: ostrakon_kit_init_mount
 *      ostrakon_elector_config_default                   with a serial link: ostrakon_config_default
 *      ostrakon_kit_start                                start the elector or the mount
 *      ostrakon_kit_run                                  or ostrakon_kit_turn in your own loop
 *      ostrakon_kit_switch_over, _leave_for_update       for an elector's planned handover
 *    On a 32 KiB FRAM, begin with ostrakon_kit_init_shared_memory. ostrakon_kit_load and
 *    ostrakon_kit_save then share one settings record. ostrakon_pin_board_init adds a fence and a bus
 *    arbiter from GPIO pins, and ostrakon_i2c_fram_init or ostrakon_spi_fram_init the driver.
 *
 * 3. Your own asynchronous I/O: fill in an ostrakon_platform, and call ostrakon_config_default,
 *    ostrakon_start, ostrakon_run and ostrakon_release. Without a network, use
 *    ostrakon_elector_platform and the ostrakon_elector_... calls.
 *
 * In groups 2 and 3, ostrakon_config_default configures a plain client. For a voter, set voter = 1,
 * server_addr, and can_fence = 1 or a lease_us. Its `clients` must be at least the volume's clients_max.
 *
 * Define OSTRAKON_KIT and OSTRAKON_STORE before including this file, to match the library's features.
 * OSTRAKON_DURABLE adds the ostrakon_durable_... calls, which run your own server on the leader.
 *
 * Calls that can fail return an error code: 0 (OSTRAKON_ERROR_NONE) on success, and
 * OSTRAKON_ERROR_NOTHING if there is nothing to return. ostrakon_error_text describes any code. Only
 * one thread at a time may use a handle, except after ostrakon_kv_share_ordered. The library never allocates
 * and has no global state.
 * Times named ..._us are in microseconds, on a monotonic clock that keeps running during suspend.
 *
 * Misuse, such as a missing callback, a null pointer or a wrong size, returns an error. The library cannot
 * detect a buffer that is smaller than the size passed with it, or two threads that use one handle at once.
 * Memory that still holds a kit or a mount from before a warm restart counts as in use: clear its first
 * eight bytes.
 *
 * Terms:
 *      mount     a node with a network: a voter, or a plain client that does not vote
 *      elector   a voter without a network
 *      server    the leader
 *      rid       a node's random ID, new at every start
 *      ballot    an election term, and the rid of its candidate
 *      victim    a former leader that is being fenced
 *      turn      one event loop iteration
 *      W         write_time_max_us: the longest that a disk write may stay in flight
 *
 * Guides: docs/firmware/store.md and docs/firmware/c.md in the repository.
 * Generated from the Rust sources of ostrakon-c; do not edit.
 */

#ifndef OSTRAKON_H
#define OSTRAKON_H

#include <stddef.h>
#include <stdint.h>
#if UINTPTR_MAX > 0xffffffffu
#define OSTRAKON_POINTERS_OF_64_BITS
#endif

/* The symbols of the initializing calls end with the version. An undefined reference to one of them means
 * that the library has another version than this header, or lacks a feature. */
#define OSTRAKON_LINK_NAME_(name) \
    OSTRAKON_EXPAND_(name, OSTRAKON_VERSION_MAJOR, OSTRAKON_VERSION_MINOR, OSTRAKON_VERSION_PATCH)
#define OSTRAKON_EXPAND_(name, major, minor, patch) OSTRAKON_JOIN_(name, major, minor, patch)
#define OSTRAKON_JOIN_(name, major, minor, patch) name##_##major##_##minor##_##patch
#define ostrakon_config_default OSTRAKON_LINK_NAME_(ostrakon_config_default)
#define ostrakon_start OSTRAKON_LINK_NAME_(ostrakon_start)
#define ostrakon_format OSTRAKON_LINK_NAME_(ostrakon_format)
#define ostrakon_elector_config_default OSTRAKON_LINK_NAME_(ostrakon_elector_config_default)
#define ostrakon_elector_start OSTRAKON_LINK_NAME_(ostrakon_elector_start)
#define ostrakon_kit_init_elector OSTRAKON_LINK_NAME_(ostrakon_kit_init_elector)
#define ostrakon_kit_init_formatting_elector OSTRAKON_LINK_NAME_(ostrakon_kit_init_formatting_elector)
#define ostrakon_kit_init_mount OSTRAKON_LINK_NAME_(ostrakon_kit_init_mount)
#define ostrakon_kit_init_shared_memory OSTRAKON_LINK_NAME_(ostrakon_kit_init_shared_memory)
#define ostrakon_pin_board_init OSTRAKON_LINK_NAME_(ostrakon_pin_board_init)
#define ostrakon_kv_start_serial OSTRAKON_LINK_NAME_(ostrakon_kv_start_serial)
#define ostrakon_kv_start_tcp OSTRAKON_LINK_NAME_(ostrakon_kv_start_tcp)

/* Bytes of memory, aligned to OSTRAKON_MOUNT_ALIGN, for a mount with this many clients. */
#define OSTRAKON_MOUNT_BYTES(clients) \
    ((size_t)OSTRAKON_MOUNT_BASE_BYTES + (size_t)(clients) * (size_t)OSTRAKON_MOUNT_CLIENT_BYTES)
/* A leader's incoming connections for this many clients, numbered from 0. See OSTRAKON_CONN_CLIENT. */
#define OSTRAKON_CONNS(clients) ((clients) + OSTRAKON_SPARE_CONNS)
#if defined(OSTRAKON_KIT)
/* Bytes of memory, aligned to OSTRAKON_MOUNT_ALIGN, for a kit with its link and its mount. */
#define OSTRAKON_KIT_MOUNT_BYTES(clients) \
    (OSTRAKON_KIT_BASE_BYTES + OSTRAKON_KIT_LINK_BYTES + OSTRAKON_MOUNT_BYTES(clients))
#endif
#if defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE)
/* Defines `name`, the ostrakon_kv_memory of one controller, with its bytes in .bss. That structure
 * explains the parameters. Invalid sizes are a compile error. */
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
#if defined(OSTRAKON_DURABLE)
#if !defined(OSTRAKON_STORE)
#error "OSTRAKON_DURABLE needs OSTRAKON_STORE"
#endif
/* Bytes of memory, aligned to OSTRAKON_MOUNT_ALIGN, for ostrakon_durable_attach. */
#define OSTRAKON_DURABLE_BYTES(state_bytes, message_bytes, clients) \
    ((size_t)OSTRAKON_DURABLE_BASE_BYTES + 2 * (size_t)(state_bytes) + (message_bytes) + \
     (size_t)(clients) * (OSTRAKON_DURABLE_CLIENT_BYTES + 2 * (message_bytes)))
/* Additional bytes for an application with fenced clients. */
#define OSTRAKON_DURABLE_FENCED_BYTES(fenced_clients, clients) \
    (2 + OSTRAKON_DURABLE_ENTRY_BYTES * ((size_t)(fenced_clients) + (clients)))
#endif

#ifdef __cplusplus
extern "C" {
#endif
/* Define this if the library was built with the feature `panic-handler`. It reports a bug in
 * ostrakon at this file and line. The file name has `length` bytes and is not NUL-terminated. The
 * function must not return: reset the machine. */
void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line);
/* Define this for the feature `platform-checksum`. It returns the CRC-32C of these bytes. */
uint32_t ostrakon_platform_crc32c(const uint8_t *bytes, size_t length);
#ifdef __cplusplus
}
#endif


// Version of this header. A program links only with the library of the same version.
#define OSTRAKON_VERSION_MAJOR 0

// See `OSTRAKON_VERSION_MAJOR`.
#define OSTRAKON_VERSION_MINOR 11

// See `OSTRAKON_VERSION_MAJOR`.
#define OSTRAKON_VERSION_PATCH 0

// Block size in bytes: the unit of all disk I/O.
#define OSTRAKON_BLOCK_BYTES 4096

// Maximum size of a network message.
#define OSTRAKON_MESSAGE_BYTES 1024

// Length of the proof that `entrust` receives.
#define OSTRAKON_PROOF_BYTES 24

// Size of the fence parameter, which identifies a voter to those that fence it.
#define OSTRAKON_FENCE_PARAM_BYTES 40

// ID of this node's outgoing connection to the leader. Incoming connections have IDs from 0 to
// `OSTRAKON_CONNS(clients) - 1`. An ID is reused after its connection closes.
#define OSTRAKON_CONN_CLIENT 4294967294

// Lowest command number available to an `ostrakon_service`.
#define OSTRAKON_COMMAND_SERVICE 256

// Maximum size of a service request's body.
#define OSTRAKON_REQUEST_BYTES 48

// Maximum size of a service response's body.
#define OSTRAKON_RESPONSE_BYTES 48

#if defined(OSTRAKON_DURABLE)
// The fixed part of `OSTRAKON_DURABLE_BYTES`. A plain client needs only this.
#define OSTRAKON_DURABLE_BASE_BYTES 1600
#endif

#if defined(OSTRAKON_DURABLE)
// The fixed part for each client in `OSTRAKON_DURABLE_BYTES`.
#define OSTRAKON_DURABLE_CLIENT_BYTES 46
#endif

#if defined(OSTRAKON_DURABLE)
// The part for each entry and each client in `OSTRAKON_DURABLE_FENCED_BYTES`.
#define OSTRAKON_DURABLE_ENTRY_BYTES 49
#endif

// Bytes of memory for an elector, aligned to `OSTRAKON_MOUNT_ALIGN`.
#define OSTRAKON_ELECTOR_BYTES 11808

// The `count` of SUPER_DAMAGED: a read failed, so the volume may still be intact.
#define OSTRAKON_SUPER_UNREADABLE 1

// The `count` of SUPER_DAMAGED: the disk is readable, and is blank, foreign or corrupt.
#define OSTRAKON_SUPER_INVALID 2

// The `count` of OTHER_FAULT: the clock went backwards, perhaps because a 32-bit counter wrapped. The
// mount or elector steps down and ends.
#define OSTRAKON_FAULT_CLOCK_WENT_BACK 1

// The `count` of OTHER_FAULT: another machine or an earlier start has written under this rid. The
// mount or elector steps down and ends.
#define OSTRAKON_FAULT_RID_IN_USE 2

// The `count` of OTHER_FAULT: disk reads take more than a second. `OSTRAKON_NEWS_DISK_RETURNED` clears
// this fault and the next two.
#define OSTRAKON_FAULT_DISK_SLOW 3

// The `count` of OTHER_FAULT: disk reads time out.
#define OSTRAKON_FAULT_DISK_HANGS 4

// The `count` of OTHER_FAULT: disk reads fail, or find no superblock.
#define OSTRAKON_FAULT_DISK_FAILS 5

// The `count` of OTHER_FAULT: writes of the leader `ballot` are not visible, so this disk is a clone and
// not shared. This voter does not lead until `OSTRAKON_NEWS_DISK_SHARED`.
#define OSTRAKON_FAULT_DISK_NOT_SHARED 6

// The `count` of OTHER_FAULT: this library cannot serve store format `needed`. The store stays offline,
// and the mount hands over to any voter that is ready.
#define OSTRAKON_FAULT_STORE_FORMAT 7

// The `count` of OTHER_FAULT: the shared memory chip refuses writes. It is write-protected, or worn out.
#define OSTRAKON_FAULT_WRITE_PROTECTED 8

// The `count` of OTHER_FAULT: another shared memory chip was swapped in. The run ends with DISK_LOST.
#define OSTRAKON_FAULT_DISK_SWAPPED 9

// The `count` of OTHER_FAULT: the leader has repaired a part of a shared memory chip, and nothing was lost.
// `needed` is 1 for the settings, 2 for a label, 3 for the superblock, and 4 for a vote block.
#define OSTRAKON_FAULT_REPAIRED 10

// The `count` of OTHER_FAULT: an SPI chip's status register protects a part of the area. `needed` has its
// bits WPEN (0x80), BP1 (0x08) and BP0 (0x04).
#define OSTRAKON_FAULT_BLOCK_PROTECTION 11

// The `count` of OTHER: the disk has recovered.
#define OSTRAKON_NEWS_DISK_RETURNED 1

// The `count` of OTHER: this voter has now seen a write of the leader.
#define OSTRAKON_NEWS_DISK_SHARED 2

// The `count` of OTHER: this leader is unreachable, and resigns in favour of a reachable voter.
#define OSTRAKON_NEWS_HANDING_OVER 3

// The `count` of OTHER: failover is possible. `length` standbys could lead, and the quorum is `needed`
// votes.
#define OSTRAKON_NEWS_SPARES_SUFFICE 4

// The `count` of OTHER: the known standbys could not replace this leader. The fields are as for
// `OSTRAKON_NEWS_SPARES_SUFFICE`.
#define OSTRAKON_NEWS_SPARES_LACK 5

#if defined(OSTRAKON_KIT)
// Size of a kit, excluding its elector, mount and link.
#define OSTRAKON_KIT_BASE_BYTES 672
#endif

#if defined(OSTRAKON_KIT)
// Bytes of memory for a kit with its elector, aligned to `OSTRAKON_MOUNT_ALIGN`.
#define OSTRAKON_KIT_ELECTOR_BYTES (OSTRAKON_KIT_BASE_BYTES + OSTRAKON_ELECTOR_BYTES)
#endif

#if defined(OSTRAKON_KIT)
// Bytes of memory for `ostrakon_kit_init_formatting_elector`, aligned to `OSTRAKON_MOUNT_ALIGN`.
#define OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES (2656 + OSTRAKON_ELECTOR_BYTES)
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Maximum length of a key or prefix, excluding the terminating NUL.
#define OSTRAKON_KV_KEY_BYTES 128
#endif

#if ((defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE)) && defined(OSTRAKON_POINTERS_OF_64_BITS))
// Part of `OSTRAKON_KV_BYTES`: the kit and the mount, on 64-bit targets.
#define OSTRAKON_KV_BASE_BYTES 35552
#endif

#if ((defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE)) && !defined(OSTRAKON_POINTERS_OF_64_BITS))
// Part of `OSTRAKON_KV_BYTES`: the kit and the mount, on smaller targets.
#define OSTRAKON_KV_BASE_BYTES 34112
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Part of `OSTRAKON_KV_BYTES`: one cache page.
#define OSTRAKON_KV_PAGE_BYTES 4128
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Part of `OSTRAKON_KV_BYTES`: one request slot on the leader.
#define OSTRAKON_KV_CALL_BYTES 2112
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The `network` of `OSTRAKON_KV_MEMORY` for a serial link.
#define OSTRAKON_KV_SERIAL 11520
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Memory per connection. See `OSTRAKON_KV_TCP`.
#define OSTRAKON_TCP_CONNECTION_BYTES 5184
#endif

#if defined(OSTRAKON_KIT)
// Bytes that the link adds to a kit. See `OSTRAKON_KIT_MOUNT_BYTES`.
#define OSTRAKON_KIT_LINK_BYTES 12288
#endif

#if defined(OSTRAKON_KIT)
// The result of a transfer that an I2C chip did not acknowledge.
#define OSTRAKON_TRANSFER_NACK 256
#endif

#if defined(OSTRAKON_KIT)
// Bytes of memory for `ostrakon_kit_init_shared_memory`, aligned to `OSTRAKON_MOUNT_ALIGN`. This includes
// the buffer of all transfers.
#define OSTRAKON_KIT_SHARED_MEMORY_BYTES (5280 + OSTRAKON_ELECTOR_BYTES)
#endif

#if defined(OSTRAKON_KIT)
// The size of a shared memory area without settings. Each byte of settings needs two more.
#define OSTRAKON_AREA_BYTES_MIN 24416
#endif

#if defined(OSTRAKON_KIT)
// The longest settings record in any area.
#define OSTRAKON_SETTINGS_BYTES_MAX 4096
#endif

#if defined(OSTRAKON_KIT)
// The size of the buffer for `ostrakon_shared_memory_convert`.
#define OSTRAKON_CONVERT_BUFFER_BYTES 4464
#endif

// Connections that a leader has in addition to one per client. See `OSTRAKON_CONNS`.
#define OSTRAKON_SPARE_CONNS 3

// Alignment of a mount's memory.
#define OSTRAKON_MOUNT_ALIGN 8

#if defined(OSTRAKON_STORE)
// Bytes that the store client adds to a mount.
#define OSTRAKON_MOUNT_STORE_BYTES 832
#endif

#if !defined(OSTRAKON_STORE)
// Without the `store` feature there is no store client.
#define OSTRAKON_MOUNT_STORE_BYTES 0
#endif

#if defined(OSTRAKON_POINTERS_OF_64_BITS)
// Size of a mount without clients, on 64-bit targets. See `OSTRAKON_MOUNT_BYTES`.
#define OSTRAKON_MOUNT_BASE_BYTES (16608 + OSTRAKON_MOUNT_STORE_BYTES)
#endif

#if !defined(OSTRAKON_POINTERS_OF_64_BITS)
// Size of a mount without clients, on smaller targets. See `OSTRAKON_MOUNT_BYTES`.
#define OSTRAKON_MOUNT_BASE_BYTES (16352 + OSTRAKON_MOUNT_STORE_BYTES)
#endif

// Bytes that each client of the volume adds.
#define OSTRAKON_MOUNT_CLIENT_BYTES 512

#if defined(OSTRAKON_STORE)
// Maximum number of outstanding store requests per mount. Each occupies a lane (request slot), numbered
// from 0.
#define OSTRAKON_STORE_LANES 8
#endif

#if defined(OSTRAKON_STORE)
// Maximum number of compares in a transaction, and of operations in each of its two branches.
#define OSTRAKON_STORE_LIST_LENGTH 8
#endif

// The result of a call. All values except NONE, NOTHING, NOT_NOW and DISK_... indicate a caller error.
// The call then had no effect, unless the error is about an output pointer.
enum ostrakon_error
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Success.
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
    // This memory already holds a mount: release it first.
    OSTRAKON_ERROR_ALREADY_STARTED = 6,
    // The mount was called from one of its own callbacks.
    OSTRAKON_ERROR_REENTERED = 7,
    // The mount has not ended: unmount or force it, and wait for its last event.
    OSTRAKON_ERROR_NOT_ENDED = 8,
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
    // A buffer is too small.
    OSTRAKON_ERROR_BUFFER_TOO_SMALL = 16,
    // A value is out of range, such as an unknown enumerator.
    OSTRAKON_ERROR_UNKNOWN_VALUE = 17,
    // The command is below `OSTRAKON_COMMAND_SERVICE`.
    OSTRAKON_ERROR_RESERVED_COMMAND = 18,
    // The body is longer than `OSTRAKON_REQUEST_BYTES`.
    OSTRAKON_ERROR_BODY_TOO_LONG = 19,
    // Too many requests are in flight, or the mount is shutting down.
    OSTRAKON_ERROR_NOT_NOW = 20,
    // The device is too small for the volume, or `quorum_count` or `clients_max` is out of range.
    OSTRAKON_ERROR_VOLUME_GEOMETRY = 21,
    // A callback of the service is null.
    OSTRAKON_ERROR_SERVICE_CALLBACK = 22,
    // The seed is all 0. It must be random.
    OSTRAKON_ERROR_CONFIG_SEED = 23,
    // The id or the key of a new volume is all 0. Both must be random.
    OSTRAKON_ERROR_VOLUME_SECRET = 24,
    // The platform lacks a function. `entrust` may be null, and so may `guard` without a lease.
    // `ostrakon_turn` does not need `wait`.
    OSTRAKON_ERROR_PLATFORM_FUNCTION = 25,
    // `ostrakon_test_disk` and `ostrakon_format`: a request failed.
    OSTRAKON_ERROR_DISK_FAILED = 26,
    // `ostrakon_test_disk`: a request completed after its deadline.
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
    // This machine is not the leader. Earlier leader work can still be running only if the mount ended
    // as FORCED or NOT_STEPPED_DOWN. In that case, reset the machine.
    OSTRAKON_LEADERSHIP_KIND_NONE = 0,
    // Act as leader under `ballot`.
    OSTRAKON_LEADERSHIP_KIND_LEAD = 1,
    // Stop all leader work, and return NOTHING from `follow` by `by_us`.
    OSTRAKON_LEADERSHIP_KIND_STEP_DOWN = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_leadership_kind ostrakon_leadership_kind;
#else
typedef uint32_t ostrakon_leadership_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The kind of an event. Names in backticks are fields of `ostrakon_event`.
enum ostrakon_event_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The mount has read the volume's superblock.
    OSTRAKON_EVENT_KIND_STARTED = 0,
    // Connected to the leader `ballot` at `address` (family 0 if this mount leads). The mount is durably
    // recorded in the client table.
    OSTRAKON_EVENT_KIND_CONNECTED = 1,
    // The connection to the leader `ballot` was lost.
    OSTRAKON_EVENT_KIND_DISCONNECTED = 2,
    // The volume already has enough voters, so this mount stays a plain client.
    OSTRAKON_EVENT_KIND_PLAIN_CLIENT = 3,
    // No leader is reachable. This mount has `count` of the `needed` votes.
    OSTRAKON_EVENT_KIND_ASKING = 4,
    // This mount won the votes for `ballot`.
    OSTRAKON_EVENT_KIND_ELECTED = 5,
    // `ballot` is sealed: every later read of the quorum region will see it, unless the volume has seats.
    OSTRAKON_EVENT_KIND_SEALED = 6,
    // This mount abandoned `ballot` before serving. `detail` gives the reason, and may refer to `other`.
    OSTRAKON_EVENT_KIND_GAVE_UP = 7,
    // The predecessor `ballot` is being fenced, for the `count`th time.
    OSTRAKON_EVENT_KIND_FENCING = 8,
    // The predecessor `ballot` will issue no more writes. `detail` says how that is known.
    OSTRAKON_EVENT_KIND_SILENCED = 9,
    // The fence of the predecessor `ballot` was refused or not confirmed, `count` times so far.
    OSTRAKON_EVENT_KIND_FENCE_FAILED = 10,
    // This mount serves as leader under `ballot`, and has published its `address`.
    OSTRAKON_EVENT_KIND_SERVING = 11,
    // All previously known clients have reconnected or been evicted. `count` are mounted.
    OSTRAKON_EVENT_KIND_RECOVERED = 12,
    // `other` takes over from this mount's `ballot`.
    OSTRAKON_EVENT_KIND_SUPERSEDED = 13,
    // This mount stopped serving under `ballot`. `count` is 1 if it recorded a clean stop, so that it
    // need not be fenced.
    OSTRAKON_EVENT_KIND_STOPPED_SERVING = 14,
    // The client `rid` was evicted because it did not reconnect in time.
    OSTRAKON_EVENT_KIND_CLIENT_EVICTED = 15,
    // This mount was evicted and ends; a new one needs a new rid.
    OSTRAKON_EVENT_KIND_EVICTED = 16,
    // This mount has started to shut down.
    OSTRAKON_EVENT_KIND_UNMOUNTING = 17,
    // A clean shutdown needs a leader, but only `count` of the `needed` votes are available.
    OSTRAKON_EVENT_KIND_WAITING_FOR_QUORUM = 18,
    // This mount has ended; `detail` says how. The last event.
    OSTRAKON_EVENT_KIND_UNMOUNTED = 19,
    // The response to `request` has arrived. `count` is its status, 0 for success. `ostrakon_answer`
    // returns its `length` bytes.
    OSTRAKON_EVENT_KIND_ANSWERED = 20,
    // A fault that may need an operator: see `detail`.
    OSTRAKON_EVENT_KIND_FAULT = 21,
    // `count` is one of `OSTRAKON_NEWS_*`, or 0 if this version of the header has no name for the
    // event.
    OSTRAKON_EVENT_KIND_OTHER = 22,
    // A voter slot became free, and this mount was promoted from plain client to voter.
    OSTRAKON_EVENT_KIND_VOTER_AFTER_ALL = 23,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_event_kind ostrakon_event_kind;
#else
typedef uint32_t ostrakon_event_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The detail of an event. Each description starts with the event kind that it applies to.
enum ostrakon_detail
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // No detail.
    OSTRAKON_DETAIL_NONE = 0,
    // GAVE_UP: not enough votes in time.
    OSTRAKON_DETAIL_TOO_FEW_VOTES = 1,
    // GAVE_UP: the ballot `other` is higher, or is already taking over.
    OSTRAKON_DETAIL_HIGHER = 2,
    // GAVE_UP: a successor has already recorded this ballot as unable to write.
    OSTRAKON_DETAIL_OVERTAKEN = 3,
    // GAVE_UP: the predecessor `other` could not be fenced.
    OSTRAKON_DETAIL_FENCE_REFUSED = 4,
    // GAVE_UP: the predecessor `other` has no lease, and this host cannot fence.
    OSTRAKON_DETAIL_CANNOT_FENCE = 5,
    // GAVE_UP: a leader became reachable.
    OSTRAKON_DETAIL_SERVER_REACHED = 6,
    // GAVE_UP: an unmount was requested.
    OSTRAKON_DETAIL_TOLD_TO_LEAVE = 7,
    // GAVE_UP: the server could not start.
    OSTRAKON_DETAIL_SERVER_FAILED = 8,
    // SILENCED: the predecessor recorded on disk that it abandoned its ballot.
    OSTRAKON_DETAIL_VOID = 9,
    // SILENCED: the predecessor stopped cleanly.
    OSTRAKON_DETAIL_STOPPED = 10,
    // SILENCED: the predecessor's fence was confirmed.
    OSTRAKON_DETAIL_FENCED = 11,
    // SILENCED: the predecessor's lease expired. FAULT: this mount's own lease expired.
    OSTRAKON_DETAIL_LEASE_RAN_OUT = 12,
    // UNMOUNTED: clean shutdown, acknowledged by the leader.
    OSTRAKON_DETAIL_FAREWELL = 13,
    // UNMOUNTED: clean shutdown, confirmed by the unmount barrier in the superblock.
    OSTRAKON_DETAIL_BARRIER = 14,
    // UNMOUNTED: no leader ever admitted the mount.
    OSTRAKON_DETAIL_NEVER_MOUNTED = 15,
    // UNMOUNTED: the shutdown timed out. The next leader evicts the mount's client record, or ensures
    // that its ballot can no longer write.
    OSTRAKON_DETAIL_LEFT_RECORD = 16,
    // UNMOUNTED: the mount was stopped by force.
    OSTRAKON_DETAIL_FORCED = 17,
    // UNMOUNTED: the mount was evicted.
    OSTRAKON_DETAIL_WAS_EVICTED = 18,
    // FAULT: both superblock copies are unreadable or invalid. `count` is one of `OSTRAKON_SUPER_*`.
    OSTRAKON_DETAIL_SUPER_DAMAGED = 19,
    // FAULT: a disk request failed; `block` says where, `count` is 1 for a write.
    OSTRAKON_DETAIL_DISK = 20,
    // FAULT: `block` of the quorum region is corrupt. Later writes repair it.
    OSTRAKON_DETAIL_DAMAGED_BLOCK = 21,
    // FAULT: a log entry in `block` has an impossibly high term, and is ignored.
    OSTRAKON_DETAIL_ABSURD_TERM = 22,
    // FAULT: the election log is full until pending fences are confirmed.
    OSTRAKON_DETAIL_LOG_FULL = 23,
    // FAULT: the election log has too many leftover entries for another candidacy.
    OSTRAKON_DETAIL_LOG_ALMOST_FULL = 24,
    // FAULT: `count` voters are active, more than the volume admits: this one abstains.
    OSTRAKON_DETAIL_TOO_MANY_VOTERS = 25,
    // FAULT: both copies of `block` of the client table are invalid.
    OSTRAKON_DETAIL_TABLE_DAMAGED = 26,
    // FAULT: the volume is formatted for `needed` clients, but this mount has memory for only `count`.
    OSTRAKON_DETAIL_TABLE_TOO_LARGE = 27,
    // FAULT: the server cannot listen at `address`.
    OSTRAKON_DETAIL_CANNOT_LISTEN = 28,
    // FAULT: the leader rejected the handshake. `count` is the status code.
    OSTRAKON_DETAIL_REFUSED = 29,
    // FAULT: `count` is one of `OSTRAKON_FAULT_*`, or 0 if this version of the header has no name
    // for the fault.
    OSTRAKON_DETAIL_OTHER_FAULT = 30,
    // UNMOUNTED: the mount was leader, and could neither stop cleanly nor void its ballot. Start a new
    // mount with a new rid.
    OSTRAKON_DETAIL_WAS_SUPERSEDED = 31,
    // FAULT: the leader is authenticated, but its protocol versions or features are incompatible.
    // `count` is its oldest wire version, and `needed` its newest.
    OSTRAKON_DETAIL_SERVER_SPEAKS = 32,
    // FAULT: like SERVER_SPEAKS, for a client of this server.
    OSTRAKON_DETAIL_PEER_SPEAKS = 33,
    // FAULT: the peer at `address` failed to authenticate with the volume key.
    OSTRAKON_DETAIL_UNPROVEN = 34,
    // SILENCED: the log says that an earlier candidate has fenced the predecessor.
    OSTRAKON_DETAIL_FENCED_BEFORE = 35,
    // UNMOUNTED: `follow` returned SOMETHING, or did not confirm the step-down in time. The next leader
    // fences this machine, or waits for its lease to expire.
    OSTRAKON_DETAIL_NOT_STEPPED_DOWN = 36,
    // FAULT: an authenticated peer claimed to be the client `rid`, and was rejected.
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
// A watch event. Apply the events in order to maintain a local copy of the watched keys.
enum ostrakon_kv_change
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // No change is pending.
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
    // The changes since the last SYNCED or COMMITTED are one whole write, such as a put or a transaction.
    // Stage the changes, and put them into effect at either of the two.
    OSTRAKON_KV_CHANGE_COMMITTED = 5,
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
    // The keys from `key` (inclusive) to `below` (exclusive) are lost.
    OSTRAKON_KV_DAMAGE_KIND_KEYS = 1,
    // `key` is lost.
    OSTRAKON_KV_DAMAGE_KIND_KEY = 2,
    // The list is incomplete: some findings overflowed the buffer, or concern data other than keys.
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

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A controller's role in the pair.
enum ostrakon_kv_role
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // It has no leader: during startup or a failover, without a link, or after the node has ended.
    OSTRAKON_KV_ROLE_DISCONNECTED = 0,
    // It is connected to the active controller.
    OSTRAKON_KV_ROLE_STANDBY = 1,
    // It leads.
    OSTRAKON_KV_ROLE_ACTIVE = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_role ostrakon_kv_role;
#else
typedef uint32_t ostrakon_kv_role;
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
    // The other controller responds.
    OSTRAKON_LINK_STATE_UP = 0,
    // The other controller does not respond.
    OSTRAKON_LINK_STATE_DOWN = 1,
    // The line loops this controller's own bytes back.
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

#if defined(OSTRAKON_KIT)
// A pin of `ostrakon_pins`. docs/firmware/adapters.md has the wiring.
enum ostrakon_pin
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Output to the peer's PEER_REQUEST. It starts low.
    OSTRAKON_PIN_REQUEST = 0,
    // Output to the peer's PEER_TURN. It starts low.
    OSTRAKON_PIN_TURN = 1,
    // Input with a pull-down.
    OSTRAKON_PIN_PEER_REQUEST = 2,
    // Input with a pull-down.
    OSTRAKON_PIN_PEER_TURN = 3,
    // Open-drain output to the peer's reset input. It starts high, and is read in every turn.
    OSTRAKON_PIN_RESET = 4,
    // Output that is low while this controller holds the bus. Ignore it if there is no bus buffer.
    OSTRAKON_PIN_BUFFER_ENABLE = 5,
    // Open-drain access to the I2C clock, for the bus clear. It is read too.
    OSTRAKON_PIN_SCL = 6,
    // The same for the I2C data line.
    OSTRAKON_PIN_SDA = 7,
    // Output to the peer's PEER_HEARTBEAT. Used only after `ostrakon_pin_board_use_heartbeat_wire`.
    OSTRAKON_PIN_HEARTBEAT = 8,
    // Input with a pull-down. Used only after that call too.
    OSTRAKON_PIN_PEER_HEARTBEAT = 9,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_pin ostrakon_pin;
#else
typedef uint32_t ostrakon_pin;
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
    // Open connection `conn` to `address`. Report the result with `ostrakon_handle_connected` or
    // `ostrakon_handle_closed`.
    OSTRAKON_NET_KIND_CONNECT = 2,
    // Close connection `conn` now, and report nothing. Bytes already passed to `send` should still be sent.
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
// The kind of a response piece. A transaction yields OUTCOME, and then each operation's items and DONE.
// A watch yields items and THROUGH. A lease request yields OUTCOME, and LEASE if the lease is still
// live.
enum ostrakon_store_piece_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The request was executed, and the store is at `revision`. `flag` is 1 if all compares succeeded.
    OSTRAKON_STORE_PIECE_KIND_OUTCOME = 0,
    // An item that a get has found.
    OSTRAKON_STORE_PIECE_KIND_FOUND = 1,
    // An item that was replaced or deleted. In a watch, that change is the next item.
    OSTRAKON_STORE_PIECE_KIND_PREVIOUS = 2,
    // An item that a watch reports as put.
    OSTRAKON_STORE_PIECE_KIND_PUT = 3,
    // An item that a watch reports as deleted.
    OSTRAKON_STORE_PIECE_KIND_DELETED = 4,
    // `value` continues the previous item's value.
    OSTRAKON_STORE_PIECE_KIND_VALUE = 5,
    // The end of an operation on `number` keys. `flag` is 1 if a limit truncated the result.
    OSTRAKON_STORE_PIECE_KIND_DONE = 6,
    // A watch has reported every change up to `revision`.
    OSTRAKON_STORE_PIECE_KIND_THROUGH = 7,
    // `lease` expires in `number` milliseconds.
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
// A request's completion status. If OUTCOME preceded a failure, the request was executed. Otherwise a
// failed request had no effect, unless noted below.
enum ostrakon_store_end
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The response is complete.
    OSTRAKON_STORE_END_COMPLETE = 0,
    // The volume has no store, or the leader cannot serve it. The request may still have been executed.
    OSTRAKON_STORE_END_NO_STORE = 1,
    // The request is invalid or exceeds a fixed limit.
    OSTRAKON_STORE_END_MALFORMED = 2,
    // The request is longer than `number` bytes.
    OSTRAKON_STORE_END_TOO_LONG = 3,
    // The store is out of space.
    OSTRAKON_STORE_END_FULL = 4,
    // The revision was compacted. `number` is the oldest one that is left.
    OSTRAKON_STORE_END_COMPACTED = 5,
    // The revision does not exist yet. `number` is the newest one.
    OSTRAKON_STORE_END_FUTURE = 6,
    // The lease has expired or been revoked, never existed, or belongs to another mount.
    OSTRAKON_STORE_END_NO_SUCH_LEASE = 7,
    // The leader has reached its limit on watches.
    OSTRAKON_STORE_END_TOO_MANY_WATCHES = 8,
    // The request needs block `number`, which is corrupt.
    OSTRAKON_STORE_END_DAMAGED = 9,
    // The store is stalled on the corrupt block `number`. The request may still be executed if the block
    // becomes readable.
    OSTRAKON_STORE_END_STUCK = 10,
    // `ostrakon kv import` is running or was interrupted, so the store may lack keys.
    OSTRAKON_STORE_END_UNFINISHED_IMPORT = 11,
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
    // The device reported a medium error.
    OSTRAKON_DISK_OUTCOME_MEDIUM = 1,
    // The request timed out. A write may still take effect, up to `write_time_max_us` after submission.
    OSTRAKON_DISK_OUTCOME_TIMED_OUT = 2,
    // Any other error.
    OSTRAKON_DISK_OUTCOME_FAILED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_disk_outcome ostrakon_disk_outcome;
#else
typedef uint32_t ostrakon_disk_outcome;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#if defined(OSTRAKON_DURABLE)
// How a request has ended. After EVICTED, CORRUPT, OCCUPIED and VOLUME_TOO_SMALL, a former leader may have
// applied it. The other errors have changed nothing.
enum ostrakon_durable_result
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The request was applied, and is durable.
    OSTRAKON_DURABLE_RESULT_OK = 0,
    // The request exceeds the leader's `message_bytes`.
    OSTRAKON_DURABLE_RESULT_REQUEST_TOO_LARGE = 1,
    // The response would exceed `message_bytes`.
    OSTRAKON_DURABLE_RESULT_RESPONSE_TOO_LARGE = 2,
    // The state would exceed `state_bytes`.
    OSTRAKON_DURABLE_RESULT_STATE_TOO_LARGE = 3,
    // The volume belongs to an application with another name or version.
    OSTRAKON_DURABLE_RESULT_WRONG_APPLICATION = 5,
    // What this client held was reclaimed.
    OSTRAKON_DURABLE_RESULT_EVICTED = 6,
    // Neither copy of the state is intact.
    OSTRAKON_DURABLE_RESULT_CORRUPT = 7,
    // The application's area holds a store or unknown data.
    OSTRAKON_DURABLE_RESULT_OCCUPIED = 8,
    // The volume is too small for the application.
    OSTRAKON_DURABLE_RESULT_VOLUME_TOO_SMALL = 9,
    // Only for `unavailable`: the volume has another application or version. This voter hands over.
    OSTRAKON_DURABLE_RESULT_OTHER_APPLICATION = 10,
    // Only for `unavailable`: the stored state exceeds this voter's limits, so it hands over.
    OSTRAKON_DURABLE_RESULT_LIMITS_TOO_SMALL = 11,
    // Only for `unavailable`: the memory is too small for the volume's clients, so this voter hands over.
    OSTRAKON_DURABLE_RESULT_MEMORY_TOO_SMALL = 12,
    // The application has fenced clients, and this one has not called `ostrakon_durable_register`.
    OSTRAKON_DURABLE_RESULT_NOT_REGISTERED = 13,
    // The leader's `admits` has refused the registration.
    OSTRAKON_DURABLE_RESULT_NOT_FENCEABLE = 14,
    // The leader has refused the registration, because its table of fenced clients is full.
    OSTRAKON_DURABLE_RESULT_TOO_MANY_FENCED_CLIENTS = 15,
    // Only for `unavailable`: the state was imported, and `restored` is null. This voter hands over.
    OSTRAKON_DURABLE_RESULT_RESTORE_UNSUPPORTED = 17,
    // `apply` has rejected the request. Its code is added to this value.
    OSTRAKON_DURABLE_RESULT_REJECTED = 65536,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_durable_result ostrakon_durable_result;
#else
typedef uint32_t ostrakon_durable_result;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

// Election priority: how soon a voter becomes a candidate when there is no leader. It still votes for
// others.
enum ostrakon_eagerness
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // After the default delay.
    OSTRAKON_EAGERNESS_USUAL = 0,
    // Immediately, if the leader stopped cleanly. Use it on a switchover target. It also cancels the
    // hold-off after a resignation.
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
    // In progress. Report the outcome later with `ostrakon_handle_fence`.
    OSTRAKON_FENCE_OUTCOME_PENDING = 0,
    // The victim can never write again. The storage may still apply an in-flight write within W.
    OSTRAKON_FENCE_OUTCOME_DONE = 1,
    // The fence was refused or not confirmed, so the victim may still write.
    OSTRAKON_FENCE_OUTCOME_FAILED = 2,
    // Like DONE, and no write is in flight from the victim or from any leader that it fenced.
    OSTRAKON_FENCE_OUTCOME_DRAINED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_fence_outcome ostrakon_fence_outcome;
#else
typedef uint32_t ostrakon_fence_outcome;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The result of `follow` for STEP_DOWN: whether any leader work is left on this machine.
enum ostrakon_remains
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Still stopping. `follow` is called again in the next turn.
    OSTRAKON_REMAINS_UNKNOWN = 0,
    // Everything has stopped: no process, mounted file system, address or pending write is left.
    OSTRAKON_REMAINS_NOTHING = 1,
    // Something cannot be stopped. The mount ends with NOT_STEPPED_DOWN, as it does if the result is
    // still UNKNOWN two seconds after `by_us`. The next leader fences this machine, or waits for its
    // lease to expire.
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
// The `ostrakon_kit_...` calls return an `ostrakon_error` or one of these. `ostrakon_error_text`
// describes both.
enum ostrakon_kit_error
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // An error that this version of the header has no name for.
    OSTRAKON_KIT_ERROR_OTHER = 100,
    // A required board or link callback is null.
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
    // The fence parameter is all 0, or differs between the configuration and the board. Or the peer's is the board's own.
    OSTRAKON_KIT_ERROR_FENCE_PARAM = 108,
    // The board's `random` failed, returned constant bytes, or repeated a mount's earlier node ID.
    OSTRAKON_KIT_ERROR_ENTROPY = 109,
    // The board has not stepped down from an earlier leadership.
    OSTRAKON_KIT_ERROR_STILL_LEADS = 110,
    // `ostrakon_kit_start` has not succeeded yet.
    OSTRAKON_KIT_ERROR_NOT_STARTED = 111,
    // The call does not apply to this kind of kit (elector, mount or key-value node).
    OSTRAKON_KIT_ERROR_WRONG_KIND = 112,
    // The counter went backwards, or was not read for half of its period.
    OSTRAKON_KIT_ERROR_CLOCK_LOST = 113,
    // All disk requests have failed for `write_time_max_us`.
    OSTRAKON_KIT_ERROR_DISK_LOST = 114,
    // A warning: the leader has this board's fence parameter, or its slot on a link. This board is not ready.
    OSTRAKON_KIT_ERROR_TWIN = 115,
    // A warning: the other controller does not respond on the link.
    OSTRAKON_KIT_ERROR_LINK_DOWN = 116,
    // A warning: the link loops this controller's own bytes back.
    OSTRAKON_KIT_ERROR_LINK_ECHOES = 117,
    // The memory is smaller than the `OSTRAKON_KIT_..._BYTES` that the init call names.
    OSTRAKON_KIT_ERROR_MEMORY_TOO_SMALL = 118,
    // `disk_buffer_bytes` is below `OSTRAKON_BLOCK_BYTES`.
    OSTRAKON_KIT_ERROR_DISK_BUFFER = 119,
    // `ostrakon_kit_init_...`: the memory holds a kit. `ostrakon_kit_start`: the run has not ended.
    OSTRAKON_KIT_ERROR_IN_USE = 120,
    // A warning: a store node's disk request has exceeded `write_time_max_us`.
    OSTRAKON_KIT_ERROR_WRITE_TIME = 129,
    // `slot` is neither 1 nor 2, or the other controller has the same.
    OSTRAKON_KIT_ERROR_SLOT = 130,
    // The disk or area is neither blank nor formatted.
    OSTRAKON_KIT_ERROR_FOREIGN = 131,
    // Both superblock copies of a disk are corrupt, or a label and a large part of an area.
    OSTRAKON_KIT_ERROR_CORRUPT = 132,
    // This release does not know the format or layout version.
    OSTRAKON_KIT_ERROR_VERSION = 133,
    // A transfer failed, or returned wrong data.
    OSTRAKON_KIT_ERROR_TRANSFER = 134,
    // A write could not be read back.
    OSTRAKON_KIT_ERROR_UNWRITABLE = 135,
    // The other controller stalled while it formatted, and could not be fenced.
    OSTRAKON_KIT_ERROR_FENCE_FAILED = 136,
    // The area is smaller than `OSTRAKON_AREA_BYTES_MIN`, or ends beyond the chip.
    OSTRAKON_KIT_ERROR_AREA_SIZE = 137,
    // The label appears at a wrong address, as on a chip that is smaller than `chip_bytes`.
    OSTRAKON_KIT_ERROR_ALIASED = 138,
    // The chip was formatted with an area that does not lie within the given one.
    OSTRAKON_KIT_ERROR_OTHER_AREA = 139,
    // On shared memory, the fence parameter has more than 8 bytes before its zero padding.
    OSTRAKON_KIT_ERROR_FENCE_PARAM_LENGTH = 140,
    // Shared memory needs `can_fence`, and stores no lease, host ID or boot ID.
    OSTRAKON_KIT_ERROR_SHARED_MEMORY_CONFIG = 141,
    // Only the leader may save.
    OSTRAKON_KIT_ERROR_NOT_LEADER = 142,
    // The leadership ended during the save, which may or may not have taken effect.
    OSTRAKON_KIT_ERROR_DEPOSED = 143,
    // The save would overwrite settings that this controller has not loaded.
    OSTRAKON_KIT_ERROR_SETTINGS_STALE = 144,
    // The settings do not fit the area.
    OSTRAKON_KIT_ERROR_SETTINGS_LENGTH = 145,
    // The settings do not fit the buffer.
    OSTRAKON_KIT_ERROR_SETTINGS_BUFFER = 146,
    // No copy of the newest settings is intact. A save replaces them.
    OSTRAKON_KIT_ERROR_SETTINGS_CORRUPT = 147,
    // The leader saved during each attempt to load.
    OSTRAKON_KIT_ERROR_SETTINGS_BUSY = 148,
    // A conversion could not hold the peer in reset.
    OSTRAKON_KIT_ERROR_PEER_NOT_HELD = 149,
    // `ostrakon_pins` has a null callback, a `hold_max_us` of 0, or an `is_drained` other than 0 or 1.
    OSTRAKON_KIT_ERROR_PINS = 170,
    // `ostrakon_pin_board_init`: the board already has a `fence`, `follow` or `fence_param`.
    OSTRAKON_KIT_ERROR_PIN_BOARD = 171,
    // The pin board is not initialized or has a chip, `transfer` is null, or the I2C address exceeds 7 bits.
    OSTRAKON_KIT_ERROR_FRAM = 172,
    // The configuration has a lease, but the board has no `guard`, or is a pin board.
    OSTRAKON_KIT_ERROR_LEASE = 173,
    // A warning, at most once a minute: the peer keeps hanging on the bus, and is held in reset.
    OSTRAKON_KIT_ERROR_PEER_HANGS = 174,
    // A warning: the reset line reads low while the peer runs. Until it has been high, this board confirms no
    // fence, and is not ready.
    OSTRAKON_KIT_ERROR_RESET_LINE = 180,
    // A warning, once per kit: the chip has layout 1, in which one stray write can destroy the settings.
    OSTRAKON_KIT_ERROR_OLD_LAYOUT = 181,
    // A warning, at most every 10 s: a store node's disk has confirmed writes that it does not return.
    OSTRAKON_KIT_ERROR_WRITES_DROPPED = 182,
    // A warning, on the standby and at most once a minute: a heartbeat wire is faulty, or the leader's firmware
    // does not use it. Check both wires.
    OSTRAKON_KIT_ERROR_HEARTBEAT_WIRE = 183,
    // An option was set on a pin board that is not initialized, or from one of its callbacks, or the progress limit
    // is 0.
    OSTRAKON_KIT_ERROR_PIN_BOARD_OPTION = 184,
    // The other controller is absent, not ready or leaving, or did not start to work after a handover for an
    // update. The elector runs on.
    OSTRAKON_KIT_ERROR_PEER_NOT_READY = 190,
    // Only the active controller can switch over. Nothing has changed.
    OSTRAKON_KIT_ERROR_NOT_ACTIVE = 191,
    // This controller has stopped its work, but the standby did not start to work. The elector runs on.
    OSTRAKON_KIT_ERROR_SWITCHOVER_FAILED = 192,
    // The elector's run has ended for another reason than the call.
    OSTRAKON_KIT_ERROR_STOPPED = 193,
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
// The `ostrakon_kv_...` calls return an `ostrakon_error`, an `ostrakon_kit_error` or one of these.
// `ostrakon_error_text` describes them all. A failed write has no effect, unless its error says
// otherwise.
enum ostrakon_kv_error
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The key does not exist.
    OSTRAKON_KV_ERROR_NOT_FOUND = 200,
    // A condition of a compare-and-swap or a transaction does not hold.
    OSTRAKON_KV_ERROR_MISMATCH = 201,
    // The key is empty, or the key or prefix exceeds `OSTRAKON_KV_KEY_BYTES`.
    OSTRAKON_KV_ERROR_KEY_LENGTH = 202,
    // The value exceeds the declared `value_bytes`.
    OSTRAKON_KV_ERROR_VALUE_LENGTH = 203,
    // The buffer cannot hold the value.
    OSTRAKON_KV_ERROR_BUFFER_TOO_SMALL = 204,
    // All declared watches are in use.
    OSTRAKON_KV_ERROR_TOO_MANY_WATCHES = 205,
    // The watch ID is invalid.
    OSTRAKON_KV_ERROR_NO_SUCH_WATCH = 206,
    // Another call is in progress: one of `ostrakon_kv_begin`, or one that waits in the board's `sleep`.
    OSTRAKON_KV_ERROR_BUSY = 207,
    // No leader has served the call within the timeout.
    OSTRAKON_KV_ERROR_UNAVAILABLE = 208,
    // The write was sent, but not acknowledged. It may or may not be applied.
    OSTRAKON_KV_ERROR_OUTCOME_UNKNOWN = 209,
    // A listing or verification was interrupted and cannot resume. Start it again.
    OSTRAKON_KV_ERROR_INTERRUPTED = 210,
    // The store is out of space, even after compacting its history.
    OSTRAKON_KV_ERROR_FULL = 211,
    // The call needs a corrupt block. A write may still be applied. Also passed to `warn`.
    OSTRAKON_KV_ERROR_DAMAGED = 212,
    // This controller or the leader has not enabled maintenance.
    OSTRAKON_KV_ERROR_NO_MAINTENANCE = 213,
    // The node has shut down.
    OSTRAKON_KV_ERROR_STOPPED = 214,
    // The memory does not come from `OSTRAKON_KV_MEMORY`, or is for another network.
    OSTRAKON_KV_ERROR_MEMORY = 215,
    // `slot` is neither 1 nor 2, or the other controller has the same.
    OSTRAKON_KV_ERROR_SLOT = 216,
    // A function of `ostrakon_tcp` is null.
    OSTRAKON_KV_ERROR_TCP_FUNCTION = 217,
    // The disk is smaller than the declared `volume_bytes`.
    OSTRAKON_KV_ERROR_DISK_TOO_SMALL = 218,
    // The volume was formatted with limits that do not fit the memory. Also passed to `warn`.
    OSTRAKON_KV_ERROR_VOLUME_MISMATCH = 219,
    // A warning: the volume cannot be opened. Calls return the cause, and the node retries every second.
    OSTRAKON_KV_ERROR_NO_VOLUME = 220,
    // The disk has data that is not a volume.
    OSTRAKON_KV_ERROR_DISK_FOREIGN = 221,
    // Both superblock copies are corrupt.
    OSTRAKON_KV_ERROR_DISK_CORRUPT = 222,
    // A read failed or was short, so the disk's contents are unknown.
    OSTRAKON_KV_ERROR_DISK_UNREADABLE = 223,
    // During formatting, a write failed or could not be read back.
    OSTRAKON_KV_ERROR_DISK_UNWRITABLE = 224,
    // Formatting requires fencing the other controller, and that failed.
    OSTRAKON_KV_ERROR_FENCE_FAILED = 225,
    // The `peer` of a reformat is all zeros, or this controller itself.
    OSTRAKON_KV_ERROR_PEER_PARAM = 226,
    // The volume has a format version that this release does not know.
    OSTRAKON_KV_ERROR_DISK_VERSION = 227,
    // The disk is blank or its format is unfinished, and `ostrakon_kv_forbid_formatting` was called.
    OSTRAKON_KV_ERROR_DISK_BLANK = 228,
    // The store has format 1 or 4, which firmware cannot serve. Also passed to `warn`.
    OSTRAKON_KV_ERROR_STORE_FORMAT = 229,
    // The transaction has too many steps or bytes. See `ostrakon_kv_transaction`.
    OSTRAKON_KV_ERROR_TRANSACTION_LENGTH = 230,
    // `ostrakon_kv_result`: the call has not finished yet.
    OSTRAKON_KV_ERROR_PENDING = 231,
    // `ostrakon_kv_result`: no call of `ostrakon_kv_begin` is in progress.
    OSTRAKON_KV_ERROR_NO_CALL = 232,
    // This task may not make this call on a shared kit. See `ostrakon_kv_share_ordered`.
    OSTRAKON_KV_ERROR_WRONG_TASK = 233,
    // `ostrakon_kv_share_ordered` lacks a hook, a distinct object or the board's `sleep`, or was called before.
    OSTRAKON_KV_ERROR_RTOS = 234,
    // A warning: `listen` has failed. The node retries, and leads only if its peer cannot.
    OSTRAKON_KV_ERROR_CANNOT_LISTEN = 235,
    // The other controller could not do the work alone: it is absent, not ready, or leaving. Or a disk request of
    // the leader has failed in the last 10 s.
    OSTRAKON_KV_ERROR_PEER_NOT_READY = 236,
    // The active controller is no store node of release 0.10 or later, so it cannot grant a departure.
    OSTRAKON_KV_ERROR_PEER_TOO_OLD = 237,
    // Only the active controller can switch over.
    OSTRAKON_KV_ERROR_NOT_ACTIVE = 238,
    // This controller has stopped its work, but the standby did not take over. It leads again.
    OSTRAKON_KV_ERROR_SWITCHOVER_FAILED = 239,
    // `ostrakon kv import` is running or was interrupted, so the store may lack keys.
    OSTRAKON_KV_ERROR_UNFINISHED_IMPORT = 240,
    // The call has timed out, because the disk has failed. This controller keeps its work, and the node runs on.
    OSTRAKON_KV_ERROR_DISK_UNAVAILABLE = 241,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_error ostrakon_kv_error;
#else
typedef int32_t ostrakon_kv_error;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The `kind` of an `ostrakon_kv_request`: the blocking call of the same name.
enum ostrakon_kv_request_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Takes `key`.
    OSTRAKON_KV_REQUEST_KIND_GET = 1,
    // Takes the prefix in `key`.
    OSTRAKON_KV_REQUEST_KIND_LIST = 2,
    // Takes `key` and `value`.
    OSTRAKON_KV_REQUEST_KIND_PUT = 3,
    // Takes `key` and `value`.
    OSTRAKON_KV_REQUEST_KIND_PUT_IF_CHANGED = 4,
    // Takes `key`.
    OSTRAKON_KV_REQUEST_KIND_DELETE = 5,
    // Takes `steps`. Also use it for a compare-and-swap, or to delete a prefix.
    OSTRAKON_KV_REQUEST_KIND_TRANSACTION = 6,
    // Takes no arguments.
    OSTRAKON_KV_REQUEST_KIND_VERIFY = 7,
    // Takes no arguments.
    OSTRAKON_KV_REQUEST_KIND_REPAIR = 8,
    // Takes no arguments.
    OSTRAKON_KV_REQUEST_KIND_FACTORY_RESET = 9,
    // Takes the peer's `fence_param` in `value`.
    OSTRAKON_KV_REQUEST_KIND_REFORMAT = 10,
    // Takes the prefix in `key`, the first key in `value`, and the limit in `count`.
    OSTRAKON_KV_REQUEST_KIND_LIST_FROM = 11,
    // Takes no arguments. `visit` gets one entry, whose value is an aligned `ostrakon_kv_space`.
    OSTRAKON_KV_REQUEST_KIND_USAGE = 12,
    // Takes no arguments.
    OSTRAKON_KV_REQUEST_KIND_SWITCH_OVER = 13,
    // Takes no arguments. It ends the node, so also ask for the result after `ostrakon_kv_wait` has failed.
    OSTRAKON_KV_REQUEST_KIND_LEAVE_FOR_UPDATE = 14,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_request_kind ostrakon_kv_request_kind;
#else
typedef uint32_t ostrakon_kv_request_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The `kind` of an `ostrakon_kv_step`.
enum ostrakon_kv_step_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Requires that the key has the value.
    OSTRAKON_KV_STEP_KIND_IF_EQUAL = 1,
    // Requires that the key exists.
    OSTRAKON_KV_STEP_KIND_IF_EXISTS = 2,
    // Requires that the key does not exist.
    OSTRAKON_KV_STEP_KIND_IF_MISSING = 3,
    // Sets the key to the value.
    OSTRAKON_KV_STEP_KIND_PUT = 4,
    // Deletes the key, if it exists.
    OSTRAKON_KV_STEP_KIND_DELETE = 5,
    // Deletes all keys that begin with `key`.
    OSTRAKON_KV_STEP_KIND_DELETE_PREFIX = 6,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_kv_step_kind ostrakon_kv_step_kind;
#else
typedef uint32_t ostrakon_kv_step_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus
#endif

// The peer's state according to a power-good pin or heartbeat wire. Safety never depends on it.
enum ostrakon_peer_signal
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // There is no signal. This is the default.
    OSTRAKON_PEER_SIGNAL_UNKNOWN = 0,
    // The peer is running.
    OSTRAKON_PEER_SIGNAL_ALIVE = 1,
    // The peer has failed. After ALIVE, this starts a failover at once. A leader that still responds
    // on the disk is not fenced.
    OSTRAKON_PEER_SIGNAL_DOWN = 2,
    // Two independent lines show that the other controller of a pair is off or in reset. After ALIVE, this starts an
    // election without any check on the disk, so a wrong STOPPED gets a healthy leader fenced.
    OSTRAKON_PEER_SIGNAL_STOPPED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum ostrakon_peer_signal ostrakon_peer_signal;
#else
typedef uint32_t ostrakon_peer_signal;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#if defined(OSTRAKON_STORE)
// A lease or compaction request. Each takes one numeric argument.
enum ostrakon_store_control
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Grants a lease with this TTL in milliseconds.
    OSTRAKON_STORE_CONTROL_GRANT = 0,
    // Renews this lease.
    OSTRAKON_STORE_CONTROL_KEEP_ALIVE = 1,
    // Revokes this lease and deletes its keys.
    OSTRAKON_STORE_CONTROL_REVOKE = 2,
    // Discards the history before this revision.
    OSTRAKON_STORE_CONTROL_COMPACT = 3,
    // Lists one page of the leases above this ID. The DONE piece says whether there are more.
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
// The field that a compare tests. For a missing key, all numeric fields are 0.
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
    // The value. The compare fails for a missing key.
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
// How `key` selects a set of keys. Keys sort in byte order.
enum ostrakon_store_keys_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : uint32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Only `key`.
    OSTRAKON_STORE_KEYS_KIND_ONE = 0,
    // The keys that begin with `key`.
    OSTRAKON_STORE_KEYS_KIND_PREFIX = 1,
    // All keys greater than or equal to `key`.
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
    // Reads keys in ascending order.
    OSTRAKON_STORE_OP_KIND_GET = 0,
    // Sets the value and the lease of one key.
    OSTRAKON_STORE_OP_KIND_PUT = 1,
    // Deletes keys.
    OSTRAKON_STORE_OP_KIND_DELETE = 2,
    // Like GET, without the values.
    OSTRAKON_STORE_OP_KIND_KEYS = 3,
    // Like GET, but returns only the count, in the DONE piece.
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

// An opaque handle to a mount: one node on a volume. Unrelated to file system mounts.
typedef struct ostrakon_mount ostrakon_mount;

// A disk request. Complete it with `ostrakon_handle_disk` within `limit_us`.
typedef struct ostrakon_disk_request {
    // The kind of the request.
    ostrakon_disk_kind kind;
    // Identifies the request until it completes.
    uint32_t id;
    // First block.
    uint64_t first_block;
    // The timeout.
    uint64_t limit_us;
    // Blocks, 1 to `transfer_blocks`.
    uint32_t count;
    // 1 if a write must be durable when it completes; 0 if it may wait for the next flush.
    uint32_t durable;
} ostrakon_disk_request;

// Parameters of `ostrakon_test_disk`.
typedef struct ostrakon_disk_test {
    // Passed to both callbacks; may be null.
    void *context;
    // The clock, as in `ostrakon_platform`.
    uint64_t (*now)(void *context);
    // Executes a request synchronously on this `ostrakon_side`, and returns an `ostrakon_disk_outcome`.
    // `buffer` holds the data to write, or receives the data read.
    uint32_t (*carry_out)(void *context,
                          uint32_t side,
                          const struct ostrakon_disk_request *request,
                          uint8_t *buffer);
    // A buffer of `transfer_blocks` blocks.
    uint8_t *buffer;
    // The first block of `transfer_blocks` blocks that the test overwrites.
    uint64_t first_block;
    // Timeout of each request.
    uint64_t limit_us;
    // Use a new number for each test, so that blocks left by an earlier test cannot pass this one.
    uint64_t seed;
    // Maximum blocks per request, 1 to 128.
    uint32_t transfer_blocks;
    // 0.
    uint32_t reserved;
} ostrakon_disk_test;

// The details of a failed disk test.
typedef struct ostrakon_disk_violation {
    // Which side saw it: an `ostrakon_side`.
    uint32_t side;
    // DISK_STALE: 1 if the other side wrote the block, which suggests a cache that the hosts do not share.
    uint32_t written_by_other;
    // DISK_STALE: the block.
    uint64_t block;
    // DISK_LATE: the request's latency.
    uint64_t took_us;
} ostrakon_disk_violation;

#if defined(OSTRAKON_DURABLE)
// The state or a response, during a callback.
typedef struct ostrakon_buffer {
    // `capacity` bytes without any alignment. Those from `length` on are zero.
    uint8_t *bytes;
    // The bytes in use, which you may change. More than `capacity` fails the request as too large.
    size_t length;
    // The limit.
    size_t capacity;
} ostrakon_buffer;
#endif

#if defined(OSTRAKON_DURABLE)
// An application. Its callbacks run on the leader. They must not block or call into the mount, and should
// change nothing but the state.
typedef struct ostrakon_application {
    // Passed to every callback.
    void *context;
    // The name: 1 to 32 bytes of UTF-8, and a NUL.
    const char *name;
    // The volume, its leader and the clients must agree on name and version.
    uint32_t version;
    // The limit for the state, at most 65536.
    uint32_t state_bytes;
    // The limit for each request and response, at most 896.
    uint32_t message_bytes;
    // 0.
    uint32_t reserved;
    // Applies a request to the state, which is empty on a new volume. Returns 0, or a code of your own that
    // rejects the request and discards its changes.
    uint16_t (*apply)(void *context,
                      struct ostrakon_buffer *state,
                      uint64_t client,
                      const uint8_t *request,
                      size_t length,
                      struct ostrakon_buffer *response);
    // Frees what a client held, after it has left or was evicted. An evicted client may still run, unless
    // the application has `fenced_clients`.
    void (*reclaim)(void *context, struct ostrakon_buffer *state, uint64_t client);
    // Reports why this leader cannot serve, as an `ostrakon_durable_result`. May be null.
    void (*unavailable)(void *context, uint32_t result);
} ostrakon_application;
#endif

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

#if defined(OSTRAKON_DURABLE)
// A client that writes to the shared disk itself, and is fenced before its resources are reclaimed.
typedef struct ostrakon_fenced_client {
    // Its node ID.
    uint64_t client;
    // The ID of its machine, or 0.
    uint64_t host;
    // The ID of that machine's boot, or all 0. A client of a later boot confirms the fence of this one.
    uint8_t boot[16];
    // The address of its host. The port is not used.
    struct ostrakon_address address;
    // 1 if it is to be fenced now. 0 while the leader hears no other voter, and so may be the one at fault.
    uint32_t is_fence_due;
    // 0.
    uint32_t reserved;
} ostrakon_fenced_client;
#endif

#if defined(OSTRAKON_DURABLE)
// The optional parts of an application. Each callback may be null, and gets the application's `context`.
typedef struct ostrakon_application_options {
    // Converts the state of an earlier version, and returns 0. Any other value leaves the state unchanged,
    // and this voter hands over.
    uint32_t (*upgrade)(void *context, struct ostrakon_buffer *state, uint32_t from_version);
    // The state was imported from a backup. Advance IDs and tokens here. Null refuses such a state, and an
    // empty function accepts it as it is.
    void (*restored)(void *context, struct ostrakon_buffer *state);
    // Returns 0 to refuse the registration of a client whose host could not be fenced.
    uint32_t (*admits)(void *context, const struct ostrakon_fenced_client *client);
    // The most fenced clients, up to 1024, or 0 for none. The name then has at most 23 bytes, and a voter
    // needs `OSTRAKON_DURABLE_FENCED_BYTES` of additional memory.
    uint32_t fenced_clients;
    // 0.
    uint32_t reserved;
} ostrakon_application_options;
#endif

// Identifies one candidacy or leadership. Ordered by term, then rid. All 0 means none. The term is the
// fencing token.
typedef struct ostrakon_ballot {
    // The election number.
    uint64_t term;
    // The candidate's node ID.
    uint64_t rid;
} ostrakon_ballot;

// A service request, as received by the leader.
typedef struct ostrakon_request {
    // The client's node ID (rid).
    uint64_t client;
    // The request's ID within its session.
    uint64_t id;
    // This leader's ballot. Its term is the fencing token.
    struct ostrakon_ballot server;
    // The body of the request. It is valid only during the callback.
    const uint8_t *body;
    // Length of `body`.
    size_t length;
    // The command number, at least `OSTRAKON_COMMAND_SERVICE`.
    uint16_t command;
    // 0.
    uint8_t reserved[6];
} ostrakon_request;

// A request handler that runs on the leader. All callbacks are required, and none may call into the
// mount (REENTERED).
typedef struct ostrakon_service {
    // Passed to every callback.
    void *context;
    // This mount leads, and no write of a former leader can still land, so the service may start. After
    // a fence, that takes up to W: see `ostrakon_tolerate_late_writes`.
    void (*started)(void *context, struct ostrakon_ballot server);
    // This mount has stopped leading. The service must stop all its work.
    void (*stopped)(void *context);
    // Executes a request. Writes a response of at most `room` bytes to `answer`, and its size to
    // `*length`. Returns 0 for success, 1 for a service error (described in the response), or 2 for an
    // unknown command. If `*length` exceeds `OSTRAKON_RESPONSE_BYTES`, which is less than `room`, the
    // client receives a service error without a body.
    uint32_t (*handle)(void *context,
                       const struct ostrakon_request *request,
                       uint8_t *answer,
                       size_t room,
                       size_t *length);
    // A client has unmounted or been evicted. Release its resources.
    void (*client_gone)(void *context, uint64_t client);
} ostrakon_service;

// The configuration of one mount. Initialize it with `ostrakon_config_default`. Times are in microseconds.
typedef struct ostrakon_config {
    // `sizeof(ostrakon_config)`. The library does not read it.
    uint32_t size;
    // Maximum blocks per disk request, 1 to 128. Each disk buffer must hold this many.
    uint32_t transfer_blocks;
    // This mount's node ID: random, nonzero and never reused.
    uint64_t rid;
    // 32 random bytes, not all 0 and never reused. All session keys are derived from them.
    uint8_t seed[32];
    // This machine's ID, or 0 if it has none.
    uint64_t host;
    // The ID of this boot, or all 0 if it has none.
    uint8_t boot[16];
    // W: the longest that a write from a live process may stay in flight.
    uint64_t write_time_max_us;
    // The failure-detection time, which also sets the heartbeat and disk polling intervals. A leader
    // that stalls for half of it may be fenced.
    uint64_t silence_max_us;
    // A known client is evicted if it does not reconnect within this time.
    uint64_t recovery_time_us;
    // Timeout of a clean shutdown, or 0 for none. After it the mount ends, and its client record stays.
    // If it cannot stop leading within this time plus W, its ballot stays too.
    uint64_t unmount_time_max_us;
    // Time allowed for stepping down after a resignation or unmount. A deposed leader has 2 s plus W.
    uint64_t step_down_time_us;
    // Voters: the leader's lease duration, counted from each renewing disk read. 0 for no lease.
    uint64_t lease_us;
    // Voters with a lease: the watchdog's worst-case time to reset a frozen leader. 0 without one.
    uint64_t linger_us;
    // Voters: the timeout for fencing a predecessor, after which another voter may try.
    uint64_t fence_time_max_us;
    // Voters: the maximum clock drift of any host, in parts per million.
    uint32_t clock_error_ppm;
    // 1 for a voter, 0 for a plain client. A voter also needs `server_addr`, and `can_fence` or `lease_us`.
    uint8_t voter;
    // Voters: 1 if this platform can fence others.
    uint8_t can_fence;
    // 0.
    uint8_t reserved[2];
    // Voters: the address to listen on as leader.
    struct ostrakon_address server_addr;
    // Voters: the value that others use to fence this machine.
    uint8_t fence_param[OSTRAKON_FENCE_PARAM_BYTES];
    // The request handler to run as leader, or null. The struct is copied, but its context is not.
    const struct ostrakon_service *service;
} ostrakon_config;

// The leadership state. Start and stop services based on this state, never on events.
typedef struct ostrakon_leadership {
    // Lead, step down, or neither.
    ostrakon_leadership_kind kind;
    // 0.
    uint32_t reserved;
    // The leader's ballot. Its term only grows, so it can serve as a fencing token.
    struct ostrakon_ballot ballot;
    // Lease expiry, which later calls may extend. All leader work must stop on its own by then.
    // `UINT64_MAX` without a lease.
    uint64_t until_us;
    // STEP_DOWN: the deadline for completing it.
    uint64_t by_us;
} ostrakon_leadership;

// The most recently read superblock. All fields are 0 before the STARTED event.
typedef struct ostrakon_volume {
    // Identity of the volume.
    uint8_t id[16];
    // The leader recorded on disk. It may have failed since.
    struct ostrakon_ballot leader;
    // Capacity of the client table.
    uint32_t clients_max;
    // Votes needed to elect a leader.
    uint32_t quorum_count;
} ostrakon_volume;

// The state of a mount or an elector at one moment.
typedef struct ostrakon_status {
    // The value that `follow` would receive now.
    struct ostrakon_leadership leadership;
    // The value that `guard` would receive now.
    uint64_t writes_until_us;
    // The leader that this mount is connected to, or whose heartbeat this elector sees. All 0 if none.
    struct ostrakon_ballot follows;
    // The volume.
    struct ostrakon_volume volume;
    // Number of mounted clients if this mount is the leader, and otherwise 0.
    uint32_t clients_mounted;
    // 1 once the mount has ended.
    uint32_t ended;
} ostrakon_status;

// An event from a mount or elector. Fields that its kind does not use are 0.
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
    // A request ID from `ostrakon_submit`.
    uint64_t request;
    // A number, whose meaning depends on `kind` and `detail`.
    uint32_t count;
    // A second number, usually the value that `count` must reach.
    uint32_t needed;
    // The length of a response, or the number of standbys.
    uint32_t length;
    // 0.
    uint32_t reserved;
} ostrakon_event;

// A request to fence a node, the victim, so that it can issue no more writes. The
// `ostrakon_fence_outcome` says whether earlier writes may still be in flight.
typedef struct ostrakon_fence_request {
    // The victim's ballot.
    struct ostrakon_ballot victim;
    // The victim's machine ID.
    uint64_t host;
    // The victim's boot ID.
    uint8_t boot[16];
    // The victim's `server_addr`.
    struct ostrakon_address address;
    // The fencing parameter that the victim published.
    uint8_t fence_param[OSTRAKON_FENCE_PARAM_BYTES];
    // 1 for the first try.
    uint32_t attempt;
    // 0.
    uint32_t reserved;
} ostrakon_fence_request;

// The callbacks of a port without a network. Each has the same contract as in `ostrakon_platform`.
// Deliver completions with `ostrakon_elector_handle_...`.
typedef struct ostrakon_elector_platform {
    // Passed to every callback; may be null.
    void *context;
    // Reads the clock.
    uint64_t (*now)(void *context);
    // Waits for completions and delivers them. May be null with `ostrakon_elector_turn`.
    void (*wait)(void *context, struct ostrakon_elector *elector, uint64_t deadline_us);
    // Starts or stops acting as leader.
    uint32_t (*follow)(void *context, const struct ostrakon_leadership *leadership);
    // Sets a watchdog, as `guard` of `ostrakon_platform` does. May be null without a lease.
    void (*guard)(void *context, uint64_t until_us);
    // Receives an event.
    void (*tell)(void *context, const struct ostrakon_event *event);
    // Starts fencing a former leader.
    uint32_t (*fence)(void *context, const struct ostrakon_fence_request *request);
    // Returns the buffer for the next disk request.
    uint8_t *(*disk_buffer)(void *context);
    // Submits a disk request.
    void (*disk)(void *context, const struct ostrakon_disk_request *request);
    // 1 if no fence can act after the call or the process that has begun it.
    uint32_t is_fence_immediate;
} ostrakon_elector_platform;

#if defined(OSTRAKON_KIT)
// The drivers and callbacks that a kit needs. The kit copies this structure.
//
// Only `sleep` and the disk callbacks may block. Only `sleep` may call into the kit, its elector or its
// mount. No callback may exit by `longjmp` or an exception.
//
// If the controllers share a bus and the peer does not release it, the disk callbacks must take the bus by
// force or reset the peer. A leader that hangs on the bus is otherwise never fenced.
typedef struct ostrakon_board {
    // Passed to every callback; may be null.
    void *context;
    // Reads a counter that counts up, wraps to 0 and keeps running during sleep. For a down-counter,
    // invert the bits.
    uint64_t (*counter)(void *context);
    // Counter width, from 16 to 64.
    uint32_t counter_bits;
    // Counter frequency, at least 100.
    uint32_t counter_hz;
    // Reads whole sectors, starting at `sector`, bypassing this controller's caches. Must return an
    // `ostrakon_disk_outcome` within `limit_us`. Any other value counts as FAILED. The kit pre-fills
    // `bytes` to detect short reads, so with a data cache, invalidate the buffer both before and after
    // the DMA.
    uint32_t (*disk_read)(void *context,
                          uint64_t sector,
                          uint8_t *bytes,
                          size_t length,
                          uint64_t limit_us);
    // Writes whole sectors, and returns like `disk_read`. The device must have released the buffer by
    // then. Never retry a write whose completion was lost.
    uint32_t (*disk_write)(void *context,
                           uint64_t sector,
                           const uint8_t *bytes,
                           size_t length,
                           uint64_t limit_us);
    // Makes all earlier writes durable, and returns as `disk_read` does.
    uint32_t (*disk_flush)(void *context, uint64_t limit_us);
    // Disk size in sectors.
    uint64_t sectors;
    // The size of a sector: 512 or 4096.
    uint32_t sector_bytes;
    // 0.
    uint32_t reserved;
    // The buffer for all disk I/O, owned by the kit from now on. Every transfer starts at its beginning,
    // so align it for your DMA.
    uint8_t *disk_buffer;
    // At least `OSTRAKON_BLOCK_BYTES`. 64 blocks give the fastest elections.
    size_t disk_buffer_bytes;
    // Fills `bytes` from a hardware random number generator. Returns 0, or 1 on failure.
    uint32_t (*random)(void *context, uint8_t *bytes, size_t length);
    // The value that other controllers use to fence this one. It must be unique per machine.
    uint8_t fence_param[OSTRAKON_FENCE_PARAM_BYTES];
    // Starts fencing another controller, and returns an `ostrakon_fence_outcome`. After PENDING you must
    // call `ostrakon_kit_handle_fence`, with FAILED on a timeout.
    uint32_t (*fence)(void *context, uint64_t now_us, const struct ostrakon_fence_request *request);
    // Starts or stops the leader's work, and returns an `ostrakon_remains`. Called in every turn.
    uint32_t (*follow)(void *context, uint64_t now_us, const struct ostrakon_leadership *leadership);
    // Sleeps until there is input, for at most `time_max_us`, which may be 0. Used by `ostrakon_kit_run`
    // and `ostrakon_kv_...`. If null, the kit busy-polls.
    void (*sleep)(void *context, uint64_t time_max_us);
    // Arms the lease watchdog, like `guard` in `ostrakon_platform`. May be null without a lease.
    void (*guard)(void *context, uint64_t now_us, uint64_t until_us);
    // Receives an event. May be null.
    void (*tell)(void *context, const struct ostrakon_event *event);
    // Receives a non-fatal `ostrakon_kit_error`. May be null.
    void (*warn)(void *context, int32_t error);
    // Electors: receives, in every turn, the other leader whose disk heartbeat is visible. The ballot is
    // all 0 if there is none. May be null.
    void (*hear)(void *context, struct ostrakon_ballot leader);
    // 1 if no fence can act after `fence` has returned, as with a reset line. With 0, the fence may be a slow
    // power switch, which must act within half of `fence_time_max_us`. If a candidate dies during a takeover,
    // its successor then waits for the other half too, or for 5 s more if that is longer, so that the two do
    // not power each other off.
    uint32_t is_fence_immediate;
} ostrakon_board;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A key and its value. Both are NUL-terminated, so text can be used as a C string. The value is not aligned.
typedef struct ostrakon_kv_entry {
    // The full key, including the prefix.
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
// How full the store is, from `ostrakon_kv_usage`.
typedef struct ostrakon_kv_space {
    // The 4 KiB pages in use, with history and fragmentation.
    uint64_t used_bytes;
    // The limit of `used_bytes`. A put that reaches it compacts the history, and otherwise returns FULL.
    uint64_t capacity_bytes;
    // The part of `used_bytes` that holds the history of changes, for watches and listings.
    uint64_t history_bytes;
} ostrakon_kv_space;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Corruption found by a verification or repair. Fields that its kind does not use are 0.
typedef struct ostrakon_kv_damage {
    // What is corrupt.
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
// The pair as this controller saw it in its last turn.
typedef struct ostrakon_kv_pair {
    // This controller's role.
    ostrakon_kv_role role;
    // 1 if the standby is connected, has seen the leader's writes on its disk, can still read that disk,
    // and is willing to lead. A new leader needs about 10 s to confirm this. The fence is not tested.
    uint8_t is_standby_ready;
} ostrakon_kv_pair;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A condition or a write of a transaction.
typedef struct ostrakon_kv_step {
    // An `ostrakon_kv_step_kind`.
    uint32_t kind;
    // The key or prefix.
    const char *key;
    // The value, for IF_EQUAL and PUT.
    const void *value;
    // Its length.
    size_t length;
} ostrakon_kv_step;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// A call for `ostrakon_kv_begin`. Fields that its kind does not take are ignored.
typedef struct ostrakon_kv_request {
    // An `ostrakon_kv_request_kind`.
    uint32_t kind;
    // The key or prefix.
    const char *key;
    // The value.
    const void *value;
    // Its length.
    size_t length;
    // The steps of a transaction.
    const struct ostrakon_kv_step *steps;
    // Their number, or the limit of a listing.
    size_t count;
} ostrakon_kv_request;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The memory of a node, and the format of its volume. `OSTRAKON_KV_MEMORY` fills this structure.
typedef struct ostrakon_kv_memory {
    // Aligned to `OSTRAKON_MOUNT_ALIGN`.
    void *start;
    // At least `OSTRAKON_KV_BYTES` of the fields below.
    size_t bytes;
    // Volume size, from the start of the disk: 2 MiB to 1 GiB.
    uint64_t volume_bytes;
    // Maximum value size: up to 16 KiB, and at most 1/512 of the volume.
    size_t value_bytes;
    // Concurrent watches per controller, up to 4.
    size_t watches;
    // `OSTRAKON_KV_SERIAL`, or `OSTRAKON_KV_TCP(connections)`.
    size_t network;
} ostrakon_kv_memory;
#endif

#if defined(OSTRAKON_KIT)
// The serial port to the other controller. The kit copies this structure. No callback may call into the kit.
typedef struct ostrakon_link {
    // Passed to every callback; may be null.
    void *context;
    // Reads up to `length` bytes without blocking. Returns the count, which may be 0, or a negative
    // number on an error such as an overrun.
    int32_t (*read)(void *context, uint8_t *bytes, size_t length);
    // Sends or queues up to `length` bytes without blocking. Returns like `read`.
    int32_t (*write)(void *context, const uint8_t *bytes, size_t length);
    // Starts transmitting what `write` has queued, without blocking. Returns 0, or a negative number on
    // an error. May be null if the port needs no flush.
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
// Socket callbacks for your TCP stack, such as lwIP. The kit copies this structure, and does all
// buffering and flow control. All callbacks are required, and none may block or call into the kit.
//
// A socket is any non-negative number. Disable Nagle's algorithm on each. Incoming data and connections
// must wake the board's `sleep`.
typedef struct ostrakon_tcp {
    // Passed to every callback; may be null.
    void *context;
    // Returns a socket that listens on `address`, or -1. Enable address reuse (SO_REUSEADDR) if the stack
    // has it. After -1 the node warns with CANNOT_LISTEN, and tries again, also as a standby.
    int32_t (*listen)(void *context, const struct ostrakon_address *address);
    // Accepts a pending connection and returns its socket, or -1 if there is none.
    int32_t (*accept)(void *context, int32_t listener);
    // Begins to connect. Returns the socket, or -1.
    int32_t (*connect)(void *context, const struct ostrakon_address *address);
    // Polls a socket from `connect`. Returns 1 if connected, 0 while in progress, or -1 on failure.
    int32_t (*is_connected)(void *context, int32_t socket);
    // Reads up to `length` bytes. Returns the count, 0 if none are available, or -1 if the connection
    // has closed.
    int32_t (*read)(void *context, int32_t socket, uint8_t *bytes, size_t length);
    // Sends or queues at most `length` bytes. Returns as `read` does.
    int32_t (*write)(void *context, int32_t socket, const uint8_t *bytes, size_t length);
    // Closes a socket. Queued data must still be sent. Called once per socket, unless that is aborted.
    void (*close)(void *context, int32_t socket);
    // Resets a connection: discards all queued data, and frees the socket at once. The node calls it instead
    // of `close` when it gives up a connection, for example because the peer has stopped responding.
    void (*abort)(void *context, int32_t socket);
    // Returns nonzero while the interface has a carrier and its address. Polled in each turn. A leader
    // without them hands over to a controller that has them.
    int32_t (*has_carrier)(void *context);
} ostrakon_tcp;
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// The hooks and four distinct objects of your RTOS, for one node. All are required. The kit copies this
// structure.
typedef struct ostrakon_kv_rtos {
    // Identifies the calling task.
    void *(*current_task)(void);
    // Locks a recursive mutex, without a timeout. It should have priority inheritance.
    void (*lock)(void *mutex);
    // Unlocks it.
    void (*unlock)(void *mutex);
    // Takes a semaphore, which may be binary or counting. It may return early.
    void (*take)(void *semaphore);
    // Gives a semaphore.
    void (*give)(void *semaphore);
    // Protects the node. It is held during disk requests and all callbacks except `sleep`.
    void *node_mutex;
    // Queues the callers. It is held for a whole call.
    void *call_mutex;
    // Wakes the node: the board's `sleep` must take it, with a timeout.
    void *node_semaphore;
    // Wakes the caller.
    void *result_semaphore;
} ostrakon_kv_rtos;
#endif

#if defined(OSTRAKON_KIT)
// Link statistics. All counters wrap. Many corrupt frames and no good ones indicate a baud rate mismatch.
typedef struct ostrakon_link_counters {
    // Intact frames received.
    uint32_t good_frames;
    // Corrupt or truncated frames.
    uint32_t damaged_frames;
    // This controller's own frames that the line looped back.
    uint32_t echoed_frames;
    // Retransmissions.
    uint32_t repeats;
    // Errors reported by the port.
    uint32_t port_errors;
} ostrakon_link_counters;
#endif

#if defined(OSTRAKON_KIT)
// The memory of a pin board. Keep it in a static, because the kit uses it until the machine is reset.
typedef struct ostrakon_pin_board {
    uint64_t opaque[88];
} ostrakon_pin_board;
#endif

#if defined(OSTRAKON_KIT)
// The GPIO callbacks of one of two controllers. The library copies this structure.
typedef struct ostrakon_pins {
    // Passed to every callback; may be null.
    void *context;
    // Sets an output to 0 or 1.
    void (*set)(void *context, ostrakon_pin pin, uint32_t level);
    // Returns 0 if the line is low.
    uint32_t (*get)(void *context, ostrakon_pin pin);
    // Waits for at least this time, which is from 5 to the length of the reset pulse.
    void (*delay_us)(void *context, uint32_t time_us);
    // Starts (1) or stops (0) the leader's work. The work must have stopped when the call returns.
    void (*on_leadership)(void *context, uint32_t is_leader);
    // 1 on one controller, and 2 on the other.
    uint32_t slot;
    // The peer is reset if it holds the bus for this long: for example 50 ms for an FRAM at 400 kHz, or 6 s
    // for an SD card.
    uint32_t hold_max_us;
    // 1 if no write outlives the peer's reset, so that a failover need not wait for W. This holds for an
    // FRAM. For an SD card, it needs a driver that waits until the card is not busy before each command. It must be
    // the same on both controllers. With 1, the kit repeats a failed `disk_write`, so the disk must have no write cache.
    uint32_t is_drained;
    // The pulse length that the peer's reset input needs. Values below 1000, such as 0, mean 25000.
    uint32_t reset_pulse_us;
} ostrakon_pins;
#endif

#if defined(OSTRAKON_KIT)
// One bus transaction: `command` is sent, then `data`, and then `reply` is received. Skip a part whose
// length is 0.
//
// On SPI, keep chip select low throughout, and send 0x00 while you receive. On I2C there is no `data`: send a repeated START between the
// other two parts, and a STOP at the end.
typedef struct ostrakon_transfer {
    // The first bytes to send.
    const uint8_t *command;
    // At most 370.
    size_t command_length;
    // SPI: more bytes to send.
    const uint8_t *data;
    // At most 368.
    size_t data_length;
    // The buffer for the received bytes.
    uint8_t *reply;
    // At most 368.
    size_t reply_length;
    // I2C: the 7-bit device address.
    uint32_t address;
} ostrakon_transfer;
#endif

#if defined(OSTRAKON_KIT)
// Executes a transaction, with the context of `ostrakon_pins`. Returns 0, `OSTRAKON_TRANSFER_NACK`, or any
// other value for another failure.
typedef uint32_t (*ostrakon_transfer_fn)(void *context, const struct ostrakon_transfer *transfer);
#endif

#if defined(OSTRAKON_KIT)
// A byte-writable, non-volatile memory that both controllers reach. The kit copies this structure.
//
// Each callback holds the bus for its whole transfer of at most 368 bytes, and returns an
// `ostrakon_disk_outcome` within `limit_us`. If the peer does not release the bus, take the bus by force or
// reset the peer: a leader that hangs on the bus is otherwise never fenced.
typedef struct ostrakon_shared_memory {
    // Passed to both callbacks; may be null.
    void *context;
    // Reads at this offset from the start of the chip.
    uint32_t (*read)(void *context,
                     uint32_t offset,
                     uint8_t *bytes,
                     size_t length,
                     uint64_t limit_us);
    // Writes durably. If it is interrupted, each byte must be either old or new.
    uint32_t (*write)(void *context,
                      uint32_t offset,
                      const uint8_t *bytes,
                      size_t length,
                      uint64_t limit_us);
    // The size of the whole chip.
    uint32_t chip_bytes;
    // The first byte that ostrakon may write.
    uint32_t area_start;
    // The offset after the last such byte.
    uint32_t area_end;
} ostrakon_shared_memory;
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

// The callbacks that a port provides. Only `wait` may block or call into the mount: from any other
// callback, calls return REENTERED. No callback may exit by `longjmp` or an exception.
typedef struct ostrakon_platform {
    // Passed to every callback; may be null.
    void *context;
    // Returns monotonic microseconds. The clock must keep running during suspend.
    uint64_t (*now)(void *context);
    // Blocks until input arrives or until `deadline_us` (`UINT64_MAX` for none). Then delivers all input
    // with `ostrakon_handle_...`. Limit the amount if a peer can flood you. May be null with
    // `ostrakon_turn`.
    void (*wait)(void *context, struct ostrakon_mount *mount, uint64_t deadline_us);
    // Applies the leadership state, by starting or stopping the leader's work. Returns an
    // `ostrakon_remains`. Called in every turn.
    uint32_t (*follow)(void *context, const struct ostrakon_leadership *leadership);
    // Arms a watchdog that resets a frozen leader. Receives the time until which this mount may write as
    // leader: 0 if it may not, `UINT64_MAX` without a lease. After 0, keep the previous deadline until
    // all leader work has stopped. May be null without a lease.
    void (*guard)(void *context, uint64_t until_us);
    // Receives an event. UNMOUNTED is the last one.
    void (*tell)(void *context, const struct ostrakon_event *event);
    // Executes a network request. Returns 0, or 1 if listening or connecting failed immediately.
    uint32_t (*net)(void *context, const struct ostrakon_net_request *request);
    // Sends or queues a copy of a message of at most `OSTRAKON_MESSAGE_BYTES`. Returns 0, or 1 if the
    // connection is closed.
    uint32_t (*send)(void *context, uint32_t conn, const uint8_t *message, size_t length);
    // Passes a death notice of `OSTRAKON_PROOF_BYTES` to a helper that outlives this program. The helper
    // must send it on `conn` once the program has died for any reason, and never before. May be null:
    // other voters then detect the failure a few seconds later.
    void (*entrust)(void *context, uint32_t conn, const uint8_t *proof);
    // Starts fencing a former leader, and returns an `ostrakon_fence_outcome`. After PENDING you must
    // call `ostrakon_handle_fence`, with FAILED on a timeout, or the candidate waits forever.
    uint32_t (*fence)(void *context, const struct ostrakon_fence_request *request);
    // Returns the buffer for the next disk request, or null if all are in use. It holds
    // `transfer_blocks` blocks and must be initialized, as static memory is. Called in every turn, even
    // if no request follows.
    uint8_t *(*disk_buffer)(void *context);
    // Submits a disk request on the buffer that `disk_buffer` returned last, which holds a write's data.
    // The buffer is free again after `ostrakon_handle_disk`, or after TIMED_OUT only once the device has
    // released it.
    void (*disk)(void *context, const struct ostrakon_disk_request *request);
    // 1 if no fence can act after the call or the process that has begun it. With 0, the fence may be a slow
    // power switch, which must act within `fence_time_max_us`. If a candidate dies during a takeover, its
    // successor then waits that long, so that the two do not power each other off.
    uint32_t is_fence_immediate;
} ostrakon_platform;

#if defined(OSTRAKON_STORE)
// One piece of a streamed response. Fields that its kind does not use are 0.
typedef struct ostrakon_store_piece {
    // The kind of the piece.
    ostrakon_store_piece_kind kind;
    // See the kind.
    uint32_t flag;
    // For an item, its modification revision. Otherwise see the kind.
    uint64_t revision;
    // For an item, the total length of its value. Otherwise see the kind.
    uint64_t number;
    // The revision that created the key. For a lock, this is the fencing token.
    uint64_t created;
    // The number of puts since the key was created.
    uint64_t version;
    // The lease, or 0.
    uint64_t lease;
    // The key.
    const uint8_t *key;
    // Length of `key`.
    size_t key_length;
    // The start of an item's value. VALUE pieces carry the rest.
    const uint8_t *value;
    // Length of `value`.
    size_t value_length;
} ostrakon_store_piece;
#endif

#if defined(OSTRAKON_STORE)
// The application's store callbacks. All are required. None may call into the mount: defer such work to
// `wait`.
typedef struct ostrakon_store_user {
    // Passed to every callback; may be null.
    void *context;
    // Receives the next piece of a response. The piece and its data are valid only during the call.
    void (*piece)(void *context, uint32_t lane, const struct ostrakon_store_piece *piece);
    // Reports that a request has completed or failed, which frees its lane. The meaning of `number`
    // depends on `end`.
    void (*ended)(void *context, uint32_t lane, ostrakon_store_end end, uint64_t number);
    // Flow control: returns 1 if `send` can accept one large message and a few short ones on `conn`.
    // Otherwise returns 0, and you must run a turn once space is available.
    uint32_t (*has_room)(void *context, uint32_t conn);
} ostrakon_store_user;
#endif

#if defined(OSTRAKON_STORE)
// A set of keys.
typedef struct ostrakon_store_keys {
    // At most 512 bytes.
    const uint8_t *key;
    // Length of `key`.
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
    // Length of `value`.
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
    // PUT and DELETE: 1 to return the previous versions.
    uint32_t previous;
    // GET: the revision to read, or 0 for the newest.
    uint64_t revision;
    // GET: the maximum number of keys, or 0 for all.
    uint64_t limit;
    // PUT: the lease, or 0.
    uint64_t lease;
    // PUT: the value.
    const uint8_t *value;
    // Length of `value`.
    size_t value_length;
} ostrakon_store_op;
#endif

#if defined(OSTRAKON_STORE)
// A transaction. It executes `then` if all compares succeed, and `otherwise` if any fails.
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

// Parameters of `ostrakon_format`.
typedef struct ostrakon_new_volume {
    // The volume ID: random bytes.
    uint8_t id[16];
    // The secret key that authenticates nodes: random bytes.
    uint8_t key[32];
    // Device size in blocks.
    uint64_t device_blocks;
    // Capacity of the client table. With 0, the volume is for electors.
    uint32_t clients_max;
    // Votes needed to elect a leader, from 1 to 16.
    uint16_t quorum_count;
    // 0.
    uint16_t reserved;
} ostrakon_new_volume;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Tests whether a disk meets the election's assumptions. Returns NONE if it does. Otherwise returns
// DISK_FAILED, DISK_LATE or DISK_STALE, with details in `*found`, which may be null.
//
// The test cannot verify durability across a power failure, or that no write takes effect after
// `write_time_max_us`.
//
// `test` is null or points to an `ostrakon_disk_test`, whose functions take its context; `found`
// is null or points to an `ostrakon_disk_violation`.
ostrakon_error ostrakon_test_disk(const struct ostrakon_disk_test *test,
                                  struct ostrakon_disk_violation *found);

#if defined(OSTRAKON_DURABLE)
// Lets the mount call this application, and serve it while it leads. Call it after each start, before the
// first turn. Returns NOT_NOW if that is too late or the mount has a store client, and UNKNOWN_VALUE for an
// invalid name or limit.
//
// A voter needs `OSTRAKON_DURABLE_BYTES` of `memory`, for the volume's `clients_max`.
//
// `mount` is null or comes from `ostrakon_start`; `application` is null or valid, and is copied. `memory`
// is null or has `bytes` bytes, which belong to the mount until it is released or started again.
ostrakon_error ostrakon_durable_attach(struct ostrakon_mount *mount,
                                       const struct ostrakon_application *application,
                                       void *memory,
                                       size_t bytes);
#endif

#if defined(OSTRAKON_DURABLE)
// Like `ostrakon_durable_attach`, for an application with upgrades, restores or fenced clients.
//
// As for `ostrakon_durable_attach`. `options` is null or valid, and is copied.
ostrakon_error ostrakon_durable_attach_with_options(struct ostrakon_mount *mount,
                                                    const struct ostrakon_application *application,
                                                    const struct ostrakon_application_options *options,
                                                    void *memory,
                                                    size_t bytes);
#endif

#if defined(OSTRAKON_DURABLE)
// Sends a copy of the request. It is applied once, even across failovers. Run a turn right afterwards.
// Returns NOT_NOW until the previous response was received, BODY_TOO_LONG above `message_bytes`, and
// SERVICE_CALLBACK before `ostrakon_durable_attach`.
//
// `mount` is null or comes from `ostrakon_start`; `request` is null or points to `length` bytes.
ostrakon_error ostrakon_durable_send(struct ostrakon_mount *mount,
                                     const uint8_t *request,
                                     size_t length);
#endif

#if defined(OSTRAKON_DURABLE)
// Receives the response, or returns NOTHING. `*result` is an `ostrakon_durable_result`. `*response` points
// to `*length` bytes, which stay valid until the next `ostrakon_durable_send`.
//
// `mount` is null or comes from `ostrakon_start`; the other pointers are null or valid.
ostrakon_error ostrakon_durable_receive(struct ostrakon_mount *mount,
                                        uint32_t *result,
                                        const uint8_t **response,
                                        size_t *length);
#endif

#if defined(OSTRAKON_DURABLE)
// Stops waiting for the response. The request may still be applied, but not after a later one.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_durable_cancel(struct ostrakon_mount *mount);
#endif

#if defined(OSTRAKON_DURABLE)
// Sends a fenced client's first request, with the `address`, `host` and `boot` of `identity`. Receive its
// empty response like any other. Returns CONFIG_ADDRESS without an address, and UNKNOWN_VALUE without
// `fenced_clients`.
//
// `mount` is null or comes from `ostrakon_start`; `identity` is null or valid.
ostrakon_error ostrakon_durable_register(struct ostrakon_mount *mount,
                                         const struct ostrakon_fenced_client *identity);
#endif

#if defined(OSTRAKON_DURABLE)
// Sends a fenced client's promise that it issues no more writes. The leader frees what it holds after the write
// timeout. Receive the response before you unmount. `former` is 0, or this client's node ID before its eviction.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_durable_release(struct ostrakon_mount *mount,
                                        uint64_t former);
#endif

#if defined(OSTRAKON_DURABLE)
// Gets the lost client with this index, which keeps its resources until `ostrakon_durable_confirm_fence`.
// Returns NOTHING beyond the last one, and unless this node serves. Fence one at a time, if `is_fence_due`.
//
// `mount` is null or comes from `ostrakon_start`; `client` is null or valid.
ostrakon_error ostrakon_durable_quarantined(struct ostrakon_mount *mount,
                                            uint64_t now_us,
                                            size_t index,
                                            struct ostrakon_fenced_client *client);
#endif

#if defined(OSTRAKON_DURABLE)
// Reports the `ostrakon_fence_outcome` of a quarantined client's fence. Run a turn right afterwards. Returns
// NOT_NOW until a turn has applied the previous confirmation.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_durable_confirm_fence(struct ostrakon_mount *mount,
                                              uint64_t client,
                                              uint32_t outcome);
#endif

// Fills `config` with the defaults for an elector that can fence. The rid and the seed are left unset.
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

// Returns the message for an error code, as a static C string. Accepts any value.
const char *ostrakon_error_text(int32_t error);

// Returns descriptions of an event kind and detail, as static C strings. Accepts any values. Some events
// differ only in `count`, so prefer `ostrakon_event_describe`.
//
// `kind_text` and `detail_text` are null or point to a `const char *`.
void ostrakon_event_text(uint32_t kind,
                         uint32_t detail,
                         const char **kind_text,
                         const char **detail_text);

// Describes an event with two static C strings. `*detail_text` is empty if there is no detail.
//
// `event` is null or valid; `kind_text` and `detail_text` are null or point to a `const char *`.
void ostrakon_event_describe(const struct ostrakon_event *event,
                             const char **kind_text,
                             const char **detail_text);

// Completes a disk request with an `ostrakon_disk_outcome`. After a successful read, `bytes` holds all
// requested blocks. Otherwise it is null.
//
// `mount` is null or comes from `ostrakon_start`; `bytes` is null or points to `length` bytes.
ostrakon_error ostrakon_handle_disk(struct ostrakon_mount *mount,
                                    uint64_t now_us,
                                    uint32_t id,
                                    uint32_t outcome,
                                    const uint8_t *bytes,
                                    size_t length);

// Checks whether the mount can accept a connection now. On NOTHING, leave it in the listen backlog, and
// check again after any input or a few milliseconds.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_may_accept(struct ostrakon_mount *mount,
                                   uint64_t now_us);

// Reports an accepted connection, and stores its ID in `*conn`. On NOTHING no slot is free: close it.
//
// `mount` is null or comes from `ostrakon_start`; `conn` is null or points to a `uint32_t`.
ostrakon_error ostrakon_handle_accept(struct ostrakon_mount *mount,
                                      uint64_t now_us,
                                      uint32_t *conn);

// Reports that a requested connection is established.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_handle_connected(struct ostrakon_mount *mount,
                                         uint64_t now_us,
                                         uint32_t conn);

// Reports that a connection has closed or failed to connect. Its ID may then be reused.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_handle_closed(struct ostrakon_mount *mount, uint64_t now_us, uint32_t conn);

// Delivers received bytes, starting at the first unconsumed one. The mount consumes `*consumed` bytes,
// and may modify them. Pass at least `OSTRAKON_MESSAGE_BYTES` if that much is available.
//
// For backpressure, withhold input while more than `OSTRAKON_MESSAGE_BYTES` of output is queued on this
// connection, except on `OSTRAKON_CONN_CLIENT`.
//
// `mount` is null or comes from `ostrakon_start`; `bytes` is null or points to `length` bytes;
// `consumed` is null or points to a `size_t`.
ostrakon_error ostrakon_handle_bytes(struct ostrakon_mount *mount,
                                     uint64_t now_us,
                                     uint32_t conn,
                                     uint8_t *bytes,
                                     size_t length,
                                     size_t *consumed);

// Completes a fence for which `fence` returned PENDING. `outcome` is any other `ostrakon_fence_outcome`.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_handle_fence(struct ostrakon_mount *mount,
                                     uint64_t now_us,
                                     struct ostrakon_ballot victim,
                                     uint32_t outcome);

// Sends a request to the leader's service, and stores its ID in `*request`. An ANSWERED event follows,
// even across failovers. Returns NOT_NOW if too many requests are in flight or the mount is shutting
// down.
//
// `mount` is null or comes from `ostrakon_start`; `body` is null or points to `length` bytes;
// `request` is null or points to a `uint64_t`.
ostrakon_error ostrakon_submit(struct ostrakon_mount *mount,
                               uint16_t command,
                               const uint8_t *body,
                               size_t length,
                               uint64_t *request);

// Copies the response body after an ANSWERED event, and stores its length in `*copied`.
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
// The kit ignores `rid`, `seed` and `transfer_blocks` in `config`. Leave `fence_param` all 0: it is
// taken from the board.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `config` is null or valid.
int32_t ostrakon_kit_start(struct ostrakon_kit *kit, const struct ostrakon_config *config);
#endif

#if defined(OSTRAKON_KIT)
// Runs one event loop iteration, for firmware with its own loop or task. It never sleeps, but may block
// for one disk request. Call it again after `*sleep_us`, when the link receives a byte, or after any
// other call to the kit, its elector or its mount. Only during a call of `ostrakon_kv_begin` does an
// overdue turn catch up, as `ostrakon_kv_wait` always does. `*sleep_us` is 0 once for each new result of
// that call. A store node may block for two requests, and a leader on shared memory also checks the chip.
//
// Returns NOTHING once the run has ended. `*how`, if not null, then receives the UNMOUNTED event's
// `detail`. After DISK_LOST or CLOCK_LOST, reset the machine. Later turns return the same result.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; the other pointers are null or valid.
int32_t ostrakon_kit_turn(struct ostrakon_kit *kit,
                          uint64_t *sleep_us,
                          ostrakon_detail *how);
#endif

#if defined(OSTRAKON_KIT)
// Runs the event loop until the run ends, and idles in the board's `sleep`. Returns 0 where
// `ostrakon_kit_turn` returns NOTHING.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `how` is null or valid.
int32_t ostrakon_kit_run(struct ostrakon_kit *kit, ostrakon_detail *how);
#endif

#if defined(OSTRAKON_KIT)
// Completes a fence for which the board's `fence` returned PENDING.
//
// `kit` is null or comes from `ostrakon_kit_init_...`.
int32_t ostrakon_kit_handle_fence(struct ostrakon_kit *kit,
                                  struct ostrakon_ballot victim,
                                  uint32_t outcome);
#endif

#if defined(OSTRAKON_KIT)
// Starts a clean shutdown, so that no fencing is needed. Keep running turns until the run ends.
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
// Converts a sleep time to scheduler ticks, rounded up and capped at 65,534. Do not block for a result
// of 0, and do not add a tick, which would delay every disk request. Returns 0 if `tick_hz` is 0.
uint32_t ostrakon_kit_ticks(uint64_t time_max_us,
                            uint32_t tick_hz);
#endif

#if defined(OSTRAKON_KIT)
// Initializes a kit for an elector in `memory`, and sets `*kit` to the same address. The memory needs
// `OSTRAKON_KIT_ELECTOR_BYTES`, and must not move. Call `ostrakon_kit_start` next.
//
// `memory` is null or points to `bytes` bytes; `board` and `kit` are null or valid pointers.
int32_t ostrakon_kit_init_elector(void *memory,
                                  size_t bytes,
                                  const struct ostrakon_board *board,
                                  struct ostrakon_kit **kit);
#endif

#if defined(OSTRAKON_KIT)
// Returns the kit's elector, for calls such as `ostrakon_elector_resign`. Its address is stable across
// restarts. Only the kit may run its turns and complete its disk requests.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `elector` is null or valid.
int32_t ostrakon_kit_elector(struct ostrakon_kit *kit,
                             struct ostrakon_elector **elector);
#endif

#if defined(OSTRAKON_KIT)
// Like `ostrakon_kit_init_elector`, but each run first opens the volume, and formats a blank disk with a
// quorum of one. This is safe while the peer does the same, and after a power failure. Foreign data ends
// the run with FOREIGN: see `ostrakon_kit_reformat`.
//
// `slot` is 1 on one controller and 2 on the other. The memory needs
// `OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES`.
//
// `memory` is null or points to `bytes` bytes; `board` and `kit` are null or valid pointers.
int32_t ostrakon_kit_init_formatting_elector(void *memory,
                                             size_t bytes,
                                             const struct ostrakon_board *board,
                                             uint32_t slot,
                                             struct ostrakon_kit **kit);
#endif

#if defined(OSTRAKON_KIT)
// Makes the next `ostrakon_kit_start` also take over a disk that has foreign data or a corrupt volume, such as
// a new card with a partition table. That data is lost, so call this only on an operator's order. A valid volume
// is opened as usual. Returns IN_USE during a run.
//
// `peer` is the other controller's `fence_param`, zero-padded after `length` bytes. That controller is fenced
// before the disk's first 520 KiB are erased.
//
// `kit` is null or comes from `ostrakon_kit_init_formatting_elector`; `peer` is null or has `length` bytes.
int32_t ostrakon_kit_reformat(struct ostrakon_kit *kit,
                              const uint8_t *peer,
                              size_t length);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Reads a key's value into the `capacity` bytes at `value`, or returns NOT_FOUND. `*length` receives the
// value's length, even on BUFFER_TOO_SMALL.
//
// Like all reads and writes, this runs the event loop until the response arrives, even across a
// failover, and idles in the board's `sleep`.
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
// Like `ostrakon_kv_list`, but skips the keys below `from`, and stops after `limit` keys. `from` is a full
// key, including the prefix, and need not exist. The skipped keys cost no time.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_list_from(struct ostrakon_kit *kit,
                              const char *prefix,
                              const char *from,
                              size_t limit,
                              void (*visit)(void *context, const struct ostrakon_kv_entry *entry),
                              void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Asks the leader how full the store is. After an error, `*space` is all 0.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; `space` is null or valid.
int32_t ostrakon_kv_usage(struct ostrakon_kit *kit, struct ostrakon_kv_space *space);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Starts watching the keys with this prefix, without blocking, and sets `*watch`. The watch reports the
// existing keys, and then each change.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_watch(struct ostrakon_kit *kit,
                          const char *prefix,
                          uint32_t *watch);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Returns the next queued change, without blocking. The pointers in `*entry` are valid until the next
// call to the kit. After an error `*change` is NONE, and the watch restarts with RESET. The exception is
// BUFFER_TOO_SMALL, which stands for one stored value that is too long for this node's memory.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_next_change(struct ostrakon_kit *kit,
                                uint32_t watch,
                                ostrakon_kv_change *change,
                                struct ostrakon_kv_entry *entry);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Like `ostrakon_kv_next_change`, for any task of a shared kit: `*entry` points to a copy in `buffer`,
// which needs space for the key, the value and two NULs. BUFFER_TOO_SMALL consumes the change.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_copy_change(struct ostrakon_kit *kit,
                                uint32_t watch,
                                ostrakon_kv_change *change,
                                struct ostrakon_kv_entry *entry,
                                void *buffer,
                                size_t capacity);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Ends a watch.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_unwatch(struct ostrakon_kit *kit, uint32_t watch);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Keeps the node running between calls. Runs one event loop iteration, and then calls the board's
// `sleep` for at most `time_max_us`, or for 0 while a watch or a call has results. Node errors are
// permanent: reset the machine.
//
// If the iteration is 1 ms or more overdue, this repeats both steps while the node has work: for twice
// the delay, and for at most 200 ms.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_wait(struct ostrakon_kit *kit,
                         uint64_t time_max_us);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Sets the timeout of later calls. The default is 60 s.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_set_timeout(struct ostrakon_kit *kit, uint64_t timeout_us);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Converts a card that release 0.10.0 or earlier has formatted to short blocks. **Those releases cannot open it
// afterwards,** so update both controllers first. Only the Rust kit's `Sdmmc` writes short blocks.
//
// The call returns at once. The active controller converts the card with one handover, and a standby when it next leads.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_convert_volume(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Stops leading, even if no standby can take over, and returns at once. For a planned switchover, use
// `ostrakon_kv_switch_over`.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_resign(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Reports a network fault that the kit cannot see (0), or its end (1). A leader then hands over at once to a
// controller that is reachable. Call it from the board's `sleep`, which also runs while a call blocks.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_set_reachable(struct ostrakon_kit *kit,
                                  uint8_t is_reachable);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Enables verification, repair and factory reset, and links in their code. The leader executes them, so
// call this on both controllers, right after starting. Once the volume is open it is too late, and the
// call returns NO_MAINTENANCE.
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
// Reads the entire store from disk. Returns 0 if it is intact. Otherwise passes the corruption to
// `report` and returns DAMAGED.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_verify(struct ostrakon_kit *kit, ostrakon_kv_report report, void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Drops the corrupt keys, passes them to `report`, and keeps all others. Returns DAMAGED if the store
// cannot be repaired this way.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_repair(struct ostrakon_kit *kit,
                           ostrakon_kv_report report,
                           void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Deletes all keys and overwrites their blocks. Both controllers keep running. A reset interrupted by a
// power failure resumes automatically. Returns DAMAGED if a block could not be overwritten.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_factory_reset(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Takes over a disk that this pair cannot serve: fences the other controller, erases the disk and
// formats it. A volume that works, is in use or is of a newer release is left untouched. `peer` is
// the other controller's `fence_param`, zero-padded after `length` bytes.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_reformat(struct ostrakon_kit *kit, const uint8_t *peer, size_t length);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Reads the pair's state, without I/O. Use it for status and alarms. Only the board's `follow` may start
// the active controller's work. After an error, `*pair` is all 0.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; `pair` is null or valid.
int32_t ostrakon_kv_pair_state(struct ostrakon_kit *kit,
                               struct ostrakon_kv_pair *pair);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Hands the work to the standby, and returns when that controller has worked for a second. This one stays as
// its standby.
//
// NOT_ACTIVE and PEER_NOT_READY change nothing, so the work has not stopped. If the standby fails during
// its takeover, SWITCHOVER_FAILED follows. OUTCOME_UNKNOWN means that this controller has stopped its work,
// and has seen no leader work within the timeout.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_switch_over(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Leaves cleanly, but only while the other controller works. A leader first hands over, as in
// `ostrakon_kv_switch_over`. If both ask at once, at most one leaves. After 0 the node has ended, and the board
// may be updated or removed. On a shared kit, the node's task gets STOPPED at the same time, and must not reset
// the board before this caller has acted.
//
// After PEER_NOT_READY, PEER_TOO_OLD and UNAVAILABLE, the node runs on: ask again. After a failed handover, the
// next one waits for a minute, and that delay doubles up to 64 minutes. After STOPPED the node has ended, but the
// other controller has failed meanwhile or may fence this one: restart without the update.
//
// `kit` is null or comes from `ostrakon_kv_start_...`.
int32_t ostrakon_kv_leave_for_update(struct ostrakon_kit *kit);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Starts a call without blocking, and copies its arguments. `ostrakon_kv_wait` and `ostrakon_kit_turn`
// run it. Other calls return BUSY until `ostrakon_kv_result` has returned its outcome. After
// `ostrakon_kv_share_ordered`, this returns WRONG_TASK.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_begin(struct ostrakon_kit *kit,
                          const struct ostrakon_kv_request *request);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Returns PENDING while the call of `ostrakon_kv_begin` runs, then once what the blocking call would
// return, and then NO_CALL. It never blocks. New entries of a get or a listing go to `visit`, and
// findings to `report`. Both may be null, and must not call the kit or keep the pointers.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_result(struct ostrakon_kit *kit,
                           void (*visit)(void *context, const struct ostrakon_kv_entry *entry),
                           ostrakon_kv_report report,
                           void *context);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Starts one controller of a pair with a serial link, and sets `*kit`. This does no I/O: the node
// opens the volume, or formats a blank disk, once it runs. It rejoins automatically after an eviction.
//
// `slot` is 1 on one controller and 2 on the other. `config` is null for the default timeouts, or is
// initialized by `ostrakon_config_default`. Its `voter` and `service` are ignored.
//
// This kit supports all `ostrakon_kv_...` calls, and `ostrakon_kit_turn`, `_run`, `_handle_fence`,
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

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Lets any task use this kit. Call it once, from the task that will run the node, before another task
// gets `kit`. The board needs a `sleep`.
//
// From then on, only this task may call `ostrakon_kit_run`, `ostrakon_kit_turn`, `ostrakon_kv_wait` and
// `ostrakon_kv_next_change`. Only other tasks may make the calls that wait for the store, which run one
// at a time. Both mistakes return WRONG_TASK. Never call the kit from an interrupt.
//
// Callers are served in order of arrival, whatever their priority. `sleep_one_tick` is required, and must block
// the calling task briefly, so that lower priorities run. A caller that has slept 100 times overtakes the others.
//
// `kit` is null or comes from `ostrakon_kv_start_...`. `rtos` and `sleep_one_tick` are null or valid, and the
// objects of `rtos` live as long as the kit.
int32_t ostrakon_kv_share_ordered(struct ostrakon_kit *kit,
                                  const struct ostrakon_kv_rtos *rtos,
                                  void (*sleep_one_tick)(void));
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// If all conditions among the `count` steps hold, applies all writes in order, atomically. Otherwise
// returns MISMATCH. The conditions see the store before any of the writes.
//
// The limits are 128 steps, and 2 * `value_bytes` + 320 bytes, or 1056 if that is more. A transaction
// takes 9 bytes, and each step its key, its value and at most 17 bytes.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_transaction(struct ostrakon_kit *kit,
                                const struct ostrakon_kv_step *steps,
                                size_t count);
#endif

#if (defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))
// Like `ostrakon_kv_put`, but an unchanged value causes no disk write and no watch event. Returns 0 in
// both cases.
//
// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
int32_t ostrakon_kv_put_if_changed(struct ostrakon_kit *kit,
                                   const char *key,
                                   const void *value,
                                   size_t length);
#endif

#if defined(OSTRAKON_KIT)
// Initializes a kit for a mount in `memory`, and sets `*kit` to the same address. The memory needs
// `OSTRAKON_KIT_MOUNT_BYTES(clients)`, and must not move. `clients` is as for `ostrakon_start`. Call
// `ostrakon_kit_start` next.
//
// The link connects exactly two controllers, so format their volume with a `quorum_count` of 1.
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
// Returns the kit's mount, for calls such as `ostrakon_resign` and `ostrakon_store_...`. Its address is
// stable across restarts. Only the kit may run its turns and deliver its disk and network input.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `mount` is null or valid.
int32_t ostrakon_kit_mount(struct ostrakon_kit *kit,
                           struct ostrakon_mount **mount);
#endif

#if defined(OSTRAKON_KIT)
// Reads the serial link's statistics. Returns WRONG_KIND if the kit has no serial link.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `counters` is null or valid.
int32_t ostrakon_kit_link_counters(struct ostrakon_kit *kit,
                                   struct ostrakon_link_counters *counters);
#endif

#if defined(OSTRAKON_KIT)
// Declares that this controller belongs to a pair without a third voter, and can fence the other one at any
// time. `fence_param` is that controller's, of `OSTRAKON_FENCE_PARAM_BYTES` bytes. Call this once, before the
// first turn or store call. A pin board knows its peer, so the call returns IN_USE for one.
//
// The kit then fences the peer once, before it becomes a volume's first leader. If both controllers do so, a
// leader without a lease keeps working when the disk fails, unless its `keeps_working` is 0 instead of 1.
// See docs/firmware/kit.md#if-the-card-fails.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `fence_param` is null or valid.
int32_t ostrakon_kit_set_peer(struct ostrakon_kit *kit,
                              const uint8_t *fence_param,
                              uint32_t keeps_working);
#endif

#if defined(OSTRAKON_KIT)
// Completes `*board` for a controller that resets its peer through a pin. Fill in the board first, but
// leave `fence`, `follow` and `fence_param` 0. Afterwards, change none of its callbacks or its context.
//
// The board's disk callbacks, if any, then run behind a fair bus arbiter, which resets a peer that hangs
// on the bus. All your callbacks still receive your context. A pin board refuses a lease.
//
// The pointers are null or valid, and `pin_board` stays so.
int32_t ostrakon_pin_board_init(struct ostrakon_pin_board *pin_board,
                                const struct ostrakon_pins *pins,
                                struct ostrakon_board *board);
#endif

#if defined(OSTRAKON_KIT)
// Holds the bus during `work`, for example to initialize a shared SD card. `work` receives the context of
// `ostrakon_pins`, and what is left of `limit_us`, but at most 7/8 of `hold_max_us`. Returns its
// `ostrakon_disk_outcome`, or the arbiter's.
//
// `pin_board` is null or valid. No other task is using it or its kit.
uint32_t ostrakon_pin_board_with_bus(struct ostrakon_pin_board *pin_board,
                                     uint64_t limit_us,
                                     uint32_t (*work)(void *context, uint64_t limit_us));
#endif

#if defined(OSTRAKON_KIT)
// Sets the context and callbacks of `*chip` to a driver for an I2C FRAM with two address bytes, behind
// the pin board's arbiter. The driver clears the bus through the pins SCL and SDA. `address` is usually 0x50.
//
// The pointers are null or valid.
int32_t ostrakon_i2c_fram_init(struct ostrakon_pin_board *pin_board,
                               ostrakon_transfer_fn transfer,
                               uint32_t address,
                               struct ostrakon_shared_memory *chip);
#endif

#if defined(OSTRAKON_KIT)
// Like `ostrakon_i2c_fram_init`, for an SPI FRAM or MRAM. Set `chip_bytes` first, because addresses have
// three bytes above 64 KiB.
//
// The pointers are null or valid.
int32_t ostrakon_spi_fram_init(struct ostrakon_pin_board *pin_board,
                               ostrakon_transfer_fn transfer,
                               struct ostrakon_shared_memory *chip);
#endif

#if defined(OSTRAKON_KIT)
// The bits WPEN (0x80), BP1 (0x08) and BP0 (0x04) of the SPI chip's status register, as the last transfer
// found them, for example after UNWRITABLE. Returns 0 if the pin board has no such chip.
//
// `pin_board` is null or valid.
uint32_t ostrakon_spi_fram_block_protection(struct ostrakon_pin_board *pin_board);
#endif

#if defined(OSTRAKON_KIT)
// Makes the kit drive HEARTBEAT and read PEER_HEARTBEAT. A standby then takes over at once when its leader loses
// power, and idle electors rarely write to the disk. A turn is due at least every 5 ms, and
// `ostrakon_kit_set_peer_signal` has no effect. Call this after `ostrakon_pin_board_init`.
//
// `pin_board` is null or valid. No other task is using it or its kit.
int32_t ostrakon_pin_board_use_heartbeat_wire(struct ostrakon_pin_board *pin_board);
#endif

#if defined(OSTRAKON_KIT)
// Resets a peer that holds the bus for `limit_us` without progress, if it has shown progress before. Any other
// peer still gets `hold_max_us`. The limit must exceed the longest stall of a controller, and must not be 0: for
// example 1 s for electors, and 2 s for voters. Call this after `ostrakon_pin_board_init`, if your disk callbacks
// call `ostrakon_pin_board_note_wait`.
//
// `pin_board` is null or valid. No other task is using it or its kit.
int32_t ostrakon_pin_board_set_progress_limit(struct ostrakon_pin_board *pin_board,
                                              uint32_t limit_us);
#endif

#if defined(OSTRAKON_KIT)
// Shows the peer that this controller waits for its disk, and does not hang. Call it in each round of every
// waiting loop in your disk callbacks and in the `work` of `ostrakon_pin_board_with_bus`, with the time of one
// round. It does nothing outside those, or if `pin_board` is not initialized.
//
// `pin_board` is null or valid. No other task is using it or its kit.
void ostrakon_pin_board_note_wait(struct ostrakon_pin_board *pin_board,
                                  uint32_t time_us);
#endif

#if defined(OSTRAKON_KIT)
// Makes this controller stop its work when it loses the disk, and end its run with DISK_LOST. By default, a
// leader keeps working: see docs/firmware/kit.md#if-the-card-fails. Call this after `ostrakon_pin_board_init`.
//
// `pin_board` is null or valid. No other task is using it or its kit.
int32_t ostrakon_pin_board_stop_without_disk(struct ostrakon_pin_board *pin_board);
#endif

#if defined(OSTRAKON_KIT)
// Hands an elector's work to the standby, and runs turns until that controller has worked for a second. This
// one stays as its standby. The work first continues until the standby's next report on the disk, usually for up
// to 3 s. If the standby has just failed, the call is refused after up to 20 s.
//
// NOT_ACTIVE and PEER_NOT_READY change nothing, so the work has not stopped. After SWITCHOVER_FAILED, this
// controller leads again, or has seen no leader work for a minute. After STOPPED, `ostrakon_kit_turn` says how
// the run has ended. A store node has `ostrakon_kv_switch_over` instead.
//
// `kit` is null or comes from `ostrakon_kit_init_...`.
int32_t ostrakon_kit_switch_over(struct ostrakon_kit *kit);
#endif

#if defined(OSTRAKON_KIT)
// Ends an elector's run cleanly, but only while the other controller works. A leader first hands over, as in
// `ostrakon_kit_switch_over`. If both ask at once, at most one leaves. After 0, the board may be updated or
// removed. After PEER_NOT_READY, the elector runs on: ask again. After any other error, restart without the update.
//
// A standby must have seen its leader work for `write_time_max_us` and a second. It waits for that for up to a
// minute. After a failed handover, the next one waits for a minute, and that delay doubles up to 64 minutes.
//
// `kit` is null or comes from `ostrakon_kit_init_...`.
int32_t ostrakon_kit_leave_for_update(struct ostrakon_kit *kit);
#endif

#if defined(OSTRAKON_KIT)
// One turn of `ostrakon_kit_switch_over`, for firmware with its own loop. Call it instead of
// `ostrakon_kit_turn` for as long as it returns NOTHING, each time after at most `*sleep_us`.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `sleep_us` is null or valid.
int32_t ostrakon_kit_poll_switch_over(struct ostrakon_kit *kit, uint64_t *sleep_us);
#endif

#if defined(OSTRAKON_KIT)
// The same for `ostrakon_kit_leave_for_update`.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `sleep_us` is null or valid.
int32_t ostrakon_kit_poll_leave_for_update(struct ostrakon_kit *kit, uint64_t *sleep_us);
#endif

#if defined(OSTRAKON_KIT)
// Converts a card that release 0.10.0 or earlier has formatted to short blocks. **Those releases cannot open it
// afterwards,** so update both controllers first. Only the Rust kit's `Sdmmc` writes short blocks.
//
// The call returns at once. A leader converts the card with one handover, and a standby when it next leads. On
// shared memory, or a converted card, it does nothing. A store node has `ostrakon_kv_convert_volume` instead.
//
// `kit` is null or comes from `ostrakon_kit_init_...`.
int32_t ostrakon_kit_convert_volume(struct ostrakon_kit *kit);
#endif

#if defined(OSTRAKON_KIT)
// Initializes a kit for an elector on a shared memory chip. The memory needs
// `OSTRAKON_KIT_SHARED_MEMORY_BYTES`. The board's disk fields are ignored. Call `ostrakon_kit_start` next.
//
// A blank area is formatted, for which the call reads the whole chip three times. This is safe while the
// peer does the same, and after a power failure at any byte. Foreign data is refused. Check first that the chip
// answers, for example by its device ID: one whose reads return only zeros or ones looks blank. A formatted chip
// keeps its layout and its range, if that lies within the given area.
//
// `memory` is null or points to `bytes` bytes; the other pointers are null or valid.
int32_t ostrakon_kit_init_shared_memory(void *memory,
                                        size_t bytes,
                                        const struct ostrakon_board *board,
                                        const struct ostrakon_shared_memory *chip,
                                        struct ostrakon_kit **kit);
#endif

#if defined(OSTRAKON_KIT)
// Fills the chip's area with zeros, so that the next `ostrakon_kit_init_shared_memory` formats it. Whatever it
// holds is lost, including the settings of a formatted area. Repeat an interrupted erase.
//
// Call this on an operator's command, before the kit is initialized and while the peer is off or in reset.
// Never call it in response to an error. `buffer` is used for the transfers, and needs 368 bytes: with fewer,
// the result is MEMORY_TOO_SMALL.
//
// `chip` is null or valid; `buffer` is null or has `bytes` bytes.
int32_t ostrakon_shared_memory_erase(const struct ostrakon_shared_memory *chip,
                                     void *buffer,
                                     size_t bytes);
#endif

#if defined(OSTRAKON_KIT)
// Converts a chip that release 0.9.1 or earlier has formatted to the layout in which one stray write cannot
// destroy the settings. Those releases cannot open it afterwards, so update both controllers first.
//
// Call this before the kit is initialized. It holds the peer in reset through the RESET pin of `pins`, or fails
// with PEER_NOT_HELD. Nothing is lost if the power fails: the chip opens as usual, and another call completes the
// conversion. If the chip has the new layout and both labels, the call neither writes nor resets the peer.
//
// `buffer` needs `OSTRAKON_CONVERT_BUFFER_BYTES`, and may be the memory that the kit gets later.
//
// `chip` and `pins` are null or valid; `buffer` is null or has `bytes` bytes.
int32_t ostrakon_shared_memory_convert(const struct ostrakon_shared_memory *chip,
                                       const struct ostrakon_pins *pins,
                                       void *buffer,
                                       size_t bytes);
#endif

#if defined(OSTRAKON_KIT)
// Reads the settings on either controller, and sets `*length`, also with SETTINGS_BUFFER. Returns NOTHING
// if none were ever saved. The result is never older than an acknowledged save or an earlier load. After
// an error, the content of `buffer` is unspecified. The leader also checks the second copy, and repairs it.
//
// Call it between turns or from `sleep`. It runs turns itself, and the next turn is due at once.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `buffer` is null or has `capacity` bytes; `length`
// is null or valid.
int32_t ostrakon_kit_load(struct ostrakon_kit *kit,
                          void *buffer,
                          size_t capacity,
                          size_t *length);
#endif

#if defined(OSTRAKON_KIT)
// Replaces the settings atomically and durably. Call it like `ostrakon_kit_load`. NOT_LEADER,
// SETTINGS_LENGTH and SETTINGS_STALE leave the settings unchanged. After another error they are either the
// old or the new ones.
//
// `kit` is null or comes from `ostrakon_kit_init_...`; `settings` is null or has `length` bytes, which no
// callback changes.
int32_t ostrakon_kit_save(struct ostrakon_kit *kit,
                          const void *settings,
                          size_t length);
#endif

// Gives up leadership cleanly, and refrains from candidacy for a while. The mount keeps running.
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

// Sets whether this voter's link is up and it has its address. The default is 1. With 0, a leader
// resigns as soon as a reachable voter can take over, and a standby leads only if no reachable voter
// does.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_set_reachable(struct ostrakon_mount *mount,
                                      uint64_t now_us,
                                      uint8_t reachable);

// Fills `config` with the defaults for a plain client. The rid and the seed are left unset.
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

// Starts a clean shutdown, which ends with the UNMOUNTED event. May be called at any time. A leader
// first receives STEP_DOWN, and keeps serving until `follow` confirms it.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_unmount(struct ostrakon_mount *mount, uint64_t now_us);

// Stops immediately: closes all connections and stops using the device. A leader receives no STEP_DOWN,
// and its successor fences it. Before starting another mount, stop all leader work or reset the machine.
//
// As for `ostrakon_unmount`.
ostrakon_error ostrakon_force(struct ostrakon_mount *mount);

// Zeroes a mount's memory, which you may then reuse. Returns NOT_ENDED if it is still running.
//
// As for `ostrakon_unmount`.
ostrakon_error ostrakon_release(struct ostrakon_mount *mount);

// Returns the leader that this mount is connected to, or NOTHING. The address has family 0 if this mount
// is the leader.
//
// As for `ostrakon_unmount`; `server` is null or points to an `ostrakon_ballot`, and `address` to
// an `ostrakon_address`.
ostrakon_error ostrakon_connected_to(struct ostrakon_mount *mount,
                                     struct ostrakon_ballot *server,
                                     struct ostrakon_address *address);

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
// `elector` is null or comes from `ostrakon_elector_start`.
ostrakon_error ostrakon_elector_allow_slow_heartbeat(struct ostrakon_elector *elector,
                                                     uint8_t allowed);

// Runs a mount until it ends. `*how`, if not null, receives the UNMOUNTED event's `detail`. Call
// `ostrakon_release` afterwards.
//
// `mount` is null or comes from `ostrakon_start`; `platform` is null or points to an
// `ostrakon_platform`, and `how` is null or points to an `ostrakon_detail`.
ostrakon_error ostrakon_run(struct ostrakon_mount *mount,
                            const struct ostrakon_platform *platform,
                            ostrakon_detail *how);

// Runs one event loop iteration, for a platform with its own main loop. Deliver all input first. This
// handles timeouts, and invokes the callbacks for all pending work.
//
// Call it again at `*deadline_us` (`UINT64_MAX` for none), or when input arrives. Returns NOTHING once
// the mount has ended.
//
// `mount` is null or comes from `ostrakon_start`; `platform` is null or points to an
// `ostrakon_platform`, and `deadline_us` is null or points to a `uint64_t`.
ostrakon_error ostrakon_turn(struct ostrakon_mount *mount,
                             const struct ostrakon_platform *platform,
                             uint64_t *deadline_us);

// Declares that the mount's service may start while a fenced leader's last write can still land, for
// example because it stores nothing. That shortens a failover by up to W. Call it after each start, before
// the first turn. Returns NOT_NOW once the mount has read the volume.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_tolerate_late_writes(struct ostrakon_mount *mount);

// Fills `*status`. Has no side effects, so no turn is needed afterwards.
//
// `mount` is null or comes from `ostrakon_start`; `status` is null or points to an
// `ostrakon_status`.
ostrakon_error ostrakon_read_status(struct ostrakon_mount *mount,
                                    uint64_t now_us,
                                    struct ostrakon_status *status);

#if defined(OSTRAKON_STORE)
// Registers a copy of the store callbacks. Call it before the first request. Returns PLATFORM_FUNCTION
// if a callback is null.
//
// Encode a request with `ostrakon_store_encode_...`, and send it with `ostrakon_store_begin`. This is only a
// client: such a mount cannot serve or format a store, so requests fail with NO_STORE while it leads. The kit
// never calls your `has_room`, because its link tracks buffer space.
//
// `mount` is null or comes from `ostrakon_start`; `user` is null or points to an
// `ostrakon_store_user`.
ostrakon_error ostrakon_store_attach(struct ostrakon_mount *mount,
                                     const struct ostrakon_store_user *user);
#endif

#if defined(OSTRAKON_STORE)
// Sends an encoded request on a free lane. The store executes it at most once, even across failovers.
// Run a turn right afterwards. Returns NOT_NOW if the lane is busy, and PLATFORM_FUNCTION before
// `ostrakon_store_attach`.
//
// If the mount ends first, `ended` is not called, and the request may or may not have been executed.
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
// Frees a lane immediately, without calling `ended`. Use it to end a watch. Any other request may still
// be executed. Run a turn right afterwards.
//
// `mount` is null or comes from `ostrakon_start`.
ostrakon_error ostrakon_store_cancel(struct ostrakon_mount *mount,
                                     uint32_t lane);
#endif

#if defined(OSTRAKON_STORE)
// Returns the lease that expires when this mount shuts down or is evicted. A key with this lease can
// serve as a lock.
//
// `mount` is null or comes from `ostrakon_start`; `lease` is null or points to a `uint64_t`.
ostrakon_error ostrakon_store_mount_lease(struct ostrakon_mount *mount,
                                          uint64_t *lease);
#endif

#if defined(OSTRAKON_STORE)
// Encodes an `ostrakon_store_control` request into `buffer`, whose capacity is `room`, and sets
// `*length`. On BUFFER_TOO_SMALL, `*length` is the required size.
//
// `buffer` is null or points to `room` bytes; `length` is null or points to a `size_t`.
ostrakon_error ostrakon_store_encode_control(uint32_t control,
                                             uint64_t number,
                                             uint8_t *buffer,
                                             size_t room,
                                             size_t *length);
#endif

#if defined(OSTRAKON_STORE)
// Like `ostrakon_store_encode_control`, for a watch. It reports each change to `keys`, starting at
// revision `from`, or at the next one for 0. If `previous` is 1, the key's previous version precedes
// each change.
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

// Turns each short block in `bytes` into the whole block that it stands for. A port that shares a card with the Rust
// kit's `Sdmmc` calls this after each read. The C kit does so itself.
//
// `bytes` is null or points to `length` bytes.
ostrakon_error ostrakon_expand_blocks(uint8_t *bytes,
                                      size_t length);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* OSTRAKON_H */
