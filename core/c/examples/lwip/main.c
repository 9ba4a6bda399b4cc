/* A store node on lwIP, without an RTOS. It prints its events, and shares the settings that are typed on
 * its console. docs/firmware/voters.md#lwip explains it. */

#include "board.h"
#include "ethernet.h"
#include "lwip/init.h"
#include "lwip/sys.h"
#include "lwip/timeouts.h"
#include "lwip_tcp.h"
#include "netif/ethernet.h"
#include "staged.h"

/* Limits the input between two turns of the node, so that a flood cannot starve its disk I/O. */
#define FRAMES_PER_TURN 16

OSTRAKON_KV_MEMORY(memory, 4 << 20, 256, 1, OSTRAKON_KV_TCP(3));
static uint8_t disk_buffer[8 * OSTRAKON_BLOCK_BYTES];
static ostrakon_kit *kit;
static ostrakon_ballot victim;
static struct netif interface;

static void warn(void *context, int32_t error) { if (error) log_text(ostrakon_error_text(error)); }
static void check(int32_t error) { if (error) warn(NULL, error), board_halt(1); }

static void tell(void *context, const ostrakon_event *event) {
    const char *kind, *detail;
    ostrakon_event_describe(event, &kind, &detail);
    log_event(kind, *detail ? detail : NULL);
}

u32_t sys_now(void) {
    static uint64_t ticks;
    ticks += (uint32_t)(timer_read(NULL) - ticks);
    return (u32_t)(ticks / (TIMER_HZ / 1000));
}

unsigned network_random(void) {
    unsigned number;
    if (true_random(NULL, (uint8_t *)&number, sizeof number)) board_halt(1);
    return number;
}

static void run_lwip(void) {
    if (ethernet_has_carrier()) netif_set_link_up(&interface);
    else netif_set_link_down(&interface);
    struct pbuf *frame;
    for (int count = 0; count < FRAMES_PER_TURN && (frame = ethernet_receive()); count++) {
        if (interface.input(frame, &interface) != ERR_OK) pbuf_free(frame);
    }
    sys_check_timeouts();
}

/* Blocking calls idle here, so the network and the fence must make progress here too. */
static void idle(void *context, uint64_t time_max_us) {
    const uint32_t outcome = power_switch_outcome();
    if (outcome == OSTRAKON_FENCE_OUTCOME_PENDING) board_sleep(LWIP_MIN(time_max_us, 1000ull * sys_timeouts_sleeptime()));
    else check(ostrakon_kit_handle_fence(kit, victim, outcome));
    run_lwip();
}

static uint32_t fence(void *context, uint64_t now_us, const ostrakon_fence_request *request) {
    victim = request->victim;
    power_switch_off(request->fence_param[0]);
    return OSTRAKON_FENCE_OUTCOME_PENDING;
}

static uint32_t follow(void *context, uint64_t now_us, const ostrakon_leadership *leadership) {
    show_active(leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD ? leadership->ballot.term : 0);
    return OSTRAKON_REMAINS_NOTHING;
}

static void start_lwip(const ostrakon_address *own) {
    ip4_addr_t address, mask;
    IP4_ADDR(&address, own->ip[0], own->ip[1], own->ip[2], own->ip[3]);
    IP4_ADDR(&mask, 255, 255, 255, 0);
    lwip_init();
    if (!netif_add(&interface, &address, &mask, NULL, NULL, ethernet_start, ethernet_input)) board_halt(1);
    netif_set_default(&interface);
    netif_set_up(&interface);
}

int main(void) {
    const ostrakon_board board = {
        .counter = timer_read, .counter_bits = 32, .counter_hz = TIMER_HZ,
        .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush,
        .sectors = disk_sectors(), .sector_bytes = 512,
        .disk_buffer = disk_buffer, .disk_buffer_bytes = sizeof disk_buffer,
        .random = true_random, .fence_param = {board_slot()},
        .fence = fence, .follow = follow, .sleep = idle, .tell = tell, .warn = warn,
    };
    const uint8_t slot = board_slot() == 'A' ? 1 : 2;
    ostrakon_config config;
    ostrakon_config_default(&config);
    config.server_addr = (ostrakon_address){.ip = {10, 0, 0, slot}, .port = 7000, .family = 4};
    start_lwip(&config.server_addr);
    check(ostrakon_kv_start_tcp(&memory, &board, &lwip_tcp, slot, &config, &kit));
    static settings staged;
    uint32_t watch;
    check(ostrakon_kv_watch(kit, "cfg/", &watch));
    for (;;) {
        ostrakon_kv_change change;
        ostrakon_kv_entry entry;
        warn(NULL, ostrakon_kv_next_change(kit, watch, &change, &entry));
        handle_change(&staged, change, &entry);
        const console_input input = read_input();
        if (input.key) warn(NULL, ostrakon_kv_put(kit, input.key, input.value, input.value_length));
        check(ostrakon_kv_wait(kit, 100000));
    }
}
