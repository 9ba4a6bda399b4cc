/* Takes the pair through its faults. The arguments are two copies of the firmware. */

#include <stdio.h>
#include <string.h>

#include "chassis.h"

#define REQUIRE(condition) do if (!(condition)) fail(#condition); while (0)
#define RUN_WHILE(condition, seconds) for (const uint64_t end = now + (seconds) * SECOND; now < end && (condition);) advance()
#define WITHIN(seconds, condition) do { RUN_WHILE(!(condition), seconds); REQUIRE(condition); } while (0)
#define THROUGHOUT(seconds, condition) do { RUN_WHILE(condition, seconds); REQUIRE(condition); } while (0)

static board *leader, *standby;
static char value[16];

static void begin(const char *title) {
    printf("--- %s\n", title);
    WITHIN(30, boards[0].is_active || boards[1].is_active);
    leader = &boards[boards[1].is_active];
    standby = &boards[boards[0].is_active];
    THROUGHOUT(15, leader->is_active);
}

static void type_setting(board *at) {
    static int count;
    snprintf(value, sizeof value, "%d", ++count);
    strcpy(at->typed, value);
}

static int has_setting(const board *it) { return !strcmp(it->setting, value); }

/* A new setting must reach both boards. */
static void share_setting(board *from, unsigned seconds) {
    type_setting(from);
    WITHIN(seconds, has_setting(leader) && has_setting(standby));
}

static void fail_over(void) {
    begin("failover");
    share_setting(standby, 1);
    power_off(leader);
    type_setting(standby);
    WITHIN(4, has_setting(standby));
    power_on(leader);
    WITHIN(3, has_setting(leader));
}

static void pull_cables(void) {
    begin("the leader's cable is pulled");
    leader->is_unplugged = 1;
    type_setting(standby);
    WITHIN(6, standby->is_active && has_setting(standby));
    THROUGHOUT(20, standby->is_active);
    leader->is_unplugged = 0;
    WITHIN(5, has_setting(leader));

    begin("the standby's cable is pulled");
    standby->is_unplugged = 1;
    type_setting(leader);
    THROUGHOUT(20, leader->is_active);
    REQUIRE(has_setting(leader));
    standby->is_unplugged = 0;
    WITHIN(5, has_setting(standby));
}

/* Both keep their carrier, so only timeouts end the connection. */
static void stop_switch(void) {
    begin("the switch drops all frames");
    for (int round = 0; round < 6; round++) {
        switch_is_down = 1;
        type_setting(leader);
        THROUGHOUT(10, leader->is_active);
        /* The standby keeps trying to connect. */
        REQUIRE(leader->control_blocks == 0 && standby->control_blocks <= 1);
        switch_is_down = 0;
        WITHIN(5, has_setting(standby));
    }
}

static void exhaust_buffers(void) {
    begin("exhausted buffers");
    for (resource kind = RECEIVE_BUFFERS; kind <= SEGMENTS; kind++) {
        for (board *it = boards; it < boards + 2; it++) {
            it->exhausted = kind;
            THROUGHOUT(1, leader->is_active);
            type_setting(leader);
            THROUGHOUT(10, leader->is_active);
            REQUIRE(has_setting(leader));
            it->exhausted = NOTHING;
            WITHIN(5, has_setting(standby));
            share_setting(standby, 1);
        }
    }
}

static void exhaust_listeners(void) {
    begin("the survivor cannot listen");
    standby->exhausted = LISTENERS;
    power_off(leader);
    type_setting(standby);
    WITHIN(10, standby->is_active && has_setting(standby));
    REQUIRE(standby->listen_warnings == 1);
    power_on(leader);
    WITHIN(15, leader->is_active);
    THROUGHOUT(30, leader->is_active);
    share_setting(standby, 1);
}

int main(int count, char **arguments) {
    REQUIRE(count == 3);
    for (int slot = 0; slot < 2; slot++) {
        boards[slot].firmware = arguments[1 + slot];
        power_on(&boards[slot]);
    }
    fail_over();
    pull_cables();
    stop_switch();
    exhaust_buffers();
    exhaust_listeners();
    REQUIRE(fences == 0 && leader->events > 0 && standby->events > 0);
    return 0;
}
