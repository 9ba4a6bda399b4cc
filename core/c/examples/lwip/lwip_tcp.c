/* See lwip_tcp.h. A socket is an index into `connections`, or LISTENER. */

#include "lwip_tcp.h"

#include <string.h>

#include "lwip/netif.h"
#include "lwip/tcp.h"

#if !NO_SYS
#error "this port needs NO_SYS: with lwIP's own thread, use ../settings/sockets.c"
#endif

/* The kit makes one connection at a time, and accepts two. One more may wait for it. */
enum { OUTGOING = 0, CONNECTIONS = 4, LISTENER = CONNECTIONS };

typedef enum { UNUSED, CONNECTING, UNACCEPTED, IN_USE } connection_state;

typedef struct {
    connection_state state;
    /* Null once lwIP has freed it. */
    struct tcp_pcb *pcb;
    int has_peer_closed;
    /* A copy, so that unread input cannot use up the buffers that acknowledgements need. */
    size_t input_bytes;
    uint8_t input[TCP_WND];
} connection;

static connection connections[CONNECTIONS];
static struct tcp_pcb *listener;

static void freed_by_lwip(void *argument, err_t reason) { ((connection *)argument)->pcb = NULL; }

static err_t received(void *argument, struct tcp_pcb *pcb, struct pbuf *data, err_t error) {
    connection *to = argument;
    if (!data) {
        to->has_peer_closed = 1;
        return ERR_OK;
    }
    /* lwIP offers refused data again. */
    if (data->tot_len > sizeof to->input - to->input_bytes) return ERR_MEM;
    to->input_bytes += pbuf_copy_partial(data, to->input + to->input_bytes, data->tot_len, 0);
    pbuf_free(data);
    return ERR_OK;
}

static void attach(connection *it, struct tcp_pcb *pcb, connection_state state) {
    it->state = state;
    it->pcb = pcb;
    it->has_peer_closed = 0;
    it->input_bytes = 0;
    tcp_arg(pcb, it);
    tcp_recv(pcb, received);
    tcp_err(pcb, freed_by_lwip);
    tcp_nagle_disable(pcb);
}

/* Frees the socket. Returns its control block, if any, which no longer calls this port. */
static struct tcp_pcb *detach(connection *it) {
    it->state = UNUSED;
    if (it->pcb) {
        tcp_recv(it->pcb, NULL);
        tcp_err(it->pcb, NULL);
    }
    return it->pcb;
}

static void abort_socket(void *context, int32_t socket) {
    struct tcp_pcb *pcb = detach(&connections[socket]);
    if (pcb) tcp_abort(pcb);
}

static void close_listener(void) {
    tcp_close(listener);
    listener = NULL;
    for (int socket = 0; socket < CONNECTIONS; socket++) {
        if (connections[socket].state == UNACCEPTED) abort_socket(NULL, socket);
    }
}

static void close_socket(void *context, int32_t socket) {
    if (socket == LISTENER) {
        close_listener();
        return;
    }
    struct tcp_pcb *pcb = detach(&connections[socket]);
    if (!pcb) return;
    /* With unread input, lwIP would reset the connection and drop its output. */
    if (connections[socket].input_bytes) tcp_recved(pcb, (u16_t)connections[socket].input_bytes);
    /* If the peer never acknowledges the close, lwIP may take this block for a new connection. */
    tcp_setprio(pcb, TCP_PRIO_MIN);
    if (tcp_close(pcb) != ERR_OK) tcp_abort(pcb);
}

static err_t accepted(void *argument, struct tcp_pcb *pcb, err_t error) {
    for (int socket = OUTGOING + 1; pcb && socket < CONNECTIONS; socket++) {
        if (connections[socket].state == UNUSED) {
            attach(&connections[socket], pcb, UNACCEPTED);
            return ERR_OK;
        }
    }
    return ERR_MEM;
}

static int32_t open_listener(void *context, const ostrakon_address *address) {
    struct tcp_pcb *pcb = address->family == 4 ? tcp_new() : NULL;
    if (!pcb) return -1;
    ip_set_option(pcb, SOF_REUSEADDR);
    /* On success, tcp_listen replaces the block. */
    if (tcp_bind(pcb, IP4_ADDR_ANY, address->port) != ERR_OK || !(listener = tcp_listen(pcb))) {
        tcp_close(pcb);
        return -1;
    }
    tcp_accept(listener, accepted);
    return LISTENER;
}

static int32_t accept_socket(void *context, int32_t from) {
    for (int socket = 0; socket < CONNECTIONS; socket++) {
        if (connections[socket].state == UNACCEPTED) {
            connections[socket].state = IN_USE;
            return socket;
        }
    }
    return -1;
}

static err_t connected(void *argument, struct tcp_pcb *pcb, err_t error) {
    ((connection *)argument)->state = IN_USE;
    return ERR_OK;
}

static int32_t connect_socket(void *context, const ostrakon_address *address) {
    struct tcp_pcb *pcb = address->family == 4 && connections[OUTGOING].state == UNUSED ? tcp_new() : NULL;
    if (!pcb) return -1;
    ip_addr_t peer;
    IP_ADDR4(&peer, address->ip[0], address->ip[1], address->ip[2], address->ip[3]);
    attach(&connections[OUTGOING], pcb, CONNECTING);
    if (tcp_connect(pcb, &peer, address->port, connected) == ERR_OK) return OUTGOING;
    abort_socket(NULL, OUTGOING);
    return -1;
}

static int32_t is_connected(void *context, int32_t socket) {
    if (!connections[socket].pcb) return -1;
    return connections[socket].state == IN_USE;
}

static int32_t read_socket(void *context, int32_t socket, uint8_t *bytes, size_t length) {
    connection *from = &connections[socket];
    if (!from->input_bytes) return from->has_peer_closed || !from->pcb ? -1 : 0;
    const size_t count = LWIP_MIN(length, from->input_bytes);
    memcpy(bytes, from->input, count);
    from->input_bytes -= count;
    memmove(from->input, from->input + count, from->input_bytes);
    if (from->pcb) tcp_recved(from->pcb, (u16_t)count);
    return (int32_t)count;
}

static int32_t write_socket(void *context, int32_t socket, const uint8_t *bytes, size_t length) {
    struct tcp_pcb *pcb = connections[socket].pcb;
    if (!pcb) return -1;
    size_t sent = 0;
    /* One segment at a time, because tcp_write takes all or nothing, and memory may be short. */
    while (sent < length && tcp_sndbuf(pcb)) {
        const u16_t count = (u16_t)LWIP_MIN(length - sent, LWIP_MIN(tcp_sndbuf(pcb), TCP_MSS));
        const err_t error = tcp_write(pcb, bytes + sent, count, TCP_WRITE_FLAG_COPY);
        if (error == ERR_MEM) break;
        if (error != ERR_OK) return -1;
        sent += count;
    }
    tcp_output(pcb);
    return (int32_t)sent;
}

static int32_t has_carrier(void *context) {
    return netif_default && netif_is_link_up(netif_default) && !ip4_addr_isany(netif_ip4_addr(netif_default));
}

const ostrakon_tcp lwip_tcp = {
    .listen = open_listener, .accept = accept_socket, .connect = connect_socket, .is_connected = is_connected,
    .read = read_socket, .write = write_socket, .close = close_socket, .abort = abort_socket,
    .has_carrier = has_carrier,
};
