/* Store nodes. The leader sets two keys to one new value after each takeover, and each boot checks that they agree.
 * With SEPARATE_PUTS it uses no transaction, which is a mistake. */

#include "ostrakon_sim.h"

/* In a build of the whole workspace, the library has a larger store than the header says. */
static uint64_t words[OSTRAKON_KV_BYTES(2 << 20, 256, 0, OSTRAKON_KV_SERIAL) / 8 + 1024];
static const ostrakon_kv_memory memory = {words, sizeof words, 2 << 20, 256, 0, OSTRAKON_KV_SERIAL};
static uint8_t buffer[8 * OSTRAKON_BLOCK_BYTES];
static uint64_t term, saved_term;

static uint32_t fence(void *context, uint64_t now_us, const ostrakon_fence_request *request) {
    return ostrakon_sim_reset_peer() ? OSTRAKON_FENCE_OUTCOME_DONE : OSTRAKON_FENCE_OUTCOME_FAILED;
}

static uint32_t follow(void *context, uint64_t now_us, const ostrakon_leadership *leadership) {
    term = leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD ? leadership->ballot.term : 0;
    ostrakon_sim_set_output(term != 0);
    return OSTRAKON_REMAINS_NOTHING;
}

static int32_t save(ostrakon_kit *kit, uint8_t value) {
#ifdef SEPARATE_PUTS
    const int32_t error = ostrakon_kv_put(kit, "twin/a", &value, 1);
    return error ? error : ostrakon_kv_put(kit, "twin/b", &value, 1);
#else
    const ostrakon_kv_step steps[] = {
        {.kind = OSTRAKON_KV_STEP_KIND_PUT, .key = "twin/a", .value = &value, .length = 1},
        {.kind = OSTRAKON_KV_STEP_KIND_PUT, .key = "twin/b", .value = &value, .length = 1},
    };
    return ostrakon_kv_transaction(kit, steps, 2);
#endif
}

static void toggle(void *difference, const ostrakon_kv_entry *entry) {
    *(uint8_t *)difference ^= *(const uint8_t *)entry->value;
}

int32_t ostrakon_sim_main(void) {
    const ostrakon_board board = {
        .counter = ostrakon_sim_counter, .counter_bits = 64, .counter_hz = 1000000,
        .disk_read = ostrakon_sim_disk_read, .disk_write = ostrakon_sim_disk_write,
        .disk_flush = ostrakon_sim_disk_flush, .sectors = ostrakon_sim_sectors(), .sector_bytes = 512,
        .disk_buffer = buffer, .disk_buffer_bytes = sizeof buffer,
        .random = ostrakon_sim_random, .sleep = ostrakon_sim_sleep, .fence_param = {(uint8_t)ostrakon_sim_slot()},
        .fence = fence, .is_fence_immediate = 1, .follow = follow,
    };
    const ostrakon_link link = {
        .read = ostrakon_sim_link_read, .write = ostrakon_sim_link_write, .bits_per_second = 115200,
    };
    ostrakon_kit *kit;
    int32_t error = ostrakon_kv_start_serial(&memory, &board, &link, (uint8_t)ostrakon_sim_slot(), NULL, &kit);
    if (error) return error;

    uint8_t difference = 0;
    if (!ostrakon_kv_list(kit, "twin/", toggle, &difference) && difference) ostrakon_sim_fail("the twin keys differ");

    while (!error) {
        const uint64_t new_term = term;
        if (new_term && new_term != saved_term && !save(kit, (uint8_t)new_term)) saved_term = new_term;
        error = ostrakon_kv_wait(kit, 100000);
    }
    return error;
}
