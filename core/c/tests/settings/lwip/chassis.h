/* Two boards that run examples/lwip in virtual time, with one disk and one Ethernet switch. */

#include <ucontext.h>

#include "board.h"

#define SECOND 1000000ull

typedef struct { uint16_t length; uint8_t bytes[1514]; } frame;
typedef enum { NOTHING, RECEIVE_BUFFERS, HEAP, SEGMENTS, LISTENERS } resource;

typedef struct {
    /* The faults. */
    int is_unplugged;
    resource exhausted;
    /* What the board shows. */
    int is_active, control_blocks, listen_warnings, events;
    char setting[32];
    /* The value to type next, or an empty string. */
    char typed[32];
    /* The simulation. */
    const char *firmware;
    void *library;
    int must_boot, is_asleep, has_fenced;
    uint64_t wakes_at;
    unsigned frames_in, frames_out;
    frame frames[32];
    ucontext_t context;
    char stack[1 << 17];
} board;

extern board boards[2];
extern uint64_t now;
extern int fences, switch_is_down;

board *running_board(void);
void wire_send(const frame *sent);
int wire_receive(frame *received);

void power_on(board *it);
void power_off(board *it);
/* Runs the board that is due next. */
void advance(void);
void fail(const char *text) __attribute__((noreturn));
