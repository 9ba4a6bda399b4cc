/* The code of examples/tasks.c, and its misuse: first in a superloop, and then with real threads
 * on small stacks. One controller runs in virtual time. */

#define _GNU_SOURCE
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "../../examples/tasks.c"

#define OK(call) expect(call, 0, __LINE__)
#define FAILS(call, name) expect(call, OSTRAKON_##name, __LINE__)
#define REQUEST(name, ...) (&(ostrakon_kv_request){.kind = OSTRAKON_KV_REQUEST_KIND_##name, __VA_ARGS__})

enum { ROUNDS = 40, COUNTERS = 4, CALLER_STACK_MAX = 2048, PAINT = 0xa5 };

static uint8_t disk[4 << 20], disk_buffer[OSTRAKON_BLOCK_BYTES];
static uint64_t now, writes, slept_at, slept_us, awake_max;
static int has_threads;
static pthread_t node_thread;
static sem_t task_done;

static void expect(int32_t found, int32_t expected, int line) {
    if (found == expected) return;
    printf("line %d: found %d (%s), expected %d\n", line, found, ostrakon_error_text(found), expected);
    exit(1);
}

void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {
    printf("a panic at %.*s:%u\n", (int)length, (const char *)file, line);
    exit(1);
}

static uint32_t transfer(void *to, const void *from, size_t length) {
    assert(pthread_equal(pthread_self(), node_thread));
    memcpy(to, from, length);
    now += 1000;
    if (now - slept_at > awake_max) awake_max = now - slept_at;
    return OSTRAKON_DISK_OUTCOME_DONE;
}

static uint32_t draw(void *context, uint8_t *bytes, size_t length) {
    while (length--) bytes[length] = (uint8_t)rand();
    return 0;
}

/* With threads, a sleep takes a hundredth of its time. */
static void idle(void *context, uint64_t time_max_us) {
    if (!time_max_us) return;
    if (has_threads) {
        struct timespec end;
        FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_WRONG_TASK);
        clock_gettime(CLOCK_REALTIME, &end);
        const uint64_t nanoseconds = end.tv_nsec + time_max_us * 10;
        end.tv_sec += nanoseconds / 1000000000, end.tv_nsec = nanoseconds % 1000000000;
        if (!sem_timedwait(&node_semaphore, &end)) time_max_us = 100;
    }
    slept_us += time_max_us;
    slept_at = now += time_max_us;
}

static uint64_t counter(void *c) { return ++now; }
static uint32_t disk_read(void *c, uint64_t at, uint8_t *to, size_t n, uint64_t limit) { return transfer(to, disk + 512 * at, n); }
static uint32_t disk_write(void *c, uint64_t at, const uint8_t *from, size_t n, uint64_t limit) { return writes++, transfer(disk + 512 * at, from, n); }
static uint32_t disk_flush(void *c, uint64_t limit) { return OSTRAKON_DISK_OUTCOME_DONE; }
static uint32_t fence(void *c, uint64_t at, const ostrakon_fence_request *r) { return OSTRAKON_FENCE_OUTCOME_DONE; }
static uint32_t follow(void *c, uint64_t at, const ostrakon_leadership *l) { return OSTRAKON_REMAINS_NOTHING; }
static int32_t no_input(void *c, uint8_t *bytes, size_t length) { return 0; }
static int32_t discard(void *c, const uint8_t *bytes, size_t length) { return (int32_t)length; }

const ostrakon_link uart = {.read = no_input, .write = discard, .bits_per_second = 115200};
const ostrakon_board board = {
    .counter = counter, .counter_bits = 64, .counter_hz = 1000000,
    .disk_read = disk_read, .disk_write = disk_write, .disk_flush = disk_flush, .sectors = sizeof disk / 512,
    .sector_bytes = 512, .disk_buffer = disk_buffer, .disk_buffer_bytes = sizeof disk_buffer,
    .random = draw, .fence_param = {'A'}, .fence = fence, .follow = follow, .sleep = idle,
};

static void boot(void) {
    memset(memory.start, PAINT, memory.bytes);
    OK(ostrakon_kv_start_serial(&memory, &board, &uart, 1, NULL, &kit));
    OK(ostrakon_kv_enable_maintenance(kit));
}

