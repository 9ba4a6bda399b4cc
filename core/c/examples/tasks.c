/* The store under an RTOS, as docs/firmware/fitting-in.md describes it. One task runs the node, with 24 KiB of
 * stack and a high priority. A console task changes the network settings in a transaction, and a monitor task
 * applies them on both controllers. You supply the functions that are only declared here. */

#include <string.h>
#include "ostrakon.h"

/* Returns OSTRAKON_KV_ERROR_MISMATCH if the settings are locked. */
int32_t set_network(ostrakon_kit *kit, const uint8_t address[4], const uint8_t gateway[4]) {
    const ostrakon_kv_step steps[] = {
        {OSTRAKON_KV_STEP_KIND_IF_MISSING, "locked", NULL, 0},
        {OSTRAKON_KV_STEP_KIND_PUT, "net/address", address, 4},
        {OSTRAKON_KV_STEP_KIND_PUT, "net/gateway", gateway, 4},
    };
    return ostrakon_kv_transaction(kit, steps, 3);
}

/* The board and the link are as in store.c. The hooks follow below. */
extern const ostrakon_board board;
extern const ostrakon_link uart;
extern const ostrakon_kv_rtos rtos;
void sleep_one_tick(void);
typedef struct { uint8_t address[4], gateway[4]; } network;
void start_task(void (*task)(void)), delay_ms(int time), log_error(const char *text);
void read_console(network *wanted), apply_network(const network *stored), set_leds(int active, int redundant);

OSTRAKON_KV_MEMORY(memory, 4 << 20, 256, 1, OSTRAKON_KV_SERIAL);
static ostrakon_kit *kit;

static int32_t logged(int32_t error) {
    if (error) log_error(ostrakon_error_text(error));
    return error;
}

static void console_task(void) {
    for (;;) {
        network wanted;
        read_console(&wanted);
        logged(set_network(kit, wanted.address, wanted.gateway));
    }
}

static const network defaults = {{0}, {0}};

/* A deleted key has an empty value, and returns to its default. */
static void read_entry(void *context, const ostrakon_kv_entry *entry) {
    network *staged = context;
    const void *value = entry->value_length == 4 ? entry->value : NULL;
    if (!strcmp(entry->key, "net/address")) memcpy(staged->address, value ? value : defaults.address, 4);
    if (!strcmp(entry->key, "net/gateway")) memcpy(staged->gateway, value ? value : defaults.gateway, 4);
}

static void monitor_task(void) {
    static char buffer[OSTRAKON_KV_KEY_BYTES + 256 + 2]; /* a key, its value and two NULs */
    uint32_t watch;
    logged(ostrakon_kv_watch(kit, "net/", &watch));
    for (network staged = defaults;; delay_ms(100)) {
        ostrakon_kv_pair pair;
        ostrakon_kv_change change;
        ostrakon_kv_entry entry;
        logged(ostrakon_kv_pair_state(kit, &pair));
        set_leds(pair.role == OSTRAKON_KV_ROLE_ACTIVE, pair.is_standby_ready);
        while (!logged(ostrakon_kv_copy_change(kit, watch, &change, &entry, buffer, sizeof buffer)) && change) {
            if (change == OSTRAKON_KV_CHANGE_RESET) staged = defaults;
            if (change == OSTRAKON_KV_CHANGE_PUT || change == OSTRAKON_KV_CHANGE_DELETE) read_entry(&staged, &entry);
            if (change == OSTRAKON_KV_CHANGE_SYNCED || change == OSTRAKON_KV_CHANGE_COMMITTED) apply_network(&staged);
        }
    }
}

/* Reset the machine when this returns. */
int32_t node_task(uint8_t slot) {
    int32_t error = ostrakon_kv_start_serial(&memory, &board, &uart, slot, NULL, &kit);
    if (!error) error = ostrakon_kv_share_ordered(kit, &rtos, sleep_one_tick);
    if (error) return error;
    start_task(console_task);
    start_task(monitor_task);
    return ostrakon_kit_run(kit, NULL);
}

/* The hooks for POSIX. Call create_objects first. The board's `sleep` must take node_semaphore with a timeout,
 * as sem_timedwait does. Under contention, serving callers in order of arrival can cost a tick per call.
 * ostrakon_kv_pair_state and ostrakon_kv_copy_change bypass the queue, but can wait for the node's disk requests. */

#include <pthread.h>
#include <semaphore.h>
#include <unistd.h>

static pthread_mutex_t node_mutex, call_mutex;
static sem_t node_semaphore, result_semaphore;

static void *current_task(void) { return (void *)pthread_self(); }
static void lock(void *mutex) { pthread_mutex_lock(mutex); }
static void unlock(void *mutex) { pthread_mutex_unlock(mutex); }
static void take(void *semaphore) { sem_wait(semaphore); }
static void give(void *semaphore) { sem_post(semaphore); }
void sleep_one_tick(void) { usleep(1000); }

const ostrakon_kv_rtos rtos = {
    .current_task = current_task, .lock = lock, .unlock = unlock, .take = take, .give = give,
    .node_mutex = &node_mutex, .call_mutex = &call_mutex,
    .node_semaphore = &node_semaphore, .result_semaphore = &result_semaphore,
};

void create_objects(void) {
    pthread_mutexattr_t recursive;
    pthread_mutexattr_init(&recursive);
    pthread_mutexattr_settype(&recursive, PTHREAD_MUTEX_RECURSIVE);
    pthread_mutexattr_setprotocol(&recursive, PTHREAD_PRIO_INHERIT);
    pthread_mutex_init(&node_mutex, &recursive);
    pthread_mutex_init(&call_mutex, &recursive);
    sem_init(&node_semaphore, 0, 0);
    sem_init(&result_semaphore, 0, 0);
}

/* Without tasks, a superloop that must not block splits each call. A shared node cannot do that. */

void other_work(void);

int32_t load_network(ostrakon_kit *kit, network *stored) {
    const ostrakon_kv_request request = {.kind = OSTRAKON_KV_REQUEST_KIND_LIST, .key = "net/"};
    int32_t error = ostrakon_kv_begin(kit, &request);
    if (error) return error;
    do {
        other_work();
        ostrakon_kv_wait(kit, 0); /* If the node ends, so does the call. */
        error = ostrakon_kv_result(kit, read_entry, NULL, stored);
    } while (error == OSTRAKON_KV_ERROR_PENDING);
    return error;
}
