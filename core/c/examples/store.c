/* The program of docs/firmware/store.md in C: it sets a default fan speed, and applies every change of the
 * settings on both controllers. You supply the functions that are only declared here, and
 * ostrakon_platform_panic. */

#include "ostrakon.h"

/* The disk functions return an OSTRAKON_DISK_OUTCOME_..., and the UART's a byte count.
 * true_random returns 0 on success. */
uint64_t timer_read(void *context);
uint32_t true_random(void *context, uint8_t *bytes, size_t length);
uint32_t disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length,
                   uint64_t limit_us);
uint32_t disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length,
                    uint64_t limit_us);
uint32_t disk_flush(void *context, uint64_t limit_us);
int32_t uart_read(void *context, uint8_t *bytes, size_t length);
int32_t uart_write(void *context, const uint8_t *bytes, size_t length);
void wait_for_interrupt(void *context, uint64_t time_max_us);
int reset_slot(uint8_t slot);
void log_error(const char *text);
void set_active(int is_active);
/* The first two change a copy of your settings, and the third applies that copy. */
void stage_defaults(void), stage(const char *key, const char *value), apply_staged(void);

/* volume_bytes, value_bytes, watches, network */
OSTRAKON_KV_MEMORY(memory, 4 << 20, 256, 1, OSTRAKON_KV_SERIAL);
static uint8_t disk_buffer[OSTRAKON_BLOCK_BYTES];

/* Returns DONE only once the other controller has stopped. */
static uint32_t fence(void *context, uint64_t now_us,
                      const ostrakon_fence_request *request) {
    int was_reset = reset_slot(request->fence_param[0]);
    return was_reset ? OSTRAKON_FENCE_OUTCOME_DONE : OSTRAKON_FENCE_OUTCOME_FAILED;
}

/* Returns NOTHING only once the work has stopped. */
static uint32_t follow(void *context, uint64_t now_us,
                       const ostrakon_leadership *leadership) {
    set_active(leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD);
    return OSTRAKON_REMAINS_NOTHING;
}

static int32_t serve(ostrakon_kit *kit) {
    uint32_t settings;
    /* Sets the key only if it does not exist. */
    int32_t error = ostrakon_kv_compare_and_swap(kit, "cfg/fan", NULL, 0, "70", 2);
    if (error && error != OSTRAKON_KV_ERROR_MISMATCH)
        log_error(ostrakon_error_text(error));
    error = ostrakon_kv_watch(kit, "cfg/", &settings);
    while (!error) {
        ostrakon_kv_change change;
        ostrakon_kv_entry entry;
        error = ostrakon_kv_next_change(kit, settings, &change, &entry);
        if (error) log_error(ostrakon_error_text(error));
        if (change == OSTRAKON_KV_CHANGE_RESET) stage_defaults();
        if (change == OSTRAKON_KV_CHANGE_PUT) stage(entry.key, entry.value);
        if (change == OSTRAKON_KV_CHANGE_DELETE) stage(entry.key, NULL);
        if (change == OSTRAKON_KV_CHANGE_SYNCED || change == OSTRAKON_KV_CHANGE_COMMITTED)
            apply_staged();
        error = ostrakon_kv_wait(kit, 100000);
    }
    return error;
}

/* `slot` is 1 or 2. Reset the board when this returns. */
int32_t run(uint8_t slot, uint64_t sectors) {
    const ostrakon_board board = {
        .counter = timer_read, .counter_bits = 32, .counter_hz = 32768,
        .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush,
        .sectors = sectors, .sector_bytes = 512,
        .disk_buffer = disk_buffer, .disk_buffer_bytes = sizeof disk_buffer,
        .random = true_random, .fence_param = {slot}, .sleep = wait_for_interrupt,
        .fence = fence, .is_fence_immediate = 1, .follow = follow,
    };
    const ostrakon_link link = {
        .read = uart_read, .write = uart_write, .bits_per_second = 115200,
    };
    ostrakon_kit *kit;
    int32_t error = ostrakon_kv_start_serial(&memory, &board, &link, slot, NULL, &kit);
    return error ? error : serve(kit);
}

/* Two further uses of the store: a shared counter, and a listing. */

int32_t count_boot(ostrakon_kit *kit) {
    for (;;) {
        uint32_t old = 0;
        size_t length = 0;
        int32_t error = ostrakon_kv_get(kit, "boots", &old, sizeof old, &length);
        if (error && error != OSTRAKON_KV_ERROR_NOT_FOUND) return error;
        const uint32_t boots = old + 1;
        error = ostrakon_kv_compare_and_swap(kit, "boots", error ? NULL : &old, length,
                                             &boots, sizeof boots);
        if (error != OSTRAKON_KV_ERROR_MISMATCH) return error;
    }
}

/* A callback must not call the store, or keep the pointers. */
static void visit(void *context, const ostrakon_kv_entry *entry) {
    stage(entry->key, entry->value);
}

int32_t stage_all(ostrakon_kit *kit) {
    return ostrakon_kv_list(kit, "cfg/", visit, NULL);
}
