/* The options and pool sizes of lwIP 2.1 or 2.2 for one store node. Add what your own connections need. */

#ifndef LWIPOPTS_H
#define LWIPOPTS_H

/* The port uses the raw API, from the task that runs the node. */
#define NO_SYS 1
#define SYS_LIGHTWEIGHT_PROT 0
#define LWIP_NETCONN 0
#define LWIP_SOCKET 0
#define MEM_ALIGNMENT __SIZEOF_POINTER__

/* Without this, a controller that leads again cannot listen until its old connections have expired. */
#define SO_REUSE 1

/* A rebooted controller must not reuse its last port, because the peer may still have that connection. */
unsigned network_random(void);
#define LWIP_RAND() network_random()

/* The port's four sockets, and one that is closing or is about to listen. */
#define MEMP_NUM_TCP_PCB 5
#define MEMP_NUM_TCP_PCB_LISTEN 1

/* Each buffer holds two of the longest messages. The port has a receive buffer of TCP_WND per socket. */
#define TCP_MSS 536
#define TCP_WND (4 * TCP_MSS)
#define TCP_SND_BUF (4 * TCP_MSS)

/* Two connections, a live and a stale one, can each fill their send queue. lwIP's default heap of 1,600
 * bytes is too small for one. */
#define TCP_SND_QUEUELEN 12
#define MEMP_NUM_TCP_SEG (2 * TCP_SND_QUEUELEN)
#define MEM_SIZE 16000

/* Only frames in transit need these: the port copies its input, and lwIP keeps nothing out of order. */
#define PBUF_POOL_SIZE 8
#define TCP_QUEUE_OOSEQ 0

#endif
