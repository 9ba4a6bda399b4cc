/* The settings application of docs/firmware/store.md in C. The drivers are ../pair/board.c on the
 * Cortex-M4. With WITH_TCP they are host.c and sockets.c. */

#include "board.h"
#include "staged.h"

#ifdef WITH_TCP
#include "sockets.h"
OSTRAKON_KV_MEMORY(memory, 4 << 20, 256, 1, OSTRAKON_KV_TCP(3));
#else
OSTRAKON_KV_MEMORY(memory, 4 << 20, 256, 1, OSTRAKON_KV_SERIAL);
#endif
static uint8_t disk_buffer[OSTRAKON_BLOCK_BYTES];
static ostrakon_kit *kit;
static ostrakon_ballot victim;

static void warn(void *context, int32_t error) { if (error) log_text(ostrakon_error_text(error)); }
static void check(int32_t error) { if (error) warn(NULL, error), board_halt(1); }

static uint32_t fence(void *context, uint64_t now_us, const ostrakon_fence_request *request) {
    victim = request->victim;
    power_switch_off(request->fence_param[0]);
    return OSTRAKON_FENCE_OUTCOME_PENDING;
}

/* Blocking calls idle here, so a fence can complete while a put waits for the failover. */
static void idle(void *context, uint64_t time_max_us) {
    const uint32_t outcome = power_switch_outcome();
    if (outcome == OSTRAKON_FENCE_OUTCOME_PENDING) board_sleep(time_max_us);
    else check(ostrakon_kit_handle_fence(kit, victim, outcome));
}

static uint32_t follow(void *context, uint64_t now_us, const ostrakon_leadership *leadership) {
    show_active(leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD ? leadership->ballot.term : 0);
    return OSTRAKON_REMAINS_NOTHING;
}

static void tell(void *context, const ostrakon_event *event) {
    const char *kind, *detail;
    ostrakon_event_describe(event, &kind, &detail);
    log_event(kind, *detail ? detail : NULL);
}

/* Both controllers add to one counter. */
static int32_t count_boot(void) {
    for (;;) {
        uint32_t old = 0;
        size_t length;
        int32_t error = ostrakon_kv_get(kit, "boots", &old, sizeof old, &length);
        if (error && error != OSTRAKON_KV_ERROR_NOT_FOUND) return error;
        const uint32_t boots = old + 1;
        error = ostrakon_kv_compare_and_swap(kit, "boots", error ? NULL : &old, length, &boots, sizeof boots);
        if (!error) log_number("boot ", boots);
        if (error != OSTRAKON_KV_ERROR_MISMATCH) return error;
    }
}

int main(void) {
    const ostrakon_board board = {
        .counter = timer_read, .counter_bits = 32, .counter_hz = TIMER_HZ,
        .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush,
        .sectors = disk_sectors(), .sector_bytes = 512,
        .disk_buffer = disk_buffer, .disk_buffer_bytes = sizeof disk_buffer,
        .random = true_random, .fence_param = {board_slot()},
        .fence = fence, .follow = follow, .sleep = idle, .tell = tell, .warn = warn,
    };
    const uint32_t slot = board_slot() == 'A' ? 1 : 2;
#ifdef WITH_TCP
    ostrakon_config config;
    ostrakon_config_default(&config);
    config.server_addr = board_address();
    check(ostrakon_kv_start_tcp(&memory, &board, &sockets, slot, &config, &kit));
#else
    const ostrakon_link link = {.read = uart_read, .write = uart_write, .bits_per_second = 115200};
    check(ostrakon_kv_start_serial(&memory, &board, &link, slot, NULL, &kit));
#endif
    check(ostrakon_kv_enable_maintenance(kit));
    warn(NULL, count_boot());
    static settings staged;
    uint32_t watch;
    check(ostrakon_kv_watch(kit, "cfg/", &watch));
    for (;;) {
        ostrakon_kv_change change;
        ostrakon_kv_entry entry;
        warn(NULL, ostrakon_kv_next_change(kit, watch, &change, &entry));
        handle_change(&staged, change, &entry);
        const console_input input = read_input();
        if (input.key) warn(NULL, ostrakon_kv_put(kit, input.key, input.value, input.value_length));
        if (input.is_reset) warn(NULL, ostrakon_kv_factory_reset(kit));
        check(ostrakon_kv_wait(kit, 100000));
    }
}
