/* Two controllers in virtual time: listings, usage, switchovers, and departures with the code of
 * docs/firmware/updating.md. While a call of one controller sleeps, the other runs. */

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "ostrakon.h"
#include "updating_guide.h"

#define OK(call) expect(call, 0, __LINE__)
#define FAILS(call, name) expect(call, OSTRAKON_##name, __LINE__)
#define REQUEST(name, ...) (&(ostrakon_kv_request){.kind = OSTRAKON_KV_REQUEST_KIND_##name, __VA_ARGS__})

typedef struct controller {
    const ostrakon_kv_memory *memory;
    struct controller *peer;
    ostrakon_kit *kit;
    int is_active, stops;
    uint8_t buffer[OSTRAKON_BLOCK_BYTES], received[1 << 14];
    size_t received_bytes;
} controller;

OSTRAKON_KV_MEMORY(first_memory, 2 << 20, 256, 1, OSTRAKON_KV_SERIAL);
OSTRAKON_KV_MEMORY(second_memory, 2 << 20, 256, 1, OSTRAKON_KV_SERIAL);
static controller pair[2] = {{&first_memory, &pair[1]}, {&second_memory, &pair[0]}};
static controller *active, *standby;
static uint8_t disk[2 << 20];
static uint64_t now;

static void expect(int32_t found, int32_t expected, int line) {
    if (found == expected && strcmp(ostrakon_error_text(found), ostrakon_error_text(-1))) return;
    printf("line %d: found %d (%s), expected %d\n", line, found, ostrakon_error_text(found), expected);
    exit(1);
}

void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {
    printf("a panic at %.*s:%u\n", (int)length, (const char *)file, line);
    exit(1);
}

static uint64_t counter(void *context) { return now; }
static uint32_t disk_flush(void *context, uint64_t limit) { return OSTRAKON_DISK_OUTCOME_DONE; }

static uint32_t disk_read(void *context, uint64_t sector, uint8_t *to, size_t length, uint64_t limit) {
    memcpy(to, disk + 512 * sector, length);
    return OSTRAKON_DISK_OUTCOME_DONE;
}

static uint32_t disk_write(void *context, uint64_t sector, const uint8_t *from, size_t length, uint64_t limit) {
    memcpy(disk + 512 * sector, from, length);
    return OSTRAKON_DISK_OUTCOME_DONE;
}

static uint32_t draw(void *context, uint8_t *bytes, size_t length) {
    while (length--) bytes[length] = (uint8_t)rand();
    return 0;
}

static uint32_t fence(void *context, uint64_t at, const ostrakon_fence_request *request) {
    controller *self = context;
    assert(!self->peer->kit);
    return OSTRAKON_FENCE_OUTCOME_DONE;
}

static uint32_t follow(void *context, uint64_t at, const ostrakon_leadership *leadership) {
    controller *self = context;
    const int leads = leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD;
    self->stops += self->is_active && !leads;
    self->is_active = leads;
    assert(!(self->is_active && self->peer->is_active));
    return OSTRAKON_REMAINS_NOTHING;
}

static int32_t uart_read(void *context, uint8_t *bytes, size_t length) {
    controller *self = context;
    if (length > self->received_bytes) length = self->received_bytes;
    memcpy(bytes, self->received, length);
    memmove(self->received, self->received + length, self->received_bytes -= length);
    return (int32_t)length;
}

static int32_t uart_write(void *context, const uint8_t *bytes, size_t length) {
    controller *peer = ((controller *)context)->peer;
    if (peer->received_bytes + length <= sizeof peer->received) {
        memcpy(peer->received + peer->received_bytes, bytes, length);
        peer->received_bytes += length;
    }
    return (int32_t)length;
}

static void idle(void *context, uint64_t time_max_us) {
    controller *peer = ((controller *)context)->peer;
    uint64_t sleep_us;
    if (peer->kit) ostrakon_kit_turn(peer->kit, &sleep_us, NULL);
    now += 500;
    assert(now < 1000000000);
}

static void step(void) {
    idle(&pair[0], 0);
    idle(&pair[1], 0);
}

static void boot(controller *self) {
    const uint8_t slot = self == &pair[0] ? 1 : 2;
    const ostrakon_link cable = {.context = self, .read = uart_read, .write = uart_write, .bits_per_second = 115200};
    const ostrakon_board board = {
        .context = self, .counter = counter, .counter_bits = 64, .counter_hz = 1000000,
        .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush,
        .sectors = sizeof disk / 512, .sector_bytes = 512,
        .disk_buffer = self->buffer, .disk_buffer_bytes = sizeof self->buffer,
        .random = draw, .fence_param = {slot}, .fence = fence, .is_fence_immediate = 1, .follow = follow, .sleep = idle,
    };
    memset(self->memory->start, 0, self->memory->bytes);
    self->received_bytes = 0;
    OK(ostrakon_kv_start_serial(self->memory, &board, &cable, slot, NULL, &self->kit));
}