void other_work(void) { now += 500; }

static int32_t polled(const ostrakon_kv_request *request) {
    int32_t error = ostrakon_kv_begin(kit, request);
    if (error) return error;
    FAILS(ostrakon_kv_delete(kit, "k"), KV_ERROR_BUSY);
    FAILS(ostrakon_kv_share_ordered(kit, &rtos, sleep_one_tick), KV_ERROR_BUSY);
    while ((error = ostrakon_kv_result(kit, NULL, NULL, NULL)) == OSTRAKON_KV_ERROR_PENDING) OK(ostrakon_kv_wait(kit, 100000));
    FAILS(ostrakon_kv_result(kit, NULL, NULL, NULL), KV_ERROR_NO_CALL);
    return error;
}

static void a_superloop_makes_each_call_and_long_ones_yield(void) {
    const ostrakon_kv_step steps[] = {
        {OSTRAKON_KV_STEP_KIND_IF_EXISTS, "locked"}, {OSTRAKON_KV_STEP_KIND_DELETE, "locked"}, {OSTRAKON_KV_STEP_KIND_DELETE_PREFIX, "k"},
    };
    const network wanted = {{1}, {2}};
    network stored;
    disk[510] = 0x55;
    boot();
    OK(polled(REQUEST(REFORMAT, .value = "B", .length = 1)));
    OK(polled(REQUEST(PUT, .key = "locked")));
    OK(polled(REQUEST(PUT_IF_CHANGED, .key = "key", .value = "1", .length = 1)));
    OK(polled(REQUEST(GET, .key = "key")));
    OK(polled(REQUEST(VERIFY, .key = NULL)));
    const uint64_t writes_before = writes;
    OK(ostrakon_kv_put_if_changed(kit, "key", "1", 1));
    assert(writes == writes_before);
    FAILS(set_network(kit, wanted.address, wanted.gateway), KV_ERROR_MISMATCH);
    OK(polled(REQUEST(TRANSACTION, .steps = steps, .count = 3)));
    FAILS(polled(REQUEST(TRANSACTION, .steps = steps, .count = 3)), KV_ERROR_MISMATCH);
    FAILS(polled(REQUEST(DELETE, .key = "key")), KV_ERROR_NOT_FOUND);
    OK(set_network(kit, wanted.address, wanted.gateway));
    OK(polled(REQUEST(REPAIR, .key = NULL)));
    OK(load_network(kit, &stored));
    assert(!memcmp(&stored, &wanted, sizeof wanted));
    OK(polled(REQUEST(FACTORY_RESET, .key = NULL)));
    OK(ostrakon_kv_factory_reset(kit));
    FAILS(polled(REQUEST(GET, .key = "net/address")), KV_ERROR_NOT_FOUND);
    assert(awake_max < 210000);
}

static void bad_arguments_are_refused(void) {
    ostrakon_kv_step steps[129];
    ostrakon_kv_rtos same = rtos, lacking = rtos;
    ostrakon_config config;
    for (int at = 0; at < 129; at++) steps[at] = (ostrakon_kv_step){OSTRAKON_KV_STEP_KIND_PUT, "a key, 16 bytes.", disk, 16};
    OK(ostrakon_kv_transaction(kit, steps, 21));
    FAILS(ostrakon_kv_transaction(kit, steps, 22), KV_ERROR_TRANSACTION_LENGTH);
    FAILS(ostrakon_kv_transaction(kit, steps, 129), KV_ERROR_TRANSACTION_LENGTH);
    FAILS(ostrakon_kv_transaction(kit, NULL, 1), ERROR_NULL_POINTER);
    steps[1].value = NULL;
    FAILS(ostrakon_kv_transaction(kit, steps, 2), ERROR_NULL_POINTER);
    steps[1].kind = 0;
    FAILS(ostrakon_kv_transaction(kit, steps, 2), ERROR_UNKNOWN_VALUE);
    FAILS(polled(NULL), ERROR_NULL_POINTER);
    FAILS(polled(&(ostrakon_kv_request){0}), ERROR_UNKNOWN_VALUE);
    same.call_mutex = same.node_mutex, lacking.give = NULL;
    FAILS(ostrakon_kv_share_ordered(kit, &rtos, NULL), KV_ERROR_RTOS);
    FAILS(ostrakon_kv_share_ordered(kit, &same, sleep_one_tick), KV_ERROR_RTOS);
    FAILS(ostrakon_kv_share_ordered(kit, &lacking, sleep_one_tick), KV_ERROR_RTOS);

    memset(memory.start, 0, memory.bytes);
    ostrakon_config_default(&config);
    OK(ostrakon_kit_init_mount(memory.start, memory.bytes, 0, &board, &uart, &kit));
    OK(ostrakon_kit_start(kit, &config));
    const uint64_t before = now;
    FAILS(ostrakon_kv_share_ordered(kit, &rtos, sleep_one_tick), KIT_ERROR_WRONG_KIND);
    FAILS(ostrakon_kv_wait(kit, 0), KIT_ERROR_WRONG_KIND);
    assert(now == before);
}

