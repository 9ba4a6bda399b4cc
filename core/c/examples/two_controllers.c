/* Active/standby controllers on a shared disk, simulated by two processes that share a file.
 *
 *   two_controllers format shared.img
 *   two_controllers run shared.img 127.0.0.1:7001
 *   two_controllers run shared.img 127.0.0.1:7002
 *
 * Kill the one that prints ACTIVE: the other fences it and takes over. Type `leave` for a clean shutdown.
 *
 * `platform`, near the end, lists the callbacks of a port. core/examples/two_controllers.rs is the Rust version.
 */
#define _GNU_SOURCE
#include "ostrakon.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

enum {
    CLIENTS = 8,
    /* The leader's incoming connections, plus one outgoing connection. */
    CONNS = OSTRAKON_CONNS(CLIENTS) + 1,
    /* Blocks of the shared file. */
    DISK_BLOCKS = 1024,
    /* Poll interval while a fence, a cache drain or an accept is pending. */
    LOOK_MS = 5,
    /* Time to drain the active controller's simulated write-back cache. */
    DRAIN_MS = 400
};

/* A connection, and its input that the mount has not consumed. */
struct conn {
    int fd, connecting;
    size_t length;
    uint8_t input[2 * OSTRAKON_MESSAGE_BYTES];
};

static uint64_t memory[OSTRAKON_MOUNT_BYTES(CLIENTS) / sizeof(uint64_t) + 1];
static struct conn conns[CONNS];
static int disk, listener = -1, console = STDIN_FILENO;
/* One disk request at a time, executed by the next `wait_for`. */
static int asked;
static ostrakon_disk_request request;
static uint8_t block[OSTRAKON_BLOCK_BYTES];
/* One fence at a time; without a victim the pid is 0. */
static struct {
    ostrakon_ballot ballot;
    int pid;
    unsigned long long started;
} victim;

/* When the cache will be empty; 0 while it does not drain. */
static uint64_t drained_at;

static void must(const char *what, int works) {
    if (works) return;
    fprintf(stderr, "two_controllers: %s failed: %s\n", what, strerror(errno));
    exit(1);
}

/* Returns 1 for success and 0 for NOTHING. Any other result is a bug in this program. */
static int yes(ostrakon_error error) {
    if (error == OSTRAKON_ERROR_NONE || error == OSTRAKON_ERROR_NOTHING) return error == OSTRAKON_ERROR_NONE;
    fprintf(stderr, "two_controllers: %s\n", ostrakon_error_text(error));
    exit(1);
}

static void random_bytes(void *bytes, size_t length) {
    const int file = open("/dev/urandom", O_RDONLY | O_CLOEXEC);
    must("/dev/urandom", file >= 0 && read(file, bytes, length) == (ssize_t)length);
    close(file);
}

static uint64_t now(void *context) {
    struct timespec time;
    (void)context;
    must("clock", clock_gettime(CLOCK_BOOTTIME, &time) == 0);
    return (uint64_t)time.tv_sec * 1000000u + (uint64_t)time.tv_nsec / 1000u;
}

/* ---- disk: a product must bypass all caches (O_DIRECT); here the processes share one page cache ---- */

static uint8_t *disk_buffer(void *context) {
    (void)context;
    return asked ? NULL : block;
}

static void disk_begin(void *context, const ostrakon_disk_request *next) {
    (void)context;
    request = *next;
    asked = 1;
}

static void disk_carry_out(ostrakon_mount *mount) {
    const off_t at = (off_t)(request.first_block * sizeof block);
    const int reads = request.kind == OSTRAKON_DISK_KIND_READ;
    int works = 1;
    if (reads) works = pread(disk, block, sizeof block, at) == (ssize_t)sizeof block;
    if (request.kind == OSTRAKON_DISK_KIND_WRITE) works = pwrite(disk, block, sizeof block, at) == (ssize_t)sizeof block;
    if (!reads) works = works && fdatasync(disk) == 0;
    asked = 0;
    yes(ostrakon_handle_disk(mount, now(NULL), request.id,
                             works ? OSTRAKON_DISK_OUTCOME_DONE : OSTRAKON_DISK_OUTCOME_FAILED,
                             reads && works ? block : NULL, reads && works ? sizeof block : 0));
}

/* ---- network: a connection's ID (`name`) is its index in `conns` ---- */

