/* Each call of the store and its misuse, on one controller in virtual time. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "ostrakon.h"

#define OK(call) expect(call, 0, __LINE__)
#define FAILS(call, name) expect(call, OSTRAKON_##name, __LINE__)

OSTRAKON_KV_MEMORY(memory, 2 << 20, 256, 1, OSTRAKON_KV_SERIAL);
static uint8_t disk[2 << 20], buffer[OSTRAKON_BLOCK_BYTES];
static uint64_t now;
static int reads_fail, reads_nothing, reads_zeros, calls_in_sleep, findings;
static char log_text[1 << 16], listed[64];
static ostrakon_kit *kit;
static int32_t warning;

static void expect(int32_t found, int32_t expected, int line) {
    if (found == expected && strcmp(ostrakon_error_text(found), ostrakon_error_text(-1))) return;
    printf("line %d: found %d (%s), expected %d\n", line, found, ostrakon_error_text(found), expected);
    exit(1);
}

void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {
    printf("a panic at %.*s:%u\n", (int)length, (const char *)file, line);
    exit(1);
}

static uint64_t counter(void *context) { return now; }

static uint32_t disk_read(void *context, uint64_t sector, uint8_t *to, size_t length, uint64_t limit) {
    if (!reads_nothing) memcpy(to, disk + 512 * sector, length);
    if (reads_zeros) memset(to, 0, length);
    return reads_fail ? OSTRAKON_DISK_OUTCOME_FAILED : OSTRAKON_DISK_OUTCOME_DONE;
}

static uint32_t disk_write(void *context, uint64_t sector, const uint8_t *from, size_t length, uint64_t limit) {
    memcpy(disk + 512 * sector, from, length);
    return OSTRAKON_DISK_OUTCOME_DONE;
}

static uint32_t draw(void *context, uint8_t *bytes, size_t length) {
    for (size_t at = 0; at < length; at++) bytes[at] = (uint8_t)rand();
    return 0;
}

static void idle(void *context, uint64_t time_max_us) {
    now += time_max_us + 100;
    assert(now < 2000000000);
    if (calls_in_sleep) FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_BUSY);
}

static void tell(void *context, const ostrakon_event *event) {
    const char *kind, *detail;
    const size_t used = strlen(log_text);
    ostrakon_event_describe(event, &kind, &detail);
    snprintf(log_text + used, sizeof log_text - used, "%s: %s\n", kind, detail);
}

static void warn(void *c, int32_t error) { if (error != OSTRAKON_KIT_ERROR_LINK_DOWN) warning = error; }
static uint32_t disk_flush(void *c, uint64_t limit) { return OSTRAKON_DISK_OUTCOME_DONE; }
static uint32_t fence(void *c, uint64_t at, const ostrakon_fence_request *r) { return OSTRAKON_FENCE_OUTCOME_DONE; }
static uint32_t follow(void *c, uint64_t at, const ostrakon_leadership *l) { return OSTRAKON_REMAINS_NOTHING; }
static int32_t no_input(void *c, uint8_t *bytes, size_t length) { return 0; }
static int32_t discard(void *c, const uint8_t *bytes, size_t length) { return (int32_t)length; }

static const ostrakon_link cable = {.read = no_input, .write = discard, .bits_per_second = 115200};
static const ostrakon_board board = {
    .counter = counter, .counter_bits = 64, .counter_hz = 1000000,
    .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush,
    .sectors = sizeof disk / 512, .sector_bytes = 512, .disk_buffer = buffer, .disk_buffer_bytes = sizeof buffer,
    .random = draw, .fence_param = {'A'}, .fence = fence, .follow = follow, .sleep = idle, .tell = tell,
    .warn = warn,
};

static void boot(void) {
    memset(memory.start, 0xa5, memory.bytes);
    OK(ostrakon_kv_start_serial(&memory, &board, &cable, 1, NULL, &kit));
    OK(ostrakon_kv_enable_maintenance(kit));
}

/* The header's formula must cover what the library derives. A wrong board ends the start after that check. */
static void the_declared_memory_suffices(void) {
    ostrakon_board wrong = board;
    wrong.counter_hz = 1;
    for (long volume = 2L << 20; volume <= 1L << 30; volume += 64L << 10) {
        const long values[] = {0, 368, 369, volume / 512 < 16384 ? volume / 512 : 16384};
        for (int choice = 0; choice < 20; choice++) {
            const long value = values[choice % 4], watches = choice / 4;
            const size_t bytes = OSTRAKON_KV_BYTES(volume, value, watches, OSTRAKON_KV_SERIAL);
            static uint64_t large[1 << 17];
            const ostrakon_kv_memory sized = {large, bytes, volume, value, watches, OSTRAKON_KV_SERIAL};
            assert(bytes <= sizeof large);
            FAILS(ostrakon_kv_start_serial(&sized, &wrong, &cable, 1, NULL, &kit), KIT_ERROR_COUNTER_HZ);
        }
    }
}

