/* Implements board.h for both boards. Each runs as a coroutine, in its own copy of the firmware. */

#include "chassis.h"

#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DISK_LATENCY_US 1000
#define TURN_US 50
#define FRAME_SLOTS (sizeof boards->frames / sizeof(frame))

board boards[2];
uint64_t now;
int fences, switch_is_down;

static uint8_t disk[4 << 20];
static board *current;
static ucontext_t main_context;

board *running_board(void) { return current; }
static board *other_board(void) { return &boards[current == boards]; }

void fail(const char *text) {
    printf("FAILED at %.3f s: %s\n", now / 1e6, text);
    exit(1);
}

void power_off(board *it) {
    it->is_active = it->is_asleep = it->has_fenced = it->setting[0] = 0;
    it->wakes_at = UINT64_MAX;
}

void power_on(board *it) {
    power_off(it);
    it->must_boot = 1;
    it->wakes_at = now + SECOND / 5;
}

/* Loading the firmware again clears its static memory. */
static void boot(board *it) {
    if (it->library) dlclose(it->library);
    it->library = dlopen(it->firmware, RTLD_NOW);
    if (!it->library) fail(dlerror());
    it->must_boot = 0;
    it->frames_out = it->frames_in;
    getcontext(&it->context);
    it->context.uc_stack.ss_sp = it->stack;
    it->context.uc_stack.ss_size = sizeof it->stack;
    makecontext(&it->context, (void (*)(void))dlsym(it->library, "firmware_main"), 0);
}

void advance(void) {
    current = &boards[boards[1].wakes_at < boards[0].wakes_at];
    if (current->wakes_at > now) now = current->wakes_at;
    if (current->must_boot) boot(current);
    swapcontext(&main_context, &current->context);
}

static void pause_for(uint64_t time_us, int is_asleep) {
    current->wakes_at = now + time_us;
    current->is_asleep = is_asleep;
    swapcontext(&current->context, &main_context);
}

void board_sleep(uint64_t time_max_us) {
    pause_for(TURN_US, 0);
    if (time_max_us && current->frames_in == current->frames_out) pause_for(time_max_us, 1);
}

void wire_send(const frame *sent) {
    board *to = other_board();
    if (switch_is_down || current->is_unplugged || to->is_unplugged) return;
    if (to->frames_in - to->frames_out < FRAME_SLOTS) to->frames[to->frames_in++ % FRAME_SLOTS] = *sent;
    if (to->is_asleep) to->wakes_at = now;
}

int wire_receive(frame *received) {
    if (current->frames_in == current->frames_out) return 0;
    *received = current->frames[current->frames_out++ % FRAME_SLOTS];
    return 1;
}

uint8_t board_slot(void) { return (uint8_t)('A' + (current - boards)); }
void board_halt(int status) { fail("a board has halted"); }
void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) { fail("a panic"); }
uint64_t timer_read(void *context) { return (uint32_t)(now * (TIMER_HZ / SECOND)); }

uint32_t true_random(void *context, uint8_t *bytes, size_t length) {
    for (size_t at = 0; at < length; at++) bytes[at] = (uint8_t)rand();
    return 0;
}

uint64_t disk_sectors(void) { return sizeof disk / 512; }
uint32_t disk_flush(void *context, uint64_t limit_us) { return OSTRAKON_DISK_OUTCOME_DONE; }

uint32_t disk_read(void *context, uint64_t sector, uint8_t *bytes, size_t length, uint64_t limit_us) {
    pause_for(DISK_LATENCY_US, 0);
    memcpy(bytes, &disk[512 * sector], length);
    return OSTRAKON_DISK_OUTCOME_DONE;
}

uint32_t disk_write(void *context, uint64_t sector, const uint8_t *bytes, size_t length, uint64_t limit_us) {
    pause_for(DISK_LATENCY_US, 0);
    memcpy(&disk[512 * sector], bytes, length);
    return OSTRAKON_DISK_OUTCOME_DONE;
}

void power_switch_off(uint8_t slot) {
    board *victim = &boards[slot - 'A'];
    if (victim->wakes_at != UINT64_MAX) fences++, power_on(victim);
    current->has_fenced = 1;
}

uint32_t power_switch_outcome(void) {
    if (!current->has_fenced) return OSTRAKON_FENCE_OUTCOME_PENDING;
    current->has_fenced = 0;
    return OSTRAKON_FENCE_OUTCOME_DONE;
}

void show_active(uint64_t term) {
    current->is_active = term != 0;
    if (boards[0].is_active && boards[1].is_active) fail("both boards are active");
}

void log_text(const char *text) {
    current->listen_warnings += strstr(text, "cannot listen for the peer") != NULL;
    printf("%8.3f %c: %s\n", now / 1e6, board_slot(), text);
}

void log_event(const char *kind, const char *detail) {
    current->events++;
    printf("%8.3f %c: %s %s\n", now / 1e6, board_slot(), kind, detail ? detail : "");
}

console_input read_input(void) {
    static char values[2][sizeof boards->typed];
    char *value = strcpy(values[current - boards], current->typed);
    current->typed[0] = 0;
    return (console_input){.key = *value ? "cfg/fan" : NULL, .value = value, .value_length = strlen(value)};
}

void apply_setting(const char *key, const char *value) {
    if (strcmp(key, "cfg/fan")) return;
    snprintf(current->setting, sizeof current->setting, "%s", value ? value : "");
}
