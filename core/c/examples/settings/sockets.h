/* The network of the settings application with TCP. */

#ifndef SOCKETS_H
#define SOCKETS_H

#include "ostrakon.h"

extern const ostrakon_tcp sockets;

/* Where this controller listens while it leads. */
ostrakon_address board_address(void);

#endif