static struct conn *conn_of(uint32_t name) {
    return &conns[name == OSTRAKON_CONN_CLIENT ? CONNS - 1 : name];
}

static uint32_t name_of(const struct conn *conn) {
    const uint32_t place = (uint32_t)(conn - conns);
    return place == CONNS - 1 ? OSTRAKON_CONN_CLIENT : place;
}

static void conn_open(struct conn *conn, int fd, int connecting) {
    const struct timeval send_time_max = {0, 100000};
    const int one = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &send_time_max, sizeof send_time_max);
    conn->fd = fd;
    conn->connecting = connecting;
    conn->length = 0;
}

static void conn_close(struct conn *conn) {
    if (conn->fd >= 0) close(conn->fd);
    conn->fd = -1;
}

static void conn_lost(ostrakon_mount *mount, struct conn *conn) {
    conn_close(conn);
    yes(ostrakon_handle_closed(mount, now(NULL), name_of(conn)));
}

static struct sockaddr_in sockaddr_of(const ostrakon_address *address) {
    struct sockaddr_in at;
    memset(&at, 0, sizeof at);
    at.sin_family = AF_INET;
    at.sin_port = htons(address->port);
    memcpy(&at.sin_addr, address->ip, 4);
    return at;
}

static uint32_t net(void *context, const ostrakon_net_request *asks) {
    const struct sockaddr_in at = sockaddr_of(&asks->address);
    const int one = 1;
    int fd;
    (void)context;
    switch (asks->kind) {
    case OSTRAKON_NET_KIND_LISTEN:
        listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
        if (bind(listener, (const struct sockaddr *)&at, sizeof at) == 0 && listen(listener, 16) == 0) break;
        close(listener);
        listener = -1;
        return 1;
    case OSTRAKON_NET_KIND_UNLISTEN:
        if (listener >= 0) close(listener);
        listener = -1;
        break;
    case OSTRAKON_NET_KIND_CONNECT:
        fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        if (connect(fd, (const struct sockaddr *)&at, sizeof at) != 0 && errno != EINPROGRESS) {
            close(fd);
            return 1;
        }
        conn_open(conn_of(asks->conn), fd, 1);
        break;
    case OSTRAKON_NET_KIND_CLOSE:
        conn_close(conn_of(asks->conn));
        break;
    }
    return 0;
}

static uint32_t net_send(void *context, uint32_t name, const uint8_t *message, size_t length) {
    struct conn *conn = conn_of(name);
    (void)context;
    if (send(conn->fd, message, length, MSG_NOSIGNAL) == (ssize_t)length) return 0;
    conn_close(conn);
    return 1;
}

static void conn_ready(ostrakon_mount *mount, struct conn *conn) {
    ssize_t length;
    size_t consumed;
    if (conn->connecting) {
        int error = 0;
        socklen_t size = sizeof error;
        getsockopt(conn->fd, SOL_SOCKET, SO_ERROR, &error, &size);
        if (error != 0) {
            conn_lost(mount, conn);
            return;
        }
        conn->connecting = 0;
        fcntl(conn->fd, F_SETFL, fcntl(conn->fd, F_GETFL) & ~O_NONBLOCK);
        yes(ostrakon_handle_connected(mount, now(NULL), name_of(conn)));
        return;
    }
    length = recv(conn->fd, conn->input + conn->length, sizeof conn->input - conn->length, MSG_DONTWAIT);
    if (length < 0 && errno == EAGAIN) return;
    if (length <= 0) {
        conn_lost(mount, conn);
        return;
    }
    conn->length += (size_t)length;
    yes(ostrakon_handle_bytes(mount, now(NULL), name_of(conn), conn->input, conn->length, &consumed));
    conn->length -= consumed;
    memmove(conn->input, conn->input + consumed, conn->length);
}

/* ---- fence: both controllers are local processes, so kill the victim and wait until it has exited ---- */

/* A process's start time, or 0 if it has exited. The pid alone could have been reused. */
static unsigned long long start_of(int pid) {
    char path[32], stat[1024], *rest, state = 'X';
    unsigned long long started = 0;
    size_t length;
    FILE *file;
    snprintf(path, sizeof path, "/proc/%d/stat", pid);
    file = fopen(path, "r");
    if (file == NULL) return 0;
    length = fread(stat, 1, sizeof stat - 1, file);
    fclose(file);
    stat[length] = 0;
    /* The program name may contain anything. After it come the state, 18 numbers and the start time. */
    rest = strrchr(stat, ')');
    if (rest == NULL || sscanf(rest, ") %c%*[^\n]", &state) != 1 || state == 'Z' || state == 'X') return 0;
    for (int field = 0; field < 20 && rest != NULL; field++) rest = strchr(rest + 1, ' ');
    return rest != NULL && sscanf(rest, "%llu", &started) == 1 ? started : 0;
}

