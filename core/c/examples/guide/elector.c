/* The program of docs/firmware/c.md. hal_qemu.c has its drivers for a Cortex-M4, and hal_sim.c for a test. */

#include "ostrakon.h"

uint8_t hal_slot(void); /* 'A' or 'B' */
uint64_t hal_counter(void *context), hal_sectors(void);
uint32_t hal_read(void *context, uint64_t sector, uint8_t *to, size_t length,
                  uint64_t limit_us);
uint32_t hal_write(void *context, uint64_t sector, const uint8_t *from, size_t length,
                   uint64_t limit_us);
uint32_t hal_flush(void *context, uint64_t limit_us);
uint32_t hal_random(void *context, uint8_t *bytes, size_t length); /* 0 on success */
void hal_sleep(void *context, uint64_t time_max_us);
void hal_log(void *context, const ostrakon_event *event);
int hal_reset_slot(uint8_t victim); /* 1 if that controller was reset */
int hal_set_active(int is_active);  /* 1 while work still runs */
void hal_reset(void);

void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {
    (void)file, (void)length, (void)line;
    hal_reset();
}

static uint32_t fence(void *context, uint64_t now_us,
                      const ostrakon_fence_request *request) {
    (void)context, (void)now_us;
    int was_reset = hal_reset_slot(request->fence_param[0]);
    return was_reset ? OSTRAKON_FENCE_OUTCOME_DRAINED : OSTRAKON_FENCE_OUTCOME_FAILED;
}

static uint32_t follow(void *context, uint64_t now_us,
                       const ostrakon_leadership *leadership) {
    (void)context, (void)now_us;
    int still_works = hal_set_active(leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD);
    return still_works ? OSTRAKON_REMAINS_UNKNOWN : OSTRAKON_REMAINS_NOTHING;
}

static uint64_t memory[OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES / 8];
static uint8_t buffer[OSTRAKON_BLOCK_BYTES];

/* Reset the board after any result. With 0, the last event says why the run ended. */
int32_t run(void) {
    const uint8_t slot = hal_slot();
    const ostrakon_board board = {
        .counter = hal_counter, .counter_bits = 32, .counter_hz = 32768,
        .disk_read = hal_read, .disk_write = hal_write, .disk_flush = hal_flush,
        .sectors = hal_sectors(), .sector_bytes = 512,
        .disk_buffer = buffer, .disk_buffer_bytes = sizeof buffer,
        .random = hal_random, .fence_param = {slot},
        .fence = fence, .is_fence_immediate = 1,
        .follow = follow, .sleep = hal_sleep, .tell = hal_log,
    };
    ostrakon_kit *kit;
    ostrakon_config config;
    ostrakon_elector_config_default(&config);
    int32_t error = ostrakon_kit_init_formatting_elector(memory, sizeof memory, &board,
                                                         slot == 'A' ? 1 : 2, &kit);
    if (!error) error = ostrakon_kit_start(kit, &config);
    return error ? error : ostrakon_kit_run(kit, NULL);
}
