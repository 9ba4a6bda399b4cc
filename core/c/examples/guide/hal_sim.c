/* The drivers of elector.c on a simulated board. */

#include "ostrakon_sim.h"

int32_t run(void);

int32_t ostrakon_sim_main(void) {
    ostrakon_sim_set_counter(32, 32768);
    return run();
}

uint8_t hal_slot(void) { return ostrakon_sim_slot() == 1 ? 'A' : 'B'; }
void hal_reset(void) { ostrakon_sim_restart(); }

int hal_reset_slot(uint8_t victim) {
    if (victim == hal_slot()) ostrakon_sim_fail("the fence resets its own board");
    return ostrakon_sim_reset_peer();
}

int hal_set_active(int is_active) {
    ostrakon_sim_set_output(is_active);
    return is_active;
}

uint32_t hal_read(void *context, uint64_t sector, uint8_t *to, size_t length, uint64_t limit_us) {
    return ostrakon_sim_disk_read(context, sector, to, length, limit_us);
}

uint32_t hal_write(void *context, uint64_t sector, const uint8_t *from, size_t length, uint64_t limit_us) {
    return ostrakon_sim_disk_write(context, sector, from, length, limit_us);
}

uint32_t hal_flush(void *context, uint64_t limit_us) { return ostrakon_sim_disk_flush(context, limit_us); }
uint64_t hal_sectors(void) { return ostrakon_sim_sectors(); }
uint64_t hal_counter(void *context) { return ostrakon_sim_counter(context); }
uint32_t hal_random(void *context, uint8_t *bytes, size_t length) { return ostrakon_sim_random(context, bytes, length); }
void hal_sleep(void *context, uint64_t time_max_us) { ostrakon_sim_sleep(context, time_max_us); }
void hal_log(void *context, const ostrakon_event *event) {} /* The timeline already has the events. */