static uint32_t fence(void *context, const ostrakon_fence_request *asks) {
    char param[OSTRAKON_FENCE_PARAM_BYTES + 1] = {0};
    (void)context;
    if (victim.pid != 0) return OSTRAKON_FENCE_OUTCOME_FAILED; /* core retries */
    memcpy(param, asks->fence_param, OSTRAKON_FENCE_PARAM_BYTES);
    if (sscanf(param, "%d.%llu", &victim.pid, &victim.started) != 2 || victim.pid <= 1) {
        victim.pid = 0;
        return OSTRAKON_FENCE_OUTCOME_FAILED;
    }
    if (victim.pid == getpid()) {
        victim.pid = 0;
        return OSTRAKON_FENCE_OUTCOME_DRAINED; /* an earlier mount of this program: nothing of it is left */
    }
    victim.ballot = asks->victim;
    return OSTRAKON_FENCE_OUTCOME_PENDING;
}

static void fence_go_on(ostrakon_mount *mount) {
    if (start_of(victim.pid) == victim.started) {
        kill(victim.pid, SIGKILL);
        return;
    }
    victim.pid = 0;
    yes(ostrakon_handle_fence(mount, now(NULL), victim.ballot, OSTRAKON_FENCE_OUTCOME_DRAINED));
}

/* ---- input ---- */

static void console_ready(ostrakon_mount *mount) {
    char line[64];
    const ssize_t length = read(console, line, sizeof line);
    if (length <= 0) console = -1;
    if (length >= 5 && memcmp(line, "leave", 5) == 0) yes(ostrakon_unmount(mount, now(NULL)));
}

static int ms_until(uint64_t deadline_us) {
    const uint64_t time = now(NULL);
    if (deadline_us <= time) return 0;
    return deadline_us - time > 1000000 ? 1000 : (int)((deadline_us - time + 999) / 1000);
}

static void wait_for(void *context, ostrakon_mount *mount, uint64_t deadline_us) {
    struct pollfd fds[CONNS + 2];
    int timeout_ms = ms_until(deadline_us), accepts = 0, i;
    (void)context;
    if (asked) {
        disk_carry_out(mount);
        timeout_ms = 0;
    }
    if (listener >= 0) accepts = yes(ostrakon_may_accept(mount, now(NULL)));
    if ((victim.pid != 0 || drained_at != 0 || (listener >= 0 && !accepts)) && timeout_ms > LOOK_MS)
        timeout_ms = LOOK_MS;
    for (i = 0; i < CONNS; i++) {
        fds[i].fd = conns[i].fd; /* poll ignores -1 */
        fds[i].events = conns[i].connecting ? POLLOUT : POLLIN;
    }
    fds[CONNS].fd = accepts ? listener : -1;
    fds[CONNS + 1].fd = console;
    fds[CONNS].events = fds[CONNS + 1].events = POLLIN;
    if (poll(fds, CONNS + 2, timeout_ms) < 0) return;
    for (i = 0; i < CONNS; i++)
        if (fds[i].revents != 0) conn_ready(mount, &conns[i]);
    if (fds[CONNS].revents != 0) {
        const int fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
        uint32_t name;
        if (fd >= 0 && yes(ostrakon_handle_accept(mount, now(NULL), &name))) conn_open(conn_of(name), fd, 0);
        else if (fd >= 0) close(fd);
    }
    if (fds[CONNS + 1].revents != 0) console_ready(mount);
    if (victim.pid != 0) fence_go_on(mount);
}

/* ---- leadership and events ---- */

/* An appliance starts and stops its service here. It returns NOTHING only once its cache has drained. */
static uint32_t follow(void *context, const ostrakon_leadership *leadership) {
    static int active;
    const int leads = leadership->kind == OSTRAKON_LEADERSHIP_KIND_LEAD;
    if (active && !leads) {
        if (drained_at == 0) drained_at = now(context) + DRAIN_MS * 1000u;
        if (now(context) < drained_at) return OSTRAKON_REMAINS_UNKNOWN;
    }
    if (leads != active) puts(leads ? "ACTIVE" : "STANDBY");
    active = leads;
    drained_at = 0;
    return OSTRAKON_REMAINS_NOTHING;
}

