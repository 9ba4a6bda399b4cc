/* One controller of a pair that shares a disk. Without WITH_LINK it is an elector. With it, it is a
 * voter that has a serial line to the other controller. board.c has the drivers. */

#include "board.h"

#ifdef WITH_LINK
static uint64_t memory[OSTRAKON_KIT_MOUNT_BYTES(8) / 8];
#else
static uint64_t memory[OSTRAKON_KIT_ELECTOR_BYTES / 8];
#endif
static uint8_t disk_buffer[16 * OSTRAKON_BLOCK_BYTES];
static ostrakon_ballot victim; /* Its rid is 0 while no fence is pending. */

static uint32_t fence(void *context, uint64_t now_us, const ostrakon_fence_request *request) {
    victim = request->victim;
    power_switch_off(request->fence_param[0]);
    return OSTRAKON_FENCE_OUTCOME_PENDING;
}

/* An appliance starts and stops its work here. It returns UNKNOWN until all work has stopped. */
static uint32_t follow(void *context, uint64_t now_us, const ostrakon_leadership *leadership) {
    show_active(leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD ? leadership->ballot.term : 0);
    return OSTRAKON_REMAINS_NOTHING;
}

static void tell(void *context, const ostrakon_event *event) {
    const char *kind, *detail;
    ostrakon_event_describe(event, &kind, &detail);
    log_event(kind, *detail ? detail : NULL);
}

static void warn(void *context, int32_t error) { log_text(ostrakon_error_text(error)); }
static void hear(void *context, ostrakon_ballot leader) { show_standby(leader.term); }

static void check(int32_t error) {
    if (error != OSTRAKON_ERROR_NONE) {
        log_text(ostrakon_error_text(error));
        board_halt(1);
    }
}

int main(void) {
    const ostrakon_board board = {
        .counter = timer_read, .counter_bits = 32, .counter_hz = TIMER_HZ,
        .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush,
        .sectors = disk_sectors(), .sector_bytes = 512,
        .disk_buffer = disk_buffer, .disk_buffer_bytes = sizeof disk_buffer,
        .random = true_random, .fence_param = {board_slot()},
        .fence = fence, .follow = follow, .tell = tell, .warn = warn, .hear = hear,
    };
    ostrakon_kit *kit;
    ostrakon_config config;
#ifdef WITH_LINK
    const ostrakon_link link = {.read = uart_read, .write = uart_write, .bits_per_second = 115200};
    check(ostrakon_kit_init_mount(memory, sizeof memory, 8, &board, &link, &kit));
    ostrakon_config_default(&config);
    config.voter = config.can_fence = 1;
    /* The link ignores the address, but `ostrakon status` shows it. */
    config.server_addr = (ostrakon_address){.ip = {10, 0, 0, board_slot()}, .port = 7000, .family = 4};
#else
    check(ostrakon_kit_init_elector(memory, sizeof memory, &board, &kit));
    ostrakon_elector_config_default(&config);
    config.silence_max_us = 2000000; /* An emulator on a busy host needs more than the default. */
#endif
    check(ostrakon_kit_start(kit, &config));
    for (;;) { /* The firmware's own loop. */
        uint64_t sleep_us;
        ostrakon_detail how;
        const uint32_t outcome = power_switch_outcome();
        if (victim.rid != 0 && outcome != OSTRAKON_FENCE_OUTCOME_PENDING) {
            check(ostrakon_kit_handle_fence(kit, victim, outcome));
            victim.rid = 0;
        }
        if (stop_button()) check(ostrakon_kit_unmount(kit));
        const int32_t result = ostrakon_kit_turn(kit, &sleep_us, &how);
        if (result != OSTRAKON_ERROR_NOTHING) {
            check(result);
            board_sleep(sleep_us);
        } else if (how == OSTRAKON_DETAIL_WAS_EVICTED || how == OSTRAKON_DETAIL_WAS_SUPERSEDED) {
            check(ostrakon_kit_start(kit, &config));
        } else {
            return how == OSTRAKON_DETAIL_NOT_STEPPED_DOWN; /* Work is left, so reset the machine. */
        }
    }
}