static int32_t no_socket(void *c, const ostrakon_address *address) { return -1; }
static int32_t no_peer(void *c, int32_t socket) { return -1; }
static int32_t no_bytes(void *c, int32_t socket, uint8_t *bytes, size_t length) { return -1; }
static int32_t no_room(void *c, int32_t socket, const uint8_t *bytes, size_t length) { return -1; }
static void forget(void *c, int32_t socket) {}
static int32_t no_carrier(void *c) { return 0; }

static void wrong_starts_are_refused(void) {
    const ostrakon_tcp no_abort = {NULL, no_socket, no_peer, no_socket, no_peer, no_bytes, no_room, forget, NULL, no_carrier};
    const ostrakon_tcp blind = {NULL, no_socket, no_peer, no_socket, no_peer, no_bytes, no_room, forget, forget, NULL};
    const ostrakon_tcp no_functions = {0};
    ostrakon_kv_memory small = memory;
    ostrakon_config config;
    small.bytes -= 4096;
    ostrakon_config_default(&config);
    config.server_addr = (ostrakon_address){.ip = {127, 0, 0, 1}, .port = 1, .family = 4};
    FAILS(ostrakon_kv_start_serial(&small, &board, &cable, 1, NULL, &kit), KV_ERROR_MEMORY);
    FAILS(ostrakon_kv_start_serial(NULL, &board, &cable, 1, NULL, &kit), ERROR_NULL_POINTER);
    FAILS(ostrakon_kv_start_serial(&memory, &board, &cable, 0, NULL, &kit), KV_ERROR_SLOT);
    FAILS(ostrakon_kv_start_tcp(&memory, &board, &no_functions, 1, NULL, &kit), ERROR_CONFIG_ADDRESS);
    FAILS(ostrakon_kv_start_tcp(&memory, &board, &no_functions, 1, &config, &kit), KV_ERROR_TCP_FUNCTION);
    FAILS(ostrakon_kv_start_tcp(&memory, &board, &no_abort, 1, &config, &kit), KV_ERROR_TCP_FUNCTION);
    FAILS(ostrakon_kv_start_tcp(&memory, &board, &blind, 1, &config, &kit), KV_ERROR_TCP_FUNCTION);
    boot();
    FAILS(ostrakon_kv_start_serial(&memory, &board, &cable, 1, NULL, &kit), KIT_ERROR_IN_USE);
}

static void a_plain_mount_tells_a_failing_disk_from_a_blank_one(void) {
    ostrakon_config config;
    ostrakon_config_default(&config);
    for (int fails = 1; fails >= 0; fails--) {
        uint64_t sleep_us;
        reads_fail = fails;
        log_text[0] = 0;
        memset(memory.start, 0, memory.bytes);
        OK(ostrakon_kit_init_mount(memory.start, memory.bytes, 0, &board, &cable, &kit));
        OK(ostrakon_kit_start(kit, &config));
        for (const uint64_t end = now + 2000000; now < end; now += 1000) OK(ostrakon_kit_turn(kit, &sleep_us, NULL));
        assert(strstr(log_text, fails ? "cannot read the superblock" : "no valid superblock"));
        FAILS(ostrakon_kv_delete(kit, "k"), KIT_ERROR_WRONG_KIND);
    }
}

static void only_a_blank_disk_is_formatted(void) {
    boot();
    disk[510] = 0x55;
    reads_fail = 1;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_DISK_UNREADABLE);
    reads_fail = 0;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_DISK_FOREIGN);
    FAILS(ostrakon_kv_reformat(kit, (const uint8_t *)"A", 1), KV_ERROR_PEER_PARAM);
    OK(ostrakon_kv_reformat(kit, (const uint8_t *)"B", 1));
    boot();
    disk[16 * 4096 + 100] ^= 1, disk[32 * 4096 + 100] ^= 1;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_DISK_CORRUPT);
    memset(disk, 0, sizeof disk);
    OK(ostrakon_kv_set_timeout(kit, 1000));
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_UNAVAILABLE);
    boot();
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_NOT_FOUND);
}

