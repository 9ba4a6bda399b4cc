/* A durable counter that the leader serves: see docs/own-service.md#c. */

#include <string.h>
#include <time.h>
#include "ostrakon.h"

static uint16_t apply(void *context, ostrakon_buffer *state, uint64_t client, const uint8_t *request,
                      size_t length, ostrakon_buffer *response) {
    uint64_t id;
    (void)context, (void)client, (void)request, (void)length;
    memcpy(&id, state->bytes, sizeof id); /* Zero on a new volume. */
    id += 1;
    memcpy(state->bytes, &id, sizeof id);
    memcpy(response->bytes, &id, sizeof id);
    state->length = response->length = sizeof id;
    return 0;
}

static void reclaim(void *context, ostrakon_buffer *state, uint64_t client) {
    (void)context, (void)state, (void)client;
}

/* A backup lacks the later IDs. They grow by less than 2^24 per second, so this exceeds them all. */
static void restored(void *context, ostrakon_buffer *state) {
    uint64_t id, floor = (uint64_t)time(NULL) << 24; /* Needs a real-time clock. */
    (void)context;
    memcpy(&id, state->bytes, sizeof id);
    id = id > floor ? id : floor;
    memcpy(state->bytes, &id, sizeof id);
    state->length = sizeof id;
}

/* Call this after each start of the mount, before its first turn. */
ostrakon_error attach_counter(ostrakon_mount *mount) {
    static uint64_t memory[OSTRAKON_DURABLE_BYTES(8, 8, 8) / 8 + 1];
    const ostrakon_application counter = {
        .name = "counter", .version = 1, .state_bytes = 8, .message_bytes = 8, .apply = apply, .reclaim = reclaim};
    const ostrakon_application_options options = {.restored = restored};
    return ostrakon_durable_attach_with_options(mount, &counter, &options, memory, sizeof memory);
}
