/* An ostrakon_tcp on BSD sockets, for IPv4. Those of lwIP need SO_REUSE and LWIP_SO_LINGER to work well. */

#include "sockets.h"

#include <string.h>
#include <sys/socket.h>

/* lwIP declares the rest in <sys/socket.h> too, and neither it nor newlib has all of these headers.
 * With LWIP_PROVIDE_ERRNO it also has its own errno, which that of the C library must not replace. */
#ifndef LWIP_SOCKET
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <unistd.h>
#endif

static const int on = 1;

static int32_t give_up(int fd) {
    if (fd >= 0) close(fd);
    return -1;
}

static int32_t prepare(int fd) {
    const int works = fd >= 0 && fcntl(fd, F_SETFL, O_NONBLOCK) == 0 &&
                      setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0;
    return works ? fd : give_up(fd);
}

static int32_t open_for(const ostrakon_address *address, struct sockaddr_in *ipv4) {
    *ipv4 = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(address->port)};
    memcpy(&ipv4->sin_addr, address->ip, 4);
    return address->family == 4 ? prepare(socket(AF_INET, SOCK_STREAM, 0)) : -1;
}

static int32_t net_listen(void *context, const ostrakon_address *address) {
    struct sockaddr_in at;
    const int fd = open_for(address, &at);
    /* A stack without this option can still listen, once its old connections have expired. */
    if (fd >= 0) setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    const int works = fd >= 0 && bind(fd, (struct sockaddr *)&at, sizeof at) == 0 && listen(fd, 4) == 0;
    return works ? fd : give_up(fd);
}

static int32_t net_accept(void *context, int32_t listener) { return prepare(accept(listener, NULL, NULL)); }

static int32_t net_connect(void *context, const ostrakon_address *address) {
    struct sockaddr_in to;
    const int fd = open_for(address, &to);
    const int works = fd >= 0 && (connect(fd, (struct sockaddr *)&to, sizeof to) == 0 || errno == EINPROGRESS);
    return works ? fd : give_up(fd);
}

static int32_t net_is_connected(void *context, int32_t fd) {
    struct pollfd state = {.fd = fd, .events = POLLOUT};
    if (poll(&state, 1, 0) <= 0) return 0;
    return state.revents == POLLOUT ? 1 : -1;
}

static int32_t moved(ssize_t count) {
    if (count > 0) return (int32_t)count;
    return count < 0 && (errno == EWOULDBLOCK || errno == EINTR) ? 0 : -1;
}

static int32_t net_read(void *context, int32_t fd, uint8_t *bytes, size_t length) {
    return moved(recv(fd, bytes, length, 0));
}

static int32_t net_write(void *context, int32_t fd, const uint8_t *bytes, size_t length) {
    return moved(send(fd, bytes, length, MSG_NOSIGNAL));
}

static void net_close(void *context, int32_t fd) { close(fd); }

/* lwIP resets the connection only if data is outstanding, as a ping to a dead peer is. Otherwise it sends a FIN. */
static void net_abort(void *context, int32_t fd) {
    const struct linger not_at_all = {.l_onoff = 1, .l_linger = 0};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &not_at_all, sizeof not_at_all);
    close(fd);
}

static int32_t net_has_carrier(void *context) { return board_has_link(); }

const ostrakon_tcp sockets = {
    .listen = net_listen, .accept = net_accept, .connect = net_connect, .is_connected = net_is_connected,
    .read = net_read, .write = net_write, .close = net_close, .abort = net_abort, .has_carrier = net_has_carrier,
};