static void broken_reads_format_nothing(void) {
    OK(ostrakon_kv_put(kit, "k", "1", 1));
    boot();
    reads_nothing = 1;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_DISK_UNREADABLE);
    reads_nothing = 0, reads_zeros = 1;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_DISK_UNWRITABLE);
    reads_zeros = 0;
    OK(ostrakon_kv_delete(kit, "k"));
}

static void a_commissioned_unit_formats_only_on_request(void) {
    memset(disk, 0, sizeof disk);
    boot();
    OK(ostrakon_kv_forbid_formatting(kit));
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_DISK_BLANK);
    for (size_t at = 0; at < sizeof disk; at++) assert(!disk[at]);
    OK(ostrakon_kv_reformat(kit, (const uint8_t *)"B", 1));
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_NOT_FOUND);
}

static void visit(void *text, const ostrakon_kv_entry *entry) {
    assert(strlen(entry->key) == entry->key_length && strlen(entry->value) == entry->value_length);
    strcat(strcat(text, entry->key), entry->value);
    FAILS(ostrakon_kv_delete(kit, entry->key), ERROR_REENTERED);
}

static void expect_change(uint32_t watch, ostrakon_kv_change expected, const char *key) {
    ostrakon_kv_change change;
    ostrakon_kv_entry entry;
    do {
        OK(ostrakon_kv_wait(kit, 1000));
        OK(ostrakon_kv_next_change(kit, watch, &change, &entry));
    } while (change == OSTRAKON_KV_CHANGE_NONE);
    assert(change == expected && !strcmp(entry.key, key));
}

static void keys_are_read_written_and_watched(void) {
    char value[300] = {0};
    size_t length;
    uint32_t watch, other;
    ostrakon_kv_change change;
    ostrakon_kv_entry entry;
    calls_in_sleep = 1;
    OK(ostrakon_kv_put(kit, "a/", "one", 3));
    calls_in_sleep = 0;
    OK(ostrakon_kv_get(kit, "a/", value, 3, &length));
    assert(length == 3 && !strcmp(value, "one"));
    FAILS(ostrakon_kv_get(kit, "a/", NULL, 0, &length), KV_ERROR_BUFFER_TOO_SMALL);
    assert(length == 3);
    FAILS(ostrakon_kv_get(kit, "b/", value, 3, &length), KV_ERROR_NOT_FOUND);
    FAILS(ostrakon_kv_compare_and_swap(kit, "b/", "", 0, "two", 3), KV_ERROR_MISMATCH);
    OK(ostrakon_kv_compare_and_swap(kit, "b/", NULL, 0, "two", 3));
    OK(ostrakon_kv_list(kit, "", visit, listed));
    assert(!strcmp(listed, "a/oneb/two"));
    FAILS(ostrakon_kv_put(kit, NULL, "", 0), ERROR_NULL_POINTER);
    FAILS(ostrakon_kv_put(kit, "k", NULL, 1), ERROR_NULL_POINTER);
    FAILS(ostrakon_kv_put(kit, "k", value, 257), KV_ERROR_VALUE_LENGTH);
    FAILS(ostrakon_kv_put(kit, memset(value, 'k', 200), "", 0), KV_ERROR_KEY_LENGTH);

    OK(ostrakon_kv_watch(kit, "a", &watch));
    FAILS(ostrakon_kv_watch(kit, "b", &other), KV_ERROR_TOO_MANY_WATCHES);
    FAILS(ostrakon_kv_next_change(kit, 99, &change, &entry), KV_ERROR_NO_SUCH_WATCH);
    expect_change(watch, OSTRAKON_KV_CHANGE_RESET, "");
    expect_change(watch, OSTRAKON_KV_CHANGE_PUT, "a/");
    expect_change(watch, OSTRAKON_KV_CHANGE_SYNCED, "");
    OK(ostrakon_kv_delete_prefix(kit, "a"));
    expect_change(watch, OSTRAKON_KV_CHANGE_DELETE, "a/");
    expect_change(watch, OSTRAKON_KV_CHANGE_COMMITTED, "");
    const ostrakon_kv_step steps[] = {{OSTRAKON_KV_STEP_KIND_PUT, "a1", "", 0}, {OSTRAKON_KV_STEP_KIND_PUT, "a2", "", 0}};
    OK(ostrakon_kv_transaction(kit, steps, 2));
    expect_change(watch, OSTRAKON_KV_CHANGE_PUT, "a1");
    expect_change(watch, OSTRAKON_KV_CHANGE_PUT, "a2");
    expect_change(watch, OSTRAKON_KV_CHANGE_COMMITTED, "");
    OK(ostrakon_kv_delete(kit, "b/"));
    OK(ostrakon_kv_factory_reset(kit));
    expect_change(watch, OSTRAKON_KV_CHANGE_RESET, "");
    OK(ostrakon_kv_unwatch(kit, watch));
    FAILS(ostrakon_kv_unwatch(kit, watch), KV_ERROR_NO_SUCH_WATCH);
    while (!strstr(log_text, "status: no standby can take over")) OK(ostrakon_kv_wait(kit, 100000));
}

