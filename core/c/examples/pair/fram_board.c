/* QEMU cannot share a chip between machines, so two host files stand in: shared.img is the chip, and
 * bus.img has one byte for each arbitration line: request and turn of board A, then those of B. */

#include "fram_board.h"

#define OWN_LINES (board_slot() == 'A' ? 0u : 2u)
#define PEER_LINES (2u - OWN_LINES)

static int is_peer_in_reset, must_hang;

static uint32_t elapsed_us(uint32_t since) { return ((uint32_t)timer_read(0) - since) / (TIMER_HZ / 1000000); }

/* The operator stands in for the reset wire. */
static int ask_for_reset(void) { return power_switch_wait(board_slot() == 'A' ? 'B' : 'A'); }

static void check_line(uint32_t outcome) {
    if (outcome == OSTRAKON_DISK_OUTCOME_DONE) return;
    log_text("cannot access bus.img, expected a file of 4 bytes");
    board_halt(1);
}

void pin_set(void *context, ostrakon_pin pin, uint32_t level) {
    const uint8_t byte = (uint8_t)level;
    if (pin == OSTRAKON_PIN_REQUEST) check_line(file_write(FILE_BUS, OWN_LINES, &byte, 1));
    if (pin == OSTRAKON_PIN_TURN) check_line(file_write(FILE_BUS, OWN_LINES + 1, &byte, 1));
    if (pin == OSTRAKON_PIN_RESET) is_peer_in_reset = !level && ask_for_reset();
}

uint32_t pin_get(void *context, ostrakon_pin pin) {
    uint8_t level = 1; /* A file never holds SCL or SDA low. */
    if (pin == OSTRAKON_PIN_PEER_REQUEST) check_line(file_read(FILE_BUS, PEER_LINES, &level, 1));
    if (pin == OSTRAKON_PIN_PEER_TURN) check_line(file_read(FILE_BUS, PEER_LINES + 1, &level, 1));
    return pin == OSTRAKON_PIN_RESET ? !is_peer_in_reset : level;
}

/* QEMU oversleeps by far, so the shortest delays spin. */
void delay_us(void *context, uint32_t time_us) {
    const uint32_t start = (uint32_t)timer_read(0);
    while (elapsed_us(start) < time_us) {
        if (time_us >= 50) board_sleep(time_us);
    }
}

uint32_t i2c_transfer(void *context, const ostrakon_transfer *transfer) {
    const uint8_t *const command = transfer->command;
    const uintptr_t offset = transfer->command_length ? command[0] << 8 | command[1] : 0;
    if (must_hang) log_text("hanging on the bus");
    while (must_hang) board_sleep(UINT64_MAX);
    if (transfer->reply_length) return file_read(FILE_SHARED, offset, transfer->reply, transfer->reply_length);
    return file_write(FILE_SHARED, offset, command + 2, transfer->command_length - 2);
}

void on_leadership(void *context, uint32_t is_leader) { log_text(is_leader ? "active" : "not active"); }

int is_refresh_due(void) {
    static uint32_t refreshed_at;
    if (elapsed_us(refreshed_at) < 200000) return 0;
    refreshed_at = (uint32_t)timer_read(0);
    return 1;
}

void show_fan(const char *speed, size_t length) {
    static char shown[81];
    int has_changed = 0;
    for (size_t at = 0; at <= length; at++) {
        const char letter = at < length ? speed[at] : 0;
        has_changed |= shown[at] != letter;
        shown[at] = letter;
    }
    if (has_changed) apply_setting("fan", shown);
}

static int is_equal(const char *one, const char *other) {
    while (*one && *one == *other) one++, other++;
    return *one == *other;
}

console_input read_fan_input(void) {
    const console_input input = read_input();
    if (!input.key || is_equal(input.key, "fan")) return input;
    if (is_equal(input.key, "bus") && is_equal(input.value, "hung")) must_hang = 1;
    else log_text("expected `set fan VALUE` or `set bus hung`");
    return (console_input){0};
}

int succeeded(int32_t result) {
    if (result != OSTRAKON_ERROR_NONE && result != OSTRAKON_ERROR_NOTHING) log_text(ostrakon_error_text(result));
    return result == OSTRAKON_ERROR_NONE;
}