static void wait_until_ready(void) {
    ostrakon_kv_pair state;
    do {
        step();
        active = &pair[pair[1].is_active];
        standby = active->peer;
        OK(ostrakon_kv_pair_state(active->kit, &state));
    } while (state.role != OSTRAKON_KV_ROLE_ACTIVE || !state.is_standby_ready);
}

static void append_key(void *text, const ostrakon_kv_entry *entry) { strcat(text, entry->key); }
static void copy_space(void *space, const ostrakon_kv_entry *entry) { memcpy(space, entry->value, entry->value_length); }

static int32_t result(controller *self, void (*visit)(void *, const ostrakon_kv_entry *), void *context) {
    int32_t error;
    while ((error = ostrakon_kv_result(self->kit, visit, NULL, context)) == OSTRAKON_KV_ERROR_PENDING) step();
    return error;
}

static void a_listing_has_a_start_and_a_limit(void) {
    const char *const keys[] = {"a1", "a2", "a3", "a4", "b1"};
    char listed[32] = "";
    for (int at = 0; at < 5; at++) OK(ostrakon_kv_put(active->kit, keys[at], "", 0));

    OK(ostrakon_kv_list_from(standby->kit, "a", "a2", 2, append_key, listed));
    OK(ostrakon_kv_begin(standby->kit, REQUEST(LIST_FROM, .key = "a", .value = "a4", .length = 2, .count = 9)));
    OK(result(standby, append_key, listed));
    assert(!strcmp(listed, "a2a3a4"));

    FAILS(ostrakon_kv_list_from(standby->kit, "a", NULL, 1, append_key, listed), ERROR_NULL_POINTER);
    FAILS(ostrakon_kv_list_from(standby->kit, "a", "a", 1, NULL, NULL), ERROR_NULL_POINTER);
}

static void usage_is_reported(void) {
    ostrakon_kv_space space, polled = {0};
    OK(ostrakon_kv_usage(standby->kit, &space));
    assert(0 < space.history_bytes && space.history_bytes < space.used_bytes && space.used_bytes < space.capacity_bytes);

    OK(ostrakon_kv_begin(standby->kit, REQUEST(USAGE, .key = NULL)));
    OK(result(standby, copy_space, &polled));
    assert(!memcmp(&space, &polled, sizeof space));
    FAILS(ostrakon_kv_usage(standby->kit, NULL), ERROR_NULL_POINTER);
}

static void the_roles_are_swapped_and_swapped_back(void) {
    FAILS(ostrakon_kv_switch_over(standby->kit), KV_ERROR_NOT_ACTIVE);
    OK(ostrakon_kv_switch_over(active->kit));
    assert(standby->is_active);
    wait_until_ready();

    OK(ostrakon_kv_begin(active->kit, REQUEST(SWITCH_OVER, .key = NULL)));
    OK(result(active, NULL, NULL));
    assert(standby->is_active);
    wait_until_ready();
}

static int always(void) { return 1; }

static void one_controller_leaves_at_a_time(void) {
    const int stops = active->stops;
    OK(ostrakon_kv_begin(standby->kit, REQUEST(LEAVE_FOR_UPDATE, .key = NULL)));
    FAILS(ostrakon_kv_leave_for_update(active->kit), KV_ERROR_PEER_NOT_READY);
    OK(result(standby, NULL, NULL));
    FAILS(ostrakon_kv_switch_over(active->kit), KV_ERROR_PEER_NOT_READY);
    assert(active->stops == stops);

    boot(standby);
    OK(serve_until_update(active->kit, always));
    FAILS(ostrakon_kv_wait(active->kit, 0), KV_ERROR_STOPPED);
    OK(ostrakon_kv_delete(standby->kit, "a1"));
    assert(standby->is_active);
}

int main(void) {
    boot(&pair[0]);
    OK(ostrakon_kv_put(pair[0].kit, "boots", "", 0));
    boot(&pair[1]);
    wait_until_ready();

    a_listing_has_a_start_and_a_limit();
    usage_is_reported();
    the_roles_are_swapped_and_swapped_back();
    one_controller_leaves_at_a_time();
    return 0;
}
