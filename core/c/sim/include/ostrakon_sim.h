/* The devices of a simulated board, for a test of your firmware with the program ostrakon-sim.
 *
 * Build the firmware for the host as a shared object, with these calls in place of your drivers. Do not link
 * the ostrakon library: the program supplies it. Each boot of each board loads a fresh copy of the shared
 * object, so its statics start again. Nothing frees its heap.
 *
 * A call with a `context` ignores it, and has the signature of the callback that its comment names.
 * Only ostrakon_sim_main and its callees may call, not a static's constructor or another thread.
 *
 * Guide: docs/firmware/testing.md in the repository.
 */

#ifndef OSTRAKON_SIM_H
#define OSTRAKON_SIM_H

#include "ostrakon.h"

#ifdef __cplusplus
extern "C" {
#endif

/* You define this. It runs at each boot. If it returns, the timeline shows the result as an error code of
 * ostrakon, and the board is reset. */
__attribute__((visibility("default"))) int32_t ostrakon_sim_main(void);

/* The board */

/* 1 or 2. */
uint32_t ostrakon_sim_slot(void);
/* Resets this board, as its watchdog would. */
__attribute__((noreturn)) void ostrakon_sim_restart(void);
/* ostrakon_board.random. The bytes follow from the seed. */
uint32_t ostrakon_sim_random(void *context, uint8_t *bytes, size_t length);

/* Checks */

/* Set this wherever the leader's work starts (1) and stops (0). The run fails if both boards set it, if it is
 * set without leadership, or if no board sets it for too long. A reset clears it, and a hang does not. */
void ostrakon_sim_set_output(int is_working);
/* ostrakon_pins.on_leadership, for a firmware that only sets the output there. */
void ostrakon_sim_on_leadership(void *context, uint32_t is_leader);
/* Adds a line to the timeline, which already has ostrakon's events. */
void ostrakon_sim_log(const char *text);
/* Fails the run, for example because an invariant of your firmware is broken. */
__attribute__((noreturn)) void ostrakon_sim_fail(const char *text);

/* Time, which is virtual: it passes only while the firmware waits for a device or polls one */

/* Gives the counter the width and frequency of yours, for this boot. The defaults are 64 and 1000000. */
void ostrakon_sim_set_counter(uint32_t bits, uint32_t hz);
/* ostrakon_board.counter. */
uint64_t ostrakon_sim_counter(void *context);
/* ostrakon_board.sleep. Serial input ends the sleep. */
void ostrakon_sim_sleep(void *context, uint64_t time_max_us);
/* ostrakon_pins.delay_us. Use it also to simulate a long computation. */
void ostrakon_sim_delay_us(void *context, uint32_t time_us);

/* The shared card, with sectors of 512 bytes */

uint64_t ostrakon_sim_sectors(void);
/* ostrakon_board.disk_read, disk_write and disk_flush. */
uint32_t ostrakon_sim_disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length, uint64_t limit_us);
uint32_t ostrakon_sim_disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length,
                                 uint64_t limit_us);
uint32_t ostrakon_sim_disk_flush(void *context, uint64_t limit_us);

/* The shared FRAM, in one of three ways */

/* ostrakon_shared_memory.read and write. */
uint32_t ostrakon_sim_fram_read(void *context, uint32_t offset, uint8_t *bytes, size_t length, uint64_t limit_us);
uint32_t ostrakon_sim_fram_write(void *context, uint32_t offset, const uint8_t *bytes, size_t length,
                                 uint64_t limit_us);
/* For ostrakon_i2c_fram_init. The chip has the address 0x50, and each further 64 KiB the next one. */
uint32_t ostrakon_sim_i2c_transfer(void *context, const ostrakon_transfer *transfer);
/* For ostrakon_spi_fram_init. */
uint32_t ostrakon_sim_spi_transfer(void *context, const ostrakon_transfer *transfer);

/* The serial link */

/* ostrakon_link.read and write. */
int32_t ostrakon_sim_link_read(void *context, uint8_t *bytes, size_t length);
int32_t ostrakon_sim_link_write(void *context, const uint8_t *bytes, size_t length);

/* The wires between the boards */

/* For your own fence: pulses the other board's reset line. Returns 1, or 0 if a scenario makes it fail. */
int ostrakon_sim_reset_peer(void);
/* The other board's power-good pin: 0 while it is off or booting, and 1 otherwise, also if it hangs. */
int ostrakon_sim_is_peer_up(void);
/* ostrakon_pins.set and get: the reset line, the heartbeat wire and the lines of the bus arbiter. */
void ostrakon_sim_pin_set(void *context, ostrakon_pin pin, uint32_t level);
uint32_t ostrakon_sim_pin_get(void *context, ostrakon_pin pin);

#ifdef __cplusplus
}
#endif

#endif
