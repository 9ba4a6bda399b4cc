/* An ostrakon_tcp on lwIP's raw API, for IPv4. lwipopts.h has the options that it needs.
 *
 * Pass received frames to lwIP and run its timers in the board's `sleep`, which also runs while a store call
 * blocks. A RECEIVED FRAME MUST END THAT SLEEP. Otherwise each message waits for a timer, and the peer may
 * take this controller for dead. */

#ifndef LWIP_TCP_PORT_H
#define LWIP_TCP_PORT_H

#include "ostrakon.h"

/* For ostrakon_kv_start_tcp, with OSTRAKON_KV_TCP(3). It reports the link state of lwIP's default interface. */
extern const ostrakon_tcp lwip_tcp;

#endif
