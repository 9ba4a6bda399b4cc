/* The simulated NIC of one board, and another task that uses up lwIP's memory. Each boot loads this file
 * anew, together with lwIP and the example. */

#include "chassis.h"
#include "ethernet.h"
#include "lwip/etharp.h"
#include "lwip/priv/tcp_priv.h"

static err_t transmit(struct netif *interface, struct pbuf *data) {
    frame sent;
    sent.length = pbuf_copy_partial(data, sent.bytes, sizeof sent.bytes, 0);
    wire_send(&sent);
    return ERR_OK;
}

err_t ethernet_start(struct netif *interface) {
    interface->hwaddr_len = ETH_HWADDR_LEN;
    interface->hwaddr[0] = 2;
    interface->hwaddr[5] = board_slot();
    interface->mtu = 1500;
    interface->flags = NETIF_FLAG_ETHARP | NETIF_FLAG_BROADCAST;
    interface->linkoutput = transmit;
    interface->output = etharp_output;
    return ERR_OK;
}

static void *take(resource kind) {
    switch (kind) {
    case RECEIVE_BUFFERS: return memp_malloc(MEMP_PBUF_POOL);
    case SEGMENTS: return memp_malloc(MEMP_TCP_SEG);
    case LISTENERS: return memp_malloc(MEMP_TCP_PCB_LISTEN);
    case HEAP: return mem_malloc(1);
    default: return NULL;
    }
}

static void give_back(resource kind, void *item) {
    if (kind == HEAP) mem_free(item);
    else memp_free(kind == SEGMENTS ? MEMP_TCP_SEG : kind == LISTENERS ? MEMP_TCP_PCB_LISTEN : MEMP_PBUF_POOL, item);
}

static void run_other_task(resource wanted) {
    static void *items[MEM_SIZE / 8];
    static size_t count;
    static resource held;
    while (held != wanted && count) give_back(held, items[--count]);
    held = wanted;
    while ((items[count] = take(held))) count++;
}

int ethernet_has_carrier(void) {
    board *own = running_board();
    own->control_blocks = 0;
    for (struct tcp_pcb *pcb = tcp_active_pcbs; pcb; pcb = pcb->next) own->control_blocks++;
    run_other_task(own->exhausted);
    return !own->is_unplugged;
}

struct pbuf *ethernet_receive(void) {
    frame received;
    if (!wire_receive(&received)) return NULL;
    struct pbuf *data = pbuf_alloc(PBUF_RAW, received.length, PBUF_POOL);
    if (data) pbuf_take(data, received.bytes, received.length);
    return data;
}