/* The time in which a controller takes over from its previous boot. */
static uint64_t takeover_us(uint64_t work_us, int uses_turn) {
    const uint64_t began = now;
    boot();
    if (uses_turn) {
        /* Without a polled call, even a late turn makes only one disk request. */
        for (int round = 0; round < 5; round++) {
            const uint64_t called_at = now += work_us;
            OK(ostrakon_kit_turn(kit, &(uint64_t){0}, NULL));
            assert(now - called_at < 3000);
        }
        OK(ostrakon_kv_begin(kit, &(ostrakon_kv_request){.kind = OSTRAKON_KV_REQUEST_KIND_GET, .key = "a"}));
    }
    for (ostrakon_kv_pair pair = {0}; pair.role != OSTRAKON_KV_ROLE_ACTIVE;) {
        uint64_t sleep_us, called_at = now += work_us;
        slept_us = 0;
        OK(uses_turn ? ostrakon_kit_turn(kit, &sleep_us, NULL) : ostrakon_kv_wait(kit, 1000));
        /* Beside its two requests, a wait may sleep for the millisecond that it was given. */
        const uint64_t allowed_sleep_us = slept_us < 1000 ? slept_us : 1000;
        assert(now - called_at < 2 * work_us + 3000 + allowed_sleep_us);
        OK(ostrakon_kv_pair_state(kit, &pair));
    }
    return now - began;
}

static void other_work_at_most_doubles_a_takeover(void) {
    const uint64_t undisturbed = takeover_us(0, 0);
    assert(takeover_us(100000, 0) < 2 * undisturbed && takeover_us(100000, 1) < 2 * undisturbed);
}

/* A shared node must sleep, even though the task that has the watch does not read it. */
static void an_unread_watch_does_not_keep_the_node_awake(void) {
    uint32_t watch;
    boot();
    OK(ostrakon_kv_put(kit, "count", &(uint32_t){0}, 4));
    OK(ostrakon_kv_share_ordered(kit, &rtos, sleep_one_tick));
    OK(ostrakon_kv_watch(kit, "", &watch));
    const uint64_t began = now;
    for (int round = 0; round < 1000; round++) OK(ostrakon_kv_wait(kit, 100000));
    assert(now - began > 5000000);
}

static struct task { void (*run)(void); uint8_t *stack, *top; } tasks[2 + COUNTERS];
static int task_count;

static void *enter_task(void *argument) {
    struct task *task = argument;
    task->top = __builtin_frame_address(0);
    /* Virtual time runs on while a slow machine holds a caller back. */
    OK(ostrakon_kv_set_timeout(kit, UINT64_MAX / 2));
    task->run();
    return NULL;
}

static void finish_task(void) {
    sem_post(&task_done);
    for (;;) pause();
}

static void call_back(void *context, const ostrakon_kv_entry *entry) { FAILS(ostrakon_kv_delete(kit, "k"), ERROR_REENTERED); }

