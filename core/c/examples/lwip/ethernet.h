/* The Ethernet driver that main.c needs, in addition to the drivers of ../pair/board.h. */

#ifndef ETHERNET_H
#define ETHERNET_H

#include "lwip/netif.h"

/* Sets the interface's MAC address, MTU, flags and output functions, as lwIP's netif_add requires. */
err_t ethernet_start(struct netif *interface);
/* The next received frame, or null. A frame that waits or arrives must end board_sleep. */
struct pbuf *ethernet_receive(void);
/* A change of the carrier must end board_sleep too. */
int ethernet_has_carrier(void);

#endif