static void tell(void *context, const ostrakon_event *event) {
    const char *kind, *detail;
    (void)context;
    ostrakon_event_describe(event, &kind, &detail);
    printf("%s", kind);
    if (*detail) printf(": %s", detail);
    if (event->ballot.rid != 0) printf(" term=%" PRIu64 " rid=%016" PRIx64, event->ballot.term, event->ballot.rid);
    puts("");
}

static const ostrakon_platform platform = {
    .now = now,
    .wait = wait_for,
    .follow = follow,
    .tell = tell,
    .net = net,
    .send = net_send,
    .fence = fence,
    .disk_buffer = disk_buffer,
    .disk = disk_begin,
    .is_fence_immediate = 1,
};

/* Runs one mount to its end, and returns the reason. */
static ostrakon_detail run(const ostrakon_address *address) {
    ostrakon_config config;
    ostrakon_mount *mount;
    ostrakon_detail how;
    for (int i = 0; i < CONNS; i++) conns[i].fd = -1;
    asked = 0; /* drop any request from an earlier mount */
    yes(ostrakon_config_default(&config));
    random_bytes(&config.rid, sizeof config.rid);
    random_bytes(config.seed, sizeof config.seed);
    config.voter = config.can_fence = 1;
    config.server_addr = *address;
    snprintf((char *)config.fence_param, sizeof config.fence_param, "%d.%llu", getpid(), start_of(getpid()));
    yes(ostrakon_start(memory, sizeof memory, CLIENTS, now(NULL), &config, &mount));
    yes(ostrakon_run(mount, &platform, &how));
    yes(ostrakon_release(mount));
    return how;
}

static uint32_t write_block(void *context, uint64_t at, const uint8_t *bytes) {
    (void)context;
    return pwrite(disk, bytes, OSTRAKON_BLOCK_BYTES, (off_t)(at * OSTRAKON_BLOCK_BYTES)) != OSTRAKON_BLOCK_BYTES ||
           fdatasync(disk) != 0;
}

/* Formats a new file as a volume with a quorum of one vote. */
static void format(void) {
    ostrakon_new_volume volume = {.device_blocks = DISK_BLOCKS, .clients_max = CLIENTS, .quorum_count = 1};
    random_bytes(volume.id, sizeof volume.id);
    random_bytes(volume.key, sizeof volume.key);
    must("truncate", ftruncate(disk, (off_t)DISK_BLOCKS * OSTRAKON_BLOCK_BYTES) == 0);
    yes(ostrakon_format(&volume, block, NULL, write_block));
}

/* Called on a bug in ostrakon. Firmware would reset the machine, so that the other controller takes over. */
void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {
    fprintf(stderr, "two_controllers: panic at %.*s:%" PRIu32 "\n", (int)length, (const char *)file, line);
    abort();
}

int main(int argc, char **argv) {
    const int formats = argc == 3 && strcmp(argv[1], "format") == 0;
    ostrakon_address address = {.family = 4};
    char *port = argc == 4 && strcmp(argv[1], "run") == 0 ? strchr(argv[3], ':') : NULL;
    ostrakon_detail how;
    if (port != NULL) {
        *port = 0;
        address.port = (uint16_t)strtoul(port + 1, NULL, 10);
    }
    if (!formats && (port == NULL || inet_pton(AF_INET, argv[3], address.ip) != 1)) {
        fprintf(stderr, "two_controllers format FILE | run FILE IP:PORT\n");
        return 2;
    }
    setvbuf(stdout, NULL, _IOLBF, 0);
    disk = open(argv[2], O_RDWR | O_CLOEXEC | (formats ? O_CREAT | O_EXCL : 0), 0600);
    must(argv[2], disk >= 0);
    if (formats) {
        format();
        return 0;
    }
    /* After an eviction or an unclean loss of leadership, rejoin with a new node ID (rid). */
    do how = run(&address);
    while (how == OSTRAKON_DETAIL_WAS_EVICTED || how == OSTRAKON_DETAIL_WAS_SUPERSEDED);
    return 0;
}