/* One loop takes its result only after a turn that allows a sleep, and the other after each turn. */
static void a_new_result_cancels_one_sleep(void) {
    const ostrakon_kv_request put = {.kind = OSTRAKON_KV_REQUEST_KIND_PUT, .key = "k"};
    for (int checks_each_turn = 0; checks_each_turn < 2; checks_each_turn++) {
        uint64_t sleep_us;
        int32_t result = OSTRAKON_KV_ERROR_PENDING;
        OK(ostrakon_kv_begin(kit, &put));
        for (int turns = 0; result == OSTRAKON_KV_ERROR_PENDING; turns++) {
            assert(turns < 1000);
            OK(ostrakon_kit_turn(kit, &sleep_us, NULL));
            if (checks_each_turn || sleep_us) result = ostrakon_kv_result(kit, NULL, NULL, NULL);
            idle(NULL, sleep_us);
        }
        OK(result);
        assert(!checks_each_turn || sleep_us == 0);
    }
    OK(ostrakon_kv_delete(kit, "k"));
}

static void report(void *key, const ostrakon_kv_damage *damage) {
    findings += damage->kind == OSTRAKON_KV_DAMAGE_KIND_KEYS && strcmp(damage->key, key) <= 0 &&
                (!damage->below || strcmp(damage->below, key) > 0);
}

static void damage_is_repaired(void) {
    char key[16], value[200] = {0};
    size_t length;
    for (int number = 0; number < 400; number++) {
        sprintf(key, "key%03d", number);
        OK(ostrakon_kv_put(kit, key, value, sizeof value));
    }
    OK(ostrakon_kv_verify(kit, NULL, NULL));
    OK(ostrakon_kit_unmount(kit));
    OK(ostrakon_kit_run(kit, NULL));
    FAILS(ostrakon_kv_wait(kit, 0), KV_ERROR_STOPPED);
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_STOPPED);
    for (size_t at = 0; at < sizeof disk - 6; at++) disk[at] ^= !memcmp(disk + at, "key050", 6);
    boot();
    FAILS(ostrakon_kv_get(kit, "key050", value, sizeof value, &length), KV_ERROR_DAMAGED);
    FAILS(ostrakon_kv_verify(kit, NULL, NULL), KV_ERROR_DAMAGED);
    OK(ostrakon_kv_repair(kit, report, "key050"));
    assert(findings == 1);
    OK(ostrakon_kv_put(kit, "key050", "", 0));
    OK(ostrakon_kv_get(kit, "key399", value, sizeof value, &length));
}

/* Turns each label of the store into one of format 4, with that format's limits of keys and lists. */
static void relabel(void) {
    for (uint8_t *block = disk; block < disk + sizeof disk; block += OSTRAKON_BLOCK_BYTES) {
        if (memcmp(block + 4, "OSTR", 4) || block[10] != 5) continue;
        block[64] = 4, block[105] = 4096 >> 8, block[109] = 1024 >> 8;
        uint32_t sum = 0xffffffff;
        for (int at = 4; at < OSTRAKON_BLOCK_BYTES; at++) {
            sum ^= block[at];
            for (int bit = 0; bit < 8; bit++) sum = sum >> 1 ^ (sum & 1) * 0x82f63b78;
        }
        for (int at = 0; at < 4; at++) block[at] = (uint8_t)(~sum >> 8 * at);
    }
}

static void a_store_of_format_4_is_named(void) {
    size_t length;
    relabel();
    log_text[0] = 0;
    boot();
    FAILS(ostrakon_kv_get(kit, "k", NULL, 0, &length), KV_ERROR_STORE_FORMAT);
    FAILS(ostrakon_kv_put(kit, "k", "", 0), KV_ERROR_STORE_FORMAT);
    FAILS(warning, KV_ERROR_STORE_FORMAT);
    assert(strstr(log_text, "the store has format 4"));
}

static void a_reformat_takes_over_that_store(void) {
    OK(ostrakon_kv_reformat(kit, (const uint8_t *)"B", 1));
    OK(ostrakon_kv_put(kit, "k", "v", 1));
}

OSTRAKON_KV_MEMORY(long_values, 2 << 20, 4096, 1, OSTRAKON_KV_SERIAL);

