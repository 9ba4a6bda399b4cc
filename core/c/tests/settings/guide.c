/* Drivers for the application in examples/store.c, with a foreign disk. The application must
 * log each error and keep running, because a reboot loop would leave no way to repair the disk. */

#include <stdlib.h>
#include <string.h>

#include "ostrakon.h"

int32_t run(uint8_t slot, uint64_t sectors);

static uint64_t now_us;

uint64_t timer_read(void *context) {
    if (now_us > 600000000) exit(2);
    return (now_us += 10) * 32768 / 1000000;
}

uint32_t true_random(void *context, uint8_t *bytes, size_t length) {
    while (length--) bytes[length] = (uint8_t)rand();
    return 0;
}

uint32_t disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length, uint64_t limit_us) {
    memset(bytes, 'x', length);
    return OSTRAKON_DISK_OUTCOME_DONE;
}

uint32_t disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length, uint64_t limit_us) { abort(); }
uint32_t disk_flush(void *context, uint64_t limit_us) { return OSTRAKON_DISK_OUTCOME_DONE; }
int32_t uart_read(void *context, uint8_t *bytes, size_t length) { return 0; }
int32_t uart_write(void *context, const uint8_t *bytes, size_t length) { return (int32_t)length; }
void wait_for_interrupt(void *context, uint64_t time_max_us) { now_us += time_max_us; }
int reset_slot(uint8_t slot) { abort(); }
void set_active(int is_active) {}
void stage_defaults(void) {}
void stage(const char *key, const char *value) { abort(); }
void apply_staged(void) { abort(); }
void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) { abort(); }

/* The first error is the write's, and the others are the watch's. */
void log_error(const char *text) {
    static int count;
    if (strcmp(text, ostrakon_error_text(OSTRAKON_KV_ERROR_DISK_FOREIGN))) exit(3);
    if (++count == 3) exit(0);
}

int main(void) {
    run(1, 8192);
    return 1;
}
