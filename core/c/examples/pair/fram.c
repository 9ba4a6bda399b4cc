/* Failover with a shared setting, on two boards that have only a 32 KiB FRAM in common. fram_board.c and
 * board.c have the drivers. */

#include "fram_board.h"

static uint64_t memory[OSTRAKON_KIT_SHARED_MEMORY_BYTES / 8];
static ostrakon_pin_board pin_board;

int main(void) {
    const ostrakon_pins pins = { /* Real boards need a far shorter hold_max_us than an emulator. */
        .set = pin_set, .get = pin_get, .delay_us = delay_us, .on_leadership = on_leadership,
        .slot = board_slot() == 'A' ? 1 : 2, .hold_max_us = 2000000, .is_drained = 1,
    };
    ostrakon_board board = {.counter = timer_read, .counter_bits = 32, .counter_hz = TIMER_HZ, .random = true_random};
    /* Inventory data has the first 256 bytes. */
    ostrakon_shared_memory chip = {.chip_bytes = 32768, .area_start = 256, .area_end = 32768};
    ostrakon_kit *kit;
    ostrakon_config config;
    ostrakon_elector_config_default(&config);
    config.silence_max_us = 2000000; /* An emulator on a busy host needs more than the default. */
    config.write_time_max_us = 3000000; /* Above hold_max_us. Use 200000 on real boards. */
    int32_t error = ostrakon_pin_board_init(&pin_board, &pins, &board);
    if (!error) error = ostrakon_i2c_fram_init(&pin_board, i2c_transfer, 0x50, &chip);
    if (!error) error = ostrakon_kit_init_shared_memory(memory, sizeof memory, &board, &chip, &kit);
    if (!error) error = ostrakon_kit_start(kit, &config);
    while (!error) {
        char speed[80];
        size_t length;
        uint64_t sleep_us;
        /* Either board may load, and only the active one may save. */
        if (is_refresh_due() && succeeded(ostrakon_kit_load(kit, speed, sizeof speed, &length))) {
            show_fan(speed, length);
        }
        const console_input input = read_fan_input();
        if (input.value) succeeded(ostrakon_kit_save(kit, input.value, input.value_length));
        error = ostrakon_kit_turn(kit, &sleep_us, NULL);
        board_sleep(sleep_us);
    }
    log_text(ostrakon_error_text(error));
    return 1; /* A real board would reset. */
}
