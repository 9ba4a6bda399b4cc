/* The drivers of QEMU's board mps2-an386, a Cortex-M4. Your firmware has its own. */

#ifndef BOARD_H
#define BOARD_H

#include "ostrakon.h"

#define TIMER_HZ 25000000u

/* 'A' or 'B': this controller's chassis slot. */
uint8_t board_slot(void);
/* Sleeps until there is input, but for at most this time. */
void board_sleep(uint64_t time_max_us);
/* Ends QEMU. A real board would reset. */
void board_halt(int status) __attribute__((noreturn));

uint64_t timer_read(void *context);
uint32_t true_random(void *context, uint8_t *bytes, size_t length);

/* The host files shared.img and bus.img. Both calls return an ostrakon_disk_outcome. */
typedef enum { FILE_SHARED, FILE_BUS } host_file;
uint32_t file_read(host_file file, uintptr_t offset, uint8_t *bytes, size_t length);
uint32_t file_write(host_file file, uintptr_t offset, const uint8_t *bytes, size_t length);

uint64_t disk_sectors(void);
uint32_t disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length, uint64_t limit_us);
uint32_t disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length, uint64_t limit_us);
uint32_t disk_flush(void *context, uint64_t limit_us);

/* The serial line to the other controller. */
int32_t uart_read(void *context, uint8_t *bytes, size_t length);
int32_t uart_write(void *context, const uint8_t *bytes, size_t length);

/* The console UART. console_get returns -1 if there is no input. The rest is in console.c. */
void console_put(char letter);
int console_get(void);

/* Manual fencing: the operator powers the peer off, and confirms with y. */
void power_switch_off(uint8_t slot);
/* An ostrakon_fence_outcome: PENDING until the operator confirms, or FAILED after 30 s. */
uint32_t power_switch_outcome(void);
/* Both of these, as one blocking call. Returns 1 if the operator has confirmed. */
int power_switch_wait(uint8_t slot);
/* Whether q was typed since the last call. */
int stop_button(void);

/* Two simulated status LEDs, which log each change. A term of 0 turns one off. */
void show_active(uint64_t term);
void show_standby(uint64_t term);
void log_text(const char *text);
void log_number(const char *text, uint64_t number);
/* `detail` may be null. */
void log_event(const char *kind, const char *detail);

/* The line `set KEY VALUE` or `reset`, valid until the next call. All 0 if none was typed. */
typedef struct { const char *key, *value; size_t value_length; int is_reset; } console_input;
console_input read_input(void);
/* A null `value` restores the default. */
void apply_setting(const char *key, const char *value);

#endif