static void counter_task(void) {
    for (int added = 0; added < ROUNDS;) {
        uint32_t old, next;
        size_t length;
        const ostrakon_kv_step steps[] = {{OSTRAKON_KV_STEP_KIND_IF_EQUAL, "count", &old, 4}, {OSTRAKON_KV_STEP_KIND_PUT, "count", &next, 4}};
        OK(ostrakon_kv_get(kit, "count", &old, 4, &length));
        next = old + 1;
        const int32_t error = ostrakon_kv_transaction(kit, steps, 2);
        if (error) FAILS(error, KV_ERROR_MISMATCH);
        added += !error;
    }
    OK(ostrakon_kv_put_if_changed(kit, "k", "", 0));
    OK(ostrakon_kv_list(kit, "count", call_back, NULL));
    OK(ostrakon_kv_resign(kit));
    finish_task();
}

void start_task(void (*run)(void)) {
    const size_t bytes = sysconf(_SC_THREAD_STACK_MIN);
    struct task *task = &tasks[task_count++];
    pthread_attr_t small;
    pthread_t thread;
    *task = (struct task){run, memset(valloc(bytes), PAINT, bytes)};
    assert(!pthread_attr_init(&small) && !pthread_attr_setstack(&small, task->stack, bytes));
    assert(!pthread_create(&thread, &small, enter_task, task));
    for (int more = 0; run == monitor_task && more < COUNTERS; more++) start_task(counter_task);
}

void read_console(network *wanted) {
    static uint8_t round;
    if (round++ == ROUNDS) finish_task();
    *wanted = (network){{10, round, 0, 7}, {10, round, 0, 1}};
}

void apply_network(const network *stored) {
    assert(stored->address[1] == stored->gateway[1]);
    if (stored->address[1] == ROUNDS) finish_task();
}

void delay_ms(int time) { usleep(10 * time); }
void set_leds(int active, int redundant) { assert(!redundant); }
void log_error(const char *text) { puts(text), exit(1); }

static void *supervise(void *unused) {
    uint32_t count;
    size_t length;
    ostrakon_kv_change change;
    ostrakon_kv_entry entry;
    for (int at = 0; at < 2 + COUNTERS; at++) sem_wait(&task_done);
    for (int at = 0; at < 2 + COUNTERS; at++) {
        const uint8_t *deepest = tasks[at].stack;
        while (*deepest == PAINT) deepest++;
        printf("task %d has used %d bytes of stack\n", at, (int)(tasks[at].top - deepest));
        assert(tasks[at].top - deepest <= CALLER_STACK_MAX);
    }
    OK(ostrakon_kv_get(kit, "count", &count, 4, &length));
    assert(count == COUNTERS * ROUNDS);
    FAILS(ostrakon_kv_wait(kit, 0), KV_ERROR_WRONG_TASK);
    FAILS(ostrakon_kit_run(kit, NULL), KV_ERROR_WRONG_TASK);
    FAILS(ostrakon_kit_turn(kit, &(uint64_t){0}, NULL), KV_ERROR_WRONG_TASK);
    FAILS(ostrakon_kv_next_change(kit, 1, &change, &entry), KV_ERROR_WRONG_TASK);
    FAILS(ostrakon_kv_copy_change(kit, 1, &change, &entry, &count, 1), KV_ERROR_BUFFER_TOO_SMALL);
    FAILS(polled(REQUEST(GET, .key = "k")), KV_ERROR_WRONG_TASK);
    FAILS(ostrakon_kv_share_ordered(kit, &rtos, sleep_one_tick), KV_ERROR_RTOS);
    /* The end of the node must release a caller. */
    int32_t error = ostrakon_kit_unmount(kit);
    while (!error) error = ostrakon_kv_get(kit, "count", &count, 4, &length);
    FAILS(error, KV_ERROR_STOPPED);
    return NULL;
}

int main(void) {
    pthread_t supervisor;
    alarm(300);
    setvbuf(stdout, NULL, _IOLBF, 0);
    node_thread = pthread_self();
    create_objects();
    sem_init(&task_done, 0, 0);
    a_superloop_makes_each_call_and_long_ones_yield();
    bad_arguments_are_refused();
    other_work_at_most_doubles_a_takeover();
    an_unread_watch_does_not_keep_the_node_awake();

    has_threads = 1;
    memset(memory.start, PAINT, memory.bytes);
    assert(!pthread_create(&supervisor, NULL, supervise, NULL));
    OK(node_task(1));
    return pthread_join(supervisor, NULL);
}
