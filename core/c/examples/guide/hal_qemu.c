/* The drivers of elector.c on QEMU's Cortex-M4. The operator stands in for the reset line. */

#include "../pair/board.h"

int32_t run(void);

int main(void) {
    log_text(ostrakon_error_text(run()));
    return 1; /* A real board would reset. */
}

void hal_reset(void) { board_halt(1); }
uint8_t hal_slot(void) { return board_slot(); }

/* The board has no 32,768 Hz counter, so this scales its timer. */
uint64_t hal_counter(void *context) {
    static uint64_t ticks;
    ticks += (uint32_t)(timer_read(context) - ticks);
    return (uint32_t)(ticks / TIMER_HZ * 32768 + ticks % TIMER_HZ * 32768 / TIMER_HZ);
}

uint64_t hal_sectors(void) { return disk_sectors(); }

uint32_t hal_read(void *context, uint64_t sector, uint8_t *to, size_t length, uint64_t limit_us) {
    return disk_read(context, sector, to, length, limit_us);
}

uint32_t hal_write(void *context, uint64_t sector, const uint8_t *from, size_t length, uint64_t limit_us) {
    return disk_write(context, sector, from, length, limit_us);
}

uint32_t hal_flush(void *context, uint64_t limit_us) { return disk_flush(context, limit_us); }
uint32_t hal_random(void *context, uint8_t *bytes, size_t length) { return true_random(context, bytes, length); }
void hal_sleep(void *context, uint64_t time_max_us) { board_sleep(time_max_us); }

void hal_log(void *context, const ostrakon_event *event) {
    const char *kind, *detail;
    ostrakon_event_describe(event, &kind, &detail);
    log_event(kind, *detail ? detail : NULL);
}

int hal_reset_slot(uint8_t victim) { return power_switch_wait(victim); }

int hal_set_active(int is_active) {
    static int was_active;
    if (is_active != was_active) log_text(is_active ? "active" : "not active");
    was_active = is_active;
    return is_active;
}