static void boot_with_long_values(void) {
    memset(long_values.start, 0xa5, long_values.bytes);
    OK(ostrakon_kv_start_serial(&long_values, &board, &cable, 1, NULL, &kit));
}

static void declarations_change_and_cards_are_swapped(void) {
    uint64_t began;
    int32_t error = 0;
    boot_with_long_values();
    OK(ostrakon_kv_delete(kit, "k"));
    memset(disk, 0, sizeof disk);
    now += 100000;
    assert(ostrakon_kv_put(kit, "k", "v", 1));
    while (!error) error = ostrakon_kv_wait(kit, 100000);
    FAILS(error, KIT_ERROR_DISK_LOST);
    for (size_t at = 0; at < sizeof disk; at++) assert(!disk[at]);
    boot_with_long_values();
    OK(ostrakon_kv_put(kit, "k", "v", 1));
    boot();
    began = now;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_VOLUME_MISMATCH);
    assert(now - began < 100000);
    OK(ostrakon_kv_reformat(kit, (const uint8_t *)"B", 1));
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_NOT_FOUND);
}

static void a_repeated_random_source_ends_the_node(void) {
    srand(77);
    boot();
    OK(ostrakon_kv_put(kit, "k", "1", 1));

    srand(77);
    boot();
    FAILS(ostrakon_kv_put(kit, "k", "2", 1), KIT_ERROR_ENTROPY);
    FAILS(ostrakon_kv_wait(kit, 0), KIT_ERROR_ENTROPY);
}

static void the_smallest_store_takes_44_puts_at_once(void) {
    char keys[44][4];
    ostrakon_kv_step steps[44];
    for (int at = 0; at < 44; at++) {
        sprintf(keys[at], "%d", at);
        steps[at] = (ostrakon_kv_step){OSTRAKON_KV_STEP_KIND_PUT, keys[at], "1", 1};
    }

    memset(disk, 0, sizeof disk);
    boot_with_long_values();
    OK(ostrakon_kv_transaction(kit, steps, 44));
}

static void an_unfinished_import_is_refused_until_a_factory_reset(void) {
    char value[100];
    size_t length;
    FILE *card = fopen("import-card.img", "rb");
    assert(card && fread(disk, 1, sizeof disk, card) == sizeof disk);
    fclose(card);

    boot();
    FAILS(ostrakon_kv_get(kit, "k/1000", value, sizeof value, &length), KV_ERROR_UNFINISHED_IMPORT);
    FAILS(ostrakon_kv_put(kit, "k", "v", 1), KV_ERROR_UNFINISHED_IMPORT);
    OK(ostrakon_kv_factory_reset(kit));
    FAILS(ostrakon_kv_get(kit, "k/1000", value, sizeof value, &length), KV_ERROR_NOT_FOUND);
}

static void a_node_that_names_its_peer_outlasts_the_card(void) {
    const uint8_t peer[OSTRAKON_FENCE_PARAM_BYTES] = {'B'};
    char value[1];
    size_t length;
    memset(disk, 0, sizeof disk);
    boot();
    OK(ostrakon_kit_set_peer(kit, peer, 1));
    OK(ostrakon_kv_put(kit, "k", "v", 1));
    for (const uint64_t end = now + 20000000; now < end;) OK(ostrakon_kv_wait(kit, 1000000));

    reads_fail = 1;
    for (const uint64_t end = now + 20000000; now < end;) OK(ostrakon_kv_wait(kit, 1000000));
    FAILS(ostrakon_kv_put(kit, "k", "w", 1), KV_ERROR_DISK_UNAVAILABLE);
    reads_fail = 0;
    OK(ostrakon_kv_get(kit, "k", value, sizeof value, &length));
    assert(value[0] == 'v');
}

int main(void) {
    the_declared_memory_suffices();
    wrong_starts_are_refused();
    a_plain_mount_tells_a_failing_disk_from_a_blank_one();
    only_a_blank_disk_is_formatted();
    broken_reads_format_nothing();
    a_commissioned_unit_formats_only_on_request();
    keys_are_read_written_and_watched();
    a_new_result_cancels_one_sleep();
    damage_is_repaired();
    a_store_of_format_4_is_named();
    a_reformat_takes_over_that_store();
    declarations_change_and_cards_are_swapped();
    a_repeated_random_source_ends_the_node();
    the_smallest_store_takes_44_puts_at_once();
    an_unfinished_import_is_refused_until_a_factory_reset();
    a_node_that_names_its_peer_outlasts_the_card();
    return 0;
}
