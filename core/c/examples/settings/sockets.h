/* The network of the settings application with TCP. */

#ifndef SOCKETS_H
#define SOCKETS_H

#include "ostrakon.h"

extern const ostrakon_tcp sockets;

/* Where this controller listens while it leads. */
ostrakon_address board_address(void);
/* 1 if the interface of that address has a carrier, or else 0. */
uint8_t board_has_link(void);

#endif
