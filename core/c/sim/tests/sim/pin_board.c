/* Electors on a pin board, which count their takeovers in the FRAM. BUS is I2C, SPI or NO_BUS. With LATE_STOP,
 * only the main loop applies a change of the leadership, which is a mistake. */

#include "ostrakon_sim.h"

enum { I2C, SPI, NO_BUS };

static uint64_t memory[OSTRAKON_KIT_SHARED_MEMORY_BYTES / 8];
static ostrakon_pin_board pin_board;
static uint32_t leads, has_counted, newest_count;

static void on_leadership(void *context, uint32_t is_leader) {
    leads = is_leader;
    has_counted = 0;
#ifndef LATE_STOP
    ostrakon_sim_on_leadership(context, is_leader);
#endif
}

static void count_takeover(ostrakon_kit *kit) {
    uint32_t count = 0;
    size_t length;
    const int32_t error = ostrakon_kit_load(kit, &count, sizeof count, &length);
    if (error && error != OSTRAKON_ERROR_NOTHING) return;
    if (count < newest_count) ostrakon_sim_fail("a saved count was lost");

    count++;
    has_counted = ostrakon_kit_save(kit, &count, sizeof count) == 0;
    if (has_counted) newest_count = count;
}

int32_t ostrakon_sim_main(void) {
    const ostrakon_pins pins = {
        .set = ostrakon_sim_pin_set, .get = ostrakon_sim_pin_get, .delay_us = ostrakon_sim_delay_us,
        .on_leadership = on_leadership, .slot = ostrakon_sim_slot(), .hold_max_us = 50000, .is_drained = 1,
    };
    ostrakon_board board = {
        .counter = ostrakon_sim_counter, .counter_bits = 64, .counter_hz = 1000000, .random = ostrakon_sim_random,
    };
    ostrakon_shared_memory chip = {
        .read = ostrakon_sim_fram_read, .write = ostrakon_sim_fram_write, .chip_bytes = 32768, .area_end = 32768,
    };
    ostrakon_kit *kit;
    ostrakon_config config;
    ostrakon_elector_config_default(&config);
    config.write_time_max_us = 200000;

    int32_t error = ostrakon_pin_board_init(&pin_board, &pins, &board);
    if (!error && BUS == I2C) error = ostrakon_i2c_fram_init(&pin_board, ostrakon_sim_i2c_transfer, 0x50, &chip);
    if (!error && BUS == SPI) error = ostrakon_spi_fram_init(&pin_board, ostrakon_sim_spi_transfer, &chip);
    if (!error && BUS == NO_BUS) error = ostrakon_pin_board_use_heartbeat_wire(&pin_board);
    if (!error) error = ostrakon_kit_init_shared_memory(memory, sizeof memory, &board, &chip, &kit);
    if (!error) error = ostrakon_kit_start(kit, &config);

    while (!error) {
        uint64_t sleep_us;
        if (leads && !has_counted) count_takeover(kit);
        error = ostrakon_kit_turn(kit, &sleep_us, NULL);
#ifdef LATE_STOP
        ostrakon_sim_set_output((int)leads);
#endif
        if (!error) ostrakon_sim_sleep(NULL, sleep_us);
    }
    return error;
}
